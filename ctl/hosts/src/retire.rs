//! `shoal node retire`: drains a node, demotes it, has its host leave the swarm, and removes it.
//!
//! Each step is skipped if it is done, so a second run continues the first.

use std::collections::BTreeSet;

use shoal_api::types::{
    ContainerSummary, DiskUsage, Move, Node, NodeAvailability, NodeRole, NodeState, Reachability, SystemInfo, Task,
    Volume, VolumeRecord,
};
use shoal_client::drain::wait_for_drain;
use shoal_client::nodes::{list_nodes, resolve};
use shoal_client::volume_records::{describe as describe_record, fetch_records};
use shoal_client::{Client, moves};
use shoal_console::error::{Error, Operation};
use shoal_console::screen::Screen;
use shoal_console::streams::note;

use crate::context;
use crate::locate::Locator;
use crate::nodes::{list_tasks, set_node};
use crate::runner::{self, wait_until};
use crate::spare::writes_to_host;
use crate::ssh::{Connection, Ssh};

const ACTION: &str = "retire the node";
const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";
const TASK_LABEL: &str = "com.docker.swarm.task.id";

/// The retirement of one node.
#[derive(Debug)]
pub struct Retirement<'a> {
    ssh: &'a Ssh,
    client: &'a Client,
    locator: Locator,
    node: Node,
    /// All of the swarm's, including that one.
    nodes: Vec<Node>,
    /// The login on its host, with a client of its daemon. `None` if the node is down.
    host: Option<(Connection, Client)>,
    moves_volumes: bool,
}

impl<'a> Retirement<'a> {
    /// Examines the node and its host, and changes nothing. Returns `None` if the swarm has no such node.
    ///
    /// # Errors
    /// Fails with all that the retirement would lose: data, containers or the quorum.
    pub async fn gather(
        ssh: &'a Ssh,
        client: &'a Client,
        name: &str,
        moves_volumes: bool,
        locator: Locator,
    ) -> Result<Option<Self>, Error> {
        let nodes = list_nodes(client).await?;
        let path = format!("/nodes/{}", resolve(client, name).await?);
        let Some(node) = find(client, &path).await? else {
            return Ok(None);
        };
        locator.check(&nodes)?;
        let name = &node.description.hostname;
        let records = fetch_records(client, ACTION).await?;
        let mut problems = Vec::from_iter(quorum_problem(&node, &nodes));
        problems.extend(data_problems(&node, &records, moves_volumes));
        problems.extend(bind_problems(&node, &list_tasks(client, &node).await?));
        let host = match locator.connect(ssh, client, &node).await {
            Ok(host) => Some(host),
            // The host has left in an earlier run, or it is dead.
            Err(error) if node.status.state == NodeState::Down => {
                note(&format!(
                    "WARNING: {name} is down, so its host is not checked or told to leave: {error}"
                ));
                None
            }
            Err(error) => {
                problems.push(error);
                None
            }
        };
        if let Some((_, daemon)) = &host {
            problems.extend(standalone_problems(daemon, &node, &records).await?);
        }
        Error::all(problems)?;
        Ok(Some(Self {
            ssh,
            client,
            locator,
            node,
            nodes,
            host,
            moves_volumes,
        }))
    }

    /// Returns the node's host name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.node.description.hostname
    }

    /// Returns whether the swarm is left with two managers, of which it can lose neither.
    #[must_use]
    pub fn leaves_two_managers(&self) -> bool {
        let is_manager = |node: &&Node| node.spec.role == NodeRole::Manager;
        is_manager(&&self.node)
            && self
                .nodes
                .iter()
                .filter(is_manager)
                .filter(|it| it.id != self.node.id)
                .count()
                == 2
    }

    /// Drains, demotes and removes the node.
    ///
    /// # Errors
    /// Fails at the first step that fails. The same command then continues.
    pub async fn apply(&self) -> Result<(), Error> {
        // The drain and the moves have their own words for Ctrl-C, because they continue without the command.
        drain(self.client, &self.node, self.moves_volumes).await?;
        let steps = async {
            let (_connection, manager) =
                leave_context(&self.locator, self.ssh, self.client, &self.node, &self.nodes).await?;
            self.demote(&manager).await?;
            self.remove(&manager).await
        };
        runner::apply(Operation::Steps, steps).await
    }

    async fn demote(&self, manager: &Client) -> Result<(), Error> {
        set_node(manager, &self.node.id, |spec| spec.role = NodeRole::Worker).await?;
        let path = format!("/nodes/{}", self.node.id);
        let is_demoted = async || {
            if let Some((_, daemon)) = &self.host
                && daemon
                    .get("/info", ACTION)
                    .fetch::<SystemInfo>()
                    .await?
                    .swarm
                    .control_available
            {
                return Ok(false);
            }
            Ok(find(manager, &path)
                .await?
                .is_none_or(|node| node.manager_status.is_none()))
        };
        wait_until(&format!("{} is no longer a manager", self.name()), is_demoted).await
    }

    async fn remove(&self, manager: &Client) -> Result<(), Error> {
        if let Some((_, daemon)) = &self.host {
            daemon.post("/swarm/leave", "leave the swarm").done().await?;
        }
        let path = format!("/nodes/{}", self.node.id);
        let remove = async || {
            manager
                .delete(&path, "remove the node")
                .query("force", "1")
                .done()
                .await
                .map(|()| true)
        };
        wait_until(&format!("{} is removed", self.name()), remove).await
    }
}

