//! Finds what the swarm would lose with a node: its quorum, data, or standalone containers. Does no I/O.
//!
//! Each function returns the errors that tell the user what to do first. The managers keep a [`VolumeRecord`] of each
//! named volume that a task has used. Only the node's own daemon knows its other volumes, and its standalone
//! containers.
//!
//! A *copy* is a volume on one node. It has a record for each slot that has used it, as a *writer* or only as a
//! *reader*. A service with the label `shoal.home=true` has a *home*: a node on which the managers keep it with its
//! data. Such services move together if they share a volume.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::types::{
    BackupStatus, ContainerSummary, FloatingStatus, Forecast, Node, NodeAvailability, NodeState, Service, Task, Volume,
    VolumeRecord,
};
use shoal_client::ssh::quote;
use shoal_client::volume_records::describe as describe_record;
use shoal_console::error::Error;
use shoal_syntax::label::{HOME, ROUTE};
use shoal_values::constraints;

use crate::nodes::{is_reachable_manager, is_task};
use crate::spare::{has_home, has_local_data, writes_to_host};

const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

/// The slot number of a global service's tasks, which never move to another node.
const GLOBAL_SLOT: u64 = 0;

/// The types of local volumes whose data is not on the host's disk.
const TYPES_NOT_ON_DISK: [&str; 4] = ["nfs", "nfs4", "cifs", "tmpfs"];

/// What happens to the local volumes of the node's tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocalVolumes {
    /// They move to other nodes with their tasks.
    Move,
    Stay,
}

/// Returns an error if the node is a manager, and the others have no quorum without it.
pub(super) fn quorum_problem(node: &Node, nodes: &[Node]) -> Option<Error> {
    let is_manager = |node: &Node| node.manager_status.is_some();
    if !is_manager(node) {
        return None;
    }
    let name = &node.description.hostname;
    let others: Vec<&Node> = nodes
        .iter()
        .filter(|other| other.id != node.id && is_manager(other))
        .collect();
    if others.is_empty() {
        let hint = "first promote another node, or end the swarm with `shoal swarm leave --force`";
        return Some(Error::usage(format!("{name} is the last manager"), hint));
    }
    let count = others.len();
    let reachable = others.iter().filter(|other| is_reachable_manager(other)).count();
    let has_majority = reachable * 2 > count;
    if has_majority {
        return None;
    }
    let message = format!("without {name}, only {reachable} of {count} managers are reachable, which is no quorum");
    Some(Error::usage(
        message,
        "first bring back the unreachable managers, or retire them",
    ))
}

/// Names the recorded volumes on the node that no other node has, except for those that will be moved.
pub(super) fn data_problems(
    node: &Node,
    records: &[VolumeRecord],
    services: &[Service],
    volumes: LocalVolumes,
    address: Option<&str>,
) -> Vec<Error> {
    let host = &node.description.hostname;
    let mut problems = Vec::new();
    for record in records {
        if record.node_id != node.id || record.missing {
            continue;
        }
        let name = &record.name;
        let is_reader = !record.written;
        // A reader may use another node's copy instead. `read_only_problems` checks the files of this one.
        if is_reader && has_copy_elsewhere(record, records) {
            continue;
        }
        let reads_movable_copy = is_reader && has_movable_writer(record, records);
        // A reader follows the writer only if a home ties it to the volume. Otherwise it would get an empty one, which
        // is harmless only if it no longer mounts the volume.
        let service_has_home = services
            .iter()
            .any(|service| service.spec.name == record.service && has_home(service));
        let moves_with_writer = reads_movable_copy && (service_has_home || !record.in_use);
        let can_move = is_movable(record) || moves_with_writer;
        let will_move = can_move && volumes == LocalVolumes::Move;
        if will_move {
            continue;
        }
        let hint = if node.status.state != NodeState::Ready {
            let forget = format!("give the data up with `shoal volume forget {name} --node {host}`");
            if record.recovery.is_empty() {
                format!("bring the node back, or {forget}")
            } else {
                format!("bring the node back; {}; or {forget}", record.recovery)
            }
        } else if can_move {
            "move it with --move-volumes or `shoal service move`".to_owned()
        } else if reads_movable_copy {
            format!("give all services that mount it the label {HOME}=true, so that --move-volumes moves them together")
        } else {
            format!(
                "drain the node, save what you need, and {}",
                remove_volume(name, address)
            )
        };
        let message = format!("{host} has the last copy of volume {}", describe_record(record));
        problems.push(Error::usage(message, hint));
    }
    problems
}

