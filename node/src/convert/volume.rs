//! Converts cluster volumes.

use std::collections::BTreeMap;

use shoal_api::types;
use shoal_proto::model::{
    CsiNode, MountKind, NodeId, Publication, PublicationState, Task, Topology, Volume, VolumeAccess, VolumeFileSystem,
    VolumeScope, VolumeSharing, VolumeSpec,
};

use super::availability::{api_availability, availability};
use super::validation::{ValidationError, meta};

/// Converts a create request for a cluster volume.
///
/// # Errors
/// Fails unless exactly one access type is set.
pub fn volume_spec(request: types::VolumeCreateRequest) -> Result<VolumeSpec, ValidationError> {
    let spec = request.cluster_volume_spec.unwrap_or_default();
    let topologies = |list: Vec<types::Topology>| list.into_iter().map(|topology| topology.segments).collect();
    Ok(VolumeSpec {
        name: request.name,
        labels: request.labels,
        group: spec.group,
        driver: request.driver,
        options: request.driver_opts,
        access: access(spec.access_mode)?,
        secrets: spec
            .secrets
            .into_iter()
            .map(|entry| (entry.key, entry.secret))
            .collect(),
        requisite: topologies(spec.accessibility_requirements.requisite),
        preferred: topologies(spec.accessibility_requirements.preferred),
        required_bytes: spec.capacity_range.required_bytes,
        limit_bytes: spec.capacity_range.limit_bytes,
        availability: availability(spec.availability),
    })
}

fn access(mode: types::AccessMode) -> Result<VolumeAccess, ValidationError> {
    if mode.mount_volume.is_some() == mode.block_volume.is_some() {
        let remedy = "expected exactly one of MountVolume and BlockVolume (--type mount or --type block)";
        return Err(ValidationError::new(
            "ClusterVolumeSpec.AccessMode",
            "both or neither",
            remedy,
        ));
    }
    Ok(VolumeAccess {
        scope: if mode.scope == types::VolumeScope::Multi {
            VolumeScope::Multi
        } else {
            VolumeScope::Single
        },
        sharing: match mode.sharing {
            types::VolumeSharing::None => VolumeSharing::None,
            types::VolumeSharing::ReadOnly => VolumeSharing::ReadOnly,
            types::VolumeSharing::OneWriter => VolumeSharing::OneWriter,
            types::VolumeSharing::All => VolumeSharing::All,
        },
        file_system: mode.mount_volume.map(|mount| VolumeFileSystem {
            kind: mount.fs_type,
            flags: mount.mount_flags,
        }),
    })
}

/// Converts a cluster volume to its API form.
#[must_use]
pub fn cluster_volume(volume: Volume) -> types::Volume {
    let api_meta = meta(volume.meta);
    let spec = volume.spec;
    let cluster = types::ClusterVolume {
        id: volume.id.to_string(),
        version: api_meta.version,
        created_at: api_meta.created_at,
        updated_at: api_meta.updated_at,
        spec: types::ClusterVolumeSpec {
            group: spec.group,
            access_mode: api_access_mode(spec.access),
            accessibility_requirements: types::TopologyRequirement {
                requisite: api_topologies(spec.requisite),
                preferred: api_topologies(spec.preferred),
            },
            capacity_range: types::CapacityRange {
                required_bytes: spec.required_bytes,
                limit_bytes: spec.limit_bytes,
            },
            secrets: spec
                .secrets
                .into_iter()
                .map(|(key, secret)| types::VolumeSecret { key, secret })
                .collect(),
            availability: api_availability(spec.availability),
        },
        publish_status: volume.publications.into_iter().map(api_publish_status).collect(),
        info: volume.info.map(|info| types::ClusterVolumeInfo {
            capacity_bytes: info.capacity_bytes,
            volume_context: info.context,
            volume_id: info.handle,
            accessible_topology: api_topologies(info.topologies),
        }),
    };
    let mut status = BTreeMap::new();
    if !volume.error.is_empty() {
        status.insert("Error".to_owned(), volume.error.into());
    }
    types::Volume {
        cluster_volume: Some(cluster),
        created_at: api_meta.created_at.to_string(),
        driver: spec.driver,
        labels: spec.labels,
        name: spec.name,
        options: Some(spec.options),
        scope: "global".to_owned(),
        status,
        ..types::Volume::default()
    }
}

/// Returns the volume that each of a task's cluster mounts uses.
#[must_use]
pub fn task_volumes(task: &Task, volumes: &[Volume]) -> Vec<types::VolumeAttachment> {
    let mut attachments = Vec::new();
    for (index, mount) in task.spec.container.mounts.iter().enumerate() {
        let MountKind::Cluster { source } = &mount.kind else {
            continue;
        };
        let backs_mount = |volume: &&Volume| {
            let user = volume.users.get(&task.id);
            user.is_some_and(|user| user.mounts.contains(&index))
        };
        if let Some(volume) = volumes.iter().find(backs_mount) {
            attachments.push(types::VolumeAttachment {
                id: volume.id.to_string(),
                source: source.clone(),
                target: mount.target.clone(),
            });
        }
    }
    attachments
}

pub(super) fn api_csi_info((plugin_name, node): (String, CsiNode)) -> types::NodeCsiInfo {
    let accessible_topology = types::Topology {
        segments: node.topology,
    };
    types::NodeCsiInfo {
        plugin_name,
        node_id: node.handle,
        max_volumes_per_node: node.volumes_max,
        accessible_topology,
    }
}

fn api_access_mode(access: VolumeAccess) -> types::AccessMode {
    types::AccessMode {
        scope: if access.scope == VolumeScope::Multi {
            types::VolumeScope::Multi
        } else {
            types::VolumeScope::Single
        },
        sharing: match access.sharing {
            VolumeSharing::None => types::VolumeSharing::None,
            VolumeSharing::ReadOnly => types::VolumeSharing::ReadOnly,
            VolumeSharing::OneWriter => types::VolumeSharing::OneWriter,
            VolumeSharing::All => types::VolumeSharing::All,
        },
        block_volume: access.file_system.is_none().then_some(types::Empty {}),
        mount_volume: access.file_system.map(|file_system| types::MountVolume {
            fs_type: file_system.kind,
            mount_flags: file_system.flags,
        }),
    }
}

fn api_publish_status((node, publication): (NodeId, Publication)) -> types::PublishStatus {
    let state = match publication.state {
        PublicationState::PendingPublish => "pending-publish",
        PublicationState::Published => "published",
        PublicationState::PendingNodeUnpublish => "pending-node-unpublish",
        PublicationState::PendingUnpublish => "pending-controller-unpublish",
    };
    types::PublishStatus {
        node_id: node.to_string(),
        state: state.to_owned(),
        publish_context: publication.context,
    }
}

fn api_topologies(topologies: Vec<Topology>) -> Vec<types::Topology> {
    topologies
        .into_iter()
        .map(|segments| types::Topology { segments })
        .collect()
}
