//! Sockets that send datagrams to one peer, which is gone: connected again to the address that their program asked for.
//!
//! Such programs (a client of a log server or of statsd) connect once and never look back. A copy of the socket is taken from
//! the process that has it; the kernel then chooses a task as it did the first time.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::net::{connect, getpeername};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

/// Connects the sockets of a namespace with these inodes again. Answers those that lead elsewhere now than to what is gone.
pub(super) fn reconnect(
    namespace: &Path,
    inodes: &BTreeSet<u32>,
    gone: &BTreeSet<IpAddr>,
) -> io::Result<BTreeSet<u32>> {
    let wanted = fs::metadata(namespace)?;
    let is_within = |process: &PathBuf| {
        // Processes come and go meanwhile.
        fs::metadata(process.join("ns/net")).is_ok_and(|own| (own.dev(), own.ino()) == (wanted.dev(), wanted.ino()))
    };
    let processes = fs::read_dir("/proc")?.flatten().map(|entry| entry.path());
    let (within, others): (Vec<PathBuf>, Vec<PathBuf>) = processes.partition(is_within);
    let (mut left, mut led) = (inodes.clone(), BTreeSet::new());
    // A process may have sockets of a namespace that it was in before.
    for process in within.into_iter().chain(others) {
        if left.is_empty() {
            break;
        }
        let Some(pid) = number_of(&process).and_then(Pid::from_raw) else { continue };
        for file in fs::read_dir(process.join("fd")).into_iter().flatten().flatten() {
            let Some(inode) = socket_at(&file.path()).filter(|inode| left.remove(inode)) else { continue };
            let number = number_of(&file.path());
            if number.is_some_and(|number| connect_again(pid, number, gone).is_ok_and(|is_led| is_led)) {
                led.insert(inode);
            }
        }
    }
    Ok(led)
}

/// The number that a file is named by.
fn number_of(path: &Path) -> Option<i32> {
    path.file_name()?.to_str()?.parse().ok()
}

/// The inode of the socket that a process has under a number.
fn socket_at(path: &Path) -> Option<u32> {
    fs::read_link(path).ok()?.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

fn connect_again(pid: Pid, number: i32, gone: &BTreeSet<IpAddr>) -> io::Result<bool> {
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    let socket = pidfd_getfd(process, number, PidfdGetfdFlags::empty())?;
    let Some(asked) = getpeername(&socket)?.and_then(|peer| SocketAddr::try_from(peer).ok()) else { return Ok(false) };
    if gone.contains(&asked.ip().to_canonical()) {
        // It asked for this very task.
        return Ok(false);
    }
    connect(&socket, &asked)?;
    Ok(true)
}
