//! Runs the manager processes: feeds inputs to the control planes, performs their outputs in order (one event each),
//! and writes their disks.
//!
//! Inputs queue in a process's inbox until a `Wake` event passes them to its control plane. Each `Perform` event then
//! performs one output. An *eager* process accepts new inputs meanwhile; any other finishes its outputs first.

use std::time::Duration;

use bytes::Bytes;
use shoal_manager_core::store::StoreSnapshot;
use shoal_manager_core::{
    Change, ChangeSet, ControlPlane, Input, Leadership, Member, Output, Persist, PlaneConfig, SnapshotOutcome,
};

use shoal_proto::model::Timestamp;

use super::World;
use crate::event::{DaemonEvent, Event};
use crate::host::{ManagerProcess, host_at};
use crate::limits::{MANAGER_QUEUE, REMOVAL_TIMEOUT};
use crate::network::HostId;
use crate::scenario::Scenario;
use crate::stream::Down;
use crate::trace::Digest;

impl<S: Scenario> World<S> {
    /// Starts a manager process from the state on its disk.
    pub(crate) fn start_manager(&mut self, host: HostId) {
        let seed = [self.rng.bits(), self.rng.bits(), self.rng.bits(), self.rng.bits()];
        let host_state = &mut self.hosts[host.0];
        let Some(raft_id) = host_state.raft_id else { return };
        let config = PlaneConfig::new(raft_id, host_state.node, seed);
        let tick = config.tick;
        let plane = match ControlPlane::new(config, host_state.disk.contents()) {
            Ok(plane) => plane,
            Err(error) => {
                let source = std::error::Error::source(&error)
                    .map(ToString::to_string)
                    .unwrap_or_default();
                self.scenario.violate(
                    "persisted state can be restored",
                    format!("{host:?}: {error}: {source}"),
                );
                return;
            }
        };
        self.scenario.on_plane_start(host, plane.tables());
        let own = Member {
            raft_id,
            node: host_state.node,
            address: host_state.address(),
        };
        host_state.manager = Some(ManagerProcess::new(plane, own, self.eager));
        let first_tick = self.rng.micros(0..50_000).min(tick);
        self.trace.record(self.queue.now(), "manager", host.0 as u64, || {
            format!("{host:?} starts as {raft_id:x}")
        });
        self.schedule_daemon_event(first_tick, host, DaemonEvent::Tick);
    }

    /// Queues an input for a control plane, which handles it shortly afterwards.
    pub(crate) fn feed_manager(&mut self, host: HostId, input: Input) {
        let Some(process) = &mut self.hosts[host.0].manager else {
            return;
        };
        if matches!(input, Input::Tick) && process.inbox.contains(&Input::Tick) {
            // Do not let ticks pile up behind a slow disk.
            return;
        }
        process.inbox.push(input);
        if process.inbox.len() + process.outputs.len() > MANAGER_QUEUE {
            let text = format!(
                "{host:?}: {} inputs, {} outputs",
                process.inbox.len(),
                process.outputs.len()
            );
            self.scenario.violate("a manager's queues are bounded", text);
        }
        self.schedule_wake(host);
    }

    fn schedule_wake(&mut self, host: HostId) {
        let Some(process) = &mut self.hosts[host.0].manager else {
            return;
        };
        let accepts_inputs = process.eager || !process.performing;
        if accepts_inputs && !process.woken && !process.inbox.is_empty() {
            process.woken = true;
            let soon = self.rng.micros(self.latencies.wake.clone());
            self.schedule_daemon_event(soon, host, DaemonEvent::Wake);
        }
    }

    pub(crate) fn tick(&mut self, host: HostId) {
        let Some(process) = &mut self.hosts[host.0].manager else {
            return;
        };
        let tick = process.plane.config().tick;
        let unreachable = std::mem::take(&mut process.unreachable);
        let moved: Vec<Member> = process.address_book.moved().cloned().collect();
        for member in moved {
            self.feed_manager(host, Input::MemberAddress(member));
        }
        for raft_id in unreachable {
            self.feed_manager(host, Input::PeerUnreachable { raft_id });
        }
        self.advance_wall_clock(host);
        self.feed_manager(host, Input::Tick);
        self.schedule_daemon_event(tick, host, DaemonEvent::Tick);
    }

