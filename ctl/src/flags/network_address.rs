//! Parses a node's listen address and the address pools that subnets are allocated from.

use std::net::IpAddr;
use std::str::FromStr;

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
        let (address, length) = cidr(text).ok_or_else(|| AddressError::Pool(text.to_owned()))?;
        Ok(Self(format!("{address}/{length}")))
    }
}

/// Parses `ADDRESS/LENGTH`.
pub(super) fn cidr(text: &str) -> Option<(IpAddr, u32)> {
    let (address, length) = text.split_once('/')?;
    let (address, length): (IpAddr, u32) = (address.parse().ok()?, length.parse().ok()?);
    let longest = if address.is_ipv4() { 32 } else { 128 };
    (length <= longest).then_some((address, length))
}

/// Parses a listen address, adding the default swarm port if there is none.
pub(crate) fn listen_address(text: &str) -> Result<String, AddressError> {
    let bare = text.strip_prefix("tcp://").unwrap_or(text);
    match bare.rsplit_once(':') {
        _ if bare.contains("://") => Err(AddressError::Protocol(text.to_owned())),
        _ if bare.is_empty() => Err(AddressError::Listen),
        Some((host, port)) if !port.ends_with(']') && (host.ends_with(']') || !host.contains(':')) => {
            let port: u16 = port.parse().map_err(|_| AddressError::Listen)?;
            Ok(format!("{}:{port}", if host.is_empty() { "0.0.0.0" } else { host }))
        }
        Some(_) if !bare.starts_with('[') => Ok(format!("[{bare}]:{SWARM_PORT}")),
        _ => Ok(format!("{bare}:{SWARM_PORT}")),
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
