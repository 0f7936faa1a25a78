//! Turns the state in a backup into that of a held restore.
//!
//! The old nodes are removed at once. If they still run, they can then neither join this swarm nor get its traffic,
//! and the new hosts may have their names.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use shoal_proto::model::{
    Activity, LostData, LostDataState, NodeDescription, NodeId, OldNode, RecoveryMode, RestartCondition, RestoreHold,
    RunEnd, RunOutcome, Service, ServiceSpec, SwarmRecovery, Task, TaskState, TaskStatus, Tree,
};
use shoal_syntax::label::{self, CREATED_WITH, SNAPSHOT_SKIP};

use crate::constraint::Constraint;
use crate::labels::backups::bind_source;
use crate::predicates::is_live;
use crate::routes;
use crate::store::mounts::{data_paths, file_paths, overlap, paths_read_at_home, volume_name};
use crate::store::{ObjectKey, PendingState, Tables};
use crate::volumes::backed_up::{BackedUpSlot, is_linked};
use crate::volumes::groups::host_name;
use crate::volumes::slot_set::members;
use crate::volumes::{lost_origins, lost_placement, records};

/// Holds all services, and removes all nodes. Call it before the new node is stored.
pub(crate) fn hold_services(pending: &mut PendingState, hold: &RestoreHold) {
    let old = pending.tables().clone();
    let lasting = old.services().filter(|service| !service.spec.is_one_off());
    let mut recovery = SwarmRecovery {
        mode: if hold.is_drill {
            RecoveryMode::Drill
        } else {
            RecoveryMode::Paused
        },
        began_at: pending.now(),
        until: hold.until.map_or(pending.now(), |until| until.min(pending.now())),
        has_new_nodes: false,
        old_nodes: old_nodes(&old),
        data: lost_data(&old),
        held: lasting.map(|service| service.spec.name.clone()).collect(),
    };
    lost_origins::record(&old, &mut recovery);
    lost_origins::keep_earlier(&old, &mut recovery);
    pending.change_cluster(|cluster| {
        cluster.recovery = Some(Box::new(recovery));
        cluster
            .spec
            .labels
            .insert(CREATED_WITH.to_owned(), hold.hosts.join(","));
    });
    end_tasks(pending, &old);
    skip_earlier_runs(pending, &old);
    for record in old.backup_records() {
        pending.change(record.id, |record| {
            record.standby = None;
            record.next_standby = None;
            record.switch = None;
            record.jobs.clear();
            record.outcomes.remove(&Activity::Restore);
        });
    }
    for key in obsolete_objects(&old) {
        pending.remove(key);
    }
}

/// Returns the objects that mean nothing without the old hosts and their clients.
fn obsolete_objects(old: &Tables) -> Vec<ObjectKey> {
    let one_offs = old.services().filter(|service| service.spec.is_one_off());
    let mut keys: Vec<ObjectKey> = one_offs.map(|job| ObjectKey::Service(job.id)).collect();
    // The records of removed services stay, so that those still wait for their data if they are deployed again.
    let unused = old
        .volume_records()
        .filter(|record| !record.is_current || record.user.is_none());
    keys.extend(unused.map(|record| ObjectKey::VolumeRecord(record.id)));
    keys.extend(old.moves().map(|object| ObjectKey::Move(object.id)));
    keys.extend(old.maintenance_runs().map(|run| ObjectKey::MaintenanceRun(run.id)));
    keys.extend(old.nodes().map(|node| ObjectKey::Node(node.id)));
    keys
}

