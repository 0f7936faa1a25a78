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

/// Returns the origins with which a checkout enters a path in a record. A missing path gets a placeholder for its own
/// origin, so that the directory that was there before no longer counts as the [last one](last_own_origin).
pub(crate) fn origins_to_record(disk: &dyn Disk, directory: &Directory, path: &Path) -> Vec<String> {
    let mut origins: Vec<String> = own_origin(disk, path).into_iter().collect();
    if let Some(in_checkout) = origin_of(disk, directory, path) {
        if disk.find(path) == Found::Nothing {
            origins.push(format!("missing-{in_checkout}"));
        }
        origins.push(in_checkout);
    }
    origins
}

/// Returns the own origin of the directory that a checkout last had at a path. It comes right before `in_checkout`.
pub(crate) fn last_own_origin<'a>(origins: &'a [String], in_checkout: &str) -> Option<&'a String> {
    // The project's directory, and those above it, have only one origin.
    if in_checkout.ends_with('/') {
        return None;
    }
    let pair = origins.windows(2).find(|pair| pair[1] == in_checkout)?;
    pair.first().filter(|own| own.ends_with('/'))
}
