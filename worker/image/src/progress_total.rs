//! Overall progress of a pull: bytes downloaded and download rate.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::progress::{Counter, Progress, Status};

/// The bytes of a pull, summed over its layers.
#[derive(Debug, Default)]
pub struct PullTotals {
    /// The download progress of each layer, by its short ID.
    layers: BTreeMap<String, Counter>,
    /// Bytes downloaded at the previous sample.
    last_sampled: u64,
    /// The bytes extracted from each layer, by its short ID.
    extracted: BTreeMap<String, u64>,
    /// Extraction has advanced since the previous sample.
    is_extracting: bool,
}

/// A sample of a pull's overall progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PullState {
    /// Bytes downloaded and the total known so far.
    pub bytes: Counter,
    /// Bytes per second since the previous sample.
    pub rate: u64,
    /// Bytes extracted so far, if that has advanced since the previous sample.
    pub extracted: Option<u64>,
}

impl PullTotals {
    /// Updates the totals from a progress message.
    pub fn record(&mut self, progress: Progress) {
        let Some(layer) = progress.id else { return };
        if let Status::Extracting(counter) = progress.status {
            self.extracted.insert(layer.clone(), counter.current);
            self.is_extracting = true;
        }
        match progress.status {
            Status::Downloading(counter) => drop(self.layers.insert(layer, counter)),
            Status::VerifyingChecksum | Status::DownloadComplete | Status::Extracting(_) | Status::PullComplete => {
                // These states follow the download, so all bytes of the layer have arrived.
                if let Some(counter) = self.layers.get_mut(&layer) {
                    counter.current = counter.total.max(counter.current);
                }
            }
            _ => {}
        }
    }

    /// Samples the progress. `since` is the time since the previous sample.
    pub fn sample(&mut self, since: Duration) -> PullState {
        let sum = |part: fn(&Counter) -> u64| self.layers.values().map(part).sum::<u64>();
        let bytes = Counter {
            current: sum(|layer| layer.current),
            total: sum(|layer| layer.total.max(layer.current)),
        };
        // The count can decrease when a layer's download restarts.
        let received = bytes.current.saturating_sub(self.last_sampled);
        self.last_sampled = bytes.current;
        let extracted = if self.is_extracting {
            Some(self.extracted.values().sum())
        } else {
            None
        };
        self.is_extracting = false;
        PullState {
            bytes,
            extracted,
            rate: (received as f64 / since.as_secs_f64().max(0.001)) as u64,
        }
    }
}

impl fmt::Display for PullState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        let Counter { current, total } = self.bytes;
        write!(out, "{:.1} of {:.1} MB fetched, ", megabytes(current), megabytes(total))?;
        match (self.rate, self.extracted) {
            (0, None) => out.write_str("currently stalled"),
            (0, Some(extracted)) => write!(out, "{:.1} MB extracted", megabytes(extracted)),
            (rate, _) => write!(out, "{:.1} MB/s", megabytes(rate)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_are_summed_and_a_stall_is_reported() {
        let mut totals = PullTotals::default();
        let mut record = |id: &str, status| {
            totals.record(Progress {
                id: Some(id.to_owned()),
                status,
            })
        };
        record(
            "a",
            Status::Downloading(Counter {
                current: 1_000_000,
                total: 4_000_000,
            }),
        );
        record(
            "b",
            Status::Downloading(Counter {
                current: 500_000,
                total: 2_000_000,
            }),
        );
        record("b", Status::DownloadComplete);
        record("c", Status::AlreadyExists);
        assert_eq!(
            totals.sample(Duration::from_secs(2)).to_string(),
            "3.0 of 6.0 MB fetched, 1.5 MB/s"
        );
        assert_eq!(
            totals.sample(Duration::from_secs(2)).to_string(),
            "3.0 of 6.0 MB fetched, currently stalled"
        );
        let status = Status::Extracting(Counter {
            current: 700_000,
            total: 2_000_000,
        });
        totals.record(Progress {
            id: Some("b".to_owned()),
            status,
        });
        assert_eq!(
            totals.sample(Duration::from_secs(2)).to_string(),
            "3.0 of 6.0 MB fetched, 0.7 MB extracted"
        );
    }
}
