//! Reads a service's published ports. They decide which of Traefik's entry points visitors reach.

use std::ops::RangeInclusive;

use serde_json::Value;
use shoal_api::types::{PortConfig, PortProtocol};
use shoal_compose::texts;

/// One entry of a service's `ports`.
#[derive(Debug)]
pub(crate) struct PublishedPort {
    /// The host's address, which is empty for all.
    address: String,
    /// The host's port or range of ports. It is empty or 0 for a random one.
    published: String,
    /// The container's port or range of ports.
    pub(crate) target: String,
}

impl PublishedPort {
    /// Reads an entry in either of Compose's syntaxes. Returns `None` unless it is for TCP.
    pub(crate) fn from_file(entry: &Value) -> Option<Self> {
        if entry.is_object() {
            let field = |key: &str| texts(&entry[key]).concat();
            let is_tcp = matches!(field("protocol").to_lowercase().as_str(), "" | "tcp");
            return is_tcp.then(|| Self {
                address: field("host_ip"),
                published: field("published"),
                target: field("target"),
            });
        }
        // The short syntax is `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`.
        let text = texts(entry).concat().to_lowercase();
        let text = text.trim_end_matches("/tcp");
        if text.contains('/') {
            return None;
        }
        let mut parts = text.rsplitn(3, ':').map(str::to_owned);
        let target = parts.next()?;
        let published = parts.next().unwrap_or_default();
        let address = parts.next().unwrap_or_default();
        Some(Self {
            address,
            published,
            target,
        })
    }

    /// Returns `None` unless the port is for TCP.
    pub(crate) fn from_spec(port: &PortConfig) -> Option<Self> {
        (port.protocol == PortProtocol::Tcp).then(|| Self {
            address: port.host_ip.clone(),
            published: port.published_port.to_string(),
            target: port.target_port.to_string(),
        })
    }

    pub(crate) fn is_on_every_address(&self) -> bool {
        is_every_address(&self.address)
    }

    pub(crate) fn includes_web_port(&self) -> bool {
        range(&self.published).is_some_and(|ports| ports.contains(&80) || ports.contains(&443))
    }

    /// Returns the host's port that leads to a port of the container, unless Docker chooses it.
    pub(crate) fn host_port(&self, container_port: u16) -> Option<u16> {
        let targets = range(&self.target)?;
        let published = range(&self.published)?;
        if !targets.contains(&container_port) || targets.len() != published.len() {
            return None;
        }
        Some(published.start() + (container_port - targets.start()))
    }
}

pub(crate) fn is_every_address(address: &str) -> bool {
    matches!(address, "" | "0.0.0.0" | "::" | "[::]")
}

/// Parses `PORT` or `FIRST-LAST`.
fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    Some(first..=last)
}
