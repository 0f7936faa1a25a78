//! Measures Raft commit latency on the leader: the time from starting to write a batch of log entries until a majority
//! has them and they are applied.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use shoal_manager_core::Persist;

/// The upper bound of the first bucket. Each further bucket doubles it, and the last has no bound.
const FIRST_BOUND: Duration = Duration::from_micros(500);
const BUCKETS: usize = 16;

/// A histogram of commit latencies, which the driver writes and any thread can read.
#[derive(Debug, Default)]
pub struct CommitLatency {
    counts: [AtomicU64; BUCKETS],
    sum_micros: AtomicU64,
}

impl CommitLatency {
    /// Returns each bucket's upper bound in seconds and its own count, which excludes the lower buckets.
    #[must_use]
    pub fn buckets(&self) -> Vec<(f64, u64)> {
        let bound = |bucket| {
            if bucket + 1 < BUCKETS {
                upper_bound(bucket).as_secs_f64()
            } else {
                f64::INFINITY
            }
        };
        self.counts
            .iter()
            .enumerate()
            .map(|(bucket, count)| (bound(bucket), count.load(Ordering::Relaxed)))
            .collect()
    }

    /// Returns the sum of all latencies.
    #[must_use]
    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_micros.load(Ordering::Relaxed))
    }

    fn record(&self, latency: Duration) {
        let bucket = (0..BUCKETS)
            .find(|bucket| latency <= upper_bound(*bucket))
            .unwrap_or(BUCKETS - 1);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_micros.fetch_add(
            u64::try_from(latency.as_micros()).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
    }
}

fn upper_bound(bucket: usize) -> Duration {
    FIRST_BOUND * (1_u32 << bucket)
}

/// Times the batches that are written but not applied yet. The queue needs no limit, because a leader that cannot
/// commit steps down, and the queue is then cleared.
#[derive(Debug, Default)]
pub(crate) struct CommitTimer {
    /// The last index of each batch and the time of its write, oldest first.
    pending: VecDeque<(u64, Instant)>,
    pub(crate) latency: Arc<CommitLatency>,
}

impl CommitTimer {
    /// Notes that the write of a batch begins.
    pub(super) fn writing(&mut self, persist: &Persist, now: Instant) {
        if let Some(last) = persist.entries.last() {
            self.pending.push_back((last.index, now));
        }
    }

    /// Records the batches up to `index`. A follower records nothing, because it learns of commits late.
    pub(super) fn applied(&mut self, index: u64, is_leader: bool, now: Instant) {
        if !is_leader {
            self.pending.clear();
        }
        while let Some((_, written)) = self.pending.pop_front_if(|(last, _)| *last <= index) {
            self.latency.record(now.saturating_duration_since(written));
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::LogEntry;

    use super::*;

    fn batch(indexes: &[u64]) -> Persist {
        let entry = |index: &u64| LogEntry {
            index: *index,
            term: 1,
            bytes: bytes::Bytes::new(),
        };
        Persist {
            entries: indexes.iter().map(entry).collect(),
            ..Persist::default()
        }
    }

    fn used_buckets(timer: &CommitTimer) -> Vec<(f64, u64)> {
        timer
            .latency
            .buckets()
            .into_iter()
            .filter(|(_, count)| *count > 0)
            .collect()
    }

    #[test]
    fn a_batch_is_timed_until_its_last_entry_is_applied() {
        let mut timer = CommitTimer::default();
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        timer.writing(&batch(&[]), start);
        timer.writing(&batch(&[1, 2]), start);
        timer.writing(&batch(&[3]), at(1));
        timer.applied(1, true, at(1));
        assert!(used_buckets(&timer).is_empty());
        timer.applied(2, true, at(4));
        timer.applied(3, true, at(60_001));
        assert_eq!(used_buckets(&timer), [(0.004, 1), (f64::INFINITY, 1)]);
        assert_eq!(timer.latency.sum(), Duration::from_millis(60_004));
    }

    #[test]
    fn entries_written_before_losing_leadership_are_not_timed() {
        let mut timer = CommitTimer::default();
        let now = Instant::now();
        timer.writing(&batch(&[1]), now);
        timer.applied(0, false, now);
        timer.applied(1, true, now);
        assert!(used_buckets(&timer).is_empty());
    }
}
