//! Reports exits and health changes to the owner of a container: the client that supervises it, such as the agent. It
//! holds the owner's listener, and calls it without holding a lock.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use shoal_proto::model::ContainerKey;

use crate::ExitInfo;

/// A change that is reported to a container's owner. Unlike events, notifications are never dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notification {
    /// Delivered before a stop request for the container returns.
    Exited {
        exit: ExitInfo,
        /// The container's log file, if it has one.
        log: Option<PathBuf>,
    },
    Healthy,
    /// Carries the first and the last line of the failed check's output.
    Unhealthy(String),
}

#[derive(Clone)]
struct Listener(Arc<dyn Fn(ContainerKey, Notification) + Send + Sync>);

#[derive(Debug, Default)]
pub(crate) struct Notifier {
    listener: Mutex<Option<Listener>>,
}

impl Notifier {
    pub(crate) fn set_listener(&self, listener: impl Fn(ContainerKey, Notification) + Send + Sync + 'static) {
        *self.listener.lock().unwrap_or_else(PoisonError::into_inner) = Some(Listener(Arc::new(listener)));
    }

    /// Calls the listener, which may block.
    pub(crate) fn notify(&self, key: ContainerKey, notification: Notification) {
        let listener = self.listener.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(Listener(listener)) = listener {
            listener(key, notification);
        }
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Listener")
    }
}
