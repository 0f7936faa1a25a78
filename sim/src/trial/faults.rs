//! What breaks: crashes, cuts of all shapes, weather, slow disks, dying containers, changed addresses, upgrades of all hosts;
//! drawn one after the other.

use std::ops::Range;
use std::time::Duration;

use shoal_manager_core::Input;
use shoal_proto::model::Timestamp;

use super::{Theme, Trial};
use crate::draw::Draw;
use crate::event::Event;
use crate::host::Host;
use crate::limits::{CALM_WORK_MILLIS, FAULT_MILLIS, RACK};
use crate::network::{Cut, HostId, HostSet, Weather};
use crate::world::World;

/// What may break.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    ManagerCrashes,
    HostCrashes,
    LeaderCrashes,
    Cut,
    ContainersDie,
    Weather,
    BadLine,
    SlowDisk,
    Climate,
    Sleep,
    LeaseRunsOut,
    Handover,
    ManagersCrash,
    AllCrash,
    Move,
    Upgrade,
    CrowdCrashes,
}

/// All kinds, and how often each happens beside the others.
const FAULTS: [(Fault, u64); 17] = [
    (Fault::ManagerCrashes, 12),
    (Fault::HostCrashes, 10),
    (Fault::LeaderCrashes, 6),
    (Fault::Cut, 22),
    (Fault::ContainersDie, 12),
    (Fault::Weather, 8),
    (Fault::BadLine, 8),
    (Fault::SlowDisk, 6),
    (Fault::Climate, 2),
    (Fault::Sleep, 2),
    (Fault::LeaseRunsOut, 2),
    (Fault::Handover, 4),
    (Fault::ManagersCrash, 3),
    (Fault::AllCrash, 1),
    (Fault::Move, 3),
    (Fault::Upgrade, 1),
    (Fault::CrowdCrashes, 2),
];

/// What breaks in one world, and how often. Half of all worlds know only some kinds of faults: what follows from one is often
/// hidden by the next, and rare ones meet each other only where both are frequent (swarm testing: Groce et al., 2012).
#[derive(Debug)]
pub(super) struct Faults {
    kinds: Vec<(Fault, u64)>,
    pause_millis: Range<u64>,
}

impl Faults {
    pub(super) fn new(draw: &mut Draw, theme: Theme) -> Self {
        let mut kinds = FAULTS.to_vec();
        if theme.leased {
            // Few others, so that leases run out under a leader that lives, or under the next one.
            let kinds = vec![(Fault::LeaseRunsOut, 12), (Fault::LeaderCrashes, 1)];
            return Self { kinds, pause_millis: FAULT_MILLIS.start * 3..FAULT_MILLIS.end * 3 };
        }
        let is_picky = draw.happens(500);
        if is_picky {
            let always = kinds[draw.place(kinds.len())];
            kinds.retain(|_| draw.happens(250));
            kinds.push(always);
            // Seldom ones are as frequent as the others here.
            kinds.iter_mut().for_each(|(_, share)| *share = 1);
        }
        let slower = if is_picky { [1, 2, 5][draw.place(3)] } else { 1 };
        Self { kinds, pause_millis: FAULT_MILLIS.start * slower..FAULT_MILLIS.end * slower }
    }

    fn next(&self, draw: &mut Draw) -> Fault {
        let mut left = draw.number(0..self.kinds.iter().map(|(_, share)| share).sum());
        let is_it = |(_, share): &&(Fault, u64)| {
            let found = left < *share;
            left = left.saturating_sub(*share);
            found
        };
        self.kinds.iter().find(is_it).map_or(Fault::HostCrashes, |(fault, _)| *fault)
    }
}

impl World<Trial> {
    /// Faults begin.
    pub(super) fn start_faults(&mut self) {
        self.climate.become_rough(&mut self.draw);
        let weather = Weather::rough(&mut self.draw);
        self.network.set_weather(weather);
        self.queue.plan(Duration::from_millis(100), Event::Fault);
    }

