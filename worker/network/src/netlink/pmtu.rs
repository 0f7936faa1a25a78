//! Sends path MTU probes that must not be fragmented, and sets the kernel's path MTU for a host.
//!
//! A [`PathSocket`] sends frames with a network's VXLAN encapsulation, so they take the same path as its traffic. To
//! set a path MTU, it sends the local kernel the ICMP error that a router would send (RFC 1191, RFC 8201). The kernel
//! caches the value for ten minutes unless a sysctl says otherwise, and applies it to all traffic to that host: tunnels
//! return "packet too big" to containers, or fragment packets that allow it. The caller chooses the probe sizes.
//!
//! The module also has the [`FallbackSocket`], whose probes show which UDP port reaches a host: the standard VXLAN
//! port, or the *fallback port* that traffic uses if the standard one does not get through.

#![expect(unsafe_code, reason = "no dependency exposes the path MTU discovery socket options")]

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
use crate::plan::TunnelDevice;
use crate::wireguard::Checksum;

/// The VXLAN parameters of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VxlanParams {
    /// This host's address. If it is unspecified, the routing table chooses it.
    pub(crate) local: IpAddr,
    pub(crate) port: u16,
    pub(crate) vni: u32,
    /// The host's MAC on the network.
    pub(crate) mac: MacAddress,
    /// The MTU of the host's own interface, in bytes.
    pub(crate) link_mtu: u16,
}

/// A non-blocking socket for path MTU probes.
#[derive(Debug)]
pub struct PathSocket {
    vxlan: VxlanParams,
    datagrams: UdpSocket,
    /// The senders for IPv4 and IPv6; `None` if the host does not support that family.
    icmp_senders: [Option<IcmpSender>; 2],
    /// The `ip_forward_use_pmtu` sysctl, which applies path MTUs to forwarded IPv4 packets too.
    forward_use_pmtu: File,
    /// The `tcp_mtu_probing` sysctl, which makes TCP try smaller segments when large ones get no reply.
    tcp_mtu_probing: File,
}

/// Sends ICMP errors to the local kernel.
#[derive(Debug)]
struct IcmpSender {
    /// An ICMP error quotes the headers of the datagram that caused it. The quoted source is this socket's address,
    /// because the kernel applies the error to a socket that exists.
    quoted: UdpSocket,
    raw_icmp: OwnedFd,
}

impl PathSocket {
    /// Opens the socket in the calling thread's network namespace.
    pub(crate) fn open(vxlan: VxlanParams) -> io::Result<Self> {
        let datagrams = UdpSocket::bind((vxlan.local, 0))?;
        datagrams.set_nonblocking(true)?;
        disable_fragmentation(&datagrams)?;
        setsockopt(&datagrams, sockopt::RcvBuf, &MINIMAL_RECEIVE_BUFFER)?;
        let any = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];
        let icmp_senders = any.map(|any| match IcmpSender::open(any) {
            Ok(sender) => Some(sender),
            Err(error) => {
                tracing::debug!(%any, %error, "cannot set path MTUs for this IP family");
                None
            }
        });
        let forward_use_pmtu = File::options()
            .write(true)
            .open("/proc/sys/net/ipv4/ip_forward_use_pmtu")?;
        let tcp_mtu_probing = File::options()
            .read(true)
            .write(true)
            .open("/proc/sys/net/ipv4/tcp_mtu_probing")?;
        Ok(Self {
            vxlan,
            datagrams,
            icmp_senders,
            forward_use_pmtu,
            tcp_mtu_probing,
        })
    }

    /// Returns the MTU of the host's own interface, in bytes.
    #[must_use]
    pub fn link_mtu(&self) -> u16 {
        self.vxlan.link_mtu
    }

    /// Returns whether the network is encrypted, so that probes pass through the WireGuard tunnel.
    pub(crate) fn is_in_tunnel(&self) -> bool {
        TunnelDevice::PREFIX.contains(self.vxlan.local)
    }

    /// Sends a frame to `mac` on the network, padded to one packet of `length` bytes including the IP header.
    ///
    /// # Errors
    /// Fails if `sendto(2)` does, for example because the host's own interface has a smaller MTU.
    pub fn send(&self, (host, mac): (IpAddr, MacAddress), payload: &[u8], length: u16) -> io::Result<()> {
        let mut datagram = encapsulated(&self.vxlan, mac, payload);
        let padded_bytes = usize::from(length).saturating_sub(ip_and_udp_header_bytes(host));
        datagram.resize(datagram.len().max(padded_bytes), 0);
        self.datagrams.send_to(&datagram, (host, self.vxlan.port)).map(drop)
    }

    /// Sets the path MTU to `host`. The kernel keeps the lowest value that it has received until that value expires.
    pub fn set_path_mtu(&self, host: IpAddr, mtu: u16) -> io::Result<()> {
        // Apply path MTUs to forwarded packets too, so that the host itself tells clients that a packet is too big. An
        // ICMP error from the VXLAN interface would count as part of the client's connection, and the NAT rules would
        // forward it to the task instead.
        self.forward_use_pmtu.write_all_at(b"1", 0)?;
        self.enable_tcp_mtu_probing()?;
        let sender = self.icmp_senders[usize::from(host.is_ipv6())].as_ref();
        sender
            .ok_or(io::ErrorKind::Unsupported)?
            .send_too_big(SocketAddr::new(host, self.vxlan.port), mtu)
    }

    /// The link that drops large packets to other hosts may also drop the proxy's responses to visitors, whose paths
    /// are not probed. Keeps any other setting than "off".
    fn enable_tcp_mtu_probing(&self) -> io::Result<()> {
        let mut setting = [0];
        self.tcp_mtu_probing.read_exact_at(&mut setting, 0)?;
        if &setting == b"0" {
            self.tcp_mtu_probing.write_all_at(b"1", 0)?;
        }
        Ok(())
    }
}

