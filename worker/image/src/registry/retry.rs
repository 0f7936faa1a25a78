//! Which failures of a registry request are retried, how often, and after what delay.

use std::time::Duration;

use rand::RngExt as _;

use super::transport::RequestError;
use crate::{error::ImageError, limits};

/// Whether to retry after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    Never,
    /// Retry with exponential backoff.
    UpTo {
        /// The total, including the first.
        attempts: u32,
        /// The delay that the registry requested, which replaces the backoff.
        retry_after: Option<Duration>,
    },
    /// Retry with a linearly growing delay, up to the total attempts that the operator has set.
    Configured(u32),
}

/// An error and its retry policy.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) error: ImageError,
    pub(super) retry: Retry,
}

impl Failure {
    pub(super) fn permanent(error: ImageError) -> Self {
        Self {
            error,
            retry: Retry::Never,
        }
    }

    /// Adapts the retry policy to a pull or push that has begun. The registry has already answered, so an outage is
    /// probably brief and gets more attempts. `attempts` is the operator's limit, which replaces the default. Permanent
    /// failures, corrupt content and rate limits keep their policy.
    pub(super) fn during_transfer(mut self, attempts: Option<u32>) -> Self {
        let Retry::UpTo { retry_after, .. } = self.retry else {
            return self;
        };
        self.retry = match (&self.error, attempts) {
            (ImageError::DigestMismatch { .. } | ImageError::RateLimited { .. }, _) => self.retry,
            (_, Some(attempts)) => Retry::Configured(attempts),
            (ImageError::Unreachable { .. } | ImageError::UnexpectedStatus { .. }, None) => Retry::UpTo {
                attempts: limits::TRANSFER_ATTEMPTS_MAX,
                retry_after,
            },
            (_, None) => self.retry,
        };
        self
    }

    pub(super) fn corrupt(error: ImageError) -> Self {
        Self {
            error,
            retry: Retry::UpTo {
                attempts: limits::CORRUPT_ATTEMPTS_MAX,
                retry_after: None,
            },
        }
    }

    pub(super) fn transient(error: ImageError) -> Self {
        Self {
            error,
            retry: Retry::UpTo {
                attempts: limits::ATTEMPTS_MAX,
                retry_after: None,
            },
        }
    }
}

impl From<ImageError> for RequestError {
    fn from(error: ImageError) -> Self {
        Self::other(error)
    }
}

impl From<RequestError> for Failure {
    fn from(failure: RequestError) -> Self {
        let attempts = if failure.at_connect {
            limits::CONNECT_ATTEMPTS_MAX
        } else {
            limits::ATTEMPTS_MAX
        };
        let is_transient = match &failure.error {
            ImageError::Unreachable { .. } | ImageError::Stalled { .. } | ImageError::RateLimited { .. } => true,
            ImageError::UnexpectedStatus { status, .. } => *status >= 500,
            _ => false,
        };
        let retry = if is_transient {
            Retry::UpTo {
                attempts,
                retry_after: None,
            }
        } else {
            Retry::Never
        };
        Self {
            error: failure.error,
            retry,
        }
    }
}

/// Retries an operation while it fails with transient errors.
pub(super) async fn retrying<T, F: Future<Output = Result<T, Failure>>>(
    operation: impl Fn() -> F,
) -> Result<T, ImageError> {
    let mut attempt = 1;
    loop {
        let failure = match operation().await {
            Ok(value) => return Ok(value),
            Err(failure) => failure,
        };
        match retry_delay(attempt, failure.retry) {
            Some(pause) => {
                tracing::debug!(
                    attempt,
                    ?pause,
                    error = &failure.error as &dyn std::error::Error,
                    "retrying registry request"
                );
                tokio::time::sleep(pause).await;
            }
            None => return Err(failure.error),
        }
        attempt += 1;
    }
}

/// Returns the delay after the given failed attempt, or `None` if no attempts remain.
pub(super) fn retry_delay(attempt: u32, retry: Retry) -> Option<Duration> {
    match retry {
        Retry::UpTo { attempts, retry_after } if attempt < attempts => match retry_after {
            Some(requested) => Some(requested.min(limits::RETRY_AFTER_MAX)),
            None => {
                // Add jitter so that workers that failed together do not retry together.
                let jitter = rand::rng().random_range(0.75..1.25);
                Some(limits::REQUEST_BACKOFF.delay(attempt - 1).mul_f64(jitter))
            }
        },
        Retry::Configured(attempts) if attempt < attempts => Some(limits::CONFIGURED_BACKOFF_STEP * attempt),
        Retry::Never | Retry::UpTo { .. } | Retry::Configured(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn total_delay(attempts: Option<u32>) -> u64 {
        let error = ImageError::UnexpectedStatus {
            registry: "r".into(),
            request: "GET".into(),
            status: 503,
            detail: String::new(),
        };
        let retry = Failure::transient(error).during_transfer(attempts).retry;
        (1..)
            .map_while(|attempt| retry_delay(attempt, retry))
            .sum::<Duration>()
            .as_secs()
    }

    #[test]
    fn a_transfer_is_retried_for_a_minute_or_as_configured() {
        assert!((45..=77).contains(&total_delay(None)));
        assert_eq!([1, 2, 5].map(Some).map(total_delay), [0, 5, 50]);
    }
}
