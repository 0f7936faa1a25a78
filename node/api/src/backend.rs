//! The traits through which the API server calls the daemon, one per area. Objects are identified as the client gave
//! them: by full ID, exact name, or an unambiguous ID prefix.
//!
//! A backend validates values (admission) and filters its own lists. The server has already rejected unknown filter
//! keys, malformed JSON and invalid queries.

mod access;
mod alerts;
mod backups;
mod build;
mod buildkit;
mod files;
mod http_routes;
mod image_transfer;
mod lifecycle;
mod moves;
mod plugins;
mod process;
mod query;
mod releases;
mod remote;
mod stack_files;
mod swarm_usage;
mod usage;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use shoal_boxed_async::boxed_async;

use crate::error::ApiError;
use crate::types::{
    AuthConfig, AuthStatus, BackupRequest, BackupSummary, Config, ConfigSpec, ContainerInspect, ContainerSummary,
    DistributionInspect, DoctorReport, EventMessage, ExecCreateRequest, ExecInspect, ExecStartRequest, Filters,
    Forecast, HostVerification, ImageDeleteItem, ImageHistoryItem, ImageInspect, ImageSummary, InitRequest,
    JoinRequest, LocalNodeState, MaintenanceRequest, MaintenanceRun, NetworkCreateRequest, NetworkCreateResponse,
    NetworkPruneResponse, NetworkResource, Node, NodeAvailability, NodeSpec, PlanRequest, ProgressMessage,
    ProjectFiles, RestoreQuery, Secret, SecretSpec, Service, ServiceCreateResponse, ServiceExplanation, ServiceSpec,
    ServiceUpdateResponse, StringMap, Survival, Swarm, SwarmSpec, SystemInfo, SystemVersion, Task, TaskEndpoint,
    TaskExplanation, Timestamp, Volume, VolumeCreateRequest, VolumeListResponse,
};

pub use access::*;
pub use alerts::*;
pub use backups::*;
pub use build::*;
pub use buildkit::*;
pub use files::*;
pub use http_routes::*;
pub use image_transfer::*;
pub use lifecycle::*;
pub use moves::*;
pub use plugins::*;
pub use process::*;
pub use query::*;
pub use releases::*;
pub use remote::*;
pub use stack_files::*;
pub use swarm_usage::*;
pub use usage::*;

/// Everything that the server calls: one part for each area of the API.
pub struct Backend {
    pub access: Arc<dyn AccessBackend>,
    pub alerts: Arc<dyn AlertBackend>,
    pub audit: Arc<dyn AuditBackend>,
    pub buildkit: Arc<dyn BuildKitBackend>,
    pub builds: Arc<dyn BuildBackend>,
    pub containers: Arc<dyn ContainerBackend>,
    pub files: Arc<dyn FilesBackend>,
    pub http_routes: Arc<dyn RouteBackend>,
    pub image_transfer: Arc<dyn ImageTransferBackend>,
    pub images: Arc<dyn ImageBackend>,
    pub lifecycle: Arc<dyn LifecycleBackend>,
    pub moves: Arc<dyn MoveBackend>,
    pub networks: Arc<dyn NetworkBackend>,
    pub plugins: Arc<dyn PluginBackend>,
    pub backups: Arc<dyn BackupBackend>,
    pub releases: Arc<dyn ReleaseBackend>,
    pub remote: Arc<dyn RemoteBackend>,
    pub secrets: Arc<dyn SecretBackend>,
    pub services: Arc<dyn ServiceBackend>,
    pub stack_files: Arc<dyn StackFilesBackend>,
    pub swarm: Arc<dyn SwarmBackend>,
    pub swarm_usage: Arc<dyn SwarmUsageBackend>,
    pub system: Arc<dyn SystemBackend>,
    pub usage: Arc<dyn UsageBackend>,
    pub users: Arc<dyn UserBackend>,
    pub volumes: Arc<dyn VolumeBackend>,
}

