//! Resolves `--listen-addr`, `--advertise-addr` and `--data-path-addr` to the addresses that a node listens on and
//! advertises.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use shoal_network::{floating_addresses, tag_of_link};

/// The default port of the manager listener.
pub const DEFAULT_PORT: u16 = 2377;

const ADVERTISE: &str = "--advertise-addr";
const DATA_PATH: &str = "--data-path-addr";

/// An address flag is invalid, or no address can be chosen.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The value is neither an IP address nor an interface of this host.
    #[error(
        "{}: {flag} '{value}' is neither an address nor an interface of this host",
        requirement(flag)
    )]
    Unknown { flag: &'static str, value: String },
    #[error("interface {interface} has no usable IPv4 or IPv6 address: give {flag} an IP address instead")]
    InterfaceWithoutAddress { flag: &'static str, interface: String },
    #[error(
        "interface {interface} has more than one IPv{} address ({first} and {second}): give {flag} one of them",
        if first.is_ipv4() { 4 } else { 6 }
    )]
    AmbiguousInterface {
        flag: &'static str,
        interface: String,
        first: IpAddr,
        second: IpAddr,
    },
    /// The unspecified address cannot be advertised.
    #[error("{rule}: other nodes cannot connect to '{0}'", rule = requirement(ADVERTISE))]
    Unspecified(String),
    /// The unspecified address cannot receive overlay traffic.
    #[error("{rule}: other nodes cannot send to '{0}'", rule = requirement(DATA_PATH))]
    UnspecifiedDataPath(String),
    /// No address was given, and the host has several.
    #[error(
        "could not choose an IP address to advertise since this system has multiple addresses on {0}; specify one with --advertise-addr"
    )]
    Several(String),
    /// No address was given, and the host has none.
    #[error("could not find the system's IP address; specify one with --advertise-addr")]
    None,
}

/// Returns Docker's description of the valid values of an address flag.
fn requirement(flag: &str) -> &'static str {
    match flag {
        ADVERTISE => "advertise address must be a non-zero IP address or network interface (with optional port number)",
        DATA_PATH => "data path address must be a non-zero IP address or network interface (without a port number)",
        _ => "listen address must be an IP address or network interface (with optional port number)",
    }
}

/// The raw values of the address flags. An empty string means unset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressFlags {
    /// `--listen-addr`.
    pub listen: String,
    /// `--advertise-addr`.
    pub advertise: String,
    /// `--data-path-addr`.
    pub data_path: String,
}

impl AddressFlags {
    /// Returns these flags, with unset ones taken from `others`.
    #[must_use]
    pub fn or(&self, others: &Self) -> Self {
        let either = |given: &String, other: &String| if given.is_empty() { other.clone() } else { given.clone() };
        Self {
            listen: either(&self.listen, &others.listen),
            advertise: either(&self.advertise, &others.advertise),
            data_path: either(&self.data_path, &others.data_path),
        }
    }
}

/// An interface's name and one of its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceAddress {
    /// Such as eth0.
    pub interface: String,
    pub address: IpAddr,
    /// Whether the interface is up and is not a loopback.
    pub usable: bool,
}

/// Returns this host's addresses, or an empty list if the kernel call fails. It leaves out the swarm's floating
/// addresses, which move between nodes.
#[must_use]
pub fn host_addresses() -> Vec<InterfaceAddress> {
    let Ok(interfaces) = getifaddrs() else {
        return Vec::new();
    };
    let floating = floating_addresses();
    let mut addresses = Vec::new();
    for interface in interfaces {
        if let Some(address) = interface.address.as_ref().and_then(ip_address)
            && !floating.contains(&address)
        {
            let is_up = interface.flags.contains(InterfaceFlags::IFF_UP);
            let is_loopback = interface.flags.contains(InterfaceFlags::IFF_LOOPBACK);
            addresses.push(InterfaceAddress {
                interface: interface.interface_name,
                address,
                usable: is_up && !is_loopback,
            });
        }
    }
    addresses
}

/// Returns the IP address in a socket address, or `None` for another family, such as a link-layer address.
fn ip_address(storage: &nix::sys::socket::SockaddrStorage) -> Option<IpAddr> {
    if let Some(v4) = storage.as_sockaddr_in() {
        return Some(IpAddr::V4(v4.ip()));
    }
    storage.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip()))
}

