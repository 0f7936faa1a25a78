//! Bounds the threads that the engine blocks.
//!
//! Each kind of work has its own bound, so work that is stuck cannot hold up another kind. Health checks that hang on an
//! unreachable file server, for example, must not keep their containers from being stopped or others from starting.

use std::sync::Arc;

use shoal_spawn::spawn_blocking;
use tokio::sync::Semaphore;

use crate::ContainerError;
use crate::limits::{EXEC_THREADS, GENERAL_THREADS, SAMPLE_THREADS, SIGNAL_THREADS};

/// A kind of blocking work. Each kind has its own bound on threads.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Work {
    General,
    /// Starts a process in a container, which waits for that container's file systems and CPU limit.
    Exec,
    /// Sends a signal, which waits only for the keeper.
    Signal,
    /// Reads the counters of containers, which waits only for the kernel.
    Sample,
}

/// One semaphore for each kind of [`Work`], in the order of its variants. Clones share the semaphores.
#[derive(Debug, Clone)]
pub(crate) struct Threads([Arc<Semaphore>; 4]);

impl Threads {
    pub(crate) fn new() -> Self {
        let bounds = [GENERAL_THREADS, EXEC_THREADS, SIGNAL_THREADS, SAMPLE_THREADS];
        Self(bounds.map(|threads| Arc::new(Semaphore::new(threads))))
    }

    /// Runs `work` with a clone of `handle`, on one of a bounded number of threads that may block.
    pub(crate) async fn run<H: Clone + Send + 'static, T: Send + 'static>(
        &self,
        handle: &H,
        work: impl FnOnce(&H) -> Result<T, ContainerError> + Send + 'static,
    ) -> Result<T, ContainerError> {
        self.run_as(Work::General, handle, work).await
    }

    /// Like [`Self::run`], but counts against the bound of `kind`.
    pub(crate) async fn run_as<H: Clone + Send + 'static, T: Send + 'static>(
        &self,
        kind: Work,
        handle: &H,
        work: impl FnOnce(&H) -> Result<T, ContainerError> + Send + 'static,
    ) -> Result<T, ContainerError> {
        let handle = handle.clone();
        let permit = Arc::clone(&self.0[kind as usize]).acquire_owned().await;
        // The thread keeps the permit, because it continues if this future is dropped.
        unbounded(move || {
            let _permit = permit;
            work(&handle)
        })
        .await
    }
}

/// Runs `work` on a blocking thread without waiting for a permit.
pub(crate) async fn unbounded<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ContainerError> + Send + 'static,
) -> Result<T, ContainerError> {
    match spawn_blocking(work).await {
        Ok(outcome) => outcome,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => Err(ContainerError::Stopped),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn stuck_work_holds_up_only_its_own_kind() {
        let threads = Threads::new();
        let stick = |kind| {
            let (release, released) = mpsc::channel::<()>();
            let work = tokio::task::unconstrained(threads.run_as(kind, &(), move |()| Ok(released.recv())));
            assert!(work.now_or_never().is_none());
            release
        };
        let execs: Vec<_> = (0..EXEC_THREADS).map(|_| stick(Work::Exec)).collect();
        threads.run_as(Work::General, &(), |()| Ok(())).await.unwrap();
        let _general: Vec<_> = (0..GENERAL_THREADS).map(|_| stick(Work::General)).collect();
        threads.run_as(Work::Signal, &(), |()| Ok(())).await.unwrap();
        threads.run_as(Work::Sample, &(), |()| Ok(())).await.unwrap();

        assert_eq!(threads.0[Work::Exec as usize].available_permits(), 0);
        drop(execs);
        threads.run_as(Work::Exec, &(), |()| Ok(())).await.unwrap();
    }
}
