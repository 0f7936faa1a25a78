//! Calls of CSI plugins, each by a connection of its own: a plugin may start again at any time, and any call may be repeated.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_proto::grpc::csi::controller_client::ControllerClient;
use shoal_proto::grpc::csi::node_client::NodeClient;
use shoal_proto::grpc::csi::volume_capability::{AccessMode, Mode, MountVolume};
use shoal_proto::grpc::csi::{self, Nothing};
use shoal_proto::model::{
    CsiNode, Labels, Topology, VolumeAccess, VolumeAssignment, VolumeBrief, VolumeInfo, VolumeOrder, VolumeOutcome,
    VolumeScope, VolumeSharing,
};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use crate::executor::chain;
use crate::limits::{CSI_ANSWER, CSI_ANSWER_BYTES};

/// The sockets of this host's plugins, by name. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct CsiPlugins(Arc<BTreeMap<String, PathBuf>>);

/// Why a plugin did not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub(super) enum CsiError {
    #[error("this host has no CSI plugin {0}: start shoald with --csi-plugin {0}=SOCKET")]
    Unknown(String),
    #[error("failed to reach the plugin at {}", .0.display())]
    Unreachable(PathBuf, #[source] tonic::transport::Error),
    #[error("the plugin says {0:?}: {1}")]
    Refused(Code, String),
    #[error("failed to use the volume's folder")]
    Folder(#[from] std::io::Error),
}

impl From<Status> for CsiError {
    fn from(status: Status) -> Self {
        Self::Refused(status.code(), status.message().to_owned())
    }
}

/// Where a plugin mounts a volume for the host, and where for containers.
#[derive(Debug)]
pub(super) struct Places {
    pub(super) staged: PathBuf,
    pub(super) published: PathBuf,
}

impl CsiPlugins {
    /// These; none needs to run yet.
    pub fn new(sockets: impl IntoIterator<Item = (String, PathBuf)>) -> Self {
        Self(Arc::new(sockets.into_iter().collect()))
    }

    /// Has the controller of a volume's plugin do something.
    pub async fn control(&self, volume: &VolumeBrief, order: VolumeOrder) -> VolumeOutcome {
        self.try_control(volume, order).await.unwrap_or_else(|error| match error {
            CsiError::Refused(code, _) if DOUBTFUL.contains(&code) => VolumeOutcome::Failed(chain(&error)),
            _ => VolumeOutcome::Refused(chain(&error)),
        })
    }

    async fn try_control(&self, volume: &VolumeBrief, order: VolumeOrder) -> Result<VolumeOutcome, CsiError> {
        let channel = self.connect(&volume.spec.driver).await?;
        let mut plugin = ControllerClient::new(channel).max_decoding_message_size(CSI_ANSWER_BYTES);
        let attaches = can(plugin.controller_get_capabilities(Nothing {}).await?, PUBLISH_UNPUBLISH_VOLUME);
        let (volume_id, secrets) = (volume.info.handle.clone(), secrets(volume));
        Ok(match order {
            VolumeOrder::Create => {
                let made = plugin.create_volume(request(volume)).await?.into_inner().volume;
                let made = made.ok_or_else(|| Status::internal("its answer names no volume"))?;
                VolumeOutcome::Created(VolumeInfo {
                    handle: made.volume_id,
                    capacity_bytes: made.capacity_bytes,
                    context: made.volume_context,
                    topologies: made.accessible_topology.into_iter().map(|place| place.segments).collect(),
                })
            }
            VolumeOrder::Publish { node, .. } if !attaches => VolumeOutcome::Published { node, context: Labels::new() },
            VolumeOrder::Publish { node, handle: node_id } => {
                let (volume_capability, volume_context) =
                    (Some(capability(&volume.spec.access)), volume.info.context.clone());
                let request = csi::ControllerPublishVolumeRequest {
                    volume_id,
                    node_id,
                    volume_capability,
                    secrets,
                    volume_context,
                };
                let context = plugin.controller_publish_volume(request).await?.into_inner().publish_context;
                VolumeOutcome::Published { node, context }
            }
            VolumeOrder::Unpublish { node, handle: node_id } => {
                if attaches {
                    let request = csi::ControllerUnpublishVolumeRequest { volume_id, node_id, secrets };
                    plugin.controller_unpublish_volume(request).await?;
                }
                VolumeOutcome::Unpublished { node }
            }
            VolumeOrder::Delete => {
                plugin.delete_volume(csi::DeleteVolumeRequest { volume_id, secrets }).await?;
                VolumeOutcome::Deleted
            }
        })
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// What a plugin says of this host.
    pub(super) async fn describe(&self, driver: &str) -> Result<CsiNode, CsiError> {
        let told = self.on_node(driver).await?.0.node_get_info(Nothing {}).await?.into_inner();
        Ok(CsiNode {
            handle: told.node_id,
            volumes_max: u64::try_from(told.max_volumes_per_node).unwrap_or_default(),
            topology: told.accessible_topology.unwrap_or_default().segments,
        })
    }

    pub(super) async fn mount(&self, (volume, publication): &VolumeAssignment, at: &Places) -> Result<(), CsiError> {
        let (mut plugin, stages) = self.on_node(&volume.spec.driver).await?;
        let staging = csi::NodeStageVolumeRequest {
            volume_id: volume.info.handle.clone(),
            publish_context: publication.context.clone(),
            staging_target_path: if stages { text(&at.staged) } else { String::new() },
            volume_capability: Some(capability(&volume.spec.access)),
            secrets: secrets(volume),
            volume_context: volume.info.context.clone(),
        };
        if stages {
            plugin.node_stage_volume(staging.clone()).await?;
        }
        let publishing = csi::NodePublishVolumeRequest {
            volume_id: staging.volume_id,
            publish_context: staging.publish_context,
            staging_target_path: staging.staging_target_path,
            target_path: text(&at.published),
            volume_capability: staging.volume_capability,
            readonly: volume.spec.access.sharing == VolumeSharing::ReadOnly,
            secrets: staging.secrets,
            volume_context: staging.volume_context,
        };
        Ok(plugin.node_publish_volume(publishing).await.map(drop)?)
    }

    pub(super) async fn unmount(&self, driver: &str, handle: &str, at: &Places) -> Result<(), CsiError> {
        let (mut plugin, stages) = self.on_node(driver).await?;
        let volume_at = |path| csi::VolumeAtPath { volume_id: handle.to_owned(), path: text(path) };
        // Whether anything is left of one that the plugin does not know shows when its folder is removed.
        let unknown =
            |status: Status| if status.code() == Code::NotFound { Ok(()) } else { Err(CsiError::from(status)) };
        plugin.node_unpublish_volume(volume_at(&at.published)).await.map(drop).or_else(unknown)?;
        if stages {
            plugin.node_unstage_volume(volume_at(&at.staged)).await.map(drop).or_else(unknown)?;
        }
        Ok(())
    }

    /// A plugin's part for this host, and whether it stages volumes.
    async fn on_node(&self, driver: &str) -> Result<(NodeClient<Channel>, bool), CsiError> {
        let mut plugin = NodeClient::new(self.connect(driver).await?).max_decoding_message_size(CSI_ANSWER_BYTES);
        let stages = can(plugin.node_get_capabilities(Nothing {}).await?, STAGE_UNSTAGE_VOLUME);
        Ok((plugin, stages))
    }

    async fn connect(&self, driver: &str) -> Result<Channel, CsiError> {
        let socket = self.0.get(driver).ok_or_else(|| CsiError::Unknown(driver.to_owned()))?;
        let unreachable = |error| CsiError::Unreachable(socket.clone(), error);
        let endpoint = Endpoint::from_shared(format!("unix://{}", socket.display())).map_err(unreachable)?;
        endpoint.connect_timeout(CSI_ANSWER).timeout(CSI_ANSWER).connect().await.map_err(unreachable)
    }
}

fn request(volume: &VolumeBrief) -> csi::CreateVolumeRequest {
    let spec = &volume.spec;
    let places = |all: &[Topology]| all.iter().map(|place| csi::Topology { segments: place.clone() }).collect();
    let reach = csi::TopologyRequirement { requisite: places(&spec.requisite), preferred: places(&spec.preferred) };
    let range = csi::CapacityRange { required_bytes: spec.required_bytes, limit_bytes: spec.limit_bytes };
    csi::CreateVolumeRequest {
        name: spec.name.clone(),
        // The specification allows neither to be there and say nothing.
        capacity_range: Some(range).filter(|range| *range != csi::CapacityRange::default()),
        accessibility_requirements: Some(reach).filter(|reach| *reach != csi::TopologyRequirement::default()),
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
    let mount = access.file_system.clone().map(|it| MountVolume { fs_type: it.kind, mount_flags: it.flags });
    let block = mount.is_none().then_some(Nothing {});
    csi::VolumeCapability { block, mount, access_mode: Some(AccessMode { mode: mode.into() }) }
}

fn secrets(volume: &VolumeBrief) -> Labels {
    volume
        .secrets
        .iter()
        .map(|(key, data)| (key.clone(), String::from_utf8_lossy(data.reveal()).into_owned()))
        .collect()
}

fn can(told: Response<csi::Capabilities>, calls: i32) -> bool {
    told.into_inner().capabilities.iter().any(|one| one.rpc.is_some_and(|rpc| rpc.r#type == calls))
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// Answers after which a call may have taken effect, or may yet.
const DOUBTFUL: [Code; 6] =
    [Code::Aborted, Code::Cancelled, Code::DeadlineExceeded, Code::Internal, Code::Unavailable, Code::Unknown];
/// A capability of controllers.
const PUBLISH_UNPUBLISH_VOLUME: i32 = 2;
/// A capability of a plugin's part on a node.
const STAGE_UNSTAGE_VOLUME: i32 = 1;
