//! A node: a host that joined the swarm.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Cidr, CsiNode, GenericResources, Guest, GuestId, Labels, Meta, NetworkId, NodeId, ResourceReservations, Timestamp,
    TunnelKey,
};
use crate::format::FormatVersion;

/// A node in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Identity; the common name of its certificate.
    pub id: NodeId,
    /// Version and times.
    pub meta: Meta,
    /// The wish.
    pub spec: NodeSpec,
    /// The role that its certificate says; follows the spec's.
    pub role: Role,
    /// What it said of itself.
    pub description: NodeDescription,
    /// Whether it is heard of.
    pub status: NodeStatus,
    /// Its place among the managers.
    pub manager: Option<ManagerStatus>,
    /// Where other hosts send overlay traffic for it: an IP address.
    pub data_path_address: String,
    /// Its own address on the ingress network, once allocated.
    pub ingress_address: Option<Cidr>,
    /// Containers of persons there that are on networks of the swarm, as the node said last.
    #[serde(default)]
    pub guests: BTreeMap<GuestId, Guest>,
}

impl Node {
    /// The addresses that its guests have, and where.
    pub fn guest_addresses(&self) -> impl Iterator<Item = (NetworkId, Cidr)> {
        self.guests.values().filter_map(|guest| Some((guest.wish.network, guest.address()?)))
    }
}

/// What a user decides of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSpec {
    /// Mostly empty; the host name serves.
    pub name: String,
    /// For constraints.
    pub labels: Labels,
    /// The wanted role.
    pub role: Role,
    /// Whether it gets tasks.
    pub availability: Availability,
}

/// What a node does in the swarm.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// Runs tasks.
    #[default]
    Worker,
    /// Runs tasks and holds the log.
    Manager,
}

/// Whether a node gets tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Availability {
    /// It does.
    #[default]
    Active,
    /// It keeps what it has.
    Pause,
    /// It gives up what it has.
    Drain,
}

/// What a node says of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDescription {
    /// The host's name.
    pub hostname: String,
    /// What it runs on.
    pub platform: Platform,
    /// What it has in all.
    pub resources: ResourceReservations,
    /// What its operator says that it has beside.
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
    /// What it can do.
    pub plugins: Vec<Plugin>,
    /// Its public keys of the tunnel that encrypted networks go through, the one in use first: one, or two while one
    /// replaces the other.
    pub tunnel_keys: Vec<TunnelKey>,
    /// What it shows to others, and whom it trusts.
    pub certificate: NodeCertificate,
    /// Where its host has other ways to than the default, networks of containers left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<HostRoute>,
    /// Its plugins of cluster volumes, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub csi: BTreeMap<String, CsiNode>,
}

/// A route of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HostRoute {
    /// The addresses that it leads to.
    pub subnet: Cidr,
    /// They are on a link of the host, with no router between.
    pub is_direct: bool,
}

impl HostRoute {
    /// Whether containers on a network with this subnet could not reach what the route leads to. A subnet in a part of what
    /// lies behind a router may be meant so.
    #[must_use]
    pub fn is_hidden_by(&self, subnet: &Cidr) -> bool {
        self.subnet.overlaps(subnet) && (self.is_direct || self.subnet.prefix >= subnet.prefix)
    }
}

/// A node's certificate, by fingerprints of roots. Empty: a release that does not tell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeCertificate {
    /// The root that signed it.
    pub issuer: String,
    /// The root by which the node verifies others.
    pub trusted: String,
    /// When it began; by the word of the manager that it was shown to. One that began earlier is worth nothing once it has
    /// ended.
    pub since: Timestamp,
}

/// Operating system and processor, in Go's words (`linux`, `amd64`) or uname's (`x86_64`).
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    /// Processor; empty: any.
    pub architecture: String,
    /// Operating system; empty: any.
    pub os: String,
}

/// Something a node can do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Plugin {
    /// Volume, Network, Log.
    pub kind: String,
    /// local, overlay, json-file, ...
    pub name: String,
}

/// Whether a node is heard of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// What the managers believe.
    pub state: NodeState,
    /// Why.
    pub message: String,
    /// Its address as seen by the managers.
    pub address: String,
    /// Since when.
    pub since: Timestamp,
    /// Of one that is down: until when tasks may run on it of which there may be one at most.
    #[serde(default)]
    pub leased_until: Timestamp,
    /// What its tasks wait for.
    #[serde(default)]
    pub shortage: Shortage,
}

/// What a host is short of: those who run there wait for it much of the time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Shortage {
    /// More is to run than there are processors for.
    pub processors: bool,
    /// Pages are taken from one to give them to another.
    pub memory: bool,
    /// Reads and writes queue up.
    pub disk: bool,
}

impl Shortage {
    /// Whether there is any.
    #[must_use]
    pub fn is_any(self) -> bool {
        self != Self::default()
    }
}

/// What the managers believe of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeState {
    /// Not heard of since the last change of leader.
    Unknown,
    /// Missed its heartbeats, or never came.
    Down,
    /// Heard of.
    Ready,
    /// Left in order.
    Disconnected,
}

/// A node's place among the managers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerStatus {
    /// Its number in the consensus; never used twice.
    pub raft_id: u64,
    /// host:port where the other managers reach it.
    pub address: String,
}

/// Whether the leader hears of a manager.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Reachability {
    #[default]
    Unknown,
    Unreachable,
    Reachable,
}
