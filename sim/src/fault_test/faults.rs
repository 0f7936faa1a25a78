//! Injects random faults one after another: crashes, partitions of every shape, degraded links, slow disks, container
//! exits, address changes, rolling upgrades, absent daemons and host shutdowns.

use std::ops::Range;
use std::time::Duration;

use shoal_manager_core::Input;
use shoal_proto::model::Timestamp;

use super::{FaultTest, Theme};
use crate::event::Event;
use crate::host::SimHost;
use crate::limits::{CALM_WORK_MILLIS, FAULT_MILLIS, RACK};
use crate::network::{Cut, HostId, HostSet, LinkConditions};
use crate::rng::SimRng;
use crate::world::World;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    ManagerCrashes,
    HostCrashes,
    LeaderCrashes,
    Cut,
    ContainersDie,
    DegradedNetwork,
    BadLink,
    SlowDisk,
    NewFaultRates,
    Suspend,
    LeaseRunsOut,
    LeadershipTransfer,
    AllManagersCrash,
    AllCrash,
    AddressChange,
    Upgrade,
    ManyHostsCrash,
    DaemonAway,
    AnnouncedRestart,
    HostShutdown,
}

/// All kinds of faults, with their relative weights.
const FAULTS: [(Fault, u64); 20] = [
    (Fault::ManagerCrashes, 12),
    (Fault::HostCrashes, 10),
    (Fault::LeaderCrashes, 6),
    (Fault::Cut, 22),
    (Fault::ContainersDie, 12),
    (Fault::DegradedNetwork, 8),
    (Fault::BadLink, 8),
    (Fault::SlowDisk, 6),
    (Fault::NewFaultRates, 2),
    (Fault::Suspend, 2),
    (Fault::LeaseRunsOut, 2),
    (Fault::LeadershipTransfer, 4),
    (Fault::AllManagersCrash, 3),
    (Fault::AllCrash, 1),
    (Fault::AddressChange, 3),
    (Fault::Upgrade, 1),
    (Fault::ManyHostsCrash, 2),
    (Fault::DaemonAway, 4),
    (Fault::AnnouncedRestart, 4),
    (Fault::HostShutdown, 4),
];

/// The faults of one run and their frequency. Half of all runs use only a subset, because one fault often hides the
/// effects of another, and rare faults coincide only where both are frequent (swarm testing: Groce et al., 2012).
#[derive(Debug)]
pub(super) struct Faults {
    kinds: Vec<(Fault, u64)>,
    pause_millis: Range<u64>,
}

impl Faults {
    pub(super) fn new(rng: &mut SimRng, theme: Theme) -> Self {
        if theme.leased {
            // Use few other faults, so that leases expire under a live leader or under the next one.
            let kinds = vec![
                (Fault::LeaseRunsOut, 12),
                (Fault::LeaderCrashes, 1),
                (Fault::HostShutdown, 2),
            ];
            return Self {
                kinds,
                pause_millis: FAULT_MILLIS.start * 3..FAULT_MILLIS.end * 3,
            };
        }
        let mut kinds = FAULTS.to_vec();
        let uses_subset = rng.chance(500);
        if uses_subset {
            let always = kinds[rng.index(kinds.len())];
            kinds.retain(|_| rng.chance(250));
            kinds.push(always);
            // In a subset, rare faults are as frequent as the others.
            for (_, weight) in kinds.iter_mut() {
                *weight = 1;
            }
        }
        let slower = if uses_subset { [1, 2, 5][rng.index(3)] } else { 1 };
        Self {
            kinds,
            pause_millis: FAULT_MILLIS.start * slower..FAULT_MILLIS.end * slower,
        }
    }

    /// Picks a random fault, with a probability that is proportional to its weight.
    fn next(&self, rng: &mut SimRng) -> Fault {
        let total_weight: u64 = self.kinds.iter().map(|(_, weight)| weight).sum();
        let mut roll = rng.number(0..total_weight);
        for &(fault, weight) in &self.kinds {
            if roll < weight {
                return fault;
            }
            roll -= weight;
        }
        Fault::HostCrashes
    }
}

impl World<FaultTest> {
    /// Starts injecting faults.
    pub(super) fn start_faults(&mut self) {
        self.fault_rates.randomize(&mut self.rng);
        let conditions = LinkConditions::degraded(&mut self.rng);
        self.network.set_conditions(conditions);
        self.queue.schedule(Duration::from_millis(100), Event::Fault);
    }

