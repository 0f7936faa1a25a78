//! The connection limit of a listener. At the limit, idle connections are closed to make room for new clients.
//!
//! A connection is idle while it has no request in progress. A streamed response, such as followed logs, is in progress
//! until its body ends.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep};

use crate::limits::{CLIENT_CONNECTIONS_MAX, CONNECTION_WARNING_INTERVAL, CONNECTIONS_MAX, IDLE_TIMEOUT_AT_LIMIT};

/// Admits at most [`CONNECTIONS_MAX`] connections.
pub(super) struct ConnectionLimit {
    permits: Arc<Semaphore>,
    /// True while the listener waits for a permit, which tells idle connections to close.
    reached: watch::Sender<bool>,
    warned_at: Option<Instant>,
}

impl ConnectionLimit {
    pub(super) fn new() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            reached: watch::Sender::new(false),
            warned_at: None,
        }
    }

    /// Waits until there is room for another connection.
    pub(super) async fn admit(&mut self) -> Option<Admission> {
        if self.permits.available_permits() == 0 {
            let is_warning_due = self
                .warned_at
                .is_none_or(|at| at.elapsed() >= CONNECTION_WARNING_INTERVAL);
            if is_warning_due {
                self.warned_at = Some(Instant::now());
                tracing::warn!(
                    limit = CONNECTIONS_MAX,
                    "the API reached its connection limit; closing idle connections, and new clients wait if none is idle"
                );
            }
            self.reached.send_replace(true);
        }
        let permit = Arc::clone(&self.permits).acquire_owned().await.ok()?;
        // Clears the flag, and notifies the connections only if it was set.
        self.reached.send_if_modified(std::mem::take);
        let activity = ActivityReporter(watch::Sender::new(Activity::Unused));
        Some(Admission {
            activity,
            limit_reached: self.reached.subscribe(),
            _permit: permit,
        })
    }
}

/// Keeps one client that is not an administrator from taking all connections of a listener.
///
/// Each connection holds a clone of its client's `Arc`, so the strong count is the number of that client's connections.
#[derive(Clone, Default)]
pub(super) struct ClientLimit(Arc<Mutex<HashMap<String, Weak<()>>>>);

impl ClientLimit {
    /// Returns a token that counts as one of the client's connections until it is dropped, or `None` at the limit.
    pub(super) fn admit(&self, client: &str) -> Option<Arc<()>> {
        let mut clients = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        clients.retain(|_, token| token.strong_count() > 0);
        let token = clients.get(client).and_then(Weak::upgrade).unwrap_or_default();
        clients.insert(client.to_owned(), Arc::downgrade(&token));
        if Arc::strong_count(&token) > CLIENT_CONNECTIONS_MAX {
            return None;
        }
        Some(token)
    }
}

/// The activity of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    /// It has not sent a complete request yet.
    Unused,
    Busy,
    /// Its last response has ended, but may not be flushed yet.
    Idle,
}

/// One connection's share of the limit, until it is dropped.
pub(super) struct Admission {
    pub(super) activity: ActivityReporter,
    limit_reached: watch::Receiver<bool>,
    _permit: OwnedSemaphorePermit,
}

impl Admission {
    /// Waits until the connection should be closed to make room: it has had no request for `IDLE_TIMEOUT_AT_LIMIT`, and
    /// the listener is at its limit. Returns the connection's activity at that time.
    pub(super) async fn evicted(&self) -> Activity {
        let mut activity = self.activity.0.subscribe();
        let mut limit_reached = self.limit_reached.clone();
        loop {
            let current = *activity.borrow_and_update();
            let room_needed = async {
                sleep(IDLE_TIMEOUT_AT_LIMIT).await;
                limit_reached.wait_for(|reached| *reached).await.is_ok()
            };
            tokio::select! {
                biased;
                // Any change of activity restarts the timer.
                _ = activity.changed() => {}
                true = room_needed, if current != Activity::Busy => return current,
            }
        }
    }
}

/// Tells a connection's [`Admission`] about its requests.
#[derive(Clone)]
pub(super) struct ActivityReporter(watch::Sender<Activity>);

impl ActivityReporter {
    /// Marks the connection as busy until the guard is dropped.
    pub(super) fn start_request(&self) -> RequestGuard {
        self.0.send_replace(Activity::Busy);
        RequestGuard(self.0.clone())
    }
}

/// Marks the connection as idle when it is dropped.
pub(super) struct RequestGuard(watch::Sender<Activity>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.send_replace(Activity::Idle);
    }
}
