//! Remembers which registries returned 429, so that all pulls and lookups on this host back off together.
//!
//! Registries count requests by account, so each user name backs off separately. No I/O; the caller passes the time.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use crate::limits;

/// Whose requests a registry counts.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Account {
    /// The registry's authority.
    pub(super) registry: String,
    /// `None` for anonymous requests.
    pub(super) username: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct RateLimits {
    pauses: Mutex<HashMap<Account, Pause>>,
}

#[derive(Debug)]
struct Pause {
    until: Instant,
    /// The length of this pause, unless the registry asked for a longer one.
    backoff: Duration,
    /// The registry's error message.
    detail: String,
}

impl RateLimits {
    /// Returns the rest of the account's pause and the registry's message, or `None` if requests may be sent.
    pub(super) fn remaining(&self, account: &Account, now: Instant) -> Option<(Duration, String)> {
        let pauses = self.lock();
        let pause = pauses.get(account).filter(|pause| pause.until > now)?;
        Some((pause.until - now, pause.detail.clone()))
    }

    /// Records a 429 response, and pauses the account for the backoff or for `retry_after`, whichever is longer.
    pub(super) fn record(&self, account: Account, detail: &str, retry_after: Option<Duration>, now: Instant) {
        let mut pauses = self.lock();
        // A pause is remembered for a while after its end, so that another 429 soon afterwards leads to a longer pause.
        pauses.retain(|_, pause| now < pause.until + limits::RATE_LIMIT_PAUSE_MAX);
        let (backoff, earliest) = match pauses.get(&account) {
            // Requests that were already in flight do not count again.
            Some(pause) if pause.until > now => (pause.backoff, pause.until),
            Some(pause) => {
                let backoff = (pause.backoff * 4).min(limits::RATE_LIMIT_PAUSE_MAX);
                (backoff, now + backoff)
            }
            None => (limits::RATE_LIMIT_PAUSE_FIRST, now + limits::RATE_LIMIT_PAUSE_FIRST),
        };
        let requested = now + retry_after.unwrap_or_default().min(limits::RATE_LIMIT_PAUSE_MAX);
        pauses.insert(
            account,
            Pause {
                until: earliest.max(requested),
                backoff,
                detail: detail.to_owned(),
            },
        );
    }

    /// Resets the backoff after a manifest download, unless a pause has begun meanwhile.
    pub(super) fn reset(&self, account: &Account, now: Instant) {
        self.lock().retain(|known, pause| known != account || pause.until > now);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Account, Pause>> {
        self.pauses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_until_a_download_succeeds() {
        let rate_limits = RateLimits::default();
        let account = Account {
            registry: "r.test".to_owned(),
            username: None,
        };
        let other_account = Account {
            username: Some("user".to_owned()),
            ..account.clone()
        };
        let mut now = Instant::now();
        let mut pause_after = |retry_after: Option<u64>, is_reset: bool| {
            if is_reset {
                rate_limits.reset(&account, now);
            }
            // Two concurrent requests count once.
            for _ in 0..2 {
                rate_limits.record(account.clone(), "", retry_after.map(Duration::from_secs), now);
            }
            assert_eq!(rate_limits.remaining(&other_account, now), None);
            let (pause, _) = rate_limits.remaining(&account, now).unwrap();
            now += pause;
            assert_eq!(rate_limits.remaining(&account, now), None);
            pause.as_secs()
        };
        assert_eq!(
            [(); 7].map(|()| pause_after(None, false)),
            [1, 4, 16, 64, 256, 300, 300]
        );
        assert_eq!(
            [0, 60, u64::MAX].map(|seconds| pause_after(Some(seconds), true)),
            [1, 60, 300]
        );
    }
}
