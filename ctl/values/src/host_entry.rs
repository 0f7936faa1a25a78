//! Parses host names and addresses: `--host name:address`, `--dns` and `--dns-search`.

use std::net::IpAddr;
use std::str::FromStr;

/// A line for the container's hosts file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostEntry {
    pub name: String,
    pub address: String,
}

#[derive(Debug, thiserror::Error)]
pub enum HostEntryError {
    #[error("bad format for add-host: {0:?}: write name:address, for example db:10.0.0.5")]
    Form(String),
    #[error("invalid IP address in add-host: {0:?}")]
    HostAddress(String),
    #[error("IP address is not correctly formatted: {0}")]
    Address(String),
    #[error("{0} is not a valid domain")]
    Domain(String),
}

impl HostEntry {
    /// Formats the entry as a line of the hosts file.
    pub fn line(&self) -> String {
        format!("{} {}", self.address, self.name)
    }
}

impl FromStr for HostEntry {
    type Err = HostEntryError;

    fn from_str(text: &str) -> Result<Self, HostEntryError> {
        let entry = text.split_once(['=', ':']).filter(|(name, _)| !name.is_empty());
        let (name, address) = entry.ok_or_else(|| HostEntryError::Form(text.to_owned()))?;
        let invalid = |_| HostEntryError::HostAddress(address.to_owned());
        // Docker replaces this keyword on the node with one of the node's addresses.
        let address = if address == "host-gateway" {
            address.to_owned()
        } else {
            ip_address(address).map_err(invalid)?
        };
        Ok(Self {
            name: name.to_owned(),
            address,
        })
    }
}

/// Parses an IP address. An IPv6 address may be in brackets.
pub fn ip_address(text: &str) -> Result<String, HostEntryError> {
    let bare = text.trim().trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) => Err(HostEntryError::Address(text.to_owned())),
    }
}

/// Parses a DNS search domain. A single dot means no search domain.
pub fn search_domain(text: &str) -> Result<String, HostEntryError> {
    let text = text.trim();
    if text == "." {
        return Ok(text.to_owned());
    }
    let domain = text.trim_end_matches('.');
    if domain.len() < 255 && domain.split('.').all(is_dns_label) {
        Ok(domain.to_owned())
    } else {
        Err(HostEntryError::Domain(text.to_owned()))
    }
}

fn is_dns_label(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=63).contains(&label.len()) && label.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses() {
        assert_eq!("db:10.0.0.5".parse::<HostEntry>().unwrap().address, "10.0.0.5");
        assert_eq!("db:fe80::1".parse::<HostEntry>().unwrap().address, "fe80::1");
        assert_eq!(search_domain("example.com.").unwrap(), "example.com");
    }
}
