//! The table of cluster volumes, indexed by ID, by mount source and by node.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{Id, NodeId, Task, Volume, VolumeId};

use super::cow_map::CowMap;
use super::{Tables, fold_case};
use crate::ObjectKey;

/// The table of cluster volumes.
#[derive(Debug, Clone, Default)]
pub(super) struct Volumes {
    by_id: CowMap<VolumeId, Arc<Volume>>,
    by_source: CowMap<(String, VolumeId), ()>,
    by_node: CowMap<(NodeId, VolumeId), ()>,
}

impl Tables {
    #[must_use]
    pub fn volume(&self, id: VolumeId) -> Option<&Arc<Volume>> {
        self.volumes.by_id.get(&id)
    }

    /// Returns all cluster volumes in ID order.
    pub fn volumes(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.volumes.by_id.values()
    }

    /// Returns the volume with this name, or the volumes of `group:NAME`, ignoring case.
    pub fn volumes_by_source<'a>(&'a self, source: &str) -> impl Iterator<Item = &'a Arc<Volume>> + use<'a> {
        let source = fold_case(source);
        let from = self
            .volumes
            .by_source
            .iter_from((source.clone(), VolumeId::from_random(0)));
        from.take_while(move |((owner, _), ())| *owner == source)
            .filter_map(|((_, id), ())| self.volume(*id))
    }

    /// Returns the volumes that are published on a node or used by a task there.
    pub fn node_volumes(&self, node: NodeId) -> impl Iterator<Item = &Arc<Volume>> {
        let from = self.volumes.by_node.iter_from((node, VolumeId::from_random(0)));
        from.take_while(move |((owner, _), ())| *owner == node)
            .filter_map(|((_, id), ())| self.volume(*id))
    }

    /// Returns the volumes that a task uses.
    pub fn task_volumes(&self, task: &Task) -> impl Iterator<Item = &Arc<Volume>> {
        let node = if task.has_cluster_volumes() { task.node } else { None };
        node.into_iter()
            .flat_map(|node| self.node_volumes(node))
            .filter(|volume| volume.users.contains_key(&task.id))
    }

    /// Sets or removes a volume and returns the previous value.
    pub(super) fn set_volume(&mut self, id: VolumeId, volume: Option<Arc<Volume>>) -> Option<Arc<Volume>> {
        let Volumes {
            by_id,
            by_source,
            by_node,
        } = &mut self.volumes;
        let before = match volume.clone() {
            Some(volume) => by_id.insert(id, volume),
            None => by_id.remove(&id),
        };
        update_index(by_source, id, sources, before.as_deref(), volume.as_deref());
        update_index(by_node, id, nodes, before.as_deref(), volume.as_deref());
        if before.as_ref().map(|before| &before.spec) != volume.as_ref().map(|after| &after.spec) {
            self.record_spec_write(ObjectKey::Volume(id));
        }
        before
    }
}

fn update_index<K: Ord + Clone>(
    index: &mut CowMap<(K, VolumeId), ()>,
    id: VolumeId,
    keys_of: fn(&Volume) -> BTreeSet<K>,
    before: Option<&Volume>,
    after: Option<&Volume>,
) {
    let old_keys = before.map(keys_of).unwrap_or_default();
    let new_keys = after.map(keys_of).unwrap_or_default();
    for removed in old_keys.difference(&new_keys) {
        index.remove(&(removed.clone(), id));
    }
    for added in new_keys.difference(&old_keys) {
        index.insert((added.clone(), id), ());
    }
}

fn sources(volume: &Volume) -> BTreeSet<String> {
    [
        fold_case(&volume.spec.name),
        format!("group:{}", fold_case(&volume.spec.group)),
    ]
    .into()
}

fn nodes(volume: &Volume) -> BTreeSet<NodeId> {
    volume
        .users
        .values()
        .map(|user| user.node)
        .chain(volume.publications.keys().copied())
        .collect()
}
