//! Creates networks.

use shoal_proto::model::{ControlError, ControlReply, Meta, Network, NetworkId, NetworkSpec, NodeId};

use super::unused_id;
use crate::admission::admit_network;
use crate::labels::network_options::apply_default_encryption;
use crate::random::Random;
use crate::store::PendingState;

pub(crate) fn create_network(
    pending_state: &mut PendingState,
    random: &mut Random,
    mut spec: NetworkSpec,
) -> Result<ControlReply, ControlError> {
    if let Some(cluster) = pending_state.tables().cluster() {
        apply_default_encryption(&mut spec, &cluster.spec);
    }
    let (subnets, vni) = admit_network(pending_state.tables(), &spec, pending_state.index())?;
    let mut subnets = subnets.into_iter();
    let id = unused_id(random, |id: &NetworkId| pending_state.tables().network(*id).is_none());
    let meta = Meta {
        created_at: pending_state.now(),
        ..Meta::default()
    };
    let subnet = subnets.next();
    let extra_subnets = subnets.collect();
    if spec.ingress {
        // Addresses on the previous ingress network are invalid on the new one. Reconciliation releases them, but may
        // not have reached every node yet.
        let stale: Vec<NodeId> = pending_state.tables().addressed_nodes().collect();
        for node in stale {
            pending_state.change(node, |node| node.ingress_address = None);
        }
    }
    pending_state.put(Network {
        id,
        meta,
        spec,
        subnet,
        extra_subnets,
        vni,
    });
    Ok(ControlReply::NetworkCreated { network: id })
}
