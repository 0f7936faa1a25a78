//! Allocates addresses for standalone containers that attach to swarm networks.

use shoal_proto::model::{AttachmentAllocation, AttachmentSpec, NetworkDriver};

use super::AllocatorCursor;
use super::pool::Pools;
use crate::plan::{Plan, Step};
use crate::store::Tables;

/// Allocates an address to each attachment that lacks one, or records why that failed.
#[must_use]
pub fn decide_attachments(tables: &Tables, cursor: &mut AllocatorCursor) -> Plan {
    let mut plan = Plan::default();
    let mut pools = Pools::new(tables);
    for node in tables.nodes_with_pending_attachments() {
        for (id, attachment) in node.attachments.iter() {
            if attachment.address().is_some() {
                continue;
            }
            let allocation =
                allocate(tables, &attachment.spec, &mut pools, cursor).unwrap_or_else(AttachmentAllocation::Rejected);
            if allocation != attachment.allocation {
                plan.push(Step::AllocateAttachment {
                    node: node.id,
                    attachment: *id,
                    allocation,
                });
            }
        }
    }
    plan
}

fn allocate(
    tables: &Tables,
    request: &AttachmentSpec,
    pools: &mut Pools<'_>,
    cursor: &mut AllocatorCursor,
) -> Result<AttachmentAllocation, String> {
    let Some(network) = tables.network(request.network) else {
        return Err(format!("network {} not found", request.network));
    };
    let spec = &network.spec;
    if spec.driver != NetworkDriver::Overlay || spec.ingress || !spec.attachable {
        let name = &spec.name;
        return Err(format!(
            "network {name} not manually attachable: create it with --attachable"
        ));
    }
    let address = match request.address {
        Some(address) => pools.claim(network, address)?,
        None => pools
            .take(network.id, cursor)
            .ok_or_else(|| pools.exhaustion_message(network))?,
    };
    Ok(AttachmentAllocation::Allocated(address))
}
