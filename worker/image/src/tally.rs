//! How far a pull is as a whole, for who waits for it: bytes, and how fast they come.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::progress::{Counter, Progress, Status};

/// The bytes of a pull, summed over its layers.
#[derive(Debug, Default)]
pub struct PullTally {
    layers: BTreeMap<String, Counter>,
    /// Bytes that had come when it was last told.
    told: u64,
}

/// How far a pull was at a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PullState {
    /// Bytes that have come, of all that are wanted as far as is known.
    pub bytes: Counter,
    /// Bytes a second since the moment before.
    pub rate: u64,
}

impl PullTally {
    /// Counts what a pull tells.
    pub fn count(&mut self, progress: Progress) {
        let Some(layer) = progress.id else { return };
        match progress.status {
            Status::Downloading(counter) => drop(self.layers.insert(layer, counter)),
            Status::VerifyingChecksum | Status::DownloadComplete | Status::Extracting(_) | Status::PullComplete => {
                if let Some(counter) = self.layers.get_mut(&layer) {
                    counter.current = counter.total.max(counter.current);
                }
            }
            _ => {}
        }
    }

    /// How far it is, so long after it was last told.
    pub fn tell(&mut self, since: Duration) -> PullState {
        let sum = |part: fn(&Counter) -> u64| self.layers.values().map(part).sum::<u64>();
        let bytes = Counter { current: sum(|one| one.current), total: sum(|one| one.total.max(one.current)) };
        // A layer that is fetched anew begins from nothing.
        let come = bytes.current.saturating_sub(std::mem::replace(&mut self.told, bytes.current));
        PullState { bytes, rate: (come as f64 / since.as_secs_f64().max(0.001)) as u64 }
    }
}

impl fmt::Display for PullState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        let Counter { current, total } = self.bytes;
        write!(out, "{:.1} of {:.1} MB fetched, ", megabytes(current), megabytes(total))?;
        match self.rate {
            0 => out.write_str("nothing comes at present"),
            rate => write!(out, "{:.1} MB/s", megabytes(rate)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_are_summed_and_a_stalled_pull_says_so() {
        let mut tally = PullTally::default();
        let mut hear = |id: &str, status| tally.count(Progress { id: Some(id.to_owned()), status });
        hear("a", Status::Downloading(Counter { current: 1_000_000, total: 4_000_000 }));
        hear("b", Status::Downloading(Counter { current: 500_000, total: 2_000_000 }));
        hear("b", Status::DownloadComplete);
        hear("c", Status::AlreadyExists);
        assert_eq!(tally.tell(Duration::from_secs(2)).to_string(), "3.0 of 6.0 MB fetched, 1.5 MB/s");
        assert_eq!(tally.tell(Duration::from_secs(2)).to_string(), "3.0 of 6.0 MB fetched, nothing comes at present");
    }
}
