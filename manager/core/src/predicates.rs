//! Predicates on tasks, services and nodes that the layers above the store share.
//!
//! A *leased* task may run only while its node holds a lease from the leader, so it is known to have stopped when the
//! lease expires. A task has *shared data* if a task on another node can write to the same data, as on a network share.
//!
//! A node is *disconnected* while its daemon is away but its containers may still run. After a *grace period* it is
//! down. Task states compare in the order of a task's life, so `state < Assigned` means "not assigned yet".

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Availability, Condition, LoggedError, Mount, MountKind, Node, NodeId, NodeState, PublishMode, ROUTE,
    RestartCondition, Service, ServiceMode, ServiceSpec, Task, TaskReason, TaskSpec, TaskState, Timestamp, UpdateOrder,
    UpdateState, Version, VolumeStorage,
};
use shoal_syntax::label::MAINTENANCE;

use crate::constraint::satisfies_all;
use crate::labels::network_options::is_encrypted;
use crate::limits::{BLOCKED_TASKS_MAX, RESTART_DELAY, STOP_GRACE};
use crate::store::Tables;
use crate::store::mounts::namespace_owners;

/// Returns whether the task is desired to run, now or later.
pub(crate) fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Complete
}

/// Returns whether the task completed, failed or was rejected, rather than being shut down.
pub(crate) fn exited_on_its_own(task: &Task) -> bool {
    matches!(
        task.status.state,
        TaskState::Complete | TaskState::Failed | TaskState::Rejected
    )
}

/// Returns whether the task failed, was rejected, or exited with 0 although it is meant to keep running.
pub(crate) fn has_failed(task: &Task) -> bool {
    let may_complete = task.job_iteration.is_some() || task.spec.restart.condition != RestartCondition::Any;
    let has_succeeded = task.status.state == TaskState::Complete && may_complete;
    exited_on_its_own(task) && !has_succeeded
}

/// Returns the name of a service that `shoal.depends-on` needs to run, but that does not exist.
pub(crate) fn missing_dependency(tables: &Tables, service: &Service) -> Option<String> {
    let mut declared = service.spec.dependencies().ok()?.into_iter();
    let (name, _) = declared
        .find(|(name, condition)| *condition != Condition::Completed && tables.service_named(name).is_none())?;
    Some(name)
}

/// Returns whether the task is running, and has been for at least `period`.
pub(crate) fn has_run_for(task: &Task, period: Duration, now: Timestamp) -> bool {
    task.status.state == TaskState::Running && now.since(task.status.timestamp) >= period
}

/// Returns whether the task shares the namespaces of another task, their owner, and was shut down. The worker shuts
/// such a task down when the owner stops.
pub(crate) fn stopped_with_owner(task: &Task) -> bool {
    task.status.state == TaskState::Shutdown && namespace_owners(&task.spec).next().is_some()
}

/// Returns whether the node is down or has been removed.
pub(crate) fn is_down_or_removed(tables: &Tables, node: NodeId) -> bool {
    tables
        .node(node)
        .is_none_or(|node| node.status.state == NodeState::Down)
}

/// The status message of a working node that a dry run has marked as down in its copy of the store.
pub(crate) const ASSUMED_LOST: &str = "assumed to be lost";

/// Returns whether the node is down only in a dry run. Messages must not ask the user to repair such a node.
pub(crate) fn is_assumed_lost(node: &Node) -> bool {
    node.status.state == NodeState::Down && node.status.message == ASSUMED_LOST
}

/// Returns whether the node's daemon is away and its grace period is running.
pub(crate) fn is_disconnected(tables: &Tables, node: NodeId) -> bool {
    tables
        .node(node)
        .is_some_and(|node| node.status.state == NodeState::Disconnected)
}

/// Returns whether the task's node is down or removed, or is disconnected and the task gets no grace period.
pub(crate) fn is_lost(tables: &Tables, task: &Task) -> bool {
    let Some(node) = task.node else { return false };
    match tables.node(node).map(|node| node.status.state) {
        None | Some(NodeState::Down) => true,
        Some(NodeState::Disconnected) => !gets_grace(tables, task),
        Some(NodeState::Ready | NodeState::Unknown) => false,
    }
}

/// Returns whether the node's tunnel for encrypted networks outlives its daemon.
pub(crate) fn keeps_tunnel(node: &Node) -> bool {
    node.description.format_version >= FormatVersion::V15
}

