//! Formats published ports for lists: `*:8080->80/tcp`, with consecutive ports collapsed to `*:8000-8002->80-82/tcp`.

use shoal_api::types::{PortConfig, PortProtocol, PublishMode};

use crate::limits::PORTS_LISTED_MAX;

/// Formats the ingress ports, which every node serves.
pub(crate) fn ingress(ports: &[PortConfig]) -> String {
    let ports = ports.iter().filter(|port| port.publish_mode == PublishMode::Ingress);
    let ranges = collapse(ports.map(|port| (protocol(port.protocol), port.target_port, port.published_port)));
    let show = |range: &Range<&str>| format!("*:{}->{}/{}", range.published, range.target, range.key);
    ranges.iter().map(show).collect::<Vec<_>>().join(", ")
}

/// Formats the host-mode ports, which only the task's node serves.
pub(crate) fn host(ports: &[PortConfig]) -> String {
    let ports = ports.iter().map(|it| {
        (
            (protocol(it.protocol), it.host_ip.as_str()),
            it.target_port,
            it.published_port,
        )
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

/// Converts `(key, target, published)` to ranges. A short list keeps its order and has one range for each port.
pub(crate) fn collapse_if_long<K: Ord>(ports: impl ExactSizeIterator<Item = (K, u32, u32)>) -> Vec<Range<K>> {
    if ports.len() > PORTS_LISTED_MAX {
        collapse(ports)
    } else {
        ports.map(Range::single).collect()
    }
}

fn collapse<K: Ord>(ports: impl Iterator<Item = (K, u32, u32)>) -> Vec<Range<K>> {
    let mut ports: Vec<_> = ports.collect();
    ports.sort();
    let mut ranges: Vec<Range<K>> = Vec::new();
    for (key, target, published) in ports {
        match ranges.last_mut() {
            Some(range) if range.key == key && range.continues(target, published) => {
                (range.target.last, range.published.last) = (target, published);
            }
            _ => ranges.push(Range::single((key, target, published))),
        }
    }
    ranges
}

impl<K> Range<K> {
    fn single((key, target, published): (K, u32, u32)) -> Self {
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

    /// Both sides advance together, or all ports lead to one target, or none is published.
    fn continues(&self, target: u32, published: u32) -> bool {
        let (targets, publishes) = (
            self.target.last - self.target.first,
            self.published.last - self.published.first,
        );
        match (
            target.checked_sub(self.target.last),
            published.checked_sub(self.published.last),
        ) {
            (Some(1), Some(0)) => published == 0,
            _ if self.published.first == 0 => false,
            (Some(1), Some(1)) => targets == publishes,
            (Some(0), Some(1)) => targets == 0,
            _ => false,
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
