//! Selects the cluster volumes that a task gets on a node, or explains why it cannot have them.
//!
//! As in CSI, a volume is *published* on a node when it is attached there. Its *users* are the tasks that hold it.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{
    Availability, MountKind, Node, NodeDescription, NodeId, Task, Volume, VolumeId, VolumeScope, VolumeSharing,
    VolumeUse,
};

use crate::limits::VOLUME_USERS_MAX;
use crate::store::Tables;
use crate::store::mounts::volume_name;

/// The reason why a cluster volume mount cannot be satisfied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct VolumeObstacle<'a> {
    /// The mount source as written in the spec.
    pub(super) source: &'a str,
    pub(super) cause: ObstacleCause<'a>,
}

/// The causes are ordered from the furthest from success to the closest. Of several volumes, the closest is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ObstacleCause<'a> {
    Missing,
    /// Contains the plugin's last error, if any.
    NotCreated(&'a str),
    NoPlugin(&'a str),
    OutsideTopology,
    ReadOnly,
    NotActive,
    NodeFull,
    InUse,
}

impl VolumeObstacle<'_> {
    pub(super) fn detail(&self) -> String {
        let source = self.source;
        match self.cause {
            ObstacleCause::Missing => format!("no volume {source}"),
            ObstacleCause::NotCreated("") => format!("volume {source} is not created yet"),
            ObstacleCause::NotCreated(error) => format!("volume {source} is not created ({error})"),
            ObstacleCause::NoPlugin(driver) => format!("no CSI plugin {driver}"),
            ObstacleCause::OutsideTopology => format!("volume {source} is not accessible"),
            ObstacleCause::ReadOnly => format!("volume {source} is shared read-only"),
            ObstacleCause::NotActive => format!("volume {source} is paused or drained"),
            ObstacleCause::NodeFull => "volume limit reached".to_owned(),
            ObstacleCause::InUse => format!("volume {source} is in use"),
        }
    }

    pub(super) fn remedy(&self, node: &str) -> String {
        let source = self.source;
        match self.cause {
            ObstacleCause::Missing => format!("create cluster volume {source}"),
            ObstacleCause::NotCreated(_) => format!("check that the plugin of {source} works on the leader's host"),
            ObstacleCause::NoPlugin(driver) => {
                format!("install the plugin on {node}, or start it and shoald with --csi-plugin {driver}=SOCKET")
            }
            ObstacleCause::OutsideTopology | ObstacleCause::NodeFull => {
                format!("add a node in the topology of {source}")
            }
            ObstacleCause::ReadOnly => format!("mount {source} readonly"),
            ObstacleCause::NotActive => format!("make {source} available: volume update --availability active"),
            ObstacleCause::InUse => {
                format!("stop the task that uses {source}; if its node is permanently down, remove that node")
            }
        }
    }
}

/// Returns the volumes for a task that is being assigned to a node. The scheduler has already checked that all are
/// available.
pub(crate) fn chosen_volumes(tables: &Tables, task: &Task, node: NodeId) -> VolumeChoice {
    if !task.has_cluster_volumes() {
        return VolumeChoice::new();
    }
    tables
        .node(node)
        .and_then(|node| choose(tables, task, node).ok())
        .unwrap_or_default()
}

type VolumeChoice = BTreeMap<VolumeId, VolumeUse>;

/// Selects a volume for each cluster mount. A `group:NAME` source matches several volumes. Of those, one that no other
/// mount has chosen is preferred, and then one that is already published on the node.
///
/// If several mounts fail, returns the obstacle that is furthest from success. A volume that the task's predecessor
/// still uses must not hide a missing one.
pub(super) fn choose<'a>(tables: &'a Tables, task: &'a Task, node: &Node) -> Result<VolumeChoice, VolumeObstacle<'a>> {
    let mut chosen = VolumeChoice::new();
    let mut obstacles = Vec::new();
    for (index, mount) in task.spec.container.mounts.iter().enumerate() {
        let MountKind::Cluster { source } = &mount.kind else {
            continue;
        };
        let mut volumes: Vec<_> = tables
            .volumes_by_source(&volume_name(task, &node.description, source))
            .collect();
        volumes.sort_by_key(|volume| {
            let is_taken = chosen.contains_key(&volume.id);
            let needs_attach = !volume.publications.contains_key(&node.id);
            (is_taken, needs_attach)
        });
        let mut cause = ObstacleCause::Missing;
        let mut found = None;
        for volume in volumes {
            let accessible = check_accessible(tables, volume, node, &chosen);
            match accessible.and(check_sharing(volume, node.id, !mount.read_only)) {
                Ok(()) => {
                    found = Some(volume);
                    break;
                }
                Err(obstacle) => cause = cause.max(obstacle),
            }
        }
        let Some(volume) = found else {
            obstacles.push(VolumeObstacle { source, cause });
            continue;
        };
        let volume_user = chosen.entry(volume.id).or_insert(VolumeUse {
            node: node.id,
            mounts: BTreeSet::new(),
            writes: false,
        });
        volume_user.mounts.insert(index);
        volume_user.writes |= !mount.read_only;
    }
    match obstacles.into_iter().min_by_key(|obstacle| obstacle.cause) {
        Some(obstacle) => Err(obstacle),
        None => Ok(chosen),
    }
}

