//! The actor for one log subscription, which performs the actions that its [`SubscriptionState`] returns.
//!
//! A subscription serves one client, the *subscriber*, that reads the logs of one service or task, the *target*.
//!
//! The actor tracks where the target's tasks run, asks those nodes for their logs, and ends the stream. Each node's
//! `Publication` queues its lines for the subscriber directly. If the subscriber wants them in time order, they go to a
//! [`Merge`] instead, and the actor forwards them from there.

use std::sync::Arc;
use std::time::Instant;

use shoal_manager_core::{Change, ChangeSet, Leadership};
use shoal_proto::model::{
    ControlError, ControlErrorKind, ControlReply, ControlRequest, LogOptions, LogRequest, LogRequestId, LogResume,
    LogTarget, NodeId, NodeView, ServiceId, Task, TaskFilter, TaskId,
};
use shoal_spawn::boxed;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::task::JoinSet;

use super::merge::Merge;
use super::subscription_state::{SubscriptionAction, SubscriptionState};
use super::subscriptions::{Subscriber, SubscriptionGuard};
use super::{IncompleteLogs, LogLine, LogLines, LogStream, now};
use crate::handle::ManagerHandle;
use crate::limits::LOG_BATCHES_QUEUED;

/// Collects logs for one subscriber.
#[derive(Debug)]
pub(crate) struct SubscriptionTask {
    manager: ManagerHandle,
    guard: SubscriptionGuard,
    target: LogTarget,
    service: ServiceId,
    options: LogOptions,
    changes: broadcast::Receiver<Arc<ChangeSet>>,
    /// Log requests to nodes that are in flight.
    requests: JoinSet<()>,
}

impl SubscriptionTask {
    /// Registers the subscription and locates the target's tasks. `service` is the target's service. No node is
    /// contacted until [`SubscriptionTask::run`].
    pub(crate) async fn new(
        manager: ManagerHandle,
        target: LogTarget,
        service: ServiceId,
        options: LogOptions,
    ) -> Result<(Self, LogLines), ControlError> {
        // Subscribe before listing, so that no change is missed in between.
        let changes = manager.subscribe_changes();
        let (lines, reader) = mpsc::channel(LOG_BATCHES_QUEUED);
        let state = SubscriptionState::new(target, &options, now(), Instant::now());
        let guard = manager
            .log_subscriptions()
            .subscribe(LogRequestId(rand::random()), state, service, lines);
        let guard = guard.map_err(|error| ControlError::new(ControlErrorKind::Unavailable, error.to_string()))?;
        let task = Self {
            manager,
            guard,
            target,
            service,
            options,
            changes,
            requests: JoinSet::new(),
        };
        task.load().await?;
        Ok((task, reader))
    }

    /// Runs until the logs are complete or the subscriber disconnects.
    pub(crate) async fn run(mut self) {
        let subscriber = Arc::clone(&self.guard.subscriber);
        let outcome = self.serve(&subscriber).await;
        if let Err(error) = outcome {
            // Drop the actor first, so that a slow subscriber does not keep the manager's handle alive.
            drop(self);
            let _disconnected = subscriber.lines.send(Err(error)).await;
        }
    }

    /// Alternates between performing the state's actions and waiting for an event. Returns `Ok` if the logs are
    /// complete or the subscriber has disconnected.
    async fn serve(&mut self, subscriber: &Subscriber) -> Result<(), IncompleteLogs> {
        let stopped = stopped(self.manager.leadership());
        tokio::pin!(stopped);
        loop {
            // A full queue counts as activity, so that followed logs do not end while lines wait for a slow subscriber.
            if subscriber.lines.capacity() == 0 {
                subscriber.state().record_activity(Instant::now());
            }
            let actions = subscriber.state().step(Instant::now());
            for action in actions {
                match action {
                    SubscriptionAction::Request { node, resume } => self.request_logs(node, resume),
                    SubscriptionAction::Warn { node, task, text } => {
                        let line = self.warning_line(node, task, text);
                        let has_disconnected = subscriber.lines.send(Ok(vec![line])).await.is_err();
                        if has_disconnected {
                            return Ok(());
                        }
                    }
                    SubscriptionAction::End => {
                        if subscriber.state().is_incomplete() {
                            return Err(IncompleteLogs::Missing);
                        }
                        return Ok(());
                    }
                }
            }

            let wake = subscriber.state().next_wake(Instant::now());
            let can_merge = subscriber.state().can_merge();
            tokio::select! {
                Ok(permit) = subscriber.lines.reserve(), if can_merge => forward_merged_lines(subscriber, permit),
                () = subscriber.lines.closed() => return Ok(()),
                () = &mut stopped => return Err(IncompleteLogs::ManagerStopped),
                () = subscriber.changed.notified() => {}
                change = self.changes.recv(), if self.options.follow => match change {
                    Ok(set) if set.resynced => self.resync().await,
                    Ok(set) => self.apply_changes(&set),
                    Err(RecvError::Lagged(_)) => self.resync().await,
                    Err(RecvError::Closed) => return Err(IncompleteLogs::ManagerStopped),
                },
                Some(_finished) = self.requests.join_next() => {}
                () = tokio::time::sleep_until(wake.into()) => {}
            }
        }
    }