/// Returns whether another node of the swarm has a volume with the name of the record's.
fn has_copy_elsewhere(record: &VolumeRecord, records: &[VolumeRecord]) -> bool {
    records
        .iter()
        .any(|other| other.name == record.name && other.node_id != record.node_id && !other.node_removed)
}

/// Returns whether the record's copy has a writer whose move would take it along.
fn has_movable_writer(record: &VolumeRecord, records: &[VolumeRecord]) -> bool {
    records
        .iter()
        .any(|other| other.name == record.name && other.node_id == record.node_id && is_movable(other))
}

/// Names the host's standby copies whose originals are unavailable, unless the user has `abandoned` them.
pub(super) fn standby_problems(host: &str, backups: &[BackupStatus], abandoned: &[String]) -> Vec<Error> {
    let mut problems = Vec::new();
    for status in backups.iter().filter(|status| status.standby_node == host) {
        let slot = &status.subject;
        let has_original = status.node_up && !status.data_missing;
        if !has_original && !abandoned.contains(slot) {
            problems.push(Error::usage(
                format!(
                    "{host} has the standby copy of {slot}, whose data on {} is unavailable",
                    status.node
                ),
                format!(
                    "bring that data back, run `shoal service failover {}`, or add --abandon {slot}",
                    status.service
                ),
            ));
        }
    }
    problems
}

/// Names the images that only this node has, unless the user has `abandoned` them. Each entry is `IMAGE of SERVICE`.
pub(super) fn image_problems(node: &Node, sole_images: &[String], abandoned: &[String]) -> Vec<Error> {
    let mut problems = Vec::new();
    // No other node can fetch an image from a node that is down.
    if node.status.state == NodeState::Down {
        return problems;
    }
    for entry in sole_images {
        let image = entry.split(' ').next().unwrap_or_default();
        if !abandoned.iter().any(|named| named == image) {
            problems.push(Error::usage(
                format!("{} has the last copy of image {entry}", node.description.hostname),
                format!("wait until another node has fetched it, or save it and add --abandon {image}"),
            ));
        }
    }
    problems
}

/// Names the slots that cannot move, because a volume's name is already taken on every node that could run them.
pub(super) fn target_problems(
    node: &Node,
    nodes: &[Node],
    records: &[VolumeRecord],
    services: &[Service],
) -> Vec<Error> {
    let mut slots: BTreeMap<(&String, u64), Vec<&String>> = BTreeMap::new();
    for record in records
        .iter()
        .filter(|record| record.node_id == node.id && is_movable(record))
    {
        slots
            .entry((&record.service, record.slot))
            .or_default()
            .push(&record.name);
    }
    let mut problems = Vec::new();
    for ((name, slot), volumes) in slots {
        let service = services.iter().find(|service| service.spec.name == *name);
        let is_target = |other: &&Node| {
            let is_allowed = service.is_none_or(|service| constraints::allow(&service.spec, other));
            other.id != node.id && takes_tasks(other) && is_allowed
        };
        let namesake_on = |target: &Node| {
            records
                .iter()
                .find(|record| record.node_id == target.id && volumes.contains(&&record.name))
        };
        let mut targets = nodes.iter().filter(is_target);
        let has_free_target = targets.clone().any(|target| namesake_on(target).is_none());
        if !has_free_target && let Some(namesake) = targets.find_map(namesake_on) {
            problems.push(Error::usage(
                format!(
                    "task {name}.{slot} cannot move: every possible node has a volume of the same name, such as {} on {}",
                    namesake.name, namesake.hostname
                ),
                "compare them with `shoal volume ls --swarm`, and remove one that you do not need; or add a node",
            ));
        }
    }
    problems
}

