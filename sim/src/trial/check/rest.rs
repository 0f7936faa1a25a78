//! What a swarm at rest has no more: tasks that do not fit their nodes, histories that are too long, addresses that nobody
//! wants, or that are wanted and not there.

use std::collections::BTreeMap;

use shoal_manager_core::store::Slot;
use shoal_proto::model::{Availability, EndpointMode, NetworkId, Service, Task, TaskState};

use super::claims::Claims;
use super::constraints::all_hold;

/// The first lack, in words.
pub(super) fn lack(claims: &Claims) -> Option<String> {
    let tasks = || claims.tasks.values().map(AsRef::as_ref);
    tasks()
        .find_map(|task| misfit(claims, task))
        .or_else(|| claims.services.values().find_map(|service| lacks_addresses(claims, service)))
        .or_else(|| long_history(claims, tasks()))
}

fn misfit(claims: &Claims, task: &Task) -> Option<String> {
    let node = claims.nodes.get(&task.node?)?;
    let service = claims.services.get(&task.service)?;
    let runs = task.status.state == TaskState::Running && task.desired == TaskState::Running;
    let fits = all_hold(&service.spec.task.placement.constraints, node);
    let stays = node.spec.availability != Availability::Active;
    let text = || format!("task {} of {} does not fit {}", task.id, task.service_name, node.description.hostname);
    (runs && !fits && !stays).then(text)
}

/// A service has an address of its own on each network that it wishes for and that is there, unless its names lead to tasks.
fn lacks_addresses(claims: &Claims, service: &Service) -> Option<String> {
    let wished = service.spec.task.networks.iter().filter_map(|wish| wish.target.parse::<NetworkId>().ok());
    let has_own = service.spec.endpoint.mode == EndpointMode::Vip;
    let mut wanted: Vec<NetworkId> = wished.filter(|id| has_own && claims.networks.contains_key(id)).collect();
    let mut held: Vec<NetworkId> = service.endpoint.virtual_ips.iter().map(|held| held.network).collect();
    held.retain(|id| claims.networks.contains_key(id));
    wanted.sort_unstable();
    held.sort_unstable();
    (wanted != held).then(|| format!("service {} has addresses on {held:?}, wanted {wanted:?}", service.spec.name))
}

fn long_history<'a>(claims: &Claims, tasks: impl Iterator<Item = &'a Task>) -> Option<String> {
    let limit = claims.cluster.as_ref().map(|cluster| cluster.spec.task_history_retention_limit)?;
    let limit_of = |task: &Task| {
        let attempts = claims.services.get(&task.service).map_or(0, |service| service.spec.task.restart.max_attempts);
        // What is counted is kept, and the newest whatever the limit; an update counts two more.
        let of_update = 2 * u64::from(claims.services.get(&task.service).is_some_and(|service| service.is_updated()));
        usize::try_from(of_update + if attempts > 0 { attempts + 1 } else { u64::try_from(limit).ok()?.max(1) }).ok()
    };
    let mut slots: BTreeMap<_, Vec<&Task>> = BTreeMap::new();
    for task in tasks.filter(|task| task.job_iteration.is_none()) {
        slots.entry((task.service, Slot::of(task))).or_default().push(task);
    }
    let is_over = |task: &&&Task| task.desired > TaskState::Complete && task.status.state.is_terminal();
    slots.into_values().find_map(|tasks| {
        let (first, count) = (tasks.first()?, tasks.len());
        let limit = limit_of(first)?;
        let text =
            || format!("{count} tasks are kept in slot {} of {}, and not {limit}", first.slot, first.service_name);
        (count > limit && tasks.iter().filter(is_over).count() > 1).then(text)
    })
}
