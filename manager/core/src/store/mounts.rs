//! The local volumes that a task spec mounts, and their names on a node.

use shoal_proto::model::{Mount, MountKind, NodeDescription, NodeId, Task, TaskSpec, VolumeRecord, VolumeStorage};
use shoal_proto::template::{Budget, Scope, TaskContext, Template};

use super::Tables;

/// A mount of a named volume that outlives the task, and that may exist only on one node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalMount<'a> {
    /// The volume's name, which may be a template.
    pub(crate) source: &'a str,
    pub(crate) target: &'a str,
    pub(crate) is_writable: bool,
    /// The host's directory or block device, if the data is not in the data root.
    pub(crate) device: Option<&'a String>,
}

impl<'a> LocalMount<'a> {
    fn new(mount: &'a Mount) -> Option<Self> {
        let MountKind::Volume { source, options } = &mount.kind else { return None };
        let is_per_task = source.is_empty() || source.contains(".Task.ID") || source.contains(".Task.Name");
        if is_per_task || !matches!(options.driver.as_str(), "" | "local") {
            return None;
        }
        let device = match VolumeStorage::from_options(&options.driver_options) {
            VolumeStorage::DataRoot => None,
            VolumeStorage::Host => options.driver_options.get("device"),
            VolumeStorage::Anywhere => return None,
        };
        Some(Self { source, target: &mount.target, is_writable: !mount.read_only, device })
    }

    /// Returns the name that the volume has if the task runs on the node.
    pub(crate) fn name_on(&self, tables: &Tables, task: &Task, node: NodeId) -> String {
        match tables.node(node) {
            Some(known) => self.expand(task, Some(node), &known.description),
            None => self.expand(task, Some(node), &NodeDescription::default()),
        }
    }

    /// Returns the name that the volume has on every node, unless its template refers to the node.
    pub(crate) fn name(&self, task: &Task) -> String {
        self.expand(task, None, &NodeDescription::default())
    }

    /// Returns whether the task would get the record's volume through this mount on the record's node.
    pub(crate) fn is_for(&self, tables: &Tables, task: &Task, record: &VolumeRecord) -> bool {
        if tables.node(record.node).is_some() {
            return self.name_on(tables, task, record.node) == record.name;
        }
        let removed = NodeDescription { hostname: record.hostname.clone(), ..NodeDescription::default() };
        self.expand(task, Some(record.node), &removed) == record.name
    }

    fn expand(&self, task: &Task, node: Option<NodeId>, description: &NodeDescription) -> String {
        if !self.source.contains("{{") {
            return self.source.to_owned();
        }
        volume_name(&Task { node, ..task.clone() }, description, self.source)
    }
}

/// Returns the spec's mounts of named local volumes.
pub(crate) fn local_mounts(spec: &TaskSpec) -> impl Iterator<Item = LocalMount<'_>> {
    spec.container.mounts.iter().filter_map(LocalMount::new)
}

/// Returns whether the spec mounts a named local volume.
pub(crate) fn has_local_volumes(spec: &TaskSpec) -> bool {
    local_mounts(spec).next().is_some()
}

/// Returns whether the task would mount the record's volume if it ran on the record's node.
pub(crate) fn is_mounted(tables: &Tables, task: &Task, record: &VolumeRecord) -> bool {
    local_mounts(&task.spec).any(|mount| mount.is_for(tables, task, record))
}

/// Expands a mount source, which may be a template. If expansion fails, returns the source unchanged, which matches no
/// volume.
pub(crate) fn volume_name(task: &Task, node: &NodeDescription, source: &str) -> String {
    let expand = |template: Template| template.expand(&TaskContext::new(task, node), &mut Budget::for_spec());
    Template::parse(source, Scope::Spec).and_then(expand).unwrap_or_else(|_| source.to_owned())
}