    /// Advances the wall clock during fault injection. One simulated second is one wall-clock hour, so that cron
    /// schedules fire often.
    fn advance_wall_clock(&mut self, host: HostId) {
        let host_state = &mut self.hosts[host.0];
        let now = self.queue.now();
        let clock_skew = host_state.clock(now).0 - now.0;
        let at = Timestamp(now.0.saturating_mul(3600) + clock_skew);
        if self.scenario.is_chaos()
            && let Some(process) = &mut host_state.manager
        {
            process.wall_clock = at;
            self.feed_manager(host, Input::WallClock { at });
        }
    }

    /// Passes all queued inputs to the control plane, and queues its outputs.
    pub(crate) fn wake(&mut self, host: HostId) {
        let host_state = &mut self.hosts[host.0];
        let now = host_state.clock(self.queue.now());
        let Some(process) = &mut host_state.manager else { return };
        process.woken = false;
        let mut inputs = std::mem::take(&mut process.inbox);
        let count = inputs.len() as u64;
        if self.trace.prints() {
            for input in &inputs {
                if matches!(input, Input::Tick | Input::WallClock { .. } | Input::RaftMessage { .. }) {
                    continue;
                }
                self.trace.record(self.queue.now(), "input", count, || {
                    format!("{host:?} {}", crate::text::input(input))
                });
            }
        }
        // One call does a bounded amount of work, so call again, without inputs, until none is left.
        let mut outputs = Vec::new();
        loop {
            let new = process.plane.handle_all(now, std::mem::take(&mut inputs));
            if let Some(found) = self.registry.unjustified_grant(&new, process.plane.tables()) {
                self.scenario
                    .violate("an image is granted only for a task or a spare copy", found);
            }
            outputs.extend(new);
            if !process.plane.has_more() {
                break;
            }
        }
        self.fault_rates.stats.handled += 1;
        let packed_counts = count << 32 | outputs.len() as u64;
        self.trace
            .record(self.queue.now(), "handle", packed_counts, || format!("{host:?}"));
        for output in &outputs {
            self.scenario
                .on_plane_output(host, process.plane.config().raft_id, output);
        }
        process.outputs.extend(outputs);
        if !process.performing && !process.outputs.is_empty() {
            process.performing = true;
            self.schedule_daemon_event(Duration::from_micros(2), host, DaemonEvent::Perform);
        }
        if self.hosts[host.0]
            .manager
            .as_ref()
            .is_some_and(|process| !process.performing)
        {
            self.on_outputs_drained(host);
        }
    }

    /// Performs the next output, unless the manager crashes instead.
    pub(crate) fn perform_next_output(&mut self, host: HostId) {
        if self.fault_rates.crash_at_output > 0 && self.rng.number(0..100_000) < self.fault_rates.crash_at_output {
            self.fault_rates.stats.crashes_at_output += 1;
            return self.crash(host);
        }
        let Some(process) = &mut self.hosts[host.0].manager else {
            return;
        };
        let Some(output) = process.outputs.pop_front() else {
            return;
        };
        self.trace_output(host, &output);
        let pause = match output {
            Output::Persist(persist) => return self.persist(host, persist),
            output => self.apply_output(host, output),
        };
        self.continue_outputs(host, pause);
    }

    /// Schedules the next output after `pause`, if there is one.
    fn continue_outputs(&mut self, host: HostId, pause: Duration) {
        let Some(process) = &mut self.hosts[host.0].manager else {
            return;
        };
        process.performing = !process.outputs.is_empty();
        if process.performing {
            self.schedule_daemon_event(pause, host, DaemonEvent::Perform);
        } else {
            self.on_outputs_drained(host);
        }
    }

    /// Runs once all queued outputs have been performed.
    fn on_outputs_drained(&mut self, host: HostId) {
        let Some(process) = &mut self.hosts[host.0].manager else {
            return;
        };
        if process.was_member && !process.is_manager() {
            return self.on_demoted(host);
        }
        if process.swarm_info_changed {
            process.swarm_info_changed = false;
            self.send_swarm_info(host);
        }
        self.schedule_wake(host);
    }

    fn persist(&mut self, host: HostId, persist: Persist) {
        let number = persist.number;
        let host_state = &mut self.hosts[host.0];
        match host_state.disk.begin(persist) {
            // The write must be synced, and further outputs wait for that.
            Ok(true) => {
                if let Some(process) = &mut host_state.manager {
                    process.syncing = Some(number);
                }
                let latency = self.fault_rates.sync_latency(host, &mut self.rng);
                self.schedule_daemon_event(latency, host, DaemonEvent::Synced);
            }
            // The write needs no sync.
            Ok(false) => {
                self.feed_manager(host, Input::Persisted { number });
                self.continue_outputs(host, Duration::from_micros(2));
            }
            Err(misuse) => self
                .scenario
                .violate("the log is written in order", format!("{host:?}: {}", misuse.0)),
        }
    }

