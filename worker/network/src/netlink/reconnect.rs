//! Reconnects connected UDP sockets whose backend is gone to the address that their program originally asked for.
//!
//! Programs such as syslog and statsd clients connect once and never again. This module duplicates the socket from its
//! process with `pidfd_getfd` and connects it again, so the kernel picks a backend as it did the first time.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::socket::{SockaddrStorage, connect, getpeername};

use super::syscalls::duplicate_from_process;

/// Reconnects the sockets with these inodes in a namespace. Returns the inodes of those that no longer point to a
/// removed address.
pub(super) fn reconnect(
    namespace: &Path,
    inodes: &BTreeSet<u32>,
    gone: &BTreeSet<IpAddr>,
) -> io::Result<BTreeSet<u32>> {
    let wanted = fs::metadata(namespace)?;
    let is_within = |process: &PathBuf| {
        // Processes may exit during the scan.
        fs::metadata(process.join("ns/net")).is_ok_and(|own| (own.dev(), own.ino()) == (wanted.dev(), wanted.ino()))
    };
    let processes = fs::read_dir("/proc")?.flatten().map(|entry| entry.path());
    let (within, others): (Vec<PathBuf>, Vec<PathBuf>) = processes.partition(is_within);
    let mut remaining = inodes.clone();
    let mut reconnected = BTreeSet::new();
    // A process may hold sockets from a namespace that it has since left.
    for process in within.into_iter().chain(others) {
        if remaining.is_empty() {
            break;
        }
        let Some(pid) = number_of(&process) else {
            continue;
        };
        for file in fs::read_dir(process.join("fd")).into_iter().flatten().flatten() {
            let path = file.path();
            let Some(inode) = socket_at(&path) else { continue };
            let is_wanted = remaining.remove(&inode);
            if !is_wanted {
                continue;
            }
            let Some(number) = number_of(&path) else { continue };
            if connect_again(pid, number, gone).is_ok() {
                reconnected.insert(inode);
            }
        }
    }
    Ok(reconnected)
}

/// Parses a numeric file name.
fn number_of(path: &Path) -> Option<i32> {
    path.file_name()?.to_str()?.parse().ok()
}

/// Returns the inode of the socket behind a `/proc/PID/fd` entry.
fn socket_at(path: &Path) -> Option<u32> {
    fs::read_link(path)
        .ok()?
        .to_str()?
        .strip_prefix("socket:[")?
        .strip_suffix(']')?
        .parse()
        .ok()
}

/// Connects a process's socket to the address that the process asked for, which is what `getpeername` reports.
fn connect_again(pid: i32, number: i32, gone: &BTreeSet<IpAddr>) -> io::Result<()> {
    let socket = duplicate_from_process(pid, number)?;
    let peer: SockaddrStorage = getpeername(socket.as_raw_fd())?;
    let target = if let Some(ipv4) = peer.as_sockaddr_in() {
        SocketAddr::from(*ipv4)
    } else if let Some(ipv6) = peer.as_sockaddr_in6() {
        SocketAddr::from(*ipv6)
    } else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    if gone.contains(&target.ip().to_canonical()) {
        // The program connected directly to this task rather than to a virtual IP.
        return Err(io::ErrorKind::HostUnreachable.into());
    }
    Ok(connect(socket.as_raw_fd(), &peer)?)
}
