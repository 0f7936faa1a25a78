//! gRPC client for CSI plugins. Each call opens a new connection because a plugin may restart at any time. All calls
//! are idempotent. As CSI requires, a call that returned `UNIMPLEMENTED` is not repeated until the plugin has restarted.

// tidy: allow code-size: the generated protobuf types have B-trees
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use shoal_plugin::{Capability, Drivers, PluginError, Plugins, Registration};
use shoal_proto::grpc::csi::controller_client::ControllerClient;
use shoal_proto::grpc::csi::node_client::NodeClient;
use shoal_proto::grpc::csi::volume_capability::{AccessMode, Mode, MountVolume};
use shoal_proto::grpc::csi::{self, Nothing};
use shoal_proto::model::{
    CsiNode, CsiVolume, Labels, Topology, VolumeAccess, VolumeAssignment, VolumeInfo, VolumeOperation, VolumeOutcome,
    VolumeScope, VolumeSharing,
};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use crate::executor::chain;
use crate::limits::{CSI_CALL_TIMEOUT, CSI_RESPONSE_BYTES_MAX};

/// This node's CSI plugins: those that `--csi-plugin` names, and the *managed* ones, which were installed with
/// `docker plugin install`. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct CsiPlugins {
    sockets: Arc<BTreeMap<String, PathBuf>>,
    registry: Plugins,
    unimplemented: Arc<Mutex<UnimplementedCalls>>,
}

/// The calls that returned `UNIMPLEMENTED`, by socket path and call name. The value is the socket's modification time
/// at that moment. A restarted plugin creates a new socket, so the entry then no longer matches.
type UnimplementedCalls = BTreeMap<(PathBuf, &'static str), Option<SystemTime>>;

/// One plugin, resolved for a series of calls.
#[derive(Debug)]
struct Plugin<'a> {
    socket: PathBuf,
    /// `None` for a plugin that `--csi-plugin` names.
    managed: Option<Registration>,
    unimplemented: &'a Mutex<UnimplementedCalls>,
}

