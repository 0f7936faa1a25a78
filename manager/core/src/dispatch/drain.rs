//! Connection draining: tracks which nodes have yet to acknowledge that a stopping task gets no new connections.
//!
//! A task leaves its service's endpoints when it is told to stop, or when its worker reports that it is draining. The
//! worker sends the stop signal only after every reachable node has confirmed the change in its kernel, or its own
//! deadline has passed. If a node's proxy still has requests open to the task, the worker is told to extend that
//! deadline.
//! This state is derived from the store and from acknowledgements, so a new leader asks every node again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{Drained, NodeId, Revision, ServiceId, Task, TaskId, TaskState};

use super::assignments::{can_serve, is_backend, is_leaving};
use crate::store::{Difference, Tables};

/// All draining tasks.
#[derive(Debug, Default)]
pub(super) struct Drains {
    tasks: BTreeMap<TaskId, DrainingTask>,
    /// For each node, the tasks that have left its routes and to which it still has requests open.
    open_requests: BTreeMap<NodeId, BTreeSet<TaskId>>,
}

#[derive(Debug)]
struct DrainingTask {
    service: ServiceId,
    node: NodeId,
    /// The log index at which the task left the endpoints.
    index: u64,
    /// The revision that each node has yet to acknowledge.
    pending_acks: BTreeMap<NodeId, Revision>,
    progress: Progress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The change has not been sent to the nodes yet.
    Decided,
    Sent,
    Drained,
}

impl Drains {
    /// Loads the draining tasks from the store. Which nodes have acknowledged them is unknown.
    pub(super) fn from_tables(tables: &Tables) -> Self {
        let entry = |task: &Arc<Task>| Some((task.id, DrainingTask::new(task, tables.index(), Progress::Sent)?));
        let tasks = tables
            .leaving_tasks()
            .filter(|task| is_draining(task))
            .filter_map(entry)
            .collect();
        Self {
            tasks,
            open_requests: BTreeMap::new(),
        }
    }

    /// Handles a task change. Returns the task and its node if that worker's drain state is now stale.
    pub(super) fn on_task_change(&mut self, task: &Difference<Task>, index: u64) -> Option<(TaskId, NodeId)> {
        let before = task.before.as_deref();
        let after = task.after.as_deref();
        if let Some(after) = after
            && is_draining(after)
        {
            // A drain begins at the moment when the task stops being a backend.
            if before.is_some_and(is_backend)
                && let Some(drain) = DrainingTask::new(after, index, Progress::Decided)
            {
                self.tasks.insert(after.id, drain);
            }
            return None;
        }
        let id = task.id(|task| task.id)?;
        self.tasks.remove(&id).map(|drain| (id, drain.node))
    }

    /// Handles a new session, whose first revision will exclude the draining tasks.
    pub(super) fn opened(&mut self, node: NodeId) {
        for drain in self.in_progress() {
            drain.pending_acks.insert(node, Revision(1));
        }
    }

    /// Handles a closed session, which will never acknowledge what it was sent.
    pub(super) fn closed(&mut self, node: NodeId) {
        self.open_requests.remove(&node);
        for drain in self.in_progress() {
            drain.pending_acks.remove(&node);
        }
    }

    /// Records that a node has applied this revision in its kernel.
    pub(super) fn acknowledged(&mut self, node: NodeId, revision: Revision) {
        for drain in self.in_progress() {
            if drain
                .pending_acks
                .get(&node)
                .is_some_and(|pending| *pending <= revision)
            {
                drain.pending_acks.remove(&node);
            }
        }
    }

    /// Replaces a node's list of tasks with open requests. Returns those that are draining, with their nodes.
    pub(super) fn set_open_requests(&mut self, node: NodeId, tasks: BTreeSet<TaskId>) -> Vec<(TaskId, NodeId)> {
        let draining = tasks
            .iter()
            .filter_map(|id| Some((*id, self.tasks.get(id)?.node)))
            .collect();
        if tasks.is_empty() {
            self.open_requests.remove(&node);
        } else {
            self.open_requests.insert(node, tasks);
        }
        draining
    }

    /// Returns whether the task is draining and some node still has requests open to it.
    pub(super) fn has_open_requests(&self, task: TaskId) -> bool {
        self.tasks.contains_key(&task) && self.open_requests.values().any(|tasks| tasks.contains(&task))
    }

    /// Records that all changes have been sent. `pending_acks` returns the unacknowledged revisions for a service.
    pub(super) fn mark_sent(&mut self, pending_acks: impl Fn(ServiceId) -> BTreeMap<NodeId, Revision>) {
        for drain in self.in_progress().filter(|drain| drain.progress == Progress::Decided) {
            drain.pending_acks = pending_acks(drain.service);
            drain.progress = Progress::Sent;
        }
    }

    /// Completes the drains that every node has acknowledged, and returns their tasks and nodes. None completes while a
    /// reachable node has no session, because it could forward connections anywhere.
    pub(super) fn settle(
        &mut self,
        has_session: impl Fn(NodeId) -> bool,
        nodes: impl Iterator<Item = NodeId>,
    ) -> Vec<(TaskId, NodeId)> {
        if self.in_progress().next().is_none() {
            return Vec::new();
        }
        let all_connected = nodes.into_iter().all(has_session);
        let mut settled = Vec::new();
        for (id, drain) in &mut self.tasks {
            let is_acknowledged = all_connected && drain.progress == Progress::Sent && drain.pending_acks.is_empty();
            if is_acknowledged && !self.open_requests.values().any(|tasks| tasks.contains(id)) {
                drain.progress = Progress::Drained;
                settled.push((*id, drain.node));
            }
        }
        settled
    }

    /// Returns the log index of the drain if no node sends the task new connections any more.
    pub(super) fn drained(&self, task: TaskId) -> Option<Drained> {
        let drain = self
            .tasks
            .get(&task)
            .filter(|drain| drain.progress == Progress::Drained)?;
        Some(Drained { index: drain.index })
    }

    fn in_progress(&mut self) -> impl Iterator<Item = &mut DrainingTask> {
        self.tasks
            .values_mut()
            .filter(|drain| drain.progress != Progress::Drained)
    }
}

impl DrainingTask {
    fn new(task: &Task, index: u64, progress: Progress) -> Option<Self> {
        Some(Self {
            service: task.service,
            node: task.node?,
            index,
            pending_acks: BTreeMap::new(),
            progress,
        })
    }
}

/// Returns whether the task is running and may still be a backend on some nodes, but should no longer be one.
fn is_draining(task: &Task) -> bool {
    can_serve(task) && (task.desired >= TaskState::Shutdown || is_leaving(task))
}
