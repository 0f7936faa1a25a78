//! The state machine of one log subscription. It decides which nodes to request logs from, which to report as missing,
//! and when the logs are complete.
//!
//! Its inputs are task and node states and publication events. It reads no clock and does no I/O.
//!
//! The target is the service or task whose logs are read. A publication is one stream of lines from one node. After an
//! interruption, the node is asked to resume where it stopped. A node's archive holds the logs of its removed tasks.
//! The [`Merge`] buffers the lines of all nodes to put them in time order. A node has *caught up* once it has sent the
//! lines that existed when the subscription started.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Id, LogOptions, LogResume, LogTarget, Node, NodeId, NodeState, Task, TaskId, TaskState, Timestamp,
};

use super::merge::Merge;
use crate::limits::{LOG_ATTEMPTS, LOG_NODE_RETRY, LOG_NODE_TIMEOUT, LOG_REQUEST_RETRY, LOG_SETTLE};

/// The state of one log subscription.
#[derive(Debug)]
pub(super) struct SubscriptionState {
    target: LogTarget,
    follow: bool,
    /// The lines that wait for their turn, if the subscriber wants them in time order.
    pub(super) merge: Option<Merge>,
    /// The wall clock time at which the subscription started, for nodes that are added later.
    started_at: Timestamp,
    sources: BTreeMap<NodeId, LogSource>,
    /// The states of the target's tasks that have not been removed.
    tasks: BTreeMap<TaskId, TaskState>,
    nodes: BTreeMap<NodeId, KnownNode>,
    /// Set after the first round of requests.
    started: bool,
    target_removed: bool,
    /// A node has reported that some lines of a task are missing.
    has_gap: bool,
    /// The time of the target's last log line or task state change.
    last_activity: Instant,
}

/// The relevant fields of a swarm node.
#[derive(Debug, Clone)]
struct KnownNode {
    hostname: String,
    state: NodeState,
    /// The node has a log archive, which format version 7 introduced. Such a node also sends its lines in time order
    /// and reports when it has caught up, so the merge can wait for it.
    has_archive: bool,
}

/// A node that has, or had, tasks of the target.
#[derive(Debug)]
struct LogSource {
    phase: Phase,
    /// One of its tasks, to which warning lines are attributed. `None` if only its archive is searched.
    task: Option<TaskId>,
    /// How far the subscriber has received each task's lines.
    positions: BTreeMap<TaskId, Position>,
    /// Whether the next request is a resume, because the node has published before or was added later.
    resumes: bool,
    /// The number of interrupted publications since the last line.
    interruptions: u32,
    /// Whether the subscriber has been warned that this node is missing.
    warned: bool,
    /// The merge need not wait for this node: it has sent the lines that existed at the start, was added later, or is
    /// missing.
    is_caught_up: bool,
}

impl LogSource {
    fn new(task: Option<TaskId>, resumes: bool, now: Instant) -> Self {
        Self {
            phase: Phase::Requested {
                send_at: now,
                deadline: now + LOG_NODE_TIMEOUT,
            },
            task,
            positions: BTreeMap::new(),
            resumes,
            interruptions: 0,
            warned: false,
            is_caught_up: resumes,
        }
    }

    /// Stops waiting for the node until its next retry. Returns a warning, unless the subscriber has had one.
    fn mark_missing(&mut self, id: NodeId, node: Option<&KnownNode>, now: Instant) -> Option<SubscriptionAction> {
        self.phase = Phase::Missing {
            retry_at: now + LOG_NODE_RETRY,
        };
        self.is_caught_up = true;
        if self.warned {
            return None;
        }
        self.warned = true;
        let reason = missing_reason(node).unwrap_or("it is not responding");
        Some(SubscriptionAction::Warn {
            node: id,
            // A line must name a task. A node whose archive is only searched has none, so it gets a placeholder ID.
            task: self.task.unwrap_or(TaskId::from_random(0)),
            text: missing_text(id, node, reason),
        })
    }

    /// Returns where the node should continue: just before the time of each task's last line.
    fn resume(&self, started_at: Timestamp) -> LogResume {
        let after = self
            .positions
            .iter()
            .map(|(task, last)| (*task, Timestamp(last.time.0.saturating_sub(1))));
        LogResume {
            started_at,
            after: after.collect(),
        }
    }
}