/// Names the services that a move could separate from their volumes. Such a service mounts a volume that another
/// service writes on this node, but has no record yet, so `data_problems` does not see it. It is safe only if it and
/// the writers have a home: a move then keeps the volumes together, on a node that the service accepts.
pub(super) fn separation_problems(node: &Node, records: &[VolumeRecord], services: &[Service]) -> Vec<Error> {
    let mut problems = Vec::new();
    let records_here = records.iter().filter(|record| record.node_id == node.id);
    let volumes_here: BTreeSet<&String> = records_here.map(|record| &record.name).collect();
    for service in services {
        let name = &service.spec.name;
        let Some(container) = &service.spec.task_template.container_spec else {
            continue;
        };
        let is_mounted = |record: &VolumeRecord| container.mounts.iter().any(|mount| mount.source == record.name);
        let writers: BTreeSet<&String> = records
            .iter()
            .filter(|record| record.node_id == node.id && is_movable(record) && is_mounted(record))
            .map(|record| &record.service)
            .collect();
        let has_run = records
            .iter()
            .any(|record| record.service == *name && volumes_here.contains(&record.name));
        let shares_home_with_writers = has_home(service)
            && services
                .iter()
                .filter(|other| writers.contains(&other.spec.name))
                .all(has_home);
        if !writers.is_empty() && !has_run && !shares_home_with_writers {
            problems.push(Error::usage(
                format!("service {name} mounts volumes of other services, and might not be able to follow them"),
                format!("give all of these services the label {HOME}=true, so that --move-volumes moves them together"),
            ));
        }
    }
    problems
}

fn takes_tasks(node: &Node) -> bool {
    node.spec.availability == NodeAvailability::Active && node.status.state != NodeState::Down
}

/// A move takes along the data that a replica currently uses, unless it is on a host's device or directory.
pub(super) fn is_movable(record: &VolumeRecord) -> bool {
    record.current && record.written && record.slot != GLOBAL_SLOT && record.device.is_empty()
}

/// The slots of a replicated job start at 0.
fn is_replica(task: &Task, services: &[Service]) -> bool {
    let service = services.iter().find(|service| service.id == task.service_id);
    task.slot != GLOBAL_SLOT || service.is_some_and(|service| service.spec.mode.replicated_job.is_some())
}

/// Names the host's paths that replicas write to. The managers keep no record of those, and no move copies them.
pub(super) fn bind_problems(node: &Node, tasks: &[Task], services: &[Service]) -> Vec<Error> {
    let host = &node.description.hostname;
    let mut paths = BTreeSet::new();
    for task in tasks.iter().filter(|task| is_replica(task, services)) {
        let Some(container) = &task.spec.container_spec else {
            continue;
        };
        let written = container.mounts.iter().filter(|mount| writes_to_host(mount));
        paths.extend(written.map(|mount| &mount.source));
    }
    let problem = |path| Error::usage(format!("a task keeps data in {path} on {host}"), save_and_drain(host));
    paths.into_iter().map(problem).collect()
}

/// Names the services whose tasks no other node could take. A drain would wait forever for a replica, and would end a
/// global service.
pub(super) fn placement_problems(node: &Node, drain: &Forecast, services: &[Service]) -> Vec<Error> {
    if node.status.state != NodeState::Ready {
        return Vec::new();
    }
    let mut problems = Vec::new();
    let host = &node.description.hostname;
    for forecast in &drain.services {
        let Some(service) = services.iter().find(|service| service.id == forecast.service_id) else {
            continue;
        };
        let has_all_tasks_now = forecast.before >= forecast.wanted;
        let would_wait = has_all_tasks_now && !forecast.waiting.is_empty();
        let would_end = service.spec.mode.global.is_some() && forecast.before > 0 && forecast.after == 0;
        // A task with local data waits for its move, and the other checks cover that data.
        if (would_wait || would_end) && !has_local_data(service) {
            let name = &forecast.name;
            if service.spec.mode.global_job.is_some() {
                let message = format!("the job {name} is still running on {host}");
                problems.push(Error::usage(message, "wait until it completes, or remove it"));
                continue;
            }
            let message = format!("no other node can take the tasks of service {name} from {host}");
            let hint = format!("`shoal plan --drain {host}` shows why; change the service, or remove it");
            problems.push(Error::usage(message, hint));
        }
    }
    problems
}