/// Returns whether a task is kept, instead of being replaced, while its node's daemon is away.
///
/// It is kept if it still works without the daemon, or if a replacement would do harm. A task with a lease is never
/// kept, because only the daemon renews leases. A task that has not finished starting needs the daemon too, and so does
/// one on an encrypted network if the node's tunnel stops with its daemon.
fn gets_grace(tables: &Tables, task: &Task) -> bool {
    let has_tunnel = task
        .node
        .and_then(|node| tables.node(node))
        .is_some_and(|node| keeps_tunnel(node));
    let mut networks = task
        .attachments
        .iter()
        .filter_map(|attachment| tables.network(attachment.network));
    let is_connected = has_tunnel || !networks.any(|network| is_encrypted(&network.spec));
    let works = task.status.effective_state() == TaskState::Running && is_connected;
    // A job's task, or one with shared data, may be running even if that has not been reported. A replacement would
    // repeat its work or write to the same data.
    let must_not_overlap = task.job_iteration.is_some() || may_share_data(&task.spec);
    // A Compose container that runs but is not ready has files that a replacement on another node would lack.
    let has_files = task.compose_container().is_some() && task.status.runs_unready();
    !task.is_leased() && (works || must_not_overlap || has_files)
}

/// Returns whether tasks must leave the node because it is down, removed or drained.
pub(crate) fn must_evacuate(tables: &Tables, node: NodeId) -> bool {
    is_down_or_removed(tables, node)
        || tables
            .node(node)
            .is_some_and(|node| node.spec.availability == Availability::Drain)
}

/// Returns whether the task is on a node that tasks must leave. A drain does not displace a task that a move holds.
pub(crate) fn is_on_evacuated_node(tables: &Tables, task: &Task) -> bool {
    is_lost(tables, task)
        || task
            .node
            .is_some_and(|node| must_evacuate(tables, node) && tables.move_holding(task).is_none())
}

/// Returns whether nothing needs to wait for the task to stop: it is terminal, was never assigned, or its node has gone
/// away. If the host is known to be up, a task with shared data is still awaited.
pub(crate) fn is_stopped(tables: &Tables, task: &Task) -> bool {
    if task.status.state.is_terminal() || task.status.state < TaskState::Assigned {
        return true;
    }
    let Some(node_id) = task.node else { return false };
    let Some(node) = tables.node(node_id) else { return true };
    let is_host_still_up = node.status.state == NodeState::Disconnected || node.status.is_shutting_down();
    if is_host_still_up {
        !may_share_data(&task.spec)
    } else {
        node.status.state == NodeState::Down
    }
}

/// Returns whether the task has been asked to stop and has not exited yet.
pub(crate) fn is_stopping(tables: &Tables, task: &Task) -> bool {
    !is_live(task) && !is_stopped(tables, task)
}

/// Returns `Ok` if the task is known to have stopped, either from its worker's report or because its lease has expired.
///
/// `Err(Some(time))` means that it may run until `time`. `Err(None)` means that it may run until its worker reports
/// otherwise.
pub(crate) fn confirm_stopped(tables: &Tables, task: &Task, now: Timestamp) -> Result<(), Option<Timestamp>> {
    if task.status.state.is_terminal() || task.status.state < TaskState::Assigned {
        return Ok(());
    }
    // Admission rejects the removal of a node that may still be running an at-most-one task.
    let Some(node) = task.node.and_then(|node| tables.node(node)) else {
        return Ok(());
    };
    match node.status.state {
        // The node still renews its lease.
        NodeState::Down if node.status.is_shutting_down() => Err(None),
        NodeState::Down if !task.is_leased() => Ok(()),
        NodeState::Down | NodeState::Disconnected if task.is_leased() => {
            if now >= node.status.leased_until {
                Ok(())
            } else {
                Err(Some(node.status.leased_until))
            }
        }
        _ => Err(None),
    }
}

/// Returns the initial desired state of a new task. An at-most-one task goes no further than `Ready`; `restart` starts
/// it once no other task can be running.
pub(crate) fn initial_desired_state(service: &Service, desired: TaskState) -> TaskState {
    if service.spec.is_at_most_one() || awaits_client(service) {
        desired.min(TaskState::Ready)
    } else {
        desired
    }
}

/// Returns whether a global service should have a task on the node.
pub(crate) fn is_eligible(service: &Service, node: &Node) -> bool {
    node.status.state != NodeState::Down && would_be_eligible(service, node)
}

/// Like `is_eligible`, but ignores whether the node is down.
pub(crate) fn would_be_eligible(service: &Service, node: &Node) -> bool {
    node.spec.availability != Availability::Drain && satisfies_all(&service.spec.task.placement.constraints, node)
}

/// Returns whether the node is about to reboot, or is rebooting. It gets no new tasks, its tasks without local data
/// migrate, and the others wait for it.
pub(crate) fn is_in_maintenance(node: &Node) -> bool {
    node.spec.labels.get(MAINTENANCE).is_some_and(|value| value == "true")
}

