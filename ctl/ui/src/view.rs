//! The objects that the page receives, and their conversion from the daemon's. `ctl/ui/page/types.js` documents the fields.
//!
//! Each field is copied by name, which keeps environment variables and the data of configs from the browser.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_api::types::{
    self, MountType, NodeAvailability, NodeRole, NodeState, PortProtocol, PublishMode, Reachability, StringMap,
    TaskState, Timestamp, UpdateState,
};
use shoal_compose::STACK_LABEL;

/// Encodes one line of a stream.
pub(crate) fn json_line(value: &impl Serialize) -> Bytes {
    let mut line = serde_json::to_vec(value).unwrap_or_default();
    line.push(b'\n');
    line.into()
}

/// Returns milliseconds since the Unix epoch, or zero for an unset time.
pub(crate) fn milliseconds(time: Timestamp) -> i64 {
    i64::try_from(time.unix_nanos().max(0) / 1_000_000).unwrap_or_default()
}

/// The facts about this `shoal ui` process that the page shows.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Session {
    pub(crate) connection: String,
    pub(crate) read_only: bool,
    pub(crate) version: &'static str,
}

#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Node {
    pub(crate) id: String,
    hostname: String,
    pub(crate) role: NodeRole,
    availability: NodeAvailability,
    state: NodeState,
    message: String,
    short_of: Vec<String>,
    address: String,
    manager_status: &'static str,
    cpus: f64,
    memory: i64,
    platform: String,
    version: String,
    labels: StringMap,
    engine_labels: StringMap,
    created_at: i64,
}

impl From<types::Node> for Node {
    fn from(node: types::Node) -> Self {
        let types::Node {
            spec,
            description,
            status,
            ..
        } = node;
        let manager_status = match node.manager_status {
            None => "",
            Some(manager) if manager.leader => "leader",
            Some(manager) => match manager.reachability {
                Reachability::Reachable => "reachable",
                Reachability::Unreachable => "unreachable",
                Reachability::Unknown => "unknown",
            },
        };
        let Resources { cpus, memory } =
            Resources::new(description.resources.nano_cpus, description.resources.memory_bytes);
        let platform = description.platform;
        Self {
            id: node.id,
            hostname: description.hostname,
            role: spec.role,
            availability: spec.availability,
            state: status.state,
            message: status.message,
            short_of: status.short_of,
            address: status.addr,
            manager_status,
            cpus,
            memory,
            platform: format!("{}/{}", platform.os, platform.architecture)
                .trim_matches('/')
                .to_owned(),
            version: description.engine.engine_version,
            labels: spec.labels,
            engine_labels: description.engine.labels,
            created_at: milliseconds(node.created_at),
        }
    }
}

