//! Reads the upper directory of an overlay and writes it as an OCI layer.
//!
//! overlayfs marks a deleted file with the character device 0/0, and a replaced directory with an xattr. A layer uses
//! empty files whose names start with `.wh.` for both.
//!
//! Some kernels enable `metacopy` and `redirect_dir` by default. The upper directory then lacks the data of a file whose
//! metadata changed, and the content of a renamed directory. Those are read from the mounted overlay.

use std::{
    io::{self, Write},
    path::Path,
};

use super::{
    directory::OPAQUE,
    entry::{Entry, EntryKind, join},
    error::ArchiveError,
    root::Root,
    walk::Found,
    writer::TarWriter,
};

pub(crate) const WHITEOUT: &[u8] = b".wh.";
pub(crate) const OPAQUE_MARK: &[u8] = b".wh..wh..opq";

pub(super) enum LayerEntry {
    Present(Found),
    /// The path of a whiteout file.
    Whiteout(Vec<u8>),
}

/// Writes an upper directory or an unpacked layer as an uncompressed layer, and returns the total size of its files.
/// `merged` is the mounted overlay. It is needed unless the overlay had `metacopy` and `redirect_dir` off.
pub fn write_layer(upper: &Path, merged: Option<&Root>, out: impl Write) -> Result<u64, ArchiveError> {
    let mut writer = TarWriter::new(out);
    walk_layer(upper, merged, |entry| match entry {
        LayerEntry::Present(found) => writer.append_found(found),
        LayerEntry::Whiteout(path) => writer.append(&Entry::new(EntryKind::File, path), io::empty()),
    })?;
    let size = writer.data_bytes();
    writer.finish().map(|_| size)
}

/// Visits the entries of the layer, parents first, except its root.
pub(super) fn walk_layer(
    upper: &Path,
    merged: Option<&Root>,
    mut visit: impl FnMut(LayerEntry) -> Result<(), ArchiveError>,
) -> Result<(), ArchiveError> {
    let walk = Root::open(upper).and_then(|root| root.walk(Path::new("/")));
    let mut walk = walk.map_err(|error| ArchiveError::file(upper.as_os_str().as_encoded_bytes(), error))?;
    // The first entry is the root, which a layer does not list.
    walk.next_entry()?;
    while let Some(found) = walk.next_entry()? {
        let kind = found.entry.kind;
        let path = found.entry.path.clone();
        let is_whiteout = kind == EntryKind::CharDevice && found.entry.device == (0, 0);
        if is_whiteout {
            let name_at = path.iter().rposition(|&byte| byte == b'/').map_or(0, |slash| slash + 1);
            visit(LayerEntry::Whiteout(
                [&path[..name_at], WHITEOUT, &path[name_at..]].concat(),
            ))?;
        } else if let Some(merged) = merged
            && is_incomplete(&found)?
        {
            walk.skip_directory();
            walk_merged(merged, &found.entry, &mut visit)?;
        } else {
            let is_opaque =
                kind == EntryKind::Directory && found.overlay_xattr(OPAQUE)?.is_some_and(|value| value == b"y");
            visit(LayerEntry::Present(found))?;
            if is_opaque {
                visit(LayerEntry::Whiteout(join(&path, OPAQUE_MARK)))?;
            }
        }
    }
    Ok(())
}

/// Returns whether `metacopy` or `redirect_dir` has left the content of this entry in a lower layer.
fn is_incomplete(found: &Found) -> Result<bool, ArchiveError> {
    let key: &[u8] = match found.entry.kind {
        EntryKind::File => b"trusted.overlay.metacopy",
        EntryKind::Directory => b"trusted.overlay.redirect",
        _ => return Ok(false),
    };
    Ok(found.overlay_xattr(key)?.is_some())
}

/// Visits a file or a whole directory as the overlay shows it. A directory is marked as opaque, because its entire
/// content is listed, and nothing of the lower layers may show through.
fn walk_merged(
    merged: &Root,
    start: &Entry,
    visit: &mut impl FnMut(LayerEntry) -> Result<(), ArchiveError>,
) -> Result<(), ArchiveError> {
    let mut walk = merged
        .walk(start.as_path())
        .map_err(|error| ArchiveError::file(&start.path, error))?;
    while let Some(mut found) = walk.next_entry()? {
        let is_top_directory = found.entry.path.is_empty() && found.entry.kind == EntryKind::Directory;
        found.entry.prefix_path(&start.path);
        visit(LayerEntry::Present(found))?;
        if is_top_directory {
            visit(LayerEntry::Whiteout(join(&start.path, OPAQUE_MARK)))?;
        }
    }
    Ok(())
}
