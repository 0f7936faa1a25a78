//! Holds the requests for a host name that is paused for maintenance, until the pause ends or they have waited too
//! long.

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
        if !can_wait {
            return None;
        }
        Some(Hold {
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
    /// Waits for the pause to end or change. Returns false if the request's time ran out first.
    pub(crate) async fn wait(mut self) -> bool {
        timeout_at(self.until.into(), self.pause.changed()).await.is_ok()
    }
}
