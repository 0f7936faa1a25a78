//! Daemon settings for the bridges on this host: their subnets, and which traffic they let through.

use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::model::Cidr;

/// The daemon's bridge settings, with the meaning that dockerd gives them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeSettings {
    /// `--default-address-pool`: where the subnets of local bridges come from. IPv4 has built-in pools if none is given.
    pub address_pools: Vec<AddressPool>,
    /// Cleared by `--bridge none`. Containers then get no interface for the `bridge` network.
    pub has_default_network: bool,
    /// `--bip`: the default bridge's own IPv4 address and prefix length.
    pub bridge_address: Option<Cidr>,
    /// `--ip`: the host address of ports that are published on the default bridge without an address.
    pub default_host_ip: Option<IpAddr>,
    /// `--mtu`: the default bridge's MTU in bytes.
    pub mtu: Option<u32>,
    /// `--icc`: whether containers on the default bridge can reach each other.
    pub inter_container: bool,
    /// `--ip-forward`: whether Shoal may enable IP forwarding on the host.
    pub enable_forwarding: bool,
    /// Cleared by `--ip-forward-no-drop`. If Shoal enabled forwarding, drop forwarded packets that neither enter nor
    /// leave through one of its interfaces.
    pub drop_foreign_forwarding: bool,
}

impl Default for BridgeSettings {
    fn default() -> Self {
        Self {
            address_pools: Vec::new(),
            has_default_network: true,
            bridge_address: None,
            default_host_ip: None,
            mtu: None,
            inter_container: true,
            enable_forwarding: true,
            drop_foreign_forwarding: true,
        }
    }
}

impl BridgeSettings {
    /// Returns the configured pools of one address family, in order. Without any, IPv4 has dockerd's built-in pools and
    /// IPv6 has none.
    pub fn pools(&self, ipv4: bool) -> Vec<AddressPool> {
        let configured = self
            .address_pools
            .iter()
            .filter(|pool| pool.base.address.is_ipv4() == ipv4);
        let configured: Vec<AddressPool> = configured.copied().collect();
        if ipv4 && configured.is_empty() {
            BUILT_IN_POOLS.to_vec()
        } else {
            configured
        }
    }
}

/// 172.17.0.0/16 to 172.31.0.0/16, then 192.168.0.0/16 in /20 subnets.
const BUILT_IN_POOLS: [AddressPool; 5] = [
    pool(172, 17, 16, 16),
    pool(172, 18, 15, 16),
    pool(172, 20, 14, 16),
    pool(172, 24, 13, 16),
    pool(192, 168, 16, 20),
];

/// Returns the pool `first.second.0.0/prefix`, divided into subnets with the prefix length `size`.
const fn pool(first: u8, second: u8, prefix: u8, size: u8) -> AddressPool {
    AddressPool {
        base: Cidr {
            address: IpAddr::V4(Ipv4Addr::new(first, second, 0, 0)),
            prefix,
        },
        size,
    }
}

/// An address range that is divided into subnets of equal size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressPool {
    /// The whole range, IPv4 or IPv6.
    pub base: Cidr,
    /// The prefix length of each subnet; not shorter than that of `base`.
    pub size: u8,
}
