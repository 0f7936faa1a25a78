//! Provides in-memory files, such as secrets and configs, from one read-only tmpfs per container.
//!
//! Each file is bind-mounted into the container separately. The tmpfs survives a restart of the daemon, and is
//! unmounted when the container exits.

use std::ffi::CString;
use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount};
use shoal_runtime::spec as runtime;

use crate::user_namespace::host_owner;
use crate::{ContainerError, MemoryFile};

/// Mounts a new tmpfs in place of any earlier one, and writes the files.
pub(crate) fn mount_files(
    dir: &Path,
    files: &[MemoryFile],
    mappings: Option<&runtime::IdMappings>,
) -> Result<(), ContainerError> {
    unmount_files(dir)?;
    if files.is_empty() {
        return Ok(());
    }
    let failed = |error| ContainerError::file("create", dir, error);
    DirBuilder::new().mode(0o700).create(dir).map_err(failed)?;
    mount_memory(dir, files).map_err(|error| ContainerError::file("mount a tmpfs at", dir, error.into()))?;
    for (number, file) in files.iter().enumerate() {
        let path = host_path(dir, number);
        let owner = host_owner(mappings, file.uid, file.gid)?;
        write(&path, file, owner).map_err(|error| ContainerError::file("write", path, error))?;
    }
    mount_remount(dir, MountFlags::RDONLY | FLAGS, "")
        .map_err(|error| ContainerError::file("remount read-only", dir, error.into()))
}

/// Detaches the tmpfs. The kernel frees it when no container has any of its files mounted.
pub(crate) fn unmount_files(dir: &Path) -> Result<(), ContainerError> {
    match rustix::mount::unmount(dir, UnmountFlags::DETACH) {
        // The path is not a mount point, or does not exist.
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
        Err(error) => return Err(ContainerError::file("unmount", dir, error.into())),
    }
    match fs::remove_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(ContainerError::file("remove", dir, error)),
        _ => Ok(()),
    }
}

/// The bind mounts that expose the files to the container.
pub(crate) fn file_mounts(dir: &Path, files: &[MemoryFile]) -> Vec<runtime::Mount> {
    let bind = |(number, file): (usize, &MemoryFile)| runtime::Mount {
        target: PathBuf::from(&file.path),
        kind: runtime::MountKind::Bind(runtime::BindMount {
            recursive: false,
            ..runtime::BindMount::new(host_path(dir, number), true)
        }),
    };
    files.iter().enumerate().map(bind).collect()
}

/// Uses `noswap` if the kernel supports it (Linux 6.4), so that the files never reach a disk.
fn mount_memory(dir: &Path, files: &[MemoryFile]) -> rustix::io::Result<()> {
    let bytes: usize = files.iter().map(|file| file.data.len().next_multiple_of(PAGE)).sum();
    // The root directory is one more inode.
    let size = format!("mode=0700,size={},nr_inodes={}", bytes + PAGE, files.len() + 1);
    let attempt = |options: &str| {
        let options = CString::new(options).map_err(|_| Errno::INVAL)?;
        mount("tmpfs", dir, "tmpfs", FLAGS, options.as_c_str())
    };
    match attempt(&format!("{size},noswap")) {
        Err(Errno::INVAL) => attempt(&size),
        outcome => outcome,
    }
}

fn write(path: &Path, file: &MemoryFile, (uid, gid): (u32, u32)) -> io::Result<()> {
    let mut output = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    output.write_all(file.data.reveal())?;
    fchown(&output, Some(uid), Some(gid))?;
    output.set_permissions(Permissions::from_mode(file.mode))
}

/// Files are numbered, so that no user-supplied name becomes a path on the host.
fn host_path(dir: &Path, number: usize) -> PathBuf {
    dir.join(number.to_string())
}

/// Without `noexec`, because a file may be a script that the container runs.
const FLAGS: MountFlags = MountFlags::NODEV.union(MountFlags::NOSUID);

/// The largest page size. A tmpfs allocates whole pages; with smaller ones the size limit is merely generous.
const PAGE: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use shoal_proto::model::SensitiveBytes;

    use super::*;

    fn file(path: &str, owner: u32, mode: u32, data: Vec<u8>) -> MemoryFile {
        MemoryFile {
            path: path.to_owned(),
            uid: owner,
            gid: owner + 1,
            mode,
            data: SensitiveBytes::from(data),
        }
    }

    #[test]
    fn files_are_read_only_in_memory_and_removed_on_unmount() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("payloads");
        let files = [
            file("/run/secrets/a", 0, 0o444, b"one".to_vec()),
            file("/b", 1000, 0o400, vec![7; 1_023_999]),
        ];
        mount_files(&dir, &files, None).unwrap();
        let [first, second] = [0, 1].map(|number| host_path(&dir, number));
        assert_eq!(fs::read(&first).unwrap(), b"one");
        assert_eq!(fs::read(&second).unwrap().len(), 1_023_999);
        let seen = fs::metadata(&second).unwrap();
        assert_eq!((seen.uid(), seen.gid(), seen.mode() & 0o7777), (1000, 1001, 0o400));
        assert_ne!(
            seen.dev(),
            fs::metadata(root.path()).unwrap().dev(),
            "on a file system of its own"
        );
        let error = fs::write(&first, "two").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ReadOnlyFilesystem);
        mount_files(&dir, &files[..1], None).unwrap();
        assert!(!second.exists(), "earlier files are removed");
        unmount_files(&dir).unwrap();
        assert!(!dir.exists());
        unmount_files(&dir).unwrap();
    }

    #[test]
    fn each_file_is_bound_to_its_path() {
        let mounts = file_mounts(Path::new("/x"), &[file("/run/secrets/a", 0, 0o444, Vec::new())]);
        assert_eq!(mounts[0].target, Path::new("/run/secrets/a"));
        let runtime::MountKind::Bind(bind) = &mounts[0].kind else {
            panic!("expected a bind mount")
        };
        assert_eq!((bind.source.as_path(), bind.read_only), (Path::new("/x/0"), true));
    }
}