    pub(crate) fn on_synced(&mut self, host: HostId) {
        let host_state = &mut self.hosts[host.0];
        host_state.disk.synced();
        if let Some(number) = host_state.manager.as_mut().and_then(|process| process.syncing.take()) {
            self.feed_manager(host, Input::Persisted { number });
            self.continue_outputs(host, Duration::from_micros(2));
        }
    }

    /// Performs an output and returns how long it takes.
    fn apply_output(&mut self, host: HostId, output: Output) -> Duration {
        let mut pause = Duration::from_micros(2);
        let disk = &mut self.hosts[host.0].disk;
        match output {
            // `perform_next_output` handles this one.
            Output::Persist(_) => {}
            Output::SaveSnapshot(snapshot) => {
                self.fault_rates.stats.snapshots += 1;
                let index = snapshot.index;
                let record = expect_encoded(snapshot.record());
                let bytes = record.bytes.len();
                let saved = disk.save_snapshot(record);
                self.check_disk_result(host, saved);
                self.feed_manager(host, Input::SnapshotSaved { index, bytes });
                pause = self.fault_rates.sync_latency(host, &mut self.rng);
            }
            Output::Compact { through } => {
                let compacted = disk.compact(through, &mut self.rng);
                self.check_disk_result(host, compacted);
            }
            Output::Send { to, message, snapshot } => {
                let snapshot = snapshot.map(|image| expect_encoded(image.encode()).into());
                self.send_raft_message(host, to, message, snapshot);
            }
            Output::Reply { id, outcome, index } => self.reply(host, id, outcome, index),
            Output::Assign { node, session, diff } => self.send_assignments(host, node, session, diff),
            Output::Renewed { session, number, .. } => self.send_if_open(host, session, Down::Renewed(number)),
            Output::ImagePlan { session, plan, .. } => self.send_if_open(host, session, Down::ImagePlan(plan)),
            // The simulated secret driver answers with the secret's name as its value.
            Output::AskDriver(request) => {
                let fails = self.fault_rates.operation_fails(&mut self.rng);
                let data = request.secret.spec.name.clone().into_bytes().into();
                let answer = if fails {
                    Err("it is sealed: unseal it".to_owned())
                } else {
                    Ok(data)
                };
                self.feed_manager(host, Input::DriverAnswered { id: request.id, answer });
            }
            Output::RunFloatingCommand { .. } | Output::PublishAddresses { .. } | Output::LookUpDomains(_) => {}
            Output::CloseSession { session, reason, .. } => self.close_session(host, session, reason),
            Output::Leadership(leadership) => self.set_leadership(host, leadership),
            Output::Members(members) => {
                if let Some(process) = &mut self.hosts[host.0].manager {
                    process.set_members(members);
                }
            }
            Output::Changed(changes) => self.on_store_changes(host, &changes),
        }
        pause
    }

    fn check_disk_result(&mut self, host: HostId, outcome: Result<(), crate::host::DiskMisuse>) {
        if let Err(misuse) = outcome {
            self.scenario.violate(
                "the log is compacted only up to its snapshot",
                format!("{host:?}: {}", misuse.0),
            );
        }
    }

    fn set_leadership(&mut self, host: HostId, leadership: Leadership) {
        if leadership == Leadership::Leader {
            self.fault_rates.stats.leaders += 1;
        }
        if let Some(process) = &mut self.hosts[host.0].manager {
            process.rejected_since = None;
            process.leadership = leadership;
            process.swarm_info_changed = true;
        }
    }

    fn on_store_changes(&mut self, host: HostId, changes: &ChangeSet) {
        let concerns_workers = |change: &Change| matches!(change, Change::Cluster(_) | Change::Node(_));
        if let Some(process) = &mut self.hosts[host.0].manager {
            process.swarm_info_changed |= changes.resynced || changes.changes.iter().any(concerns_workers);
        }
    }