/// Names the services whose constraints allow only this node. That includes those without a task, such as a cron job.
pub(super) fn constraint_problems(node: &Node, nodes: &[Node], services: &[Service]) -> Vec<Error> {
    let mut problems = Vec::new();
    // The services of a dead node are down anyway, and its replacement may get the same name and labels.
    if node.status.state != NodeState::Ready || nodes.len() < 2 {
        return problems;
    }
    for Service { spec, .. } in services {
        let mut others = nodes.iter().filter(|other| other.id != node.id && takes_tasks(other));
        if constraints::allow(spec, node) && !others.any(|other| constraints::allow(spec, other)) {
            problems.push(Error::usage(
                format!(
                    "service {} can run on no active node but {}",
                    spec.name, node.description.hostname
                ),
                "change its constraints, add an active node that meets them, or remove the service",
            ));
        }
    }
    problems
}

/// Returns an error if the swarm has routes or floating addresses, and only this node serves them.
pub(super) fn proxy_problem(node: &Node, floating: &FloatingStatus, services: &[Service]) -> Option<Error> {
    let is_only_proxy = matches!(floating.serving.as_slice(), [only] if only.id == node.id);
    let mut labels = services.iter().flat_map(|service| service.spec.labels.keys());
    let needs_proxy = !floating.addresses.is_empty() || labels.any(|key| key.starts_with(ROUTE));
    if !is_only_proxy || !needs_proxy {
        return None;
    }
    Some(Error::usage(
        format!(
            "only {} serves the routes and floating addresses",
            node.description.hostname
        ),
        "first select another active node with `shoal swarm update --proxy-nodes CONSTRAINT`",
    ))
}

/// Names the host's containers that belong to no task.
pub(super) fn standalone_problems(host: &str, containers: &[ContainerSummary]) -> Vec<Error> {
    let mut problems = Vec::new();
    for container in containers.iter().filter(|container| !is_task(container)) {
        let name = match container.names.first() {
            Some(name) => name.trim_start_matches('/'),
            None => &container.id,
        };
        let hint = format!("move it with `shoal container move {name} NODE`, or remove it");
        problems.push(Error::usage(
            format!("{host} has the standalone container {name}"),
            hint,
        ));
    }
    problems
}

/// Names the anonymous volumes in which running tasks have data. Their replacements would start with empty ones.
pub(super) fn anonymous_problems(host: &str, containers: &[ContainerSummary], volumes: &[Volume]) -> Vec<Error> {
    let with_data: BTreeSet<&String> = volumes
        .iter()
        .filter(|volume| is_anonymous(volume) && has_data(volume))
        .map(|volume| &volume.name)
        .collect();
    let running_tasks = containers
        .iter()
        .filter(|container| container.state == "running" && is_task(container));
    let mut problems = Vec::new();
    for mount in running_tasks.flat_map(|container| &container.mounts) {
        if with_data.contains(&mount.name) {
            let message = format!(
                "a task keeps {} in the anonymous volume {} on {host}",
                mount.destination, mount.name
            );
            problems.push(Error::usage(message, save_and_drain(host)));
        }
    }
    problems
}

/// Names the named volumes on the host's disk of which the managers have no record.
pub(super) fn unrecorded_problems(
    node: &Node,
    volumes: &[Volume],
    records: &[VolumeRecord],
    address: Option<&str>,
) -> Vec<Error> {
    let host = &node.description.hostname;
    let mut problems = Vec::new();
    for volume in volumes {
        let name = &volume.name;
        let is_recorded = records
            .iter()
            .any(|record| record.node_id == node.id && record.name == *name);
        if is_on_disk(volume) && !is_recorded && !is_anonymous(volume) {
            let hint = format!("save what you need, and {}", remove_volume(name, address));
            problems.push(Error::usage(format!("{host} has the last copy of volume {name}"), hint));
        }
    }
    problems
}

