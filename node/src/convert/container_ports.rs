//! Converts a standalone container's port bindings, and shows any container's ports in inspect.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;

use shoal_api::types::{ContainerConfig, HostConfig, PortBinding};
use shoal_engine::{ContainerSpec, ContainerView};
use shoal_network::PortRequest;
use shoal_proto::model::PortProtocol;

use super::validation::{ValidationError, non_empty};

/// The host port number that asks for an automatically chosen port.
const ANY_PORT: u16 = 0;

/// Returns the ports to publish. `image_ports` lists the ports that the image exposes.
pub(super) fn ports(
    config: &ContainerConfig,
    host: &HostConfig,
    image_ports: &[String],
) -> Result<Vec<PortRequest>, ValidationError> {
    let mut ports = Vec::new();
    for (key, bindings) in &host.port_bindings {
        let (target, protocol) = container_port(key)?;
        let default_binding = [PortBinding::default()];
        // A port without bindings is published on an automatically chosen host port.
        let bindings = if bindings.is_empty() {
            &default_binding[..]
        } else {
            bindings
        };
        for binding in bindings {
            let host_ip = non_empty(binding.host_ip.clone()).map(|text| text.parse::<IpAddr>());
            let host_ip = host_ip.transpose().map_err(|_| {
                let remedy = "expected an IP address of this host";
                ValidationError::new("HostConfig.PortBindings", binding.host_ip.escape_debug(), remedy)
            })?;
            let (first, last) = host_ports(&binding.host_port)?;
            ports.push(PortRequest {
                protocol,
                host_ip,
                first,
                last,
                target,
            });
        }
    }
    if host.publish_all_ports {
        let mut published: HashSet<_> = ports
            .iter()
            .map(|port| (port.target, protocol_name(port.protocol)))
            .collect();
        for key in config.exposed_ports.keys().chain(image_ports) {
            let (target, protocol) = container_port(key)?;
            if published.insert((target, protocol_name(protocol))) {
                ports.push(PortRequest {
                    protocol,
                    host_ip: None,
                    first: ANY_PORT,
                    last: ANY_PORT,
                    target,
                });
            }
        }
    }
    Ok(ports)
}

/// Parses `8080` or `8000-8010` into the first and the last port of the range. An empty text means [`ANY_PORT`].
fn host_ports(text: &str) -> Result<(u16, u16), ValidationError> {
    if text.is_empty() {
        return Ok((ANY_PORT, ANY_PORT));
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok((first, last)),
        _ => Err(invalid_port(
            text,
            "a port from 0 to 65535, or a range such as 8000-8010",
        )),
    }
}

/// Parses `80/tcp`. The protocol defaults to tcp.
fn container_port(key: &str) -> Result<(u16, PortProtocol), ValidationError> {
    let (number, name) = key.split_once('/').unwrap_or((key, "tcp"));
    let protocol = [PortProtocol::Tcp, PortProtocol::Udp, PortProtocol::Sctp]
        .into_iter()
        .find(|protocol| protocol_name(*protocol).eq_ignore_ascii_case(name));
    match (number.parse::<u16>(), protocol) {
        (Ok(port), Some(protocol)) if port != 0 => Ok((port, protocol)),
        _ => Err(invalid_port(key, "a port and tcp, udp or sctp, such as 80/tcp")),
    }
}

fn invalid_port(text: &str, expected: &str) -> ValidationError {
    ValidationError::text(format!("invalid port specification: {text:?}: expected {expected}"))
}

/// Adds the default protocol to a port that has none.
pub(super) fn with_protocol(port: &str) -> String {
    if port.contains('/') {
        port.to_owned()
    } else {
        format!("{port}/tcp")
    }
}

pub(super) fn protocol_name(protocol: PortProtocol) -> &'static str {
    match protocol {
        PortProtocol::Tcp => "tcp",
        PortProtocol::Udp => "udp",
        PortProtocol::Sctp => "sctp",
    }
}

