//! The registry of log subscriptions. It routes a publication to its subscriber by request ID, and accepts it only from
//! a node that received the request.
//!
//! A publication is one stream of lines from one node. If the subscriber wants the lines in time order, they pass
//! through the subscription's merge, which holds one batch of each node.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use dashmap::DashMap;
use shoal_proto::model::{LogRequestId, NodeId, ServiceId};
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use super::subscription_state::SubscriptionState;
use super::{IncompleteLogs, LogLine};
use crate::limits::LOG_READERS_MAX;

/// The log subscriptions on this manager.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions(DashMap<LogRequestId, Arc<Subscriber>>);

/// The state of one subscriber, shared with its publications.
#[derive(Debug)]
pub(super) struct Subscriber {
    pub(super) lines: mpsc::Sender<Result<Vec<LogLine>, IncompleteLogs>>,
    service: ServiceId,
    state: Mutex<SubscriptionState>,
    /// Wakes the subscription task when a publication begins or ends.
    pub(super) changed: Notify,
    /// Wakes the publications when the merge has room.
    pub(super) merged: Notify,
    /// Cancelled when the logs are complete or the subscriber has disconnected.
    closed: CancellationToken,
}

/// Keeps a subscription registered until it is dropped.
#[derive(Debug)]
pub(super) struct SubscriptionGuard {
    subscriptions: Arc<Subscriptions>,
    pub(super) id: LogRequestId,
    pub(super) subscriber: Arc<Subscriber>,
}

/// An accepted stream of logs from one node. Dropping it before [`Publication::complete`] marks it as interrupted.
#[derive(Debug)]
pub(crate) struct Publication {
    subscriber: Arc<Subscriber>,
    node: NodeId,
    is_complete: bool,
}

/// The reason why a publication is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PublishError {
    #[error("the log subscription has ended")]
    Unknown,
    #[error("this node was not asked for these logs, or is already publishing them")]
    NotRequested,
}

/// The subscriber limit has been reached.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error(
    "too many clients are reading logs from this manager (limit {LOG_READERS_MAX}): stop one, or use another manager"
)]
pub(crate) struct TooManySubscribers;

/// The subscriber has disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SubscriberGone;

impl Subscriptions {
    /// Registers a subscriber.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        id: LogRequestId,
        state: SubscriptionState,
        service: ServiceId,
        lines: mpsc::Sender<Result<Vec<LogLine>, IncompleteLogs>>,
    ) -> Result<SubscriptionGuard, TooManySubscribers> {
        let subscriber = Arc::new(Subscriber {
            lines,
            service,
            state: Mutex::new(state),
            changed: Notify::new(),
            merged: Notify::new(),
            closed: CancellationToken::new(),
        });
        // Insert before counting, so that concurrent calls cannot exceed the limit. Dropping the guard removes the entry.
        self.0.insert(id, Arc::clone(&subscriber));
        let guard = SubscriptionGuard {
            subscriptions: Arc::clone(self),
            id,
            subscriber,
        };
        if self.0.len() > LOG_READERS_MAX {
            return Err(TooManySubscribers);
        }
        Ok(guard)
    }

    /// Accepts a publication from a node.
    pub(crate) fn accept_publication(&self, id: LogRequestId, node: NodeId) -> Result<Publication, PublishError> {
        let subscriber = self
            .0
            .get(&id)
            .map(|entry| Arc::clone(&entry))
            .ok_or(PublishError::Unknown)?;
        if !subscriber.state().begin_publication(node) {
            return Err(PublishError::NotRequested);
        }
        subscriber.changed.notify_one();
        Ok(Publication {
            subscriber,
            node,
            is_complete: false,
        })
    }
}

impl Subscriber {
    /// Locks the state. The lock is never held across an await.
    pub(super) fn state(&self) -> MutexGuard<'_, SubscriptionState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Publication {
    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the service that the subscriber requested.
    pub(crate) fn service(&self) -> ServiceId {
        self.subscriber.service
    }

    /// Sends lines and the warnings about gaps to the subscriber, waiting for queue capacity.
    pub(crate) async fn send(&self, mut lines: Vec<LogLine>, gaps: Vec<LogLine>) -> Result<(), SubscriberGone> {
        if lines.is_empty() && gaps.is_empty() {
            return Ok(());
        }
        self.wait_for_merge().await?;
        // Reserve capacity before recording progress, so that a publication that is dropped while waiting resumes
        // before these lines.
        let permit = self.subscriber.lines.reserve().await.map_err(|_| SubscriberGone)?;
        let mut state = self.subscriber.state();
        lines.retain(|line| state.record_line(self.node, line.task, line.time, Instant::now()));
        if !gaps.is_empty() {
            state.record_gap();
        }
        // Lines in time order go to the merge, which leaves only the warnings to be sent directly.
        if let Some(merge) = &mut state.merge {
            merge.push(self.node, std::mem::take(&mut lines));
            self.subscriber.changed.notify_one();
        }
        lines.extend(gaps);
        if !lines.is_empty() {
            permit.send(Ok(lines));
        }
        Ok(())
    }

    fn has_unmerged_lines(&self) -> bool {
        let state = self.subscriber.state();
        state.merge.as_ref().is_some_and(|merge| merge.holds(self.node))
    }

    /// Waits until the merge has passed on this node's previous batch.
    async fn wait_for_merge(&self) -> Result<(), SubscriberGone> {
        loop {
            let merged = self.subscriber.merged.notified();
            if !self.has_unmerged_lines() {
                return Ok(());
            }
            self.subscriber
                .closed
                .run_until_cancelled(merged)
                .await
                .ok_or(SubscriberGone)?;
        }
    }

    /// Lets the merge go on without waiting for this node.
    pub(crate) fn caught_up(&self) {
        self.subscriber.state().record_caught_up(self.node);
        self.subscriber.changed.notify_one();
    }

    /// Waits until the subscription has ended.
    pub(crate) async fn closed(&self) {
        tokio::select! {
            () = self.subscriber.lines.closed() => {}
            () = self.subscriber.closed.cancelled() => {}
        }
    }

    /// Marks the node's logs as complete.
    pub(crate) fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for Publication {
    fn drop(&mut self) {
        self.subscriber
            .state()
            .end_publication(self.node, self.is_complete, Instant::now());
        self.subscriber.changed.notify_one();
    }
}

impl Drop for SubscriptionGuard {
    fn drop(&mut self) {
        self.subscriptions.0.remove(&self.id);
        // The subscriber sees the end of the stream once all publications have dropped their references.
        self.subscriber.closed.cancel();
    }
}
