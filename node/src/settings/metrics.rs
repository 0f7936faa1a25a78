//! The address of the metrics endpoint, in the syntax of dockerd's `--metrics-addr`: `[HOST]:PORT`.

use std::fmt;
use std::net::IpAddr;

use super::error::SettingsError;
use super::value::Values;

const FLAG: &str = "metrics-addr";

/// Where metrics are served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetricsAddress {
    /// A name or an IP address, without brackets. Empty means every IPv4 and IPv6 address.
    pub host: String,
    /// Zero lets the kernel choose.
    pub port: u16,
}

impl MetricsAddress {
    /// Parses the flag. A malformed value turns metrics off with a warning. It does not stop the daemon, because
    /// releases without metrics accepted any value, and an upgraded daemon must still start.
    pub(super) fn parse(values: &Values, warnings: &mut Vec<String>) -> Option<Self> {
        let text = values.text(FLAG)?;
        let Some(address) = Self::from_text(text) else {
            let remedy = "expected [HOST]:PORT, such as 127.0.0.1:9323; metrics are off";
            warnings.push(SettingsError::invalid(FLAG, text, remedy).to_string());
            return None;
        };
        if !address.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
            warnings.push(format!(
                "metrics are accessible on {address} without authentication: anyone who can connect sees the names of \
                 services, containers, images and nodes; restrict the port with a firewall, or set --{FLAG} to a \
                 loopback address"
            ));
        }
        Some(address)
    }

    fn from_text(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let host = match host.strip_prefix('[') {
            Some(bracketed) => bracketed.strip_suffix(']')?,
            None if host.contains(':') => return None,
            None => host,
        };
        let is_valid = |character: char| character.is_ascii_alphanumeric() || ".-_:%".contains(character);
        if !host.chars().all(is_valid) {
            return None;
        }
        let host = if host.eq_ignore_ascii_case("localhost") {
            "127.0.0.1"
        } else {
            host
        };
        Some(Self {
            host: host.to_owned(),
            port: if port.is_empty() { 0 } else { port.parse().ok()? },
        })
    }
}

impl fmt::Display for MetricsAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(out, "[{host}]:{port}")
        } else {
            write!(out, "{host}:{port}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(value: &str) -> (Option<String>, Vec<String>) {
        let mut warnings = Vec::new();
        let address = MetricsAddress::parse(&Values::from_arguments(&format!("--{FLAG}={value}")), &mut warnings);
        (address.map(|address| address.to_string()), warnings)
    }

    #[test]
    fn loopback_addresses_cause_no_warning() {
        for (value, address) in [
            ("localhost:9323", "127.0.0.1:9323"),
            ("127.0.0.2:", "127.0.0.2:0"),
            ("[::1]:9323", "[::1]:9323"),
        ] {
            assert_eq!(parse(value), (Some(address.to_owned()), Vec::new()));
        }
        assert_eq!(parse(""), (None, Vec::new()));
    }

    #[test]
    fn other_addresses_cause_a_warning() {
        for value in [
            ":9323",
            "0.0.0.0:9323",
            "[::]:9323",
            "[fe80::1%eth0]:9323",
            "host-1.example:9323",
        ] {
            let (address, warnings) = parse(value);
            assert_eq!(address.as_deref(), Some(value));
            assert!(
                matches!(&warnings[..], [one] if one.contains("without authentication")),
                "{warnings:?}"
            );
        }
    }

    #[test]
    fn a_malformed_value_turns_metrics_off_with_a_warning() {
        for value in [
            "9323",
            "127.0.0.1",
            "::1:9323",
            "[::1:9323",
            "[::1]",
            "tcp://a:1",
            "a/b:1",
            ":65536",
            ":http",
        ] {
            let (address, warnings) = parse(value);
            assert_eq!(address, None, "{value}");
            let expected = format!("invalid value '{value}' for --metrics-addr");
            assert!(
                matches!(&warnings[..], [one] if one.starts_with(&expected)),
                "{warnings:?}"
            );
        }
    }
}
