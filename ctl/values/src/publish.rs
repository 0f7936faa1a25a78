//! `--publish`: `8080:80/tcp`, ranges such as `8000-8002:80-82`, or `published=8080,target=80,protocol=tcp,mode=host`.
//! In host mode, `host_ip=127.0.0.1` or `host_ip=eth1` restricts the port to some addresses of the task's node.

use std::num::IntErrorKind;
use std::str::FromStr;

use shoal_api::types::{PortConfig, PortProtocol, PublishMode};

use super::csv::{CsvError, fields, key_value};
use super::enum_value::parse_enum;

/// The ports that one flag publishes. A range produces several.
#[derive(Clone, Debug, PartialEq)]
pub struct PublishedPorts(pub Vec<PortConfig>);

#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    #[error(transparent)]
    Csv(#[from] CsvError),
    #[error("invalid field: {0}: write key=value")]
    Field(String),
    #[error("invalid field key: {0}: use published, target, protocol, mode or host_ip")]
    Key(String),
    #[error("missing mandatory field 'target'")]
    NoTarget,
    #[error("invalid {key} port ({value}): value must be an integer: {reason}")]
    Number {
        key: String,
        value: String,
        reason: &'static str,
    },
    #[error("invalid publish mode value ({0}): must be either 'ingress' or 'host'")]
    Mode(String),
    #[error("invalid protocol value '{0}': use tcp, udp or sctp")]
    ProtocolField(String),
    #[error("no port specified: {0}<empty>")]
    NoPort(String),
    #[error("invalid {side}Port: {text}: write a port from 1 to 65535, or a range of them")]
    Port { side: &'static str, text: String },
    #[error("invalid proto: {0}: use tcp, udp or sctp")]
    Protocol(String),
    #[error("invalid ranges specified for container and host Ports: {target} and {published}")]
    Ranges { published: String, target: String },
    #[error(
        "hostip is not supported for an ingress port, which every node serves ({0}): omit it, or use \
         published=PORT,target=PORT,mode=host,host_ip=ADDRESS to bind one address of the task's own node"
    )]
    HostAddress(String),
}

impl FromStr for PublishedPorts {
    type Err = PublishError;

    fn from_str(text: &str) -> Result<Self, PublishError> {
        if text.split(',').any(|field| field.contains('=')) {
            parse_long_syntax(text)
        } else {
            parse_short_syntax(text)
        }
    }
}

/// The value of a port that was not given. For a published port, it lets the swarm choose.
const UNSET_PORT: u16 = 0;

fn parse_long_syntax(text: &str) -> Result<PublishedPorts, PublishError> {
    let mut port = config(UNSET_PORT, UNSET_PORT, PortProtocol::Tcp);
    for field in fields(text)? {
        let (key, value) = key_value(&field);
        let value = value.ok_or_else(|| PublishError::Field(field.clone()))?;
        match key.as_str() {
            "target" => port.target_port = number(&key, value)?.into(),
            "published" => port.published_port = number(&key, value)?.into(),
            "protocol" => port.protocol = protocol(value).map_err(|_| PublishError::ProtocolField(value.to_owned()))?,
            "mode" => {
                let mode = parse_enum::<PublishMode>(&value.to_ascii_lowercase());
                port.publish_mode = mode.map_err(|_| PublishError::Mode(value.to_owned()))?;
            }
            "host_ip" => value.trim_matches(['[', ']']).clone_into(&mut port.host_ip),
            _ => return Err(PublishError::Key(key)),
        }
    }
    // Every node serves an ingress port on all of its addresses, so only a wildcard address is accepted, and dropped.
    if port.publish_mode != PublishMode::Host {
        let address = std::mem::take(&mut port.host_ip);
        if !matches!(address.as_str(), "" | "0.0.0.0" | "::") {
            return Err(PublishError::HostAddress(address));
        }
    }
    if port.target_port == u32::from(UNSET_PORT) {
        Err(PublishError::NoTarget)
    } else {
        Ok(PublishedPorts(vec![port]))
    }
}