/// Names the volumes that have files although tasks only read them, unless the user has `abandoned` them. Someone may
/// have filled one by hand, so a volume with the same name on another node need not have those files.
pub(super) fn read_only_problems(
    node: &Node,
    volumes: &[Volume],
    records: &[VolumeRecord],
    abandoned: &[String],
) -> Vec<Error> {
    let host = &node.description.hostname;
    let mut problems = Vec::new();
    for volume in volumes.iter().filter(|volume| is_on_disk(volume) && has_data(volume)) {
        let name = &volume.name;
        let own_records: Vec<&VolumeRecord> = records
            .iter()
            .filter(|record| record.node_id == node.id && record.name == *name)
            .collect();
        let is_only_read = !own_records.is_empty() && own_records.iter().all(|record| !record.written);
        if is_only_read && !abandoned.contains(name) {
            problems.push(Error::usage(
                format!("{host} has files in the read-only volume {name}, which other nodes may lack"),
                format!("save what you need, and add --abandon {name}"),
            ));
        }
    }
    problems
}

pub(super) fn has_data(volume: &Volume) -> bool {
    volume.usage_data.as_ref().is_some_and(|usage| usage.size != 0)
}

pub(crate) fn is_anonymous(volume: &Volume) -> bool {
    volume.labels.contains_key(ANONYMOUS_LABEL)
}

pub(super) fn is_on_disk(volume: &Volume) -> bool {
    let kind = volume.options.as_ref().and_then(|options| options.get("type"));
    volume.driver == "local" && kind.is_none_or(|kind| !TYPES_NOT_ON_DISK.contains(&kind.as_str()))
}

/// Says how to remove a volume of the host at `address`. Without `--host`, the command would act on a manager's volume.
fn remove_volume(name: &str, address: Option<&str>) -> String {
    match address {
        Some(address) => format!("run `shoal --host {} volume rm {name}`", quote(address)),
        None => format!("run `shoal volume rm {name}` on it"),
    }
}