/// The port on the other host that a probe is sent to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbePort {
    /// The standard VXLAN port, even if traffic uses the fallback port. The probe arrives on the overlay network.
    Standard,
    /// The fallback port. The probe arrives at the host's [`FallbackSocket`].
    Fallback,
}

/// A non-blocking socket on the fallback VXLAN port.
#[derive(Debug)]
pub struct FallbackSocket {
    vxlan: VxlanParams,
    datagrams: UdpSocket,
}

impl FallbackSocket {
    /// Opens the socket in the calling thread's network namespace.
    pub(crate) fn open(vxlan: VxlanParams) -> io::Result<Self> {
        let datagrams = UdpSocket::bind((vxlan.local, TunnelDevice::fallback_port(vxlan.port)))?;
        datagrams.set_nonblocking(true)?;
        Ok(Self { vxlan, datagrams })
    }

    /// Registers the socket with the async runtime.
    pub fn into_async(self) -> io::Result<AsyncFd<Self>> {
        // SAFETY: the socket owns its descriptor, which is the same and open for as long as the socket lives.
        unsafe { AsyncFd::register(self) }.map_err(Into::into)
    }

    /// Sends a probe to `host`, whose MAC address on the network is `mac`.
    pub fn send(&self, (host, mac): (IpAddr, MacAddress), port: ProbePort, payload: &[u8]) -> io::Result<usize> {
        match port {
            ProbePort::Standard => self
                .datagrams
                .send_to(&encapsulated(&self.vxlan, mac, payload), (host, self.vxlan.port)),
            ProbePort::Fallback => self
                .datagrams
                .send_to(payload, (host, TunnelDevice::fallback_port(self.vxlan.port))),
        }
    }

    /// Receives the next datagram, truncated to `buffer`, and returns its length and sender.
    ///
    /// # Errors
    /// Fails with `WouldBlock` if no datagram is queued.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, IpAddr)> {
        self.datagrams.recv_from(buffer).map(|(size, from)| (size, from.ip()))
    }
}

impl AsRawFd for FallbackSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.datagrams.as_raw_fd()
    }
}

impl IcmpSender {
    fn open(any: IpAddr) -> io::Result<Self> {
        let (family, protocol) = match any {
            IpAddr::V4(_) => (AddressFamily::Inet, SockProtocol::Icmp),
            IpAddr::V6(_) => (AddressFamily::Inet6, SockProtocol::IcmpV6),
        };
        let quoted = UdpSocket::bind((any, 0))?;
        let raw_icmp = socket(
            family,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK,
            protocol,
        )?;
        setsockopt(&quoted, sockopt::RcvBuf, &MINIMAL_RECEIVE_BUFFER)?;
        setsockopt(&raw_icmp, sockopt::RcvBuf, &MINIMAL_RECEIVE_BUFFER)?;
        Ok(Self { quoted, raw_icmp })
    }

    fn send_too_big(&self, to: SocketAddr, mtu: u16) -> io::Result<()> {
        let loopback = if to.is_ipv4() {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        } else {
            IpAddr::V6(Ipv6Addr::LOCALHOST)
        };
        let loopback = SockaddrStorage::from(SocketAddr::new(loopback, 0));
        sendto(
            self.raw_icmp.as_raw_fd(),
            &too_big(self.quoted.local_addr()?, to, mtu)?,
            &loopback,
            MsgFlags::empty(),
        )?;
        Ok(())
    }
}

