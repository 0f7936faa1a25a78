//! Parses the host's resolv.conf(5): its name servers, and the options that say how to query them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use nix::net::if_::if_nametoindex;

use super::limits::{UPSTREAM_ATTEMPTS, UPSTREAM_ATTEMPTS_MAX, UPSTREAM_TIMEOUT_SECONDS, UPSTREAM_TIMEOUT_SECONDS_MAX};

pub(super) const PORT: u16 = 53;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ResolvConf {
    /// Never empty: as in glibc and musl, the default is the host itself.
    pub(super) servers: Vec<SocketAddr>,
    pub(super) options: Options,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Options {
    /// How long to wait for a response before the query is sent again.
    pub(super) timeout: Duration,
    /// How often a query is sent to one server.
    pub(super) attempts: u32,
    /// Each query starts with another server.
    pub(super) rotate: bool,
    /// `use-vc`: the servers are queried only over TCP.
    pub(super) tcp_only: bool,
}

impl ResolvConf {
    /// Ignores what it does not understand, as the C libraries do.
    pub(super) fn parse(text: &str) -> Self {
        let timeout = Duration::from_secs(UPSTREAM_TIMEOUT_SECONDS.into());
        let mut options = Options {
            timeout,
            attempts: UPSTREAM_ATTEMPTS,
            rotate: false,
            tcp_only: false,
        };
        let mut servers = Vec::new();
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    if let Some(address) = words.next().and_then(server) {
                        servers.push(address);
                    }
                }
                Some("options") => {
                    for option in words {
                        options.set(option);
                    }
                }
                _ => {}
            }
        }
        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        Self { servers, options }
    }
}

impl Options {
    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        match (name, value.parse::<u32>()) {
            ("timeout", Ok(seconds)) => {
                self.timeout = Duration::from_secs(seconds.clamp(1, UPSTREAM_TIMEOUT_SECONDS_MAX).into());
            }
            ("attempts", Ok(attempts)) => self.attempts = attempts.clamp(1, UPSTREAM_ATTEMPTS_MAX),
            ("rotate", _) => self.rotate = true,
            ("use-vc", _) => self.tcp_only = true,
            _ => {}
        }
    }
}

/// Parses an address. A link-local one is followed by `%` and an interface's name or index.
fn server(text: &str) -> Option<SocketAddr> {
    let Some((address, zone)) = text.split_once('%') else {
        return Some((text.parse::<IpAddr>().ok()?, PORT).into());
    };
    let index = zone.parse().ok().or_else(|| if_nametoindex(zone).ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, index).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(text: &str) -> Vec<String> {
        ResolvConf::parse(text)
            .servers
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn servers_are_read_as_the_c_library_reads_them() {
        let text = "# nameserver 192.0.2.1\nnameserver 127.0.0.53 # stub\r\n nameserver\t::1\nnameserver fe80::1%lo\n\
                    nameserver fe80::2%7\nnameserver fe80::3%missing0\nnameserver\nnameserver192.0.2.2\nsearch a\n";
        assert_eq!(
            servers(text),
            ["127.0.0.53:53", "[::1]:53", "[fe80::1%1]:53", "[fe80::2%7]:53"]
        );
        assert_eq!(servers("search a\n"), ["127.0.0.1:53"]);
    }

    #[test]
    fn options_accumulate_and_are_capped() {
        let options = |text| ResolvConf::parse(text).options;
        let default = Options {
            timeout: Duration::from_secs(5),
            attempts: 2,
            rotate: false,
            tcp_only: false,
        };
        assert_eq!(options("options edns0 timeout:x attempts"), default);
        assert_eq!(
            options("options timeout:99 rotate\noptions attempts:0 use-vc"),
            Options {
                timeout: Duration::from_secs(30),
                attempts: 1,
                rotate: true,
                tcp_only: true
            }
        );
    }
}
