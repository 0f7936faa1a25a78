//! The series of this node's containers, under cAdvisor's names so that existing dashboards work, and the traffic of
//! its services.

mod labels;
mod service_traffic;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use shoal_engine::events::now;
use shoal_engine::{ContainerError, ContainerUsage, Engine, HostCpu, HostMemory, InterfaceCounters, host_interfaces};
use shoal_proto::model::Timestamp;
use shoal_spawn::spawn_blocking;
use tokio::time::timeout;

use super::family::{Family, NO_LABELS, unix_seconds};
use crate::limits::metrics::SOURCE_TIMEOUT;
use labels::ContainerLabels;
use service_traffic::{ServiceTotals, ServiceTraffic};

/// What the series need to remember between scrapes.
#[derive(Debug)]
pub(super) struct ContainerMetrics(Mutex<ServiceTraffic>);

impl Default for ContainerMetrics {
    fn default() -> Self {
        Self(Mutex::new(ServiceTraffic::new(now())))
    }
}

impl ContainerMetrics {
    /// Samples the containers and the host. The series of whatever cannot be read are omitted.
    pub(super) async fn collect(&self, engine: &Engine) -> ContainerSeries {
        let samples = match ok_or_log(timeout(SOURCE_TIMEOUT, engine.usage(|_| true)).await) {
            Some(usage) => ok_or_log(usage).unwrap_or_default(),
            None => Vec::new(),
        };
        let sampled_at = now();
        let services = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .update(&samples, sampled_at);
        let host = spawn_blocking(HostSample::read).await.ok().and_then(ok_or_log);
        ContainerSeries {
            samples,
            services,
            host,
            sampled_at,
        }
    }
}

/// Logs an error, and returns `None` for it.
fn ok_or_log<T>(outcome: Result<T, impl fmt::Display>) -> Option<T> {
    outcome
        .inspect_err(|error| tracing::warn!(%error, "failed to sample resource usage for metrics"))
        .ok()
}

#[derive(Debug)]
struct HostSample {
    cpus: u32,
    memory: u64,
    interfaces: BTreeMap<String, InterfaceCounters>,
}

impl HostSample {
    fn read() -> Result<Self, ContainerError> {
        Ok(Self {
            cpus: HostCpu::read()?.online_cpus,
            memory: HostMemory::read()?.total,
            interfaces: host_interfaces()?,
        })
    }
}

/// The values of one scrape.
#[derive(Debug)]
pub(super) struct ContainerSeries {
    samples: Vec<ContainerUsage>,
    services: Vec<ServiceTotals>,
    host: Option<HostSample>,
    sampled_at: Timestamp,
}

impl Collector for ContainerSeries {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        let labels: Vec<_> = self
            .samples
            .iter()
            .map(|sample| ContainerLabels::new(&sample.record))
            .collect();
        self.encode_usage(&labels, &mut out)?;
        self.encode_interfaces(&labels, &mut out)?;
        CPU_CORES.gauge(&mut out, self.host.iter().map(|host| (NO_LABELS, host.cpus)))?;
        MEMORY.gauge(&mut out, self.host.iter().map(|host| (NO_LABELS, host.memory)))?;
        self.encode_service_traffic(&mut out)
    }
}

