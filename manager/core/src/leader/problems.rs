//! Drives the controller that detects the swarm's problems, and performs the steps that it plans.
//!
//! Besides the store, its inputs are the workers' health reports and the *survival* analysis, which simulates the loss
//! of each node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{Availability, HealthReport, Node, NodeId, NodeState};

use super::{LeaderState, LeadershipLost, sanitize};
use crate::dry_run::{Budget, FailureAnalysis};
use crate::limits::{DRY_RUN_TIMEOUT, PROBLEM_WORK_PER_TICK, SURVIVAL_TASKS_MAX};
use crate::plan::Plan;
use crate::raft::RaftNode;
use crate::reconcile::membership::MembersView;
use crate::{Output, SessionId, maintenance};

impl LeaderState {
    /// Handles a worker's report of the conditions on its host.
    pub(crate) fn health(&mut self, node: NodeId, session: SessionId, report: HealthReport) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            let report = sanitize::health(report, self.now);
            self.floating.on_report(node, &report, self.now);
            self.problems.on_report(node, Some(report));
        }
        rejection
    }

    pub(crate) fn poll_domain_lookups(&mut self) -> Option<Output> {
        let domains = self.problems.take_due_domains(self.pending_state.tables(), self.now);
        (!domains.is_empty()).then_some(Output::LookUpDomains(domains))
    }

    pub(crate) fn on_domains(&mut self, answers: BTreeMap<String, BTreeSet<IpAddr>>) {
        for (name, addresses) in answers {
            self.problems
                .on_domain(self.pending_state.tables(), &name, addresses, self.now);
        }
    }

    /// Records the events that the last changes have caused. Once per tick, it also reconciles the nodes' maintenance
    /// labels and evaluates problems.
    pub(super) fn advance_problems(
        &mut self,
        raft: &mut RaftNode,
        members: &MembersView,
    ) -> Result<(), LeadershipLost> {
        let mut steps = self
            .problems
            .take_events(self.pending_state.tables(), &mut self.random, self.now);
        if std::mem::take(&mut self.problems_due) {
            maintenance::labels::reconcile(&mut self.pending_state, &mut self.random);
            self.analyze_survival(members);
            let silent = self.fault_reports.silent_hosts(self.pending_state.tables());
            self.problems.on_silent_hosts(silent);
            steps.extend(
                self.problems
                    .advance(self.pending_state.tables(), members, &mut self.random, self.now),
            );
            if let Some(services) = self.problems.services_to_observe.take() {
                self.dispatcher
                    .set_observed_services(services, self.pending_state.tables());
            }
        }
        self.perform(raft, Plan { steps, wake: None })
    }

    /// Continues the simulation of each node's loss, or starts one if it is due.
    fn analyze_survival(&mut self, members: &MembersView) {
        if let Some((mut analysis, deadline)) = self.survival.take() {
            let is_complete = analysis.advance(&self.cache, members, &mut Budget(PROBLEM_WORK_PER_TICK as u64));
            if is_complete || self.now >= deadline {
                self.problems.on_survival(Some(analysis.finish(members)));
            } else {
                self.survival = Some((analysis, deadline));
            }
            return;
        }
        let tables = self.pending_state.tables();
        let is_due = self.problems.survival_at.is_some_and(|at| self.now >= at);
        if !is_due {
            return;
        }
        self.problems.survival_at = None;
        // Skip the analysis while a node is missing. That is reported as a problem of its own, and the node's return or
        // removal schedules another analysis.
        if tables.nodes().any(|node| is_missing(node)) {
            return;
        }
        let has_one_node = tables.nodes().nth(1).is_none();
        if has_one_node || tables.task_count() > SURVIVAL_TASKS_MAX {
            return self.problems.on_survival(None);
        }
        // Without a label to group the nodes by, each node is lost on its own.
        let analysis = FailureAnalysis::new(self.sandbox(), "").ok();
        self.survival = analysis.map(|analysis| (analysis, self.now + DRY_RUN_TIMEOUT));
    }
}

/// Returns whether the node should be ready and is not. A drained node may stay turned off.
fn is_missing(node: &Node) -> bool {
    node.status.state != NodeState::Ready && node.spec.availability != Availability::Drain
}
