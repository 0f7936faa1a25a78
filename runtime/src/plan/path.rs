//! Validates and normalizes the paths in a container specification.

use std::path::{Component, Path, PathBuf};

use crate::failure::Failure;

/// A path that begins at the root, without anything that C strings or mount options cannot hold.
pub(super) fn absolute(field: &str, path: &Path) -> Result<PathBuf, Failure> {
    let sound = path.is_absolute() && !path.as_os_str().as_encoded_bytes().contains(&0);
    if sound {
        return Ok(path.to_owned());
    }
    Err(Failure::Invalid {
        field: field.to_owned(),
        value: path.display().to_string(),
        remedy: "give an absolute path".to_owned(),
    })
}

/// Whether a target is inside another, or the same.
pub(super) fn is_below(path: &Target, above: &str) -> bool {
    target(above).is_some_and(|above| path.starts_with(&above))
}

/// The path without `.`, `..` and double slashes; `None` when it is not absolute or is the root itself.
pub(super) fn target(path: impl AsRef<Path>) -> Option<Target> {
    let path = path.as_ref();
    if !path.is_absolute() || path.as_os_str().as_encoded_bytes().contains(&0) {
        return None;
    }
    let mut clean = PathBuf::from("/");
    for component in path.components() {
        match component {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => {
                clean.pop();
            }
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    (clean != Path::new("/")).then_some(clean)
}

/// An absolute path in the container without `.`, `..` or double slashes.
pub(crate) type Target = PathBuf;
