//! Translates the IP addresses in a Compose project: a published port's host address, and a service's `ipv4_address`.
//!
//! The *late keys* are the values that are taken out of each service before the stack schema can drop them.

use std::net::IpAddr;

use serde_json::{Map, Value, json};
use shoal_syntax::label::HOME;
use shoal_values::publish::PublishedPorts;

use crate::document::{elements, services, take, texts, values_mut};
use crate::error::StackError;

/// The entry among a service's late keys that lists its static addresses.
pub(super) const STATIC: &str = "ipv4_address";

/// Moves the static addresses to the late keys, before the schema reports them as ignored.
pub(crate) fn take_static_addresses(document: &mut Value, late_keys: &mut Map<String, Value>) {
    for (name, service) in services(document) {
        let mut addresses = Vec::new();
        if let Some(networks) = service.get_mut("networks") {
            for attachment in values_mut(networks) {
                addresses.extend(texts(&take(attachment, STATIC)));
            }
        }
        addresses.retain(|address| !address.is_empty());
        late_keys[name][STATIC] = addresses.into();
    }
}

/// Switches each port that names a specific host address to host mode, because the routing mesh can only listen on all
/// addresses. Returns whether the service has such a *bound* port.
pub(super) fn bind_ports(service: &mut Value, name: &str) -> Result<bool, StackError> {
    let path = format!("services.{name}.ports");
    let mut ports = Vec::new();
    let mut has_bound_port = false;
    for port in elements(&service["ports"]) {
        let Some((address, rest)) = split_address(port) else {
            // A port that is already in host mode keeps its address.
            has_bound_port |= port["host_ip"].is_string();
            add_once(&mut ports, port.clone());
            continue;
        };
        let address = parse_address(address).map_err(|reason| StackError::at(&path, reason))?;
        if address.is_unspecified() {
            // `0.0.0.0` and `::` mean all addresses, so the port stays on the routing mesh, without its address.
            add_once(&mut ports, rest.into());
        } else {
            has_bound_port = true;
            ports.extend(host_ports(&path, service, address, &rest)?);
        }
    }
    if !ports.is_empty() {
        service["ports"] = ports.into();
    }
    Ok(has_bound_port)
}

/// Parses a port's address, which may be in brackets. An empty one stands for all addresses.
fn parse_address(text: &str) -> Result<IpAddr, String> {
    let address = if text.is_empty() {
        "::"
    } else {
        text.trim_matches(['[', ']'])
    };
    address.parse().map_err(|_| format!("{address:?} is not an IP address"))
}

/// Converts a port or a range in the short syntax to ports in host mode, in the long syntax.
fn host_ports(path: &str, service: &Value, address: IpAddr, short_syntax: &str) -> Result<Vec<Value>, StackError> {
    let PublishedPorts(configs) = short_syntax
        .parse::<PublishedPorts>()
        .map_err(|source| StackError::at(path, source))?;
    let mut ports = Vec::new();
    for config in configs {
        let published = config.published_port;
        // For port 0, each replica gets a free port of its own.
        let is_fixed_port = published != 0;
        if is_fixed_port && has_replicas_on_one_node(service) {
            let reason = format!(
                "only one replica can bind {address} port {published}: use one replica, or omit the address or the published port"
            );
            return Err(StackError::at(path, reason));
        }
        ports.push(json!({
            "mode": "host",
            "host_ip": address,
            "published": published,
            "target": config.target_port,
            "protocol": config.protocol,
        }));
    }
    Ok(ports)
}

/// Adds a port unless it is there. Files often list one for both `0.0.0.0` and `[::]`, which an ordinary port covers.
fn add_once(ports: &mut Vec<Value>, port: Value) {
    if !ports.contains(&port) {
        ports.push(port);
    }
}

/// Returns a port's address, and the rest of the port in the short syntax. Returns `None` if the port needs no
/// conversion, because it has no address or is in host mode.
fn split_address(port: &Value) -> Option<(&str, String)> {
    if let Some(text) = port.as_str() {
        // `ADDRESS:PUBLISHED:TARGET`, split from the right because an IPv6 address has colons too.
        let (front, target) = text.rsplit_once(':')?;
        let (address, published) = front.rsplit_once(':')?;
        return Some((address, format!("{published}:{target}")));
    }
    if port["mode"] == "host" {
        return None;
    }
    let address = port["host_ip"].as_str()?;
    // The schema check has turned numbers into strings.
    let published = port["published"].as_str().unwrap_or_default();
    let target = port["target"].as_str().unwrap_or_default();
    let protocol = port["protocol"].as_str().unwrap_or("tcp");
    Some((address, format!("{published}:{target}/{protocol}")))
}

/// Returns whether several replicas will share a node. A service with a bound port gets one node as its home, unless
/// the label `shoal.home` is false.
fn has_replicas_on_one_node(service: &Value) -> bool {
    let deploy = &service["deploy"];
    let is_several = |count: &Value| {
        count
            .as_str()
            .and_then(|count| count.parse::<u64>().ok())
            .is_some_and(|count| count > 1)
    };
    let has_several_replicas = is_several(&service["scale"]) || is_several(&deploy["replicas"]);
    // The labels are a mapping or a list.
    let labels = &deploy["labels"];
    let refuses_home = labels[HOME] == "false" || texts(labels).contains(&format!("{HOME}=false"));
    has_several_replicas && !refuses_home
}
