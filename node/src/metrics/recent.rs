//! Reuses a snapshot for a moment, so that the load on the leader does not grow with the rate of scrapes.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::Mutex;

use crate::limits::metrics::SNAPSHOT_AGE_MAX;

/// The last snapshot, and when it was requested.
pub(super) struct Recent<T>(Mutex<Option<(Instant, Arc<T>)>>);

impl<T> Recent<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Returns the last snapshot if it is younger than [`SNAPSHOT_AGE_MAX`]. Otherwise awaits `take` for a new one. If
    /// that yields `None`, the next call tries again.
    pub(super) async fn get(&self, now: Instant, take: impl Future<Output = Option<T>>) -> Option<Arc<T>> {
        let mut last = self.0.lock().await;
        if last.as_ref().is_none_or(|(at, _)| now >= *at + SNAPSHOT_AGE_MAX) {
            *last = take.await.map(|snapshot| (now, Arc::new(snapshot)));
        }
        last.as_ref().map(|(_, snapshot)| Arc::clone(snapshot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_snapshot_is_reused_until_it_expires_and_a_failure_is_not() {
        let recent = Recent::new();
        let start = Instant::now();
        for (halves, taken, expected) in [
            (0, Some(1), Some(1)),
            (1, Some(2), Some(1)),
            (2, Some(3), Some(3)),
            (4, None, None),
            (4, Some(4), Some(4)),
        ] {
            let found = recent.get(start + SNAPSHOT_AGE_MAX / 2 * halves, async { taken }).await;
            assert_eq!(found.as_deref().copied(), expected);
        }
    }
}
