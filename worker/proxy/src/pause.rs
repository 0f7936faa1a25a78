//! Holds the requests of a paused host.

use std::time::Instant;

use shoal_proto::model::HostPause;
use tokio::sync::watch;
use tokio::time::timeout_at;

use crate::limits::HELD_REQUESTS_MAX;

/// The pause of one host. Only route tables own it, so it is dropped when the pause ends or changes. That wakes the
/// held requests, which are then routed again.
#[derive(Debug)]
pub(crate) struct Pause {
    pub(crate) settings: HostPause,
    /// Each held request has a receiver. Nothing is ever sent.
    held: watch::Sender<()>,
}

/// One request's wait.
pub(crate) struct Hold {
    pause: watch::Receiver<()>,
    until: Instant,
}

impl Pause {
    pub(crate) fn new(settings: HostPause) -> Self {
        Self {
            settings,
            held: watch::Sender::new(()),
        }
    }

    /// Holds a request that arrived at `start`. Returns `None` if it cannot wait, and gets the maintenance page
    /// instead.
    pub(crate) fn hold(&self, start: Instant) -> Option<Hold> {
        let until = start + self.settings.hold;
        let can_wait = until > Instant::now() && self.held.receiver_count() < HELD_REQUESTS_MAX;
        can_wait.then(|| Hold {
            pause: self.held.subscribe(),
            until,
        })
    }

    pub(crate) fn message(&self) -> &str {
        match self.settings.message.as_str() {
            "" => "The site is down for maintenance. Please try again later.",
            message => message,
        }
    }
}

impl Hold {
    /// Returns whether the pause has ended or changed in time.
    pub(crate) async fn wait(mut self) -> bool {
        timeout_at(self.until.into(), self.pause.changed()).await.is_ok()
    }
}