    /// Asks a node, in the background, to publish its logs to this manager.
    fn request_logs(&mut self, node: NodeId, resume: Option<LogResume>) {
        let Some(address) = self.manager.own_address() else {
            return;
        };
        let request = LogRequest {
            id: self.guard.id,
            manager: address,
            target: self.target,
            options: self.options.clone(),
            resume,
        };
        let manager = self.manager.clone();
        self.requests.spawn(boxed(async move {
            if let Err(error) = manager.request_logs(node, &request).await {
                // The request is retried before the node counts as missing.
                tracing::debug!(%node, reason = &error as &dyn std::error::Error, "failed to send a log request to a node");
            }
        }));
    }

    fn warning_line(&self, node: NodeId, task: TaskId, text: String) -> LogLine {
        LogLine {
            node,
            service: self.service,
            task,
            time: now(),
            stream: LogStream::Warning,
            details: Default::default(),
            text: text.into(),
        }
    }

    /// Applies store changes to the subscription state.
    fn apply_changes(&self, set: &ChangeSet) {
        let mut state = self.guard.subscriber.state();
        let at = Instant::now();
        for change in &set.changes {
            match change {
                Change::Task(difference) => match (&difference.after, &difference.before) {
                    (Some(task), _) if self.concerns(task) => state.update_task(task, at),
                    (None, Some(task)) if self.concerns(task) => state.remove_task(task.id, at),
                    _ => {}
                },
                Change::Node(difference) => match (&difference.after, &difference.before) {
                    (Some(node), _) => state.update_node(node, at),
                    (None, Some(node)) => state.remove_node(node.id),
                    (None, None) => {}
                },
                Change::Service(difference) => {
                    let was_target = difference
                        .before
                        .as_ref()
                        .is_some_and(|service| service.id == self.service);
                    if was_target && difference.after.is_none() {
                        state.target_removed();
                    }
                }
                _ => {}
            }
        }
    }

    fn concerns(&self, task: &Task) -> bool {
        match self.target {
            LogTarget::Service(service) => task.service == service,
            LogTarget::Task(id) => task.id == id,
        }
    }

    /// Reloads the state after changes were missed.
    async fn resync(&self) {
        let service = ControlRequest::GetService {
            reference: self.service.to_string(),
        };
        let lookup = self.manager.call(service).await;
        if lookup.is_err_and(|error| error.kind == ControlErrorKind::NotFound) {
            self.guard.subscriber.state().target_removed();
        }
        if let Err(error) = self.load().await {
            tracing::warn!(%error, "failed to list tasks; followed logs may miss new tasks");
        }
    }

    /// Loads all nodes and the target's tasks.
    async fn load(&self) -> Result<(), ControlError> {
        let filter = match self.target {
            LogTarget::Service(service) => TaskFilter {
                services: vec![service.to_string()],
                ..TaskFilter::default()
            },
            LogTarget::Task(task) => TaskFilter {
                ids: vec![task.to_string()],
                ..TaskFilter::default()
            },
        };
        let (nodes, _) = self.manager.call(ControlRequest::ListNodes).await?;
        let tasks = match self.manager.call(ControlRequest::ListTasks { filter }).await {
            // A removed target has no tasks, but the nodes' archives may still have its logs.
            Err(error) if error.kind == ControlErrorKind::NotFound && self.options.archive.is_some() => {
                ControlReply::Tasks(Vec::new())
            }
            Err(error) => return Err(error),
            Ok((reply, _index)) => reply,
        };
        let (ControlReply::Nodes(nodes), ControlReply::Tasks(tasks)) = (nodes, tasks) else {
            return Err(ControlError::new(ControlErrorKind::Internal, "unexpected reply type"));
        };
        let mut state = self.guard.subscriber.state();
        let at = Instant::now();
        state.set_nodes(nodes.iter().map(|view: &NodeView| &view.node), at);
        state.set_tasks(tasks.iter().map(AsRef::as_ref).filter(|task| self.concerns(task)), at);
        if self.options.archive.is_some() {
            state.search_archives(at);
        }
        Ok(())
    }
}

/// Queues the merge's next lines for the subscriber, and wakes the publications that wait for room in the merge.
fn forward_merged_lines(subscriber: &Subscriber, permit: mpsc::Permit<'_, Result<Vec<LogLine>, IncompleteLogs>>) {
    // The state stays locked until the lines are queued.
    let mut state = subscriber.state();
    let lines = state.merge.as_mut().map(Merge::take).unwrap_or_default();
    permit.send(Ok(lines));
    drop(state);
    subscriber.merged.notify_waiters();
}

/// Waits until this manager stops, through demotion or shutdown. No changes arrive after that.
async fn stopped(mut leadership: watch::Receiver<Leadership>) {
    while leadership.changed().await.is_ok() {}
}
