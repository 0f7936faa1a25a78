//! Holds the requests of a paused host.

use std::time::Instant;

use shoal_proto::model::HostPause;
use tokio::sync::watch;
use tokio::time::timeout_at;

use crate::limits::HELD_REQUESTS_MAX;

/// Only tables own it. The held requests are routed again when the last of those is dropped.
#[derive(Debug)]
pub(crate) struct Pause {
    pub(crate) settings: HostPause,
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

    /// Returns `None` if a request that arrived at `start` gets the maintenance page.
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
