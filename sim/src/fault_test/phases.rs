//! The phases of a fault test: the swarm forms, faults are injected, the swarm converges, and it stays steady.

use shoal_proto::model::Timestamp;

use super::check::convergence::Swarm;
use super::{FaultMode, FaultTest};
use crate::event::Event;
use crate::limits::{CHAOS_MILLIS, CHECK_PERIOD, CONVERGENCE_MAX, STEADY, STEADY_ENTRIES};
use crate::world::World;

/// The current phase. `by` is a deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Hosts join, without faults.
    Forming { by: Timestamp },
    /// Clients make changes while faults are injected.
    Chaos,
    /// Faults have stopped, and the swarm is converging.
    Settling { by: Timestamp },
    /// The swarm has converged, and must stay that way.
    Steady {
        since: Timestamp,
        /// The index of the last log entry that had changed something at `since`.
        index: u64,
        by: Timestamp,
    },
    /// It stayed steady, so the run is over.
    Settled,
}

impl Phase {
    pub(super) fn is_chaos(self) -> bool {
        self == Self::Chaos
    }
}

impl World<FaultTest> {
    /// Checks for convergence and advances the phase.
    pub(super) fn check_phase(&mut self) {
        self.queue.schedule(CHECK_PERIOD, Event::Check);
        let now = self.queue.now();
        if matches!(self.scenario.phase, Phase::Settling { .. } | Phase::Steady { .. }) {
            self.scenario.checks.check_without_faults(now);
        }
        match self.scenario.phase {
            Phase::Forming { by } => match self.swarm().check_formed() {
                None => self.begin_chaos(),
                Some(problem) if now > by => self.scenario.checks.violate("the swarm forms", problem),
                Some(_) => {}
            },
            Phase::Chaos | Phase::Settled => {}
            Phase::Settling { by } => match self.unconverged_reason() {
                None => {
                    let index = self.scenario.checks.history.index();
                    self.scenario.phase = Phase::Steady { since: now, index, by };
                }
                Some(problem) if now > by => self.scenario.checks.violate("the swarm converges", problem),
                Some(_) => {}
            },
            Phase::Steady { since, index, by } => {
                if let Some(problem) = self.unconverged_reason() {
                    self.trace.record(now, "unsteady", 0, || problem);
                    self.scenario.phase = Phase::Settling { by };
                } else if now >= since + STEADY {
                    self.end_steady_period(index, by);
                }
            }
        }
    }

    /// Ends the run, unless the log has grown too much since `start_index` and the deadline allows another period.
    fn end_steady_period(&mut self, start_index: u64, by: Timestamp) {
        let now = self.queue.now();
        let index = self.scenario.checks.history.index();
        let written = index - start_index;
        if written > STEADY_ENTRIES && now <= by {
            // A rebalancing move may start late, once its destination has been ready long enough. Moves do not continue
            // forever.
            self.scenario.phase = Phase::Steady { since: now, index, by };
            return;
        }
        self.scenario.phase = Phase::Settled;
        self.scenario.checks.finish();
        if written > STEADY_ENTRIES {
            let found = format!("{written} entries were written in the steady state");
            self.scenario.checks.violate("a steady swarm writes nothing", found);
        }
    }

    /// Enters the convergence phase after faults have stopped.
    pub(super) fn begin_settling(&mut self) {
        self.scenario.phase = Phase::Settling {
            by: self.queue.now() + CONVERGENCE_MAX,
        };
    }

    fn begin_chaos(&mut self) {
        self.scenario.phase = Phase::Chaos;
        self.start_clients();
        self.start_cas_clients();
        if self.scenario.fault_mode == FaultMode::Faulty {
            self.start_faults();
        }
        // Leases outlast most faults, so these runs need a longer fault phase.
        let longer = if self.scenario.theme.leased { 2 } else { 1 };
        let duration = self.rng.millis(CHAOS_MILLIS) * longer;
        self.queue.schedule(duration, Event::StopFaults);
    }

    fn unconverged_reason(&self) -> Option<String> {
        let busy = self.scenario.clients.iter().find(|client| !client.is_idle());
        if let Some(client) = busy {
            return Some(format!(
                "client {} is still working on {:?}",
                client.number,
                client.work()
            ));
        }
        if let Some(cas_client) = self
            .scenario
            .cas_clients
            .iter()
            .find(|cas_client| !cas_client.is_idle())
        {
            return Some(format!("a compare-and-swap client is still waiting: {cas_client:?}"));
        }
        self.swarm().check_converged()
    }

    fn swarm(&self) -> Swarm<'_> {
        Swarm {
            history: &self.scenario.checks.history,
            hosts: &self.hosts,
            streams: &self.streams,
        }
    }
}
