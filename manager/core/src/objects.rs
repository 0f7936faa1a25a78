//! The validated writes that requests and releases share: networks, secrets and configs, and for all objects the version
//! check and the choice of an ID.

pub(crate) mod conflict_diff;
pub(crate) mod networks;
pub(crate) mod secrets;

use shoal_proto::model::{ControlError, ControlErrorKind, Id, Version};

use crate::ObjectKey;
use crate::random::Random;
use crate::store::PendingState;

/// Checks that the client has seen every user change to the object. Later changes by the managers do not conflict,
/// because they write different fields.
pub(crate) fn check_version(pending_state: &PendingState, key: ObjectKey, seen: Version) -> Result<(), ControlError> {
    let tables = pending_state.tables();
    let newest = tables.version(key).unwrap_or_default();
    if seen >= tables.spec_written(key) && seen <= newest {
        return Ok(());
    }
    let text = format!(
        "update out of sequence: the version changed from {} to {}; read the object again",
        seen.0, newest.0
    );
    Err(ControlError::new(ControlErrorKind::OutOfSequence, text))
}

/// Returns a random ID that is not in use.
pub(crate) fn unused_id<T: Id>(random: &mut Random, is_free: impl Fn(&T) -> bool) -> T {
    loop {
        let id = random.id();
        if is_free(&id) {
            return id;
        }
    }
}

/// Appends the list of conflicting fields from `conflict_diff` to the message of a version conflict.
pub(crate) fn with_fields(error: ControlError, fields: &str) -> ControlError {
    ControlError {
        message: format!("{}{fields}", error.message),
        ..error
    }
}

pub(crate) fn not_found(kind: &str, id: impl std::fmt::Display) -> ControlError {
    ControlError::new(ControlErrorKind::NotFound, format!("{kind} {id} not found"))
}
