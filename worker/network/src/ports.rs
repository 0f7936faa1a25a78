//! Reserves host ports: picks a free one if asked, keeps other processes from binding it, and names the holder on a
//! conflict.
//!
//! A reservation is a socket that is bound but never listens. The NAT rules in `firewall` handle the traffic.
//! Invariant: a port stays reserved as long as its [`HeldPort`] lives.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, SockaddrIn6, SockaddrStorage, bind, getsockname, setsockopt,
    socket, sockopt,
};
use shoal_proto::model::{HostBinding, PortProtocol};

use super::{HostPort, NetworkError};

/// A port that is reserved on one address, or on all addresses of both IP families.
#[derive(Debug)]
pub(super) struct HeldPort {
    _sockets: Vec<OwnedFd>,
}

/// Reserves a port. If `port.published` is zero, the kernel picks one and the field is updated.
pub(super) fn hold(port: &mut HostPort) -> Result<HeldPort, NetworkError> {
    let address = port.host_ip.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    match bind_sockets(port.protocol, port.host_ip, port.published) {
        Ok((sockets, chosen)) => {
            port.published = chosen;
            Ok(HeldPort { _sockets: sockets })
        }
        Err(Errno::EADDRINUSE) => Err(NetworkError::port_bound(
            port,
            describe_holder(port.protocol, port.published),
        )),
        Err(Errno::EADDRNOTAVAIL) => Err(NetworkError::unknown_host_address(port)),
        Err(error) => Err(NetworkError::Kernel {
            step: format!("bind {address}:{}", port.published),
            source: error.into(),
        }),
    }
}

/// Returns whether the port can be reserved on all addresses. Unlike [`hold`], it does not search for the holder.
pub(super) fn is_free(protocol: PortProtocol, port: u16) -> bool {
    bind_sockets(protocol, None, port).is_ok()
}

/// Binds a port on `address`, or else on all addresses of both IP families. Returns the sockets and the port number.
fn bind_sockets(protocol: PortProtocol, address: Option<IpAddr>, port: u16) -> Result<(Vec<OwnedFd>, u16), Errno> {
    let first_address = address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let (held, chosen) = bind_socket(protocol, SocketAddr::new(first_address, port))?;
    let mut sockets = vec![held];
    if address.is_none() {
        match bind_socket(protocol, SocketAddr::from((Ipv6Addr::UNSPECIFIED, chosen))) {
            // The host may have no IPv6.
            Err(Errno::EAFNOSUPPORT | Errno::EADDRNOTAVAIL) => {}
            Err(error) => return Err(error),
            Ok((ipv6, _)) => sockets.push(ipv6),
        }
    }
    Ok((sockets, chosen))
}

fn bind_socket(protocol: PortProtocol, address: SocketAddr) -> Result<(OwnedFd, u16), Errno> {
    let family = if address.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };
    let kind = match protocol {
        PortProtocol::Tcp | PortProtocol::Sctp => SockType::Stream,
        PortProtocol::Udp => SockType::Datagram,
    };
    let open = |ip_protocol: Option<SockProtocol>| socket(family, kind, SockFlag::SOCK_CLOEXEC, ip_protocol);
    // TCP and UDP are the defaults of their socket types.
    let ip_protocol = if protocol == PortProtocol::Sctp {
        Some(SockProtocol::Sctp)
    } else {
        None
    };
    let held = match open(ip_protocol) {
        // Containers may implement SCTP in user space if the kernel lacks it. Reserve the TCP port with that number
        // instead.
        Err(Errno::EPROTONOSUPPORT) => open(None)?,
        opened => opened?,
    };
    if family == AddressFamily::Inet6 {
        setsockopt(&held, sockopt::Ipv6V6Only, &true)?;
    }
    if kind == SockType::Stream {
        // Lingering connections of an earlier listener must not block the bind. An active listener still does.
        setsockopt(&held, sockopt::ReuseAddr, &true)?;
    }
    bind(held.as_raw_fd(), &SockaddrStorage::from(address))?;
    if kind == SockType::Stream {
        // While the option is set, another socket that sets it could bind the same port.
        setsockopt(&held, sockopt::ReuseAddr, &false)?;
    }
    let bound: SockaddrStorage = getsockname(held.as_raw_fd())?;
    let chosen = bound
        .as_sockaddr_in()
        .map(nix::sys::socket::SockaddrIn::port)
        .or_else(|| bound.as_sockaddr_in6().map(SockaddrIn6::port));
    Ok((held, chosen.unwrap_or(address.port())))
}

