//! Translates owners for copies to and from a running container in a user namespace, whose mounts show the host's IDs.

use std::io::{self, Read};
use std::path::Path;

use rustix::thread::{CapabilitySets, capabilities, set_capabilities};
use shoal_image::archive::{Entry, ExtractOptions, Extractor, TarError, TarReader, decoder};
use shoal_runtime::FileSystemIds;
use shoal_runtime::spec::{IdMappings, IdRange};

use super::access::Access;
use crate::ContainerError;
use crate::user_namespace::host_owner;

pub(super) const CAPABILITY: &[u8] = b"security.capability";

/// The ID that the kernel shows in place of one that is not mapped.
const OVERFLOW_ID: u32 = 65_534;

/// Gives an entry the IDs that the container sees.
pub(super) fn to_container(entry: &mut Entry, mappings: &IdMappings) {
    entry.uid = container_id_of(entry.uid, &mappings.uids);
    entry.gid = container_id_of(entry.gid, &mappings.gids);
    set_capability_root(entry, None);
}

fn container_id_of(host_id: u32, ranges: &[IdRange]) -> u32 {
    for range in ranges {
        if let Some(offset) = host_id.checked_sub(range.host)
            && offset < range.size
        {
            return range.container + offset;
        }
    }
    OVERFLOW_ID
}

/// Extracts an archive that has the container's IDs, and may be compressed.
pub(super) fn extract(
    upload: impl Read + Send,
    access: &Access,
    destination: &Path,
    options: ExtractOptions,
    mappings: &IdMappings,
) -> Result<(), ContainerError> {
    let to_host = |(uid, gid)| host_owner(Some(mappings), uid, gid);
    let root = to_host((0, 0))?;
    let owner = options.owner.map(to_host).transpose()?;
    let (root_uid, _) = root;
    let failed = |error| ContainerError::file("copy files to", destination, error);
    let unreadable = |error: TarError| access.archive_error(error.into());
    let work = || {
        create_files_as(root).map_err(failed)?;
        let mut extractor = Extractor::new(access.tree(), destination, ExtractOptions { owner, root, ..options });
        let mut reader = TarReader::new(decoder(upload).map_err(TarError::Read).map_err(unreadable)?);
        while let Some(mut entry) = reader.next_entry().map_err(unreadable)? {
            (entry.uid, entry.gid) = match owner {
                Some(owner) => owner,
                None => to_host((entry.uid, entry.gid))?,
            };
            set_capability_root(&mut entry, Some(root_uid));
            extractor
                .add(&entry, &mut reader)
                .map_err(|error| access.archive_error(error))?;
        }
        extractor.finish().map_err(|error| access.archive_error(error))
    };
    // `work` changes its thread's credentials, so it runs on a new thread that ends with it.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .name("copy".to_owned())
            .spawn_scoped(scope, work)
            .map_err(failed)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Makes this thread create files with these IDs, because the host's root has no ID on an ID-mapped mount. The change
/// clears the thread's effective file system capabilities, so they are raised again.
fn create_files_as((uid, gid): (u32, u32)) -> io::Result<()> {
    FileSystemIds { uid, gid }.assume();
    let sets = capabilities(None)?;
    Ok(set_capabilities(
        None,
        CapabilitySets {
            effective: sets.permitted,
            ..sets
        },
    )?)
}

/// Converts an entry's file capabilities. With `root`, the host's UID of a namespace's root, they become revision 3,
/// which ends with that UID. Without it they become revision 2, which has no UID. See capabilities(7).
fn set_capability_root(entry: &mut Entry, root: Option<u32>) {
    const REVISION_2_BYTES: usize = 20;
    const REVISION_INDEX: usize = 3;
    for (key, value) in &mut entry.xattrs {
        if key != CAPABILITY || value.len() < REVISION_2_BYTES {
            continue;
        }
        value.truncate(REVISION_2_BYTES);
        match root {
            Some(uid) => {
                value[REVISION_INDEX] = 3;
                value.extend(uid.to_le_bytes());
            }
            None => value[REVISION_INDEX] = 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_image::archive::EntryKind;

    use super::*;

    #[test]
    fn an_entry_gets_the_ids_and_capabilities_that_the_container_sees() {
        let ranges = vec![
            IdRange {
                container: 0,
                host: 500,
                size: 10,
            },
            IdRange {
                container: 10,
                host: 100,
                size: 10,
            },
        ];
        let xattrs = vec![(CAPABILITY.to_vec(), [&[1, 0, 0, 2][..], &[7; 16]].concat())];
        let seen = Entry {
            uid: 13,
            gid: OVERFLOW_ID,
            xattrs,
            ..Entry::new(EntryKind::File, "f")
        };
        let mut entry = Entry {
            uid: 103,
            gid: 510,
            ..seen.clone()
        };
        set_capability_root(&mut entry, Some(500));
        assert_eq!(
            entry.xattrs[0].1,
            [&[1, 0, 0, 3][..], &[7; 16], &500_u32.to_le_bytes()].concat()
        );
        to_container(
            &mut entry,
            &IdMappings {
                uids: ranges.clone(),
                gids: ranges,
            },
        );
        assert_eq!(entry, seen);
    }
}
