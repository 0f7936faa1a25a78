//! Works out the record of sent files for a volume that has none, because Shoal filled it before format version 17. The
//! *fill* is the first copy of the checkout's files into the volume.
//!
//! A local file that has not changed since the fill is the version that was sent. For any other local file, the sent
//! version is unknown, and the times of the volume's files prove nothing, because a service can set them. If such a
//! file differs from the volume's, that is therefore a conflict.

use shoal_api::types::{FileKind, Timestamp};

use super::{LocalFiles, RemoteFiles};
use crate::sent_record::{FileRecord, MountedPath, SentRecord, Version};
use crate::transfers::CopyUpdate;

/// Returns the record that the fill would have written. `remote` has the copy's versions of the local files, and
/// `created_at` is the volume's creation time.
#[must_use]
pub fn infer_record(
    update: &CopyUpdate,
    local: &LocalFiles,
    remote: &RemoteFiles,
    created_at: Timestamp,
) -> SentRecord {
    // A restore creates the volume again, so its creation time may be long after the fill. The earlier of the two times
    // is used.
    let Timestamp(filled_at) = match update.first_mounted_at {
        Some(mounted_at) => mounted_at.min(created_at),
        None => created_at,
    };
    let mut record = SentRecord {
        volume: Some(update.volume.name.clone()),
        ..SentRecord::default()
    };
    for (path, file) in local {
        let is_unedited = file.changed_at <= filled_at.unix_timestamp_nanos();
        let sent = if is_unedited {
            Version {
                state: file.state.clone(),
                ..Version::default()
            }
        } else if file.state.kind != FileKind::Directory && !remote.contains_key(path) {
            // Either the user has added it, or a service has deleted it.
            Version::unknown()
        } else {
            continue;
        };
        record.files.insert(
            path.clone(),
            FileRecord {
                sent: Some(sent),
                ..FileRecord::default()
            },
        );
    }
    let root = update.volume.key(&update.volume.root);
    record.paths.insert(
        root,
        MountedPath {
            is_written: true,
            ..MountedPath::default()
        },
    );
    record
}
