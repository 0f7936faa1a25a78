//! Copies files out of and into a container, as tar archives.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use rustix::io::Errno;
use shoal_image::archive::{ExtractOptions, Root, TarError, decoder, extract};
use shoal_runtime::limits::ACCOUNT_FILE_BYTES_MAX;

use super::access::Access;
use super::path::CopyPath;
use super::stream::{ArchiveStream, FromClient, send_archive};
use super::view::Scope;
use super::{Files, remapped};
use crate::ContainerError;
use crate::threads::unbounded;

/// A file in a container. A symlink is described, not followed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathStat {
    /// The last component of the path.
    pub name: String,
    pub size: u64,
    /// The type and the permissions, as in `st_mode`.
    pub mode: u32,
    /// Nanoseconds since 1970.
    pub mtime: i128,
    /// The absolute path in the container to which a symlink finally leads; otherwise empty.
    pub link_target: String,
}

/// Options of [`Files::extract_archive`].
#[derive(Debug, Clone, Copy, Default)]
pub struct CopyOptions {
    /// Gives the files to the container's user, if it has one. Otherwise they keep the archive's owners.
    pub chown_to_user: bool,
    /// Refuses to replace a directory with another kind of file, or the reverse.
    pub no_overwrite_dir_non_dir: bool,
}

/// A path as the client gave it, for error messages.
#[derive(Debug)]
struct RequestedPath {
    container: String,
    given: String,
    path: CopyPath,
}

impl Files {
    /// Describes a file in a container or in one of its mounts.
    pub async fn stat_path(self: &Arc<Self>, reference: &str, path: &str) -> Result<PathStat, ContainerError> {
        let access = self.open_files(reference, Scope::WithMounts).await?;
        let request = RequestedPath::new(reference, path);
        unbounded(move || request.stat(access.tree())).await
    }

    /// Archives a file or directory in a container or in one of its mounts.
    pub async fn read_archive(
        self: &Arc<Self>,
        reference: &str,
        path: &str,
    ) -> Result<(PathStat, ArchiveStream), ContainerError> {
        let access = self.open_files(reference, Scope::WithMounts).await?;
        let request = RequestedPath::new(reference, path);
        let this = self.clone();
        unbounded(move || {
            let stat = request.stat(access.tree())?;
            let walk = access
                .tree()
                .walk(request.path.as_path())
                .map_err(|error| request.failed(error))?;
            this.containers
                .publish(&access.record.id, "archive-path", BTreeMap::new());
            Ok((
                stat,
                send_archive(access, walk, move |relative| Some(request.path.entry_name(relative))),
            ))
        })
        .await
    }

    /// Archives a container's root file system, without its mounts.
    pub async fn export(self: &Arc<Self>, reference: &str) -> Result<ArchiveStream, ContainerError> {
        let access = self.open_files(reference, Scope::RootOnly).await?;
        let request = RequestedPath::new(reference, "/");
        let walk = access
            .root()
            .walk(Path::new("/"))
            .map_err(|error| request.failed(error))?;
        self.containers.publish(&access.record.id, "export", BTreeMap::new());
        // The root directory itself, whose relative path is empty, gets no entry.
        Ok(send_archive(access, walk, |relative| {
            (!relative.is_empty()).then(|| relative.to_vec())
        }))
    }

    /// Extracts an archive, which may be compressed, into an existing directory. After a failure, the files that were
    /// already extracted remain.
    pub async fn extract_archive(
        self: &Arc<Self>,
        reference: &str,
        path: &str,
        options: CopyOptions,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), ContainerError> {
        let access = self.open_files(reference, Scope::WithMounts).await?;
        let request = RequestedPath::new(reference, path);
        let this = self.clone();
        unbounded(move || {
            let tree = access.tree();
            request.check_destination(tree)?;
            let owner = if options.chown_to_user {
                container_user(&access)?
            } else {
                None
            };
            let options = ExtractOptions {
                owner,
                no_overwrite_dir_non_dir: options.no_overwrite_dir_non_dir,
                root: (0, 0),
            };
            let upload = FromClient::new(&access, archive);
            let path = request.path.as_path();
            if let Some(mappings) = access.mappings() {
                remapped::extract(upload, &access, path, options, mappings)?;
            } else {
                let tar = decoder(upload).map_err(|error| TarError::Read(error).into());
                tar.and_then(|tar| extract(tar, tree, path, options))
                    .map_err(|error| access.archive_error(error))?;
            }
            this.containers
                .publish(&access.record.id, "extract-to-dir", BTreeMap::new());
            Ok(())
        })
        .await
    }
}