    /// Returns the host that a manager reaches at its known address for a member. A member whose address has changed is
    /// found eventually, which simulates LAN discovery.
    fn dial(&mut self, host: HostId, raft_id: u64) -> Option<HostId> {
        let process = self.hosts[host.0].manager.as_ref()?;
        let member = *process.address_book.others().get(&raft_id)?;
        let to = host_at(&member.address)?;
        if self.hosts[to.0].address_changes == 0 || self.hosts[to.0].address() == member.address {
            return Some(to);
        }
        // The known address is stale, so this attempt fails. The manager may learn the new one for its next attempt.
        let found = Member {
            address: self.hosts[to.0].address(),
            ..member.clone()
        };
        if self.network.passes(host, to) && self.rng.chance(100) {
            self.hosts[host.0].manager.as_mut()?.address_book.learn(found);
        }
        None
    }

    fn send_raft_message(&mut self, host: HostId, raft_id: u64, message: Bytes, snapshot: Option<Bytes>) {
        let to = self.dial(host, raft_id);
        let reachable = to.is_some_and(|to| self.network.passes(host, to) && self.hosts[to.0].manager.is_some());
        let Some(process) = &mut self.hosts[host.0].manager else {
            return;
        };
        if reachable {
            process.reachable.insert(raft_id);
        } else {
            process.reachable.remove(&raft_id);
            process.unreachable.insert(raft_id);
        }
        let arrivals = match to {
            Some(to) => self.network.transmit(&mut self.rng, host, to),
            None => Vec::new(),
        };
        if snapshot.is_some() {
            let delivered = !arrivals.is_empty();
            let outcome = if delivered {
                SnapshotOutcome::Delivered
            } else {
                SnapshotOutcome::Failed
            };
            let reported_after = arrivals.iter().max().copied().unwrap_or_default() + self.rng.micros(100..300_000);
            self.schedule_daemon_event(reported_after, host, DaemonEvent::SnapshotSent { raft_id, outcome });
        }
        let Some(to) = to else { return };
        for after in arrivals {
            let arrival = Event::Message {
                from: host,
                to,
                message: message.clone(),
                snapshot: snapshot.clone(),
            };
            self.queue.schedule(after, arrival);
        }
    }

    pub(crate) fn on_raft_message(&mut self, from: HostId, to: HostId, message: Bytes, snapshot: Option<Bytes>) {
        let sender = &self.hosts[from.0];
        let sender = sender.raft_id.map(|raft_id| Member {
            raft_id,
            node: sender.node,
            address: sender.address(),
        });
        if self.hosts[to.0].up {
            if let (Some(process), Some(sender)) = (&mut self.hosts[to.0].manager, sender) {
                let is_member = process.members.iter().any(|member| member.raft_id == sender.raft_id);
                let rejects = process.is_leader() && !is_member;
                process.address_book.learn(sender);
                if rejects && self.network.passes(to, from) {
                    self.on_rejected_by_leader(from);
                }
            }
            self.feed_manager(to, Input::RaftMessage { message, snapshot });
        }
    }

    /// Handles the leader's rejection of this manager as a non-member. A manager that was removed while it was
    /// unreachable has no other way to find out.
    fn on_rejected_by_leader(&mut self, host: HostId) {
        let now = self.queue.now();
        let Some(process) = &mut self.hosts[host.0].manager else {
            return;
        };
        let rejected_since = *process.rejected_since.get_or_insert(now);
        if now.since(rejected_since) >= REMOVAL_TIMEOUT {
            self.on_demoted(host);
        }
    }

    fn trace_output(&mut self, host: HostId, output: &Output) {
        let mut digest = Digest::new();
        digest.word(host.0 as u64);
        match output {
            Output::Send { to, message, snapshot } => {
                digest.word(*to);
                digest.bytes(message);
                digest.word(snapshot.as_ref().map_or(0, StoreSnapshot::index));
            }
            Output::Persist(persist) => {
                digest.word(persist.number);
                for entry in &persist.entries {
                    digest.bytes(&entry.bytes);
                }
                digest.bytes(persist.hard_state.as_deref().unwrap_or_default());
            }
            Output::SaveSnapshot(snapshot) => digest.word(snapshot.index),
            Output::Changed(changes) => digest.word(changes.index),
            _ => {}
        }
        self.trace.record(self.queue.now(), "output", digest.value(), || {
            format!("{host:?} {}", crate::text::output(output))
        });
    }
}

/// Unwraps an encoded snapshot. Every control plane state can be encoded, so a failure is a bug in the simulator.
fn expect_encoded<T, E: std::fmt::Display>(outcome: Result<T, E>) -> T {
    outcome.unwrap_or_else(|error| panic!("failed to encode a snapshot: {error}"))
}
