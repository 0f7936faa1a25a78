//! Parses a container's `--publish [[ADDRESS:]HOST_PORT:]PORT[/PROTOCOL]` and `--expose`. Ports can be ranges.

use std::net::IpAddr;

use shoal_api::types::PortBinding;

use crate::flags::publish::{PublishError, range};

/// The container ports of one flag, such as `80/tcp`, each with its host address and port.
#[derive(Clone, Debug)]
pub(super) struct Ports(pub(super) Vec<(String, PortBinding)>);

#[derive(Debug, thiserror::Error)]
pub(super) enum PortsError {
    #[error(transparent)]
    Port(#[from] PublishError),
    #[error("invalid IP address: {0}")]
    Address(String),
    #[error("invalid port format for --expose: {0}: use --publish to choose a host port")]
    Expose(String),
}

/// Parses `--publish`. A range of container ports needs a range of host ports of the same length, or no host port.
pub(super) fn published(text: &str) -> Result<Ports, PortsError> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = protocol.to_ascii_lowercase();
    if !matches!(protocol.as_str(), "tcp" | "udp" | "sctp") {
        return Err(PublishError::Protocol(protocol).into());
    }
    let mut parts = ports.rsplitn(3, ':');
    let target = parts.next().unwrap_or_default();
    let host = parts.next().unwrap_or_default();
    let address = parts.next().unwrap_or_default().trim_matches(['[', ']']);
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        return Err(PortsError::Address(address.to_owned()));
    }
    let targets = range("container", target)?;
    let host_ports: Vec<String> = if matches!(host, "" | "0") {
        // The daemon chooses any free host port for each container port.
        vec![host.to_owned(); targets.len()]
    } else {
        let host_range = range("host", host)?;
        if targets.len() == 1 {
            // A single container port may have a range of host ports, from which the daemon chooses a free one.
            vec![host.to_owned()]
        } else if host_range.len() == targets.len() {
            host_range.map(|port| port.to_string()).collect()
        } else {
            return Err(PortsError::Port(PublishError::Ranges {
                published: host.to_owned(),
                target: target.to_owned(),
            }));
        }
    };
    let mut bindings = Vec::new();
    for (port, host_port) in targets.zip(host_ports) {
        let binding = PortBinding {
            host_ip: address.to_owned(),
            host_port,
        };
        bindings.push((format!("{port}/{protocol}"), binding));
    }
    Ok(Ports(bindings))
}

/// Parses `--expose`, which is like `--publish` without the host's side.
pub(super) fn exposed(text: &str) -> Result<Ports, PortsError> {
    if text.contains(':') {
        Err(PortsError::Expose(text.to_owned()))
    } else {
        published(text)
    }
}