/// Daemon-wide information and events.
#[boxed_async]
pub trait SystemBackend: Send + Sync + 'static {
    /// Returns the daemon's version, for the `Server` header.
    fn server_version(&self) -> String;

    /// Returns this node's swarm membership, for the `_ping` response header. Must not block.
    fn swarm_membership(&self) -> SwarmMembership;

    /// Returns the daemon's version. The server fills in the API versions.
    async fn version(&self) -> Result<SystemVersion, ApiError>;

    async fn info(&self) -> Result<SystemInfo, ApiError>;

    /// Checks whether this host is fit to run Shoal.
    async fn doctor(&self) -> Result<DoctorReport, ApiError>;

    /// Prepares the host to power off. Returns when all containers have stopped.
    async fn shut_down_host(&self) -> Result<(), ApiError>;

    /// Checks credentials against their registry.
    async fn authenticate(&self, auth: AuthConfig) -> Result<AuthStatus, ApiError>;

    /// Returns a feed of future events and, if `since` is set, the past events since then. The server applies filters
    /// and `until`.
    async fn events(&self, since: Option<Timestamp>) -> Result<EventFeed, ApiError>;
}

/// This node's swarm state and role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SwarmMembership {
    pub state: LocalNodeState,
    pub manager: bool,
}

/// Past and live events, with no gap or overlap between them.
pub struct EventFeed {
    /// Oldest first.
    pub past: Vec<EventMessage>,
    pub live: BoxStream<'static, Result<EventMessage, ApiError>>,
}

/// The swarm and its nodes.
#[boxed_async]
pub trait SwarmBackend: Send + Sync + 'static {
    async fn inspect_swarm(&self) -> Result<Swarm, ApiError>;

    /// Returns this node's ID.
    async fn init_swarm(&self, request: InitRequest) -> Result<String, ApiError>;

    async fn join_swarm(&self, request: JoinRequest) -> Result<(), ApiError>;

    /// A manager can leave only with `force`.
    async fn leave_swarm(&self, force: bool) -> Result<(), ApiError>;

    async fn update_swarm(&self, query: SwarmUpdateQuery, spec: SwarmSpec) -> Result<(), ApiError>;

    /// Returns the key that unlocks the managers, or an empty string if autolock is off.
    async fn unlock_key(&self) -> Result<String, ApiError>;

    async fn unlock_swarm(&self, key: String) -> Result<(), ApiError>;

    /// Returns a backup file of the swarm's current state.
    async fn backup_swarm(&self, request: BackupRequest) -> Result<Bytes, ApiError>;

    /// Verifies a backup and, unless this is a dry run, restores the swarm with this node as its only manager.
    async fn restore_swarm(&self, query: RestoreQuery, file: Bytes) -> Result<BackupSummary, ApiError>;

    /// Filter keys: id, name, label, node.label, role, membership.
    async fn list_nodes(&self, filters: Filters) -> Result<Vec<Node>, ApiError>;

    async fn inspect_node(&self, id: &str) -> Result<Node, ApiError>;

    /// `version` is the object version that the client last read.
    async fn update_node(&self, id: &str, version: u64, spec: NodeSpec) -> Result<(), ApiError>;

    async fn remove_node(&self, id: &str, force: bool) -> Result<(), ApiError>;

    /// Returns the unfinished run of maintenance.
    async fn maintenance(&self) -> Result<Option<MaintenanceRun>, ApiError>;

    /// Changes that run, and returns it as it is afterwards.
    async fn maintain(&self, request: MaintenanceRequest) -> Result<Option<MaintenanceRun>, ApiError>;

    async fn renew_maintenance(&self, token: String) -> Result<Option<MaintenanceRun>, ApiError>;
}

/// Services and tasks.
#[boxed_async]
pub trait ServiceBackend: Send + Sync + 'static {
    async fn list_services(&self, query: ServiceListQuery) -> Result<Vec<Service>, ApiError>;

    async fn create_service(
        &self,
        spec: ServiceSpec,
        query: ServiceCreateQuery,
    ) -> Result<ServiceCreateResponse, ApiError>;

    /// Returns the validation errors that can be determined for `spec`, without changing anything.
    async fn service_problems(&self, spec: ServiceSpec) -> Vec<String>;

    /// `insert_defaults` fills in defaults for the fields that the user left unset.
    async fn inspect_service(&self, id: &str, insert_defaults: bool) -> Result<Service, ApiError>;

    async fn update_service(
        &self,
        id: &str,
        spec: ServiceSpec,
        query: ServiceUpdateQuery,
    ) -> Result<ServiceUpdateResponse, ApiError>;

    /// Returns warnings that name the nodes that may still route connections to the service.
    async fn remove_service(&self, id: &str) -> Result<Vec<String>, ApiError>;

    async fn service_logs(&self, id: &str, query: LogsQuery) -> Result<LogFeed, ApiError>;

    /// Filter keys: id, name, label, service, node, desired-state, `_up-to-date`, runtime.
    async fn list_tasks(&self, filters: Filters) -> Result<Vec<Task>, ApiError>;

    async fn inspect_task(&self, id: &str) -> Result<Task, ApiError>;

    /// Explains a task's current stage and why it is not running.
    async fn explain_task(&self, id: &str) -> Result<TaskExplanation, ApiError>;

    /// Explains all tasks of a service.
    async fn explain_service(&self, id: &str) -> Result<ServiceExplanation, ApiError>;

    /// Returns the load-balancing state and traffic counters of a service's tasks, as their nodes report them now.
    async fn service_endpoints(&self, id: &str) -> Result<Vec<TaskEndpoint>, ApiError>;

    /// Predicts the effect of a change without applying it.
    async fn plan(&self, request: PlanRequest) -> Result<Forecast, ApiError>;

    /// Analyzes which failures the services can survive without permanently losing tasks. `by` is the label that
    /// defines failure domains; if it is empty, each node is its own domain.
    async fn survive(&self, by: &str) -> Result<Survival, ApiError>;

    async fn task_logs(&self, id: &str, query: LogsQuery) -> Result<LogFeed, ApiError>;
}