/// Returns `HostConfig.PortBindings` for a spec.
pub(super) fn requested_bindings(spec: &ContainerSpec) -> BTreeMap<String, Vec<PortBinding>> {
    let mut bindings: BTreeMap<String, Vec<PortBinding>> = BTreeMap::new();
    for port in &spec.ports {
        let host_port = match (port.first, port.last) {
            (ANY_PORT, _) => String::new(),
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        };
        let host_ip = port.host_ip.map(|address| address.to_string()).unwrap_or_default();
        let key = format!("{}/{}", port.target, protocol_name(port.protocol));
        bindings
            .entry(key)
            .or_default()
            .push(PortBinding { host_ip, host_port });
    }
    bindings
}

/// Returns the host ports that are forwarded to a container. A standalone container has them only while it is running.
pub(super) fn active_bindings(view: &ContainerView) -> BTreeMap<String, Vec<PortBinding>> {
    let network = &view.record.network;
    let mut bindings: BTreeMap<String, Vec<PortBinding>> = BTreeMap::new();
    let mut add = |host_ip: Option<IpAddr>, published: u16, target: u16, protocol| {
        let binding = PortBinding {
            host_ip: host_ip.map_or_else(|| "0.0.0.0".to_owned(), |address| address.to_string()),
            host_port: published.to_string(),
        };
        bindings
            .entry(format!("{target}/{}", protocol_name(protocol)))
            .or_default()
            .push(binding);
    };
    // A task has `ports`, and a standalone container has `bindings`.
    for port in &network.ports {
        add(None, port.published_port, port.target_port, port.protocol);
    }
    if view.state.is_running() {
        for port in &network.bindings {
            add(port.host_ip, port.published, port.target, port.protocol);
        }
    }
    bindings
}

/// Returns `NetworkSettings.Ports`. A port that is exposed but not published has no bindings.
pub(super) fn api_ports(view: &ContainerView) -> BTreeMap<String, Option<Vec<PortBinding>>> {
    let is_reachable = view.state.is_running() && !view.record.network.interfaces.is_empty();
    let mut ports = BTreeMap::new();
    if is_reachable {
        for port in &view.record.config.exposed_ports {
            ports.insert(with_protocol(port), None);
        }
    }
    for (port, bindings) in active_bindings(view) {
        ports.insert(port, Some(bindings));
    }
    ports
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published(key: &str, host_ip: &str, host_port: &str) -> Result<Vec<PortRequest>, String> {
        let binding = PortBinding {
            host_ip: host_ip.to_owned(),
            host_port: host_port.to_owned(),
        };
        let host = HostConfig {
            port_bindings: [(key.to_owned(), vec![binding])].into(),
            ..HostConfig::default()
        };
        ports(&ContainerConfig::default(), &host, &[]).map_err(|error| error.to_string())
    }

    #[test]
    fn ports_keep_their_address_and_range() {
        let loopback = "127.0.0.1".parse().ok();
        let expected = |host_ip, first, last| {
            Ok(vec![PortRequest {
                protocol: PortProtocol::Tcp,
                host_ip,
                first,
                last,
                target: 80,
            }])
        };
        assert_eq!(published("80/tcp", "127.0.0.1", "8080"), expected(loopback, 8080, 8080));
        assert_eq!(
            published("80", "0.0.0.0", "8080"),
            expected("0.0.0.0".parse().ok(), 8080, 8080)
        );
        assert_eq!(published("80/tcp", "", "8000-8010"), expected(None, 8000, 8010));
        assert_eq!(published("80/tcp", "", ""), expected(None, 0, 0));
        for (key, host_ip, host_port) in [
            ("80/tcp", "localhost", "1"),
            ("80/tcp", "", "9-8"),
            ("80/tcp", "", "70000"),
            ("0/tcp", "", "1"),
            ("80/ip", "", ""),
        ] {
            assert!(
                published(key, host_ip, host_port).unwrap_err().contains("expected"),
                "{key} {host_ip} {host_port}"
            );
        }
        let host = HostConfig {
            publish_all_ports: true,
            ..HostConfig::default()
        };
        assert_eq!(
            ports(&ContainerConfig::default(), &host, &["9/udp".to_owned()]).unwrap()[0].target,
            9
        );
    }
}
