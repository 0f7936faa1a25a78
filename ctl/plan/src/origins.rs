//! Names the local path from which a copy was made, in a way that survives a rename of the directories above it.
//!
//! Such an *origin* lets a later command recognize its own checkout, and another stack recognize the same local path.

use std::path::Path;

use crate::directory::{Directory, short_digest};
use crate::disk::{Disk, Found};

/// Names a local path by the deepest directory that contains both it and the project.
pub(crate) fn origin_of(disk: &dyn Disk, directory: &Directory, path: &Path) -> Option<String> {
    origin_below(disk, directory.base_of(path), path)
}

/// Names a directory by its own identity, as `IDENTITY/`. This origin also survives a rename of the directory itself.
pub(crate) fn own_origin(disk: &dyn Disk, path: &Path) -> Option<String> {
    match disk.find(path) {
        Found::EmptyDirectory | Found::HiddenFiles | Found::Directory => origin_below(disk, path, path),
        Found::Nothing | Found::TextFile | Found::OtherFile | Found::Socket => None,
    }
}

/// Names a local path as `IDENTITY/REST`: a digest of the identity of the directory `base`, and the path below it.
pub(crate) fn origin_below(disk: &dyn Disk, base: &Path, path: &Path) -> Option<String> {
    let rest = path.strip_prefix(base).ok()?;
    let identity = short_digest(&disk.identity(base)?);
    Some(Path::new(&identity).join(rest).display().to_string())
}