/// Secrets and configs.
#[boxed_async]
pub trait SecretBackend: Send + Sync + 'static {
    /// Omits the secrets' data. Filter keys: id, name, names, label.
    async fn list_secrets(&self, filters: Filters) -> Result<Vec<Secret>, ApiError>;

    /// Omits the secret's data.
    async fn inspect_secret(&self, id: &str) -> Result<Secret, ApiError>;

    /// Returns the new secret's ID.
    async fn create_secret(&self, spec: SecretSpec) -> Result<String, ApiError>;

    /// `version` is the object version that the client last read. The labels and the content may change, but not the
    /// name. New content creates a new secret, which takes over the name.
    async fn update_secret(&self, id: &str, version: u64, spec: SecretSpec) -> Result<(), ApiError>;

    async fn remove_secret(&self, id: &str) -> Result<(), ApiError>;

    /// Filter keys: id, name, names, label.
    async fn list_configs(&self, filters: Filters) -> Result<Vec<Config>, ApiError>;

    async fn inspect_config(&self, id: &str) -> Result<Config, ApiError>;

    /// Returns the new config's ID.
    async fn create_config(&self, spec: ConfigSpec) -> Result<String, ApiError>;

    /// Like [`Self::update_secret`], for a config.
    async fn update_config(&self, id: &str, version: u64, spec: ConfigSpec) -> Result<(), ApiError>;

    async fn remove_config(&self, id: &str) -> Result<(), ApiError>;
}

/// Local images and registry lookups.
#[boxed_async]
pub trait ImageBackend: Send + Sync + 'static {
    /// An error before the first message sets the HTTP status. A later error becomes the last message of the stream.
    async fn pull_image(
        &self,
        request: PullRequest,
    ) -> Result<BoxStream<'static, Result<ProgressMessage, ApiError>>, ApiError>;

    async fn list_images(&self, query: ImageListQuery) -> Result<Vec<ImageSummary>, ApiError>;

    async fn inspect_image(&self, name: &str) -> Result<ImageInspect, ApiError>;

    /// Fails unless the image exists and is for the platform, which is `OS/ARCHITECTURE[/VARIANT]`.
    async fn check_image_platform(&self, name: &str, platform: &str) -> Result<(), ApiError>;

    async fn remove_image(&self, name: &str, query: ImageRemoveQuery) -> Result<Vec<ImageDeleteItem>, ApiError>;

    /// Adds a name to an image. An empty tag means `latest`.
    async fn tag_image(&self, name: &str, repository: &str, tag: &str) -> Result<(), ApiError>;

    /// Returns the image's build steps, newest first.
    async fn image_history(&self, name: &str) -> Result<Vec<ImageHistoryItem>, ApiError>;

    /// Queries the registry for an image's descriptor and platforms.
    async fn inspect_distribution(&self, name: &str, auth: AuthConfig) -> Result<DistributionInspect, ApiError>;

    /// Returns the digest and the platforms to pin a service's image to. They may be those of a local image.
    async fn resolve_service_image(&self, name: &str, auth: AuthConfig) -> Result<DistributionInspect, ApiError> {
        self.inspect_distribution(name, auth).await
    }

    /// Returns the paths of an image's `VOLUME`s, or `None` if they cannot be read. `digest` is what an earlier lookup
    /// of `name` returned.
    async fn image_volumes(&self, name: &str, digest: &str, auth: AuthConfig) -> Option<Vec<String>>;

    /// The files of a stack's project reach the nodes as an image. Describes the image for the tar archive with this
    /// digest. If `archive` is given, also creates the image from it.
    async fn project_files(
        &self,
        stack: &str,
        digest: &str,
        archive: Option<BoxStream<'static, std::io::Result<Bytes>>>,
    ) -> Result<ProjectFiles, ApiError>;
}

