//! Throttles writes of large secrets and configs. All writes share one log, so small writes would otherwise queue
//! behind them.
//!
//! Large writes run one at a time, and each is followed by a pause several times as long as the write took.

use std::sync::Arc;

use shoal_proto::model::ControlRequest;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::limits::{BULK_BYTES, BULK_PAUSE_FACTOR, BULK_PAUSE_MAX};

/// Holds the earliest start time of the next large write. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct WriteThrottle(Arc<Mutex<Instant>>);

impl WriteThrottle {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    pub(super) fn applies_to(request: &ControlRequest) -> bool {
        match request {
            ControlRequest::CreateSecretOrConfig { spec, .. } | ControlRequest::UpdateSecretOrConfig { spec, .. } => {
                spec.data.len() >= BULK_BYTES
            }
            _ => false,
        }
    }

    /// Runs a write after the previous write and its pause have finished.
    pub(super) async fn run<T>(&self, write: impl Future<Output = T>) -> T {
        let mut free_at = self.0.lock().await;
        sleep_until(*free_at).await;
        let started = Instant::now();
        let outcome = write.await;
        *free_at = Instant::now() + (started.elapsed() * BULK_PAUSE_FACTOR).min(BULK_PAUSE_MAX);
        outcome
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn pauses_between_writes() {
        let throttle = WriteThrottle::new();
        let start = Instant::now();
        let length = Duration::from_millis(10);
        let write = async || {
            let entered = start.elapsed();
            sleep_until(Instant::now() + length).await;
            entered
        };
        let (first, next) = tokio::join!(throttle.run(write()), throttle.run(write()));
        assert!(first.abs_diff(next) >= length * (1 + BULK_PAUSE_FACTOR));
    }
}
