//! Version checks and ID generation, shared by the writes of all object types.

use shoal_proto::model::{ControlError, ControlErrorKind, Id, Version};

use crate::ObjectKey;
use crate::random::Random;
use crate::store::Draft;

/// Whether the writer has seen all that people did to the object. What the managers did since then does not matter:
/// their writes and people's do not touch.
pub(super) fn check_version(draft: &Draft, key: ObjectKey, seen: Version) -> Result<(), ControlError> {
    let tables = draft.tables();
    let newest = tables.version(key).unwrap_or_default();
    if seen >= tables.spec_written(key) && seen <= newest {
        return Ok(());
    }
    let text = format!("update out of sequence: version {} was changed to {} since; read it again", seen.0, newest.0);
    Err(ControlError::new(ControlErrorKind::OutOfSequence, text))
}

/// An identifier that no object has.
pub(super) fn fresh<T: Id>(random: &mut Random, is_free: impl Fn(&T) -> bool) -> T {
    loop {
        let id = random.id();
        if is_free(&id) {
            return id;
        }
    }
}
