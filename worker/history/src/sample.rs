//! Defines samples and frames, and their text form in files and between nodes.
//!
//! A series is the history of one subject: the host, a service or a route. A sample is its usage in one interval, and a
//! frame holds the samples of all series for that interval.

use std::collections::BTreeMap;

use shoal_proto::model::{SHORT_ID, ServiceId};

/// The name of the host's series. No service ID begins with `n`, so a query by prefix never confuses the two.
pub const NODE_SERIES: &str = "node";

/// Returns the name of a service's series. It is also the prefix of the series of the service's routes.
#[must_use]
pub fn service_series(service: ServiceId) -> String {
    format!("{service:.SHORT_ID$}")
}

/// Returns the name of a route's series: that of its service, and a hash of the URL.
#[must_use]
pub fn route_series(service: ServiceId, url: &str) -> String {
    format!("{}/{:08x}", service_series(service), crc32fast::hash(url.as_bytes()))
}

/// Every field is a maximum or a sum, so samples can be added in any order. Sizes are in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sample {
    /// The seconds of the interval for which the node has data. It is zero except in the result of a query.
    pub seconds: u64,
    pub memory_peak: u64,
    pub memory_limit: u64,
    pub disk_used: u64,
    pub disk_total: u64,
    pub memory_byte_seconds: u64,
    pub cpu_micros: u64,
    pub block_read: u64,
    pub block_written: u64,
    pub cpu_periods: u64,
    pub throttled_periods: u64,
    pub restarts: u64,
    pub oom_kills: u64,
    pub errors: u64,
    pub latency_micros: u64,
    /// The requests, in the buckets of the proxy's histogram.
    pub latencies: [u64; 13],
}

/// The number of fields at the start of [`Sample::fields`] that are maxima. The others are sums.
const MAXIMA: usize = 5;

impl Sample {
    /// The order is the format of the files and between nodes, so a new field goes last.
    fn fields(&mut self) -> impl Iterator<Item = &mut u64> {
        let single = [
            &mut self.seconds,
            &mut self.memory_peak,
            &mut self.memory_limit,
            &mut self.disk_used,
            &mut self.disk_total,
            &mut self.memory_byte_seconds,
            &mut self.cpu_micros,
            &mut self.block_read,
            &mut self.block_written,
            &mut self.cpu_periods,
            &mut self.throttled_periods,
            &mut self.restarts,
            &mut self.oom_kills,
            &mut self.errors,
            &mut self.latency_micros,
        ];
        single.into_iter().chain(&mut self.latencies)
    }

    /// Merges another sample into this one: takes the larger of each maximum, and adds each sum.
    pub fn add(&mut self, mut other: Self) {
        for (index, (field, added)) in self.fields().zip(other.fields()).enumerate() {
            if index < MAXIMA {
                *field = (*field).max(*added);
            } else {
                *field = field.saturating_add(*added);
            }
        }
    }

    /// Subtracts an earlier reading of the same counters.
    pub(crate) fn since(mut self, mut earlier: Self) -> Self {
        for (total, earlier) in self.fields().zip(earlier.fields()).skip(MAXIMA) {
            *total = total.saturating_sub(*earlier);
        }
        self
    }

    /// Returns the number of requests, which is the sum of the latency histogram's buckets.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.latencies.into_iter().fold(0, u64::saturating_add)
    }

    /// Estimates the 95th percentile of the latency, in the unit of `bounds`, which are the upper ends of all buckets
    /// but the last. It interpolates within a bucket, as Prometheus does.
    #[must_use]
    pub fn latency_p95(&self, bounds: [u32; 12]) -> f64 {
        let mut rank = self.requests() as f64 * 0.95;
        let mut lower = 0.0;
        for (count, upper) in self.latencies.into_iter().zip(bounds) {
            let count = count as f64;
            let upper = f64::from(upper);
            if rank <= count {
                return lower + (upper - lower) * rank / count.max(1.0);
            }
            rank -= count;
            lower = upper;
        }
        lower
    }

    /// Joins the fields with commas. A zero is written as an empty field, and trailing commas are removed.
    #[must_use]
    pub fn encode(mut self) -> String {
        let fields = self
            .fields()
            .map(|value| if *value == 0 { String::new() } else { value.to_string() });
        fields.collect::<Vec<_>>().join(",").trim_end_matches(',').to_owned()
    }

    /// Reverses [`Self::encode`]. Missing and malformed fields are zero.
    #[must_use]
    pub fn decode(text: &str) -> Self {
        let mut sample = Self::default();
        for (field, text) in sample.fields().zip(text.split(',')) {
            *field = text.parse().unwrap_or(0);
        }
        sample
    }
}

/// What one node has recorded in one interval.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Frame {
    /// A multiple of the resolution.
    pub start: u64,
    /// The time that the samples cover.
    pub seconds: u64,
    pub series: BTreeMap<String, Sample>,
}

impl Frame {
    pub(crate) fn add(&mut self, series: &str, sample: Sample) {
        self.series.entry(series.to_owned()).or_default().add(sample);
    }
}
