//! Plans for what carries this host's own networks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_proto::model::Cidr;

use super::network::apart_plan;
use super::{NetworkPlan, Step, bridge_plan};
use crate::{LocalMedium, LocalNetwork, LocalSubnet, NetworkScope};

/// A local network, all names and numbers chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlacedLocal {
    /// The wish.
    pub(crate) wish: LocalNetwork,
    /// Its bridge, or the interface of the host's that is shared.
    pub(crate) bridge: String,
    /// Largest packet of containers, bytes.
    pub(crate) mtu: u32,
    /// The shared interface is a VLAN that was made for it.
    #[serde(default)]
    pub(crate) made_vlan: bool,
    /// Follows from the directory that the state file is in.
    #[serde(skip)]
    pub(crate) scope: NetworkScope,
}

/// Makes what carries it, or what of that is missing.
pub(crate) fn local_plan(local: &PlacedLocal, present: &BTreeSet<String>) -> NetworkPlan {
    let own = |part: LocalSubnet| Cidr { address: part.gateway, prefix: part.subnet.prefix };
    match &local.wish.medium {
        LocalMedium::Bridge => {
            let beside = local.wish.subnet_in(false).filter(|_| local.wish.subnet.address.is_ipv4());
            let first = Cidr { address: local.wish.gateway, prefix: local.wish.subnet.prefix };
            bridge_plan(&local.bridge, (first, beside.map(own)), local.mtu, present)
        }
        LocalMedium::Apart => apart_plan(&local.bridge, (local.wish.gateway, local.mtu), present),
        LocalMedium::Shared(link) => match link.vlan().filter(|_| local.made_vlan && !present.contains(&link.parent)) {
            Some((below, number)) => {
                let (name, below) = (link.parent.clone(), below.to_owned());
                NetworkPlan::on_host([Step::Vlan { name: name.clone(), below, number }, Step::LinkUp { name }])
            }
            None => NetworkPlan::default(),
        },
    }
}

/// Removes it; its address and routes go with it. An interface of the host's stays.
pub(crate) fn local_removal(local: &PlacedLocal) -> NetworkPlan {
    let is_ours = local.made_vlan || !matches!(local.wish.medium, LocalMedium::Shared(_));
    NetworkPlan::on_host(is_ours.then(|| Step::LinkRemoved { name: local.bridge.clone() }))
}
