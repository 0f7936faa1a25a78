//! Large secrets and configs give way: all writes share one log, and a small one waits for what is before it there.
//!
//! They enter one at a time, and after each the log is left to others for several times as long as it took.

use std::sync::Arc;

use shoal_proto::model::ControlRequest;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::limits::{BULK_BYTES, BULK_REST_FACTOR, BULK_REST_MAX};

/// When the next may enter. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct BulkLane(Arc<Mutex<Instant>>);

impl BulkLane {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    pub(super) fn is_for(request: &ControlRequest) -> bool {
        matches!(request, ControlRequest::CreatePayload { spec, .. } | ControlRequest::UpdatePayload { spec, .. }
            if spec.data.len() >= BULK_BYTES)
    }

    /// Makes a write in its turn.
    pub(super) async fn pass<T>(&self, write: impl Future<Output = T>) -> T {
        let mut free_at = self.0.lock().await;
        sleep_until(*free_at).await;
        let begun = Instant::now();
        let outcome = write.await;
        *free_at = Instant::now() + (begun.elapsed() * BULK_REST_FACTOR).min(BULK_REST_MAX);
        outcome
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn the_next_enters_after_a_rest() {
        let (lane, start, length) = (BulkLane::new(), Instant::now(), Duration::from_millis(10));
        let write = async || {
            let entered = start.elapsed();
            sleep_until(Instant::now() + length).await;
            entered
        };
        let (first, next) = tokio::join!(lane.pass(write()), lane.pass(write()));
        assert!(first.abs_diff(next) >= length * (1 + BULK_REST_FACTOR));
    }
}
