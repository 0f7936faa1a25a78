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
    let is_in_namespace = |process: &PathBuf| {
        // Processes may exit during the scan.
        fs::metadata(process.join("ns/net"))
            .is_ok_and(|found| (found.dev(), found.ino()) == (wanted.dev(), wanted.ino()))
    };
    let processes = fs::read_dir("/proc")?.flatten().map(|entry| entry.path());
    let (in_namespace, others): (Vec<PathBuf>, Vec<PathBuf>) = processes.partition(is_in_namespace);
    let mut remaining = inodes.clone();
    let mut reconnected = BTreeSet::new();
    // Search the other processes too, but last: a process may hold sockets from a namespace that it has left.
    for process in in_namespace.into_iter().chain(others) {
        if remaining.is_empty() {
            break;
        }
        let Some(pid) = number_of(&process) else {
            continue;
        };
        let Ok(files) = fs::read_dir(process.join("fd")) else {
            continue;
        };
        for file in files.flatten() {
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
    let target = fs::read_link(path).ok()?;
    let target = target.to_str()?;
    let inode = target.strip_prefix("socket:[")?.strip_suffix(']')?;
    inode.parse().ok()
}

/// Connects descriptor `number` of a process to the address that the process asked for. For a socket whose virtual IP
/// was translated, `getpeername` reports that virtual IP and not the backend.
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