/// Describes the process that has bound a port, on a best-effort basis.
#[must_use]
pub fn describe_holder(protocol: PortProtocol, port: u16) -> String {
    match find_holder(protocol, port) {
        None => "another process on this host".to_owned(),
        Some(Holder { pid, .. }) if pid == std::process::id().to_string() => {
            format!("process {pid}, this daemon, for a container or service")
        }
        Some(Holder { pid, command }) => format!("process {pid}, {command}"),
    }
}

/// Returns whether Docker has bound a port that could not be reserved. A port that has become free since then counts
/// too, because Docker may just have released it.
pub(super) fn is_docker_port(protocol: PortProtocol, port: u16) -> bool {
    match find_holder(protocol, port) {
        Some(Holder { command, .. }) => matches!(command.as_str(), "dockerd" | "docker-proxy"),
        None => is_free(protocol, port),
    }
}

/// A process that has bound a port.
struct Holder {
    pid: String,
    command: String,
}

/// Searches the open files of all processes for the socket that is bound to a port.
fn find_holder(protocol: PortProtocol, port: u16) -> Option<Holder> {
    let wanted = format!("socket:[{}]", socket_inode(protocol, port)?);
    for process in fs::read_dir("/proc").ok()?.flatten() {
        let name = process.file_name();
        let Some(pid) = name.to_str() else { continue };
        if !pid.bytes().all(|byte| byte.is_ascii_digit()) {
            continue;
        }
        let Ok(files) = fs::read_dir(process.path().join("fd")) else {
            continue;
        };
        let is_wanted_socket =
            |path: std::path::PathBuf| fs::read_link(path).is_ok_and(|target| target.as_os_str() == wanted.as_str());
        if files.flatten().any(|file| is_wanted_socket(file.path())) {
            let command = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
            return Some(Holder {
                pid: pid.to_owned(),
                command: command.trim().to_owned(),
            });
        }
    }
    None
}

/// Resolves a binding to addresses. For an interface, these are its current addresses except the floating and the
/// IPv6 link-local ones.
///
/// # Errors
/// Fails if the interface does not exist or has no address.
pub fn bound_addresses(binding: &HostBinding) -> Result<Vec<IpAddr>, NetworkError> {
    let name = match binding {
        HostBinding::Address(address) => return Ok(vec![*address]),
        HostBinding::Interface(name) => name,
    };
    let failed = |error: Errno| NetworkError::Kernel {
        step: "list addresses".to_owned(),
        source: error.into(),
    };
    let of_interface = nix::ifaddrs::getifaddrs()
        .map_err(failed)?
        .filter(|found| found.interface_name == *name);
    let floating = crate::floating_addresses();
    let addresses: Vec<IpAddr> = of_interface
        .filter_map(|found| bindable_ip(&found.address?))
        .filter(|address| !floating.contains(address))
        .collect();
    if addresses.is_empty() {
        let remedy = "use an address of this host, or an interface that has one";
        return Err(NetworkError::Invalid {
            field: "host ip of a published port",
            value: name.clone(),
            remedy,
        });
    }
    Ok(addresses)
}

/// Returns the IP address in a socket address, unless it is an IPv6 link-local address.
fn bindable_ip(address: &SockaddrStorage) -> Option<IpAddr> {
    if let Some(ipv6) = address.as_sockaddr_in6()
        && !ipv6.ip().is_unicast_link_local()
    {
        return Some(IpAddr::V6(ipv6.ip()));
    }
    address.as_sockaddr_in().map(|ipv4| ipv4.ip().into())
}

/// The addresses on which the host's own servers have bound a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum BoundAt {
    /// A wildcard address.
    Everywhere,
    /// Only these specific addresses.
    Addresses(BTreeSet<IpAddr>),
}

