//! Cluster volumes by identity, by what mounts call them, and by the nodes that have them.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{Id, NodeId, Task, Volume, VolumeId};

use super::shared::SharedMap;
use super::{Tables, folded};
use crate::ObjectKey;

/// The table of cluster volumes.
#[derive(Debug, Clone, Default)]
pub(super) struct Volumes {
    by_id: SharedMap<VolumeId, Arc<Volume>>,
    by_source: SharedMap<(String, VolumeId), ()>,
    by_node: SharedMap<(NodeId, VolumeId), ()>,
}

impl Tables {
    /// One cluster volume.
    #[must_use]
    pub fn volume(&self, id: VolumeId) -> Option<&Arc<Volume>> {
        self.volumes.by_id.get(&id)
    }

    /// All cluster volumes, in the order of their ids.
    pub fn volumes(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.volumes.by_id.values()
    }

    /// The volume of a name, or those of `group:NAME`; letter case aside.
    pub fn volumes_called<'a>(&'a self, source: &str) -> impl Iterator<Item = &'a Arc<Volume>> + use<'a> {
        let source = folded(source);
        let from = self.volumes.by_source.iter_from((source.clone(), VolumeId::from_random(0)));
        from.take_while(move |((of, _), ())| *of == source).filter_map(|((_, id), ())| self.volume(*id))
    }

    /// The volumes that a node has, or that a task there has.
    pub fn node_volumes(&self, node: NodeId) -> impl Iterator<Item = &Arc<Volume>> {
        let from = self.volumes.by_node.iter_from((node, VolumeId::from_random(0)));
        from.take_while(move |((of, _), ())| *of == node).filter_map(|((_, id), ())| self.volume(*id))
    }

    /// The volumes that a task has.
    pub fn task_volumes(&self, task: &Task) -> impl Iterator<Item = &Arc<Volume>> {
        let node = task.node.filter(|_| task.has_cluster_volumes());
        node.into_iter().flat_map(|node| self.node_volumes(node)).filter(|volume| volume.users.contains_key(&task.id))
    }

    /// Answers what was there before.
    pub(super) fn set_volume(&mut self, id: VolumeId, volume: Option<Arc<Volume>>) -> Option<Arc<Volume>> {
        let Volumes { by_id, by_source, by_node } = &mut self.volumes;
        let before = match volume.clone() {
            Some(volume) => by_id.insert(id, volume),
            None => by_id.remove(&id),
        };
        follow(by_source, id, [&before, &volume].map(|it| it.as_deref().map(sources).unwrap_or_default()));
        follow(by_node, id, [&before, &volume].map(|it| it.as_deref().map(nodes).unwrap_or_default()));
        if before.as_ref().map(|it| &it.spec) != volume.as_ref().map(|it| &it.spec) {
            self.note_spec(ObjectKey::Volume(id));
        }
        before
    }
}

fn follow<K: Ord + Clone>(index: &mut SharedMap<(K, VolumeId), ()>, id: VolumeId, [was, is]: [BTreeSet<K>; 2]) {
    for gone in was.difference(&is) {
        index.remove(&(gone.clone(), id));
    }
    for come in is.difference(&was) {
        index.insert((come.clone(), id), ());
    }
}

fn sources(volume: &Volume) -> BTreeSet<String> {
    [folded(&volume.spec.name), format!("group:{}", folded(&volume.spec.group))].into()
}

fn nodes(volume: &Volume) -> BTreeSet<NodeId> {
    volume.users.values().map(|user| user.node).chain(volume.publications.keys().copied()).collect()
}
