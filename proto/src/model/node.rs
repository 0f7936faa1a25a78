//! A node: a host that joined the swarm.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    AttachmentId, Cidr, CsiNode, GenericResources, Labels, Meta, NetworkId, NodeId, ResourceReservations,
    StandaloneAttachment, Timestamp, TunnelKey,
};
use crate::format::FormatVersion;

/// A node in the state store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Also the common name (CN) of the node's certificate.
    pub id: NodeId,
    pub meta: Meta,
    pub spec: NodeSpec,
    /// The role in the node's certificate. It converges to the role in `spec`.
    pub role: Role,
    /// What the node reported about itself.
    pub description: NodeDescription,
    pub status: NodeStatus,
    /// Raft membership, if the node is a manager.
    pub manager: Option<ManagerStatus>,
    /// The IP address to which other nodes send overlay traffic.
    pub data_path_address: String,
    /// The node's address on the ingress network, once allocated.
    pub ingress_address: Option<Cidr>,
    /// Overlay attachments of the node's standalone containers, as last reported.
    #[serde(default)]
    #[serde(rename = "guests")]
    pub attachments: BTreeMap<AttachmentId, StandaloneAttachment>,
    /// The volumes that the node had when it joined or was upgraded have been given records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_recorded_volumes: bool,
}

impl Node {
    /// Returns the network and allocated address of each attachment.
    pub fn attachment_addresses(&self) -> impl Iterator<Item = (NetworkId, Cidr)> {
        self.attachments
            .values()
            .filter_map(|attachment| Some((attachment.spec.network, attachment.address()?)))
    }
}

/// The user-controlled settings of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSpec {
    /// Usually empty, in which case the hostname is used.
    pub name: String,
    /// Used in placement constraints.
    pub labels: Labels,
    /// The desired role.
    pub role: Role,
    pub availability: Availability,
}

/// A node's role in the swarm.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// Runs tasks.
    #[default]
    Worker,
    /// Runs tasks and is a Raft member.
    Manager,
}

/// Whether the scheduler assigns tasks to a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Availability {
    /// Accepts new tasks.
    #[default]
    Active,
    /// Keeps its tasks but accepts no new ones.
    Pause,
    /// Its tasks are moved to other nodes.
    Drain,
}

/// What a node reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDescription {
    pub hostname: String,
    pub platform: Platform,
    /// The node's total capacity.
    pub resources: ResourceReservations,
    /// Generic resources declared by the operator.
    #[serde(skip_serializing_if = "GenericResources::is_empty")]
    pub generic: GenericResources,
    /// shoald's version.
    pub engine_version: String,
    /// The newest format version that the node supports. A version 1 manager drops this field, so the stored value can be
    /// too low. The node reports it again to each new leader.
    #[serde(skip_serializing_if = "FormatVersion::is_v1")]
    pub format_version: FormatVersion,
    /// shoald's labels.
    pub engine_labels: Labels,
    /// The drivers that the node supports.
    pub plugins: Vec<Plugin>,
    /// Public keys for the tunnel that carries encrypted networks, with the active one first. There are two during a
    /// key rotation, otherwise one.
    pub tunnel_keys: Vec<TunnelKey>,
    pub certificate: NodeCertificate,
    /// The host's IPv4 routes, excluding the default route and container networks. Since format version 17, also its
    /// IPv6 LANs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<HostRoute>,
    /// The node's CSI plugins, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub csi: BTreeMap<String, CsiNode>,
    /// How many containers fit on one of the node's bridges. `None` if the node states no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bridge_capacity: Option<u32>,
    /// host:port at which other nodes fetch images and volumes from this one. `None` before format version 5, or if the
    /// node is not listening.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_address: Option<String>,
}

/// An entry in a host's routing table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HostRoute {
    /// The destination.
    pub subnet: Cidr,
    /// The destination is on-link, with no gateway.
    pub is_direct: bool,
}

impl HostRoute {
    /// Returns whether containers on a network with this subnet would be unable to reach the route's destination. A
    /// subnet that covers only part of a routed range may be intentional, so it does not count. Only IPv4 is checked.
    #[must_use]
    pub fn is_shadowed_by(&self, subnet: &Cidr) -> bool {
        let is_hidden_by_overlap = self.is_direct || self.subnet.prefix >= subnet.prefix;
        subnet.address.is_ipv4() && self.subnet.overlaps(subnet) && is_hidden_by_overlap
    }
}

/// Describes a node's certificate by root CA fingerprints. Empty for releases that do not report it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeCertificate {
    /// The root that signed the certificate.
    pub issuer: String,
    /// The root against which the node verifies its peers.
    pub trusted: String,
    /// The start of the certificate's validity, as seen by the manager to which it was presented.
    ///
    /// Managers accept an expired certificate for two purposes: to renew it, and for Raft between managers. That
    /// exception does not apply to a certificate that starts before this time, because the node has since replaced it.
    pub since: Timestamp,
}