/// Returns the nodes that have an unused volume published that the task could use, which avoids another attach.
pub(super) fn nodes_with_idle_volumes(tables: &Tables, task: &Task) -> BTreeSet<NodeId> {
    let sources = task.spec.container.mounts.iter().filter_map(|mount| match &mount.kind {
        MountKind::Cluster { source } => Some(volume_name(task, &NodeDescription::default(), source)),
        _ => None,
    });
    let idle = sources
        .flat_map(|source| tables.volumes_by_source(&source))
        .filter(|volume| volume.users.is_empty());
    idle.flat_map(|volume| volume.publications.keys().copied()).collect()
}

/// Checks that the volume exists, is active, and can be attached to the node in addition to the `chosen` volumes.
fn check_accessible<'a>(
    tables: &Tables,
    volume: &'a Volume,
    node: &Node,
    chosen: &VolumeChoice,
) -> Result<(), ObstacleCause<'a>> {
    let driver = &volume.spec.driver;
    let info = volume.info.as_ref().ok_or(ObstacleCause::NotCreated(&volume.error))?;
    let plugin = node
        .description
        .csi_node(driver)
        .ok_or(ObstacleCause::NoPlugin(driver))?;
    if volume.removed {
        return Err(ObstacleCause::Missing);
    }
    let node_has_segment = |(key, value)| plugin.topology.get::<String>(key) == Some(value);
    let is_in_topology = info
        .topologies
        .iter()
        .any(|topology| topology.iter().all(node_has_segment));
    // A volume without topologies is accessible from every node.
    if !info.topologies.is_empty() && !is_in_topology {
        return Err(ObstacleCause::OutsideTopology);
    }
    if volume.spec.availability != Availability::Active {
        return Err(ObstacleCause::NotActive);
    }
    if plugin.volumes_max > 0 && other_volume_count(tables, volume, node, chosen) >= plugin.volumes_max {
        return Err(ObstacleCause::NodeFull);
    }
    Ok(())
}

/// Counts the other volumes of the same plugin that are on the node or among the `chosen` ones.
fn other_volume_count(tables: &Tables, volume: &Volume, node: &Node, chosen: &VolumeChoice) -> u64 {
    let newly_chosen = chosen.keys().filter_map(|id| tables.volume(*id));
    let others: BTreeSet<VolumeId> = tables
        .node_volumes(node.id)
        .chain(newly_chosen)
        .filter(|other| other.id != volume.id && other.spec.driver == volume.spec.driver)
        .map(|other| other.id)
        .collect();
    others.len() as u64
}

/// Checks that the volume's access mode allows one more user on the node.
fn check_sharing(volume: &Volume, node: NodeId, writes: bool) -> Result<(), ObstacleCause<'static>> {
    let access = &volume.spec.access;
    let excludes = |user: &VolumeUse| {
        let pins_other_node = access.scope == VolumeScope::Single && user.node != node;
        let is_other_writer = access.sharing == VolumeSharing::OneWriter && user.writes && writes;
        pins_other_node || is_other_writer || access.sharing == VolumeSharing::None
    };
    // A task that the managers have abandoned may keep writing until its node has unmounted the volume. A node that
    // still has the volume published without a user therefore counts as a writer.
    let is_leaving = |other: &NodeId| *other != node && volume.users.values().all(|user| user.node != *other);
    let may_be_written =
        access.sharing == VolumeSharing::OneWriter && writes && volume.publications.keys().any(is_leaving);
    if access.sharing == VolumeSharing::ReadOnly && writes {
        Err(ObstacleCause::ReadOnly)
    } else if may_be_written || volume.users.len() >= VOLUME_USERS_MAX || volume.users.values().any(excludes) {
        Err(ObstacleCause::InUse)
    } else {
        Ok(())
    }
}
