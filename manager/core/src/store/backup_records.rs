//! The records of backups and standby copies by ID, by slot, and by the nodes of their jobs.

use std::sync::Arc;

use shoal_proto::model::{BackupRecord, BackupRecordId, DataJob, Id, NodeId};

use super::cow_map::CowMap;
use super::{Tables, fold_case};

#[derive(Debug, Clone, Default)]
pub(super) struct BackupRecords {
    by_id: CowMap<BackupRecordId, Arc<BackupRecord>>,
    by_slot: CowMap<(String, u64), Arc<BackupRecord>>,
    by_node: CowMap<(NodeId, BackupRecordId), Arc<BackupRecord>>,
}

impl Tables {
    #[must_use]
    pub fn backup_record(&self, id: BackupRecordId) -> Option<&Arc<BackupRecord>> {
        self.backup_records.by_id.get(&id)
    }

    /// Returns all records, sorted by service and slot.
    pub fn backup_records(&self) -> impl Iterator<Item = &Arc<BackupRecord>> {
        self.backup_records.by_slot.values()
    }

    /// Returns the record of a slot. `service` is the service's name, in any letter case.
    #[must_use]
    pub fn backup_record_of(&self, service: &str, slot: u64) -> Option<&Arc<BackupRecord>> {
        // This is called for every task, and most swarms have no record.
        if self.backup_records.by_id.len() == 0 {
            return None;
        }
        self.backup_records.by_slot.get(&(fold_case(service), slot))
    }

    pub(crate) fn service_backup_records<'a>(
        &'a self,
        service: &str,
    ) -> impl Iterator<Item = &'a Arc<BackupRecord>> + use<'a> {
        let name = fold_case(service);
        let from = self.backup_records.by_slot.iter_from((name.clone(), 0));
        from.take_while(move |((service, _), _)| *service == name)
            .map(|(_, record)| record)
    }

    /// Returns the jobs in which the node takes part, queued ones too.
    pub(crate) fn node_data_jobs(&self, node: NodeId) -> impl Iterator<Item = (&BackupRecord, &DataJob)> {
        let from = self
            .backup_records
            .by_node
            .iter_from((node, BackupRecordId::from_random(0)));
        let records = from
            .take_while(move |((participant, _), _)| *participant == node)
            .map(|(_, record)| &**record);
        let jobs = records.flat_map(|record| record.jobs.iter().map(move |job| (record, job)));
        jobs.filter(move |(_, job)| job.nodes().any(|participant| participant == node))
    }

    /// Sets or removes a record and returns the previous value.
    pub(super) fn set_backup_record(
        &mut self,
        id: BackupRecordId,
        record: Option<Arc<BackupRecord>>,
    ) -> Option<Arc<BackupRecord>> {
        let BackupRecords {
            by_id,
            by_slot,
            by_node,
        } = &mut self.backup_records;
        let before = by_id.remove(&id);
        if let Some(before) = &before {
            by_slot.remove(&(fold_case(&before.service), before.slot));
            for node in before.jobs.iter().flat_map(DataJob::nodes) {
                by_node.remove(&(node, id));
            }
        }
        if let Some(record) = record {
            by_slot.insert((fold_case(&record.service), record.slot), record.clone());
            for node in record.jobs.iter().flat_map(DataJob::nodes) {
                by_node.insert((node, id), record.clone());
            }
            by_id.insert(id, record);
        }
        before
    }
}
