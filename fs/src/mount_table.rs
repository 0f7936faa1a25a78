//! Reads the mounts of the process's mount namespace. It touches no mounted file system, so a server that does not
//! respond cannot block it.

use std::path::{Path, PathBuf};
use std::{fs, io};

pub const PATH: &str = "/proc/self/mountinfo";

#[derive(Debug)]
pub struct MountEntry {
    pub point: PathBuf,
    pub file_system: String,
}

/// Returns all mounts, the last mounted first.
pub fn read() -> io::Result<Vec<MountEntry>> {
    Ok(parse(&String::from_utf8_lossy(&fs::read(PATH)?)))
}

#[must_use]
pub fn parse(mountinfo: &str) -> Vec<MountEntry> {
    let entry = |line: &str| {
        let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
        let point = line.split(' ').nth(4)?.to_owned();
        let point = escapes.iter().fold(point, |point, (escape, character)| point.replace(escape, character));
        let file_system = line.split_once(" - ")?.1.split(' ').next()?.to_owned();
        Some(MountEntry { point: point.into(), file_system })
    };
    mountinfo.lines().rev().filter_map(entry).collect()
}

/// Returns the canonical paths of the mount points at or below a directory, which need not exist.
pub fn points_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let directory = match directory.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        resolved => resolved?,
    };
    Ok(read()?.into_iter().map(|mount| mount.point).filter(|point| point.starts_with(&directory)).collect())
}

/// Fails, and names the mount point, if anything is mounted at or below a directory.
pub fn check_unmounted(directory: &Path) -> io::Result<()> {
    match points_in(directory)?.first() {
        Some(point) => Err(mount_point_error(point)),
        None => Ok(()),
    }
}

/// The error of a copy or a removal that has reached a mount point.
#[must_use]
pub fn mount_point_error(point: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, format!("{} is a mount point: unmount it first", point.display()))
}
