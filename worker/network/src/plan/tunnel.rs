//! Plans for the WireGuard tunnel's device, and the addresses and ports that the tunnel uses.

use std::net::{IpAddr, Ipv6Addr};

use shoal_proto::model::{Cidr, NodeId};

use super::{NetworkPlan, Route, Step};
use crate::limits::{TUNNEL_OVERHEAD_V4, TUNNEL_OVERHEAD_V6};
use crate::wireguard::DEVICE_MAC;

/// The configuration of the WireGuard tunnel's device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TunnelDevice {
    /// The interface name.
    pub(crate) device: String,
    /// This host's address in the tunnel.
    pub(crate) address: Ipv6Addr,
    /// In bytes.
    pub(crate) mtu: u32,
    /// The metric of the route to the other hosts.
    pub(crate) metric: u32,
}

impl TunnelDevice {
    /// The prefix of all tunnel addresses: a unique local prefix (RFC 4193), randomly generated once for Shoal.
    pub(crate) const PREFIX: Cidr = Cidr {
        address: IpAddr::V6(Ipv6Addr::new(0xfd53, 0x9b1c, 0x74e2, 0, 0, 0, 0, 0)),
        prefix: 48,
    };

    /// Returns a node's tunnel address: the prefix followed by the last 80 bits of its random ID. No allocation is
    /// needed.
    pub(crate) fn address_of(node: NodeId) -> Ipv6Addr {
        let IpAddr::V6(prefix) = Self::PREFIX.address else {
            return Ipv6Addr::UNSPECIFIED;
        };
        Ipv6Addr::from(u128::from(prefix) | (node.bits() & ((1 << 80) - 1)))
    }

    /// Returns the number of bytes that the tunnel adds to each packet.
    pub(crate) fn overhead(underlay: IpAddr) -> u32 {
        if underlay.is_ipv4() {
            TUNNEL_OVERHEAD_V4
        } else {
            TUNNEL_OVERHEAD_V6
        }
    }

    /// Returns the WireGuard UDP port, one above the unencrypted VXLAN port.
    pub(crate) fn port(data_path_port: u16) -> u16 {
        data_path_port.saturating_add(1)
    }

    /// Returns the VXLAN port of encrypted networks inside the tunnel. It is a separate port so that packets for it on
    /// any other device can be dropped.
    pub(crate) fn inner_port(data_path_port: u16) -> u16 {
        data_path_port.saturating_sub(1)
    }

    /// Returns the UDP port for checksum probes between the hosts' addresses on the ingress network.
    pub(crate) fn checksum_probe_port(data_path_port: u16) -> u16 {
        data_path_port.saturating_sub(2)
    }

    /// Returns the fallback VXLAN port, for hosts between which the standard one is blocked. It is below the others
    /// because the next port above them, 4791 by default, is reserved by NICs for RoCE.
    pub(crate) fn fallback_port(data_path_port: u16) -> u16 {
        data_path_port.saturating_sub(3)
    }

    /// Returns the ports on which a host accepts unauthenticated VXLAN frames.
    pub(crate) fn unencrypted_ports(data_path_port: u16) -> [u16; 2] {
        [data_path_port, Self::fallback_port(data_path_port)]
    }
}

/// Configures and brings up the device that the tunnel engine has created.
pub(crate) fn tunnel_plan(config: &TunnelDevice) -> NetworkPlan {
    let TunnelDevice {
        device,
        address,
        mtu,
        metric,
    } = config;
    let setting = |name: &str, value| Step::Setting {
        path: format!("ipv6/conf/{device}/{name}"),
        value,
    };
    let host_address = Cidr {
        address: IpAddr::V6(*address),
        prefix: 128,
    };
    let route = Route {
        metric: Some(*metric),
        ..Route::on_link(TunnelDevice::PREFIX, device)
    };
    NetworkPlan::on_host([
        setting("disable_ipv6", "0"),
        setting("accept_ra", "0"),
        // Generate no link-local address.
        setting("addr_gen_mode", "1"),
        Step::TunnelUp {
            name: device.clone(),
            mac: DEVICE_MAC,
            mtu: *mtu,
        },
        Step::Address {
            link: device.clone(),
            address: host_address,
        },
        Step::Route(route),
    ])
}

/// Deletes the device along with its addresses and routes.
pub(crate) fn tunnel_removal(device: &str) -> NetworkPlan {
    NetworkPlan::on_host([Step::LinkRemoved {
        name: device.to_owned(),
    }])
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    #[test]
    fn every_node_has_a_distinct_address() {
        let one = TunnelDevice::address_of(NodeId::from_random(0x1234_5678_9abc_def0_1122_3344_5566_7788));
        assert_eq!(one.to_string(), "fd53:9b1c:74e2:def0:1122:3344:5566:7788");
        assert_ne!(
            one,
            TunnelDevice::address_of(NodeId::from_random(0x1234_5678_9abc_def0_1122_3344_5566_7789))
        );
        assert!(TunnelDevice::PREFIX.contains(IpAddr::V6(one)));
    }
}