/// Returns where trusted servers have bound a port: processes of root, and any process if the port is privileged. Other
/// processes are ignored, because they could otherwise steal a service's clients.
pub(super) fn bound_at(protocol: PortProtocol, port: u16) -> BoundAt {
    const ROOT_UID: &str = "0";
    let is_privileged = port < first_unprivileged_port();
    let sockets = sockets_on_port(protocol, port);
    let trusted = sockets.iter().filter(|socket| is_privileged || socket.user == ROOT_UID);
    let addresses: BTreeSet<IpAddr> = trusted
        .filter_map(|socket| parse_proc_address(&socket.address))
        .collect();
    if addresses.iter().any(IpAddr::is_unspecified) {
        BoundAt::Everywhere
    } else {
        BoundAt::Addresses(addresses)
    }
}

/// Returns the lowest port that any process may bind.
fn first_unprivileged_port() -> u16 {
    const DEFAULT: u16 = 1024;
    let setting = fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start");
    setting
        .ok()
        .and_then(|setting| setting.trim().parse().ok())
        .unwrap_or(DEFAULT)
}

/// Parses an address from a `/proc/net` socket table: 32-bit words in host byte order, in hexadecimal.
fn parse_proc_address(hex: &str) -> Option<IpAddr> {
    let word = |index: usize| {
        let digits = hex.get(index * 8..index * 8 + 8)?;
        u32::from_str_radix(digits, 16).ok().map(u32::to_ne_bytes)
    };
    match hex.len() {
        8 => Some(IpAddr::from(word(0)?)),
        32 => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?];
            let bytes: [u8; 16] = std::array::from_fn(|at| words[at / 4][at % 4]);
            Some(IpAddr::from(bytes).to_canonical())
        }
        _ => None,
    }
}

/// A row of a `/proc/net` socket table.
struct FoundSocket {
    address: String,
    port: u16,
    user: String,
    inode: String,
}

/// Returns the inode of a socket that listens on, or is bound to, a port.
fn socket_inode(protocol: PortProtocol, port: u16) -> Option<String> {
    sockets_on_port(protocol, port)
        .into_iter()
        .next()
        .map(|socket| socket.inode)
}

/// Returns the ports that a socket listens on, or is bound to.
pub(super) fn ports_in_use(protocol: PortProtocol) -> BTreeSet<u16> {
    server_sockets(protocol).into_iter().map(|socket| socket.port).collect()
}

/// Returns the sockets that listen on, or are bound to, a port.
fn sockets_on_port(protocol: PortProtocol, port: u16) -> Vec<FoundSocket> {
    server_sockets(protocol)
        .into_iter()
        .filter(|socket| socket.port == port)
        .collect()
}

fn server_sockets(protocol: PortProtocol) -> Vec<FoundSocket> {
    /// The states of a TCP socket that listens, and of a UDP socket without a peer.
    const LISTENING: &str = "0A";
    const WITHOUT_PEER: &str = "07";
    let state = if protocol == PortProtocol::Udp {
        WITHOUT_PEER
    } else {
        LISTENING
    };
    let tables = match protocol {
        PortProtocol::Udp => ["udp", "udp6"],
        PortProtocol::Tcp | PortProtocol::Sctp => ["tcp", "tcp6"],
    };
    let mut found = Vec::new();
    for table in tables {
        // A kernel without IPv6 has no IPv6 table.
        let listing = fs::read_to_string(format!("/proc/thread-self/net/{table}")).unwrap_or_default();
        let rows = listing.lines().skip(1);
        found.extend(rows.filter_map(|row| parse_socket(row, state)));
    }
    found
}

/// Parses a row of a socket table. Returns `None` unless the socket is in the `wanted_state`.
fn parse_socket(row: &str, wanted_state: &str) -> Option<FoundSocket> {
    let fields: Vec<&str> = row.split_whitespace().collect();
    let [_, local, _, state, _, _, _, user, _, inode, ..] = fields[..] else {
        return None;
    };
    if state != wanted_state {
        return None;
    }
    let (address, port) = local.split_once(':')?;
    Some(FoundSocket {
        address: address.to_owned(),
        port: u16::from_str_radix(port, 16).ok()?,
        user: user.to_owned(),
        inode: inode.to_owned(),
    })
}