    pub(super) fn fault(&mut self) {
        if !self.scene.phase.is_chaos() {
            return;
        }
        let next = self.draw.millis(self.scene.faults.pause_millis.clone());
        self.queue.plan(next, Event::Fault);
        let in_rack = self.scene.theme.crowded && self.draw.happens(500);
        let place = if in_rack { RACK.start + self.draw.place(RACK.len()) } else { self.draw.place(self.hosts.len()) };
        let anybody = HostId(place);
        let managers: Vec<HostId> = self.hosts.iter().filter(|it| it.raft_id.is_some()).map(|it| it.id).collect();
        let Some(manager) = self.draw.one_of(&managers).copied() else { return };
        let leader = self.leader().unwrap_or(manager);
        match self.scene.faults.next(&mut self.draw) {
            Fault::ManagerCrashes => self.crash(manager),
            Fault::HostCrashes => self.crash(anybody),
            Fault::LeaderCrashes => self.crash(leader),
            Fault::Cut => self.cut(leader, manager, anybody),
            Fault::ContainersDie => self.containers_die(),
            Fault::Weather => {
                let weather = Weather::rough(&mut self.draw);
                self.network.set_weather(weather);
            }
            Fault::BadLine => {
                let weather = Weather { loss: 700, repeats: 100, delay_max: 800_000 };
                self.network.set_pair(leader, manager, weather);
            }
            Fault::SlowDisk => {
                let slow = &mut self.climate.slow_disks;
                if !slow.remove(&manager) {
                    slow.insert(manager);
                }
            }
            Fault::Climate => self.climate.become_rough(&mut self.draw),
            Fault::Sleep => {
                let host = [leader, manager, anybody][self.draw.place(3)];
                self.nods_off(host);
            }
            Fault::LeaseRunsOut => self.lease_runs_out(leader),
            Fault::Handover => self.feed(leader, Input::TransferLeadership),
            Fault::ManagersCrash => managers.into_iter().for_each(|manager| self.crash(manager)),
            Fault::AllCrash => (0..self.hosts.len()).for_each(|host| self.crash(HostId(host))),
            Fault::Move => match self.draw.place(4) {
                0 => managers.into_iter().for_each(|manager| self.moves(manager)),
                1 => self.moves(manager),
                _ => self.moves(anybody),
            },
            Fault::Upgrade => self.upgrade(),
            Fault::CrowdCrashes => {
                let crowd: Vec<HostId> = (0..10).map(|_| HostId(self.draw.place(self.hosts.len()))).collect();
                crowd.into_iter().for_each(|host| self.crash(host));
            }
        }
    }

    /// A host gets another address: its connections are dead, and neither end hears so. A manager starts anew there.
    fn moves(&mut self, host: HostId) {
        let of = &mut self.hosts[host.0];
        of.moves = of.moves.wrapping_add(1);
        self.trace.note(self.queue.now(), "moves", host.0 as u64, || format!("{host:?}"));
        self.break_streams(host, true, true);
        if self.hosts[host.0].manager.is_some() {
            self.daemon_dies(host, false);
            self.queue.plan(Duration::from_millis(200), Event::Boot { host });
        }
    }

    /// All daemons are started anew, one after the other, managers last.
    fn upgrade(&mut self) {
        let mut hosts: Vec<HostId> = self.hosts.iter().map(|host| host.id).collect();
        hosts.sort_by_key(|host| self.hosts[host.0].raft_id.is_some());
        let pace = self.draw.millis(20..400);
        for (turn, host) in (0..).zip(hosts) {
            self.queue.plan(pace * turn, Event::Restart { host });
        }
    }

    /// A daemon's turn in an upgrade. A leader hands over first, as its daemon does when it is told to stop.
    pub(super) fn restart(&mut self, host: HostId) {
        if !self.scene.phase.is_chaos() {
            return;
        }
        if self.leader() == Some(host) && self.draw.happens(700) {
            self.feed(host, Input::TransferLeadership);
            return self.queue.plan(Duration::from_millis(200), Event::Restart { host });
        }
        self.daemon_dies(host, false);
        let back = self.draw.millis(20..500);
        self.queue.plan(back, Event::Boot { host });
    }

