//! Limits the size of a container's writable layer with a project quota.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::sys;

/// Limits an overlay's upper and work directories to `bytes` in total. The first call must find them empty. Idempotent.
///
/// # Errors
/// Fails with [`io::ErrorKind::Unsupported`] if their file system does not enforce project quotas.
pub fn limit_overlay(upper: &Path, work: &Path, bytes: u64) -> io::Result<()> {
    let upper = File::open(upper)?;
    let work = File::open(work)?;
    if !sys::enforces_project_quotas(&upper) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let mut project = sys::project_of(&upper)?;
    let is_already_assigned = (FIRST_PROJECT..2 * FIRST_PROJECT).contains(&project);
    if !is_already_assigned {
        // Search Shoal's range for a project that has no files. The search starts at a number derived from the inode,
        // so that concurrent calls choose different projects without a lock.
        project = FIRST_PROJECT + upper.metadata()?.ino() as u32 % FIRST_PROJECT;
        while sys::project_files(&upper, project)? > 0 {
            project = FIRST_PROJECT + (project + 1) % FIRST_PROJECT;
        }
    }
    sys::set_project(&upper, project)?;
    // overlayfs renames files from the work directory, which is not possible between projects.
    sys::set_project(&work, project)?;
    sys::limit_project(&upper, project, bytes)
}

/// The start of Shoal's range of project IDs, and also its length. It is far above those of operators and Docker.
const FIRST_PROJECT: u32 = 1 << 30;
