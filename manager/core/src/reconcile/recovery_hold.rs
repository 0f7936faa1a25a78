//! Decides when a service of a recovered swarm may start. No other reconciler runs for it until then.
//!
//! A service waits for its data and its dependencies. A job may use any database, so it waits for all data, and for
//! the services that have some.
//!
//! Two invariants cover all of a service's mounts, with or without a backup:
//! - It does not start before the listed data that they overlap is back or given up.
//! - It does not start if one could reach data of an old node on which it did not run.

use std::collections::BTreeSet;

use shoal_proto::model::{
    Availability, BackupRecord, Condition, LostData, NodeId, Service, ServiceSpec, SwarmRecovery, TaskState, Timestamp,
};

use super::isolation;
use super::readiness::{Readiness, readiness};
use super::scheduler::evaluate_filters;
use crate::constraint::satisfies_all;
use crate::limits::RECOVERY_POLL;
use crate::names::node_name;
use crate::plan::{Plan, Step};
use crate::predicates::is_live;
use crate::store::Tables;
use crate::store::mounts::namespace_owners;
use crate::volumes::groups::Group;
use crate::volumes::lost_mounts::ServiceMounts;
use crate::volumes::slot_set::members;
use crate::volumes::{lost, lost_placement};

/// Plans the end of the service's hold.
pub(crate) fn decide(tables: &Tables, service: &Service, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let Some(recovery) = tables.recovery() else { return plan };
    if tables.is_drill() && service.spec.mode.is_job() && !service.spec.is_one_off() {
        return plan;
    }
    if obstacle(tables, service).is_some() {
        plan.wake_at(now + RECOVERY_POLL);
        return plan;
    }
    forget_old_nodes(tables, recovery, &service.spec.name, &mut plan);
    let mut recovery = recovery.clone();
    recovery.held.remove(&service.spec.name);
    plan.push(Step::SetRecovery(Box::new(recovery)));
    plan
}

/// Returns why a held service cannot start yet.
pub(crate) fn obstacle(tables: &Tables, service: &Service) -> Option<String> {
    if !tables.recovery()?.has_new_nodes {
        return Some("waiting for the new hosts".to_owned());
    }
    if service.spec.is_one_off() {
        return Some("waiting until its service may start".to_owned());
    }
    let is_job = service.spec.mode.is_job();
    if is_job && tables.is_drill() {
        return Some(NO_JOBS.to_owned());
    }
    if let Some(data) = awaited_data(tables, service) {
        return Some(format!("waiting for the data of {}", data.name));
    }
    if let Some(reason) = collision(tables, service) {
        return Some(reason);
    }
    let mut needed = service.spec.dependencies().unwrap_or_default();
    // A job that others wait for, such as a migration, cannot wait for them.
    if is_job && !is_dependency(tables, &service.spec.name) {
        let names = lost::in_use(tables).flat_map(|data| data.services());
        let users = names.filter_map(|name| tables.service_named(name));
        let servers = users.filter(|user| !user.spec.mode.is_job() && refusal(tables, user).is_none());
        needed.extend(servers.map(|server| (server.spec.name.clone(), Condition::Healthy)));
    }
    first_pending(tables, needed).map(|name| format!("waiting for {name}"))
}

/// Returns why `job`, a one-off task of `parent`, is refused. It cannot wait for the hold to end, because it would keep
/// the mounts that its service must give up.
pub(crate) fn one_off_refusal(tables: &Tables, parent: &str, job: &ServiceSpec) -> Option<String> {
    if let Some(reason) = isolation::refusal(tables, &job.task) {
        return Some(format!("it {reason}"));
    }
    if !tables.is_held_by_recovery(job) {
        return None;
    }
    let service = tables.service_named(parent)?;
    if tables.is_drill() && service.spec.mode.is_job() {
        return Some(NO_JOBS.to_owned());
    }
    let reason = obstacle(tables, service).unwrap_or_else(|| "it is about to start".to_owned());
    Some(format!(
        "the recovery still holds the service ({reason}); try again once it may start"
    ))
}

fn awaited_data<'a>(tables: &'a Tables, service: &'a Service) -> Option<&'a LostData> {
    if service.spec.mode.is_job() {
        return lost::missing(tables).next();
    }
    lost::awaited_by(tables, &service.spec.name).or_else(|| ServiceMounts::new(tables, service)?.awaited())
}

/// Describes a mount of the service that could reach another old node's data.
fn collision(tables: &Tables, service: &Service) -> Option<String> {
    let recovery = tables.recovery()?;
    if !recovery.held.contains(&service.spec.name) {
        return pending_collision(tables, service);
    }
    // The service's node is unknown until its data is back.
    if !recovery.has_new_nodes || awaited_data(tables, service).is_some() {
        return None;
    }
    let (mount, data) = ServiceMounts::new(tables, service)?.collision()?;
    let can_move = !mount.is_tied && tables.nodes().count() > 1;
    let fix = if can_move {
        "constrain the service to another node, change that mount, or remove the service"
    } else {
        "change that mount, or remove the service"
    };
    Some(format!(
        "on {}, its mount of {} would reach {} of {}, where it did not run; {fix}",
        node_name(tables, mount.node),
        mount.source,
        data.name,
        data.hostname
    ))
}

/// Describes the mount for which the scheduler keeps a task of the service pending.
fn pending_collision(tables: &Tables, service: &Service) -> Option<String> {
    let mut tasks = tables.service_tasks(service.id);
    let task = tasks.find(|task| is_live(task) && task.status.state == TaskState::Pending)?;
    if !lost_placement::can_collide(tables, task) {
        return None;
    }
    let results = evaluate_filters(tables, task);
    if results.nodes.iter().any(|result| result.rejection.is_none()) {
        return None;
    }
    for result in &results.nodes {
        let has_one_obstacle = result
            .rejection
            .as_ref()
            .is_some_and(|rejection| rejection.failed_filters == 1);
        if has_one_obstacle && let Some(found) = lost_placement::collision(tables, task, tables.node(result.node)?, &[])
        {
            return Some(format!("{} on {}; {}", found.detail(), result.hostname, found.remedy()));
        }
    }
    None
}