/// Leaves the tasks as a stopped service has them. They show which slots to fill, and which commands have completed.
fn end_tasks(pending: &mut PendingState, old: &Tables) {
    for task in old.tasks() {
        let has_ended = task.status.state.is_terminal();
        if task.job_iteration.is_some() {
            let is_one_off = old.service(task.service).is_some_and(|job| job.spec.is_one_off());
            // As after the loss of a node, a task that may have run is repeated only if its restart policy allows that.
            let may_have_run = !has_ended && task.status.state >= TaskState::Assigned;
            if !is_one_off && may_have_run && task.spec.restart.condition == RestartCondition::None {
                let status = TaskStatus {
                    error: "it was running when the old swarm was backed up: check its result before you repeat it"
                        .to_owned(),
                    ..TaskStatus::new(TaskState::Failed, "started", pending.now())
                };
                pending.change(task.id, |task| task.status = status);
            } else if is_one_off || !has_ended {
                pending.remove(ObjectKey::Task(task.id));
            }
            continue;
        }
        let mut ended = Task::clone(task);
        if is_live(task) {
            ended.desired = TaskState::Shutdown;
        }
        if !has_ended {
            ended.status = TaskStatus::new(
                TaskState::Shutdown,
                "the swarm was recovered on new hosts",
                pending.now(),
            );
        }
        pending.put(ended);
    }
}

/// Keeps scheduled jobs from repeating a run that the old swarm may have made after its state was backed up. A run that
/// was in progress counts as failed, so that the user is told of it.
fn skip_earlier_runs(pending: &mut PendingState, old: &Tables) {
    let now = pending.now();
    for job in old.services().filter(|service| service.cron_state.is_some()) {
        pending.change(job.id, |job| {
            let Some(state) = &mut job.cron_state else { return };
            state.processed_until = now;
            state.run_requested = false;
            for run in &mut state.runs {
                run.end.get_or_insert(RunEnd {
                    at: now,
                    outcome: RunOutcome::Failed,
                });
            }
        });
    }
}

fn old_nodes(old: &Tables) -> Vec<OldNode> {
    let proxy = routes::settings(old);
    let of_services = old
        .services()
        .flat_map(|service| &service.spec.task.placement.constraints);
    let texts: BTreeSet<&String> = of_services.chain(&proxy.nodes).collect();
    let constraints: Vec<Constraint<'_>> = texts
        .into_iter()
        .filter_map(|text| Constraint::parse(text).ok())
        .collect();
    let mut nodes = Vec::new();
    for node in old.nodes() {
        let mut labels = node.spec.labels.clone();
        labels.retain(|key, _| label::find(key).is_none());
        let met = constraints.iter().filter(|constraint| constraint.matches_node(node));
        nodes.push(OldNode {
            id: node.id,
            hostname: node.description.hostname.clone(),
            was_manager: node.manager.is_some(),
            labels,
            constraints: met.map(ToString::to_string).collect(),
            successor: None,
            service_slots: BTreeMap::new(),
        });
    }
    nodes.sort_by(|one, other| one.hostname.cmp(&other.hostname));
    nodes
}

/// Lists the volumes that services mount, and the host paths that they write, read at their homes or back up.
fn lost_data(old: &Tables) -> Vec<LostData> {
    let mut found: BTreeMap<(String, NodeId), LostData> = BTreeMap::new();
    let mut add = |name: &str, node: NodeId, service: &str, slot: u64| {
        if was_refused(old, service, slot, node, name) {
            return;
        }
        let data = found
            .entry((name.to_owned(), node))
            .or_insert_with(|| missing(old, name, node));
        // A record may have the name in another case.
        data.users.extend(
            old.service_named(service)
                .map(|stored| (stored.spec.name.clone(), slot)),
        );
        for member in members(old, service) {
            if !was_refused(old, &member, 1, node, name) {
                data.users.insert((member, 1));
            }
        }
    };
    for record in records::all(old) {
        if let Some(user) = &record.user
            && record.is_current
            && records::is_in_use(old, &record)
        {
            add(&record.name, record.node, &user.service_name, user.slot);
        }
    }
    for home in old.homes() {
        let Some(service) = old.service_named(&home.service) else {
            continue;
        };
        for path in needed_paths(&service.spec) {
            if path.contains("{{") {
                for (_, _, expanded) in last_locations(old, service, path) {
                    add(&expanded, home.node, &home.service, 1);
                }
            } else {
                add(path, home.node, &home.service, 1);
            }
        }
    }
    for record in old.backup_records() {
        let Some(node) = record.home else { continue };
        for tree in BackedUpSlot::new(old, record).trees_on(node) {
            if let Tree::Directory { path, .. } = tree {
                add(&path, node, &record.service, record.slot);
            }
        }
    }
    let mut lost: Vec<LostData> = found.into_values().collect();
    for service in old.services() {
        if !service.spec.is_one_off() && !service.spec.has_home() {
            add_paths_without_home(old, service, &mut lost);
        }
    }
    lost
}