    pub(super) fn inject_fault(&mut self) {
        if !self.scenario.phase.is_chaos() {
            return;
        }
        let next = self.rng.millis(self.scenario.faults.pause_millis.clone());
        self.queue.schedule(next, Event::Fault);
        let any_host = self.random_victim();
        let managers: Vec<HostId> = self
            .hosts
            .iter()
            .filter(|manager| manager.raft_id.is_some())
            .map(|manager| manager.id)
            .collect();
        let Some(manager) = self.rng.one_of(&managers).copied() else {
            return;
        };
        let leader = self.leader().unwrap_or(manager);
        match self.scenario.faults.next(&mut self.rng) {
            Fault::ManagerCrashes => self.crash(manager),
            Fault::HostCrashes => self.crash(any_host),
            Fault::LeaderCrashes => self.crash(leader),
            Fault::Cut => self.cut(leader, manager, any_host),
            Fault::ContainersDie => self.containers_die(),
            Fault::DegradedNetwork => {
                let conditions = LinkConditions::degraded(&mut self.rng);
                self.network.set_conditions(conditions);
            }
            Fault::BadLink => {
                let conditions = LinkConditions {
                    loss: 700,
                    duplication: 100,
                    delay_max: 800_000,
                };
                self.network.set_pair(leader, manager, conditions);
            }
            Fault::SlowDisk => {
                let slow = &mut self.fault_rates.slow_disks;
                if !slow.remove(&manager) {
                    slow.insert(manager);
                }
            }
            Fault::NewFaultRates => self.fault_rates.randomize(&mut self.rng),
            Fault::Suspend => {
                let host = [leader, manager, any_host][self.rng.index(3)];
                self.suspend(host);
            }
            Fault::LeaseRunsOut => self.lease_runs_out(leader),
            Fault::LeadershipTransfer => self.feed_manager(leader, Input::TransferLeadership),
            Fault::AllManagersCrash => {
                for manager in managers {
                    self.crash(manager);
                }
            }
            Fault::AllCrash => {
                for host in 0..self.hosts.len() {
                    self.crash(HostId(host));
                }
            }
            Fault::AddressChange => match self.rng.index(4) {
                0 => {
                    for manager in managers {
                        self.change_address(manager);
                    }
                }
                1 => self.change_address(manager),
                _ => self.change_address(any_host),
            },
            Fault::Upgrade => self.upgrade(),
            Fault::ManyHostsCrash => {
                let crashing: Vec<HostId> = (0..10).map(|_| HostId(self.rng.index(self.hosts.len()))).collect();
                for host in crashing {
                    self.crash(host);
                }
            }
            Fault::DaemonAway => {
                let host = self.sometimes_leader(leader, any_host);
                let loses_power = false;
                self.stay_away(host, loses_power);
            }
            Fault::AnnouncedRestart => {
                let host = self.sometimes_leader(leader, any_host);
                self.announce_restart(host);
            }
            Fault::HostShutdown => {
                let host = self.sometimes_leader(leader, any_host);
                self.shut_down(host);
            }
        }
    }

    fn sometimes_leader(&mut self, leader: HostId, otherwise: HostId) -> HostId {
        if self.rng.chance(250) { leader } else { otherwise }
    }

    /// Returns a random host. A crowded run favours the rack to which many of its services are constrained.
    fn random_victim(&mut self) -> HostId {
        if self.scenario.theme.crowded && self.rng.chance(500) {
            HostId(RACK.start + self.rng.index(RACK.len()))
        } else {
            HostId(self.rng.index(self.hosts.len()))
        }
    }

    /// Changes a host's address. Its connections die without either end noticing. A manager restarts at the new
    /// address.
    fn change_address(&mut self, host: HostId) {
        let target = &mut self.hosts[host.0];
        target.address_changes = target.address_changes.wrapping_add(1);
        self.trace
            .record(self.queue.now(), "readdress", host.0 as u64, || format!("{host:?}"));
        let agents_too = true;
        let silently = true;
        self.break_streams(host, agents_too, silently);
        if self.hosts[host.0].manager.is_some() {
            let loses_power = false;
            self.kill_daemon(host, loses_power);
            self.queue.schedule(Duration::from_millis(200), Event::Boot { host });
        }
    }

    /// Restarts all daemons one after another, managers last.
    fn upgrade(&mut self) {
        let mut hosts: Vec<HostId> = self.hosts.iter().map(|host| host.id).collect();
        hosts.sort_by_key(|host| self.hosts[host.0].raft_id.is_some());
        let interval = self.rng.millis(20..400);
        for (position, host) in (0..).zip(hosts) {
            self.queue.schedule(interval * position, Event::Restart { host });
        }
    }

    /// Restarts one daemon during an upgrade. A leader usually transfers leadership first, as the real daemon does on
    /// shutdown.
    pub(super) fn restart(&mut self, host: HostId) {
        if !self.scenario.phase.is_chaos() {
            return;
        }
        if self.leader() == Some(host) && self.rng.chance(700) {
            self.feed_manager(host, Input::TransferLeadership);
            return self.queue.schedule(Duration::from_millis(200), Event::Restart { host });
        }
        let loses_power = false;
        self.kill_daemon(host, loses_power);
        let downtime = self.rng.millis(20..500);
        self.queue.schedule(downtime, Event::Boot { host });
    }