/// Resolves `--listen-addr`. An empty value means all addresses and the default port.
///
/// # Errors
/// Fails if the value is neither an address nor an interface.
pub fn listen(value: &str, host: &[InterfaceAddress]) -> Result<SocketAddr, AddressError> {
    if value.is_empty() {
        return Ok(SocketAddr::from(([0, 0, 0, 0], DEFAULT_PORT)));
    }
    resolve("--listen-addr", value, DEFAULT_PORT, host)
}

/// Adjusts the listen address so that the advertised one is reachable: `0.0.0.0` becomes `[::]` if the advertised
/// address is IPv6.
#[must_use]
pub fn reachable(listen: SocketAddr, advertise: SocketAddr) -> SocketAddr {
    let needs_ipv6 = listen.ip() == IpAddr::V4(Ipv4Addr::UNSPECIFIED) && advertise.is_ipv6();
    if needs_ipv6 {
        SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), listen.port())
    } else {
        listen
    }
}

/// Resolves the advertise address. Uses the first that is available: the flag, the daemon's default, the listen
/// address, or the host's only address.
///
/// # Errors
/// Fails if no address can be chosen, or other nodes could not connect to the given one.
pub fn advertise(
    value: &str,
    default: Option<&str>,
    listen: SocketAddr,
    host: &[InterfaceAddress],
) -> Result<SocketAddr, AddressError> {
    let given = if value.is_empty() {
        default.unwrap_or_default()
    } else {
        value
    };
    if !given.is_empty() {
        let address = resolve(ADVERTISE, given, listen.port(), host)?;
        return if address.ip().is_unspecified() {
            Err(AddressError::Unspecified(given.to_owned()))
        } else {
            Ok(address)
        };
    }
    if !listen.ip().is_unspecified() {
        return Ok(listen);
    }
    Ok(SocketAddr::new(only_address(host)?, listen.port()))
}

/// Returns the source address of this host's route to the first routable remote. Sends no packets.
pub async fn source_address_for(remotes: &[String]) -> Option<IpAddr> {
    for remote in remotes {
        if let Ok(mut addresses) = tokio::net::lookup_host(remote).await
            && let Some(local) = addresses.find_map(route_source)
        {
            return Some(local);
        }
    }
    None
}

/// Returns the source address that the kernel chooses for `remote`, unless that is a loopback address. Connecting a UDP
/// socket only looks up the route.
fn route_source(remote: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(remote).ok()?;
    let local = socket.local_addr().ok()?.ip();
    if local.is_loopback() { None } else { Some(local) }
}

/// Adds the default port to a manager address from a join request, if it has none.
#[must_use]
pub fn remote(value: &str) -> String {
    let bare = value.trim_matches(['[', ']']);
    match bare.parse::<IpAddr>() {
        Ok(address) => SocketAddr::new(address, DEFAULT_PORT).to_string(),
        Err(_) if value.contains(':') || value.is_empty() => value.to_owned(),
        Err(_) => format!("{value}:{DEFAULT_PORT}"),
    }
}

/// Resolves `--data-path-addr`. An empty value means the advertise address.
///
/// # Errors
/// Fails if the value is neither an address nor an interface.
pub fn data_path(value: &str, advertise: SocketAddr, host: &[InterfaceAddress]) -> Result<IpAddr, AddressError> {
    if value.is_empty() {
        return Ok(advertise.ip());
    }
    // Only the IP address is used, so the default port does not matter.
    let address = resolve(DATA_PATH, value, 0, host)?.ip();
    if address.is_unspecified() {
        Err(AddressError::UnspecifiedDataPath(value.to_owned()))
    } else {
        Ok(address)
    }
}

/// Returns the addresses at which other hosts on the same LANs can reach this one.
pub fn lan_addresses(host: &[InterfaceAddress]) -> impl Iterator<Item = &InterfaceAddress> {
    let is_external = |entry: &&InterfaceAddress| entry.usable && !is_container_interface(&entry.interface);
    host.iter()
        .filter(is_external)
        .filter(|entry| entry.address.is_ipv4() || is_routable_ipv6(entry.address))
}

