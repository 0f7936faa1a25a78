//! The actor for one log subscription, which performs the actions that its [`SubscriptionState`] returns.
//!
//! A subscription serves one client, the *subscriber*, that reads the logs of one service or task, the *target*.

use std::ops::ControlFlow;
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
use super::subscriptions::SubscriptionGuard;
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
        let stopped = stopped(self.manager.leadership());
        tokio::pin!(stopped);
        loop {
            // Lines are waiting for a slow subscriber, so the target is not quiet.
            if subscriber.lines.capacity() == 0 {
                subscriber.state().record_activity(Instant::now());
            }
            let actions = subscriber.state().step(Instant::now());
            for action in actions {
                if action == SubscriptionAction::End && subscriber.state().is_incomplete() {
                    return self.fail(IncompleteLogs::Missing).await;
                }
                if self.perform(action).await.is_break() {
                    return;
                }
            }
            let wake = subscriber.state().next_wake(Instant::now());
            let can_merge = subscriber.state().can_merge();
            tokio::select! {
                Ok(permit) = subscriber.lines.reserve(), if can_merge => {
                    // The state stays locked until the lines are queued.
                    permit.send(Ok(subscriber.state().merge.as_mut().map(Merge::take).unwrap_or_default()));
                    subscriber.merged.notify_waiters();
                }
                () = subscriber.lines.closed() => return,
                () = &mut stopped => break,
                () = subscriber.changed.notified() => {}
                change = self.changes.recv(), if self.options.follow => match change {
                    Ok(set) if !set.resynced => self.apply_changes(&set),
                    Ok(_) | Err(RecvError::Lagged(_)) => self.resync().await,
                    Err(RecvError::Closed) => break,
                },
                Some(_finished) = self.requests.join_next() => {}
                () = tokio::time::sleep_until(wake.into()) => {}
            }
        }
        self.fail(IncompleteLogs::ManagerStopped).await;
    }

    /// Ends the logs with an error. The task is dropped before the error is sent, so that a slow subscriber does not
    /// keep the manager's handle alive.
    async fn fail(self, error: IncompleteLogs) {
        let lines = self.guard.subscriber.lines.clone();
        drop(self);
        let _disconnected = lines.send(Err(error)).await;
    }

    /// Returns `Break` if the logs are complete or the subscriber has disconnected.
    async fn perform(&mut self, action: SubscriptionAction) -> ControlFlow<()> {
        match action {
            SubscriptionAction::Request { node, resume } => {
                self.request_logs(node, resume);
                ControlFlow::Continue(())
            }
            SubscriptionAction::Warn { node, task, text } => {
                let line = self.warning_line(node, task, text);
                match self.guard.subscriber.lines.send(Ok(vec![line])).await {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(_disconnected) => ControlFlow::Break(()),
                }
            }
            SubscriptionAction::End => ControlFlow::Break(()),
        }
    }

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

/// Waits until this manager stops, through demotion or shutdown. No changes arrive after that.
async fn stopped(mut leadership: watch::Receiver<Leadership>) {
    while leadership.changed().await.is_ok() {}
}
