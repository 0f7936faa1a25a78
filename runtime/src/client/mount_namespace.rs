//! Checks that the daemon and the keeper share a mount namespace, now and after a restart. The daemon mounts network
//! namespaces, volumes and secrets, and the keeper opens them by path.

use std::fs;
use std::path::Path;

use crate::client::KeeperError;
use crate::wire::listener_pid;

/// Fails if this process's mounts are hidden from the keeper at `socket`, or would be hidden from its successor.
pub(super) fn check(socket: &Path) -> Result<(), KeeperError> {
    // Only a systemd service must share the namespace of PID 1: systemd creates a new private namespace at every
    // start, so the next daemon would lose the mounts. A namespace that an operator created can be entered again.
    let is_service = std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string());
    if is_service && differs_from(1) {
        return Err(KeeperError::PrivateMountNamespace);
    }
    match listener_pid(socket) {
        Some(pid) if differs_from(pid) => Err(KeeperError::OtherMountNamespace { pid }),
        _ => Ok(()),
    }
}

/// Returns whether the process is in another mount namespace than this thread. Returns `false` if the process cannot be
/// inspected, for example because it has just exited.
fn differs_from(pid: u32) -> bool {
    let own = fs::read_link("/proc/thread-self/ns/mnt");
    let other = fs::read_link(format!("/proc/{pid}/ns/mnt"));
    matches!((own, other), (Ok(own), Ok(other)) if own != other)
}