#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Service {
    pub(crate) id: String,
    version: u64,
    pub(crate) name: String,
    pub(crate) stack: String,
    image: String,
    previous_image: Option<String>,
    pub(crate) mode: Mode,
    running: u64,
    desired: u64,
    pub(crate) completed: u64,
    next_run: Option<i64>,
    schedule_status: String,
    pub(crate) update: Option<Update>,
    pub(crate) canary: Option<types::CanaryStatus>,
    autoscale: Option<types::AutoscaleStatus>,
    ports: Vec<Port>,
    constraints: Vec<String>,
    labels: StringMap,
    reservations: Resources,
    limits: Resources,
    networks: Vec<String>,
    secrets: Vec<String>,
    configs: Vec<String>,
    mounts: Vec<Mount>,
    updated_at: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mode {
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Update {
    state: UpdateState,
    message: String,
    /// The number of running tasks with the new spec. The conversion leaves it at zero, and `feed` counts them.
    pub(crate) done: usize,
    started_at: Option<i64>,
}

#[derive(Debug, PartialEq, Serialize)]
struct Port {
    published: u32,
    target: u32,
    protocol: PortProtocol,
    mode: PublishMode,
}

#[derive(Debug, PartialEq, Serialize)]
struct Resources {
    cpus: f64,
    memory: i64,
}

#[derive(Debug, PartialEq, Serialize)]
struct Mount {
    #[serde(rename = "type")]
    kind: MountType,
    source: String,
    target: String,
}

impl Service {
    /// Returns whether an update or rollback has started and not completed. A canary does not count.
    pub(crate) fn is_updating(&self) -> bool {
        let state = self.update.as_ref().map(|update| update.state);
        self.canary.is_none()
            && !matches!(
                state,
                None | Some(UpdateState::Completed | UpdateState::RollbackCompleted)
            )
    }
}

impl From<types::Service> for Service {
    fn from(service: types::Service) -> Self {
        let previous_image = service.rollback_spec().map(|spec| {
            let container = spec.task_template.container_spec.as_ref();
            container.map(|container| container.image.clone()).unwrap_or_default()
        });
        let types::ServiceSpec {
            name,
            labels,
            task_template: task,
            mode,
            networks,
            ..
        } = service.spec;
        let container = task.container_spec.unwrap_or_default();
        let resources = task.resources.unwrap_or_default();
        let reservations = resources.reservations.unwrap_or_default();
        let limits = resources.limits.unwrap_or_default();
        // Older specs have their networks outside the task template.
        let networks = if task.networks.is_empty() {
            networks
        } else {
            task.networks
        };
        let status = service.service_status.unwrap_or_default();
        // Jobs have no rolling updates. The daemon uses their update status to describe a cron job's runs.
        let (update_status, schedule_status) = match service.update_status {
            Some(status) if service.job_status.is_some() => (None, status.message),
            status => (status, String::new()),
        };
        Self {
            id: service.id,
            version: service.version.index,
            name,
            stack: labels.get(STACK_LABEL).cloned().unwrap_or_default(),
            image: container.image,
            previous_image,
            mode: Mode::of(&mode),
            running: status.running_tasks,
            desired: status.desired_tasks,
            completed: status.completed_tasks,
            next_run: service.job_status.and_then(|job| job.next_execution).map(milliseconds),
            schedule_status,
            update: update_status.and_then(convert_update),
            canary: service.canary,
            autoscale: service.autoscale,
            ports: service.endpoint.ports.into_iter().map(convert_port).collect(),
            constraints: task.placement.unwrap_or_default().constraints,
            labels,
            reservations: Resources::new(reservations.nano_cpus, reservations.memory_bytes),
            limits: Resources::new(limits.nano_cpus, limits.memory_bytes),
            networks: networks.into_iter().map(|network| network.target).collect(),
            secrets: container.secrets.into_iter().map(|secret| secret.secret_id).collect(),
            configs: container.configs.into_iter().map(|config| config.config_id).collect(),
            mounts: container.mounts.into_iter().map(convert_mount).collect(),
            updated_at: milliseconds(service.updated_at),
        }
    }
}

/// Returns `None` if the status has no state.
fn convert_update(status: types::UpdateStatus) -> Option<Update> {
    let started_at = status.started_at.map(milliseconds);
    Some(Update {
        state: status.state?,
        message: status.message,
        done: 0,
        started_at,
    })
}

fn convert_port(port: types::PortConfig) -> Port {
    Port {
        published: port.published_port,
        target: port.target_port,
        protocol: port.protocol,
        mode: port.publish_mode,
    }
}

fn convert_mount(mount: types::Mount) -> Mount {
    Mount {
        kind: mount.kind.unwrap_or(MountType::Bind),
        source: mount.source,
        target: mount.target,
    }
}

impl Mode {
    fn of(mode: &types::ServiceMode) -> Self {
        if mode.global.is_some() {
            Self::Global
        } else if mode.replicated_job.is_some() {
            Self::ReplicatedJob
        } else if mode.global_job.is_some() {
            Self::GlobalJob
        } else {
            Self::Replicated
        }
    }
}

impl Resources {
    fn new(nano_cpus: i64, memory: i64) -> Self {
        Self {
            cpus: nano_cpus as f64 / 1e9,
            memory,
        }
    }
}

/// The parts of a service's spec that only its settings tab needs, and that the stream therefore omits.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Settings {
    entrypoint: Vec<String>,
    command: Vec<String>,
    health_check: Option<types::HealthConfig>,
    restart: Option<types::RestartPolicy>,
    update: Option<types::UpdateConfig>,
    rollback: Option<types::UpdateConfig>,
}

impl From<types::ServiceSpec> for Settings {
    fn from(spec: types::ServiceSpec) -> Self {
        let container = spec.task_template.container_spec.unwrap_or_default();
        Self {
            entrypoint: container.command,
            command: container.args,
            health_check: container.healthcheck,
            restart: spec.task_template.restart_policy,
            update: spec.update_config,
            rollback: spec.rollback_config,
        }
    }
}

#[derive(Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Task {
    pub(crate) id: String,
    pub(crate) service: String,
    pub(crate) slot: u64,
    pub(crate) node: String,
    pub(crate) state: TaskState,
    pub(crate) desired: TaskState,
    pub(crate) error: String,
    pub(crate) image: String,
    pub(crate) since: i64,
    pub(crate) created_at: i64,
}

