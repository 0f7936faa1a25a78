//! Faults in which a daemon is away while its host is up, announces a restart, or shuts its host down.

#[cfg(test)]
mod tests;

use shoal_proto::model::Departure;
use shoal_worker_core::Input;

use super::FaultTest;
use crate::event::Event;
use crate::limits::{ABSENCE_MILLIS, DEPARTURE_STEP};
use crate::network::HostId;
use crate::world::World;

impl World<FaultTest> {
    /// Kills a daemon, or with `loses_power` its host, for a time that may exceed the node grace period.
    pub(super) fn stay_away(&mut self, host: HostId, loses_power: bool) {
        self.kill_daemon(host, loses_power);
        let absence = self.rng.millis(ABSENCE_MILLIS);
        self.queue.schedule(absence, Event::Boot { host });
    }

    /// Stops a daemon as SIGTERM does: it announces a restart, hands over its leadership, and exits.
    pub(super) fn announce_restart(&mut self, host: HostId) {
        self.announce(host, Departure::Restart);
        if self.leader() == Some(host) {
            self.feed_manager(host, shoal_manager_core::Input::TransferLeadership);
        }
        let generation = self.hosts[host.0].generation;
        self.queue.schedule(DEPARTURE_STEP, Event::Exit { host, generation });
    }

    /// Ends a daemon that has announced a restart, unless it has restarted since or the fault phase is over.
    pub(super) fn exit_daemon(&mut self, host: HostId, generation: u64) {
        if self.scenario.phase.is_chaos() && self.hosts[host.0].generation == generation {
            self.stay_away(host, false);
        }
    }

    /// Starts an orderly shutdown of a host.
    pub(super) fn shut_down(&mut self, host: HostId) {
        let now = self.queue.now();
        let target = &mut self.hosts[host.0];
        let is_awake = target.suspended_until <= now;
        let Some(agent) = target.agent.as_mut() else { return };
        if !is_awake || agent.is_shutting_down {
            return;
        }
        agent.is_shutting_down = true;
        self.trace
            .record(now, "shutdown", host.0 as u64, || format!("{host:?}"));
        self.feed_agent(host, Input::HostShutdown);
        self.queue.schedule(DEPARTURE_STEP, Event::PowerOff { host });
    }

    /// Powers a host off once its worker has stopped its tasks, and checks that it has.
    pub(super) fn power_off_when_stopped(&mut self, host: HostId) {
        let target = &self.hosts[host.0];
        let Some(agent) = target.agent.as_ref().filter(|agent| agent.is_shutting_down) else {
            return;
        };
        if !agent.core.is_shut_down() || agent.saving.is_some() {
            return self.queue.schedule(DEPARTURE_STEP, Event::PowerOff { host });
        }
        let running = target.kernel.running().next();
        if let Some(task) = running {
            self.scenario.checks.violate(
                "a host shutdown stops every task",
                format!("{host:?} still runs {task}"),
            );
        }
        self.stay_away(host, true);
    }
}