async fn find(client: &Client, path: &str) -> Result<Option<Node>, Error> {
    match client.get(path, "inspect the node").fetch().await {
        Err(Error::Api { status: 404, .. }) => Ok(None),
        outcome => outcome.map(Some),
    }
}

async fn drain(client: &Client, node: &Node, move_volumes: bool) -> Result<(), Error> {
    if move_volumes {
        let started: Vec<Move> = client
            .post(format!("/shoal/nodes/{}/move-volumes", node.id), ACTION)
            .fetch()
            .await?;
        moves::print_ids(&started)?;
        moves::note_groups(&started);
        moves::wait(client, started, Screen::new(false)).await?;
    } else {
        set_node(client, &node.id, |spec| spec.availability = NodeAvailability::Drain).await?;
    }
    wait_for_drain(client, node, &node.description.hostname).await?;
    // A move may have been left out, or a task may have arrived since the check.
    Error::all(data_problems(node, &fetch_records(client, ACTION).await?, false))
}

/// Takes the node out of the context. Returns a client of another manager, with the connection that it needs.
async fn leave_context(
    locator: &Locator,
    ssh: &Ssh,
    client: &Client,
    node: &Node,
    nodes: &[Node],
) -> Result<(Option<Connection>, Client), Error> {
    let info: SystemInfo = client.get("/info", ACTION).fetch().await?;
    let retired = locator
        .destination(client, node)
        .ok()
        .map(|destination| context::address(&destination));
    if info.swarm.node_id != node.id {
        context::change_managers(client, |managers| {
            managers.retain(|manager| Some(manager) != retired.as_ref())
        })?;
        return Ok((None, client.clone()));
    }
    let mut failures = Vec::new();
    for other in nodes.iter().filter(|other| other.id != node.id && is_reachable(other)) {
        match locator.connect(ssh, client, other).await {
            Ok((connection, manager)) => {
                let next = context::address(&connection.destination);
                let own = client.endpoint().address();
                let is_saved = context::change_managers(client, |managers| {
                    managers.retain(|manager| manager.to_string() != own && *manager != next);
                    managers.insert(0, next.clone());
                })?;
                if !is_saved {
                    note(&format!(
                        "WARNING: {own} will no longer manage the swarm; use --host {next} from now on"
                    ));
                }
                return Ok((Some(connection), manager));
            }
            Err(error) => failures.push(error),
        }
    }
    Err(Error::Several(failures))
}

fn is_reachable(node: &Node) -> bool {
    node.manager_status
        .as_ref()
        .is_some_and(|status| status.reachability == Reachability::Reachable)
}

fn quorum_problem(node: &Node, nodes: &[Node]) -> Option<Error> {
    node.manager_status.as_ref()?;
    let name = &node.description.hostname;
    let others = || {
        nodes
            .iter()
            .filter(|other| other.id != node.id && other.manager_status.is_some())
    };
    let count = others().count();
    let reachable = others().filter(|other| is_reachable(other)).count();
    if count == 0 {
        let hint = "first promote another node, or end the swarm with `shoal swarm leave --force`";
        return Some(Error::usage(format!("{name} is the last manager"), hint));
    }
    (reachable * 2 <= count).then(|| {
        let message = format!("without {name}, only {reachable} of {count} managers are reachable, which is no quorum");
        Error::usage(message, "first bring back the unreachable managers, or retire them")
    })
}

/// Names the recorded volumes on the node that no other node has, except for those that will be moved.
fn data_problems(node: &Node, records: &[VolumeRecord], will_move: bool) -> Vec<Error> {
    let host = &node.description.hostname;
    let mut problems = Vec::new();
    for record in records
        .iter()
        .filter(|record| record.node_id == node.id && !record.missing)
    {
        let is_copy =
            |other: &VolumeRecord| other.name == record.name && other.node_id != node.id && !other.node_removed;
        let can_move = record.current && record.written && record.slot > 0 && record.device.is_empty();
        if (will_move && can_move) || (!record.written && records.iter().any(is_copy)) {
            continue;
        }
        let hint = if node.status.state != NodeState::Ready {
            format!(
                "bring the node back, or give the data up with `shoal volume forget {} --node {host}`",
                record.name
            )
        } else if can_move {
            "move it with --move-volumes or `shoal service move`".to_owned()
        } else {
            format!(
                "drain the node, save what you need, and run `shoal volume rm {}` on it",
                record.name
            )
        };
        problems.push(Error::usage(
            format!("{host} has the last copy of volume {}", describe_record(record)),
            hint,
        ));
    }
    problems
}