/// Returns the address that replaced `lost` on `interface`, or `None` if there is no candidate or more than one.
pub fn replacement_address(lost: IpAddr, interface: &str, host: &[InterfaceAddress]) -> Option<IpAddr> {
    let mut candidates: Vec<&InterfaceAddress> = lan_addresses(host)
        .filter(|entry| entry.address.is_ipv4() == lost.is_ipv4())
        .collect();
    // A host that was moved to other hardware may have different interface names. Then every interface counts.
    let interface_exists = host.iter().any(|entry| entry.interface == interface);
    if interface_exists {
        candidates.retain(|entry| entry.interface == interface);
    }
    match candidates.as_slice() {
        [entry] => Some(entry.address),
        _ => None,
    }
}

/// Returns the host's only LAN address, and fails if it has none or several. IPv6 addresses count only on a host
/// without an IPv4 address.
fn only_address(host: &[InterfaceAddress]) -> Result<IpAddr, AddressError> {
    let v4: Vec<&InterfaceAddress> = lan_addresses(host).filter(|entry| entry.address.is_ipv4()).collect();
    let candidates = if v4.is_empty() {
        lan_addresses(host).collect()
    } else {
        v4
    };
    match candidates.as_slice() {
        [] => Err(AddressError::None),
        [entry] => Ok(entry.address),
        [first, others @ ..] if others.iter().all(|other| other.interface == first.interface) => {
            let list: Vec<String> = candidates.iter().map(|entry| entry.address.to_string()).collect();
            Err(AddressError::Several(format!(
                "interface {} ({})",
                first.interface,
                list.join(" and ")
            )))
        }
        several => {
            let list: Vec<String> = several
                .iter()
                .map(|entry| format!("{} on {}", entry.address, entry.interface))
                .collect();
            Err(AddressError::Several(format!(
                "different interfaces ({})",
                list.join(" and ")
            )))
        }
    }
}

/// Returns whether this is an IPv6 address that is not link-local.
fn is_routable_ipv6(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if !address.is_unicast_link_local())
}

/// Returns whether the interface belongs to a container engine, and so does not connect to other hosts.
fn is_container_interface(interface: &str) -> bool {
    tag_of_link(interface).is_some()
        || ["docker", "br-", "veth"]
            .iter()
            .any(|prefix| interface.starts_with(prefix))
}

