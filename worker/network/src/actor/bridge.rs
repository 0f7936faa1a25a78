//! The bridge that each scope has: the default bridge in the local scope, and the gateway bridge in the swarm scope.
//!
//! This module chooses the bridge's MTU and allocates its containers' addresses. `bridge_address` chooses the subnet.
//!
//! An IPv6 address on the bridge is not allocated separately: it ends in the four bytes of the IPv4 address
//! (`with_tail_of`).

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_proto::model::Cidr;

use super::host_links::{underlay_link, underlay_mtu};
use crate::executor::{Executor, ipv6_available};
use crate::limits::{DEFAULT_UNDERLAY_MTU, IPV6_MTU};
use crate::plan::{Interface, InterfaceRole, NetworkPlan, bridge_plan};
use crate::subnet::{BRIDGE_IPV6, LOCAL_BRIDGE_IPV6, next_in_range};
use crate::{Attachment, BridgeSettings, InterfaceOptions, NetworkConfig, NetworkError, NetworkScope};

/// The default bridge or the gateway bridge.
#[derive(Debug, Clone)]
pub(super) struct LocalBridge {
    pub(super) name: String,
    pub(super) subnet: Cidr,
    /// The host's address on the bridge.
    pub(super) gateway: Cidr,
    /// `None` if the host has no IPv6, or the MTU is too low for it.
    pub(super) gateway_ipv6: Option<Cidr>,
    pub(super) mtu: u32,
    /// The search for a free address continues after this one, so that addresses are reused as late as possible.
    last_allocated: Option<IpAddr>,
}

impl LocalBridge {
    /// Chooses the MTU and the IPv6 address of a scope's bridge. It does not create the bridge.
    pub(super) fn new(
        config: &NetworkConfig,
        scope: NetworkScope,
        gateway: Cidr,
        data_path_addr: IpAddr,
        executor: &mut Executor,
    ) -> Result<Self, NetworkError> {
        let mtu = match scope {
            NetworkScope::Local => config.bridges.mtu.unwrap_or(DEFAULT_UNDERLAY_MTU),
            NetworkScope::Swarm => gateway_bridge_mtu(data_path_addr, executor)?,
        };
        let ipv6_subnet = match scope {
            NetworkScope::Local => LOCAL_BRIDGE_IPV6,
            NetworkScope::Swarm => BRIDGE_IPV6,
        };
        let gateway_ipv6 = if ipv6_available() && mtu >= IPV6_MTU {
            ipv6_subnet.with_tail_of(gateway.address)
        } else {
            None
        };
        Ok(Self {
            name: config.tag(scope).local_bridge(),
            subnet: gateway.network(),
            gateway,
            gateway_ipv6,
            mtu,
            last_allocated: None,
        })
    }

    /// Returns the IPv4 subnet and, if the bridge has one, the IPv6 subnet.
    pub(super) fn subnets(&self) -> impl Iterator<Item = Cidr> {
        let ipv6_subnet = self.gateway_ipv6.map(|gateway| gateway.network());
        std::iter::once(self.subnet).chain(ipv6_subnet)
    }

    /// Returns the plan that creates and configures the bridge. `present` names the links that exist.
    pub(super) fn plan(&self, present: &BTreeSet<String>) -> NetworkPlan {
        bridge_plan(&self.name, self.gateway, self.gateway_ipv6, self.mtu, present)
    }

    /// Builds a container's interface on the bridge. Unless the attachment has an address, it gets one that is not in
    /// `taken`.
    pub(super) fn new_interface(
        &mut self,
        attachment: &Attachment,
        link: String,
        taken: BTreeSet<IpAddr>,
        settings: &BridgeSettings,
    ) -> Result<Interface, NetworkError> {
        let address = match attachment.address {
            Some(address) => address,
            None => self.allocate(taken)?,
        };
        Ok(Interface {
            network: attachment.network,
            link,
            bridge: self.name.clone(),
            address,
            ipv6: self
                .gateway_ipv6
                .and_then(|gateway| gateway.with_tail_of(address.address)),
            other_subnets: Vec::new(),
            mtu: self.mtu,
            role: InterfaceRole::Bridge {
                gateway: self.gateway.address,
            },
            options: InterfaceOptions {
                isolated: attachment.options.isolated || !settings.inter_container,
                ..attachment.options.clone()
            },
            detached: false,
        })
    }

    fn allocate(&mut self, mut taken: BTreeSet<IpAddr>) -> Result<Cidr, NetworkError> {
        taken.insert(self.gateway.address);
        let address = next_in_range(self.subnet, None, &taken, self.last_allocated)
            .ok_or(NetworkError::AddressesExhausted(self.subnet))?;
        self.last_allocated = Some(address);
        Ok(Cidr {
            address,
            prefix: self.subnet.prefix,
        })
    }
}

/// The gateway bridge has the MTU of the interface with the data path address.
fn gateway_bridge_mtu(address: IpAddr, executor: &mut Executor) -> Result<u32, NetworkError> {
    let underlay = underlay_link(executor, address)?;
    if underlay.is_none() {
        tracing::warn!(%address, "no interface has the data path address; overlay traffic leaves by the route to each host");
    }
    Ok(underlay_mtu(underlay.as_ref()))
}
