//! Validates and normalizes the paths in a container specification.

use std::path::{Component, Path, PathBuf};

use crate::failure::Failure;

/// Returns `path` if it is absolute and contains no NUL byte.
pub(super) fn require_absolute(field: &str, path: &Path) -> Result<PathBuf, Failure> {
    let is_valid = path.is_absolute() && !path.as_os_str().as_encoded_bytes().contains(&0);
    if is_valid {
        return Ok(path.to_owned());
    }
    Err(Failure::Invalid {
        field: field.to_owned(),
        value: path.display().to_string(),
        remedy: "use an absolute path".to_owned(),
    })
}

/// Returns whether `path` is equal to or under `above`.
pub(super) fn is_below(path: &Target, above: &str) -> bool {
    normalize_target(above).is_some_and(|above| path.starts_with(&above))
}

/// Lexically removes `.`, `..` and repeated slashes. Returns `None` if the path is relative, contains NUL or is the
/// root.
pub(super) fn normalize_target(path: impl AsRef<Path>) -> Option<Target> {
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

/// An absolute path in the container without `.`, `..` or repeated slashes.
pub(crate) type Target = PathBuf;
