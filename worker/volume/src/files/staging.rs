//! Holds a request's new files, symlinks and directories until they are renamed into the volume.
//!
//! The staging directory is normally beside the volumes, where no container sees it and the next daemon deletes it. A
//! rename cannot cross file systems, so for a volume on a disk of its own, the staging directory is inside the volume.
//! A service can change it there, so it is trusted no more than the rest of the volume.
//!
//! In errors, the path `""` stands for the volume's root.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Gid, Mode, OFlags, Timespec, Timestamps, Uid};
use sha2::{Digest, Sha256};
use shoal_fs::{Confinement, descriptor_path, remove_tree};
use shoal_syntax::human::byte_size;

use super::error::FilesError;
use super::state::{FileEdit, FileKind, FileState};
use super::tree::{Tree, chunk_buffer};
use crate::limits::SEPARATE_SYNCS_MAX;

/// The name of the directory if it is inside the volume. The next edit deletes what a crash has left.
const INNER_NAME: &str = ".shoal-staging";

/// The staging directory of one request. Dropping it deletes what is still staged.
#[derive(Debug)]
pub(super) struct Staging {
    path: PathBuf,
    pub(super) tree: Tree,
}

impl Staging {
    /// Creates the staging directory: at `outside`, an unused path beside the volumes, or else inside the volume.
    /// `data` is the path of the volume's data. `volume` is that directory opened, and must outlive the result.
    pub(super) fn create(volume: &Tree, data: &Path, outside: PathBuf) -> Result<Self, FilesError> {
        Self::try_create(volume, data, outside).map_err(|error| FilesError::file("prepare the edits of", "", error))
    }

    fn try_create(volume: &Tree, data: &Path, outside: PathBuf) -> io::Result<Self> {
        let path = if is_on_same_mount(data, &outside)? {
            outside
        } else {
            descriptor_path(volume).join(INNER_NAME)
        };
        remove_tree(&path)?;
        DirBuilder::new().mode(0o700).create(&path)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let tree = Tree::from(rustix::fs::open(&path, flags, Mode::empty())?);
        Ok(Self { path, tree })
    }

    /// Stages the new entry of each edit under the edit's index, durably. `contents` must hold exactly the new files.
    pub(super) fn receive(&self, edits: &[FileEdit], contents: &mut dyn Read) -> Result<(), FilesError> {
        self.check_space(edits)?;
        let new_entries = edits.iter().filter(|edit| edit.new.is_some()).count();
        let syncs_each = new_entries <= SEPARATE_SYNCS_MAX;
        for (index, edit) in edits.iter().enumerate() {
            let Some(new) = &edit.new else { continue };
            let failed = |error| FilesError::file("write", &edit.path, error);
            let name = index.to_string();
            let staged = match new.kind {
                FileKind::File => self.add_file(&name, &edit.path, new, contents)?,
                FileKind::Directory => self.add_directory(&name, new).map_err(failed)?,
                FileKind::Symlink => self.add_symlink(&name, new).map_err(failed)?,
                FileKind::Other => return Err(failed(io::ErrorKind::Unsupported.into())),
            };
            if syncs_each {
                staged.sync_all().map_err(failed)?;
            }
        }
        let excess = contents.read(&mut [0]).map_err(|source| FilesError::Receive {
            path: String::new(),
            source,
        })?;
        if excess > 0 {
            return Err(FilesError::ExcessContent);
        }
        if !syncs_each {
            rustix::fs::syncfs(&self.tree).map_err(|error| FilesError::file("sync", "", error))?;
        }
        Ok(())
    }

    /// Stages a missing parent directory, which no edit describes, under `number`.
    pub(super) fn add_parent(&self, number: usize) -> Result<(), FilesError> {
        let created = self.create_directory(&number.to_string());
        let finished = created.and_then(|directory| directory.set_permissions(Permissions::from_mode(0o755)));
        finished.map_err(|error| FilesError::file("create a directory for", "", error))
    }