/// How far the subscriber has received one task's lines. Several lines can have the same time, so a publication resumes
/// at the first line with the latest time, and the counts show which lines are repeats.
#[derive(Debug, Default)]
struct Position {
    time: Timestamp,
    /// The lines with that time that the subscriber has.
    delivered: u64,
    /// The lines with that time that the current publication has sent.
    received: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The request is sent, or sent again, at `send_at`. The node is missing if it has not published by `deadline`.
    Requested {
        send_at: Instant,
        deadline: Instant,
    },
    Publishing,
    /// The node's logs are complete.
    Done,
    /// The node is not publishing. When following, it is retried at `retry_at`.
    Missing {
        retry_at: Instant,
    },
}

/// An action for the subscription task to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SubscriptionAction {
    /// Send a log request to a node.
    Request { node: NodeId, resume: Option<LogResume> },
    /// Warn the subscriber that a node's lines are missing.
    Warn { node: NodeId, task: TaskId, text: String },
    /// No more lines can arrive.
    End,
}

impl SubscriptionState {
    pub(super) fn new(target: LogTarget, options: &LogOptions, started_at: Timestamp, now: Instant) -> Self {
        Self {
            target,
            follow: options.follow,
            merge: options.ordered.then(Merge::default),
            started_at,
            sources: BTreeMap::new(),
            tasks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            started: false,
            target_removed: false,
            has_gap: false,
            last_activity: now,
        }
    }

