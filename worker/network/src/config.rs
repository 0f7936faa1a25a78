//! What a daemon says once about its networks, and the tag that keeps several daemons in one namespace apart.
//!
//! Leaves choosing a bridge subnet to `subnet`. Invariant: every name made here fits the kernel's 15 characters.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use shoal_proto::model::{Id, NodeId};

use super::BridgeSettings;

/// What a daemon says once about its networks.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// The daemon's bridge settings. `bridge_address` applies only in the local scope.
    pub bridges: BridgeSettings,
    /// The daemon's exec root, which contains the state files and namespace mounts of both scopes.
    pub exec_root: PathBuf,
    /// Whether tasks see the addresses of clients of published ports. `None`: if the kernel can (Linux 5.16); all hosts
    /// of a swarm should be alike in this. Without, tasks see the host that the client spoke to.
    pub keep_client_addresses: Option<bool>,
    /// How often the kernel's ruleset is compared with what it was told.
    pub verify_period: Duration,
    /// How long a published port is left to the host's other processes before it is held against them: one may be starting.
    pub port_rest: Duration,
    /// Namespaces made ahead of need; zero makes each when it is asked for.
    pub spare_namespaces: usize,
    /// How virtual addresses are translated: by eBPF where a socket is connected, by programs at the root of the cgroup tree
    /// (Linux 5.18 and cgroup2 mounted), or packet by packet by a table in every namespace.
    pub vip_translation: Mechanism,
    /// How packets for published ports are led to tasks: by eBPF on the host's links, past its forwarding filters, or by the
    /// host's table. Auto: by eBPF where no filter of others would have had a say, and where such a filter drops all
    /// that it does not know; else by the table.
    pub mesh_forwarding: Mechanism,
}

/// What the swarm scope needs to know about this node.
#[derive(Debug, Clone)]
pub struct SwarmConfig {
    /// Seeds the order of backends, so that nodes do not all send their first connection to the same one.
    pub node_id: NodeId,
    /// This host's address for overlay traffic.
    pub data_path_addr: IpAddr,
    /// The file with this node's private WireGuard keys. Its directory must exist.
    pub tunnel_keys: PathBuf,
    /// The age at which a WireGuard key is rotated.
    pub tunnel_key_age: Duration,
}

impl Default for SwarmConfig {
    fn default() -> Self {
        Self {
            node_id: NodeId::from_random(0),
            data_path_addr: Ipv4Addr::LOCALHOST.into(),
            tunnel_keys: PathBuf::new(),
            tunnel_key_age: super::limits::TUNNEL_KEY_AGE,
        }
    }
}

/// Whether a network or endpoint belongs to the swarm or to this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum NetworkScope {
    /// Overlay networks, the routing mesh, the gateway bridge and the endpoints of tasks. Removed when the node leaves.
    #[default]
    Swarm,
    /// The default bridge, user-defined local networks and the endpoints of standalone containers.
    Local,
}

/// What of the kernel leads packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mechanism {
    /// eBPF where this kernel and host can, else nftables.
    #[default]
    Auto,
    /// Programs in the kernel; the start fails where that can't be.
    Ebpf,
    /// Rules.
    Nftables,
}

/// A mechanism that there is not.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' leads no packets: give auto, ebpf or nftables")]
pub struct UnknownMechanism(String);

impl FromStr for Mechanism {
    type Err = UnknownMechanism;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "auto" => Ok(Self::Auto),
            "ebpf" => Ok(Self::Ebpf),
            "nftables" => Ok(Self::Nftables),
            other => Err(UnknownMechanism(other.chars().take(64).collect())),
        }
    }
}

impl NetworkConfig {
    /// The defaults for an exec root.
    #[must_use]
    pub fn new(exec_root: PathBuf) -> Self {
        Self {
            bridges: BridgeSettings::default(),
            exec_root,
            keep_client_addresses: None,
            verify_period: super::limits::VERIFY_PERIOD,
            port_rest: super::limits::PORT_REST,
            spare_namespaces: super::limits::SPARE_NAMESPACES,
            vip_translation: Mechanism::default(),
            mesh_forwarding: Mechanism::default(),
        }
    }

    /// Where a scope keeps its state files, namespace mounts and pinned eBPF objects.
    pub(crate) fn directory(&self, scope: NetworkScope) -> PathBuf {
        match scope {
            NetworkScope::Swarm => self.exec_root.clone(),
            NetworkScope::Local => self.exec_root.join("local"),
        }
    }