/// Returns why a service cannot run until the user changes it, or one of its dependencies.
pub(crate) fn refusal(tables: &Tables, service: &Service) -> Option<String> {
    if !tables.is_held_by_recovery(&service.spec) {
        return pending_collision(tables, service);
    }
    if let Some(reason) = collision(tables, service) {
        return Some(reason);
    }
    let mut needed = service.spec.dependencies().unwrap_or_default();
    let mut seen = BTreeSet::new();
    while let Some((name, condition)) = needed.pop() {
        let Some(other) = tables.service_named(&name) else {
            continue;
        };
        if is_pending(tables, other, condition) && collision(tables, other).is_some() {
            return Some(format!("it needs {name}, which does not run"));
        }
        if seen.insert(other.id) {
            needed.extend(other.spec.dependencies().unwrap_or_default());
        }
    }
    None
}

fn is_pending(tables: &Tables, service: &Service, condition: Condition) -> bool {
    matches!(readiness(tables, service, condition), Readiness::Pending(_))
        && left_out_of_drill(tables, service).is_none()
}

const NO_JOBS: &str = "a drill runs no jobs";

/// Returns why the service never runs, if the swarm is a drill.
pub(crate) fn left_out_of_drill(tables: &Tables, service: &Service) -> Option<String> {
    if !tables.is_drill() {
        return None;
    }
    if let Some(reason) = refusal_in_drill(tables, service) {
        return Some(reason);
    }
    let mut needed = prerequisites(tables, service);
    let mut seen = BTreeSet::new();
    while let Some(name) = needed.pop() {
        let Some(other) = tables.service_named(&name) else {
            continue;
        };
        if refusal_in_drill(tables, other).is_some() {
            return Some(format!("it needs {name}, which does not run"));
        }
        if seen.insert(other.id) {
            needed.extend(prerequisites(tables, other));
        }
    }
    None
}

/// Returns the services that must run before this one can: the owners of its namespaces, and the dependencies for which
/// its last deployment still waits.
fn prerequisites(tables: &Tables, service: &Service) -> Vec<String> {
    let mut names: Vec<String> = namespace_owners(&service.spec.task).map(str::to_owned).collect();
    if service.is_held {
        for (name, condition) in service.spec.dependencies().unwrap_or_default() {
            let other = tables.service_named(&name);
            if other.is_some_and(|other| readiness(tables, other, condition) != Readiness::Ready) {
                names.push(name);
            }
        }
    }
    names
}

fn refusal_in_drill(tables: &Tables, service: &Service) -> Option<String> {
    if service.spec.mode.is_job() {
        return Some(NO_JOBS.to_owned());
    }
    isolation::refusal(tables, &service.spec.task).map(|reason| format!("it {reason}"))
}

fn is_dependency(tables: &Tables, name: &str) -> bool {
    let mut all = tables
        .services()
        .flat_map(|service| service.spec.dependencies().unwrap_or_default());
    all.any(|(needed, _)| needed == name)
}

/// Returns one of these services, or of their dependencies, that may yet meet its condition. One that has failed for
/// good is not waited for, because its dependents may have run without it in the old swarm too.
fn first_pending(tables: &Tables, mut needed: Vec<(String, Condition)>) -> Option<String> {
    let mut seen = BTreeSet::new();
    while let Some((name, condition)) = needed.pop() {
        let Some(service) = tables.service_named(&name) else {
            continue;
        };
        if is_pending(tables, service, condition) {
            return Some(name);
        }
        if seen.insert(service.id) {
            needed.extend(service.spec.dependencies().unwrap_or_default());
        }
    }
    None
}

/// Drops the records that still tie the service and its group to an old node. Their data is back or was given up.
fn forget_old_nodes(tables: &Tables, recovery: &SwarmRecovery, service: &str, plan: &mut Plan) {
    let is_gone = |node: NodeId| tables.node(node).is_none();
    for data in recovery.data.iter().filter(|data| data.is_used_by(service)) {
        for record in tables.copy_records(data.node, &data.name) {
            plan.push(Step::DeleteVolumeRecord { id: record.id });
        }
    }
    if let Some(steps) = home_with_paths(tables, service) {
        for step in steps {
            plan.push(step);
        }
    } else {
        for member in members(tables, service) {
            if let Some(home) = tables.home_of(&member).filter(|home| is_gone(home.node)) {
                plan.push(Step::DeleteHome { id: home.id });
            }
        }
    }
    for record in tables.service_backup_records(service) {
        if record.home.is_some_and(is_gone) {
            plan.push(Step::SetBackupRecord(Box::new(BackupRecord {
                home: None,
                lost_at: None,
                ..BackupRecord::clone(record)
            })));
        }
    }
}

/// Returns the steps that give a group whose home is gone the node on which the plan has its given-up host paths. Returns
/// `None` if it has none, or cannot run there.
fn home_with_paths(tables: &Tables, service: &str) -> Option<Vec<Step>> {
    if tables.node(tables.home_of(service)?.node).is_some() {
        return None;
    }
    let node = tables.node(lost::node_of_paths(tables, tables.service_named(service)?, 1)?)?;
    let group = Group::of(tables, service)?;
    let mut specs = group.members.iter();
    let can_run = specs.all(|spec| satisfies_all(&spec.task.placement.constraints, node));
    (can_run && node.spec.availability == Availability::Active).then(|| group.set_home(node.id))
}
