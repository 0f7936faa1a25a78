//! Converts the managers' volume records to their API form.

use shoal_api::types;
use shoal_proto::model::VolumeRecordView;

#[must_use]
pub fn volume_record(view: VolumeRecordView) -> types::VolumeRecord {
    let VolumeRecordView {
        record,
        user_name,
        is_in_use,
        is_node_removed,
        problem,
        at_risk,
        safe_until,
        recovery,
        always_waits,
    } = view;
    let (service, slot) = record
        .user
        .map(|user| (user.service_name, user.slot))
        .unwrap_or_default();
    types::VolumeRecord {
        name: record.name,
        node_id: record.node.to_string(),
        hostname: record.hostname,
        node_removed: is_node_removed,
        user: user_name,
        service,
        slot,
        in_use: is_in_use,
        current: record.is_current,
        written: record.is_written,
        device: record.device.unwrap_or_default(),
        problem,
        missing: record.fault.is_some(),
        recovery,
        always_waits,
        at_risk,
        safe_until: safe_until.map(super::timestamp),
    }
}
