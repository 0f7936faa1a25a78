//! Finds the file whose lock a container waits for, while a process outside the container holds it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::thread;

use crate::limits::FILE_LOCK_HELD;

/// A blocked request in `/proc/locks`.
#[derive(Debug, PartialEq, Eq)]
struct Wait {
    waiter: i32,
    holder: i32,
    inode: u64,
}

/// Returns the file's path in the container whose main process is `pid`. Blocks.
pub(crate) fn awaited_file(pid: i32) -> Option<PathBuf> {
    let container = mount_namespace(pid)?;
    let is_inside = |pid: i32| mount_namespace(pid).as_ref() == Some(&container);
    let blocked_from_outside = || {
        let mut waits = parse(&fs::read_to_string("/proc/locks").unwrap_or_default());
        waits.retain(|wait| is_inside(wait.waiter) && !is_inside(wait.holder));
        waits
    };
    let first = blocked_from_outside().into_iter().next()?;
    // Programs that share a file wait for each other all the time, but only briefly.
    thread::sleep(FILE_LOCK_HELD);
    if !blocked_from_outside().contains(&first) {
        return None;
    }
    open_file(first.waiter, first.inode)
}

fn mount_namespace(pid: i32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/mnt")).ok()
}

/// Compares only inodes, because `/proc/locks` and `stat` disagree on the device of some file systems.
fn open_file(pid: i32, inode: u64) -> Option<PathBuf> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let mut links = descriptors.flatten().map(|entry| entry.path());
    let link = links.find(|link| fs::metadata(link).is_ok_and(|file| file.ino() == inode))?;
    fs::read_link(link).ok()
}

/// The kernel lists each lock, followed by the requests that it blocks, which it marks with an arrow.
fn parse(table: &str) -> Vec<Wait> {
    let mut waits = Vec::new();
    let mut holder = None;
    for line in table.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, "->", _, _, _, pid, file, ..] => {
                let inode = file.rsplit(':').next().unwrap_or_default();
                if let (Some(holder), Ok(waiter), Ok(inode)) = (holder, pid.parse(), inode.parse()) {
                    waits.push(Wait { waiter, holder, inode });
                }
            }
            [_, _, _, _, pid, ..] => holder = pid.parse().ok(),
            _ => holder = None,
        }
    }
    waits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_waits_for_the_lock_above_it() {
        let table = "1: POSIX  ADVISORY  WRITE 10 fe:00:7 0 EOF\n\
                     2: FLOCK  ADVISORY  WRITE 20 fe:00:8 0 EOF\n\
                     2: -> FLOCK  ADVISORY  WRITE 21 fe:00:8 0 EOF\n\
                     2:  -> FLOCK  ADVISORY  WRITE 22 fe:00:8 0 EOF\n";
        let waits = [21, 22].map(|waiter| Wait {
            waiter,
            holder: 20,
            inode: 8,
        });
        assert_eq!(parse(table), waits);
    }

    #[test]
    fn an_open_file_is_found_by_its_inode() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let inode = file.as_file().metadata().unwrap().ino();
        let found = open_file(std::process::id().try_into().unwrap(), inode);
        assert_eq!(found, file.path().canonicalize().ok());
    }
}