/// Returns the fix for a task whose data cannot be moved.
fn save_and_drain(host: &str) -> String {
    format!("save what you need from it, and run `shoal node update --availability drain {host}`")
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::nodes::TASK_LABEL;

    fn node(id: &str, reachability: &str) -> Node {
        let status = json!({"Reachability": reachability});
        from_value(
            json!({"ID": id, "Description": {"Hostname": id}, "Status": {"State": "ready"}, "ManagerStatus": status}),
        )
        .unwrap()
    }

    #[test]
    fn a_volume_needs_a_target_without_one_of_its_name() {
        let nodes = [node("a", "reachable"), node("b", "reachable"), node("c", "reachable")];
        let records: Vec<VolumeRecord> = from_value(json!([
            {"Name": "db", "NodeID": "a", "Slot": 1, "Current": true, "Written": true},
            {"Name": "db", "NodeID": "b"},
        ]))
        .unwrap();
        assert_eq!(target_problems(&nodes[0], &nodes[..2], &records, &[]).len(), 1);
        assert!(target_problems(&nodes[0], &nodes, &records, &[]).is_empty());
    }

    #[test]
    fn the_volumes_of_a_service_that_has_not_run_yet_are_not_separated() {
        let record =
            |name| json!({"Name": name, "Service": name, "NodeID": "a", "Slot": 1, "Current": true, "Written": true});
        let records: Vec<VolumeRecord> = from_value(json!([record("db"), record("photos")])).unwrap();
        let container = json!({"Mounts": [{"Source": "db"}, {"Source": "photos"}]});
        let spec = json!({"Name": "backup", "TaskTemplate": {"ContainerSpec": container}});
        let services: Vec<Service> = from_value(json!([{"Spec": spec}])).unwrap();
        let node = node("a", "reachable");
        assert_eq!(separation_problems(&node, &records, &services).len(), 1);
        let mut services = services;
        services[0].spec.labels.insert(HOME.to_owned(), "true".to_owned());
        services.push(from_value(json!({"Spec": {"Name": "db"}})).unwrap());
        assert_eq!(separation_problems(&node, &records[..1], &services).len(), 1);
        services[1].spec.labels.insert(HOME.to_owned(), "true".to_owned());
        assert!(separation_problems(&node, &records[..1], &services).is_empty());
    }

    #[test]
    fn a_volume_is_removed_on_its_own_host() {
        let hint = remove_volume("db", Some("ssh://ann@a")).replace('\'', "");
        assert_eq!(hint, "run `shoal --host ssh://ann@a volume rm db`");
    }

    #[test]
    fn the_other_managers_must_keep_a_quorum() {
        let nodes = [node("a", "reachable"), node("b", "reachable"), node("c", "unreachable")];
        let problem =
            |index: usize, count| quorum_problem(&nodes[index], &nodes[..count]).map(|problem| problem.to_string());
        assert_eq!(problem(0, 1).unwrap(), "a is the last manager");
        assert_eq!(problem(0, 2), None);
        assert!(problem(0, 3).unwrap().contains("only 1 of 2"));
        assert_eq!(problem(2, 3), None);
    }

    #[test]
    fn a_host_path_that_a_replica_writes_to_is_not_abandoned() {
        let task = |slot: u64, source: &str, is_read_only: bool| {
            let mount = json!({"Type": "bind", "Source": source, "ReadOnly": is_read_only});
            json!({"Slot": slot, "Spec": {"ContainerSpec": {"Mounts": [mount]}}})
        };
        let tasks: Vec<Task> = from_value(json!([
            task(1, "/srv/db", false),
            task(2, "/etc/ssl", true),
            task(3, "/run/docker.sock", false),
            task(0, "/var/log", false),
        ]))
        .unwrap();
        let problems: Vec<String> = bind_problems(&node("a", "reachable"), &tasks, &[])
            .iter()
            .map(Error::to_string)
            .collect();
        assert_eq!(problems, ["a task keeps data in /srv/db on a"]);
        let job = from_value(json!({"Spec": {"Mode": {"ReplicatedJob": {}}}})).unwrap();
        assert!(is_replica(&tasks[3], &[job]));
    }

    #[test]
    fn a_running_task_with_data_in_an_anonymous_volume_is_not_abandoned() {
        let task = |state: &str, volume: &str| json!({"State": state, "Labels": {TASK_LABEL: "1"}, "Mounts": [{"Name": volume, "Destination": "/data"}]});
        let volume = |name, size| json!({"Name": name, "Labels": {ANONYMOUS_LABEL: ""}, "UsageData": {"Size": size}});
        let containers: Vec<ContainerSummary> = from_value(json!([
            task("running", "db"),
            task("running", "empty"),
            task("exited", "old")
        ]))
        .unwrap();
        let volumes: Vec<Volume> = from_value(json!([volume("db", 9), volume("empty", 0), volume("old", 9)])).unwrap();
        let problems: Vec<String> = anonymous_problems("a", &containers, &volumes)
            .iter()
            .map(Error::to_string)
            .collect();
        assert_eq!(problems, ["a task keeps /data in the anonymous volume db on a"]);
    }

    #[test]
    fn a_read_only_volume_with_files_must_be_named() {
        let volume = |name, size| json!({"Name": name, "Driver": "local", "UsageData": {"Size": size}});
        let volumes: Vec<Volume> = from_value(json!([volume("photos", 9), volume("empty", 0)])).unwrap();
        let record = |name| json!({"Name": name, "NodeID": "a"});
        let records: Vec<VolumeRecord> = from_value(json!([record("photos"), record("empty")])).unwrap();
        let node = node("a", "reachable");
        assert_eq!(read_only_problems(&node, &volumes, &records, &[]).len(), 1);
        assert!(read_only_problems(&node, &volumes, &records, &["photos".to_owned()]).is_empty());
    }

    #[test]
    fn the_last_node_of_a_global_service_or_of_the_routes_is_needed() {
        let node = node("a", "reachable");
        let spec = json!({"Mode": {"Global": {}}, "Labels": {ROUTE: "example.com"}});
        let services: Vec<Service> = from_value(json!([{"ID": "s", "Spec": spec}])).unwrap();
        for (after, expected) in [(0, 1), (1, 0)] {
            let drain = json!({"Services": [{"ServiceID": "s", "Before": after + 1, "After": after}]});
            assert_eq!(
                placement_problems(&node, &from_value(drain).unwrap(), &services).len(),
                expected
            );
        }
        let floating = from_value(json!({"Serving": [{"ID": "a"}]})).unwrap();
        assert!(proxy_problem(&node, &floating, &services).is_some());
        assert!(proxy_problem(&node, &floating, &[]).is_none());
    }

    #[test]
    fn a_service_without_tasks_must_be_able_to_run_elsewhere() {
        let nodes = [node("a", "reachable"), node("b", "reachable")];
        let template = json!({"Placement": {"Constraints": ["node.hostname==a"]}});
        let services: Vec<Service> = from_value(json!([{"Spec": {"TaskTemplate": template}}])).unwrap();
        assert_eq!(constraint_problems(&nodes[0], &nodes, &services).len(), 1);
        assert!(constraint_problems(&nodes[1], &nodes, &services).is_empty());
    }

    #[test]
    fn a_reader_holds_back_a_volume_unless_it_is_removed_or_has_a_home() {
        for (is_in_use, home, expected) in [(false, "false", 0), (true, "true", 0), (true, "false", 1)] {
            let records: Vec<VolumeRecord> = from_value(json!([
                {"Name": "db", "NodeID": "a", "Slot": 1, "Current": true, "Written": true},
                {"Name": "db", "NodeID": "a", "Slot": 1, "Service": "reader", "InUse": is_in_use},
            ]))
            .unwrap();
            let reader = from_value(json!({"Spec": {"Name": "reader", "Labels": {HOME: home}}})).unwrap();
            let problems = data_problems(&node("a", "reachable"), &records, &[reader], LocalVolumes::Move, None);
            assert_eq!(problems.len(), expected, "{is_in_use} {home}");
        }
    }

    #[test]
    fn only_data_that_moves_or_exists_elsewhere_may_be_left() {
        let records: Vec<VolumeRecord> = from_value(json!([
            {"Name": "db", "NodeID": "a", "Slot": 1, "Current": true, "Written": true},
            {"Name": "old", "NodeID": "a", "Slot": 1, "Written": true},
            {"Name": "global", "NodeID": "a", "Current": true, "Written": true},
            {"Name": "global", "NodeID": "b", "Current": true, "Written": true},
            {"Name": "disk", "NodeID": "a", "Slot": 1, "Current": true, "Written": true, "Device": "/dev/sdb"},
            {"Name": "read", "NodeID": "a", "Slot": 1},
            {"Name": "read", "NodeID": "b", "Slot": 2},
            {"Name": "lost", "NodeID": "a", "Slot": 1, "Written": true, "Missing": true},
        ]))
        .unwrap();
        let volumes = |local_volumes| {
            let problems = data_problems(&node("a", "reachable"), &records, &[], local_volumes, None);
            problems
                .iter()
                .map(|problem| problem.to_string().rsplit(' ').next().unwrap().to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(volumes(LocalVolumes::Stay), ["db", "old", "global", "disk"]);
        assert_eq!(volumes(LocalVolumes::Move), ["old", "global", "disk"]);
    }

    #[test]
    fn a_standby_copy_is_needed_while_its_original_is_unavailable() {
        for (node_up, data_missing, expected) in [(true, false, 0), (false, false, 1), (true, true, 1)] {
            let backups = [BackupStatus {
                subject: "db.1".to_owned(),
                standby_node: "a".to_owned(),
                node_up,
                data_missing,
                ..BackupStatus::default()
            }];
            assert_eq!(standby_problems("a", &backups, &[]).len(), expected);
            assert!(standby_problems("a", &backups, &["db.1".to_owned()]).is_empty());
            assert!(standby_problems("b", &backups, &[]).is_empty());
        }
    }

    #[test]
    fn the_last_copy_of_an_image_must_be_named() {
        let node = node("a", "reachable");
        let images = ["app:1 of web".to_owned()];
        assert_eq!(image_problems(&node, &images, &[]).len(), 1);
        assert!(image_problems(&node, &images, &["app:1".to_owned()]).is_empty());
    }
}