    /// Suspends a daemon for a while, as a debugger or a live migration would.
    fn suspend(&mut self, host: HostId) {
        let until = self.queue.now() + self.rng.millis(300..16_000);
        self.fault_rates.stats.suspensions += 1;
        self.trace.record(self.queue.now(), "suspend", host.0 as u64, || {
            format!("{host:?} until {until:?}")
        });
        self.hosts[host.0].suspended_until = until;
    }

    /// Cuts a host that runs an at-most-one task off from the managers, for about as long as its lease lasts.
    fn lease_runs_out(&mut self, leader: HostId) {
        let leased = |host: &&SimHost| {
            host.kernel
                .containers
                .values()
                .any(|container| container.at_most_one_service.is_some() && container.is_running())
        };
        let hosts: Vec<HostId> = self.hosts.iter().filter(leased).map(|host| host.id).collect();
        let Some(host) = self.rng.one_of(&hosts).copied() else {
            return;
        };
        // The next leader has then never been in contact with that host.
        if host != leader && self.rng.chance(100) {
            self.crash(leader);
        }
        if self.rng.chance(500) {
            return self.suspend(host);
        }
        let alone = HostSet::default().with(host);
        let others = HostSet::first(self.hosts.len()).without(alone);
        let duration = self.rng.millis(8_000..20_000);
        self.cut_one_way(alone, others, duration);
        self.cut_one_way(others, alone, duration);
    }

    fn cut_one_way(&mut self, from: HostSet, to: HostSet, duration: Duration) {
        self.fault_rates.stats.partitions += 1;
        let cut = self.network.cut(Cut { from, to });
        self.queue.schedule(duration, Event::Heal { cut });
    }

    /// Creates a temporary partition of a random shape.
    fn cut(&mut self, leader: HostId, manager: HostId, any_host: HostId) {
        let all = HostSet::first(self.hosts.len());
        let alone = |host| {
            (
                HostSet::default().with(host),
                all.without(HostSet::default().with(host)),
            )
        };
        let pair = |first, other| (HostSet::default().with(first), HostSet::default().with(other));
        let shape = self.rng.number(0..100);
        let (one, other) = match shape {
            0..25 => alone(leader),
            25..40 => alone(manager),
            40..50 => alone(any_host),
            50..65 => pair(leader, manager),
            65..75 => pair(leader, any_host),
            _ => {
                let half: HostSet = (0..self.hosts.len())
                    .map(HostId)
                    .filter(|_| self.rng.chance(500))
                    .collect();
                (half, all.without(half))
            }
        };
        let directions = self.rng.number(0..100);
        self.trace.record(self.queue.now(), "partition", shape, || {
            format!("{one:?} {other:?} {directions}")
        });
        let duration = if self.rng.chance(700) {
            self.rng.millis(50..3_000)
        } else {
            self.rng.millis(3_000..9_000)
        };
        match directions {
            0..70 => {
                self.cut_one_way(one, other, duration);
                self.cut_one_way(other, one, duration);
            }
            70..85 => self.cut_one_way(other, one, duration),
            _ => self.cut_one_way(one, other, duration),
        }
    }

    pub(super) fn heal(&mut self, cut: u64) {
        self.network.heal(cut);
        self.resume_streams();
    }

    /// Makes some containers exit.
    fn containers_die(&mut self) {
        for _ in 0..self.rng.number(1..6) {
            let host = HostId(self.rng.index(self.hosts.len()));
            let running: Vec<_> = self.hosts[host.0].kernel.running().collect();
            let Some(task) = self.rng.one_of(&running).copied() else {
                continue;
            };
            let start = self.hosts[host.0]
                .kernel
                .containers
                .get(&task)
                .map_or(0, |container| container.start);
            let code = [0, 1, 137][self.rng.index(3)];
            self.on_container_exit(host, task, start, code);
        }
    }

    /// Stops all faults: every host is up, every message passes, and every disk is fast.
    pub(super) fn stop_faults(&mut self) {
        self.network.clear_faults();
        self.fault_rates.clear();
        for host in 0..self.hosts.len() {
            self.hosts[host].suspended_until = Timestamp::default();
            if self.hosts[host]
                .agent
                .as_ref()
                .is_some_and(|agent| agent.is_shutting_down)
            {
                let loses_power = true;
                self.kill_daemon(HostId(host), loses_power);
            }
            self.boot(HostId(host));
        }
        self.resume_streams();
        self.begin_settling();
        // Client changes without faults reveal whether any work stalls.
        let client_time = self.rng.millis(CALM_WORK_MILLIS);
        self.queue.schedule(client_time, Event::StopClients);
    }

    /// Stops the clients from starting new operations.
    pub(super) fn stop_clients(&mut self) {
        for client in &mut self.scenario.clients {
            client.stopped = true;
        }
        for cas_client in &mut self.scenario.cas_clients {
            cas_client.stopped = true;
        }
    }
}
