//! Plans for the devices behind host-local networks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_proto::model::Cidr;

use super::network::detached_bridge_plan;
use super::{NetworkPlan, Route, Step, bridge_plan};
use crate::subnet::halves;
use crate::{LocalMedium, LocalNetwork, LocalSubnet, NetworkScope};

/// A local network with its device name and MTU resolved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalRecord {
    #[serde(rename = "wish")]
    pub(crate) spec: LocalNetwork,
    /// The network's bridge, or its macvlan or ipvlan parent.
    pub(crate) bridge: String,
    /// The containers' MTU in bytes.
    pub(crate) mtu: u32,
    /// Whether the parent is a VLAN interface that Shoal created.
    #[serde(default)]
    #[serde(rename = "made_vlan")]
    pub(crate) created_vlan: bool,
    /// Derived from the directory that contains the state file.
    #[serde(skip)]
    pub(crate) scope: NetworkScope,
}

/// Creates the network's device, or whatever part of it is missing.
pub(crate) fn local_plan(local: &LocalRecord, present: &BTreeSet<String>) -> NetworkPlan {
    let gateway_of = |part: LocalSubnet| Cidr {
        address: part.gateway,
        prefix: part.subnet.prefix,
    };
    match &local.spec.medium {
        // An address with the subnet's prefix length would bring a route with it. See `migrated_routes`.
        LocalMedium::Bridge if local.spec.is_migrated => {
            let ipv6 = local.spec.extra_subnets.first().map(|part| Cidr::host(part.gateway));
            bridge_plan(&local.bridge, Cidr::host(local.spec.gateway), ipv6, local.mtu, present)
        }
        LocalMedium::Bridge => {
            // Only a dual-stack network has a second gateway. On an IPv6-only network, the first one is IPv6.
            let ipv6 = if local.spec.subnet.address.is_ipv4() {
                local.spec.subnet_in(false)
            } else {
                None
            };
            let first_gateway = Cidr {
                address: local.spec.gateway,
                prefix: local.spec.subnet.prefix,
            };
            bridge_plan(&local.bridge, first_gateway, ipv6.map(gateway_of), local.mtu, present)
        }
        LocalMedium::Detached => detached_bridge_plan(&local.bridge, local.spec.gateway, local.mtu, present),
        LocalMedium::Shared(link) => {
            let must_create = local.created_vlan && !present.contains(&link.parent);
            let mut plan = NetworkPlan::default();
            if must_create && let Some((parent, number)) = link.vlan() {
                plan.host(Step::Vlan {
                    name: link.parent.clone(),
                    parent: parent.to_owned(),
                    number,
                });
                plan.host(Step::LinkUp {
                    name: link.parent.clone(),
                });
            }
            plan
        }
    }
}

/// Routes a migrated network's subnets to its bridge while it has containers, and otherwise leaves them to Docker's.
///
/// Each half of a subnet has its own route. These take precedence over Docker's route without replacing it, whichever
/// daemon has started first.
pub(crate) fn migrated_routes(local: &LocalRecord, has_containers: bool) -> NetworkPlan {
    let mut plan = NetworkPlan::default();
    for half in local.spec.subnets().filter_map(|part| halves(part.subnet)).flatten() {
        let route = Route::on_link(half, &local.bridge);
        if has_containers {
            plan.host(Step::Route(route));
        } else {
            plan.host(Step::RouteRemoved(route));
        }
    }
    plan
}

/// Deletes the network's device along with its addresses and routes. A pre-existing host interface is kept.
pub(crate) fn local_removal(local: &LocalRecord) -> NetworkPlan {
    let is_ours = local.created_vlan || !matches!(local.spec.medium, LocalMedium::Shared(_));
    let mut plan = NetworkPlan::default();
    if is_ours {
        plan.host(Step::LinkRemoved {
            name: local.bridge.clone(),
        });
    }
    plan
}