    /// Replaces the set of known nodes.
    pub(super) fn set_nodes<'a>(&mut self, nodes: impl Iterator<Item = &'a Node>, now: Instant) {
        let seen: Vec<&Node> = nodes.collect();
        let ids: BTreeSet<NodeId> = seen.iter().map(|node| node.id).collect();
        self.nodes.retain(|id, _| ids.contains(id));
        for node in seen {
            self.update_node(node, now);
        }
    }

    /// Updates a node. A missing node that is ready again is retried immediately.
    pub(super) fn update_node(&mut self, node: &Node, now: Instant) {
        let state = node.status.state;
        self.nodes.insert(
            node.id,
            KnownNode {
                hostname: node.description.hostname.clone(),
                state,
                has_archive: node.description.format_version >= FormatVersion::V7,
            },
        );
        if let Some(source) = self.sources.get_mut(&node.id)
            && let Phase::Missing { retry_at } = &mut source.phase
            && state == NodeState::Ready
        {
            *retry_at = now;
        }
    }

    pub(super) fn remove_node(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// Replaces the set of the target's tasks. Tasks that are not listed have been removed.
    pub(super) fn set_tasks<'a>(&mut self, tasks: impl Iterator<Item = &'a Task>, now: Instant) {
        let seen: Vec<&Task> = tasks.collect();
        let ids: BTreeSet<TaskId> = seen.iter().map(|task| task.id).collect();
        self.tasks.retain(|id, _| ids.contains(id));
        for task in seen {
            self.update_task(task, now);
        }
    }

    /// Updates one of the target's tasks. A task that never had a container has no logs.
    pub(super) fn update_task(&mut self, task: &Task, now: Instant) {
        let previous_state = self.tasks.insert(task.id, task.status.state);
        if previous_state != Some(task.status.state) {
            self.last_activity = now;
        }
        let Some(node) = task.node else { return };
        let may_have_lines =
            self.follow || task.status.container_id.is_some() || task.status.state >= TaskState::Starting;
        if !may_have_lines {
            return;
        }
        let resumes = self.started;
        let source = self
            .sources
            .entry(node)
            .or_insert_with(|| LogSource::new(Some(task.id), resumes, now));
        // Prefer to attribute warnings to a task that has not ended.
        if task.status.state <= TaskState::Running {
            source.task = Some(task.id);
        }
    }

    /// Adds every node that has an archive as a source, because the managers do not know where removed tasks ran. A
    /// target task that still exists needs no search, because its node is known.
    pub(super) fn search_archives(&mut self, now: Instant) {
        if matches!(self.target, LogTarget::Task(_)) && !self.tasks.is_empty() {
            return;
        }
        for (id, _) in self.nodes.iter().filter(|(_, node)| node.has_archive) {
            self.sources
                .entry(*id)
                .or_insert_with(|| LogSource::new(None, self.started, now));
        }
    }

    pub(super) fn record_caught_up(&mut self, node: NodeId) {
        if let Some(source) = self.sources.get_mut(&node) {
            source.is_caught_up = true;
        }
    }

    /// Returns whether the merge has lines, and no node may yet send an earlier one.
    pub(super) fn can_merge(&self) -> bool {
        let Some(merge) = self.merge.as_ref().filter(|merge| !merge.is_empty()) else {
            return false;
        };
        let is_awaited = |(node, source): (&NodeId, &LogSource)| {
            matches!(source.phase, Phase::Requested { .. } | Phase::Publishing)
                && !source.is_caught_up
                && !merge.holds(*node)
                && self.nodes.get(node).is_some_and(|node| node.has_archive)
        };
        !self.sources.iter().any(is_awaited)
    }

    pub(super) fn remove_task(&mut self, task: TaskId, now: Instant) {
        self.last_activity = now;
        self.tasks.remove(&task);
        self.target_removed |= self.target == LogTarget::Task(task);
    }

    /// Records that the target has been removed.
    pub(super) fn target_removed(&mut self) {
        self.target_removed = true;
    }

    /// Records that a node has started publishing. Returns false if it was not asked to, or is already publishing or
    /// done.
    pub(super) fn begin_publication(&mut self, node: NodeId) -> bool {
        let Some(source) = self.sources.get_mut(&node) else {
            return false;
        };
        if matches!(source.phase, Phase::Publishing | Phase::Done) {
            return false;
        }
        source.phase = Phase::Publishing;
        source.warned = false;
        source.resumes = true;
        for position in source.positions.values_mut() {
            position.received = 0;
        }
        true
    }

    /// Records that a line was received. Returns false if the subscriber has it from an earlier publication.
    pub(super) fn record_line(&mut self, node: NodeId, task: TaskId, time: Timestamp, now: Instant) -> bool {
        self.last_activity = now;
        let Some(source) = self.sources.get_mut(&node) else {
            return true;
        };
        let position = source.positions.entry(task).or_default();
        if position.time != time {
            *position = Position {
                time,
                ..Position::default()
            };
        }
        position.received += 1;
        if position.received <= position.delivered {
            return false;
        }
        position.delivered = position.received;
        source.interruptions = 0;
        true
    }

    /// Records that the target is not quiet, which postpones the end of followed logs.
    pub(super) fn record_activity(&mut self, now: Instant) {
        self.last_activity = now;
    }

    pub(super) fn record_gap(&mut self) {
        self.has_gap = true;
    }

    /// Returns whether the logs must end with an error: a node has reported a gap, or a node that has lines of the
    /// target was reported as missing and has not published since. For a service, a removed node does not count,
    /// because no later request could get its lines either.
    pub(super) fn is_incomplete(&self) -> bool {
        let is_missing = |(node, source): (&NodeId, &LogSource)| {
            let is_expected = self.nodes.contains_key(node) || matches!(self.target, LogTarget::Task(_));
            let has_lines = source.task.is_some() || !source.positions.is_empty();
            is_expected && source.warned && has_lines
        };
        self.has_gap || self.sources.iter().any(is_missing)
    }

    /// Records that a publication ended, either complete or interrupted.
    pub(super) fn end_publication(&mut self, node: NodeId, is_complete: bool, now: Instant) {
        let Some(source) = self.sources.get_mut(&node) else {
            return;
        };
        if is_complete {
            source.phase = Phase::Done;
            return;
        }
        source.interruptions += 1;
        // After too many interruptions, the request times out at once.
        let deadline = if source.interruptions >= LOG_ATTEMPTS {
            now
        } else {
            now + LOG_NODE_TIMEOUT
        };
        source.phase = Phase::Requested { send_at: now, deadline };
    }

    /// Returns the actions that are due now.
    pub(super) fn step(&mut self, now: Instant) -> Vec<SubscriptionAction> {
        let mut actions = Vec::new();
        for (node, source) in &mut self.sources {
            let known_node = self.nodes.get(node);
            let can_publish = missing_reason(known_node).is_none();
            match source.phase {
                Phase::Missing { retry_at } if self.follow && retry_at <= now && can_publish => {
                    source.phase = Phase::Requested {
                        send_at: now,
                        deadline: now + LOG_NODE_TIMEOUT,
                    };
                }
                Phase::Requested { deadline, .. } if !can_publish || deadline <= now => {
                    if let Some(warning) = source.mark_missing(*node, known_node, now) {
                        actions.push(warning);
                    }
                }
                Phase::Requested { .. } | Phase::Publishing | Phase::Done | Phase::Missing { .. } => {}
            }
            if let Phase::Requested { send_at, .. } = &mut source.phase
                && *send_at <= now
            {
                *send_at = now + LOG_REQUEST_RETRY;
                let resume = source.resumes.then(|| source.resume(self.started_at));
                actions.push(SubscriptionAction::Request { node: *node, resume });
            }
        }
        self.started = true;
        if self.is_finished(now) && self.merge.as_ref().is_none_or(Merge::is_empty) {
            actions.push(SubscriptionAction::End);
        }
        actions
    }

    /// Returns when to call `step` next if no event arrives first.
    pub(super) fn next_wake(&self, now: Instant) -> Instant {
        let source_deadlines = self.sources.values().filter_map(|source| match source.phase {
            Phase::Requested { send_at, deadline } => Some(send_at.min(deadline)),
            // `retry_at` stays in the past while the node is down, which must not cause a busy loop.
            Phase::Missing { retry_at } if self.follow => Some(retry_at.max(now + LOG_REQUEST_RETRY)),
            Phase::Missing { .. } | Phase::Publishing | Phase::Done => None,
        });
        let earliest = source_deadlines.min();
        if self.follow && self.has_ended() {
            let quiet_at = self.last_activity + LOG_SETTLE;
            return earliest.map_or(quiet_at, |deadline| deadline.min(quiet_at));
        }
        earliest.unwrap_or(now + IDLE)
    }

    /// Returns whether no more lines can arrive. When following, the target must be removed or finished and then be
    /// quiet for a while, because a node's last lines may still be in flight.
    fn is_finished(&self, now: Instant) -> bool {
        let is_settled = |source: &LogSource| matches!(source.phase, Phase::Done | Phase::Missing { .. });
        let is_complete = self.sources.values().all(is_settled);
        if !self.follow {
            return is_complete;
        }
        let is_quiet = now >= self.last_activity + LOG_SETTLE;
        let is_task_fully_read = is_complete && matches!(self.target, LogTarget::Task(_));
        self.has_ended() && (is_quiet || is_task_fully_read)
    }

    /// Returns whether the target can write no more lines. For logs in time order, the nodes must also have sent the
    /// lines that existed at the start.
    fn has_ended(&self) -> bool {
        let is_catching_up = |(node, source): (&NodeId, &LogSource)| {
            source.phase == Phase::Publishing
                && !source.is_caught_up
                && self.nodes.get(node).is_some_and(|node| node.has_archive)
        };
        if self.merge.is_some() && self.sources.iter().any(is_catching_up) {
            return false;
        }
        match self.target {
            LogTarget::Service(_) => self.target_removed && self.tasks.is_empty(),
            LogTarget::Task(_) => self.target_removed || self.tasks.values().all(|state| state.is_terminal()),
        }
    }
}

/// Returns why a node cannot publish, or `None` if it should be able to.
fn missing_reason(node: Option<&KnownNode>) -> Option<&'static str> {
    let Some(node) = node else {
        return Some("it is no longer in the swarm");
    };
    match node.state {
        NodeState::Down => Some("it is down"),
        NodeState::Disconnected => Some("its daemon is away"),
        NodeState::Ready | NodeState::Unknown => None,
    }
}

fn missing_text(id: NodeId, node: Option<&KnownNode>, reason: &str) -> String {
    match node {
        Some(node) => format!(
            "{INCOMPLETE} logs on node {} ({id}) are missing: {reason}\n",
            node.hostname
        ),
        None => format!("{INCOMPLETE} logs on node {id} are missing: {reason}\n"),
    }
}

/// Docker's message.
const INCOMPLETE: &str = "warning: incomplete log stream. some logs could not be retrieved for the following reasons:";

/// The wake-up interval when nothing is due.
const IDLE: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests;
