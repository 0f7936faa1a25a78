//! Generated faults and planned work. The expectations follow from the injected faults and their times alone.
//!
//! `SHOAL_DATA_SEEDS=FIRST..END` runs other seeds than the first few.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::model::{Rule, SubjectKind, Timestamp};

use super::super::swarm::{HOSTS, MANAGERS, seeds};
use super::harness::{Harness, OPS, SHOP, hostname, pinned, service, slow};
use super::receiver::Received;
use super::{WORKER, seconds};
use crate::network::{Cut, HostId, HostSet};
use crate::rng::SimRng;

const STEPS: usize = 14;

/// The longest delay of the injected faults is two minutes. The rest is for an election and for the nodes to reconnect.
const LASTING: Duration = Duration::from_secs(150);

/// The longest pause between two attempts at a delivery.
const BACKOFF: Duration = Duration::from_secs(305);

/// The service that can run only on `WORKER`, the one that crashes, and the one that is released.
const PINNED: &str = "shop_db";
const CRASHING: &str = "shop_api";
const RELEASED: &str = "misc_app";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    PowerLoss(HostId),
    DeadDaemon(HostId),
    Partition(HostId),
    BrokenProxy(HostId),
    CrashLoop,
    ReceiverOutage,
}

impl Fault {
    fn lost_host(self) -> Option<HostId> {
        match self {
            Self::PowerLoss(host) | Self::DeadDaemon(host) | Self::Partition(host) => Some(host),
            Self::BrokenProxy(_) | Self::CrashLoop | Self::ReceiverOutage => None,
        }
    }

    fn is_of_manager(self) -> bool {
        self.lost_host().is_some_and(|host| host.0 < MANAGERS)
    }
}

/// What a channel must hear of, because it has lasted until this time.
#[derive(Debug)]
struct Expected {
    channel: &'static str,
    subject: String,
    /// `None` allows any.
    rule: Option<Rule>,
    at: Timestamp,
}

impl Expected {
    fn matches(&self, message: &Received) -> bool {
        message.channel == self.channel
            && message.problem.subject.name == self.subject
            && self.rule.is_none_or(|rule| rule == message.problem.rule)
    }
}

struct Run {
    it: Harness,
    rng: SimRng,
    active: Vec<(Fault, Timestamp)>,
    /// When a manager last failed or returned.
    stable_since: Timestamp,
    /// From then on, no message is delayed by an outage of the receiver.
    prompt_from: Timestamp,
    expected: Vec<Expected>,
    /// The subjects to which anything has happened.
    troubled: BTreeSet<String>,
}

fn deploy(seed: u64) -> Harness {
    let mut it = Harness::new(seed);
    it.deploy([
        pinned(PINNED, WORKER),
        service(CRASHING, 2),
        slow(RELEASED),
        service("shop_bystander", 5),
    ]);
    it
}

impl Run {
    fn lost_managers(&self) -> usize {
        self.active.iter().filter(|(fault, _)| fault.is_of_manager()).count()
    }

    fn step(&mut self) {
        let random = HostId(self.rng.index(HOSTS));
        let leader = self.it.swarm.world.leader().unwrap_or(random);
        let host = [random, random, leader, WORKER][self.rng.index(4)];
        match self.rng.index(16) {
            // Little else can happen without a quorum.
            _ if self.lost_managers() > MANAGERS / 2 && self.rng.chance(600) => {
                let lost = self.active.iter().position(|(fault, _)| fault.is_of_manager());
                self.heal(lost.unwrap());
            }
            0 | 1 => self.begin(Fault::PowerLoss(host)),
            2 => self.begin(Fault::DeadDaemon(host)),
            3 | 4 => self.begin(Fault::Partition(host)),
            5 => self.begin(Fault::BrokenProxy(host)),
            6 => self.begin(Fault::CrashLoop),
            7 => self.begin(Fault::ReceiverOutage),
            8 | 9 => self.fail_leader(),
            10 => {
                self.troubled.insert(RELEASED.to_owned());
                self.it.release(RELEASED);
            }
            _ if self.active.is_empty() => self.begin(Fault::PowerLoss(host)),
            _ => {
                let index = self.rng.index(self.active.len());
                self.heal(index);
            }
        }
        let pause = if self.rng.chance(400) {
            LASTING + seconds(5)
        } else {
            self.rng.millis(10_000..70_000)
        };
        let end = self.it.now() + pause;
        let count = self.it.receiver.messages.len();
        // The worst time for a leader to fail is just after it has sent a message.
        if self.it.run_at_most(pause, |it| it.receiver.messages.len() > count) && self.rng.chance(300) {
            self.fail_leader();
        }
        self.it.run_for(end.since(self.it.now()).max(seconds(10)));
        self.expect_lasting_faults();
    }

