//! Announces to the leader that this node is about to go away, and waits for its acknowledgement.
//!
//! The session sends all pending reports and then a heartbeat that carries the departure. The reply to that heartbeat
//! acknowledges both. Every later heartbeat, in any session, repeats the departure.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use shoal_proto::grpc::Departure;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::limits::ANNOUNCE_TIMEOUT;

/// The announcements of this daemon. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Announcer {
    latest: watch::Sender<Announcement>,
    /// The number of the last acknowledged announcement; `None` while there is no session.
    acknowledged: watch::Sender<Option<u64>>,
    has_left: Arc<AtomicBool>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Announcement {
    /// Zero until the first announcement.
    pub(super) number: u64,
    pub(super) departure: Departure,
}

/// A session's view of the announcements. Dropping it releases everyone who waits for an acknowledgement.
#[derive(Debug)]
pub(super) struct SessionAnnouncer(Announcer);

impl Announcer {
    /// Announces a departure without waiting. Once a host shutdown has been announced, a daemon restart does not
    /// replace it, because `Departure` orders the shutdown higher.
    pub(crate) fn announce(&self, departure: Departure) {
        self.latest.send_modify(|latest| {
            *latest = Announcement {
                number: latest.number + 1,
                departure: latest.departure.max(departure),
            };
        });
    }

    /// Announces a departure and waits, with a timeout, for the acknowledgement. Returns at once without a session.
    pub(crate) async fn announce_and_wait(&self, departure: Departure) {
        self.announce(departure);
        let number = self.latest.borrow().number;
        let mut acknowledged = self.acknowledged.subscribe();
        let done = acknowledged.wait_for(|acknowledged| acknowledged.is_none_or(|last| last >= number));
        if timeout(ANNOUNCE_TIMEOUT, done).await.is_err() {
            tracing::warn!(
                ?departure,
                "the leader did not acknowledge this node's departure in time"
            );
        }
    }

    /// Announces that the daemon is about to exit, like [`Self::announce_and_wait`].
    pub(crate) async fn announce_exit(&self) {
        self.announce_and_wait(Departure::Restart).await;
        let number = self.latest.borrow().number;
        let acknowledged = *self.acknowledged.borrow();
        self.has_left.store(acknowledged == Some(number), Ordering::Relaxed);
    }

    /// Returns whether the leader has acknowledged the daemon's exit.
    pub(crate) fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Relaxed)
    }

    /// Marks that there is a session, in which nothing has been acknowledged yet.
    pub(super) fn open_session(&self) -> SessionAnnouncer {
        self.acknowledged.send_replace(Some(0));
        SessionAnnouncer(self.clone())
    }
}

impl SessionAnnouncer {
    /// Watches the announcements. An announcement from before the session counts as a change, so that it is repeated.
    pub(super) fn subscribe(&self) -> watch::Receiver<Announcement> {
        let mut latest = self.0.latest.subscribe();
        if latest.borrow().number > 0 {
            latest.mark_changed();
        }
        latest
    }

    pub(super) fn acknowledge(&self, number: u64) {
        self.0.acknowledged.send_replace(Some(number));
    }
}

impl Drop for SessionAnnouncer {
    fn drop(&mut self) {
        self.0.acknowledged.send_replace(None);
    }
}