fn parse_short_syntax(text: &str) -> Result<PublishedPorts, PublishError> {
    let (ports, proto) = match text.rsplit_once('/') {
        Some((ports, proto)) => (ports, protocol(proto)?),
        None => (text, PortProtocol::Tcp),
    };
    let (published, target) = match ports.rsplit_once(':') {
        Some((published, target)) => (published, target),
        None => ("", ports),
    };
    // These characters mean that an IPv4 or IPv6 address precedes the port, as in `127.0.0.1:8080:80`.
    if published.contains([':', '.', '[']) {
        return Err(PublishError::HostAddress(published.to_owned()));
    }
    if target.is_empty() {
        return Err(PublishError::NoPort(text.to_owned()));
    }
    let targets = range("container", target)?;
    // Port 0, like an omitted port, lets the swarm choose.
    if matches!(published, "" | "0") {
        return Ok(PublishedPorts(
            targets.map(|target| config(UNSET_PORT, target, proto)).collect(),
        ));
    }
    let publishes = range("host", published)?;
    if publishes.len() != targets.len() && targets.len() != 1 {
        return Err(PublishError::Ranges {
            published: published.to_owned(),
            target: target.to_owned(),
        });
    }
    // A single target repeats for every published port.
    let pairs = publishes.zip(targets.cycle());
    Ok(PublishedPorts(
        pairs
            .map(|(published, target)| config(published, target, proto))
            .collect(),
    ))
}

fn config(published: u16, target: u16, protocol: PortProtocol) -> PortConfig {
    PortConfig {
        name: String::new(),
        protocol,
        target_port: target.into(),
        published_port: published.into(),
        publish_mode: PublishMode::Ingress,
        host_ip: String::new(),
    }
}

fn protocol(text: &str) -> Result<PortProtocol, PublishError> {
    parse_enum(&text.to_ascii_lowercase()).map_err(|_| PublishError::Protocol(text.to_owned()))
}

/// Parses `PORT` or `FIRST-LAST`. `side` names it in the error.
pub fn range(side: &'static str, text: &str) -> Result<std::ops::RangeInclusive<u16>, PublishError> {
    let (start, end) = text.split_once('-').unwrap_or((text, text));
    match (start.parse(), end.parse()) {
        (Ok(start), Ok(end)) if 0 < start && start <= end => Ok(start..=end),
        _ => Err(PublishError::Port {
            side,
            text: text.to_owned(),
        }),
    }
}

fn number(key: &str, value: &str) -> Result<u16, PublishError> {
    value.parse::<u16>().map_err(|error| {
        let reason = if *error.kind() == IntErrorKind::PosOverflow {
            "value out of range"
        } else {
            "invalid syntax"
        };
        PublishError::Number {
            key: key.to_owned(),
            value: value.to_owned(),
            reason,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(text: &str) -> String {
        match text.parse::<PublishedPorts>() {
            Err(error) => error.to_string(),
            Ok(PublishedPorts(ports)) => {
                let show = |port: &PortConfig| {
                    let (published, target) = (port.published_port, port.target_port);
                    format!("{published}:{target}/{:?}/{:?}", port.protocol, port.publish_mode).to_lowercase()
                };
                ports.iter().map(show).collect::<Vec<_>>().join(" ")
            }
        }
    }

    #[test]
    fn short_and_long_forms_and_ranges() {
        assert_eq!(describe("8080:80"), "8080:80/tcp/ingress");
        assert_eq!(describe("80/UDP"), "0:80/udp/ingress");
        assert_eq!(describe("0:80"), "0:80/tcp/ingress");
        assert_eq!(describe("8000-8001:80-81"), "8000:80/tcp/ingress 8001:81/tcp/ingress");
        assert_eq!(describe("8000-8001:80"), "8000:80/tcp/ingress 8001:80/tcp/ingress");
        assert_eq!(
            describe("published=8080,target=80,mode=host,protocol=udp"),
            "8080:80/udp/host"
        );
        assert_eq!(describe("target=80,published=0"), "0:80/tcp/ingress");
        let PublishedPorts(ports) = "target=80,published=80,mode=host,host_ip=[::1]".parse().unwrap();
        assert_eq!(ports[0].host_ip, "::1");
    }
}
