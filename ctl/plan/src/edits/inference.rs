//! Works out the record of a volume that a release before format version 17 has filled, and that has none.
//!
//! The fill kept the files' modification times, so a file that is older than the volume is still as it was sent. Where
//! the times prove nothing, the record gets no entry, and any difference is a conflict.

use shoal_api::types::{FileKind, Timestamp};

use super::{LocalFiles, RemoteFiles};
use crate::sent_record::{FileRecord, MountedPath, SentRecord, Version};
use crate::transfers::CopyUpdate;

/// `remote` has all that is at and below the update's paths, and `created_at` is the volume's creation time.
#[must_use]
pub fn infer_record(
    update: &CopyUpdate,
    local: &LocalFiles,
    remote: &RemoteFiles,
    created_at: Timestamp,
) -> SentRecord {
    // A volume that was restored may look newer than what its services wrote.
    let filled_at = update.first_mounted_at.map_or(created_at, |mounted_at| mounted_at.min(created_at)).0;
    let mut record = SentRecord::default();
    for (path, file) in local {
        let is_unedited = file.changed_at <= filled_at.unix_timestamp_nanos();
        let untouched =
            remote.get(path).filter(|it| it.kind == FileKind::Directory || it.modified <= filled_at.unix_timestamp());
        let Some(state) = (if is_unedited { Some(&file.state) } else { untouched }) else { continue };
        let sent = Version { state: state.clone(), ..Version::default() };
        record.files.insert(path.clone(), FileRecord { sent: Some(sent), fetched: None });
    }
    let root = update.volume.key(&update.volume.root);
    record.paths.insert(root, MountedPath { is_written: true, origin: String::new() });
    record
}
