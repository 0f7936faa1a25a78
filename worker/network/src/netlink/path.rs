//! Datagrams between hosts that nobody on the way may cut, and word to the kernel of how long those may be.
//!
//! A [`PathSocket`] sends frames in the form of a network's tunnel: they take the way of its packets and come out where
//! those do. The kernel hears of a path's limit as it does from routers, by an ICMP error about a datagram (RFC 1191,
//! RFC 8201), and keeps it for ten minutes, unless told otherwise by sysctl. Whatever goes to that host heeds it: tunnels
//! answer containers that their packets are too long, or have those cut that may be. Leaves to its user which lengths are
//! tried.

#![expect(unsafe_code, reason = "no library that is used here says how a socket treats the path's limit")]

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::FileExt;

use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, sendto, setsockopt, socket, sockopt,
};
use tokio::io::unix::AsyncFd;

use crate::MacAddress;
use crate::limits::PROBE_ETHERTYPE;
use crate::plan::TunnelPlace;
use crate::tunnel::Checksum;

/// A network's tunnel, as packets between hosts show it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TunnelForm {
    /// This host's address; unspecified: as routes have it.
    pub(crate) local: IpAddr,
    pub(crate) port: u16,
    pub(crate) vni: u32,
    /// The host's MAC on the network.
    pub(crate) mac: MacAddress,
    /// Bytes that a packet may have on the host's own link.
    pub(crate) link_mtu: u16,
}

/// A socket for such datagrams. Does not block.
#[derive(Debug)]
pub struct PathSocket {
    form: TunnelForm,
    datagrams: UdpSocket,
    /// For hosts of IPv4 and of IPv6; `None` for a family that this host does not speak.
    tellers: [Option<Teller>; 2],
    /// The setting by which forwarded packets of IPv4 heed limits too.
    forwarding: File,
}

/// For errors that this host tells itself.
#[derive(Debug)]
struct Teller {
    /// What they are about.
    about: UdpSocket,
    errors: OwnedFd,
}

impl PathSocket {
    /// Opens one in the network namespace of the calling thread.
    pub(crate) fn open(form: TunnelForm) -> io::Result<Self> {
        let datagrams = UdpSocket::bind((form.local, 0))?;
        datagrams.set_nonblocking(true)?;
        refuse_cuts(&datagrams)?;
        setsockopt(&datagrams, sockopt::RcvBuf, &UNREAD)?;
        let any = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];
        let tellers = any.map(|any| match Teller::open(any) {
            Ok(teller) => Some(teller),
            Err(error) => {
                tracing::debug!(%any, %error, "the kernel can't be told what paths of this family take");
                None
            }
        });
        let forwarding = File::options().write(true).open("/proc/sys/net/ipv4/ip_forward_use_pmtu")?;
        Ok(Self { form, datagrams, tellers, forwarding })
    }

    /// Bytes that a packet may have on the host's own link.
    #[must_use]
    pub fn link_mtu(&self) -> u16 {
        self.form.link_mtu
    }

    /// Sends a frame to `mac` on the network as one packet of `length` bytes, its IP header included.
    ///
    /// # Errors
    /// As `sendto(2)`: the host's own link may take less.
    pub fn send(&self, (host, mac): (IpAddr, MacAddress), payload: &[u8], length: u16) -> io::Result<()> {
        let mut datagram = encapsulated(&self.form, mac, payload);
        datagram.resize(datagram.len().max(usize::from(length).saturating_sub(headers(host))), 0);
        self.datagrams.send_to(&datagram, (host, self.form.port)).map(drop)
    }

    /// Has the kernel heed that packets to a host may have `mtu` bytes. It heeds the least that it was told, until it
    /// forgets.
    ///
    /// # Errors
    /// As `sendto(2)`.
    pub fn limit(&self, host: IpAddr, mtu: u16) -> io::Result<()> {
        // The host must tell clients itself: the tunnel's own error stays part of their connection, and where rules
        // translate that, it is led to the task instead.
        self.forwarding.write_all_at(b"1", 0)?;
        let teller = self.tellers[usize::from(host.is_ipv6())].as_ref();
        teller.ok_or(io::ErrorKind::Unsupported)?.tell(SocketAddr::new(host, self.form.port), mtu)
    }
}

/// Which port of another host a probe goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// That of the tunnel, whatever detour its packets take: it comes out on the network.
    Usual,
    /// That of detours: it comes to the host's [`SpareSocket`].
    Spare,
}

/// A socket at the spare port. Does not block.
#[derive(Debug)]
pub struct SpareSocket {
    form: TunnelForm,
    datagrams: UdpSocket,
}

impl SpareSocket {
    /// Opens one in the network namespace of the calling thread.
    pub(crate) fn open(form: TunnelForm) -> io::Result<Self> {
        let datagrams = UdpSocket::bind((form.local, TunnelPlace::spare_port(form.port)))?;
        datagrams.set_nonblocking(true)?;
        Ok(Self { form, datagrams })
    }

    /// Has the runtime say when datagrams wait.
    ///
    /// # Errors
    /// As `epoll_ctl(2)`.
    pub fn watched(self) -> io::Result<AsyncFd<Self>> {
        // SAFETY: the socket owns its descriptor, which is the same and open for as long as the socket lives.
        unsafe { AsyncFd::register(self) }.map_err(Into::into)
    }

