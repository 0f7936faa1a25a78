//! Datagrams between the hosts' own addresses on a network: with checksums that are left to the network card, or with none.
//!
//! Containers' packets bear such checksums, and frames of [`FrameSocket`](super::FrameSocket) none: a card that writes them
//! wrongly into a tunnel's packets loses the ones alone. Leaves to its user what follows.

#![expect(unsafe_code, reason = "no library that is used here watches a socket that it did not make")]

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, RawFd};

use nix::libc;
use tokio::io::unix::AsyncFd;

use super::path::set_option;

/// A socket for such datagrams. Does not block.
#[derive(Debug)]
pub struct SumSocket {
    socket: UdpSocket,
    port: u16,
}

impl SumSocket {
    /// Opens one in the network namespace of the calling thread. All hosts use the same port, for both ends: filters let in
    /// what answers, and each answers the other.
    pub(crate) fn open(own: Ipv4Addr, port: u16) -> io::Result<Self> {
        let socket = UdpSocket::bind((own, port))?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, port })
    }

    /// Has the runtime say when datagrams wait.
    ///
    /// # Errors
    /// As `epoll_ctl(2)`.
    pub fn watched(self) -> io::Result<AsyncFd<Self>> {
        // SAFETY: the socket owns its descriptor, which is the same and open for as long as the socket lives.
        unsafe { AsyncFd::register(self) }.map_err(Into::into)
    }

    /// Listens for TCP at the same address and port.
    ///
    /// # Errors
    /// As `bind(2)`.
    pub(crate) fn listen(&self) -> io::Result<TcpListener> {
        TcpListener::bind(self.socket.local_addr()?)
    }

    /// Where the host with this address on the network has its socket.
    #[must_use]
    pub fn of_host(&self, address: IpAddr) -> SocketAddr {
        SocketAddr::new(address, self.port)
    }

    /// Sends a datagram to another host's address on the network, with a checksum or without.
    ///
    /// # Errors
    /// As `sendto(2)`.
    pub fn send(&self, to: SocketAddr, payload: &[u8], is_summed: bool) -> io::Result<()> {
        set_option(&self.socket, (libc::SOL_SOCKET, libc::SO_NO_CHECK), i32::from(!is_summed))?;
        self.socket.send_to(payload, to).map(drop)
    }

    /// The next datagram that waits, cut to `buffer`, and who sent it.
    ///
    /// # Errors
    /// As `recvfrom(2)`; `WouldBlock` when none waits.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.socket.recv_from(buffer)
    }
}

impl AsRawFd for SumSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}
