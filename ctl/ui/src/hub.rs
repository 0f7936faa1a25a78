//! Shares the dashboard's model between the feed that writes it and the browsers that follow it.
//!
//! Deltas are broadcast, and snapshots taken, while the model is locked, so a browser misses no change. A browser that
//! falls behind gets a new snapshot.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::Stream;
use futures_util::stream::unfold;
use shoal_api::types::User;
use tokio::sync::broadcast::{Receiver, Sender};
use tokio::time::timeout;

use crate::limits::{DELTA_LAG_MAX, HEARTBEAT_INTERVAL};
use crate::model::Model;
use crate::view::Session;

#[derive(Debug)]
pub(crate) struct Hub {
    pub(crate) session: Session,
    model: Mutex<Model>,
    lines: Sender<Bytes>,
}

/// One browser's position in the stream.
struct Subscriber {
    hub: Arc<Hub>,
    lines: Receiver<Bytes>,
    needs_snapshot: bool,
}

impl Hub {
    pub(crate) fn new(session: Session) -> Self {
        Self {
            session,
            model: Mutex::default(),
            lines: Sender::new(DELTA_LAG_MAX),
        }
    }

    pub(crate) fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has_subscribers(&self) -> bool {
        self.lines.receiver_count() > 0
    }

    /// Sends the model's changes to the browsers, and tells them that the model is current, which clears any error.
    pub(crate) fn publish_current(&self) {
        self.publish(None);
    }

    /// Sends the model's changes to the browsers. `error` is the reason why the model is not current.
    pub(crate) fn publish(&self, error: Option<String>) {
        let mut model = self.model();
        let is_first_load = !model.is_loaded && error.is_none();
        let is_new_status = is_first_load || model.error != error;
        model.is_loaded |= is_first_load;
        model.error = error;
        if let Some(delta) = model.take_delta() {
            let _no_subscribers = self.lines.send(delta);
        }
        if is_new_status {
            let _no_subscribers = self.lines.send(model.status());
        }
    }

    /// Sends the browsers a new snapshot if the user has changed.
    pub(crate) fn set_user(&self, user: User) {
        let mut model = self.model();
        let has_changed = model.user != user;
        model.user = user;
        if has_changed && model.is_loaded {
            let _no_subscribers = self.lines.send(model.snapshot(&self.session));
        }
    }

    /// Returns the lines of `GET /api/stream`.
    pub(crate) fn subscribe(self: Arc<Self>) -> impl Stream<Item = Bytes> + Send + 'static {
        let subscriber = Subscriber {
            lines: self.lines.subscribe(),
            hub: self,
            needs_snapshot: true,
        };
        unfold(subscriber, |mut subscriber| async move {
            Some((subscriber.next().await, subscriber))
        })
    }
}

impl Subscriber {
    /// Returns the browser's next line: a snapshot if it needs one, and otherwise the next delta or status.
    async fn next(&mut self) -> Bytes {
        loop {
            if let Some(snapshot) = self.take_snapshot() {
                return snapshot;
            }
            let Ok(received) = timeout(HEARTBEAT_INTERVAL, self.lines.recv()).await else {
                // The status serves as a heartbeat.
                return self.hub.model().status();
            };
            match received {
                Ok(line) if !self.needs_snapshot => return line,
                // The browser needs a snapshot, which the loop takes next. That includes this line's changes, so the
                // line is skipped.
                Ok(_) if self.hub.model().is_loaded => {}
                // Until the swarm is loaded, there is only the status.
                Ok(_) => return self.hub.model().status(),
                Err(_lagged) => self.needs_snapshot = true,
            }
        }
    }

    /// Returns a snapshot and the status, if the browser needs them and the swarm has been loaded.
    fn take_snapshot(&mut self) -> Option<Bytes> {
        let model = self.hub.model();
        if !self.needs_snapshot || !model.is_loaded {
            return None;
        }
        self.needs_snapshot = false;
        // Drop the queued lines, whose changes the snapshot includes.
        self.lines = self.lines.resubscribe();
        Some([model.snapshot(&self.hub.session), model.status()].concat().into())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;

    async fn next(lines: &mut (impl Stream<Item = Bytes> + Unpin)) -> String {
        String::from_utf8(lines.next().await.unwrap().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn a_browser_gets_a_snapshot_only_when_the_user_changes() {
        let hub = Arc::new(Hub::new(Session::default()));
        let mut lines = Box::pin(Arc::clone(&hub).subscribe());
        hub.publish(None);
        next(&mut lines).await;
        hub.set_user(User::default());
        hub.set_user(User {
            name: "ada".into(),
            ..User::default()
        });
        assert!(next(&mut lines).await.contains(r#""user":{"Name":"ada""#));
    }

    #[tokio::test]
    async fn a_browser_gets_a_snapshot_after_the_first_load_and_after_falling_behind() {
        let hub = Arc::new(Hub::new(Session::default()));
        let mut lines = Box::pin(Arc::clone(&hub).subscribe());
        hub.publish(Some("no leader".into()));
        assert_eq!(
            next(&mut lines).await,
            "{\"type\":\"status\",\"error\":\"no leader\"}\n"
        );
        hub.publish(None);
        assert!(next(&mut lines).await.starts_with(r#"{"type":"snapshot""#));

        (0..=DELTA_LAG_MAX).for_each(|number| hub.publish(Some(number.to_string())));
        let text = next(&mut lines).await;
        assert!(text.starts_with(r#"{"type":"snapshot""#) && text.ends_with(&format!("\"{DELTA_LAG_MAX}\"}}\n")));
        hub.publish(None);
        assert_eq!(next(&mut lines).await, "{\"type\":\"status\",\"error\":null}\n");
    }
}
