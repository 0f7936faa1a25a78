//! The sockets by which hosts probe each other on a network, and what is done about what they find.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use shoal_proto::model::NodeId;

use super::limits::{TUNNEL_OVERHEAD_V4, TUNNEL_OVERHEAD_V6};
use super::plan::TunnelPlace;
use super::{FrameSocket, PathSocket, SpareSocket, SumSocket};

/// Of no use once the network is made anew.
#[derive(Debug)]
pub struct ProbeSockets {
    /// For frames on the network's bridge, past every filter.
    pub frames: FrameSocket,
    /// For packets of any length, in the form of its tunnel.
    pub path: PathSocket,
    /// For datagrams with checksums; `None` where this host has no address of IPv4 on the network, or its port is taken.
    pub sums: Option<SumSocket>,
    /// For TCP at the same place.
    pub streams: Option<std::net::TcpListener>,
    /// For trials of the spare port; `None` where it is taken.
    pub spare: Option<SpareSocket>,
}

/// How packets of networks that are not encrypted get round faults of their way.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Workarounds {
    /// Hosts to which they take the spare port.
    pub detours_to: BTreeSet<IpAddr>,
    /// Hosts from which they may.
    pub detours_from: BTreeSet<IpAddr>,
    /// No checksum is left to the network card.
    pub sums_itself: bool,
}

impl PathSocket {
    /// Has the kernel heed what the path to a node takes, also for what goes there encrypted.
    ///
    /// # Errors
    /// As [`limit`](Self::limit).
    pub fn limit_node(&self, node: NodeId, host: IpAddr, mtu: u16) -> io::Result<()> {
        self.limit(host, mtu)?;
        let overhead = if host.is_ipv4() { TUNNEL_OVERHEAD_V4 } else { TUNNEL_OVERHEAD_V6 };
        self.limit(TunnelPlace::address_of(node).into(), mtu.saturating_sub(overhead as u16))
    }
}