    /// The tag in the names of a scope's kernel objects.
    pub(crate) fn tag(&self, scope: NetworkScope) -> Tag {
        Tag::of_path(&self.directory(scope))
    }
}

/// The first letters of links' names: what they are.
const LINK_KINDS: [&str; 6] = ["sb", "sl", "so", "sx", "sv", "sw"];

/// The last letter of the name of a container's link: which of its interfaces that is.
pub(super) const POSITIONS: &[u8; super::limits::ATTACHMENTS_MAX] =
    b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Whose link this is; `None`: none of shoald's.
#[must_use]
pub fn tag_of_link(name: &str) -> Option<Tag> {
    let rest = LINK_KINDS.iter().find_map(|kind| name.strip_prefix(kind))?;
    let digits = rest.get(..6).filter(|digits| digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')))?;
    u32::from_str_radix(digits, 16).ok().map(Tag)
}

/// Six hexadecimal digits, made from the exec-root's path, in the name of every kernel object of one daemon.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag(u32);

impl Tag {
    /// The tag of a daemon whose exec-root is `path`. The same path gives the same tag in every build.
    #[must_use]
    pub fn of_path(path: &Path) -> Self {
        Self((stable_hash(path.as_os_str().as_encoded_bytes()) & 0xff_ffff) as u32)
    }

    /// 24 bits.
    pub(super) fn number(self) -> u32 {
        self.0
    }

    /// The bridge for local egress.
    pub(super) fn local_bridge(self) -> String {
        format!("sb{self}")
    }

    /// The bridge of a local network, by a number that no other of this daemon has.
    pub(super) fn user_bridge(self, number: u32) -> String {
        format!("sl{self}-{:x}", number & 0xf_ffff)
    }

    /// The bridge of an overlay network.
    pub(super) fn overlay_bridge(self, vni: u32) -> String {
        format!("so{self}-{vni:x}")
    }

    /// The VXLAN device of an overlay network.
    pub(super) fn vxlan(self, vni: u32) -> String {
        format!("sx{self}-{vni:x}")
    }

    /// The device of the tunnel that encrypted networks go through.
    pub(super) fn tunnel(self) -> String {
        format!("sw{self}")
    }

    /// The host's end of a container's interface, by a number that no living endpoint of this daemon has.
    pub(super) fn endpoint_link(self, number: u32, position: usize) -> String {
        format!("sv{self}{:06x}{}", number & 0xff_ffff, char::from(POSITIONS[position]))
    }

    /// The number in the name of a container's link.
    pub(super) fn endpoint_number(self, link: &str) -> Option<u32> {
        u32::from_str_radix(link.strip_prefix(&format!("sv{self}"))?.get(..6)?, 16).ok()
    }

    /// The group of links that are to be deleted.
    pub(super) fn retired_group(self) -> u32 {
        0x5a00_0000 | self.0
    }

    /// Whether a link carries this daemon's tag.
    pub(super) fn owns_link(self, name: &str) -> bool {
        tag_of_link(name) == Some(self)
    }

    /// The private nftables table.
    pub(super) fn table(self) -> String {
        format!("shoal-{self}")
    }

    /// Metric of this daemon's routes to overlay subnets, so that two daemons' routes to one subnet can stand side by
    /// side: 1 to 65,536.
    pub(super) fn route_metric(self) -> u32 {
        (self.0 & 0xffff) + 1
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:06x}", self.0)
    }
}

impl fmt::Debug for Tag {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

/// FNV-1a: kernel objects outlive the daemon, so their names may not change with the standard library's hasher.
pub(super) fn stable_hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_and_tell_daemons_apart() {
        let (one, other) = (Tag::of_path(Path::new("/run/shoal")), Tag::of_path(Path::new("/run/shoal2")));
        assert_ne!(one, other);
        for name in [
            one.local_bridge(),
            one.overlay_bridge(0xff_ffff),
            one.vxlan(0xff_ffff),
            one.tunnel(),
            one.user_bridge(u32::MAX),
            one.endpoint_link(u32::MAX, 9),
        ] {
            assert!(name.len() <= 15, "{name}");
            assert_eq!(one.endpoint_number(&name).is_some(), name.starts_with("sv"));
            assert!(one.owns_link(&name) && !other.owns_link(&name), "{name}");
        }
    }

    #[test]
    fn tag_is_the_same_in_every_build() {
        assert_eq!(Tag::of_path(Path::new("/run/shoal")).to_string(), "bbfc01");
    }
}
