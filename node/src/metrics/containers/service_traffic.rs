//! Adds up the traffic of each service from successive samples of its tasks, so that a total does not drop when a task
//! ends. Traffic after a task's last sample is not counted. No I/O.

use std::collections::{BTreeMap, HashMap};

use shoal_engine::{ContainerUsage, Owner};
use shoal_proto::model::Timestamp;

use crate::convert::{SERVICE_NAME_LABEL, STACK_LABEL, label};
use crate::limits::SERVICE_TRAFFIC_RETENTION;

/// Accepted connections, received bytes and sent bytes.
type Traffic = [u64; 3];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ServiceTotals {
    pub(super) service: String,
    pub(super) stack: String,
    pub(super) traffic: Traffic,
}

#[derive(Debug)]
pub(super) struct ServiceTraffic {
    /// When this daemon began to count. A task that started earlier counts only from its first sample, because an
    /// earlier daemon has reported its traffic, and Prometheus would count it again.
    created_at: Timestamp,
    /// By container ID.
    tasks: HashMap<String, Seen>,
    /// By service name and stack.
    services: BTreeMap<(String, String), Seen>,
}

/// The counters of a task or the totals of a service, and when they were last updated.
#[derive(Debug, Default)]
struct Seen {
    traffic: Traffic,
    at: Timestamp,
}

impl ServiceTraffic {
    pub(super) fn new(created_at: Timestamp) -> Self {
        Self {
            created_at,
            tasks: HashMap::new(),
            services: BTreeMap::new(),
        }
    }

    /// Adds what the tasks have transferred since their previous samples, and returns the totals.
    pub(super) fn update(&mut self, samples: &[ContainerUsage], now: Timestamp) -> Vec<ServiceTotals> {
        // `Owner::Client` marks a task's container.
        for sample in samples.iter().filter(|sample| sample.record.owner == Owner::Client) {
            let record = &sample.record;
            let Some(network) = &sample.network else {
                continue;
            };
            let (received, sent) = network.bytes();
            let current = [network.accepted, received, sent];
            let already_counted = if sample.started_at < self.created_at {
                current
            } else {
                Traffic::default()
            };
            let task = self.tasks.entry(record.id.clone()).or_insert(Seen {
                traffic: already_counted,
                at: now,
            });
            let key = (
                label(record, SERVICE_NAME_LABEL).to_owned(),
                label(record, STACK_LABEL).to_owned(),
            );
            let service = self.services.entry(key).or_default();
            for (index, count) in current.into_iter().enumerate() {
                // A count can drop, because a task that is exiting can lack its interfaces. Keep the highest one.
                let highest = task.traffic[index];
                service.traffic[index] += count.saturating_sub(highest);
                task.traffic[index] = count.max(highest);
            }
            task.at = now;
            service.at = now;
        }
        // Keep entries for a while, so that a task that is missing from one sample is not counted again from its start.
        let is_recent = |seen: &Seen| now.since(seen.at) < SERVICE_TRAFFIC_RETENTION;
        self.tasks.retain(|_, seen| is_recent(seen));
        self.services.retain(|_, seen| is_recent(seen));
        self.services
            .iter()
            .map(|((service, stack), seen)| ServiceTotals {
                service: service.clone(),
                stack: stack.clone(),
                traffic: seen.traffic,
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use shoal_engine::NetworkUsage;

    use super::*;
    use crate::convert::example_task_usage;

    fn task(id: &str, accepted: u64) -> ContainerUsage {
        ContainerUsage {
            network: Some(NetworkUsage {
                interfaces: Vec::new(),
                accepted,
            }),
            ..example_task_usage(id)
        }
    }

    fn connections(traffic: &mut ServiceTraffic, samples: &[ContainerUsage], minute: i64) -> Vec<u64> {
        traffic
            .update(samples, Timestamp(minute * 60_000_000_000))
            .iter()
            .map(|totals| totals.traffic[0])
            .collect()
    }

    #[test]
    fn a_total_outlives_its_tasks_and_then_expires() {
        let mut traffic = ServiceTraffic::new(Timestamp(0));
        assert_eq!(connections(&mut traffic, &[task("a", 5), task("b", 2)], 1), [7]);
        assert_eq!(connections(&mut traffic, &[task("b", 0)], 2), [7]);
        assert_eq!(connections(&mut traffic, &[], 3), [7]);
        assert_eq!(connections(&mut traffic, &[task("b", 3), task("c", 1)], 4), [9]);
        assert!(connections(&mut traffic, &[], 60).is_empty());
        assert!(traffic.tasks.is_empty());
    }

    #[test]
    fn traffic_from_before_the_daemon_started_and_on_the_hosts_network_is_not_counted() {
        let mut traffic = ServiceTraffic::new(Timestamp(task("a", 0).started_at.0 + 1));
        assert!(
            connections(
                &mut traffic,
                &[ContainerUsage {
                    network: None,
                    ..task("host", 0)
                }],
                1
            )
            .is_empty()
        );
        assert_eq!(connections(&mut traffic, &[task("a", 100)], 2), [0]);
        assert_eq!(connections(&mut traffic, &[task("a", 103)], 3), [3]);
    }
}
