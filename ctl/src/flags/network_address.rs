//! Parses a node's listen address and the address pools that subnets are allocated from.

use std::str::FromStr;

use ipnet::IpNet;

/// A range of addresses in CIDR form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pool(pub(crate) String);

#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("invalid string being converted to CIDR: {0}: write ADDRESS/LENGTH, for example 10.20.0.0/16")]
    Pool(String),
    #[error("invalid proto, expected tcp: {0}")]
    Protocol(String),
    #[error("write ADDRESS or INTERFACE, and :PORT if it is not 2377")]
    Listen,
}

impl FromStr for Pool {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let subnet = cidr(text).ok_or_else(|| AddressError::Pool(text.to_owned()))?;
        Ok(Self(subnet.to_string()))
    }
}

/// Parses `ADDRESS/LENGTH`.
pub(super) fn cidr(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    IpNet::new(address.parse().ok()?, length.parse().ok()?).ok()
}

/// Parses a listen address, adding the default swarm port if there is none.
pub(crate) fn listen_address(text: &str) -> Result<String, AddressError> {
    let bare = text.strip_prefix("tcp://").unwrap_or(text);
    if bare.contains("://") {
        return Err(AddressError::Protocol(text.to_owned()));
    }
    if bare.is_empty() {
        return Err(AddressError::Listen);
    }
    if let Some((host, port)) = split_port(bare) {
        let port: u16 = port.parse().map_err(|_| AddressError::Listen)?;
        let host = if host.is_empty() { "0.0.0.0" } else { host };
        return Ok(format!("{host}:{port}"));
    }
    let needs_brackets = bare.contains(':') && !bare.starts_with('[');
    if needs_brackets {
        Ok(format!("[{bare}]:{SWARM_PORT}"))
    } else {
        Ok(format!("{bare}:{SWARM_PORT}"))
    }
}

/// Splits `HOST:PORT`. Returns `None` if the last colon is part of an IPv6 address.
fn split_port(address: &str) -> Option<(&str, &str)> {
    let (host, port) = address.rsplit_once(':')?;
    let is_inside_brackets = port.ends_with(']');
    let is_bare_ipv6 = host.contains(':') && !host.ends_with(']');
    if is_inside_brackets || is_bare_ipv6 {
        None
    } else {
        Some((host, port))
    }
}

/// The default manager port.
const SWARM_PORT: u16 = 2377;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_the_default_swarm_port() {
        assert_eq!(listen_address("eth0").unwrap(), "eth0:2377");
        assert_eq!(listen_address("10.0.0.1:99").unwrap(), "10.0.0.1:99");
        assert_eq!(listen_address("fe80::1").unwrap(), "[fe80::1]:2377");
        assert_eq!(listen_address("[fe80::1]:99").unwrap(), "[fe80::1]:99");
        assert!(listen_address("a:b").is_err());
        assert_eq!("10.0.0.0/8".parse::<Pool>().unwrap().0, "10.0.0.0/8");
        assert!("10.0.0.0/33".parse::<Pool>().is_err());
    }
}
