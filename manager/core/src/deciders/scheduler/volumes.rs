//! Which cluster volumes a task gets on a node, or what is in the way there.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{
    Availability, MountKind, Node, NodeDescription, NodeId, Task, TaskId, Volume, VolumeId, VolumeScope, VolumeSharing,
    VolumeUse,
};
use shoal_proto::template::{Allowance, Scope, TaskContext, Template};

use crate::limits::VOLUME_USERS_MAX;
use crate::store::Tables;

/// Why a mount can't be served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Obstacle<'a> {
    /// As the spec has it.
    pub(super) source: &'a str,
    pub(super) cause: Cause<'a>,
}

/// From the farthest to the nearest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause<'a> {
    Missing,
    /// With what its plugin said last.
    NotMade(&'a str),
    NoPlugin(&'a str),
    OutOfReach,
    ReadOnly,
    NotActive,
    NodeFull,
    InUse,
}

impl Obstacle<'_> {
    pub(super) fn detail(&self) -> String {
        let source = self.source;
        match self.cause {
            Cause::Missing => format!("no volume {source}"),
            Cause::NotMade("") => format!("volume {source} is not made yet"),
            Cause::NotMade(error) => format!("volume {source} is not made ({error})"),
            Cause::NoPlugin(driver) => format!("no CSI plugin {driver}"),
            Cause::OutOfReach => format!("volume {source} is out of reach"),
            Cause::ReadOnly => format!("volume {source} is shared read-only"),
            Cause::NotActive => format!("volume {source} is paused or drained"),
            Cause::NodeFull => "no room for another volume".to_owned(),
            Cause::InUse => format!("volume {source} is in use"),
        }
    }

    pub(super) fn remedy(&self, node: &str) -> String {
        let source = self.source;
        match self.cause {
            Cause::Missing => format!("create cluster volume {source}"),
            Cause::NotMade(_) => format!("see that the plugin of {source} works on the leader's host"),
            Cause::NoPlugin(driver) => {
                format!("start the plugin on {node}, and shoald with --csi-plugin {driver}=SOCKET")
            }
            Cause::OutOfReach | Cause::NodeFull => format!("add a node in the topology of {source}"),
            Cause::ReadOnly => format!("mount {source} readonly"),
            Cause::NotActive => format!("make {source} available: volume update --availability active"),
            Cause::InUse => format!("end the task that has {source}; if its node is off for good, remove that node"),
        }
    }
}

/// What a task gets that is placed on a node: there is all of it, or it would not be placed there.
pub(crate) fn chosen_volumes(tables: &Tables, task: TaskId, node: NodeId) -> Choice {
    let task = tables.task(task).filter(|task| task.has_cluster_volumes());
    task.and_then(|task| choose(tables, task, tables.node(node)?).ok()).unwrap_or_default()
}

type Choice = BTreeMap<VolumeId, VolumeUse>;

/// A volume for each mount. Of a group, one that is on the node already comes first.
pub(super) fn choose<'a>(tables: &'a Tables, task: &'a Task, node: &Node) -> Result<Choice, Obstacle<'a>> {
    let mut chosen = Choice::new();
    for (place, mount) in task.spec.container.mounts.iter().enumerate() {
        let MountKind::Cluster { source } = &mount.kind else { continue };
        let mut volumes: Vec<_> = tables.volumes_called(&volume_name(task, &node.description, source)).collect();
        volumes.sort_by_key(|it| (chosen.contains_key(&it.id), !it.publications.contains_key(&node.id)));
        let mut cause = Cause::Missing;
        let found = volumes.into_iter().find(|volume| {
            let fits = check_reach(tables, volume, node, &chosen).and(check_sharing(volume, node.id, !mount.read_only));
            fits.map_err(|nearer| cause = cause.max(nearer)).is_ok()
        });
        let unused = VolumeUse { node: node.id, mounts: BTreeSet::new(), writes: false };
        let using = chosen.entry(found.ok_or(Obstacle { source, cause })?.id).or_insert(unused);
        using.mounts.insert(place);
        using.writes |= !mount.read_only;
    }
    Ok(chosen)
}

/// Nodes that have a volume which the task could use and nobody does: there it need not be attached anew.
pub(super) fn idle_at(tables: &Tables, task: &Task) -> BTreeSet<NodeId> {
    let sources = task.spec.container.mounts.iter().filter_map(|mount| match &mount.kind {
        MountKind::Cluster { source } => Some(volume_name(task, &NodeDescription::default(), source)),
        _ => None,
    });
    let idle = sources.flat_map(|source| tables.volumes_called(&source)).filter(|volume| volume.users.is_empty());
    idle.flat_map(|volume| volume.publications.keys().copied()).collect()
}

/// What the source of a mount comes to, which may be a template. One that fails stays as it is, and is no volume's name.
pub(crate) fn volume_name(task: &Task, node: &NodeDescription, source: &str) -> String {
    let expand = |template: Template| template.expand(&TaskContext::new(task, node), &mut Allowance::of_spec());
    Template::parse(source, Scope::Spec).and_then(expand).unwrap_or_else(|_| source.to_owned())
}

fn check_reach<'a>(tables: &Tables, volume: &'a Volume, node: &Node, chosen: &Choice) -> Result<(), Cause<'a>> {
    let driver = &volume.spec.driver;
    let info = volume.info.as_ref().ok_or(Cause::NotMade(&volume.error))?;
    let plugin = node.description.csi.get(driver).ok_or(Cause::NoPlugin(driver))?;
    let is_here = |(key, value)| plugin.topology.get::<String>(key) == Some(value);
    let others = || {
        let had = tables.node_volumes(node.id).chain(chosen.keys().filter_map(|id| tables.volume(*id)));
        had.filter(|it| it.id != volume.id && it.spec.driver == *driver).map(|it| it.id).collect::<BTreeSet<_>>()
    };
    if volume.removed {
        Err(Cause::Missing)
    } else if !info.topologies.is_empty() && !info.topologies.iter().any(|place| place.iter().all(is_here)) {
        Err(Cause::OutOfReach)
    } else if volume.spec.availability != Availability::Active {
        Err(Cause::NotActive)
    } else if plugin.volumes_max > 0 && others().len() as u64 >= plugin.volumes_max {
        Err(Cause::NodeFull)
    } else {
        Ok(())
    }
}

fn check_sharing(volume: &Volume, node: NodeId, writes: bool) -> Result<(), Cause<'static>> {
    let access = &volume.spec.access;
    let excludes = |user: &VolumeUse| {
        (access.scope == VolumeScope::Single && user.node != node)
            || access.sharing == VolumeSharing::None
            || (access.sharing == VolumeSharing::OneWriter && user.writes && writes)
    };
    // A task that the managers have given up may write on until its node has unmounted the volume.
    let is_leaving = |other: &NodeId| *other != node && volume.users.values().all(|user| user.node != *other);
    let may_be_written =
        access.sharing == VolumeSharing::OneWriter && writes && volume.publications.keys().any(is_leaving);
    if access.sharing == VolumeSharing::ReadOnly && writes {
        Err(Cause::ReadOnly)
    } else if may_be_written || volume.users.len() >= VOLUME_USERS_MAX || volume.users.values().any(excludes) {
        Err(Cause::InUse)
    } else {
        Ok(())
    }
}
