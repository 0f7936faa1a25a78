//! The conditions that only a node can observe, from which the leader derives problems. They are never stored.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{ProbeFinding, ProbeVerdict, ServiceId, TaskActivity, Timestamp};

/// The complete current state. Apart from the results of probes, it lists only what has crossed a threshold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthReport {
    pub filling_disks: Vec<FillingDisk>,
    /// When the node's certificate expires, if that is less than a week away and its renewal is overdue.
    pub certificate_expiry: Option<Timestamp>,
    /// Why the node does not serve its routes.
    pub proxy_error: Option<String>,
    /// The out-of-memory kills of the last half hour.
    pub out_of_memory: Vec<MemoryKills>,
    /// The workloads that are close to their memory limit, each with the percentage of the limit that it uses.
    pub near_memory_limit: Vec<(Workload, u8)>,
    /// The workloads that their CPU limit slows down, each with the percentage of the kernel's scheduling periods in
    /// which it was throttled.
    pub throttled: Vec<(Workload, u8)>,
    pub failing_routes: Vec<FailingRoute>,
    /// The URLs of the routes on which most requests get status 429, each with the percentage. Added in format version 17.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rate_limited_routes: Vec<(String, u8)>,
    /// The URLs of the routes on which pages that have worked now give status 404, each with the percentage of such
    /// requests. Added in format version 17.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes_with_lost_pages: Vec<(String, u8)>,
    /// Why the node failed to take or announce a floating address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub floating_error: Option<String>,
    /// The node's floating addresses that another machine has too, each with a description of that machine.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub floating_conflicts: BTreeMap<IpAddr, String>,
    /// The node's floating addresses for which its probe has found no other machine. An address that is in neither list
    /// has no result yet.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub floating_free: BTreeSet<IpAddr>,
    /// The ports of the node's proxy that its host firewall closes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closed_route_ports: Vec<u16>,
    /// The ports of the node's proxy that another program's NAT rule sends elsewhere. Added in format version 17.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub diverted_route_ports: Vec<u16>,
    /// A trusted peer whose connections the proxy closes, because they lack the PROXY header. Added in format version 17.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headerless_peer: Option<IpAddr>,
    /// The routes that this node probes and finds failing or slow.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub route_probes: Vec<ProbeFinding>,
    /// The verdicts of this node's probes for releases. Added in format version 17.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub probe_verdicts: Vec<ProbeVerdict>,
    /// One of the running containers whose log does not reach its collector. Added in format version 17.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shipping_failure: Option<Box<ShippingFailure>>,
    /// Set while the node cannot write to its data root, other than for lack of space. Added in format version 17.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_fault: Option<Box<DiskFault>>,
    /// The tasks whose assignments have `reports_activity`. Added in format version 17.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub task_activity: Vec<TaskActivity>,
}

/// A write that has failed or does not finish.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFault {
    /// The data root.
    pub path: String,
    /// `None` if the write is still blocked.
    pub error: Option<String>,
}

/// A failure to send a container's log to a collector.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShippingFailure {
    pub workload: Workload,
    /// The collector's address and the error.
    pub reason: String,
}

/// The owner of a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Workload {
    Service(ServiceId),
    /// A standalone container, by name.
    Container(String),
}

/// A disk of the data root that will be full within a day at its recent rate, or that has little space left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillingDisk {
    pub path: String,
    pub used_percent: u8,
    /// `None` if the used space is not growing.
    pub hours_left: Option<u32>,
}

/// The processes of one workload that the kernel has killed for lack of memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryKills {
    pub workload: Workload,
    pub count: u64,
    pub first_at: Timestamp,
    pub last_at: Timestamp,
    /// The memory limit of the container that was killed last, in bytes. Zero if it had no limit, which means that the
    /// host ran out of memory.
    pub limit: u64,
}

/// A route for which this node's proxy has recently returned too many 5xx responses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingRoute {
    /// The service's name.
    pub service: String,
    pub url: String,
    pub error_percent: u8,
    /// Most requests have failed for a minute and still do, so this is no single burst. An older node never sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_down: bool,
    /// A request has failed in the last half minute, so the rate does not only count earlier ones. An older node never
    /// sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_ongoing: bool,
    /// Why the proxy's latest attempt to connect to a task has failed. An older node never sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connect_fault: Option<ConnectFault>,
    /// An older node leaves it empty.
    #[serde(default)]
    pub failures: FailureSummary,
}

/// The most common paths and kinds of a route's latest failures at one proxy. A list is empty if the failures are too
/// few or too varied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailureSummary {
    /// Methods and paths, such as `POST /orders/*`. The asterisk replaces the rest of a path, which may have IDs or secrets.
    pub requests: BTreeSet<String>,
    pub kinds: BTreeSet<FailureKind>,
    /// The name of the task that got all of them, if they are too many for that to be chance.
    pub task: Option<String>,
}

impl FailureSummary {
    /// The most entries in each list. More would not fit a message, and would not point to one fault.
    pub const ENTRIES_MAX: usize = 3;
}

/// How a request has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FailureKind {
    /// A 5xx status from the task or the proxy, or a 4xx status on a path that has begun to refuse everyone.
    Status(u16),
    /// The client gave up waiting.
    Abandoned,
    /// The task broke off its response.
    Truncated,
}

/// Why a proxy could not open a connection to a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ConnectFault {
    Refused,
    ExpiredCertificate,
    /// The task's certificate is for another name, from another CA, or not valid yet.
    UntrustedCertificate,
    /// The TLS handshake has failed in another way, as when the task speaks plain HTTP.
    Handshake,
    /// A fault that only a later release knows.
    #[serde(other)]
    Unknown,
}
