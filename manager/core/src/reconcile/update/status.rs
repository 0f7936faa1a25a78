//! Writes a service's update status: its state, and a message that keeps the causes of what happened earlier.

use std::sync::Arc;

use shoal_proto::model::{Node, NodeId, NodeState, Service, Timestamp, UpdateState, UpdateStatus};

use crate::limits::{CONVERGENCE_MAX, CONVERGENCE_POLL, ORPHAN_AFTER};
use crate::names::node_names;
use crate::plan::{Plan, Step};
use crate::store::Tables;

/// The message of an update that has just started.
pub(crate) const IN_PROGRESS: &str = "update in progress";

pub(crate) const ROLLED_BACK: &str = "update rolled back";

/// Plans the changes to the status of one update.
pub(super) struct StatusWriter<'a> {
    pub(super) tables: &'a Tables,
    pub(super) service: &'a Service,
    /// When the update started.
    pub(super) started: Timestamp,
    pub(super) now: Timestamp,
}

impl StatusWriter<'_> {
    pub(super) fn set(&self, state: UpdateState, message: impl Into<String>) -> Step {
        self.store(self.status(state, message))
    }

    pub(super) fn roll_back(&self, cause: &str) -> Step {
        let status = self.status(UpdateState::RollbackStarted, format!("{ROLLED_BACK} {cause}"));
        Step::RollBack {
            service: self.service.id,
            status: UpdateStatus {
                started_at: self.now,
                ..status
            },
        }
    }

    /// Records why old tasks stop first despite a start-first order. Only the first conflict is kept.
    pub(super) fn record_conflict(&self, conflict: &str, plan: &mut Plan) {
        let status = match &self.service.update_status {
            Some(status) if status.stopped_first.is_empty() => status.clone(),
            Some(_) | None => return,
        };
        let message = with_conflict(status.message.clone(), conflict);
        plan.push(self.store(UpdateStatus {
            message,
            stopped_first: conflict.to_owned(),
            ..status
        }));
    }

    /// Records why a new task cannot be scheduled. An empty `obstacle` clears the reason.
    pub(super) fn record_obstacle(&self, obstacle: &str, plan: &mut Plan) {
        if let Some(status) = &self.service.update_status
            && status.pending_reason != obstacle
        {
            plan.push(self.store(UpdateStatus {
                pending_reason: obstacle.to_owned(),
                ..status.clone()
            }));
        }
    }

    /// Marks the update as completed once every node's data path has converged, or once the `lagging` nodes, which have
    /// not, have had [`CONVERGENCE_MAX`] to do so.
    ///
    /// That wait begins with the first call after `monitored_until`, the end of the monitor period. It is not measured
    /// from `monitored_until` itself, because for a promoted canary that time is long past.
    pub(super) fn complete(&self, rolling_back: bool, lagging: &[NodeId], monitored_until: Timestamp, plan: &mut Plan) {
        let (state, waiting_state, headline) = if rolling_back {
            (
                UpdateState::RollbackCompleted,
                UpdateState::RollbackStarted,
                "rollback completed",
            )
        } else {
            (UpdateState::Completed, UpdateState::Updating, "update completed")
        };
        let stored_cause = self.service.update_status.as_ref().and_then(UpdateStatus::cause);
        // The final status still shows the cause of a rollback or a promotion.
        let suffix = stored_cause
            .as_ref()
            .map(|cause| format!(": {}", cause.text))
            .unwrap_or_default();
        let mut text = format!("{headline}{suffix}");
        if !lagging.is_empty() {
            let names = node_names(self.tables, lagging);
            let stored_since = self
                .service
                .update_status
                .as_ref()
                .and_then(|status| status.lagging_since);
            let since = stored_since
                .filter(|since| *since >= monitored_until)
                .unwrap_or(self.now);
            if self.now < since + CONVERGENCE_MAX {
                let text = format!("waiting for {names} to confirm the new service routing{suffix}");
                let status = UpdateStatus {
                    lagging_since: Some(since),
                    stored_cause,
                    ..self.status(waiting_state, text)
                };
                if self.service.update_status.as_ref() != Some(&status) {
                    plan.push(self.store(status));
                }
                plan.wake_at(self.now + CONVERGENCE_POLL);
                return;
            }
            text = format!("{text}, but {names} did not confirm the new service routing");
        }
        let unreachable = self.unreachable_nodes();
        if !unreachable.is_empty() {
            let names = node_names(self.tables, &unreachable);
            text = format!("{text}; unreachable nodes may still route connections to stopped tasks: {names}");
        }
        plan.push(self.store(UpdateStatus {
            completed_at: Some(self.now),
            stored_cause,
            ..self.status(state, text)
        }));
    }

    /// Returns the unreachable nodes that may still forward the service's published ports with stale rules.
    fn unreachable_nodes(&self) -> Vec<NodeId> {
        let is_unreachable = |node: &&Arc<Node>| {
            matches!(node.status.state, NodeState::Down | NodeState::Disconnected)
                && self.now.since(node.status.since) < ORPHAN_AFTER
        };
        let is_published = !self.service.spec.endpoint.ports.is_empty();
        if !is_published {
            return Vec::new();
        }
        self.tables.nodes().filter(is_unreachable).map(|node| node.id).collect()
    }

    /// Builds a status that keeps the stored conflict and the stored abandoned image.
    fn status(&self, state: UpdateState, message: impl Into<String>) -> UpdateStatus {
        let stored = self.service.update_status.as_ref();
        let stopped_first = stored.map(|status| status.stopped_first.clone()).unwrap_or_default();
        let message = with_conflict(message.into(), &stopped_first);
        let abandoned_image = stored.map(|status| status.abandoned_image.clone()).unwrap_or_default();
        UpdateStatus {
            stopped_first,
            abandoned_image,
            ..UpdateStatus::new(state, message, self.started)
        }
    }

    fn store(&self, status: UpdateStatus) -> Step {
        Step::SetUpdateStatus {
            service: self.service.id,
            status,
        }
    }
}

fn with_conflict(message: String, conflict: &str) -> String {
    if conflict.is_empty() {
        return message;
    }
    format!("{message}; old tasks were stopped before new ones started because of a conflict: {conflict}")
}
