//! Sets an interface's TX checksum offload, like `ethtool -K LINK tx`.

#![expect(unsafe_code, reason = "no dependency wraps the ethtool ioctl")]

use std::io;
use std::net::UdpSocket;
use std::os::fd::AsRawFd;

use nix::libc;

use super::tun::{checked, request_for};

/// Enables or disables the offload for an interface in the calling thread's namespace. Disabling it also makes the
/// kernel segment packets in software.
pub(crate) fn offload_checksums(link: &str, is_offloaded: bool) -> io::Result<()> {
    const ETHTOOL_STXCSUM: u32 = 0x17;
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    let mut request = request_for(link)?;
    let mut value = [ETHTOOL_STXCSUM, u32::from(is_offloaded)];
    request.ifr_ifru.ifru_data = (&raw mut value).cast();
    // SAFETY: the kernel reads one `ifreq` and the `ethtool_value` that it points to; both live through the call.
    checked(unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL as _, &raw mut request) })
}
