//! Gives the Raft threads priority over the daemon's other work. A heartbeat that is delayed by image unpacking or a
//! thousand worker handshakes costs the leader its leadership, and a delayed vote leaves the swarm without a leader.

use std::io;

use rustix::process::{getpid, getpriority_process, setpriority_process};

use crate::limits::RAFT_NICENESS;

/// Raises the priority of the calling thread and of the threads that it starts.
pub(crate) fn raise() {
    set(Ok(RAFT_NICENESS));
}

/// Restores normal priority for a thread that was started by a high-priority thread.
pub(crate) fn lower() {
    // The process ID names the main thread, whose priority was never raised.
    set(getpriority_process(Some(getpid())).map_err(Into::into));
}

fn set(niceness: io::Result<i32>) {
    // On Linux, `None` affects only the calling thread, not the process (setpriority(2)).
    if let Err(error) = niceness.and_then(|niceness| Ok(setpriority_process(None, niceness)?)) {
        tracing::debug!(%error, "failed to change the thread priority");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_is_per_thread() {
        let own = || getpriority_process(None).unwrap();
        let normal = own();
        let thread = std::thread::spawn(move || {
            raise();
            let raised = own();
            lower();
            (raised, own())
        });
        // Only root may raise it.
        let raised = if rustix::process::geteuid().is_root() {
            RAFT_NICENESS
        } else {
            normal
        };
        assert_eq!((thread.join().unwrap(), own()), ((raised, normal), normal));
    }
}