/// Returns whether tasks wait for their data on this node, whatever their labels say, because it is in maintenance and
/// will return. That does not apply if the node is also drained.
pub(crate) fn is_awaited(node: &Node) -> bool {
    node.spec.availability != Availability::Drain && is_in_maintenance(node)
}

/// Returns whether the node is active, and neither down, disconnected nor in maintenance.
pub(crate) fn accepts_tasks(node: &Node) -> bool {
    node.spec.availability == Availability::Active
        && !matches!(node.status.state, NodeState::Down | NodeState::Disconnected)
        && !is_in_maintenance(node)
}

/// Compares two specs, by pointer first.
pub(crate) fn same_spec(one: &Arc<TaskSpec>, other: &Arc<TaskSpec>) -> bool {
    Arc::ptr_eq(one, other) || one == other
}

/// Returns whether the task matches the spec that its slot should run, so that an update need not replace it.
pub(crate) fn is_current(tables: &Tables, service: &Service, task: &Task) -> bool {
    let matches_spec = |spec: &Arc<TaskSpec>| {
        let (slot_spec, _version) = service.slot_spec(task.slot);
        **spec == slot_spec.task
    };
    is_current_by(matches_spec, tables, service, task)
}

/// Like `is_current`, but `matches_spec` compares a task spec with the service's. Callers use it to avoid a full
/// comparison for each task.
pub(crate) fn is_current_by(
    matches_spec: impl Fn(&Arc<TaskSpec>) -> bool,
    tables: &Tables,
    service: &Service,
    task: &Task,
) -> bool {
    // In a group, a task may run under a lease that another member's labels require. `reconcile::homes` replaces the
    // task when that need ends, so it does not count as outdated here.
    let may_have_group_lease = || task.is_leased() && service.spec.has_home();
    let has_right_lease = task.is_leased() == service.spec.is_leased() || may_have_group_lease();
    if task.is_at_most_one() != service.spec.is_at_most_one() || !has_right_lease {
        // Whether a task runs under a lease is fixed for its lifetime.
        return false;
    }
    let (spec, version) = service.slot_spec(task.slot);
    if task.spec_version == version {
        return true;
    }
    let desired_spec = &spec.task;
    let host_ports = spec.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Host);
    if !host_ports.eq(task.host_ports.iter()) {
        return false;
    }
    // The routing mesh reaches tasks by their ingress address, so a newly published service needs new tasks.
    let ingress = tables.ingress().map(|network| network.id);
    let is_on_ingress = task
        .attachments
        .iter()
        .any(|attachment| Some(attachment.network) == ingress);
    if needs_ingress(service) && !is_on_ingress && task.status.state != TaskState::New {
        return false;
    }
    if matches_spec(&task.spec) {
        return true;
    }
    differs_only_harmlessly(tables, task, desired_spec)
}

/// Returns whether the task's spec equals `desired_spec`, apart from differences that are no reason to replace it.
fn differs_only_harmlessly(tables: &Tables, task: &Task, desired_spec: &TaskSpec) -> bool {
    let mut adjusted = (*task.spec).clone();
    // New registry credentials do not matter to a task that already has its image.
    let has_image = (TaskState::Ready..=TaskState::Running).contains(&task.status.state);
    if has_image && task.desired <= TaskState::Running {
        adjusted
            .container
            .pull_credentials
            .clone_from(&desired_spec.container.pull_credentials);
    }
    // A placement change matters only if the task's node no longer satisfies it.
    let node = task.node.and_then(|node| tables.node(node));
    if node.is_some_and(|node| satisfies_all(&desired_spec.placement.constraints, node)) {
        adjusted.placement.clone_from(&desired_spec.placement);
    }
    // A client that resubmits the output of an inspect sets the defaults explicitly.
    if adjusted.restart.delay.is_none() && desired_spec.restart.delay == Some(RESTART_DELAY) {
        adjusted.restart.delay = desired_spec.restart.delay;
    }
    if adjusted.container.stop_grace_period.is_none() && desired_spec.container.stop_grace_period == Some(STOP_GRACE) {
        adjusted.container.stop_grace_period = desired_spec.container.stop_grace_period;
    }
    adjusted == *desired_spec
}

/// Returns whether so many of the service's tasks lack a node or an address that no more should be created.
pub(crate) fn is_stuck(tables: &Tables, service: &Service) -> bool {
    let is_blocked =
        |task: &Task| task.service == service.id && !task.status.error.is_empty() && is_current(tables, service, task);
    let mut blocked = tables
        .new_tasks()
        .chain(tables.unassigned_tasks())
        .filter(|task| is_blocked(task));
    // `nth` finds an item only if there are at least `BLOCKED_TASKS_MAX`. Small services skip the costlier search.
    let is_large = tables.service_tasks(service.id).nth(BLOCKED_TASKS_MAX - 1).is_some();
    is_large && blocked.nth(BLOCKED_TASKS_MAX - 1).is_some()
}

