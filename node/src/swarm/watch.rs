//! Watches for changes to this host's addresses through netlink.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket};
use tokio::io::unix::AsyncFd;

/// A subscription to the kernel's address notifications; see rtnetlink(7).
#[derive(Debug)]
pub(super) struct AddressWatch(AsyncFd<OwnedFd>);

impl AddressWatch {
    /// Subscribes to IPv4 and IPv6 address changes.
    pub(super) fn open() -> io::Result<Self> {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let netlink = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkRoute)?;
        let groups = libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR;
        bind(netlink.as_raw_fd(), &NetlinkAddr::new(0, groups.cast_unsigned()))?;
        #[expect(
            deprecated,
            reason = "the replacement is unsafe because of types that borrow descriptors; an `OwnedFd` owns its descriptor"
        )]
        let netlink = AsyncFd::new(netlink)?;
        Ok(Self(netlink))
    }

    /// Waits until an address is added or removed. The messages are discarded, because the caller reads the current
    /// addresses anyway.
    pub(super) async fn changed(&self) -> io::Result<()> {
        let mut ready = self.0.readable().await?;
        let mut buffer = [0; 4096];
        loop {
            match recv(self.0.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
                // ENOBUFS means that notifications overflowed the socket, which still signals a change.
                Ok(_) | Err(Errno::ENOBUFS | Errno::EINTR) => {}
                Err(Errno::EAGAIN) => break,
                Err(error) => return Err(error.into()),
            }
        }
        ready.clear_ready();
        Ok(())
    }
}