    fn fail_leader(&mut self) {
        let Some(leader) = self.it.swarm.world.leader() else {
            return;
        };
        self.log("the leader fails", leader);
        self.trouble(leader);
        self.it.interrupt(leader, self.rng.millis(100..8000));
        self.stable_since = self.it.now();
    }

    fn trouble(&mut self, host: HostId) {
        self.troubled.insert(hostname(host));
        if host.0 < MANAGERS {
            self.troubled.insert("swarm".to_owned());
        }
    }

    fn begin(&mut self, fault: Fault) {
        let overlaps =
            |other: Fault| other == fault || fault.lost_host().is_some_and(|it| other.lost_host() == Some(it));
        // The last manager stays, because it remembers only in memory that it has announced a lost quorum.
        let is_last_manager = fault.is_of_manager() && self.lost_managers() == MANAGERS - 1;
        if is_last_manager || self.active.iter().any(|(other, _)| overlaps(*other)) {
            return;
        }
        self.log("begins", fault);
        self.active.push((fault, self.it.now()));
        fault.lost_host().into_iter().for_each(|host| self.trouble(host));
        match fault {
            Fault::PowerLoss(host) => self.it.power_off(host),
            Fault::DeadDaemon(host) => self.it.swarm.world.kill_daemon(host, false),
            Fault::Partition(_) => {}
            Fault::BrokenProxy(host) => _ = self.troubled.insert(hostname(host)),
            Fault::CrashLoop => _ = self.troubled.insert(CRASHING.to_owned()),
            Fault::ReceiverOutage => self.troubled.extend([OPS, SHOP].map(str::to_owned)),
        }
        self.apply(fault);
    }

    fn heal(&mut self, index: usize) {
        let (fault, _) = self.active.remove(index);
        self.log("ends", fault);
        self.apply(fault);
        match fault {
            Fault::PowerLoss(host) | Fault::DeadDaemon(host) => self.it.swarm.world.boot(host),
            Fault::Partition(_) | Fault::BrokenProxy(_) => {}
            Fault::CrashLoop if self.rng.chance(700) => self.it.release(CRASHING),
            Fault::CrashLoop => {}
            Fault::ReceiverOutage => self.prompt_from = self.it.now() + BACKOFF,
        }
    }

    /// Makes the environment match the active faults, after this one has begun or ended.
    fn apply(&mut self, changed: Fault) {
        let it = &mut self.it;
        if changed.is_of_manager() {
            self.stable_since = it.now();
        }
        it.swarm.world.network.clear_faults();
        it.broken_proxies.clear();
        it.crashing.clear();
        it.receiver.is_down = false;
        for (fault, since) in &mut self.active {
            match *fault {
                Fault::PowerLoss(_) | Fault::DeadDaemon(_) => {}
                Fault::Partition(host) => {
                    let alone = HostSet::default().with(host);
                    it.swarm.world.network.cut(Cut {
                        from: alone,
                        to: HostSet::first(HOSTS),
                    });
                    it.swarm.world.network.cut(Cut {
                        from: HostSet::first(HOSTS),
                        to: alone,
                    });
                }
                Fault::BrokenProxy(host) => {
                    it.broken_proxies.insert(host);
                    // A lost host reports nothing.
                    if changed.lost_host() == Some(host) {
                        *since = it.now();
                    }
                }
                Fault::CrashLoop => _ = it.crashing.insert(CRASHING.to_owned()),
                Fault::ReceiverOutage => it.receiver.is_down = true,
            }
        }
        it.swarm.world.resume_streams();
    }

