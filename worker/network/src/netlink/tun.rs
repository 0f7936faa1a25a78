//! The WireGuard tunnel's TAP device: one file per queue, with GSO offloads enabled.
//!
//! The device is persistent, so its routes and addresses survive a daemon restart.

#![expect(unsafe_code, reason = "the settings of a TAP device have no safe wrapper")]

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;

use nix::libc::{self, IFF_MULTI_QUEUE, IFF_NO_PI, IFF_TAP, IFF_VNET_HDR, c_int, c_ulong, ifreq};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The size of the virtio-net header before each packet, in its variant for UDP tunnels.
const HEADER: c_int = 24;

/// The `TUN_F_*` offload flags: checksums, TCP and UDP segmentation for both IP versions, and GSO inside a UDP tunnel.
const CHECKSUMS: c_ulong = 0x01;
const TCP_SEGMENTS: c_ulong = 0x02 | 0x04;
const UDP_SEGMENTS: c_ulong = 0x20 | 0x40;
const TUNNELLED: c_ulong = 0x80;

/// One queue of a TAP device.
#[derive(Debug)]
pub(crate) struct TunQueue {
    file: File,
    /// Whether the kernel exchanges GSO packets that are inside a UDP tunnel (Linux 6.17).
    supports_gso: bool,
}

impl TunQueue {
    /// Opens a queue of the device in the calling thread's network namespace, and creates the device if necessary.
    pub(crate) fn open(name: &str) -> io::Result<OwnedFd> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open("/dev/net/tun")?;
        let descriptor = file.as_raw_fd();
        let mut request = request_for(name)?;
        request.ifr_ifru.ifru_flags = (IFF_TAP | IFF_NO_PI | IFF_VNET_HDR | IFF_MULTI_QUEUE) as libc::c_short;
        // SAFETY: the descriptor is open, and the kernel reads and writes one `ifreq`, which lives through the call.
        checked(unsafe { libc::ioctl(descriptor, libc::TUNSETIFF, &raw mut request) })?;
        // SAFETY: as above; the argument is a number.
        checked(unsafe { libc::ioctl(descriptor, libc::TUNSETPERSIST, 1 as c_ulong) })?;
        Ok(file.into())
    }

    /// Enables the offloads of an open queue, which needs no privileges.
    pub(crate) fn new(queue: OwnedFd) -> io::Result<Self> {
        let file = File::from(queue);
        let descriptor = file.as_raw_fd();
        let header = HEADER;
        // SAFETY: the descriptor is open, and the kernel reads one `c_int`.
        checked(unsafe { libc::ioctl(descriptor, libc::TUNSETVNETHDRSZ, &raw const header) })?;
        let set_offloads = |offloads: c_ulong| {
            // SAFETY: as above; the argument is a number.
            checked(unsafe { libc::ioctl(descriptor, libc::TUNSETOFFLOAD, offloads) })
        };
        // A kernel without GSO for UDP tunnels rejects the full set of offloads.
        let supports_gso = set_offloads(CHECKSUMS | TCP_SEGMENTS | UDP_SEGMENTS | TUNNELLED).is_ok();
        if !supports_gso {
            set_offloads(CHECKSUMS)?;
        }
        Ok(Self { file, supports_gso })
    }

    /// Returns whether GSO packets larger than the MTU may be written.
    pub(crate) fn supports_gso(&self) -> bool {
        self.supports_gso
    }

    /// Reads the next frame. Fails with `WouldBlock` if there is none.
    pub(crate) fn read(&self, frame: &mut [u8]) -> io::Result<usize> {
        (&self.file).read(frame)
    }

    /// Writes a frame.
    pub(crate) fn write(&self, frame: &[u8]) -> io::Result<()> {
        (&self.file).write(frame).map(drop)
    }

    /// Waits up to `milliseconds` for a frame. Returns whether one is ready, and fails if the device was deleted.
    pub(crate) fn wait(&self, milliseconds: u16) -> io::Result<bool> {
        let mut polled = [PollFd::new(self.file.as_fd(), PollFlags::POLLIN)];
        let is_ready = poll(&mut polled, PollTimeout::from(milliseconds)).is_ok_and(|count| count > 0);
        if polled[0]
            .revents()
            .is_some_and(|events| events.contains(PollFlags::POLLERR))
        {
            return Err(io::ErrorKind::NotConnected.into());
        }
        Ok(is_ready)
    }
}

/// Returns an `ifreq` that names an interface.
pub(super) fn request_for(link: &str) -> io::Result<ifreq> {
    let mut request = ifreq {
        ifr_name: [0; libc::IFNAMSIZ],
        ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_flags: 0 },
    };
    if link.len() >= request.ifr_name.len() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    for (slot, byte) in request.ifr_name.iter_mut().zip(link.bytes()) {
        *slot = byte as libc::c_char;
    }
    Ok(request)
}

pub(super) fn checked(result: c_int) -> io::Result<()> {
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}