/// The receive buffer size for sockets that are never read. The kernel raises it to its minimum.
const MINIMAL_RECEIVE_BUFFER: usize = 0;

/// Makes the kernel send packets unfragmented, regardless of the cached path MTU.
fn disable_fragmentation(socket: &UdpSocket) -> io::Result<()> {
    let (level, option, value) = match socket.local_addr()? {
        SocketAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE),
        SocketAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_PROBE),
    };
    set_option(socket, level, option, value)
}

/// Sets an integer socket option that no dependency exposes.
pub(super) fn set_option(socket: &impl AsRawFd, level: i32, option: i32, value: i32) -> io::Result<()> {
    let size = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the value is borrowed for the whole call, with its size.
    let set = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), size) };
    if set < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// Builds a VXLAN payload (RFC 7348) that contains a probe frame.
fn encapsulated(vxlan: &VxlanParams, to: MacAddress, payload: &[u8]) -> Vec<u8> {
    const HAS_VNI: u32 = 0x0800_0000;
    let words = [HAS_VNI, vxlan.vni << 8].map(u32::to_be_bytes);
    [
        &words[0][..],
        &words[1],
        &to.0,
        &vxlan.mac.0,
        &PROBE_ETHERTYPE.to_be_bytes(),
        payload,
    ]
    .concat()
}

fn ip_and_udp_header_bytes(host: IpAddr) -> usize {
    if host.is_ipv4() { 20 + 8 } else { 40 + 8 }
}

/// Builds the ICMP error that a router sends for a datagram larger than `mtu`, including the quoted headers.
fn too_big(from: SocketAddr, to: SocketAddr, mtu: u16) -> io::Result<Vec<u8>> {
    const UDP: u8 = 17;
    const HOPS: u8 = 64;
    const UDP_HEADER_BYTES: u16 = 8;
    let ip_header_bytes = ip_and_udp_header_bytes(to.ip()) as u16 - UDP_HEADER_BYTES;
    // This is both the MTU that the error reports and the length in the quoted IP header.
    let length = mtu.to_be_bytes();
    let udp_length = mtu.saturating_sub(ip_header_bytes).to_be_bytes();
    let ports = [from.port(), to.port()].map(u16::to_be_bytes).concat();
    let udp = [&ports[..], &udp_length, &[0; 2]].concat();
    match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            const DO_NOT_FRAGMENT: u8 = 0x40;
            /// The type and the code of "fragmentation needed", the checksum, and two unused bytes.
            const ICMP_HEADER: [u8; 6] = [3, 4, 0, 0, 0, 0];
            // The quoted IP header up to its addresses. 0x45 is version 4 with a header of five words.
            let quoted = [&[0x45, 0][..], &length, &[0, 0, DO_NOT_FRAGMENT, 0, HOPS, UDP, 0, 0]].concat();
            let mut error = [&ICMP_HEADER[..], &length, &quoted, &from.octets(), &to.octets(), &udp].concat();
            let sum = Checksum::default().add(&error).complement();
            error[2..4].copy_from_slice(&sum);
            Ok(error)
        }
        // For ICMPv6 the kernel adds the checksum.
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            /// The type and the code of "packet too big", the checksum, and the upper half of the MTU.
            const ICMP_HEADER: [u8; 6] = [2, 0, 0, 0, 0, 0];
            // The quoted IP header up to its addresses. 0x60 is version 6.
            let quoted = [&[0x60, 0, 0, 0][..], &length, &[UDP, HOPS]].concat();
            Ok([&ICMP_HEADER[..], &length, &quoted, &from.octets(), &to.octets(), &udp].concat())
        }
        // The source and the destination must be in the same IP family.
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_match_the_icmp_format() {
        let from = "10.99.0.1:40000".parse().unwrap();
        let to = "10.99.0.2:4789".parse().unwrap();
        let error = too_big(from, to, 1400).unwrap();
        assert!(Checksum::default().add(&error).is_valid());
        // Destination unreachable, fragmentation needed; then the MTU; then the quoted headers.
        assert_eq!(
            (&error[..2], &error[6..8], error.len()),
            (&[3, 4][..], &1400_u16.to_be_bytes()[..], 36)
        );
        assert_eq!((error[8], &error[20..28]), (0x45, &[10, 99, 0, 1, 10, 99, 0, 2][..]));
        let error = too_big(
            "[fd99::1]:40000".parse().unwrap(),
            "[fd99::2]:4789".parse().unwrap(),
            1400,
        )
        .unwrap();
        assert_eq!(
            (error[0], &error[4..8], error.len()),
            (2, &1400_u32.to_be_bytes()[..], 56)
        );
        assert!(too_big(from, "[fd99::2]:4789".parse().unwrap(), 1400).is_err());
    }
}
