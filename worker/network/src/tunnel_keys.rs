//! Passes this node's public WireGuard keys from the network thread to the manager session, and reports back which keys
//! the managers have acknowledged.

use std::sync::{Arc, Mutex, PoisonError};

use shoal_proto::model::TunnelKey;
use tokio::sync::watch;

/// The session's handle to the public keys. Clones share the same state.
#[derive(Debug, Clone)]
pub struct TunnelKeys {
    current: watch::Receiver<Vec<TunnelKey>>,
    acknowledged: Arc<Mutex<Vec<TunnelKey>>>,
}

/// The network thread's handle.
#[derive(Debug, Default)]
pub(super) struct KeySender {
    current: watch::Sender<Vec<TunnelKey>>,
    acknowledged: Arc<Mutex<Vec<TunnelKey>>>,
}

impl Default for TunnelKeys {
    /// Returns a handle that never has any keys, for a worker without networks.
    fn default() -> Self {
        KeySender::default().subscribe()
    }
}

impl TunnelKeys {
    /// Returns the keys to send to the managers, the active one first.
    #[must_use]
    pub fn current(&self) -> Vec<TunnelKey> {
        self.current.borrow().clone()
    }

    /// Waits until the keys differ from `acknowledged`. Never returns once the network thread has stopped.
    pub async fn changed_from(&mut self, acknowledged: &[TunnelKey]) {
        if self.current.wait_for(|current| current != acknowledged).await.is_err() {
            std::future::pending().await
        }
    }

    /// Records that the managers have acknowledged these keys.
    pub fn acknowledge(&self, keys: Vec<TunnelKey>) {
        *self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner) = keys;
    }
}

impl KeySender {
    pub(super) fn subscribe(&self) -> TunnelKeys {
        TunnelKeys {
            current: self.current.subscribe(),
            acknowledged: Arc::clone(&self.acknowledged),
        }
    }

    /// Publishes the keys to be sent to the managers.
    pub(super) fn publish(&self, keys: Vec<TunnelKey>) {
        self.current.send_replace(keys);
    }

    /// Returns whether the managers have acknowledged the current keys.
    pub(super) fn is_acknowledged(&self) -> bool {
        *self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner) == *self.current.borrow()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tracks_published_and_acknowledged_keys() {
        let sender = KeySender::default();
        let mut keys = sender.subscribe();
        assert!(sender.is_acknowledged(), "nothing was published yet");
        let first = vec![TunnelKey([1; 32])];
        sender.publish(first.clone());
        keys.changed_from(&[]).await;
        assert_eq!(keys.current(), first);
        assert!(!sender.is_acknowledged());
        keys.acknowledge(first.clone());
        assert!(sender.is_acknowledged());
        drop(sender);
        let waited = tokio::time::timeout(std::time::Duration::from_millis(1), keys.changed_from(&first)).await;
        assert!(waited.is_err(), "no more keys can arrive");
    }
}
