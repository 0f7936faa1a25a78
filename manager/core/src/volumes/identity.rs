//! Learns the identity of each written volume from its node, and notices when the node no longer finds that data.
//!
//! An *identity* is a creation time that tells a volume's data from other data under the same name. A record gets a
//! *fault* while its node reports no data, or data with another identity. Identities need format version 12.
//!
//! Invariant: a record gives up an identity only for a command that names the volume, a restore or a failover, or
//! because its services may start without their data.

use std::collections::BTreeMap;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    DataIdentity, Node, NodeId, RecordedVolume, Service, TaskState, VolumeFault, VolumeRecord, VolumeReport,
    WaitForVolumes,
};

use super::records::{is_in_use, tasks_on_copy};
use super::waiting::{chosen_setting, wait_policy};
use crate::store::Tables;
use crate::versions::can_store;

/// Returns the record with the identity and the fault that follow from the node's report.
pub(super) fn compare(tables: &Tables, node: &Node, report: &VolumeReport, record: &VolumeRecord) -> VolumeRecord {
    let found = report.identities.get(&record.name).copied();
    let reports_identities = node.description.format_version >= FormatVersion::V12;
    if let Some(expected) = record.identity
        && reports_identities
        && !report.removed.contains(&expected)
    {
        let fault = match found {
            Some(found) if found == expected => None,
            Some(_) => Some(VolumeFault::Replaced),
            None if report.lacks(&record.name) => Some(VolumeFault::Missing),
            // The report proves nothing about this volume.
            None => record.fault,
        };
        if fault.is_none() || is_required(tables, record) {
            return VolumeRecord {
                fault,
                ..record.clone()
            };
        }
    }
    // The record has no identity, the node is too old to check it, the volume was removed on purpose, or its services
    // accept other data. In each case the record adopts what the node reports.
    let identity = if can_learn(tables, record) { found } else { None };
    VolumeRecord {
        identity,
        fault: None,
        ..record.clone()
    }
}

/// Returns whether the record may take the identity that its node reports.
fn can_learn(tables: &Tables, record: &VolumeRecord) -> bool {
    // The node examines the volume when it creates the container, so its report may be out of date until then.
    let is_preparing = || tasks_on_copy(tables, record).any(|task| task.status.state < TaskState::Ready);
    record.is_written && record.user.is_some() && can_store(tables, FormatVersion::V12) && !is_preparing()
}

/// Returns whether tasks must not start on other data in place of this copy. Other data is acceptable only if every
/// service that has a record of the copy accepts it.
fn is_required(tables: &Tables, record: &VolumeRecord) -> bool {
    let accepts_other_data = |service: &Service| {
        // The default policy alone is not consent: the user must have chosen it. A volume that binds a host directory
        // (`device`) is the exception, because users replace such directories themselves, such as with each deploy.
        let has_consented = record.device.is_some() || chosen_setting(tables, &service.spec.labels).is_some();
        has_consented && wait_policy(tables, service, &service.spec.task) == WaitForVolumes::No
    };
    let users = tables
        .copy_records(record.node, &record.name)
        .filter_map(|other| other.user.as_ref());
    let services: Vec<_> = users
        .filter_map(|user| tables.service_named(&user.service_name))
        .collect();
    services.is_empty() || services.iter().any(|service| !accepts_other_data(service))
}

/// Returns what a node must know to check its volumes and to keep them from a prune, also without a manager.
pub(crate) fn recorded_on(tables: &Tables, node: NodeId) -> BTreeMap<String, RecordedVolume> {
    let mut volumes: BTreeMap<String, RecordedVolume> = BTreeMap::new();
    for record in tables.node_volume_records(node).filter(|record| record.user.is_some()) {
        let volume = volumes.entry(record.name.clone()).or_default();
        volume.is_in_use = volume.is_in_use || is_in_use(tables, record);
        volume.identity = volume
            .identity
            .or_else(|| required_identity(tables, node, &record.name));
    }
    volumes
}

/// Returns the identity that a node's volume must have, if any.
pub(crate) fn required_identity(tables: &Tables, node: NodeId, name: &str) -> Option<DataIdentity> {
    let record = tables
        .copy_records(node, name)
        .find(|record| record.identity.is_some())?;
    if is_required(tables, record) {
        record.identity
    } else {
        None
    }
}