    /// A daemon is stopped for a while, as by a debugger, or by a host that is moved.
    fn nods_off(&mut self, host: HostId) {
        let wakes = self.queue.now() + self.draw.millis(300..16_000);
        self.climate.tally.sleeps += 1;
        self.trace.note(self.queue.now(), "sleep", host.0 as u64, || format!("{host:?} until {wakes:?}"));
        self.hosts[host.0].asleep_until = wakes;
    }

    /// A host that runs something under a lease hears nothing of the managers for about as long as that lasts.
    fn lease_runs_out(&mut self, leader: HostId) {
        let leased = |host: &&Host| host.kernel.containers.values().any(|it| it.only.is_some() && it.is_running());
        let hosts: Vec<HostId> = self.hosts.iter().filter(leased).map(|host| host.id).collect();
        let Some(host) = self.draw.one_of(&hosts).copied() else { return };
        // Who leads next has never heard of that host.
        if host != leader && self.draw.happens(100) {
            self.crash(leader);
        }
        if self.draw.happens(500) {
            return self.nods_off(host);
        }
        let alone = HostSet::default().with(host);
        let others = HostSet::first(self.hosts.len()).without(alone);
        let heals = self.draw.millis(8_000..20_000);
        for (from, to) in [(alone, others), (others, alone)] {
            self.climate.tally.cuts += 1;
            let cut = self.network.cut(Cut { from, to });
            self.queue.plan(heals, Event::Heal { cut });
        }
    }

    /// A partition of some shape, for a while.
    fn cut(&mut self, leader: HostId, manager: HostId, anybody: HostId) {
        let all = HostSet::first(self.hosts.len());
        let alone = |host| (HostSet::default().with(host), all.without(HostSet::default().with(host)));
        let pair = |one, other| (HostSet::default().with(one), HostSet::default().with(other));
        let shape = self.draw.number(0..100);
        let (one, other) = match shape {
            0..25 => alone(leader),
            25..40 => alone(manager),
            40..50 => alone(anybody),
            50..65 => pair(leader, manager),
            65..75 => pair(leader, anybody),
            _ => {
                let half: HostSet = (0..self.hosts.len()).map(HostId).filter(|_| self.draw.happens(500)).collect();
                (half, all.without(half))
            }
        };
        let directions = self.draw.number(0..100);
        self.trace.note(self.queue.now(), "cut", shape, || format!("{one:?} {other:?} {directions}"));
        let heals = if self.draw.happens(700) { self.draw.millis(50..3_000) } else { self.draw.millis(3_000..9_000) };
        for (from, to, passes) in [(one, other, 70..85), (other, one, 85..100)] {
            if !passes.contains(&directions) {
                self.climate.tally.cuts += 1;
                let cut = self.network.cut(Cut { from, to });
                self.queue.plan(heals, Event::Heal { cut });
            }
        }
    }

    pub(super) fn heal(&mut self, cut: u64) {
        self.network.heal(cut);
        self.resume_streams();
    }

    /// Some containers end by themselves.
    fn containers_die(&mut self) {
        for _ in 0..self.draw.number(1..6) {
            let host = HostId(self.draw.place(self.hosts.len()));
            let running: Vec<_> = self.hosts[host.0].kernel.running().collect();
            let Some(task) = self.draw.one_of(&running).copied() else { continue };
            let start = self.hosts[host.0].kernel.containers.get(&task).map_or(0, |container| container.start);
            let code = [0, 1, 137][self.draw.place(3)];
            self.container_ends(host, task, start, code);
        }
    }

    /// No faults from now on: all hosts are up, all messages pass, all disks are fast.
    pub(super) fn calm(&mut self) {
        self.network.calm();
        self.climate.become_calm();
        for host in 0..self.hosts.len() {
            self.hosts[host].asleep_until = Timestamp::default();
            self.boot(HostId(host));
        }
        self.resume_streams();
        self.settle();
        // What clients change while nothing breaks shows whether all is done that can be done.
        let goes_on = self.draw.millis(CALM_WORK_MILLIS);
        self.queue.plan(goes_on, Event::Rest);
    }

    /// Clients begin nothing new.
    pub(super) fn rest(&mut self) {
        self.scene.clients.iter_mut().for_each(|client| client.resting = true);
        self.scene.signers.iter_mut().for_each(|signer| signer.resting = true);
    }
}
