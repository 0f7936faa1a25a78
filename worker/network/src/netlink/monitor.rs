//! Receives rtnetlink notifications, to tell whether the host's network configuration has changed. It does not say what
//! has changed, or who changed it.

use std::io::{self, ErrorKind};

use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc::{self, ENOBUFS, MSG_DONTWAIT, NUD_NOARP, NUD_PERMANENT, RTM_DELNEIGH, RTM_NEWNEIGH};

use crate::limits::NOTIFICATIONS_PER_READ;

const GROUPS: [u32; 9] = [
    libc::RTNLGRP_LINK,
    libc::RTNLGRP_NEIGH,
    libc::RTNLGRP_TC,
    libc::RTNLGRP_IPV4_IFADDR,
    libc::RTNLGRP_IPV4_ROUTE,
    libc::RTNLGRP_IPV4_NETCONF,
    libc::RTNLGRP_IPV6_IFADDR,
    libc::RTNLGRP_IPV6_ROUTE,
    libc::RTNLGRP_IPV6_NETCONF,
];

/// The start of a notification: `struct nlmsghdr` and, for a neighbour or FDB entry, `struct ndmsg`.
type Head = [u8; 28];

/// A subscription to changes of interfaces, addresses, routes, neighbours, FDB entries and tc filters.
#[derive(Debug)]
pub(crate) struct ChangeMonitor(Socket);

impl ChangeMonitor {
    /// Subscribes in the calling thread's network namespace.
    pub(crate) fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        for group in GROUPS {
            socket.add_membership(group)?;
        }
        Ok(Self(socket))
    }

    /// Stops or resumes the notifications about tc filters. The actor stops them while it replaces its own filters to
    /// verify them, which must not count as a change.
    pub(crate) fn watch_filters(&self, is_on: bool) -> io::Result<()> {
        if is_on {
            self.0.add_membership(libc::RTNLGRP_TC)
        } else {
            self.0.drop_membership(libc::RTNLGRP_TC)
        }
    }

    /// Returns whether anything may have changed since the last call. Does not block.
    pub(crate) fn take_changed(&self) -> bool {
        let mut changed = false;
        for _ in 0..NOTIFICATIONS_PER_READ {
            let mut head = Head::default();
            match self.0.recv(&mut &mut head[..], MSG_DONTWAIT) {
                Ok(_) => changed |= !is_learned_neighbour(&head),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return changed,
                // The socket's buffer overflowed, and notifications were lost.
                Err(error) if error.raw_os_error() == Some(ENOBUFS) => changed = true,
                Err(_) => break,
            }
        }
        // Reading failed, or more notifications are queued. Either may hide a change.
        true
    }
}

/// Returns whether the kernel itself learned, aged or expired a dynamic entry, as ordinary traffic makes it do.
fn is_learned_neighbour(head: &Head) -> bool {
    let kind = u16::from_ne_bytes([head[4], head[5]]);
    let sender = u32::from_ne_bytes([head[12], head[13], head[14], head[15]]);
    let state = u16::from_ne_bytes([head[24], head[25]]);
    let is_neighbour = matches!(kind, RTM_NEWNEIGH | RTM_DELNEIGH);
    let is_from_kernel = sender == 0;
    let is_dynamic = state & (NUD_PERMANENT | NUD_NOARP) == 0;
    is_neighbour && is_from_kernel && is_dynamic
}
