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
    let stays = node.spec.availability != Availability::Active;
    let text = || {
        format!(
            "task {} of {} does not fit {}",
            task.id, task.service_name, node.description.hostname
        )
    };
    (runs && !fits && !stays).then(text)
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
    let has_own = service.spec.endpoint.mode == EndpointMode::Vip;
    let mut wanted: Vec<NetworkId> = requested
        .filter(|id| has_own && committed.networks.contains_key(id))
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
    let limit = committed
        .cluster
        .as_ref()
        .map(|cluster| cluster.spec.task_history_retention_limit)?;
    let limit_of = |task: &Task| {
        let attempts = committed
            .services
            .get(&task.service)
            .map_or(0, |service| service.spec.task.restart.max_attempts);
        // Restart attempts are kept, and so is the newest task whatever the limit. An update retains two more.
        let of_update = 2 * u64::from(
            committed
                .services
                .get(&task.service)
                .is_some_and(|service| service.is_updating()),
        );
        usize::try_from(
            of_update
                + if attempts > 0 {
                    attempts + 1
                } else {
                    u64::try_from(limit).ok()?.max(1)
                },
        )
        .ok()
    };
    let mut slots: BTreeMap<_, Vec<&Task>> = BTreeMap::new();
    for task in tasks.filter(|task| task.job_iteration.is_none()) {
        slots.entry((task.service, Slot::of(task))).or_default().push(task);
    }
    let is_over = |task: &&&Task| task.desired > TaskState::Complete && task.status.state.is_terminal();
    slots.into_values().find_map(|tasks| {
        let first = tasks.first()?;
        let count = tasks.len();
        let limit = limit_of(first)?;
        let text = || {
            format!(
                "{count} tasks are kept in slot {} of {}, but the limit is {limit}",
                first.slot, first.service_name
            )
        };
        (count > limit && tasks.iter().filter(is_over).count() > 1).then(text)
    })
}
