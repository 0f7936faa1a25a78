//! Reads what Docker has. Everything in it is untrusted text.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use serde::Deserialize;
use shoal_api::types::{
    ClusterInfo, Config, ContainerInspect, ContainerSummary, ImageSummary, MountPoint, NetworkResource, Node, Secret,
    Service, SystemInfo, Task, TaskState, Volume, VolumeListResponse,
};
use shoal_client::nodes::list_nodes;
use shoal_client::{Client, Filters};
use shoal_console::error::Error;
use shoal_hosts::SurveyedHost;

use crate::fleet::Fleet;

const TASK_LABEL: &str = "com.docker.swarm.task.id";

#[derive(Debug, Default)]
pub(crate) struct Inventory {
    /// `None` for a single host, which has only `hosts`.
    pub(crate) cluster: Option<ClusterInfo>,
    pub(crate) nodes: Vec<Node>,
    /// The networks with the scope "swarm".
    pub(crate) networks: Vec<NetworkResource>,
    /// Without their data.
    pub(crate) secrets: Vec<Secret>,
    pub(crate) configs: Vec<Config>,
    /// In the order of their IDs.
    pub(crate) services: Vec<DockerService>,
    pub(crate) hosts: Vec<DockerHost>,
}

#[derive(Debug, Default)]
pub(crate) struct DockerService {
    pub(crate) service: Service,
    /// For each slot, or each node of a global service, the running task or else the last one that had a container.
    pub(crate) tasks: Vec<DockerTask>,
    /// A task runs, or is yet to start.
    pub(crate) is_busy: bool,
}

#[derive(Debug, Default)]
pub(crate) struct DockerTask {
    /// 0 in a global service.
    pub(crate) slot: u64,
    pub(crate) host: String,
    pub(crate) state: TaskState,
    /// The ID of its container's image.
    pub(crate) image: String,
    /// Its container's, with templates expanded and with anonymous volumes.
    pub(crate) mounts: Vec<MountPoint>,
}

#[derive(Debug, Default)]
pub(crate) struct DockerHost {
    pub(crate) name: String,
    pub(crate) info: SystemInfo,
    /// The standalone containers, also those that are stopped.
    pub(crate) containers: Vec<ContainerInspect>,
    /// The networks with the scope "local".
    pub(crate) networks: Vec<NetworkResource>,
    /// By name. Those with data on this host have `usage_data`.
    pub(crate) volumes: BTreeMap<String, Volume>,
    pub(crate) images: Vec<ImageSummary>,
    /// The image and the mounts of each task's container, by the task's ID.
    pub(crate) tasks: BTreeMap<String, (String, Vec<MountPoint>)>,
}

impl Inventory {
    pub(crate) async fn read(fleet: &Fleet) -> Result<Self, Error> {
        let hosts = try_join_all(fleet.hosts.iter().map(DockerHost::read)).await?;
        let mut inventory = Self {
            cluster: hosts[0].info.swarm.cluster.clone(),
            hosts,
            ..Self::default()
        };
        if inventory.cluster.is_none() {
            return Ok(inventory);
        }
        let docker = fleet.docker()?;
        inventory.nodes = list_nodes(docker).await?;
        inventory.networks = list_networks(docker, "swarm").await?;
        inventory.secrets = docker.get("/secrets", "list Docker's secrets").fetch().await?;
        inventory.configs = docker.get("/configs", "list Docker's configs").fetch().await?;
        let mut services: Vec<Service> = docker.get("/services", "list Docker's services").fetch().await?;
        services.retain(|service| service.spec.name != READER);
        services.sort_by_key(|service| service.id.clone());
        for mut service in services {
            // A list of all tasks, with their history, would take the most memory by far.
            let filters = Filters::from([("service".to_owned(), [(service.id.clone(), true)].into())]);
            let tasks: Vec<Task> = docker
                .get("/tasks", "list Docker's tasks")
                .filters(&filters)
                .fetch()
                .await?;
            let is_live =
                |task: &Task| task.status.state <= TaskState::Running && task.desired_state <= TaskState::Complete;
            let is_busy = tasks.iter().any(is_live);
            let tasks = inventory.last_tasks(tasks);
            service.previous_spec = None;
            for attachment in service.spec.task_template.networks.iter().chain(&service.spec.networks) {
                // The list leaves out the swarm's own "host" and "bridge".
                if inventory.network(&attachment.target).is_none() {
                    let call = docker.get(format!("/networks/{}", attachment.target), "inspect Docker's network");
                    inventory.networks.push(call.query("scope", "swarm").fetch().await?);
                }
            }
            inventory.services.push(DockerService {
                service,
                tasks,
                is_busy,
            });
        }
        Ok(inventory)
    }

