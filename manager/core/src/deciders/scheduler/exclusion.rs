//! What one task keeps from another because only one can have it.

use shoal_proto::model::{GenericAmount, PortConfig, Task};

use super::candidate::Candidate;
use super::filter::refusals;
use super::refusal::Refusal;
use super::units::{Cpus, Mebibytes};
use super::volumes::Cause;
use crate::store::{Tables, occupies};

/// What keeps `task` from the node of `holder` and would not once `holder` is gone, when nothing else is in the way there.
pub(crate) fn exclusion(tables: &Tables, task: &Task, holder: &Task) -> Option<String> {
    let node = tables.node(holder.node?)?;
    let load = tables.load(node.id);
    let mut candidate = Candidate::new(tables, node, Some(&load));
    candidate.of_service = tables.active_on(task.service, node.id);
    let holds = |refusal: &Refusal<'_>| match *refusal {
        Refusal::HostPort { protocol, port } => {
            let same = |held: &PortConfig| held.protocol == protocol && held.published_port == port;
            holder.host_ports.iter().any(same)
        }
        Refusal::MaxReplicas { most, has } => has <= most,
        Refusal::Generic { kind, needed, free, .. } => {
            free + holder.generic.get(kind).map_or(0, GenericAmount::count) >= needed
        }
        Refusal::Volume(obstacle) => obstacle.cause == Cause::InUse && tables.task_volumes(holder).next().is_some(),
        _ => false,
    };
    let first = refusals(task, &candidate).next()?;
    refusals(task, &candidate).all(|refusal| holds(&refusal)).then(|| first.detail())
}

/// What `task` lacks on the node of `holder` of that which is reserved by amounts, when it could run there once `holder` is
/// gone. No reason to end `holder` first: there may be more room soon.
pub(crate) fn crowding(tables: &Tables, task: &Task, holder: &Task) -> Option<String> {
    let node = tables.node(holder.node.filter(|_| occupies(holder))?)?;
    let mut load = tables.load(node.id);
    let lacking = refusals(task, &Candidate::new(tables, node, Some(&load))).find_map(|refusal| match refusal {
        Refusal::Cpus { needed, free, .. } => Some(format!("{} CPUs", Cpus(needed - free))),
        Refusal::Memory { needed, free, .. } => {
            let whole = needed - free + (1 << 20) - 1;
            Some(format!("{} of memory", Mebibytes(whole)))
        }
        _ => None,
    })?;
    load.subtract(holder);
    let mut without = Candidate::new(tables, node, Some(&load));
    without.of_service = tables.active_on(task.service, node.id).saturating_sub(1);
    refusals(task, &without).next().is_none().then_some(lacking)
}
