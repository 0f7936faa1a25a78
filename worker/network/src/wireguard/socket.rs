//! The tunnel's UDP socket, which uses GSO and GRO to move many datagrams per system call.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, SockaddrStorage, bind, recvmsg,
    sendmsg, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;

use crate::limits::{TUNNEL_BUFFER, TUNNEL_STOP_WAIT};

/// The maximum number of datagrams per GSO send.
pub(super) const SEGMENTS_MAX: usize = 64;

/// The maximum size of a GSO send: the largest UDP payload over IPv6, less a margin for extension headers.
pub(super) const BYTES_MAX: usize = 65_000;

/// A socket on the tunnel's port. Several share the port, and the kernel delivers all of a peer's datagrams to the same
/// one.
#[derive(Debug)]
pub(super) struct TunnelSocket {
    socket: UdpSocket,
    /// Whether to use UDP GSO. Cleared once the kernel rejects it.
    use_gso: AtomicBool,
}

/// The result of one receive.
#[derive(Debug, Clone, Copy)]
pub(super) struct Received {
    pub(super) bytes: usize,
    /// The size of each datagram, except that the last may be shorter.
    pub(super) segment: usize,
    pub(super) from: SocketAddr,
}

impl TunnelSocket {
    /// Binds a socket in the calling thread's network namespace.
    pub(super) fn bind(address: SocketAddr) -> io::Result<OwnedFd> {
        let family = if address.is_ipv4() {
            AddressFamily::Inet
        } else {
            AddressFamily::Inet6
        };
        let opened = socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
        setsockopt(&opened, sockopt::ReusePort, &true)?;
        // After a boot, an IPv6 address cannot be bound normally until duplicate address detection finishes.
        setsockopt(&opened, sockopt::IpFreebind, &true)?;
        setsockopt(&opened, sockopt::RcvBufForce, &TUNNEL_BUFFER)?;
        setsockopt(&opened, sockopt::SndBufForce, &TUNNEL_BUFFER)?;
        setsockopt(
            &opened,
            sockopt::ReceiveTimeout,
            &TimeVal::new(0, TUNNEL_STOP_WAIT.as_micros() as i64),
        )?;
        setsockopt(&opened, sockopt::UdpGroSegment, &true)?;
        bind(opened.as_raw_fd(), &SockaddrStorage::from(address))?;
        Ok(opened)
    }

    pub(super) fn new(bound: OwnedFd) -> Self {
        Self {
            socket: UdpSocket::from(bound),
            use_gso: AtomicBool::new(true),
        }
    }

    /// Receives datagrams from one sender. If `waits` is set, blocks until the receive timeout.
    pub(super) fn receive(&self, buffer: &mut [u8], waits: bool) -> io::Result<Received> {
        let flags = if waits {
            MsgFlags::empty()
        } else {
            MsgFlags::MSG_DONTWAIT
        };
        let mut control = nix::cmsg_space!(i32);
        let mut parts = [IoSliceMut::new(buffer)];
        let descriptor = self.socket.as_raw_fd();
        let received = recvmsg::<SockaddrStorage>(descriptor, &mut parts, Some(&mut control), flags)?;
        // The kernel reports a size only if it has merged several datagrams.
        let gro_size = received.cmsgs()?.find_map(|message| match message {
            ControlMessageOwned::UdpGroSegments(gro_size) => usize::try_from(gro_size).ok(),
            _ => None,
        });
        let from = received
            .address
            .as_ref()
            .and_then(address_of)
            .ok_or(io::ErrorKind::InvalidData)?;
        Ok(Received {
            bytes: received.bytes,
            segment: gro_size.filter(|gro_size| *gro_size > 0).unwrap_or(received.bytes),
            from,
        })
    }

    /// Sends datagrams of `segment` bytes, the last of which may be shorter.
    pub(super) fn send(&self, bytes: &[u8], segment: usize, to: SocketAddr) -> io::Result<()> {
        if bytes.len() <= segment {
            return self.socket.send_to(bytes, to).map(drop);
        }
        if self.use_gso.load(Ordering::Relaxed) {
            let size = segment as u16;
            let control = [ControlMessage::UdpGsoSegments(&size)];
            let address = SockaddrStorage::from(to);
            let parts = [IoSlice::new(bytes)];
            match sendmsg(
                self.socket.as_raw_fd(),
                &parts,
                &control,
                MsgFlags::empty(),
                Some(&address),
            ) {
                Ok(_) => return Ok(()),
                // The interface towards this peer does not support UDP GSO.
                Err(Errno::EIO | Errno::EINVAL) => self.use_gso.store(false, Ordering::Relaxed),
                // The path MTU is below the interface's. Send the datagrams individually, so that the kernel fragments
                // them.
                Err(Errno::EMSGSIZE) => {}
                Err(error) => return Err(error.into()),
            }
        }
        bytes
            .chunks(segment)
            .try_for_each(|datagram| self.socket.send_to(datagram, to).map(drop))
    }
}

fn address_of(address: &SockaddrStorage) -> Option<SocketAddr> {
    if let Some(ipv4) = address.as_sockaddr_in() {
        return Some(SocketAddr::V4((*ipv4).into()));
    }
    let ipv6 = address.as_sockaddr_in6()?;
    Some(SocketAddr::V6((*ipv6).into()))
}
