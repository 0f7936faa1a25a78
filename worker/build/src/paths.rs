//! Lexical operations on paths inside an image or a context. No I/O.
//!
//! A relative path here has no leading, trailing or repeated slash, and the root is the empty path.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Cleans a path and makes it relative to the root, which `..` cannot leave.
pub(crate) fn relative(path: &str) -> String {
    let mut components = Vec::new();
    for component in path.split('/') {
        match component {
            "" | "." => {}
            ".." => drop(components.pop()),
            name => components.push(name),
        }
    }
    components.join("/")
}

/// Cleans a path and makes it absolute, starting from `directory` if it is relative.
pub(crate) fn absolute(directory: &str, path: &str) -> String {
    let start = if path.starts_with('/') { "" } else { directory };
    format!("/{}", relative(&format!("{start}/{path}")))
}

pub(crate) fn join(directory: &[u8], path: &[u8]) -> Vec<u8> {
    let separator: &[u8] = if directory.is_empty() || path.is_empty() {
        b""
    } else {
        b"/"
    };
    [directory, separator, path].concat()
}

/// Returns the parent and the last component.
pub(crate) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (&[], path),
    }
}

/// Converts a relative path to an absolute [`PathBuf`].
pub(crate) fn rooted(path: &[u8]) -> PathBuf {
    Path::new("/").join(OsStr::from_bytes(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cleaning_never_leaves_the_root() {
        assert_eq!(relative("../../a/./b//../c/"), "a/c");
        assert_eq!(absolute("/app", "../../x"), "/x");
        assert_eq!(absolute("/app", "/x/"), "/x");
        assert_eq!(absolute("app", "."), "/app");
        assert_eq!(absolute("", "."), "/");
    }
}
