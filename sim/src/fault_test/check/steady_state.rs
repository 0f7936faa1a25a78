//! Steady-state checks: no task violates its constraints, no task history is too long, and every service has exactly
//! the virtual IPs that it needs.

use std::collections::BTreeMap;

use shoal_manager_core::store::Slot;
use shoal_proto::model::{Availability, EndpointMode, NetworkId, Service, Task, TaskState};

use super::allocations::CommittedState;
use super::constraints::satisfies_all;

/// Describes the first discrepancy, if any.
pub(super) fn check(committed: &CommittedState) -> Option<String> {
    let tasks = || committed.tasks.values().map(AsRef::as_ref);
    tasks()
        .find_map(|task| check_constraints(committed, task))
        .or_else(|| {
            committed
                .services
                .values()
                .find_map(|service| check_virtual_ips(committed, service))
        })
        .or_else(|| check_history_length(committed, tasks()))
}

fn check_constraints(committed: &CommittedState, task: &Task) -> Option<String> {
    let node = committed.nodes.get(&task.node?)?;
    let service = committed.services.get(&task.service)?;
    let runs = task.status.state == TaskState::Running && task.desired == TaskState::Running;
    let fits = satisfies_all(&service.spec.task.placement.constraints, node);
    let may_stay = node.spec.availability != Availability::Active;
    if !runs || fits || may_stay {
        return None;
    }
    Some(format!(
        "task {} of {} does not fit {}",
        task.id, task.service_name, node.description.hostname
    ))
}

/// Checks that a service in VIP mode has a virtual IP on each of its existing networks, and that one in DNS round-robin
/// mode has none.
fn check_virtual_ips(committed: &CommittedState, service: &Service) -> Option<String> {
    let requested = service
        .spec
        .task
        .networks
        .iter()
        .filter_map(|attachment| attachment.target.parse::<NetworkId>().ok());
    let is_vip_mode = service.spec.endpoint.mode == EndpointMode::Vip;
    let mut wanted: Vec<NetworkId> = requested
        .filter(|id| is_vip_mode && committed.networks.contains_key(id))
        .collect();
    let mut held: Vec<NetworkId> = service.endpoint.virtual_ips.iter().map(|held| held.network).collect();
    held.retain(|id| committed.networks.contains_key(id));
    wanted.sort();
    held.sort();
    (wanted != held).then(|| {
        format!(
            "service {} has addresses on {held:?}, expected {wanted:?}",
            service.spec.name
        )
    })
}

fn check_history_length<'a>(committed: &CommittedState, tasks: impl Iterator<Item = &'a Task>) -> Option<String> {
    let retention_limit = committed.cluster.as_ref()?.spec.task_history_retention_limit;
    // A negative limit keeps all tasks.
    let retention_limit = u64::try_from(retention_limit).ok();
    let mut slots: BTreeMap<_, Vec<&Task>> = BTreeMap::new();
    for task in tasks.filter(|task| task.job_iteration.is_none()) {
        slots.entry((task.service, Slot::of(task))).or_default().push(task);
    }
    for tasks in slots.into_values() {
        let Some(first) = tasks.first() else { continue };
        let service = committed.services.get(&first.service).map(AsRef::as_ref);
        let Some(limit) = tasks_kept_per_slot(service, retention_limit) else {
            continue;
        };
        let count = tasks.len() as u64;
        let finished = tasks
            .iter()
            .filter(|task| task.desired > TaskState::Complete && task.status.state.is_terminal());
        if count > limit && finished.count() > 1 {
            return Some(format!(
                "{count} tasks are kept in slot {} of {}, but the limit is {limit}",
                first.slot, first.service_name
            ));
        }
    }
    None
}

/// Returns how many tasks a slot of the service may keep, or `None` if there is no limit.
fn tasks_kept_per_slot(service: Option<&Service>, retention_limit: Option<u64>) -> Option<u64> {
    let max_attempts = service.map_or(0, |service| service.spec.task.restart.max_attempts);
    // Restart attempts are kept, and so is the newest task whatever the limit.
    let history = if max_attempts > 0 {
        max_attempts + 1
    } else {
        retention_limit?.max(1)
    };
    let kept_for_update = if service.is_some_and(Service::is_updating) {
        2
    } else {
        0
    };
    Some(history + kept_for_update)
}