    /// Sends to the host that has `mac` on the network.
    ///
    /// # Errors
    /// As `sendto(2)`.
    pub fn send(&self, (host, mac): (IpAddr, MacAddress), way: Way, payload: &[u8]) -> io::Result<usize> {
        match way {
            Way::Usual => self.datagrams.send_to(&encapsulated(&self.form, mac, payload), (host, self.form.port)),
            Way::Spare => self.datagrams.send_to(payload, (host, TunnelPlace::spare_port(self.form.port))),
        }
    }

    /// The next datagram that waits, cut to `buffer`, and who sent it.
    ///
    /// # Errors
    /// As `recvfrom(2)`; `WouldBlock` when none waits.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, IpAddr)> {
        self.datagrams.recv_from(buffer).map(|(size, from)| (size, from.ip()))
    }
}

impl AsRawFd for SpareSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.datagrams.as_raw_fd()
    }
}

impl Teller {
    fn open(any: IpAddr) -> io::Result<Self> {
        let (family, protocol) = match any {
            IpAddr::V4(_) => (AddressFamily::Inet, SockProtocol::Icmp),
            IpAddr::V6(_) => (AddressFamily::Inet6, SockProtocol::IcmpV6),
        };
        let about = UdpSocket::bind((any, 0))?;
        let errors = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, protocol)?;
        setsockopt(&about, sockopt::RcvBuf, &UNREAD)?;
        setsockopt(&errors, sockopt::RcvBuf, &UNREAD)?;
        Ok(Self { about, errors })
    }

    fn tell(&self, to: SocketAddr, mtu: u16) -> io::Result<()> {
        let itself = if to.is_ipv4() { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { IpAddr::V6(Ipv6Addr::LOCALHOST) };
        let itself = SockaddrStorage::from(SocketAddr::new(itself, 0));
        sendto(self.errors.as_raw_fd(), &too_big(self.about.local_addr()?, to, mtu)?, &itself, MsgFlags::empty())?;
        Ok(())
    }
}

/// Receive buffer of sockets that nobody reads, bytes: the kernel takes the least that it allows.
const UNREAD: usize = 0;

/// Has the kernel send what it is given whole, whatever it knows of the path.
fn refuse_cuts(socket: &UdpSocket) -> io::Result<()> {
    let (level, option, value) = match socket.local_addr()? {
        SocketAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE),
        SocketAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_PROBE),
    };
    set_option(socket, (level, option), value)
}

/// Sets an option of which no library knows.
pub(super) fn set_option(socket: &impl AsRawFd, (level, option): (i32, i32), value: i32) -> io::Result<()> {
    let size = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the value is borrowed for the whole call, with its size.
    let set = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), size) };
    if set < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// The payload of a datagram with a frame in it: RFC 7348.
fn encapsulated(form: &TunnelForm, to: MacAddress, payload: &[u8]) -> Vec<u8> {
    const HAS_VNI: u32 = 0x0800_0000;
    let words = [HAS_VNI, form.vni << 8].map(u32::to_be_bytes);
    [&words[0][..], &words[1], &to.0, &form.mac.0, &PROBE_ETHERTYPE.to_be_bytes(), payload].concat()
}

/// Bytes before a datagram's payload.
fn headers(host: IpAddr) -> usize {
    if host.is_ipv4() { 20 + 8 } else { 40 + 8 }
}

/// What a router says of a datagram that was longer than `mtu`: the error, and the headers of what it is about.
fn too_big(from: SocketAddr, to: SocketAddr, mtu: u16) -> io::Result<Vec<u8>> {
    const UDP: u8 = 17;
    const HOPS: u8 = 64;
    let [length, udp_length] = [mtu, mtu.saturating_sub(headers(to.ip()) as u16 - 8)].map(u16::to_be_bytes);
    let ports = [from.port(), to.port()].map(u16::to_be_bytes).concat();
    let udp = [&ports[..], &udp_length, &[0; 2]].concat();
    match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            const DO_NOT_FRAGMENT: u8 = 0x40;
            let quoted = [&[0x45, 0][..], &length, &[0, 0, DO_NOT_FRAGMENT, 0, HOPS, UDP, 0, 0]].concat();
            let mut error = [&[3, 4, 0, 0, 0, 0][..], &length, &quoted, &from.octets(), &to.octets(), &udp].concat();
            let sum = Checksum::default().add(&error).complement();
            error[2..4].copy_from_slice(&sum);
            Ok(error)
        }
        // Here the kernel adds the checksum.
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            let quoted = [&[0x60, 0, 0, 0][..], &length, &[UDP, HOPS]].concat();
            Ok([&[2, 0, 0, 0, 0, 0][..], &length, &quoted, &from.octets(), &to.octets(), &udp].concat())
        }
        // No datagram goes from one family to the other.
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_as_routers_write_them() {
        let (from, to) = ("10.99.0.1:40000".parse().unwrap(), "10.99.0.2:4789".parse().unwrap());
        let error = too_big(from, to, 1400).unwrap();
        assert!(Checksum::default().add(&error).is_right());
        // Unreachable, cutting needed; then the limit; then the datagram's own headers.
        assert_eq!((&error[..2], &error[6..8], error.len()), (&[3, 4][..], &1400_u16.to_be_bytes()[..], 36));
        assert_eq!((error[8], &error[20..28]), (0x45, &[10, 99, 0, 1, 10, 99, 0, 2][..]));
        let error = too_big("[fd99::1]:40000".parse().unwrap(), "[fd99::2]:4789".parse().unwrap(), 1400).unwrap();
        assert_eq!((error[0], &error[4..8], error.len()), (2, &1400_u32.to_be_bytes()[..], 56));
        assert!(too_big(from, "[fd99::2]:4789".parse().unwrap(), 1400).is_err());
    }
}
