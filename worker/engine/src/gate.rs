//! Admits container starts. It owns the permits that bound concurrent starts, and the flag that refuses all starts once
//! the host shuts down. The flag is never cleared.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};

use crate::ContainerError;
use crate::limits::CONCURRENT_STARTS;

#[derive(Debug)]
pub(crate) struct StartGate {
    permits: Semaphore,
    shutting_down: AtomicBool,
}

impl StartGate {
    pub(crate) fn new() -> Self {
        Self {
            permits: Semaphore::new(CONCURRENT_STARTS),
            shutting_down: AtomicBool::new(false),
        }
    }

    /// Hold the result while a process is created or started.
    pub(crate) async fn permit(&self) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.permits.acquire().await
    }

    pub(crate) fn begin_shutdown(&self) {
        self.shutting_down.store(true, Ordering::SeqCst);
    }

    pub(crate) fn check_not_shutting_down(&self) -> Result<(), ContainerError> {
        if self.shutting_down.load(Ordering::SeqCst) {
            Err(ContainerError::ShuttingDown)
        } else {
            Ok(())
        }
    }
}