impl RequestedPath {
    fn new(container: &str, path: &str) -> Self {
        Self {
            container: container.to_owned(),
            given: path.to_owned(),
            path: CopyPath::new(path),
        }
    }

    fn stat(&self, tree: &Root) -> Result<PathStat, ContainerError> {
        let found = tree
            .symlink_metadata(self.path.as_path())
            .map_err(|error| self.failed(error))?;
        let mut link_target = String::new();
        if found.is_symlink() {
            let target = tree.resolve(self.path.as_path()).map_err(|error| self.failed(error))?;
            link_target = target.display().to_string();
        }
        Ok(PathStat {
            name: self.path.name().to_owned(),
            size: found.size(),
            mode: found.mode(),
            mtime: i128::from(found.mtime()) * 1_000_000_000 + i128::from(found.mtime_nsec()),
            link_target,
        })
    }

    fn check_destination(&self, tree: &Root) -> Result<(), ContainerError> {
        match self.destination_problem(tree) {
            Ok(None) => Ok(()),
            Ok(Some(problem)) => Err(ContainerError::InvalidRequest(format!("{problem}: {:?}", self.given))),
            Err(error) => Err(self.failed(error)),
        }
    }

    /// Returns the reason why nothing can be extracted at the path, if there is one.
    fn destination_problem(&self, tree: &Root) -> io::Result<Option<&'static str>> {
        let path = tree.resolve(self.path.as_path())?;
        let found = tree.symlink_metadata(&path)?;
        if !found.is_dir() {
            return Ok(Some("extraction point is not a directory"));
        }
        if !tree.is_read_only(&path)? {
            return Ok(None);
        }
        let is_on_rootfs = found.dev() == tree.symlink_metadata(Path::new("/"))?.dev();
        if is_on_rootfs {
            Ok(Some("container rootfs is marked read-only"))
        } else {
            Ok(Some("mounted volume is marked read-only"))
        }
    }

    fn failed(&self, error: io::Error) -> ContainerError {
        let path = self.given.clone();
        match Errno::from_io_error(&error) {
            Some(Errno::NOENT) => ContainerError::PathNotFound {
                path,
                container: self.container.clone(),
            },
            Some(Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG | Errno::INVAL) => {
                ContainerError::InvalidRequest(format!("lstat {path:?}: {}", error.to_string().to_lowercase()))
            }
            _ => ContainerError::file("read", path, error),
        }
    }
}

/// The user and group that the container runs as, or `None` if it does not specify them.
fn container_user(access: &Access) -> Result<Option<(u32, u32)>, ContainerError> {
    let user = &access.record.config.user;
    if user.is_empty() {
        return Ok(None);
    }
    let passwd = read_account_file(access.tree(), "/etc/passwd")?;
    let group = read_account_file(access.tree(), "/etc/group")?;
    let owner = shoal_runtime::resolve_user(user, &passwd, &group);
    owner.map(Some).map_err(ContainerError::InvalidRequest)
}

/// Reads a container's `/etc/passwd` or `/etc/group`. A missing file reads as empty.
fn read_account_file(tree: &Root, path: &str) -> Result<String, ContainerError> {
    let mut bytes = Vec::new();
    let file = tree.open_file(Path::new(path));
    match file.and_then(|file| file.take(ACCOUNT_FILE_BYTES_MAX as u64).read_to_end(&mut bytes)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(ContainerError::file("read", path, error)),
        _ => Ok(String::from_utf8_lossy(&bytes).into_owned()),
    }
}
