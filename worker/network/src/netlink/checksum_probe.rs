//! A UDP socket between the hosts' own addresses on an overlay network, which sends with offloaded checksums or without
//! any.
//!
//! Container traffic has offloaded checksums, but [`FrameSocket`](super::FrameSocket) frames have none. A NIC that
//! computes checksums incorrectly for tunnelled packets therefore breaks container traffic while those frames still
//! arrive. This socket lets the caller detect that by comparing both kinds of datagram.

#![expect(
    unsafe_code,
    reason = "no dependency can register an existing socket with the runtime safely"
)]

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, RawFd};

use nix::libc;
use tokio::io::unix::AsyncFd;

use super::pmtu::set_option;

/// A non-blocking socket for checksum probes.
#[derive(Debug)]
pub struct ChecksumSocket {
    socket: UdpSocket,
    port: u16,
}

impl ChecksumSocket {
    /// Opens the socket in the calling thread's network namespace. All hosts use the same source and destination port,
    /// so a stateful firewall treats each host's probes as replies to the other's.
    pub(crate) fn open(address: Ipv4Addr, port: u16) -> io::Result<Self> {
        let socket = UdpSocket::bind((address, port))?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, port })
    }

    /// Registers the socket with the async runtime.
    pub fn into_async(self) -> io::Result<AsyncFd<Self>> {
        // SAFETY: the socket owns its descriptor, which is the same and open for as long as the socket lives.
        unsafe { AsyncFd::register(self) }.map_err(Into::into)
    }

    /// Listens for TCP on the same address and port.
    pub(crate) fn listen(&self) -> io::Result<TcpListener> {
        TcpListener::bind(self.socket.local_addr()?)
    }

    /// Returns the probe socket address of the host that has `address` on the network.
    #[must_use]
    pub fn peer_addr(&self, address: IpAddr) -> SocketAddr {
        SocketAddr::new(address, self.port)
    }

    /// Sends a datagram to another host's overlay address, with or without a checksum.
    pub fn send(&self, to: SocketAddr, payload: &[u8], with_checksum: bool) -> io::Result<()> {
        set_option(
            &self.socket,
            libc::SOL_SOCKET,
            libc::SO_NO_CHECK,
            i32::from(!with_checksum),
        )?;
        self.socket.send_to(payload, to).map(drop)
    }

    /// Receives the next datagram, truncated to `buffer`, and returns its length and sender.
    ///
    /// # Errors
    /// Fails with `WouldBlock` if no datagram is queued.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.socket.recv_from(buffer)
    }
}

impl AsRawFd for ChecksumSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}
