//! Volume records by ID, by slot, by node and by name. A record says that a node has a copy of a local volume, and
//! which service slot uses it, if any.

use std::sync::Arc;

use shoal_proto::model::{Id, NodeId, VolumeRecord, VolumeRecordId};

use super::cow_map::CowMap;
use super::{Tables, fold_case};

/// The table of volume records. In the indexes, service names have folded case, and a record that no service uses has
/// the empty name and slot 0.
#[derive(Debug, Clone, Default)]
pub(super) struct VolumeRecords {
    by_id: CowMap<VolumeRecordId, Arc<VolumeRecord>>,
    /// By service and slot.
    by_slot: Index<String, u64>,
    /// By node and volume.
    by_node: Index<NodeId, String>,
    /// By volume and service.
    by_name: Index<String, String>,
}

type Index<A, B> = CowMap<(A, B, VolumeRecordId), Arc<VolumeRecord>>;

/// Returns the records whose key begins with `first`. The default of `B` must be its lowest value.
fn scan<A: Ord + Clone, B: Ord + Clone + Default>(
    index: &Index<A, B>,
    first: A,
) -> impl Iterator<Item = &Arc<VolumeRecord>> {
    let from = index.iter_from((first.clone(), B::default(), VolumeRecordId::from_random(0)));
    from.take_while(move |((key, _, _), _)| *key == first)
        .map(|(_, record)| record)
}

/// Returns the records whose key begins with `first` and `second`.
fn scan_exact<A: Ord + Clone, B: Ord + Clone>(
    index: &Index<A, B>,
    first: A,
    second: B,
) -> impl Iterator<Item = &Arc<VolumeRecord>> {
    let from = index.iter_from((first.clone(), second.clone(), VolumeRecordId::from_random(0)));
    from.take_while(move |((first_key, second_key, _), _)| *first_key == first && *second_key == second)
        .map(|(_, record)| record)
}

impl Tables {
    /// Returns whether the stored volume records are complete. See `volumes::upgrade`.
    #[must_use]
    pub fn has_volume_records(&self) -> bool {
        self.cluster().is_some_and(|cluster| cluster.has_volume_records)
    }

    #[must_use]
    pub fn volume_record(&self, id: VolumeRecordId) -> Option<&Arc<VolumeRecord>> {
        self.volume_records.by_id.get(&id)
    }

    /// Returns all volume records in ID order.
    pub fn volume_records(&self) -> impl Iterator<Item = &Arc<VolumeRecord>> {
        self.volume_records.by_id.values()
    }

    pub(crate) fn volume_record_count(&self) -> usize {
        self.volume_records.by_id.len()
    }

    pub(crate) fn service_volume_records<'a>(
        &'a self,
        service: &str,
    ) -> impl Iterator<Item = &'a Arc<VolumeRecord>> + use<'a> {
        scan(&self.volume_records.by_slot, fold_case(service))
    }

    pub(crate) fn slot_volume_records<'a>(
        &'a self,
        service: &str,
        slot: u64,
    ) -> impl Iterator<Item = &'a Arc<VolumeRecord>> + use<'a> {
        scan_exact(&self.volume_records.by_slot, fold_case(service), slot)
    }

    pub(crate) fn node_volume_records(&self, node: NodeId) -> impl Iterator<Item = &Arc<VolumeRecord>> {
        scan(&self.volume_records.by_node, node)
    }

    /// Returns the records of the volume with this name on one node.
    pub(crate) fn copy_records<'a>(
        &'a self,
        node: NodeId,
        name: &str,
    ) -> impl Iterator<Item = &'a Arc<VolumeRecord>> + use<'a> {
        scan_exact(&self.volume_records.by_node, node, name.to_owned())
    }

    /// Returns the records of the volumes with this name on all nodes.
    pub(crate) fn named_volume_records<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = &'a Arc<VolumeRecord>> + use<'a> {
        scan(&self.volume_records.by_name, name.to_owned())
    }

    /// Like `named_volume_records`, but only those of one service.
    pub(crate) fn named_volume_records_of<'a>(
        &'a self,
        name: &str,
        service: &str,
    ) -> impl Iterator<Item = &'a Arc<VolumeRecord>> + use<'a> {
        scan_exact(&self.volume_records.by_name, name.to_owned(), fold_case(service))
    }

    /// Sets or removes a volume record and returns the previous value.
    pub(super) fn set_volume_record(
        &mut self,
        id: VolumeRecordId,
        record: Option<Arc<VolumeRecord>>,
    ) -> Option<Arc<VolumeRecord>> {
        let VolumeRecords {
            by_id,
            by_slot,
            by_node,
            by_name,
        } = &mut self.volume_records;
        let user = |record: &VolumeRecord| {
            record
                .user
                .as_ref()
                .map(|user| (fold_case(&user.service_name), user.slot))
                .unwrap_or_default()
        };
        let before = by_id.remove(&id);
        if let Some(before) = &before {
            let (service, slot) = user(before);
            by_slot.remove(&(service.clone(), slot, id));
            by_node.remove(&(before.node, before.name.clone(), id));
            by_name.remove(&(before.name.clone(), service, id));
        }
        if let Some(record) = record {
            let (service, slot) = user(&record);
            by_slot.insert((service.clone(), slot, id), record.clone());
            by_node.insert((record.node, record.name.clone(), id), record.clone());
            by_name.insert((record.name.clone(), service, id), record.clone());
            by_id.insert(id, record);
        }
        before
    }
}
