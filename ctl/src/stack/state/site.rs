//! Reads what the decisions depend on: the node that the client runs on, and the state that the stack already has.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use shoal_api::types::{
    Home, MountType, Node, NodeAvailability, ServiceSpec, SystemInfo, Task, TaskState, VolumeRecord,
};
use shoal_collections::SortedMap;
use shoal_syntax::label::{FILL_FROM, HOME, HOME_PATHS_ON};
use tokio::net::UnixStream;

use super::directory::{binds, mounts, normalize, volume_label};
use super::paths::{Held, HeldBind};
use crate::error::Error;
use crate::stack::members::{StackObjects, stack_filters};
use crate::transport::Client;

/// The first format version with homes, image mounts and shared namespaces.
pub(super) const HOMES_VERSION: u32 = 13;

#[derive(Debug, Default)]
pub(super) struct Site {
    /// The ID of the node whose files the client sees.
    pub(super) node: Option<String>,
    pub(super) nodes: Vec<Node>,
    /// The host names of the nodes that are older than [`HOMES_VERSION`].
    pub(super) old_nodes: Vec<String>,
    /// Those of the stack's services that exist, by name.
    pub(super) specs: SortedMap<String, ServiceSpec>,
    /// Node IDs by service name, also of removed services. Only a project with bind mounts has this and `held`.
    pub(super) homes: SortedMap<String, String>,
    pub(super) held: Held,
}

impl Site {
    pub(super) async fn fetch(client: &Client, known: &StackObjects) -> Result<Self, Error> {
        let info: SystemInfo = client.get("/info", "check the daemon's version").fetch().await?;
        let nodes: Vec<Node> = client.get("/nodes", "list the nodes").fetch().await?;
        // A node that is still joining has not described itself.
        let described = nodes.iter().map(|node| &node.description).filter(|it| !it.hostname.is_empty());
        let mut old_nodes: Vec<String> =
            described.filter(|it| it.engine.format_version < HOMES_VERSION).map(|it| it.hostname.clone()).collect();
        if old_nodes.is_empty() && info.format_version < HOMES_VERSION {
            old_nodes.push(info.name.clone());
        }
        Ok(Self {
            node: shares_host(client, &info).await.then_some(info.swarm.node_id),
            nodes,
            old_nodes,
            specs: known.services.iter().map(|service| (service.spec.name.clone(), service.spec.clone())).collect(),
            ..Self::default()
        })
    }

    /// Finds the binds and volumes that may hold the project's paths: those of its services, and those that the managers
    /// still remember after `down`.
    pub(super) async fn fetch_paths(
        &mut self,
        client: &Client,
        stack: &str,
        known: &StackObjects,
    ) -> Result<(), Error> {
        let homes: Vec<Home> = client.get(format!("/shoal/stacks/{stack}/homes"), "find the homes").fetch().await?;
        self.homes = homes.iter().map(|home| (home.service.clone(), home.node_id.clone())).collect();
        let records: Vec<VolumeRecord> = client.get("/shoal/volume-records", "find the volumes").fetch().await?;
        self.held.volumes = records.into_iter().map(|record| (record.name, None)).collect();
        let node_of = |spec: &ServiceSpec| self.homes.get(&spec.name).or(spec.labels.get(HOME_PATHS_ON)).cloned();
        let mut tasks: Vec<Task> = Vec::new();
        if self.specs.values().any(|spec| binds(spec).any(|it| !it.read_only) && node_of(spec).is_none()) {
            tasks = client.get("/tasks", "list the tasks").filters(&stack_filters(stack)).fetch().await?;
        }
        for service in &known.services {
            let spec = &service.spec;
            let is_on_every_node = spec.labels.get(HOME).is_some_and(|value| value == "false");
            let node = if is_on_every_node { None } else { node_of(spec).or_else(|| last_node(&tasks, &service.id)) };
            self.held.binds.extend(binds(spec).map(|mount| HeldBind {
                source: mount.source.clone(),
                path: normalize(Path::new(&mount.source)),
                node: node.clone(),
                is_writable: !mount.read_only,
                was_not_sent: mount.read_only && spec.labels.contains_key(HOME_PATHS_ON),
                may_be_in_project: may_bind_project(spec),
                age: 0,
            }));
            let volumes = mounts(spec).filter(|mount| mount.kind == Some(MountType::Volume));
            self.held.volumes.extend(volumes.map(|it| (it.source.clone(), volume_label(it, FILL_FROM).cloned())));
            if let Some(container) = &spec.task_template.container_spec {
                self.held.copies.extend(container.configs.iter().map(|config| config.config_name.clone()));
                self.held.copies.extend(container.secrets.iter().map(|secret| secret.secret_name.clone()));
            }
        }
        for home in &homes {
            let may_be_in_project = self.specs.get(&home.service).is_none_or(may_bind_project);
            for (age, source) in (1..).zip(&home.paths) {
                if !self.held.binds.iter().any(|bind| bind.path == normalize(Path::new(source))) {
                    self.held
                        .binds
                        .push(HeldBind { may_be_in_project, ..HeldBind::recorded(source, &home.node_id, age) });
                }
            }
        }
        Ok(())
    }

    /// Returns the client's node, unless it takes no tasks.
    pub(super) fn usable_node(&self) -> Option<&String> {
        let is_drained = |id: &String| {
            self.nodes.iter().any(|node| node.id == *id && node.spec.availability == NodeAvailability::Drain)
        };
        self.node.as_ref().filter(|id| !is_drained(id))
    }

    pub(super) fn hostname<'a>(&'a self, id: &'a str) -> &'a str {
        self.nodes.iter().find(|node| node.id == id).map_or(id, |node| &node.description.hostname)
    }
}

/// A service with a home has a label if it binds the project's paths.
fn may_bind_project(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(HOME_PATHS_ON) || spec.labels.get(HOME).is_none_or(|value| value != "true")
}

/// Returns the node on which a service that has no home last got as far as a container.
fn last_node(tasks: &[Task], service: &str) -> Option<String> {
    let has_run = |task: &&Task| {
        let has_container = task.status.container_status.as_ref().is_some_and(|it| !it.container_id.is_empty());
        task.service_id == service && has_container && task.status.state != TaskState::Rejected
    };
    tasks.iter().filter(has_run).max_by_key(|task| task.created_at).map(|task| task.node_id.clone())
}

/// Returns whether the client sees the daemon's file system. A local socket does not prove that: it may be mounted into a
/// container, or forwarded from another machine. Users with roles always connect over TCP.
async fn shares_host(client: &Client, info: &SystemInfo) -> bool {
    let address = client.endpoint().address();
    let Some(socket) = address.strip_prefix("unix://") else { return false };
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let lacks_data_root = fs::metadata(&info.docker_root_dir).is_err_and(|error| error.kind() == ErrorKind::NotFound);
    if kernel.trim() != info.kernel_version || lacks_data_root {
        return false;
    }
    // A process outside the client's PID namespace has the ID 0.
    let peer = UnixStream::connect(socket).await.and_then(|stream| stream.peer_cred());
    peer.is_ok_and(|peer| peer.pid().is_some_and(|pid| pid > 0))
}