/// An operating system and CPU architecture, named as in Go (`linux`, `amd64`) or uname (`x86_64`).
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    /// Empty matches any architecture.
    pub architecture: String,
    /// Empty matches any operating system.
    pub os: String,
}

impl Platform {
    /// Returns whether an image for this platform runs on a node of the platform `node`.
    #[must_use]
    pub fn matches(&self, node: &Self) -> bool {
        (self.os.is_empty() || self.os.eq_ignore_ascii_case(&node.os))
            && (self.architecture.is_empty() || go_name(&self.architecture) == go_name(&node.architecture))
    }
}

/// Converts a `uname` architecture name to Go's name.
fn go_name(architecture: &str) -> &str {
    match architecture {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

impl NodeDescription {
    /// Returns whether the node has a driver of a kind such as `Volume`.
    #[must_use]
    pub fn has_plugin(&self, kind: &str, name: &str) -> bool {
        self.plugins
            .iter()
            .any(|plugin| plugin.kind == kind && is_same_plugin(&plugin.name, name))
    }

    /// Returns what a CSI plugin has reported about the node.
    #[must_use]
    pub fn csi_node(&self, driver: &str) -> Option<&CsiNode> {
        self.csi
            .iter()
            .find(|(name, _)| is_same_plugin(name, driver))
            .map(|(_, node)| node)
    }
}

/// Compares two plugin names. A managed plugin's name has a tag, which may be omitted if it is `latest`.
fn is_same_plugin(one: &str, other: &str) -> bool {
    one.trim_end_matches(":latest") == other.trim_end_matches(":latest")
}

/// A driver that a node supports.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Plugin {
    /// Volume, Network, Log.
    pub kind: String,
    /// local, overlay, json-file, ...
    pub name: String,
}

/// A node's liveness, as seen by the managers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub state: NodeState,
    /// The reason for `state`.
    pub message: String,
    /// The node's address as seen by the managers.
    pub address: String,
    /// When the node entered `state`.
    pub since: Timestamp,
    /// For a node that is down or disconnected, the time until which at-most-one tasks may still be running on it.
    #[serde(default)]
    pub leased_until: Timestamp,
    #[serde(default)]
    #[serde(rename = "shortage")]
    pub pressure: NodePressure,
    /// Why the node has said that it will stop sending heartbeats. A new session clears it.
    ///
    /// When the heartbeats time out, a shutdown has finished, so `Shutdown` is replaced by `Restart`. The node then no
    /// longer counts as [shutting down](Self::is_shutting_down), and `Restart` stands for any announced absence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub departure: Option<Departure>,
    /// The last announcement was that of a shutdown. It means nothing while there is no `departure`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_shut_down: bool,
}

impl NodeStatus {
    /// The message of a drained node that has no tasks left and no fault. It is stored, so it must not be reworded.
    pub const DRAINED: &str = "drained";

    /// Returns whether the host is shutting down. The node is down, but still stops its tasks and reports on them.
    #[must_use]
    pub fn is_shutting_down(&self) -> bool {
        self.state == NodeState::Down && self.departure == Some(Departure::Shutdown)
    }

    /// Returns whether the daemon has announced its own stop, which its containers outlast.
    #[must_use]
    pub fn has_stopped_daemon(&self) -> bool {
        self.departure == Some(Departure::Restart) && !self.was_shut_down
    }
}

/// Why a node is about to stop sending heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Departure {
    /// The daemon stops, and its containers keep running.
    Restart,
    /// The host shuts down, and its containers are about to stop.
    Shutdown,
}

/// The resources that a host is short of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct NodePressure {
    /// More processes are runnable than there are CPUs.
    #[serde(rename = "processors")]
    pub cpu: bool,
    /// Processes stall on memory reclaim.
    pub memory: bool,
    /// Disk I/O is queuing up.
    pub disk: bool,
    /// A disk that holds the data root or a part of it is full, or nearly so.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disk_space: bool,
}

impl NodePressure {
    /// Returns whether any resource is under pressure.
    #[must_use]
    pub fn is_any(self) -> bool {
        self != Self::default()
    }
}

/// The managers' view of a node's liveness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeState {
    /// No heartbeat since the last leader change.
    Unknown,
    /// The node missed its heartbeats or never connected.
    Down,
    /// The node is sending heartbeats.
    Ready,
    /// The node's daemon is away, but its tasks are kept for the node grace period. It gets no new tasks.
    Disconnected,
}

/// A manager's Raft membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerStatus {
    /// Never reused.
    pub raft_id: u64,
    /// host:port at which the other managers reach it.
    pub address: String,
}

/// Whether the leader can reach a manager.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reachability {
    #[default]
    Unknown,
    Unreachable,
    Reachable,
}
