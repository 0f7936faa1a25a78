//! Formats published ports for lists: `*:8080->80/tcp`, with consecutive ports collapsed to `*:8000-8002->80-82/tcp`.

use shoal_api::types::{PortConfig, PortProtocol, PublishMode};

use crate::limits::PORTS_LISTED_MAX;

/// Formats the ingress ports, which every node serves.
pub(crate) fn ingress(ports: &[PortConfig]) -> String {
    let ports = ports.iter().filter(|port| port.publish_mode == PublishMode::Ingress);
    let ranges = collapse(ports.map(|port| Mapping {
        key: protocol(port.protocol),
        target: port.target_port,
        published: port.published_port,
    }));
    let show = |range: &Range<&str>| format!("*:{}->{}/{}", range.published, range.target, range.key);
    ranges.iter().map(show).collect::<Vec<_>>().join(", ")
}

/// Formats the host-mode ports, which only the task's node serves.
pub(crate) fn host(ports: &[PortConfig]) -> String {
    let ports = ports.iter().map(|port| Mapping {
        key: (protocol(port.protocol), port.host_ip.as_str()),
        target: port.target_port,
        published: port.published_port,
    });
    let show = |range: &Range<(&str, &str)>| {
        let (protocol, address) = range.key;
        let address = match address {
            "" => "*".to_owned(),
            ipv6 if ipv6.contains(':') => format!("[{ipv6}]"),
            address => address.to_owned(),
        };
        format!("{address}:{}->{}/{protocol}", range.published, range.target)
    };
    collapse_if_long(ports).iter().map(show).collect::<Vec<_>>().join(",")
}

/// Returns a protocol's name.
pub(crate) fn protocol(protocol: PortProtocol) -> &'static str {
    match protocol {
        PortProtocol::Tcp => "tcp",
        PortProtocol::Udp => "udp",
        PortProtocol::Sctp => "sctp",
    }
}

/// One port of a container (`target`), and the port at which it is published. `published` is zero if it is not
/// published.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mapping<K> {
    /// What the ports of one range must have in common.
    pub(crate) key: K,
    pub(crate) target: u32,
    pub(crate) published: u32,
}

/// Consecutive ports that share a key, such as their protocol and address.
pub(crate) struct Range<K> {
    pub(crate) key: K,
    pub(crate) target: Span,
    pub(crate) published: Span,
}

/// Consecutive port numbers, displayed as `80` or `80-82`.
#[derive(Clone, Copy)]
pub(crate) struct Span {
    pub(crate) first: u32,
    last: u32,
}

/// Converts ports to ranges. A short list keeps its order and has one range for each port.
pub(crate) fn collapse_if_long<K: Ord>(ports: impl ExactSizeIterator<Item = Mapping<K>>) -> Vec<Range<K>> {
    if ports.len() > PORTS_LISTED_MAX {
        collapse(ports)
    } else {
        ports.map(Range::single).collect()
    }
}

/// Sorts the ports, and merges each into the range before it if it continues that range.
fn collapse<K: Ord>(ports: impl Iterator<Item = Mapping<K>>) -> Vec<Range<K>> {
    let mut ports: Vec<_> = ports.collect();
    ports.sort();
    let mut ranges: Vec<Range<K>> = Vec::new();
    for port in ports {
        match ranges.last_mut() {
            Some(range) if range.key == port.key && range.continues(port.target, port.published) => {
                range.target.last = port.target;
                range.published.last = port.published;
            }
            _ => ranges.push(Range::single(port)),
        }
    }
    ranges
}

impl<K> Range<K> {
    fn single(Mapping { key, target, published }: Mapping<K>) -> Self {
        let span = |port| Span {
            first: port,
            last: port,
        };
        Self {
            key,
            target: span(target),
            published: span(published),
        }
    }

    /// Returns whether a port extends this range. A range has one of three shapes: consecutive targets that are not
    /// published (`80-82`), both sides advancing together (`8000-8002->80-82`), or consecutive published ports with one
    /// target (`8000-8002->80`).
    fn continues(&self, target: u32, published: u32) -> bool {
        let target_advances = target.checked_sub(self.target.last) == Some(1);
        let published_advances = published.checked_sub(self.published.last) == Some(1);
        let is_unpublished = self.published.first == 0;
        if is_unpublished {
            return target_advances && published == 0;
        }
        if !published_advances {
            return false;
        }
        let target_extent = self.target.last - self.target.first;
        let published_extent = self.published.last - self.published.first;
        if target_advances {
            target_extent == published_extent
        } else {
            target == self.target.last && target_extent == 0
        }
    }
}

impl std::fmt::Display for Span {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { first, last } = self;
        if first == last {
            write!(out, "{first}")
        } else {
            write!(out, "{first}-{last}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_ranges_are_shown_as_one_entry() {
        let ports = |text: &str| text.parse::<crate::flags::publish::PublishedPorts>().unwrap().0;
        assert_eq!(
            ingress(&ports("10000-20000:10000-20000/udp")),
            "*:10000-20000->10000-20000/udp"
        );
        assert_eq!(ingress(&ports("10000-20000:80")), "*:10000-20000->80/tcp");
        assert_eq!(
            host(&ports("10000-20000:30000-40000")),
            "*:10000-20000->30000-40000/tcp"
        );
        assert_eq!(host(&ports("80-81:80-81")), "*:80->80/tcp,*:81->81/tcp");
    }

    #[test]
    fn consecutive_ports_are_collapsed() {
        let port = |published_port, target_port, publish_mode| PortConfig {
            published_port,
            target_port,
            publish_mode,
            ..PortConfig::default()
        };
        let mut ports = [8001, 8000, 8002]
            .map(|p| port(p, p - 7920, PublishMode::Ingress))
            .to_vec();
        ports.push(port(9000, 9000, PublishMode::Host));
        ports.push(port(443, 443, PublishMode::Ingress));
        assert_eq!(ingress(&ports), "*:8000-8002->80-82/tcp, *:443->443/tcp");
        assert_eq!(host(&ports[3..4]), "*:9000->9000/tcp");
    }
}
