//! Converts this node's own state to series: its version, role, certificates, disks, Raft status and published ports.
//! None of them needs a quorum.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use shoal_fs::disk::space::Disk;
use shoal_manager::ManagerHandle;
use shoal_network::PortTraffic;
use shoal_proto::model::{PortProtocol, Timestamp};

use super::family::{Family, NO_LABELS, unix_seconds};

const BUILD: Family = Family::new("shoal_build_info", "The version of shoald.");
const INFO: Family = Family::new("shoal_node_info", "This node's hostname, and its ID in the swarm.");
const MANAGER: Family = Family::new("shoal_node_manager", "Whether this node is a manager.");
const EXPIRY: Family = Family::new(
    "shoal_certificate_expiry_timestamp_seconds",
    "When a swarm certificate expires.",
);
const DISK_SIZE: Family = Family::new(
    "shoal_node_disk_size_bytes",
    "The size of a disk that holds Shoal's data.",
);
const DISK_AVAILABLE: Family = Family::new("shoal_node_disk_available_bytes", "The free space of that disk.");
const DISK_FULL: Family = Family::new(
    "shoal_node_disk_full",
    "Whether that disk is nearly out of space or inodes.",
);
const LEADER: Family = Family::new("shoal_raft_leader", "Whether this manager is the leader.");
const HAS_LEADER: Family = Family::new("shoal_raft_has_leader", "Whether this manager knows a leader.");
const COMMITS: Family = Family::new(
    "shoal_raft_commit_duration_seconds",
    "Time from writing Raft log entries to applying them, while this manager is the leader.",
);
const CONNECTIONS: Family = Family::new(
    "shoal_published_port_connections",
    "Connections to a port of the routing mesh on this node.",
);
const RECEIVED: Family = Family::new(
    "shoal_published_port_receive_bytes",
    "Bytes from clients of a port of the routing mesh on this node.",
);
const SENT: Family = Family::new(
    "shoal_published_port_transmit_bytes",
    "Bytes to clients of a port of the routing mesh on this node.",
);

/// The series of this node.
#[derive(Debug, Default)]
pub(super) struct LocalNodeSeries {
    pub(super) hostname: String,
    /// Empty outside a swarm.
    pub(super) id: String,
    /// When the node's certificate and the root CA expire.
    pub(super) expiry: Option<[Timestamp; 2]>,
    pub(super) disks: Vec<Disk>,
    /// `None` unless the node is a manager.
    pub(super) raft: Option<RaftSample>,
    pub(super) ports: Vec<PortTraffic>,
}

/// A manager's Raft status. The default is that of a manager that is locked or has stopped.
#[derive(Debug, Default)]
pub(super) struct RaftSample {
    is_leader: bool,
    has_leader: bool,
    /// The sum of the commit latencies in seconds, and the histogram's buckets.
    commits: Option<(f64, Vec<(f64, u64)>)>,
}

impl RaftSample {
    pub(super) fn read(manager: &ManagerHandle) -> Self {
        let status = manager.local_status();
        let latency = manager.commit_latency();
        Self {
            is_leader: status.is_leader,
            has_leader: status.is_leader || status.members.iter().any(|member| member.is_leader),
            commits: Some((latency.sum().as_secs_f64(), latency.buckets())),
        }
    }

    fn encode(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        LEADER.gauge(out, [(NO_LABELS, u64::from(self.is_leader))])?;
        HAS_LEADER.gauge(out, [(NO_LABELS, u64::from(self.has_leader))])?;
        let Some((sum, buckets)) = &self.commits else {
            return Ok(());
        };
        let count = buckets.iter().map(|(_, count)| count).sum();
        let mut histogram = out.encode_descriptor(COMMITS.name, COMMITS.help, None, MetricType::Histogram)?;
        histogram.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)
    }
}

