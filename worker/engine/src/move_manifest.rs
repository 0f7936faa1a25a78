//! Defines the manifest that the source host of a move sends to the target, and the record that both hosts store about
//! the move.
//!
//! A manifest has no paths of the source's data root. The target derives every path from names that it has validated.
//! Serialized field and variant names are part of the disk and wire formats.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shoal_image::Platform;
use shoal_proto::model::{ContainerKey, MoveSubject, NetworkId, Timestamp, container_id};
use shoal_volume::VolumeDefinition;

use crate::{ContainerSpec, ExitInfo};

/// The container or volumes that a move copies from this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveContent {
    /// The standalone container with this ID, with its writable layer, log and volumes.
    Container(String),
    /// Only volumes. `users` are the IDs of the containers that may use them. The caller stops those containers.
    Volumes { names: Vec<String>, users: Vec<String> },
}

impl MoveContent {
    pub(crate) fn users(&self) -> &[String] {
        match self {
            Self::Container(id) => std::slice::from_ref(id),
            Self::Volumes { users, .. } => users,
        }
    }
}

/// Describes the subject of a move.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MoveManifest {
    /// The source host's platform.
    pub(crate) platform: Platform,
    /// `None` if only volumes move.
    pub(crate) container: Option<ContainerDescription>,
    pub(crate) volumes: Vec<VolumeDefinition>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ContainerDescription {
    pub(crate) key: ContainerKey,
    pub(crate) image_id: String,
    pub(crate) created_at: Timestamp,
    pub(crate) spec: ContainerSpec,
    /// The names of the spec's networks. A local network has another ID on each host.
    pub(crate) networks: BTreeMap<NetworkId, String>,
}

/// The state in which a moved container arrives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalState {
    /// The move stopped the container, so the target starts it.
    pub(crate) was_running: bool,
    pub(crate) should_run: bool,
    pub(crate) restart_count: u32,
    pub(crate) exit: Option<ExitInfo>,
}

/// How far a move has come on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStage {
    /// On the source: the subject cannot be used, changed or removed.
    Fenced { was_running: bool },
    /// On the target: the copy is incomplete.
    Staged,
    /// On the target: the copy is complete and on disk.
    Verified(FinalState),
    /// On the target: the copy is visible. A container that awaits its start is still fenced.
    Published { awaits_start: bool },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MoveRecord {
    /// What moves, in the caller's terms. The engine only stores and returns it.
    pub(crate) subject: MoveSubject,
    pub(crate) manifest: MoveManifest,
    pub(crate) stage: MoveStage,
}

impl MoveManifest {
    /// The IDs of the images that the container uses.
    #[must_use]
    pub fn images(&self) -> Vec<String> {
        let Some(container) = &self.container else {
            return Vec::new();
        };
        let mounted = container.spec.image_mounts.iter().map(|mount| mount.image_id.clone());
        [container.image_id.clone()].into_iter().chain(mounted).collect()
    }

    /// Whether this describes `content` and nothing else.
    #[must_use]
    pub fn describes(&self, content: &MoveContent) -> bool {
        match content {
            MoveContent::Container(id) => self.container_id().as_ref() == Some(id),
            MoveContent::Volumes { names, .. } => {
                self.container.is_none() && self.volumes.iter().map(|volume| &volume.name).eq(names)
            }
        }
    }

    pub(crate) fn container_id(&self) -> Option<String> {
        self.container.as_ref().map(|container| container_id(container.key))
    }

    /// The names of the volumes whose data is copied.
    pub(crate) fn copied_volumes(&self) -> impl Iterator<Item = &str> {
        self.volumes
            .iter()
            .filter(|volume| volume.has_local_data())
            .map(|volume| volume.name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    #[test]
    fn a_manifest_must_not_add_to_what_is_moved() {
        let container = ContainerDescription {
            key: ContainerKey::from_random(1),
            image_id: String::new(),
            created_at: Timestamp(1),
            spec: ContainerSpec::default(),
            networks: BTreeMap::new(),
        };
        let manifest = |has_container: bool, volume: &str| MoveManifest {
            platform: Platform::host(),
            container: has_container.then(|| container.clone()),
            volumes: vec![VolumeDefinition {
                name: volume.into(),
                ..VolumeDefinition::default()
            }],
        };
        let container = |key| MoveContent::Container(container_id(ContainerKey::from_random(key)));
        let volumes = MoveContent::Volumes {
            names: vec!["data".into()],
            users: Vec::new(),
        };
        assert!(manifest(true, "data").describes(&container(1)));
        assert!(!manifest(true, "data").describes(&container(2)));
        assert!(!manifest(false, "data").describes(&container(1)));
        assert!(manifest(false, "data").describes(&volumes));
        assert!(!manifest(false, "other").describes(&volumes));
        assert!(!manifest(true, "data").describes(&volumes));
    }
}