impl ContainerSeries {
    /// Writes the families that have at most one series per container. `labels` has an entry for each sample.
    fn encode_usage(&self, labels: &[ContainerLabels<'_>], out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        // A container's labels are rendered once, and are passed to the encoder as if they were a single label.
        let containers = || labels.iter().map(ContainerLabels::as_one_label).zip(&self.samples);
        let series_of =
            |read: ReadValue| containers().filter_map(move |(labels, sample)| Some(([labels], read(sample)?)));
        for (family, read) in TIMES {
            let seconds = series_of(read).map(|(labels, nanos)| (labels, nanos as f64 / 1e9));
            family.counter(out, seconds)?;
        }
        for (family, read) in COUNTERS {
            family.counter(out, series_of(read))?;
        }
        for (family, read) in GAUGES {
            family.gauge(out, series_of(read))?;
        }
        LAST_SEEN.gauge(
            out,
            containers().map(|(labels, _)| ([labels], unix_seconds(self.sampled_at))),
        )?;
        let frozen_threads = |sample: &ContainerUsage| if sample.paused { sample.cgroup.pids } else { 0 };
        let states = containers().map(|(labels, sample)| ([labels, ("state", "stopped")], frozen_threads(sample)));
        STATE.gauge(out, states)
    }

    /// Writes the byte counters of each network interface of the containers and of the host.
    fn encode_interfaces(&self, labels: &[ContainerLabels<'_>], out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let containers = || labels.iter().map(ContainerLabels::as_one_label).zip(&self.samples);
        for (family, bytes) in NETWORK {
            let of_containers = containers().flat_map(|(labels, sample)| {
                let interfaces = sample.network.iter().flat_map(|network| &network.interfaces);
                interfaces.map(move |(name, counters)| ([labels, ("interface", name.as_str())], bytes(counters)))
            });
            // cAdvisor reports the host's interfaces as those of the root cgroup.
            let of_host = self
                .host
                .iter()
                .flat_map(|host| &host.interfaces)
                .map(|(name, counters)| ([("id", "/"), ("interface", name.as_str())], bytes(counters)));
            family.counter(out, of_containers.chain(of_host))?;
        }
        Ok(())
    }

    fn encode_service_traffic(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        for (index, family) in SERVICE_TRAFFIC.iter().enumerate() {
            let totals = self.services.iter().map(|totals| {
                let labels = [("service", &totals.service), ("stack", &totals.stack)];
                (labels, totals.traffic[index])
            });
            family.counter(out, totals)?;
        }
        Ok(())
    }
}

/// Reads one series' value from a container's sample. Returns `None` if the container does not have the series.
type ReadValue = fn(&ContainerUsage) -> Option<u64>;

/// Counters whose values are converted from nanoseconds.
const TIMES: [(Family, ReadValue); 4] = [
    (Family::new("container_cpu_usage_seconds", "CPU time used."), |usage| {
        Some(usage.cgroup.cpu_total)
    }),
    (
        Family::new("container_cpu_user_seconds", "CPU time used in user space."),
        |usage| Some(usage.cgroup.cpu_user),
    ),
    (
        Family::new("container_cpu_system_seconds", "CPU time used in the kernel."),
        |usage| Some(usage.cgroup.cpu_kernel),
    ),
    (
        Family::new(
            "container_cpu_cfs_throttled_seconds",
            "Time spent waiting because of the CPU limit.",
        ),
        |usage| Some(usage.cgroup.throttling?.throttled_time),
    ),
];

const COUNTERS: [(Family, ReadValue); 7] = [
    (
        Family::new(
            "container_cpu_cfs_periods",
            "Periods of the CPU limit in which the container ran.",
        ),
        |usage| Some(usage.cgroup.throttling?.periods),
    ),
    (
        Family::new(
            "container_cpu_cfs_throttled_periods",
            "Periods in which the CPU limit was reached.",
        ),
        |usage| Some(usage.cgroup.throttling?.throttled_periods),
    ),
    (
        Family::new("container_oom_events", "Processes killed for lack of memory."),
        |usage| Some(usage.cgroup.oom_kills),
    ),
    (
        Family::new("container_fs_reads", "Reads from block devices."),
        |usage| Some(usage.cgroup.reads),
    ),
    (
        Family::new("container_fs_writes", "Writes to block devices."),
        |usage| Some(usage.cgroup.writes),
    ),
    (
        Family::new("container_fs_reads_bytes", "Bytes read from block devices."),
        |usage| Some(usage.cgroup.bytes_read),
    ),
    (
        Family::new("container_fs_writes_bytes", "Bytes written to block devices."),
        |usage| Some(usage.cgroup.bytes_written),
    ),
];

const GAUGES: [(Family, ReadValue); 9] = [
    (
        Family::new("container_memory_usage_bytes", "Memory in use, with page cache."),
        |usage| Some(usage.cgroup.memory_usage),
    ),
    (
        Family::new(
            "container_memory_working_set_bytes",
            "Memory in use, without inactive page cache.",
        ),
        |usage| Some(usage.cgroup.working_set()),
    ),
    (
        Family::new("container_memory_rss", "Anonymous memory in bytes."),
        |usage| Some(usage.cgroup.memory_anonymous),
    ),
    (Family::new("container_memory_cache", "Page cache in bytes."), |usage| {
        Some(usage.cgroup.memory_cache)
    }),
    (
        Family::new(
            "container_spec_memory_limit_bytes",
            "The memory limit, or 0 without one.",
        ),
        |usage| usage.record.resources.limits.memory_bytes.try_into().ok(),
    ),
    (
        Family::new("container_spec_cpu_quota", "The CPU limit in microseconds per period."),
        |usage| Some(usage.cgroup.throttling?.quota_us),
    ),
    (
        Family::new(
            "container_spec_cpu_period",
            "The period of the CPU limit in microseconds.",
        ),
        |usage| Some(usage.cgroup.throttling?.period_us),
    ),
    (Family::new("container_threads", "Processes and threads."), |usage| {
        Some(usage.cgroup.pids)
    }),
    (
        Family::new(
            "container_start_time_seconds",
            "When the container started, in Unix time.",
        ),
        |usage| unix_seconds(usage.started_at).try_into().ok(),
    ),
];

type ReadBytes = fn(&InterfaceCounters) -> u64;

const NETWORK: [(Family, ReadBytes); 2] = [
    (
        Family::new("container_network_receive_bytes", "Bytes received."),
        |counters| counters.received.bytes,
    ),
    (
        Family::new("container_network_transmit_bytes", "Bytes sent."),
        |counters| counters.sent.bytes,
    ),
];

/// In the order of [`ServiceTotals::traffic`].
const SERVICE_TRAFFIC: [Family; 3] = [
    Family::new(
        "shoal_service_connections",
        "TCP connections accepted by the service's tasks on this node.",
    ),
    Family::new(
        "shoal_service_receive_bytes",
        "Bytes received by the service's tasks on this node.",
    ),
    Family::new(
        "shoal_service_transmit_bytes",
        "Bytes sent by the service's tasks on this node.",
    ),
];

const LAST_SEEN: Family = Family::new("container_last_seen", "When the container was sampled, in Unix time.");
const STATE: Family = Family::new(
    "container_tasks_state",
    "Threads by state. Only those of a paused container are counted, as stopped.",
);
const CPU_CORES: Family = Family::new("machine_cpu_cores", "The host's logical CPUs.");
const MEMORY: Family = Family::new("machine_memory_bytes", "The host's memory.");

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_engine::{NetworkUsage, Owner};
    use shoal_runtime::meter::Throttling;

    use super::*;
    use crate::convert::example_task_usage;
    use crate::metrics::family::text;

    fn encode(samples: Vec<ContainerUsage>) -> String {
        let sampled_at = Timestamp(9_000_000_000);
        let services = ServiceTraffic::new(Timestamp(0)).update(&samples, sampled_at);
        let interfaces = [("ens3".to_owned(), InterfaceCounters::default())].into();
        text(ContainerSeries {
            samples,
            services,
            host: Some(HostSample {
                cpus: 2,
                memory: 4096,
                interfaces,
            }),
            sampled_at,
        })
    }

    #[test]
    fn a_task_has_cadvisors_names_and_labels() {
        let mut task = example_task_usage("t1");
        task.cgroup.throttling = Some(Throttling {
            throttled_periods: 4,
            ..Throttling::default()
        });
        task.paused = true;
        let labels = concat!(
            r#"container_label_com_docker_stack_namespace="shop",container_label_com_docker_swarm_node_id="n1","#,
            r#"container_label_com_docker_swarm_service_id="s1","#,
            r#"container_label_com_docker_swarm_service_name="shop_web","#,
            r#"container_label_com_docker_swarm_task_id="t1","#,
            r#"container_label_com_docker_swarm_task_name="shop_web.1.t1","#,
            r#"id="/docker/ct1",image="web:1",name="shop_web.1.t1""#
        );
        let text = encode(vec![task]).replace(labels, "LABELS");
        for line in [
            "container_cpu_usage_seconds_total{LABELS} 1.5",
            "container_cpu_cfs_throttled_periods_total{LABELS} 4",
            "container_memory_working_set_bytes{LABELS} 900",
            "container_last_seen{LABELS} 9",
            r#"container_tasks_state{LABELS,state="stopped"} 3"#,
            r#"container_network_transmit_bytes_total{LABELS,interface="eth0"} 20"#,
            r#"container_network_receive_bytes_total{id="/",interface="ens3"} 0"#,
            "machine_cpu_cores 2",
            r#"shoal_service_connections_total{service="shop_web",stack="shop"} 5"#,
            r#"shoal_service_receive_bytes_total{service="shop_web",stack="shop"} 10"#,
            r#"shoal_service_transmit_bytes_total{service="shop_web",stack="shop"} 20"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in:\n{text}");
        }
    }

    #[test]
    fn a_standalone_container_has_only_composes_labels_and_they_stay_text() {
        let mut container = example_task_usage("t1");
        let hostile = "a\"} 1\nb\\";
        let record = Arc::make_mut(&mut container.record);
        record.owner = Owner::User { prepared: true };
        record.name = hostile.to_owned();
        for key in ["com.docker.compose.project", "private"] {
            record.config.labels.insert(key.to_owned(), hostile.to_owned());
        }
        let interfaces = vec![(hostile.to_owned(), InterfaceCounters::default())];
        container.network = Some(NetworkUsage {
            interfaces,
            accepted: 0,
        });
        let text = encode(vec![container]).replace(r#"a\"} 1\nb\\"#, "TEXT");
        let labels = r#"container_label_com_docker_compose_project="TEXT",id="/docker/ct1",image="web:1",name="TEXT""#;
        let line = format!("\ncontainer_network_receive_bytes_total{{{labels},interface=\"TEXT\"}} 0\n");
        assert!(text.contains(&line), "{text}");
        assert!(!text.contains("shoal_service") && !text.contains("cfs"), "{text}");
    }
}