/// Parses `ADDRESS[:PORT]` or `INTERFACE[:PORT]`, with `port` as the default. An interface stands for its only IPv4
/// address or, if it has none, for its only routable IPv6 address.
fn resolve(flag: &'static str, value: &str, port: u16, host: &[InterfaceAddress]) -> Result<SocketAddr, AddressError> {
    if let Ok(address) = value.parse::<SocketAddr>() {
        return Ok(address);
    }
    if let Ok(address) = value.parse::<IpAddr>() {
        return Ok(SocketAddr::new(address, port));
    }
    let invalid = || AddressError::Unknown {
        flag,
        value: value.to_owned(),
    };
    let (interface, port) = match value.rsplit_once(':') {
        Some((interface, port)) => (interface, port.parse().map_err(|_| invalid())?),
        None => (value, port),
    };
    let of_interface = || host.iter().filter(|entry| entry.interface == interface);
    if of_interface().next().is_none() {
        return Err(invalid());
    }
    let mut candidates: Vec<IpAddr> = of_interface()
        .map(|entry| entry.address)
        .filter(IpAddr::is_ipv4)
        .collect();
    if candidates.is_empty() {
        candidates.extend(
            of_interface()
                .map(|entry| entry.address)
                .filter(|address| is_routable_ipv6(*address)),
        );
    }
    let interface = interface.to_owned();
    match candidates[..] {
        [] => Err(AddressError::InterfaceWithoutAddress { flag, interface }),
        [entry] => Ok(SocketAddr::new(entry, port)),
        [first, second, ..] => Err(AddressError::AmbiguousInterface {
            flag,
            interface,
            first,
            second,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(addresses: &[(&str, &str)]) -> Vec<InterfaceAddress> {
        let one = |(interface, address): &(&str, &str)| InterfaceAddress {
            interface: (*interface).to_owned(),
            address: address.parse().unwrap(),
            usable: *interface != "lo",
        };
        addresses.iter().map(one).collect()
    }

    #[test]
    fn advertises_the_only_address() {
        let container_interfaces = [
            ("docker0", "172.17.0.1"),
            ("sb671866", "172.18.0.1"),
            ("so671866-1000", "10.0.0.1"),
        ];
        let host = host(
            &[
                &[("lo", "127.0.0.1"), ("eth0", "10.1.0.1"), ("eth0", "fe80::1")][..],
                &container_interfaces,
            ]
            .concat(),
        );
        let listen = listen("", &host).unwrap();
        assert_eq!(advertise("", None, listen, &host).unwrap().to_string(), "10.1.0.1:2377");
    }

    #[test]
    fn ipv6_only_host_listens_on_ipv6() {
        let host = host(&[("lo", "::1"), ("eth0", "fe80::1"), ("eth0", "fd00::1")]);
        let default_listen = listen("", &host).unwrap();
        for given in ["", "eth0", "fd00::1"] {
            let advertised = advertise(given, None, default_listen, &host).unwrap();
            assert_eq!(advertised.to_string(), "[fd00::1]:2377");
            assert_eq!(reachable(default_listen, advertised).to_string(), "[::]:2377");
        }
        let named = listen("10.1.0.1", &host).unwrap();
        assert_eq!(
            reachable(named, advertise("fd00::1", None, named, &host).unwrap()),
            named,
            "an explicit listen address is kept"
        );
    }

    #[test]
    fn remote_without_a_port_gets_the_default_port() {
        let cases = [
            ("10.1.0.1", "10.1.0.1:2377"),
            ("10.1.0.1:2400", "10.1.0.1:2400"),
            ("manager1", "manager1:2377"),
            ("fd00::1", "[fd00::1]:2377"),
            ("[fd00::1]", "[fd00::1]:2377"),
            ("[fd00::1]:2400", "[fd00::1]:2400"),
            ("", ""),
        ];
        for (given, expected) in cases {
            assert_eq!(remote(given), expected);
        }
    }

    #[test]
    fn several_addresses_require_an_explicit_choice() {
        let host = host(&[("eth0", "10.1.0.1"), ("eth1", "10.2.0.1")]);
        let listen = listen("", &host).unwrap();
        let message = advertise("", None, listen, &host).unwrap_err().to_string();
        assert!(
            message.contains("on different interfaces (10.1.0.1 on eth0 and 10.2.0.1 on eth1)"),
            "{message}"
        );
        assert_eq!(
            advertise("", Some("eth1"), listen, &host).unwrap().to_string(),
            "10.2.0.1:2377"
        );
        assert_eq!(
            advertise("eth0:4000", None, listen, &host).unwrap().to_string(),
            "10.1.0.1:4000"
        );
    }

    #[test]
    fn errors_start_with_the_text_of_docker() {
        let host = host(&[("eth0", "10.1.0.1"), ("eth0", "10.1.0.2"), ("eth1", "fe80::1")]);
        let any = listen("", &host).unwrap();
        for (error, expected) in [
            (
                listen("wlan9", &host).err(),
                "listen address must be an IP address or network interface",
            ),
            (
                advertise("wlan9", None, any, &host).err(),
                "advertise address must be a non-zero IP address",
            ),
            (
                data_path("0.0.0.0", any, &host).err(),
                "data path address must be a non-zero IP address",
            ),
            (
                listen("eth0", &host).err(),
                "interface eth0 has more than one IPv4 address (10.1.0.1 and 10.1.0.2)",
            ),
            (
                listen("eth1", &host).err(),
                "interface eth1 has no usable IPv4 or IPv6 address",
            ),
            (
                advertise("", None, any, &host).err(),
                "could not choose an IP address to advertise since this system has multiple addresses on interface eth0 (",
            ),
        ] {
            let message = error.unwrap().to_string();
            assert!(message.starts_with(expected), "{message}");
        }
    }

    #[test]
    fn unreachable_addresses_are_rejected() {
        let host = host(&[("eth0", "10.1.0.1")]);
        let listen = listen("0.0.0.0:2400", &host).unwrap();
        assert!(matches!(
            advertise("0.0.0.0", None, listen, &host),
            Err(AddressError::Unspecified(_))
        ));
        assert!(matches!(
            advertise("wlan9", None, listen, &host),
            Err(AddressError::Unknown { .. })
        ));
        assert!(matches!(
            data_path("0.0.0.0", listen, &host),
            Err(AddressError::UnspecifiedDataPath(_))
        ));
        assert_eq!(advertise("", None, listen, &host).unwrap().port(), 2400);
    }
}
