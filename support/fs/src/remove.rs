//! Recursive removal that stays on one mount. It is the only way in which Shoal deletes a tree.
//!
//! The standard library's removal empties whatever is mounted in a tree. Comparing device numbers would miss a bind
//! mount of the same file system, so the kernel checks each directory as it is opened (`RESOLVE_NO_XDEV`).

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{AtFlags, Dir, Mode, OFlags, ResolveFlags, openat2, unlinkat};
use rustix::io::Errno;

use crate::atomic::parent_of;
use crate::directory::descriptor_path;
use crate::mount_table::mount_point_error;

/// Removes a file, or a directory with everything in it. Follows no symbolic link, except in the path's parent.
/// Succeeds if the path does not exist.
///
/// # Errors
/// Stops at the first entry that cannot be removed. If that is a mount point, the error names it, and the mounted files
/// are untouched. To delete nothing in that case, call [`check_unmounted`](crate::mount_table::check_unmounted) first.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let tree_parent = match rustix::fs::open(parent_of(path)?, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        opened => opened?,
    };
    let Some(root) = unlink_or_open(tree_parent.as_fd(), name)? else {
        return Ok(());
    };
    // The directories that are being emptied, outermost first. A container decides how deep a tree is, so this does not
    // recurse.
    let mut stack = vec![root];
    while let Some(mut directory) = stack.pop() {
        let Some(entry) = directory.entries.read().transpose()? else {
            // The directory is empty now, so remove it from its parent.
            let parent = match stack.last() {
                Some(parent) => parent.entries.fd()?,
                None => tree_parent.as_fd(),
            };
            match unlinkat(parent, &directory.name, AtFlags::REMOVEDIR) {
                Ok(()) | Err(Errno::NOENT) => continue,
                Err(error) => return Err(describe(error, parent, &directory.name)),
            }
        };
        let subdirectory = match entry.file_name().to_bytes() {
            b"." | b".." => None,
            child => unlink_or_open(directory.entries.fd()?, OsStr::from_bytes(child))?,
        };
        stack.push(directory);
        if let Some(subdirectory) = subdirectory {
            stack.push(subdirectory);
        }
    }
    Ok(())
}

/// A directory that is being emptied.
struct OpenDirectory {
    entries: Dir,
    /// The directory's name in its parent.
    name: OsString,
}

/// Removes an entry and returns `None`. If the entry is a directory, opens and returns it instead.
fn unlink_or_open(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<Option<OpenDirectory>> {
    let outcome = match unlinkat(parent, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => {
            let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
            let resolve = ResolveFlags::NO_XDEV | ResolveFlags::NO_SYMLINKS;
            openat2(parent, name, flags, Mode::empty(), resolve)
                .and_then(Dir::new)
                .map(Some)
        }
        unlinked => unlinked.map(|()| None),
    };
    match outcome {
        Ok(Some(entries)) => Ok(Some(OpenDirectory {
            entries,
            name: name.to_owned(),
        })),
        Ok(None) | Err(Errno::NOENT) => Ok(None),
        Err(error) => Err(describe(error, parent, name)),
    }
}

/// Converts an error, and names the entry if it is a mount point. Opening a mount point fails with EXDEV, and removing
/// one with EBUSY.
fn describe(error: Errno, parent: BorrowedFd<'_>, name: &OsStr) -> io::Error {
    if error != Errno::XDEV && error != Errno::BUSY {
        return error.into();
    }
    mount_point_error(&descriptor_path(parent).read_link().unwrap_or_default().join(name))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    // Mounts need root, so the volume store's tests cover them.
    #[test]
    fn removes_every_kind_of_entry_and_follows_no_link() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir(path("outside")).unwrap();
        fs::write(path("outside/kept"), "").unwrap();
        fs::create_dir_all(path("tree").join("deep/".repeat(200))).unwrap();
        for number in 0..500 {
            fs::write(path(&format!("tree/deep/{number}")), "").unwrap();
        }
        fs::write(path("file"), "").unwrap();
        for link in ["link", "tree/link"] {
            symlink(path("outside"), path(link)).unwrap();
        }
        for name in ["tree", "file", "link", "missing", "missing/too"] {
            remove_tree(&path(name)).unwrap();
        }
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
        assert!(path("outside/kept").exists());
    }
}
