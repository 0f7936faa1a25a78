//! Keeps the output of a hijacked connection out of the read that delivers the response headers.
//!
//! Some clients, such as docker-py, parse the headers through a buffered reader and then read the stream from the
//! socket itself. They lose any output that was already in the socket when they read the headers.

#![expect(unsafe_code, reason = "no library wraps the SIOCOUTQ ioctl")]

use std::os::fd::RawFd;

use nix::libc;
use tokio::time::{Instant, sleep};

use crate::limits::{HEADER_DELAY_TCP, HEADER_READ_POLL, HEADER_READ_TIMEOUT};

/// How a connection waits for its client to read the headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderWait {
    /// The kernel reports when the peer of this Unix socket has read everything. The connection owns the descriptor.
    Unix(RawFd),
    /// TCP reports only delivery, so the client gets a fixed time.
    Tcp,
}

impl HeaderWait {
    /// Waits for a bounded time. Call it after the headers are flushed, while the connection is open.
    pub(super) async fn wait(self) {
        let Self::Unix(socket) = self else {
            return sleep(HEADER_DELAY_TCP).await;
        };
        let deadline = Instant::now() + HEADER_READ_TIMEOUT;
        while has_unread_bytes(socket) && Instant::now() < deadline {
            sleep(HEADER_READ_POLL).await;
        }
    }
}

fn has_unread_bytes(socket: RawFd) -> bool {
    let mut queued: libc::c_int = 0;
    // SAFETY: SIOCOUTQ, which libc names TIOCOUTQ, writes one int through the pointer and has no other effect.
    let result = unsafe { libc::ioctl(socket, libc::TIOCOUTQ, &raw mut queued) };
    result == 0 && queued > 0
}
