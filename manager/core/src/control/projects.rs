//! Stores the records of project directories, and drops those of stacks that have left nothing behind.

use shoal_proto::model::{ControlError, ControlErrorKind, ControlReply, Meta, ProjectRecord, Timestamp};

use crate::ObjectKey;
use crate::limits::{PROJECT_RECORD_BYTES, PROJECT_RECORD_GRACE, PROJECT_RECORDS_MAX};
use crate::objects::unused_id;
use crate::random::Random;
use crate::store::{PendingState, Tables};

/// Creates or replaces a stack's record.
pub(super) fn set(
    pending: &mut PendingState,
    random: &mut Random,
    stack: String,
    directories: String,
) -> Result<ControlReply, ControlError> {
    let size = stack.len() + directories.len();
    if size > PROJECT_RECORD_BYTES {
        let text = format!(
            "the record of the project's paths has {size} bytes, and the limit is {PROJECT_RECORD_BYTES}: mount a \
             directory instead of its files"
        );
        return Err(ControlError::new(ControlErrorKind::Invalid, text));
    }
    let tables = pending.tables();
    if let Some(stored) = tables.project_of(&stack) {
        pending.change(stored.id, |record| record.directories = directories);
        return Ok(ControlReply::Done);
    }
    let now = pending.now();
    let obsolete = tables.project_records().find(|record| is_obsolete(tables, record, now));
    let obsolete = obsolete.map(|record| record.id);
    if obsolete.is_none() && tables.project_records().count() >= PROJECT_RECORDS_MAX {
        let text = format!("the swarm has data of {PROJECT_RECORDS_MAX} projects: delete that of one which has ended");
        return Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
    }
    let record = ProjectRecord {
        id: unused_id(random, |id| tables.project_record(*id).is_none()),
        meta: Meta {
            created_at: now,
            ..Meta::default()
        },
        stack,
        directories,
    };
    // Each new record displaces one that is obsolete, so the table does not grow with projects that come and go.
    if let Some(id) = obsolete {
        pending.remove(ObjectKey::ProjectRecord(id));
    }
    pending.put(record);
    Ok(ControlReply::Done)
}

/// Returns whether the record's stack has no service, no home and no volume.
fn is_obsolete(tables: &Tables, record: &ProjectRecord, now: Timestamp) -> bool {
    let stack = record.stack.as_str();
    let prefix = format!("{stack}_");
    now.since(record.meta.updated_at) > PROJECT_RECORD_GRACE
        && tables.stack_homes(stack).next().is_none()
        && tables.services().all(|service| service.spec.stack() != Some(stack))
        && tables.volume_records().all(|volume| !volume.name.starts_with(&prefix))
}
