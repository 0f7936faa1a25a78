//! A token bucket for each client of a route, stored as the time at which it will be full again (GCRA).

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use shoal_proto::model::RateLimit;

use crate::limits::{RATE_CLIENTS_MAX, RATE_SWEEP_INTERVAL};
use crate::lock;

#[derive(Debug)]
pub(crate) struct Limiter {
    pub(crate) limit: RateLimit,
    /// The times in `buckets` count from here.
    start: Instant,
    buckets: Mutex<Buckets>,
}

#[derive(Debug, Default)]
struct Buckets {
    full_at: HashMap<IpAddr, Duration>,
    /// The clients for which the table has no room share this bucket, so that filling the table lifts no limit.
    others: Duration,
    swept_at: Duration,
}

impl Limiter {
    pub(crate) fn new(limit: RateLimit) -> Self {
        Self {
            limit,
            start: Instant::now(),
            buckets: Mutex::default(),
        }
    }

    /// Takes a token, or returns the time until there is one.
    pub(crate) fn take(&self, client: IpAddr) -> Result<(), Duration> {
        self.take_at(client, self.start.elapsed())
    }

    fn take_at(&self, client: IpAddr, now: Duration) -> Result<(), Duration> {
        let token_interval = self.limit.period / self.limit.requests.max(1);
        let mut buckets = lock(&self.buckets);
        let full_at = buckets.find(client, now);
        let time_until_full = full_at.saturating_sub(now);
        // The bucket has a token as long as it lacks fewer than `burst` of them.
        let tolerance = token_interval.saturating_mul(self.limit.burst.saturating_sub(1));
        let wait = time_until_full.saturating_sub(tolerance);
        if !wait.is_zero() {
            return Err(wait);
        }
        *full_at = now.saturating_add(time_until_full).saturating_add(token_interval);
        Ok(())
    }
}

impl Buckets {
    /// Returns when the bucket of a client will be full. Now and then, forgets the buckets that are full already.
    fn find(&mut self, client: IpAddr, now: Duration) -> &mut Duration {
        if now >= self.swept_at + RATE_SWEEP_INTERVAL {
            self.swept_at = now;
            self.full_at.retain(|_, full_at| *full_at > now);
            self.full_at.shrink_to(2 * self.full_at.len());
        }
        let key = match client {
            IpAddr::V4(_) => client,
            // One subscriber has at least a /64, so all addresses in it share a bucket.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        };
        if self.full_at.len() < RATE_CLIENTS_MAX || self.full_at.contains_key(&key) {
            self.full_at.entry(key).or_default()
        } else {
            &mut self.others
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn limiter(burst: u32) -> Limiter {
        Limiter::new(RateLimit {
            requests: 6,
            period: 60 * SECOND,
            burst,
        })
    }

    fn client(number: usize) -> IpAddr {
        Ipv4Addr::from_bits(number as u32).into()
    }

    #[test]
    fn a_bucket_refills_at_the_rate_and_holds_no_more_than_the_burst() {
        let limiter = limiter(2);
        let results = [0, 0, 0, 4, 10, 10, 900, 900, 900].map(|at| limiter.take_at(client(1), at * SECOND));
        let waits = results.map(|result| result.err().unwrap_or_default().as_secs());
        assert_eq!(waits, [0, 0, 10, 6, 0, 10, 0, 0, 10]);
    }

    #[test]
    fn clients_beyond_the_table_share_a_bucket_until_it_has_room() {
        let limiter = limiter(1);
        for number in 0..=RATE_CLIENTS_MAX {
            limiter.take_at(client(number), Duration::ZERO).unwrap();
        }
        limiter.take_at(client(0), SECOND).unwrap_err();
        limiter.take_at(client(RATE_CLIENTS_MAX + 1), SECOND).unwrap_err();
        limiter.take_at(client(RATE_CLIENTS_MAX + 1), 10 * SECOND).unwrap();
        assert_eq!(lock(&limiter.buckets).full_at.len(), 1);
    }
}
