//! Masked and read-only paths (the OCI `maskedPaths` and `readonlyPaths`).

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, openat};

use crate::failure::{Stage, StartFailure};
use crate::init_process::detached::{attach, clone_mount, new_mount};
use crate::init_process::failure::{AtStage, stage_failure};
use crate::init_process::root::Root;
use crate::init_process::stdio::is_null;
use crate::sys;

/// Makes paths read-only. Missing paths are skipped.
pub(super) fn read_only(root: &Root, paths: &[PathBuf]) -> Result<(), StartFailure> {
    for path in paths {
        let detail = || path.display().to_string();
        let Some(target) = open_if_exists(root, path)? else {
            continue;
        };
        let mount = clone_mount(&target, true).at(Stage::Mask, detail)?;
        // A cloned mount keeps its source's flags; this adds read-only.
        sys::make_read_only(&mount).at(Stage::Mask, detail)?;
        attach(&mount, &target).at(Stage::Mask, detail)?;
    }
    Ok(())
}

/// Masks directories with an empty read-only tmpfs and files with the host's `/dev/null` (the container's is
/// untrusted). Missing paths are skipped.
pub(super) fn mask(root: &Root, paths: &[PathBuf]) -> Result<(), StartFailure> {
    // Both masks are made when they are first needed, and cloned for later paths.
    let mut empty_tmpfs: Option<OwnedFd> = None;
    let mut null: Option<OwnedFd> = None;
    for path in paths {
        let detail = || path.display().to_string();
        let Some(target) = open_if_exists(root, path)? else {
            continue;
        };
        let status = fstat(&target).at(Stage::Mask, detail)?;
        let is_directory = FileType::from_raw_mode(status.st_mode).is_dir();
        let mount = if is_directory {
            match &empty_tmpfs {
                Some(previous) => clone_mount(previous, false).at(Stage::Mask, detail)?,
                None => new_mount("tmpfs", &[("nr_inodes", "1"), ("size", "0")], TMPFS_ATTRIBUTES)
                    .at(Stage::Mask, detail)?,
            }
        } else {
            let null = match &null {
                Some(opened) => opened,
                None => &*null.insert(host_null()?),
            };
            let mount = clone_mount(null, false).at(Stage::Mask, detail)?;
            // The device still accepts writes, but the container cannot change the mode or owner of the host's node.
            sys::make_read_only(&mount).at(Stage::Mask, detail)?;
            mount
        };
        attach(&mount, &target).at(Stage::Mask, detail)?;
        if is_directory {
            empty_tmpfs = Some(mount);
        }
    }
    Ok(())
}

/// Opens a path, or returns `None` if it does not exist.
fn open_if_exists(root: &Root, path: &Path) -> Result<Option<OwnedFd>, StartFailure> {
    match root.open(path, OFlags::PATH) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => Ok(None),
        outcome => outcome.at(Stage::Mask, || path.display().to_string()).map(Some),
    }
}

/// Opens the host's `/dev/null`. This runs before pivot_root, so the path resolves on the host.
fn host_null() -> Result<OwnedFd, StartFailure> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let null = openat(CWD, "/dev/null", flags, Mode::empty()).at(Stage::Mask, || "the host's /dev/null".to_owned())?;
    if !is_null(&null) {
        return Err(stage_failure(
            Stage::Mask,
            "the host's /dev/null is not the null device",
        ));
    }
    Ok(null)
}

/// The mount attributes of the tmpfs that masks directories.
const TMPFS_ATTRIBUTES: u64 = sys::ATTR_RDONLY | sys::ATTR_NOSUID | sys::ATTR_NODEV | sys::ATTR_NOEXEC;