    /// Refuses files that cannot fit before they fill the disk, which would harm the running services.
    fn check_space(&self, edits: &[FileEdit]) -> Result<(), FilesError> {
        let needed = edits
            .iter()
            .filter_map(|edit| edit.new.as_ref())
            .map(|new| new.size)
            .fold(0, u64::saturating_add);
        let disk = rustix::fs::fstatvfs(&self.tree).map_err(|error| FilesError::file("measure", "", error))?;
        let free = disk.f_bfree.saturating_mul(disk.f_frsize);
        // Some file systems do not report a size.
        if disk.f_blocks > 0 && needed > free {
            return Err(FilesError::DiskFull {
                needed: byte_size(needed),
                free: byte_size(free),
            });
        }
        Ok(())
    }

    /// Stages a file under `name` from the next bytes of `contents`, and checks its size and digest. `path` is only for
    /// error messages.
    fn add_file(&self, name: &str, path: &str, new: &FileState, contents: &mut dyn Read) -> Result<File, FilesError> {
        let failed = |error| FilesError::file("write", path, error);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let created = rustix::fs::openat(&self.tree, name, flags, Mode::RUSR | Mode::WUSR);
        let mut file = File::from(created.map_err(|error| failed(error.into()))?);
        let mut content = contents.take(new.size);
        let mut buffer = chunk_buffer(new.size);
        let mut digest = Sha256::new();
        let interrupted = |source| FilesError::Receive {
            path: path.to_owned(),
            source,
        };
        while let count @ 1.. = content.read(&mut buffer).map_err(interrupted)? {
            digest.update(&buffer[..count]);
            file.write_all(&buffer[..count]).map_err(failed)?;
        }
        if content.limit() > 0 {
            return Err(FilesError::invalid(
                path,
                "the body ends before its content does: send the whole file",
            ));
        }
        if shoal_syntax::hex::encode(digest.finalize()) != new.content {
            return Err(FilesError::invalid(
                path,
                "its content has another digest: send it again if it has changed",
            ));
        }
        set_owner_and_mode(&file, new)
            .and_then(|()| set_modified(&file, new))
            .map_err(failed)?;
        Ok(file)
    }

    fn add_directory(&self, name: &str, new: &FileState) -> io::Result<File> {
        let directory = self.create_directory(name)?;
        set_owner_and_mode(&directory, new)?;
        set_modified(&directory, new)?;
        Ok(directory)
    }

    /// Stages a symlink. Returns the staging directory for the caller to sync, because a symlink cannot be opened and
    /// is synced with its directory.
    fn add_symlink(&self, name: &str, new: &FileState) -> io::Result<File> {
        rustix::fs::symlinkat(&new.content, &self.tree, name)?;
        let owner = Uid::from_raw(new.uid);
        let group = Gid::from_raw(new.gid);
        rustix::fs::chownat(&self.tree, name, Some(owner), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        rustix::fs::utimensat(&self.tree, name, &times(new), AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(self.tree.open_directory("")?)
    }

    fn create_directory(&self, name: &str) -> io::Result<File> {
        rustix::fs::mkdirat(&self.tree, name, Mode::RWXU)?;
        Ok(self.tree.open_directory(name)?)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = remove_tree(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "failed to remove the staged files of a volume");
        }
    }
}

/// Returns whether a file can be renamed from `outside`, which is an entry of the store, into a volume's data directory.
fn is_on_same_mount(data: &Path, outside: &Path) -> io::Result<bool> {
    let store = outside.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let inner = data.strip_prefix(store).map_err(io::Error::other)?;
    let store = File::open(store)?;
    let Ok(data) = Confinement::BeneathNoSymlinksOrMounts.open(&store, inner, OFlags::PATH) else {
        return Ok(false);
    };
    // A btrfs subvolume is no mount, but has its own device number.
    Ok(File::from(data).metadata()?.dev() == store.metadata()?.dev())
}

/// Sets the owner and then the mode, because chown clears the setuid and setgid bits.
pub(super) fn set_owner_and_mode(file: &File, new: &FileState) -> io::Result<()> {
    fchown(file, Some(new.uid), Some(new.gid))?;
    file.set_permissions(Permissions::from_mode(new.mode))
}

pub(super) fn set_modified(file: &File, new: &FileState) -> io::Result<()> {
    Ok(rustix::fs::futimens(file, &times(new))?)
}

fn times(new: &FileState) -> Timestamps {
    let time = Timespec {
        tv_sec: new.modified,
        tv_nsec: 0,
    };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}
