//! Compares the volume records with the volumes that the nodes report.
//!
//! Only the leader has the reports, in memory. A node sends its report at the start of each session, and sends a
//! change before any later task status or move report. So when the store shows that a task or a move has ended, the
//! node's last report includes every volume that the task or the move created.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Id, Meta, Node, NodeId, NodeState, VolumeRecord, VolumeRecordId, VolumeReport, VolumeStorage,
};

use super::backed_up::is_being_renamed;
use super::records::tasks_on_copy;
use super::{changes, identity, upgrade};
use crate::limits::{LOCAL_VOLUME_NAME_LENGTH, VOLUME_RECORDS_MAX};
use crate::names::display_name;
use crate::plan::{Plan, Step};
use crate::store::Tables;
use crate::store::mounts::has_local_volumes;

/// The last report of each node in its current session.
#[derive(Debug, Default)]
pub(crate) struct ReportedVolumes {
    reports: BTreeMap<NodeId, VolumeReport>,
    /// The nodes that have reported having no volumes. A volume that such a node reports later was created since then,
    /// so it gets no record until a task uses it.
    started_empty: BTreeSet<NodeId>,
}

impl ReportedVolumes {
    /// Replaces a node's report.
    pub(crate) fn record(&mut self, tables: &Tables, node: NodeId, report: VolumeReport) {
        let is_empty = !report.is_partial && !has_stored_volumes(&report);
        if is_empty && upgrade::can_store_records(tables) {
            self.started_empty.insert(node);
        }
        self.reports.insert(node, report);
    }

    /// Drops a node's report, which may be out of date by the time of its next session.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.reports.remove(&node);
    }

    /// Returns a node whose report has yet to arrive. A node that is down, or older than format version 6, sends none
    /// and is not waited for.
    pub(crate) fn missing(&self, tables: &Tables) -> Option<NodeId> {
        let is_due =
            |node: &Node| node.status.state != NodeState::Down && node.description.format_version >= FormatVersion::V6;
        tables
            .nodes()
            .find(|node| is_due(node) && !self.reports.contains_key(&node.id))
            .map(|node| node.id)
    }

    /// Returns the nodes that have reported a volume of this name.
    pub(crate) fn copies<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (NodeId, VolumeStorage)> {
        self.reports
            .iter()
            .filter_map(move |(node, report)| Some((*node, *report.volumes.get(name)?)))
    }

    /// Returns false if every report proves that its node has no such volume.
    pub(crate) fn may_have(&self, name: &str) -> bool {
        self.reports.values().any(|report| !report.lacks(name))
    }

    /// Returns the nodes that have reported.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.reports.keys().copied()
    }
}

/// Returns whether the swarm should begin to store records now. A swarm without local volumes stores none, so that
/// nodes of older releases can still become managers.
pub(crate) fn is_upgrade_due(tables: &Tables, reported: &ReportedVolumes) -> bool {
    let has_volumes = || {
        tables.services().any(|service| has_local_volumes(&service.spec.task))
            || reported.reports.values().any(has_stored_volumes)
    };
    !tables.has_volume_records() && upgrade::can_store_records(tables) && has_volumes()
}

/// Updates the records of a node's volumes from its report. Once for each node, it also creates records without a user
/// for the volumes that the node already had, such as when it joined.
pub(crate) fn decide(tables: &Tables, reported: &ReportedVolumes, node: NodeId) -> Plan {
    let mut plan = Plan::default();
    let (Some(node), Some(report)) = (tables.node(node), reported.reports.get(&node)) else {
        return plan;
    };
    if !tables.has_volume_records() || node.status.state != NodeState::Ready {
        return plan;
    }
    for record in tables.node_volume_records(node.id) {
        plan.steps.extend(follow_report(tables, node, report, record));
    }
    if !node.has_recorded_volumes && has_stored_volumes(report) {
        if !reported.started_empty.contains(&node.id) {
            let unknown = stored_volumes(report).filter(|name| tables.copy_records(node.id, name).next().is_none());
            let records: Vec<Step> = unknown.map(|name| record_without_user(node, name)).collect();
            if tables.volume_record_count() + records.len() > VOLUME_RECORDS_MAX {
                return plan;
            }
            plan.steps.extend(records);
        }
        plan.push(Step::SetVolumesRecorded { node: node.id });
    }
    plan
}

/// Updates one record from the report. The record of a volume that was removed on purpose is dropped. The record of a
/// volume that has vanished stays, and gets a fault.
fn follow_report(tables: &Tables, node: &Node, report: &VolumeReport, record: &VolumeRecord) -> Vec<Step> {
    // The volume is a network share, which needs no record. The leader could not know that, because a mount without
    // options gets the share of that name if the node already has one.
    if report.volumes.get(&record.name) == Some(&VolumeStorage::Anywhere) {
        return changes::for_removal(tables, record);
    }
    if is_being_moved(tables, record) || is_being_renamed(tables, record.node, &record.name) {
        return Vec::new();
    }
    let updated = identity::compare(tables, node, report, record);
    let is_gone = updated.identity.is_none() && report.lacks(&record.name);
    // The record stays while a task on the node may yet create the volume.
    if is_gone && tasks_on_copy(tables, record).next().is_none() {
        changes::for_removal(tables, record)
    } else if updated != *record {
        vec![Step::SetVolumeRecord(Box::new(updated))]
    } else {
        Vec::new()
    }
}

/// Returns the names of the volumes whose data is in the node's data root.
fn stored_volumes(report: &VolumeReport) -> impl Iterator<Item = &String> {
    let stored = report
        .volumes
        .iter()
        .filter(|(_, storage)| **storage == VolumeStorage::DataRoot);
    stored
        .map(|(name, _)| name)
        .filter(|name| name.len() <= LOCAL_VOLUME_NAME_LENGTH)
}

fn has_stored_volumes(report: &VolumeReport) -> bool {
    stored_volumes(report).next().is_some()
}

/// Returns whether the record's node has yet to finish its part in a move of the volume.
pub(crate) fn is_being_moved(tables: &Tables, record: &VolumeRecord) -> bool {
    tables
        .moves()
        .any(|moving| moving.awaits(record.node) && moving.subject.volumes().contains(&record.name))
}

fn record_without_user(node: &Node, name: &str) -> Step {
    Step::CreateVolumeRecord(Box::new(VolumeRecord {
        id: VolumeRecordId::from_random(0),
        meta: Meta::default(),
        name: name.to_owned(),
        node: node.id,
        hostname: display_name(node),
        user: None,
        is_written: true,
        is_current: true,
        device: None,
        identity: None,
        fault: None,
    }))
}