    fn expect_lasting_faults(&mut self) {
        let now = self.it.now();
        if now.since(self.stable_since) < LASTING {
            return;
        }
        if self.lost_managers() > MANAGERS / 2 {
            return self.expect(OPS, "swarm", Some(Rule::NoLeader));
        }
        let lost: Vec<HostId> = self.active.iter().filter_map(|(fault, _)| fault.lost_host()).collect();
        for (fault, since) in self.active.clone() {
            match fault {
                _ if now.since(since) < LASTING => {}
                Fault::PowerLoss(host) | Fault::DeadDaemon(host) | Fault::Partition(host) => {
                    self.expect(OPS, &hostname(host), Some(Rule::NodeDown));
                    if host == WORKER {
                        self.expect(SHOP, PINNED, None);
                    }
                }
                Fault::BrokenProxy(host) if lost.contains(&host) => {}
                Fault::BrokenProxy(host) => self.expect(OPS, &hostname(host), Some(Rule::ProxyDown)),
                Fault::CrashLoop => {
                    self.expect(OPS, CRASHING, None);
                    self.expect(SHOP, CRASHING, None);
                }
                Fault::ReceiverOutage => {}
            }
        }
    }

    fn expect(&mut self, channel: &'static str, subject: &str, rule: Option<Rule>) {
        let expected = Expected {
            channel,
            subject: subject.to_owned(),
            rule,
            at: self.it.now(),
        };
        let receiver = &self.it.receiver;
        if !receiver.is_down && expected.at >= self.prompt_from {
            let is_open = receiver.open(channel).iter().any(|message| expected.matches(message));
            assert!(is_open, "{}: not reported: {expected:?}", self.it.swarm.case);
        }
        self.expected.push(expected);
    }

    /// The test harness shows this if the test fails.
    fn log(&self, what: &str, subject: impl std::fmt::Debug) {
        println!(
            "{:?}: {}: {subject:?} {what}",
            self.it.now().since(Timestamp(0)),
            self.it.swarm.case
        );
    }

    fn finish(mut self) {
        while !self.active.is_empty() {
            self.heal(0);
        }
        self.it.run_for(seconds(20));
        // A fault may have paused an update, which only its owner can continue.
        for name in [RELEASED, CRASHING] {
            if self
                .it
                .swarm
                .tables()
                .unwrap()
                .service_named(name)
                .unwrap()
                .update_status
                .is_some()
            {
                self.it.release(name);
                self.it.finish_release(name);
            }
        }
        self.it.settle();
        let case = &self.it.swarm.case;
        let messages = &self.it.receiver.messages;
        for expected in &self.expected {
            let is_resolved = messages
                .iter()
                .any(|it| expected.matches(it) && it.is_resolution() && it.at > expected.at);
            assert!(is_resolved, "{case}: not reported, or resolved too early: {expected:?}");
        }
        for message in messages {
            let subject = &message.problem.subject;
            let is_own = subject.kind == SubjectKind::Service && subject.stack.as_deref() == Some(SHOP);
            assert!(
                message.channel == OPS || is_own,
                "{case}: not of this stack: {message:?}"
            );
            // The other channel hears of the host instead.
            let is_effect =
                message.channel == SHOP && subject.name == PINNED && self.troubled.contains(&hostname(WORKER));
            assert!(
                is_effect || self.troubled.contains(&subject.name),
                "{case}: false alarm: {message:?}"
            );
        }
    }
}

#[test]
fn every_lasting_fault_is_reported_and_resolved() {
    for seed in seeds("1..4") {
        let mut run = Run {
            it: deploy(seed),
            rng: SimRng::new(!seed),
            active: Vec::new(),
            stable_since: Timestamp(0),
            prompt_from: Timestamp(0),
            expected: Vec::new(),
            troubled: BTreeSet::new(),
        };
        (0..STEPS).for_each(|_| run.step());
        run.finish();
    }
}

#[test]
fn a_healthy_swarm_sends_nothing_and_stops_writing() {
    for seed in seeds("0..1") {
        let mut it = deploy(seed);
        let mut rng = SimRng::new(!seed);
        for _ in 0..STEPS / 2 {
            let host = if rng.chance(300) {
                it.leader()
            } else {
                HostId(rng.index(HOSTS))
            };
            let time = rng.millis(100..120_000);
            let kind = rng.index(6);
            println!(
                "{:?}: seed {seed}: step {kind} on {host:?} for {time:?}",
                it.now().since(Timestamp(0))
            );
            match kind {
                0 | 1 => it.reboot(host, time),
                2 => it.restart(host, time),
                3 if host != WORKER => it.drain(host, time),
                _ => {
                    it.release(RELEASED);
                    it.finish_release(RELEASED);
                }
            }
            it.run_for(rng.millis(0..20_000));
        }
        it.run_for(seconds(100));
        it.settle();
        assert!(
            it.receiver.messages.is_empty(),
            "seed {seed}: {:#?}",
            it.receiver.messages
        );
    }
}