impl Collector for LocalNodeSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut encoder;
        BUILD.gauge(out, [([("version", env!("CARGO_PKG_VERSION"))], 1)])?;
        INFO.gauge(out, [([("node", &self.hostname), ("node_id", &self.id)], 1)])?;
        MANAGER.gauge(out, [(NO_LABELS, u64::from(self.raft.is_some()))])?;
        if let Some([node, root_ca]) = self.expiry {
            let expiries = [
                ([("certificate", "node")], unix_seconds(node)),
                ([("certificate", "root_ca")], unix_seconds(root_ca)),
            ];
            EXPIRY.gauge(out, expiries)?;
        }

        let disks = || {
            self.disks
                .iter()
                .map(|disk| ([("path", disk.path.display().to_string())], disk))
        };
        DISK_SIZE.gauge(out, disks().map(|(labels, disk)| (labels, disk.bytes)))?;
        DISK_AVAILABLE.gauge(out, disks().map(|(labels, disk)| (labels, disk.available_bytes)))?;
        DISK_FULL.gauge(out, disks().map(|(labels, disk)| (labels, u64::from(disk.is_full()))))?;
        if let Some(raft) = &self.raft {
            raft.encode(out)?;
        }

        let ports = || {
            self.ports.iter().map(|traffic| {
                let names = [
                    ("service", traffic.service.as_str()),
                    ("protocol", protocol_name(traffic.protocol)),
                ];
                // The port is a number, so it needs an array of its own.
                let labels = (names, [("port", traffic.port)]);
                (labels, traffic)
            })
        };
        CONNECTIONS.counter(out, ports().map(|(labels, traffic)| (labels, traffic.connections)))?;
        RECEIVED.counter(out, ports().map(|(labels, traffic)| (labels, traffic.received_bytes)))?;
        SENT.counter(out, ports().map(|(labels, traffic)| (labels, traffic.sent_bytes)))
    }
}

fn protocol_name(protocol: PortProtocol) -> &'static str {
    match protocol {
        PortProtocol::Tcp => "tcp",
        PortProtocol::Udp => "udp",
        PortProtocol::Sctp => "sctp",
    }
}

#[cfg(test)]
mod tests {
    use super::super::family::samples;
    use super::*;

    #[test]
    fn a_node_outside_a_swarm_has_only_its_version_name_and_role() {
        let build = concat!(r#"shoal_build_info{version=""#, env!("CARGO_PKG_VERSION"), r#""} 1"#);
        let lines = samples(LocalNodeSeries {
            hostname: "a".to_owned(),
            ..LocalNodeSeries::default()
        });
        assert_eq!(
            lines,
            [
                build,
                r#"shoal_node_info{node="a",node_id=""} 1"#,
                "shoal_node_manager 0"
            ]
        );
    }

    #[test]
    fn a_manager_has_raft_certificate_disk_and_port_series() {
        let commits = Some((9.5, vec![(0.5, 2), (f64::INFINITY, 1)]));
        let service = "web".to_owned();
        let protocol = PortProtocol::Tcp;
        let lines = samples(LocalNodeSeries {
            expiry: Some([Timestamp(5_000_000_000), Timestamp(7_000_000_000)]),
            disks: vec![Disk {
                path: "/data".into(),
                bytes: 1000,
                available_bytes: 30,
                ..Disk::default()
            }],
            raft: Some(RaftSample {
                is_leader: false,
                has_leader: true,
                commits,
            }),
            ports: vec![PortTraffic {
                service,
                protocol,
                port: 80,
                connections: 1,
                received_bytes: 2,
                sent_bytes: 3,
            }],
            ..LocalNodeSeries::default()
        });
        let expected = [
            "shoal_node_manager 1",
            r#"shoal_certificate_expiry_timestamp_seconds{certificate="node"} 5"#,
            r#"shoal_certificate_expiry_timestamp_seconds{certificate="root_ca"} 7"#,
            r#"shoal_node_disk_size_bytes{path="/data"} 1000"#,
            r#"shoal_node_disk_available_bytes{path="/data"} 30"#,
            r#"shoal_node_disk_full{path="/data"} 1"#,
            "shoal_raft_leader 0",
            "shoal_raft_has_leader 1",
            r#"shoal_raft_commit_duration_seconds_bucket{le="0.5"} 2"#,
            r#"shoal_raft_commit_duration_seconds_bucket{le="+Inf"} 3"#,
            "shoal_raft_commit_duration_seconds_sum 9.5",
            "shoal_raft_commit_duration_seconds_count 3",
            r#"shoal_published_port_connections_total{service="web",protocol="tcp",port="80"} 1"#,
            r#"shoal_published_port_receive_bytes_total{service="web",protocol="tcp",port="80"} 2"#,
            r#"shoal_published_port_transmit_bytes_total{service="web",protocol="tcp",port="80"} 3"#,
        ];
        assert_eq!(lines[2..], expected);
    }
}