/// The part of the daemon's task that the page needs. Skipping the rest makes a list of 10,000 much faster to decode.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct TaskRecord {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "ServiceID")]
    service: String,
    #[serde(rename = "NodeID")]
    node: String,
    slot: u64,
    status: TaskStatusRecord,
    desired_state: TaskState,
    created_at: Timestamp,
    spec: TaskSpecRecord,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct TaskStatusRecord {
    timestamp: Timestamp,
    state: TaskState,
    err: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct TaskSpecRecord {
    container_spec: ContainerSpecRecord,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ContainerSpecRecord {
    image: String,
}

impl From<TaskRecord> for Task {
    fn from(task: TaskRecord) -> Self {
        Self {
            id: task.id,
            service: task.service,
            slot: task.slot,
            node: task.node,
            state: task.status.state,
            desired: task.desired_state,
            error: task.status.err,
            image: without_digest(&task.spec.container_spec.image).to_owned(),
            since: milliseconds(task.status.timestamp),
            created_at: milliseconds(task.created_at),
        }
    }
}

fn without_digest(image: &str) -> &str {
    match image.split_once('@') {
        Some((name, _digest)) => name,
        None => image,
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Network {
    id: String,
    name: String,
    driver: String,
    scope: String,
    subnets: Vec<String>,
    ingress: bool,
    attachable: bool,
    encrypted: bool,
    internal: bool,
}

impl From<types::NetworkResource> for Network {
    fn from(network: types::NetworkResource) -> Self {
        Self {
            id: network.id,
            name: network.name,
            driver: network.driver,
            scope: network.scope,
            subnets: network.ipam.config.into_iter().map(|config| config.subnet).collect(),
            ingress: network.ingress,
            attachable: network.attachable,
            // The option turns encryption on with any value, even an empty one, that does not mean "false".
            encrypted: network.options.get("encrypted").is_some_and(|value| {
                !["false", "f", "0", "no", "n", "off"].contains(&value.to_ascii_lowercase().as_str())
            }),
            internal: network.internal,
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SecretOrConfig {
    id: String,
    name: String,
    labels: StringMap,
    created_at: i64,
}

/// The daemon's secret or config, without its data.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct SecretOrConfigRecord {
    #[serde(rename = "ID")]
    id: String,
    created_at: Timestamp,
    spec: AnnotationsRecord,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct AnnotationsRecord {
    name: String,
    labels: StringMap,
}

impl From<SecretOrConfigRecord> for SecretOrConfig {
    fn from(record: SecretOrConfigRecord) -> Self {
        let AnnotationsRecord { name, labels } = record.spec;
        Self {
            id: record.id,
            name,
            labels,
            created_at: milliseconds(record.created_at),
        }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct ClusterVolume {
    name: String,
    driver: String,
    group: String,
    availability: NodeAvailability,
}

impl ClusterVolume {
    /// Returns `None` for a node's own volume.
    pub(crate) fn new(volume: types::Volume) -> Option<Self> {
        let spec = volume.cluster_volume?.spec;
        Some(Self {
            name: volume.name,
            driver: volume.driver,
            group: spec.group,
            availability: spec.availability,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_runs_of_a_cron_job_are_not_an_update() {
        let status = json!({"State": "completed", "Message": "no next run"});
        let job: types::Service = serde_json::from_value(json!({"JobStatus": {}, "UpdateStatus": status})).unwrap();
        let other = Service::from(types::Service {
            job_status: None,
            ..job.clone()
        });
        assert!(other.update.is_some());
        assert_eq!(other.schedule_status, "");

        let job = Service::from(job);
        assert_eq!(job.update, None);
        assert_eq!(job.schedule_status, "no next run");
    }

    #[test]
    fn settings_have_the_command_but_no_environment_variables() {
        let container = json!({"Command": ["sh"], "Args": ["-c", "true"], "Env": ["PASSWORD=hidden"],
            "Healthcheck": {"Test": ["NONE"]}});
        let spec: types::ServiceSpec =
            serde_json::from_value(json!({"TaskTemplate": {"ContainerSpec": container}})).unwrap();
        let expected = json!({"entrypoint": ["sh"], "command": ["-c", "true"], "healthCheck": {"Test": ["NONE"]},
            "restart": null, "update": null, "rollback": null});
        assert_eq!(json!(Settings::from(spec)), expected);
    }
}
