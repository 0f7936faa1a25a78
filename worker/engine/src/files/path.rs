//! The path of a `cp` request, and the names that it gives to the entries of an archive.

use std::path::Path;

/// An absolute path without `..`. A trailing `/` or `/.` is kept: both follow a symlink, and the second also means the
/// directory's content instead of the directory.
#[derive(Debug)]
pub(super) struct CopyPath(String);

impl CopyPath {
    pub(super) fn new(given: &str) -> Self {
        let mut parts = Vec::new();
        for part in given.split('/').filter(|part| !matches!(*part, "" | ".")) {
            if part == ".." {
                parts.pop();
            } else {
                parts.push(part);
            }
        }
        if last_component(given) == Some(".") {
            parts.push(".");
        } else if given.ends_with('/') {
            parts.push("");
        }
        Self(format!("/{}", parts.join("/")))
    }

    pub(super) fn as_path(&self) -> &Path {
        Path::new(&self.0)
    }

    pub(super) fn name(&self) -> &str {
        last_component(&self.0).unwrap_or("/")
    }

    /// Returns the name in the archive of the file at `relative` below this path, or of this path itself if `relative`
    /// is empty. It begins with the path's last component, which clients replace to rename the copy.
    pub(super) fn entry_name(&self, relative: &[u8]) -> Vec<u8> {
        let separator: &[u8] = if relative.is_empty() || self.name() == "/" {
            b""
        } else {
            b"/"
        };
        [self.name().as_bytes(), separator, relative].concat()
    }
}

fn last_component(path: &str) -> Option<&str> {
    path.rsplit('/').find(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_named_after_the_last_component() {
        for (given, path, top, below) in [
            ("/etc/ssl", "/etc/ssl", "ssl", "ssl/a"),
            ("etc//ssl/", "/etc/ssl/", "ssl", "ssl/a"),
            ("/etc/ssl/.", "/etc/ssl/.", ".", "./a"),
            ("/etc/./ssl/..", "/etc", "etc", "etc/a"),
            ("../../etc", "/etc", "etc", "etc/a"),
            (".", "/.", ".", "./a"),
            ("/", "/", "/", "/a"),
        ] {
            let parsed = CopyPath::new(given);
            assert_eq!(parsed.0, path);
            assert_eq!(
                [parsed.entry_name(b""), parsed.entry_name(b"a")],
                [top.as_bytes(), below.as_bytes()]
            );
        }
    }
}
