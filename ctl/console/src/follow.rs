//! Waits for an operation that continues on the managers: a service's update, a release, a move, a backup, a drain or
//! a CA rotation.
//!
//! This module owns the polling, the retries after transient errors, Ctrl-C and the progress lines. The command decides
//! what to fetch, what to show and when the operation has ended. Ctrl-C stops the waiting, never the operation.

use std::pin::{Pin, pin};
use std::time::{Duration, Instant};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::sleep;

use crate::error::{Error, Operation};
use crate::limits::{POLL_INTERVAL, RELEASE_ERROR_TIMEOUT, TRANSIENT_ERROR_TIMEOUT};
use crate::screen::Screen;

/// The wait for one operation. Dropping it leaves the progress lines on screen, so that later output appears below
/// them.
#[derive(Debug)]
pub struct Follow {
    pub screen: Screen,
    operation: Operation,
    interrupt: Signal,
}

/// A future with its type erased, so that the code that awaits it is compiled once.
type Step<'a> = Pin<&'a mut dyn Future<Output = Result<(), Error>>>;

impl Follow {
    /// Starts to listen for Ctrl-C, after which `fetch` and `pause` fail with `Error::Interrupted`.
    pub fn new(operation: Operation, screen: Screen) -> Result<Self, Error> {
        let interrupt = signal(SignalKind::interrupt()).map_err(|source| Error::Signals { source })?;
        Ok(Self {
            screen,
            operation,
            interrupt,
        })
    }

    /// Returns the result of `request`, which is repeated for a while if it fails with a transient error.
    pub async fn fetch<T, F>(&mut self, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let started = Instant::now();
        loop {
            // The response is passed through this variable, so that `attempt` does not depend on its type. It stays
            // `None` after a transient error, and the loop then tries again.
            let mut response = None;
            let step = async {
                response = Some(request().await?);
                Ok(())
            };
            self.attempt(started, pin!(step)).await?;
            if let Some(response) = response {
                return Ok(response);
            }
        }
    }

    /// Waits until the next poll is due.
    pub async fn pause(&mut self) -> Result<(), Error> {
        self.pause_for(POLL_INTERVAL).await
    }

    /// Waits for `duration`, unless Ctrl-C comes first.
    pub async fn pause_for(&mut self, duration: Duration) -> Result<(), Error> {
        self.unless_interrupted(sleep(duration)).await
    }

    /// Returns the result of `work`, which Ctrl-C abandons.
    pub async fn unless_interrupted<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            outcome = work => Ok(outcome),
            _ = self.interrupt.recv() => Err(Error::Interrupted(self.operation.clone())),
        }
    }

    /// Makes one request. After an error that is worth another attempt, it pauses instead of failing.
    async fn attempt(&mut self, started: Instant, request: Step<'_>) -> Result<(), Error> {
        let outcome = tokio::select! {
            outcome = request => outcome,
            _ = self.interrupt.recv() => Err(Error::Interrupted(self.operation.clone())),
        };
        match outcome {
            Err(error) if error.is_transient() && started.elapsed() < self.error_timeout() => self.pause().await,
            outcome => outcome,
        }
    }

    /// Returns how long a request is retried after transient errors.
    fn error_timeout(&self) -> Duration {
        if matches!(self.operation, Operation::Release { .. }) {
            RELEASE_ERROR_TIMEOUT
        } else {
            TRANSIENT_ERROR_TIMEOUT
        }
    }
}

impl Drop for Follow {
    fn drop(&mut self) {
        self.screen.close();
    }
}
