//! Converts the copies of volumes that tasks have left behind to series. Only the leader serves them.

use std::collections::BTreeSet;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use shoal_proto::model::VolumeRecord;

use super::family::Family;

const LEFT_BEHIND: Family = Family::new(
    "shoal_volume_left_behind",
    "A copy of a local volume whose task was started without it.",
);

/// The service, volume, host name and node ID of each copy. The slots that share a copy have one series.
#[derive(Debug, Clone)]
pub(super) struct LeftBehindSeries(BTreeSet<[String; 4]>);

impl LeftBehindSeries {
    pub(super) fn new<'a>(records: impl Iterator<Item = &'a VolumeRecord>) -> Self {
        let labels = |record: &VolumeRecord| {
            let service = record
                .user
                .as_ref()
                .map(|user| user.service_name.clone())
                .unwrap_or_default();
            [
                service,
                record.name.clone(),
                record.hostname.clone(),
                record.node.to_string(),
            ]
        };
        Self(records.filter(|record| record.is_left_behind()).map(labels).collect())
    }
}

impl Collector for LeftBehindSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let samples = self.0.iter().map(|[service, volume, node, id]| {
            let labels = [
                ("service", service.as_str()),
                ("volume", volume),
                ("node", node),
                ("node_id", id),
            ];
            (labels, 1)
        });
        LEFT_BEHIND.gauge(&mut encoder, samples)
    }
}

#[cfg(test)]
mod tests {
    use super::super::family::samples;
    use super::*;
    use crate::convert::testing::volume_record;

    #[test]
    fn a_written_copy_that_is_not_current_has_one_series() {
        let left = VolumeRecord {
            is_current: false,
            ..volume_record()
        };
        let current = VolumeRecord {
            name: "current".to_owned(),
            ..volume_record()
        };
        let unwritten = VolumeRecord {
            name: "unwritten".to_owned(),
            is_written: false,
            ..left.clone()
        };
        let lines = samples(LeftBehindSeries::new([&left, &left, &current, &unwritten].into_iter()));
        let labels = format!(r#"service="web",volume="data",node="host1",node_id="{}""#, left.node);
        assert_eq!(lines, [format!("shoal_volume_left_behind{{{labels}}} 1")]);
    }
}
