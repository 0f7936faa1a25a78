//! The sockets with which hosts probe each other on a network, and the workarounds that the probes can trigger.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use shoal_proto::model::NodeId;

use super::plan::TunnelDevice;
use super::{ChecksumSocket, FallbackSocket, FrameSocket, MacAddress, PathSocket};

/// The probe sockets of one network. They must be reopened if the network is recreated.
#[derive(Debug)]
pub struct ProbeSockets {
    /// Sends frames on the network's bridge, bypassing all firewalls.
    pub frames: FrameSocket,
    /// Sends VXLAN packets of any size.
    pub path: PathSocket,
    /// Sends datagrams with checksums. `None` if this host has no IPv4 address on the network or the port is in use.
    pub checksum: Option<ChecksumSocket>,
    /// Listens for TCP probes on the same address and port.
    pub tcp: Option<std::net::TcpListener>,
    /// Probes the fallback port. `None` if that port is in use or the network is encrypted.
    pub fallback: Option<FallbackSocket>,
}

/// The workarounds that unencrypted networks use for faulty paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fallbacks {
    /// The hosts to which packets are sent on the fallback port.
    pub fallback_port_to: BTreeSet<IpAddr>,
    /// The hosts from which packets are accepted on the fallback port.
    pub fallback_port_from: BTreeSet<IpAddr>,
    /// Computes checksums in software instead of offloading them to the NIC.
    pub software_checksums: bool,
}

impl PathSocket {
    /// Sends a frame to a node, padded so that it takes `length` bytes between the hosts.
    pub fn send_to_node(&self, node: NodeId, to: (IpAddr, MacAddress), frame: &[u8], length: u16) -> io::Result<()> {
        if !self.is_in_tunnel() {
            return self.send(to, frame, length);
        }
        let (host, mac) = to;
        let length = length.saturating_sub(TunnelDevice::overhead(host) as u16);
        self.send((TunnelDevice::address_of(node).into(), mac), frame, length)
    }

    /// Sets the path MTU to a node, for both its underlay address and its WireGuard address.
    pub fn set_node_path_mtu(&self, node: NodeId, host: IpAddr, mtu: u16) -> io::Result<()> {
        self.set_path_mtu(host, mtu)?;
        self.set_path_mtu(
            TunnelDevice::address_of(node).into(),
            mtu.saturating_sub(TunnelDevice::overhead(host) as u16),
        )
    }
}