/// Returns whether the service publishes a port through the routing mesh, or has a route.
#[must_use]
pub(crate) fn needs_ingress(service: &Service) -> bool {
    service
        .spec
        .endpoint
        .ports
        .iter()
        .any(|port| port.mode == PublishMode::Ingress)
        || service.spec.labels.contains_key(ROUTE)
}

/// Returns whether two tasks may briefly run in the same slot.
pub(crate) fn may_overlap(service: &Service, spec: &TaskSpec) -> bool {
    let is_replicated = matches!(service.spec.mode, ServiceMode::Replicated { .. });
    is_replicated && !service.spec.is_leased() && !has_shared_data(spec)
}

/// Returns whether a running task may be moved by starting its replacement first. A bind mount may be a network share
/// that both tasks would write to, so a task with a writable bind mount qualifies only if its service's update order is
/// start-first too.
pub(crate) fn may_start_first(service: &Service, spec: &TaskSpec) -> bool {
    may_overlap(service, spec) && (service.spec.update.order == UpdateOrder::StartFirst || !writes_bind_mount(spec))
}

/// Returns whether SIGKILL or SIGTERM has ended the task's program.
pub(crate) fn was_killed(task: &Task) -> bool {
    task.status.exit.is_some_and(|exit| matches!(exit.code, 137 | 143))
}

/// Returns the known error with which the task has failed. The log of a task that someone has killed explains nothing.
pub(crate) fn last_logged_error(task: &Task) -> Option<LoggedError> {
    if was_killed(task) && !task.status.has_failed_health_check() {
        return None;
    }
    let error = task.status.exit?.logged_error?;
    (error != LoggedError::Unknown).then_some(error)
}

/// Returns whether the task waits for another PostgreSQL server on its node to stop using their data.
pub(crate) fn waits_for_other_server(task: &Task) -> bool {
    task.status.reason() == Some(TaskReason::DataInUse)
}

fn may_share_data(spec: &TaskSpec) -> bool {
    has_shared_data(spec) || writes_bind_mount(spec)
}

fn writes_bind_mount(spec: &TaskSpec) -> bool {
    spec.container
        .mounts
        .iter()
        .any(|mount| matches!(mount.kind, MountKind::Bind { .. }) && !mount.read_only)
}

fn has_shared_data(spec: &TaskSpec) -> bool {
    spec.container.mounts.iter().any(is_shared)
}

/// Returns whether tasks on two hosts may write to the same data through this volume.
pub(crate) fn is_shared(mount: &Mount) -> bool {
    let MountKind::Volume { options, .. } = &mount.kind else {
        return mount.is_cluster();
    };
    let is_in_data_root = matches!(options.driver.as_str(), "" | "local")
        && VolumeStorage::from_options(&options.driver_options) == VolumeStorage::DataRoot;
    !mount.read_only && !is_in_data_root
}

/// Returns whether this is a one-off job whose client has yet to attach to the container.
pub(crate) fn awaits_client(service: &Service) -> bool {
    service.is_held && service.spec.is_one_off()
}

/// Returns the state of the service's latest update or rollback, if it has had one.
pub(crate) fn update_state(service: &Service) -> Option<UpdateState> {
    service.update_status.as_ref().map(|status| status.state)
}

/// Returns the spec that a new canary would be compared with, and its version. If an update is paused, the current spec
/// has failed, so the previous one is used.
pub(crate) fn baseline(service: &Service) -> (&ServiceSpec, Version) {
    let is_paused = update_state(service) == Some(UpdateState::Paused);
    match (&service.previous_spec, service.previous_spec_version) {
        (Some(spec), Some(version)) if is_paused => (spec, version),
        _ => service.stable_spec(),
    }
}

/// Returns the words of the environment and the command that may be host names.
pub(crate) fn host_words(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let container = &spec.task.container;
    // A database's user and name, as in `POSTGRES_USER=app`, are often those of its client.
    let is_account = |entry: &str| {
        ["_USER=", "_DB=", "_DATABASE=", "_PASSWORD="]
            .into_iter()
            .any(|key| entry.contains(key))
    };
    let env = container.env.iter().filter(move |entry| !is_account(entry));
    env.chain(&container.command)
        .chain(&container.args)
        .flat_map(|text| text.split(['=', '/', ':', '@', ',', ';', ' ']))
}