/// Names the host's paths that replicas write to. The managers keep no record of those, and no move copies them.
fn bind_problems(node: &Node, tasks: &[Task]) -> Vec<Error> {
    let host = &node.description.hostname;
    let containers = tasks
        .iter()
        .filter(|task| task.slot > 0)
        .flat_map(|task| &task.spec.container_spec);
    let mounts = containers
        .flat_map(|container| &container.mounts)
        .filter(|mount| writes_to_host(mount));
    let paths: BTreeSet<&str> = mounts.map(|mount| mount.source.as_str()).collect();
    let hint = format!("save what you need from it, and run `shoal node update --availability drain {host}`");
    paths
        .into_iter()
        .map(|path| Error::usage(format!("a task keeps data in {path} on {host}"), hint.clone()))
        .collect()
}

/// Names the containers and volumes on the host of which the managers know nothing.
async fn standalone_problems(daemon: &Client, node: &Node, records: &[VolumeRecord]) -> Result<Vec<Error>, Error> {
    let host = &node.description.hostname;
    let mut problems = Vec::new();
    let containers: Vec<ContainerSummary> = daemon.get("/containers/json", ACTION).query("all", "1").fetch().await?;
    for container in containers
        .iter()
        .filter(|container| !container.labels.contains_key(TASK_LABEL))
    {
        let name = container
            .names
            .first()
            .map_or(container.id.as_str(), |name| name.trim_start_matches('/'));
        let hint = format!("move it with `shoal container move {name} NODE`, or remove it");
        problems.push(Error::usage(
            format!("{host} has the standalone container {name}"),
            hint,
        ));
    }
    let usage: DiskUsage = daemon.get("/system/df", ACTION).query("type", "volume").fetch().await?;
    let volumes = usage.volumes.unwrap_or_default();
    problems.extend(anonymous_problems(host, &containers, &volumes));
    for Volume {
        name,
        driver,
        labels,
        options,
        ..
    } in volumes
    {
        let options = options.unwrap_or_default();
        let kind = options.get("type").map_or("", String::as_str);
        let is_on_disk = driver == "local" && !["nfs", "nfs4", "cifs", "tmpfs"].contains(&kind);
        let is_recorded = records
            .iter()
            .any(|record| record.node_id == node.id && record.name == name);
        if is_on_disk && !is_recorded && !labels.contains_key(ANONYMOUS_LABEL) {
            let hint = format!("save what you need, and run `shoal volume rm {name}` on it");
            problems.push(Error::usage(format!("{host} has the last copy of volume {name}"), hint));
        }
    }
    Ok(problems)
}

/// Names the anonymous volumes in which running tasks have data. Their replacements would start with empty ones.
fn anonymous_problems(host: &str, containers: &[ContainerSummary], volumes: &[Volume]) -> Vec<Error> {
    let has_data = |volume: &&Volume| {
        volume.labels.contains_key(ANONYMOUS_LABEL) && volume.usage_data.as_ref().is_some_and(|usage| usage.size != 0)
    };
    let with_data: BTreeSet<&String> = volumes.iter().filter(has_data).map(|volume| &volume.name).collect();
    let hint = format!("save what you need from it, and run `shoal node update --availability drain {host}`");
    let mut problems = Vec::new();
    for container in containers
        .iter()
        .filter(|it| it.state == "running" && it.labels.contains_key(TASK_LABEL))
    {
        for mount in container.mounts.iter().filter(|mount| with_data.contains(&mount.name)) {
            let message = format!(
                "a task keeps {} in the anonymous volume {} on {host}",
                mount.destination, mount.name
            );
            problems.push(Error::usage(message, hint.clone()));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn node(id: &str, reachability: &str) -> Node {
        let status = json!({"Reachability": reachability});
        from_value(
            json!({"ID": id, "Description": {"Hostname": id}, "Status": {"State": "ready"}, "ManagerStatus": status}),
        )
        .unwrap()
    }

    #[test]
    fn the_other_managers_must_keep_a_quorum() {
        let nodes = [node("a", "reachable"), node("b", "reachable"), node("c", "unreachable")];
        let problem = |index: usize, count| quorum_problem(&nodes[index], &nodes[..count]).map(|it| it.to_string());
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
        let problems: Vec<String> = bind_problems(&node("a", "reachable"), &tasks)
            .iter()
            .map(Error::to_string)
            .collect();
        assert_eq!(problems, ["a task keeps data in /srv/db on a"]);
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
        let volumes = |will_move| {
            let problems = data_problems(&node("a", "reachable"), &records, will_move);
            problems
                .iter()
                .map(|it| it.to_string().rsplit(' ').next().unwrap().to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(volumes(false), ["db", "old", "global", "disk"]);
        assert_eq!(volumes(true), ["old", "global", "disk"]);
    }
}
