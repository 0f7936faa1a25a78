//! The ports of `service port-forward`: `PORT`, or `[ADDRESS:]LOCAL:REMOTE`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// A local address to listen on, and the task's port that its connections go to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PortMapping {
    /// Port 0 stands for any free port.
    pub(crate) local: SocketAddr,
    pub(crate) remote: u16,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PortMappingError {
    #[error("invalid IP address {0:?}: write it as 0.0.0.0 or [::1]")]
    Address(String),
    #[error("invalid local port {0:?}: use 1 to 65535, or 0 for any free port")]
    Local(String),
    #[error("invalid remote port {0:?}: use a TCP port from 1 to 65535")]
    Remote(String),
}

/// Parses a mapping. The address defaults to IPv4 loopback, and an empty local port means any free port.
pub(crate) fn port_mapping(text: &str) -> Result<PortMapping, PortMappingError> {
    // A single port is both the local and the remote port.
    let (local_side, remote) = text.rsplit_once(':').unwrap_or((text, text));
    let (address, local) = local_side.rsplit_once(':').unwrap_or(("localhost", local_side));
    let remote = match remote.parse::<u16>() {
        Ok(0) | Err(_) => return Err(PortMappingError::Remote(remote.into())),
        Ok(port) => port,
    };
    let local = if local.is_empty() {
        0
    } else {
        local.parse().map_err(|_| PortMappingError::Local(local.into()))?
    };
    let ip = match address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(ipv6) => ipv6.parse().map(IpAddr::V6),
        None if address == "localhost" => Ok(Ipv4Addr::LOCALHOST.into()),
        None => address.parse().map(IpAddr::V4),
    };
    let ip = ip.map_err(|_| PortMappingError::Address(address.into()))?;
    Ok(PortMapping {
        local: SocketAddr::new(ip, local),
        remote,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_explicit_address_leaves_loopback() {
        for (text, local) in [
            ("80", "127.0.0.1:80"),
            ("8080:80", "127.0.0.1:8080"),
            (":80", "127.0.0.1:0"),
            ("0:80", "127.0.0.1:0"),
            ("localhost:8080:80", "127.0.0.1:8080"),
            ("0.0.0.0::80", "0.0.0.0:0"),
            ("[::1]:8080:80", "[::1]:8080"),
        ] {
            assert_eq!(
                port_mapping(text),
                Ok(PortMapping {
                    local: local.parse().unwrap(),
                    remote: 80
                }),
                "{text}"
            );
        }
    }

    #[test]
    fn errors_name_the_invalid_part() {
        use PortMappingError::{Address, Local, Remote};
        for (text, error) in [
            ("", Remote(String::new())),
            ("0", Remote("0".into())),
            ("80:", Remote(String::new())),
            ("53:53/udp", Remote("53/udp".into())),
            ("1:65536", Remote("65536".into())),
            ("1-2:80", Local("1-2".into())),
            ("0.0.0.0:80", Local("0.0.0.0".into())),
            (":8080:80", Address(String::new())),
            ("::1:8080:80", Address("::1".into())),
            ("host:8080:80", Address("host".into())),
        ] {
            assert_eq!(port_mapping(text), Err(error), "{text}");
        }
    }
}
