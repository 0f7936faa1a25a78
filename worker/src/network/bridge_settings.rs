//! Daemon settings for the bridges on this host: their subnets, and which traffic they let through.

use std::net::IpAddr;

use shoal_proto::model::Cidr;

/// The daemon's bridge settings, with the meaning that dockerd gives them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeSettings {
    /// `--default-address-pool`: where the subnets of local bridges come from. Empty means the built-in pools.
    pub address_pools: Vec<AddressPool>,
    /// `--bip`: the default bridge's own IPv4 address and prefix length.
    pub bridge_address: Option<Cidr>,
    /// `--ip`: the host address of ports that are published on the default bridge without an address.
    pub default_host_ip: Option<IpAddr>,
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
            bridge_address: None,
            default_host_ip: None,
            inter_container: true,
            enable_forwarding: true,
            drop_foreign_forwarding: true,
        }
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