/// Error from a CSI plugin call.
#[derive(Debug, thiserror::Error)]
pub(super) enum CsiError {
    #[error("this node has no CSI plugin {0}: install it, or start shoald with --csi-plugin {0}=SOCKET")]
    Unknown(String),
    #[error(transparent)]
    Managed(#[from] PluginError),
    #[error("failed to reach the plugin at {}", .0.display())]
    Unreachable(PathBuf, #[source] tonic::transport::Error),
    #[error("the plugin returned {0:?}: {1}")]
    Rpc(Code, String),
    #[error("the plugin does not implement {0}; the call is tried again when the plugin has restarted")]
    Unimplemented(&'static str),
    #[error(
        "the plugin reported success, but shoald sees no mount at {}: if the plugin runs in a container, mount the exec \
         root into it at the same path with bind-propagation=rshared; a managed plugin needs /data/published in its \
         propagatedMount",
        .0.display()
    )]
    Invisible(PathBuf),
    #[error("failed to access the volume directory")]
    Directory(#[from] std::io::Error),
}

impl From<Status> for CsiError {
    fn from(status: Status) -> Self {
        Self::Rpc(status.code(), status.message().to_owned())
    }
}

/// A volume's CSI staging path (per node) and target path (bound into containers).
#[derive(Debug)]
pub(super) struct MountPaths {
    pub(super) staged: PathBuf,
    pub(super) published: PathBuf,
}

impl CsiPlugins {
    /// Creates the plugin set. The plugins do not have to be running yet.
    pub fn new(sockets: impl IntoIterator<Item = (String, PathBuf)>, registry: Plugins) -> Self {
        Self {
            sockets: Arc::new(sockets.into_iter().collect()),
            registry,
            unimplemented: Arc::default(),
        }
    }

    /// Calls the controller service of the volume's plugin. After an error, the outcome is `Failed` if the call may
    /// have taken effect, and otherwise `Rejected`.
    pub async fn control(&self, volume: &CsiVolume, operation: VolumeOperation) -> VolumeOutcome {
        match self.try_control(volume, operation.clone()).await {
            Ok(outcome) => outcome,
            Err(error) if self.needs_no_controller(volume, &error) => without_controller(volume, operation),
            Err(error @ CsiError::Rpc(code, _)) if INDETERMINATE_CODES.contains(&code) => {
                VolumeOutcome::Failed(chain(&error))
            }
            Err(error) => VolumeOutcome::Rejected(chain(&error)),
        }
    }

    /// Whether the error says that the plugin has only a node service, and no controller has created the volume.
    fn needs_no_controller(&self, volume: &CsiVolume, error: &CsiError) -> bool {
        let serves = |service| self.plugin(&volume.spec.driver, service).is_ok();
        let lacks_controller = matches!(error, CsiError::Unimplemented("ControllerGetCapabilities"))
            || (serves(Capability::CsiNode) && !serves(Capability::CsiController));
        // `without_controller` uses the volume's name as its handle. Any other handle came from a controller.
        let lacks_controller_handle = volume.info.handle.is_empty() || volume.info.handle == volume.spec.name;
        lacks_controller && lacks_controller_handle
    }

    async fn try_control(&self, volume: &CsiVolume, operation: VolumeOperation) -> Result<VolumeOutcome, CsiError> {
        let plugin = self.plugin(&volume.spec.driver, Capability::CsiController)?;
        let mut client =
            ControllerClient::new(plugin.connect().await?).max_decoding_message_size(CSI_RESPONSE_BYTES_MAX);
        let get_capabilities = client.controller_get_capabilities(Nothing {});
        let capabilities = plugin.call("ControllerGetCapabilities", get_capabilities).await?;
        let needs_controller_publish = has_capability(&capabilities, PUBLISH_UNPUBLISH_VOLUME);
        let volume_id = volume.info.handle.clone();
        let secrets = secrets(volume);
        Ok(match operation {
            VolumeOperation::Create => {
                let request = create_request(volume);
                let response = plugin.call("CreateVolume", client.create_volume(request)).await?;
                let created = response
                    .volume
                    .ok_or_else(|| Status::internal("the response contains no volume"))?;
                VolumeOutcome::Created(VolumeInfo {
                    handle: created.volume_id,
                    capacity_bytes: created.capacity_bytes,
                    context: created.volume_context,
                    topologies: created
                        .accessible_topology
                        .into_iter()
                        .map(|topology| topology.segments)
                        .collect(),
                })
            }
            VolumeOperation::Publish { node, .. } if !needs_controller_publish => VolumeOutcome::Published {
                node,
                context: Labels::new(),
            },
            VolumeOperation::Publish { node, handle: node_id } => {
                let request = csi::ControllerPublishVolumeRequest {
                    volume_id,
                    node_id,
                    volume_capability: Some(capability(&volume.spec.access)),
                    secrets,
                    volume_context: volume.info.context.clone(),
                };
                let published = plugin
                    .call("ControllerPublishVolume", client.controller_publish_volume(request))
                    .await?;
                VolumeOutcome::Published {
                    node,
                    context: published.publish_context,
                }
            }
            VolumeOperation::Unpublish { node, handle: node_id } => {
                if needs_controller_publish {
                    let request = csi::ControllerUnpublishVolumeRequest {
                        volume_id,
                        node_id,
                        secrets,
                    };
                    plugin
                        .call("ControllerUnpublishVolume", client.controller_unpublish_volume(request))
                        .await?;
                }
                VolumeOutcome::Unpublished { node }
            }
            VolumeOperation::Delete => {
                let request = csi::DeleteVolumeRequest { volume_id, secrets };
                plugin.call("DeleteVolume", client.delete_volume(request)).await?;
                VolumeOutcome::Deleted
            }
        })
    }

    pub(super) fn registry(&self) -> &Plugins {
        &self.registry
    }

    /// Returns the names of the plugins that may have a node service.
    pub(super) fn node_names(&self, drivers: &Drivers) -> BTreeSet<String> {
        let managed = drivers
            .iter()
            .filter(|(capability, _)| *capability == Capability::CsiNode);
        managed
            .map(|(_, name)| name)
            .chain(self.sockets.keys())
            .cloned()
            .collect()
    }

    /// Returns the plugin's registration if it is a managed one, which has a file system of its own.
    pub(super) fn managed(&self, driver: &str) -> Result<Option<Registration>, CsiError> {
        Ok(self.plugin(driver, Capability::CsiNode)?.managed)
    }

    /// Returns the plugin's `NodeGetInfo` result.
    pub(super) async fn node_info(&self, driver: &str) -> Result<CsiNode, CsiError> {
        let plugin = self.plugin(driver, Capability::CsiNode)?;
        let (mut client, _) = plugin.node_client().await?;
        let info = match plugin.call("NodeGetInfo", client.node_get_info(Nothing {})).await {
            // CSI requires the call only of plugins that attach volumes to nodes.
            Err(CsiError::Unimplemented(_)) => csi::NodeGetInfoResponse::default(),
            outcome => outcome?,
        };
        Ok(CsiNode {
            handle: info.node_id,
            volumes_max: u64::try_from(info.max_volumes_per_node).unwrap_or_default(),
            topology: info.accessible_topology.unwrap_or_default().segments,
        })
    }

    /// Stages the volume if the plugin supports staging, and then publishes it.
    pub(super) async fn mount(&self, assignment: &VolumeAssignment, paths: &MountPaths) -> Result<(), CsiError> {
        let (volume, publication) = assignment;
        let plugin = self.plugin(&volume.spec.driver, Capability::CsiNode)?;
        let (mut client, needs_staging) = plugin.node_client().await?;
        let staging = csi::NodeStageVolumeRequest {
            volume_id: volume.info.handle.clone(),
            publish_context: publication.context.clone(),
            staging_target_path: if needs_staging {
                path_string(&paths.staged)
            } else {
                String::new()
            },
            volume_capability: Some(capability(&volume.spec.access)),
            secrets: secrets(volume),
            volume_context: volume.info.context.clone(),
        };
        if needs_staging {
            plugin
                .call("NodeStageVolume", client.node_stage_volume(staging.clone()))
                .await?;
        }
        let publishing = csi::NodePublishVolumeRequest {
            volume_id: staging.volume_id,
            publish_context: staging.publish_context,
            staging_target_path: staging.staging_target_path,
            target_path: path_string(&paths.published),
            volume_capability: staging.volume_capability,
            readonly: volume.spec.access.sharing == VolumeSharing::ReadOnly,
            secrets: staging.secrets,
            volume_context: staging.volume_context,
        };
        plugin
            .call("NodePublishVolume", client.node_publish_volume(publishing))
            .await
            .map(drop)
    }

    /// Unpublishes the volume, and then unstages it if the plugin supports staging.
    pub(super) async fn unmount(&self, driver: &str, handle: &str, paths: &MountPaths) -> Result<(), CsiError> {
        let plugin = self.plugin(driver, Capability::CsiNode)?;
        let (mut client, needs_staging) = plugin.node_client().await?;
        let volume_at = |path| csi::VolumeAtPath {
            volume_id: handle.to_owned(),
            path: path_string(path),
        };
        // Ignore NotFound. If anything is left of the volume, removing its directory will fail.
        let ignore_not_found = |outcome: Result<Nothing, CsiError>| match outcome {
            Ok(_) | Err(CsiError::Rpc(Code::NotFound, _)) => Ok(()),
            Err(error) => Err(error),
        };
        let unpublish = client.node_unpublish_volume(volume_at(&paths.published));
        ignore_not_found(plugin.call("NodeUnpublishVolume", unpublish).await)?;
        if needs_staging {
            let unstage = client.node_unstage_volume(volume_at(&paths.staged));
            ignore_not_found(plugin.call("NodeUnstageVolume", unstage).await)?;
        }
        Ok(())
    }

    /// Finds a plugin by name. A socket from `--csi-plugin` takes precedence over a managed plugin.
    fn plugin(&self, driver: &str, service: Capability) -> Result<Plugin<'_>, CsiError> {
        let unimplemented = &*self.unimplemented;
        if let Some(socket) = self.sockets.get(driver).cloned() {
            return Ok(Plugin {
                socket,
                managed: None,
                unimplemented,
            });
        }
        let managed = self
            .registry
            .managed(driver, service)?
            .ok_or_else(|| CsiError::Unknown(driver.to_owned()))?;
        Ok(Plugin {
            socket: managed.socket.clone(),
            managed: Some(managed),
            unimplemented,
        })
    }
}

impl Plugin<'_> {
    /// Sends a request, unless this instance of the plugin has answered the same call with `UNIMPLEMENTED`.
    async fn call<T>(
        &self,
        name: &'static str,
        request: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, CsiError> {
        let socket_mtime = fs::metadata(&self.socket).and_then(|socket| socket.modified()).ok();
        let call = (self.socket.clone(), name);
        if self.unimplemented().get(&call) == Some(&socket_mtime) {
            return Err(CsiError::Unimplemented(name));
        }
        match request.await {
            Err(status) if status.code() == Code::Unimplemented => {
                self.unimplemented().insert(call, socket_mtime);
                Err(CsiError::Unimplemented(name))
            }
            outcome => Ok(outcome?.into_inner()),
        }
    }

    fn unimplemented(&self) -> MutexGuard<'_, UnimplementedCalls> {
        self.unimplemented.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a client for the plugin's node service and whether the plugin stages volumes.
    async fn node_client(&self) -> Result<(NodeClient<Channel>, bool), CsiError> {
        let mut client = NodeClient::new(self.connect().await?).max_decoding_message_size(CSI_RESPONSE_BYTES_MAX);
        let capabilities = self
            .call("NodeGetCapabilities", client.node_get_capabilities(Nothing {}))
            .await?;
        Ok((client, has_capability(&capabilities, STAGE_UNSTAGE_VOLUME)))
    }

    async fn connect(&self) -> Result<Channel, CsiError> {
        let unreachable = |error| CsiError::Unreachable(self.socket.clone(), error);
        let endpoint = Endpoint::from_shared(format!("unix://{}", self.socket.display())).map_err(unreachable)?;
        endpoint
            .connect_timeout(CSI_CALL_TIMEOUT)
            .timeout(CSI_CALL_TIMEOUT)
            .connect()
            .await
            .map_err(unreachable)
    }
}

fn create_request(volume: &CsiVolume) -> csi::CreateVolumeRequest {
    let spec = &volume.spec;
    let topologies = |all: &[Topology]| {
        all.iter()
            .map(|topology| csi::Topology {
                segments: topology.clone(),
            })
            .collect()
    };
    let requirement = csi::TopologyRequirement {
        requisite: topologies(&spec.requisite),
        preferred: topologies(&spec.preferred),
    };
    let range = csi::CapacityRange {
        required_bytes: spec.required_bytes,
        limit_bytes: spec.limit_bytes,
    };
    let has_range = range != csi::CapacityRange::default();
    let has_requirement = requirement != csi::TopologyRequirement::default();
    csi::CreateVolumeRequest {
        name: spec.name.clone(),
        // The CSI specification does not allow either field to be present but empty.
        capacity_range: has_range.then_some(range),
        accessibility_requirements: has_requirement.then_some(requirement),
        volume_capabilities: vec![capability(&spec.access)],
        parameters: spec.options.clone(),
        secrets: secrets(volume),
    }
}

fn capability(access: &VolumeAccess) -> csi::VolumeCapability {
    let mode = match (access.scope, access.sharing) {
        (VolumeScope::Single, VolumeSharing::ReadOnly) => Mode::SingleNodeReaderOnly,
        (VolumeScope::Single, _) | (VolumeScope::Multi, VolumeSharing::None) => Mode::SingleNodeWriter,
        (VolumeScope::Multi, VolumeSharing::ReadOnly) => Mode::MultiNodeReaderOnly,
        (VolumeScope::Multi, VolumeSharing::OneWriter) => Mode::MultiNodeSingleWriter,
        (VolumeScope::Multi, VolumeSharing::All) => Mode::MultiNodeMultiWriter,
    };
    let mount = access.file_system.clone().map(|file_system| MountVolume {
        fs_type: file_system.kind,
        mount_flags: file_system.flags,
    });
    // A volume without a file system is used as a raw block device.
    let block = mount.is_none().then_some(Nothing {});
    csi::VolumeCapability {
        block,
        mount,
        access_mode: Some(AccessMode { mode: mode.into() }),
    }
}

fn secrets(volume: &CsiVolume) -> BTreeMap<String, String> {
    volume
        .secrets
        .iter()
        .map(|(key, data)| (key.clone(), String::from_utf8_lossy(data.reveal()).into_owned()))
        .collect()
}

/// Returns the outcome of an operation for a plugin without a controller service. As in swarmkit, the volume is assumed
/// to exist, with its name as its ID.
fn without_controller(volume: &CsiVolume, operation: VolumeOperation) -> VolumeOutcome {
    match operation {
        VolumeOperation::Create => VolumeOutcome::Created(VolumeInfo {
            handle: volume.spec.name.clone(),
            ..VolumeInfo::default()
        }),
        VolumeOperation::Publish { node, .. } => VolumeOutcome::Published {
            node,
            context: Labels::new(),
        },
        VolumeOperation::Unpublish { node, .. } => VolumeOutcome::Unpublished { node },
        VolumeOperation::Delete => VolumeOutcome::Deleted,
    }
}

fn has_capability(response: &csi::Capabilities, rpc_type: i32) -> bool {
    response
        .capabilities
        .iter()
        .any(|capability| capability.rpc.is_some_and(|rpc| rpc.r#type == rpc_type))
}

fn path_string(path: &Path) -> String {
    path.display().to_string()
}

/// Status codes after which the call may have taken effect, or still may.
const INDETERMINATE_CODES: [Code; 6] = [
    Code::Aborted,
    Code::Cancelled,
    Code::DeadlineExceeded,
    Code::Internal,
    Code::Unavailable,
    Code::Unknown,
];
/// CSI controller service capability.
const PUBLISH_UNPUBLISH_VOLUME: i32 = 2;
/// CSI node service capability.
const STAGE_UNSTAGE_VOLUME: i32 = 1;

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn an_unimplemented_call_is_repeated_only_after_the_plugin_restarts() {
        let socket = tempfile::NamedTempFile::new().unwrap();
        let plugins = CsiPlugins::new([("san".to_owned(), socket.path().to_owned())], Plugins::default());
        let plugin = plugins.plugin("san", Capability::CsiNode).unwrap();
        let sent = &Cell::new(0);
        let request = |code| async move {
            sent.set(sent.get() + 1);
            Err::<Response<()>, _>(Status::new(code, ""))
        };
        for _ in 0..2 {
            let error = plugin
                .call("NodeStageVolume", request(Code::Unimplemented))
                .await
                .unwrap_err();
            assert!(
                error.to_string().contains("does not implement NodeStageVolume"),
                "{error}"
            );
            plugin
                .call("NodePublishVolume", request(Code::Unavailable))
                .await
                .unwrap_err();
        }
        assert_eq!(sent.get(), 3, "other errors are retried");
        socket.as_file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        plugin
            .call("NodeStageVolume", request(Code::Unimplemented))
            .await
            .unwrap_err();
        assert_eq!(sent.get(), 4);
    }

    #[tokio::test]
    async fn without_a_controller_the_name_of_a_volume_is_its_id() {
        use shoal_proto::model::{Id, VolumeSpec};
        let registry = Plugins::default();
        registry.register(Registration {
            id: "1".into(),
            name: "san:latest".into(),
            enabled: true,
            capabilities: vec![Capability::CsiNode],
            socket: PathBuf::new(),
            rootfs: PathBuf::new(),
            propagated_mount: None,
        });
        let plugins = CsiPlugins::new([], registry);
        let spec = VolumeSpec {
            name: "data".into(),
            driver: "san".into(),
            ..VolumeSpec::default()
        };
        let mut volume = CsiVolume {
            id: Id::from_random(1),
            spec,
            info: VolumeInfo::default(),
            secrets: Default::default(),
        };
        let created = plugins.control(&volume, VolumeOperation::Create).await;
        assert!(
            matches!(&created, VolumeOutcome::Created(info) if info.handle == "data"),
            "{created:?}"
        );
        volume.info.handle = "from-a-controller".into();
        assert!(matches!(
            plugins.control(&volume, VolumeOperation::Delete).await,
            VolumeOutcome::Rejected(_)
        ));
    }
}