/// Returns whether an earlier recovery kept the slot from a volume or path in its spec. It has no data there.
fn was_refused(old: &Tables, service: &str, slot: u64, node: NodeId, location: &str) -> bool {
    let Some(service) = old.service_named(service) else {
        return false;
    };
    if let Some(node) = old.node(node) {
        return lost_placement::is_kept_from(old, service, slot, node, location);
    }
    // On the nodes that it replaced, that recovery has already listed the paths of the services that it still holds.
    let Some(previous) = old.recovery() else { return false };
    let was_replaced = previous.old_nodes.iter().any(|replaced| replaced.id == node);
    let mut own = previous.data.iter().filter(|data| data.is_used_by(&service.spec.name));
    let is_unlisted_path = location.starts_with('/') && !own.any(|data| overlap(&data.name, location));
    was_replaced && is_unlisted_path && old.is_held_by_recovery(&service.spec)
}

fn missing(old: &Tables, name: &str, node: NodeId) -> LostData {
    LostData {
        name: name.to_owned(),
        node,
        hostname: host_name(old, node),
        users: BTreeSet::new(),
        state: LostDataState::Missing,
        target: None,
        error: String::new(),
    }
}

/// Adds the host paths that a service without a home has written. If it mounts a part of a path that is listed already,
/// even read-only, it becomes a user of that path.
fn add_paths_without_home(old: &Tables, service: &Service, lost: &mut Vec<LostData>) {
    let needed = needed_paths(&service.spec);
    for mount in file_paths(&service.spec.task) {
        for (node, slot, path) in last_locations(old, service, mount.source) {
            if was_refused(old, &service.spec.name, slot, node, &path) {
                continue;
            }
            let user = (service.spec.name.clone(), slot);
            // A path behind a link is no part of the directory that has the link.
            let is_outside = old.backup_records().any(|record| is_linked(record, &path));
            let containing = lost.iter_mut().find(|data| {
                let is_same_copy = data.node == node || (slot > 0 && data.users.contains(&user));
                let is_part = data.name == path || (!is_outside && Path::new(&path).starts_with(&data.name));
                is_same_copy && is_part
            });
            if let Some(data) = containing {
                data.users.insert(user);
            } else if needed.contains(&mount.source) {
                let mut data = missing(old, &path, node);
                data.users.insert(user);
                lost.push(data);
            }
        }
    }
}

/// Returns the node, the slot and the expanded path with which each slot of the service has last mounted `source`.
fn last_locations(old: &Tables, service: &Service, source: &str) -> Vec<(NodeId, u64, String)> {
    let mut locations = Vec::new();
    for (_, tasks) in old.service_slots(service.id) {
        if let Some(task) = tasks.iter().rfind(|task| task.node.is_some())
            && let Some(node) = task.node
        {
            locations.push((node, task.slot, volume_name(task, &NodeDescription::default(), source)));
        }
    }
    // A sleeping service has no tasks.
    if service.is_asleep()
        && let Some(scale) = &service.scale
        && let Some(node) = scale.last_node
    {
        locations.push((node, scale.last_slot.unwrap_or(1), source.to_owned()));
    }
    // The data of a removed node was lost before, unless an earlier recovery still waits for it.
    if !old.is_held_by_recovery(&service.spec) {
        locations.retain(|(node, ..)| old.node(*node).is_some());
    }
    locations
}

/// Returns the host paths that hold a service's data, except for those that need no copy.
fn needed_paths(spec: &ServiceSpec) -> Vec<&str> {
    let mut paths: Vec<&str> = data_paths(&spec.task).chain(paths_read_at_home(spec)).collect();
    for listed in label::entries(&spec.labels, SNAPSHOT_SKIP) {
        for skipped in spec
            .task
            .container
            .mounts
            .iter()
            .filter_map(|mount| bind_source(mount, listed))
        {
            paths.retain(|path| *path != skipped.as_str());
        }
    }
    paths
}