/// Containers on this node, and exec sessions in them.
#[boxed_async]
pub trait ContainerBackend: Send + Sync + 'static {
    async fn list_containers(&self, query: ContainerListQuery) -> Result<Vec<ContainerSummary>, ApiError>;

    /// `size` fills `SizeRw` and `SizeRootFs`.
    async fn inspect_container(&self, id: &str, size: bool) -> Result<ContainerInspect, ApiError>;

    async fn container_logs(&self, id: &str, query: LogsQuery) -> Result<LogFeed, ApiError>;

    /// Returns the exec ID. The command does not start yet.
    async fn create_exec(&self, container: &str, request: ExecCreateRequest) -> Result<String, ApiError>;

    /// Starts an exec, attached unless `request.detach` is set. `request.tty` decides whether it gets a terminal.
    async fn start_exec(&self, id: &str, request: ExecStartRequest) -> Result<ExecStarted, ApiError>;

    async fn resize_exec(&self, id: &str, size: TerminalSize) -> Result<(), ApiError>;

    async fn inspect_exec(&self, id: &str) -> Result<ExecInspect, ApiError>;
}

/// Swarm networks, local networks and the predefined ones.
#[boxed_async]
pub trait NetworkBackend: Send + Sync + 'static {
    /// Filter keys: dangling, driver, id, label, name, scope, type.
    async fn list_networks(&self, filters: Filters) -> Result<Vec<NetworkResource>, ApiError>;

    async fn inspect_network(&self, id: &str, query: NetworkInspectQuery) -> Result<NetworkResource, ApiError>;

    async fn create_network(&self, request: NetworkCreateRequest) -> Result<NetworkCreateResponse, ApiError>;

    async fn remove_network(&self, id: &str) -> Result<(), ApiError>;

    /// Asks every node in the swarm to compare its kernel network state with the desired state.
    async fn verify_networks(&self) -> Result<Vec<HostVerification>, ApiError>;

    /// Removes unused networks.
    async fn prune_networks(&self, query: PruneQuery) -> Result<NetworkPruneResponse, ApiError>;
}

/// What a create request gets if this node has the volume with other driver options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherOptions {
    Refuse,
    /// The existing volume, unchanged.
    Ignore,
}

/// Local volumes, those of plugins, and cluster volumes.
#[boxed_async]
pub trait VolumeBackend: Send + Sync + 'static {
    /// Returns the existing volume if there is one with this name.
    async fn create_volume(
        &self,
        request: VolumeCreateRequest,
        other_options: OtherOptions,
    ) -> Result<Volume, ApiError>;

    /// Updates a cluster volume. `version` is the object version that the client last read.
    async fn update_volume(&self, name: &str, version: u64, availability: NodeAvailability) -> Result<(), ApiError>;

    /// With `force`, a missing volume is not an error.
    async fn remove_volume(&self, name: &str, force: bool) -> Result<(), ApiError>;

    /// Asks the volume plugins for a volume, with its status. Returns `None` if none has it.
    async fn inspect_plugin_volume(&self, name: &str) -> Result<Option<Volume>, ApiError>;

    /// Filter keys: dangling, driver, label, name.
    async fn list_volumes(&self, filters: Filters) -> Result<VolumeListResponse, ApiError>;
}

/// Log lines of a container, a task or a service.
pub struct LogFeed {
    /// Whether the container has a terminal, in which case lines are sent raw, without stdcopy frames.
    pub tty: bool,
    pub records: BoxStream<'static, Result<LogRecord, ApiError>>,
}

/// A line, or a part of a long one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    pub stream: OutputStream,
    pub time: Timestamp,
    /// For services `com.docker.swarm.node.id`, `com.docker.swarm.service.id` and `com.docker.swarm.task.id`.
    pub details: StringMap,
    /// Includes the trailing newline, if there was one.
    pub line: Bytes,
}

/// A process's output stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputStream {
    Stdout,
    Stderr,
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Backend")
    }
}

impl fmt::Debug for EventFeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventFeed")
            .field("past", &self.past)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for LogFeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogFeed")
            .field("tty", &self.tty)
            .finish_non_exhaustive()
    }
}
