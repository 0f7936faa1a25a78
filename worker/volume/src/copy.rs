//! Copies an image directory into an empty volume, preserving owners, modes, symlinks, xattrs and the times of regular
//! files.
//!
//! The image is read through a detached overlay mount that no other process sees and that disappears when its
//! descriptor is closed. Paths are resolved within that mount, so symlinks in the image cannot escape it.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown, lchown, symlink};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;

use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat};
use rustix::io::Errno;
use rustix::process::{chroot, fchdir};
use rustix::thread::UnshareFlags;
use shoal_fs::{Confinement, descriptor_path, overlay};

use super::VolumeError;
use crate::limits::COPY_DEPTH_MAX;

/// Copies the image's `target` directory into `data`. Does nothing if the image has no such directory.
pub(super) fn populate(data: &Path, layers: &[PathBuf], target: &str) -> Result<(), VolumeError> {
    let Some((_image, directory)) = open_source(data, layers, target)? else {
        return Ok(());
    };
    // Use the descriptor's path, because the mount is not attached anywhere.
    let source = descriptor_path(&directory);
    copy_tree(&source, data)
}

/// Like [`populate`], for a volume that containers on any node may write to concurrently. The copying thread chroots
/// into `data`, so their symlinks cannot escape it.
pub(super) fn populate_shared(data: &Path, layers: &[PathBuf], target: &str) -> Result<(), VolumeError> {
    let Some((_image, directory)) = open_source(data, layers, target)? else {
        return Ok(());
    };

    let copy = || {
        confine_thread(&directory, data).map_err(|error| VolumeError::file("enter", data, error.into()))?;
        // For this thread, `.` is now the image's directory, and `/` is the volume.
        copy_tree(Path::new("."), Path::new("/"))
    };
    thread::scope(|scope| {
        let copying = thread::Builder::new()
            .name("volume".to_owned())
            .spawn_scoped(scope, copy);
        let copying = copying.map_err(|error| VolumeError::file("start populating", data, error))?;
        copying.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

/// Gives this thread a root and a working directory of its own. The working directory may be outside the root.
fn confine_thread(working_directory: &OwnedFd, root: &Path) -> rustix::io::Result<()> {
    #[expect(
        deprecated,
        reason = "the replacement is unsafe because of `CLONE_FILES`, which is not passed here"
    )]
    rustix::thread::unshare(UnshareFlags::FS)?;
    fchdir(working_directory)?;
    chroot(root)
}

/// Mounts the image, and returns the descriptors of its root and of its `target` directory. The caller keeps the root
/// open while it reads. Returns `None` if there is no such directory. `data` is only for error messages.
fn open_source(data: &Path, layers: &[PathBuf], target: &str) -> Result<Option<(OwnedFd, OwnedFd)>, VolumeError> {
    let root = overlay::mount(layers, None).map_err(|error| VolumeError::file("read the image for", data, error))?;
    let inside = Path::new(target).strip_prefix("/").unwrap_or(Path::new(target));
    match Confinement::InRoot.open(&root, inside_or_root(inside), OFlags::DIRECTORY | OFlags::RDONLY) {
        Ok(directory) => Ok(Some((root, directory))),
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        Err(error) => Err(VolumeError::file("read the image for", data, error.into())),
    }
}

fn copy_tree(source: &Path, data: &Path) -> Result<(), VolumeError> {
    let metadata = fs::metadata(source).map_err(|error| VolumeError::file("read", source, error))?;
    copy_directory(source, data, 0)?;
    copy_metadata(source, data, &metadata).map_err(|error| VolumeError::file("write", data, error))
}

fn inside_or_root(path: &Path) -> &Path {
    if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    }
}

fn copy_directory(source: &Path, target: &Path, depth: usize) -> Result<(), VolumeError> {
    if depth > COPY_DEPTH_MAX {
        return Err(VolumeError::TooDeep(target.to_owned()));
    }
    let entries = fs::read_dir(source).map_err(|error| VolumeError::file("read", source, error))?;
    for entry in entries {
        let entry = entry.map_err(|error| VolumeError::file("read", source, error))?;
        let from = entry.path();
        let to = target.join(entry.file_name());
        let metadata = entry
            .metadata()
            .map_err(|error| VolumeError::file("read", &from, error))?;
        if metadata.is_dir() {
            fs::create_dir(&to).map_err(|error| VolumeError::file("create", &to, error))?;
            copy_directory(&from, &to, depth + 1)?;
        } else {
            copy_file(&from, &to, &metadata).map_err(|error| VolumeError::file("copy", &from, error))?;
        }
        copy_metadata(&from, &to, &metadata).map_err(|error| VolumeError::file("write", &to, error))?;
    }
    Ok(())
}

fn copy_file(from: &Path, to: &Path, metadata: &fs::Metadata) -> io::Result<()> {
    let kind = metadata.file_type();
    if kind.is_symlink() {
        symlink(fs::read_link(from)?, to)
    } else if kind.is_file() {
        fs::copy(from, to).map(|_bytes| ())
    } else if kind.is_fifo() || kind.is_socket() || kind.is_char_device() || kind.is_block_device() {
        let mode = Mode::from_raw_mode(metadata.mode() & 0o7777);
        mknodat(CWD, to, FileType::from_raw_mode(metadata.mode()), mode, metadata.rdev())?;
        Ok(())
    } else {
        Ok(())
    }
}

/// Copies owner, mode, xattrs and times. The owner comes first because chown clears the setuid and setgid bits.
fn copy_metadata(from: &Path, to: &Path, metadata: &fs::Metadata) -> io::Result<()> {
    let is_link = metadata.file_type().is_symlink();
    let change_owner = if is_link { lchown } else { chown };
    match change_owner(to, Some(metadata.uid()), Some(metadata.gid())) {
        // A server with root squashing assigns owners itself.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        outcome => outcome?,
    }
    if is_link {
        return Ok(());
    }
    fs::set_permissions(to, fs::Permissions::from_mode(metadata.mode() & 0o7777))?;
    for name in xattr::list(from)? {
        let belongs_to_overlayfs = name.as_encoded_bytes().starts_with(b"trusted.overlay.");
        if !belongs_to_overlayfs && let Some(value) = xattr::get(from, &name)? {
            match xattr::set(to, &name, &value) {
                // Keep the file even if the filesystem does not support xattrs.
                Err(error) if error.raw_os_error() == Some(Errno::OPNOTSUPP.raw_os_error()) => {}
                outcome => outcome?,
            }
        }
    }
    if metadata.is_file() {
        let times = fs::FileTimes::new()
            .set_modified(metadata.modified()?)
            .set_accessed(metadata.accessed()?);
        fs::File::open(to)?.set_times(times)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_in_the_volume_cannot_escape_it() {
        let directory = tempfile::tempdir().unwrap();
        let [layer, data, outside] = ["layer", "data", "outside"].map(|name| directory.path().join(name));
        fs::create_dir_all(layer.join("srv")).unwrap();
        for directory in [&data, &outside] {
            fs::create_dir(directory).unwrap();
        }
        fs::write(layer.join("srv/file"), "image").unwrap();
        symlink(outside.join("file"), data.join("file")).unwrap();
        populate_shared(&data, std::slice::from_ref(&layer), "/srv").unwrap_err();
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
        fs::remove_file(data.join("file")).unwrap();
        populate_shared(&data, &[layer], "/srv").unwrap();
        assert_eq!(fs::read_to_string(data.join("file")).unwrap(), "image");
    }
}