    pub(crate) fn host(&self, name: &str) -> Option<&DockerHost> {
        self.hosts.iter().find(|host| host.name == name)
    }

    pub(crate) fn network(&self, reference: &str) -> Option<&NetworkResource> {
        self.networks
            .iter()
            .find(|network| network.id == reference || network.name == reference)
    }

    pub(crate) fn service(&self, id: &str) -> Option<&DockerService> {
        let index = self
            .services
            .binary_search_by(|docker| docker.service.id.as_str().cmp(id))
            .ok()?;
        self.services.get(index)
    }

    pub(crate) fn container(&self, host: &str, id: &str) -> Option<(&DockerHost, &ContainerInspect)> {
        let host = self.host(host)?;
        Some((host, host.containers.iter().find(|container| container.id == id)?))
    }

    fn last_tasks(&self, tasks: Vec<Task>) -> Vec<DockerTask> {
        let rank = |task: &Task| (task.status.state == TaskState::Running, task.created_at);
        let mut last: BTreeMap<(u64, String), Task> = BTreeMap::new();
        for task in tasks {
            let has_container = task
                .status
                .container_status
                .as_ref()
                .is_some_and(|it| !it.container_id.is_empty());
            let key = (
                task.slot,
                if task.slot == 0 {
                    task.node_id.clone()
                } else {
                    String::new()
                },
            );
            if has_container && last.get(&key).is_none_or(|other| rank(other) < rank(&task)) {
                last.insert(key, task);
            }
        }
        let mut found = Vec::new();
        for task in last.into_values() {
            let Some(host) = self.hosts.iter().find(|it| it.info.swarm.node_id == task.node_id) else {
                continue;
            };
            let (image, mounts) = host.tasks.get(&task.id).cloned().unwrap_or_default();
            found.push(DockerTask {
                slot: task.slot,
                host: host.name.clone(),
                state: task.status.state,
                image,
                mounts,
            });
        }
        found
    }
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DiskUsage {
    volumes: Vec<Volume>,
}

impl DockerHost {
    async fn read(host: &SurveyedHost) -> Result<Self, Error> {
        let docker = host.docker()?;
        let mut found = Self {
            name: host.name().to_owned(),
            info: docker.get("/info", "ask dockerd").fetch().await?,
            networks: list_networks(docker, "local").await?,
            images: docker.get("/images/json", "list Docker's images").fetch().await?,
            ..Self::default()
        };
        let list = docker
            .get("/containers/json", "list Docker's containers")
            .query("all", "1");
        for container in list.fetch::<Vec<ContainerSummary>>().await? {
            if let Some(task) = container.labels.get(TASK_LABEL) {
                found.tasks.insert(task.clone(), (container.image_id, container.mounts));
                continue;
            }
            let inspect = docker.get(
                format!("/containers/{}/json", container.id),
                "inspect Docker's container",
            );
            match inspect.query("size", "1").fetch().await {
                Ok(container) => found.containers.push(container),
                Err(Error::Api { status: 404, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let listed: VolumeListResponse = docker.get("/volumes", "list Docker's volumes").fetch().await?;
        let measure = docker
            .get("/system/df", "measure Docker's volumes")
            .query("type", "volume");
        let measured = if listed.volumes.is_empty() {
            DiskUsage::default()
        } else {
            measure.fetch().await?
        };
        found.volumes = listed
            .volumes
            .into_iter()
            .map(|volume| (volume.name.clone(), volume))
            .collect();
        for Volume { name, usage_data, .. } in measured.volumes {
            if let Some(volume) = found.volumes.get_mut(&name) {
                volume.usage_data = usage_data;
            }
        }
        Ok(found)
    }
}

async fn list_networks(docker: &Client, scope: &str) -> Result<Vec<NetworkResource>, Error> {
    let mut networks: Vec<NetworkResource> = docker.get("/networks", "list Docker's networks").fetch().await?;
    networks.retain(|network| network.scope == scope);
    Ok(networks)
}

/// The name of the temporary service that reads the secrets, and of its empty image. Neither is moved.
pub(crate) const READER: &str = "shoal-migrate-secrets";
