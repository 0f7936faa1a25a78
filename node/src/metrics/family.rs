//! Writes a metric family from values that were read for one scrape.
//!
//! The library escapes label values, so users' text can be passed as it is. It does not check label names.

use std::fmt;

use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, EncodeLabelSet, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use shoal_proto::model::Timestamp;

/// The label set of a series that has no labels.
pub(super) const NO_LABELS: [(&str, &str); 0] = [];

/// The name and description of a metric. A counter's name is given without `_total`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Family {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
}

impl Family {
    pub(super) const fn new(name: &'static str, help: &'static str) -> Self {
        Self { name, help }
    }

    /// Writes the family as a gauge, or nothing if there are no samples.
    pub(super) fn gauge<L: EncodeLabelSet, V: EncodeGaugeValue>(
        &self,
        out: &mut DescriptorEncoder<'_>,
        samples: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        self.write(out, MetricType::Gauge, samples, |series, value| {
            series.encode_gauge(value)
        })
    }

    /// Writes the family as a counter, or nothing if there are no samples.
    pub(super) fn counter<L: EncodeLabelSet, V: EncodeCounterValue>(
        &self,
        out: &mut DescriptorEncoder<'_>,
        samples: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        self.write(out, MetricType::Counter, samples, |series, value| {
            series.encode_counter::<NoLabelSet, V, u64>(value, None)
        })
    }

    /// Writes the family as a histogram, or nothing if there are no samples. A sample's value is `(sum, buckets)`, and
    /// each bucket is its upper bound and its own, non-cumulative count.
    pub(super) fn histogram<L: EncodeLabelSet>(
        &self,
        out: &mut DescriptorEncoder<'_>,
        samples: impl IntoIterator<Item = (L, (f64, Vec<(f64, u64)>))>,
    ) -> fmt::Result {
        self.write(out, MetricType::Histogram, samples, |series, (sum, buckets)| {
            series.encode_histogram::<NoLabelSet>(*sum, buckets.iter().map(|(_, count)| count).sum(), buckets, None)
        })
    }

    fn write<L: EncodeLabelSet, V>(
        &self,
        out: &mut DescriptorEncoder<'_>,
        kind: MetricType,
        samples: impl IntoIterator<Item = (L, V)>,
        encode: impl Fn(&mut MetricEncoder<'_>, &V) -> fmt::Result,
    ) -> fmt::Result {
        let mut samples = samples.into_iter().peekable();
        if samples.peek().is_none() {
            return Ok(());
        }
        let mut family = out.encode_descriptor(self.name, self.help, None, kind)?;
        for (labels, value) in samples {
            encode(&mut family.encode_family(&labels)?, &value)?;
        }
        Ok(())
    }
}

/// Returns the value of a `_timestamp_seconds` series.
pub(super) fn unix_seconds(time: Timestamp) -> i64 {
    time.0 / 1_000_000_000
}

/// Returns a collector's series in the default format.
#[cfg(test)]
pub(super) fn text(collector: impl prometheus_client::collector::Collector) -> String {
    let mut registry = prometheus_client::registry::Registry::default();
    let mut text = String::new();
    registry.register_collector(Box::new(collector));
    super::format::Format::Text.encode(&registry, &mut text).unwrap();
    text
}

/// Returns the lines of [`text`] that are not comments.
#[cfg(test)]
pub(super) fn samples(collector: impl prometheus_client::collector::Collector) -> Vec<String> {
    text(collector)
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(str::to_owned)
        .collect()
}
