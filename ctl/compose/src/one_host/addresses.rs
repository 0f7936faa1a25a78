//! Reads the addresses in a project: those of published ports, and the static ones of services.

use std::net::IpAddr;

use serde_json::{Map, Value, json};
use shoal_syntax::label::HOME;
use shoal_values::publish::PublishedPorts;

use crate::error::StackError;
use crate::project::{take, texts};

/// The entry among a service's late keys that lists its static addresses.
pub(super) const STATIC: &str = "ipv4_address";

/// Moves the static addresses to `keys`, before the schema reports them as ignored.
pub(crate) fn take_static_addresses(document: &mut Value, keys: &mut Map<String, Value>) {
    for (name, service) in document
        .get_mut("services")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flatten()
    {
        let mut addresses = Vec::new();
        let networks = service.get_mut("networks").and_then(Value::as_object_mut);
        for attachment in networks.into_iter().flat_map(Map::values_mut) {
            addresses.extend(
                texts(&take(attachment, STATIC))
                    .into_iter()
                    .filter(|address| !address.is_empty()),
            );
        }
        keys[name][STATIC] = addresses.into();
    }
}

/// Publishes each port that has an address in host mode. Returns whether there is one.
pub(super) fn bind_ports(service: &mut Value, name: &str) -> Result<bool, StackError> {
    let path = format!("services.{name}.ports");
    let mut ports = Vec::new();
    let mut is_bound = false;
    for port in service["ports"].as_array().into_iter().flatten() {
        let Some((address, rest)) = split_address(port) else {
            is_bound |= port["host_ip"].is_string();
            add(&mut ports, port.clone());
            continue;
        };
        let address = if address.is_empty() {
            "::"
        } else {
            address.trim_matches(['[', ']'])
        };
        let address: IpAddr = address
            .parse()
            .map_err(|_| StackError::at(&path, format!("{address:?} is not an IP address")))?;
        if address.is_unspecified() {
            add(&mut ports, rest.into());
            continue;
        }
        is_bound = true;
        for config in rest
            .parse::<PublishedPorts>()
            .map_err(|source| StackError::at(&path, source))?
            .0
        {
            if config.published_port != 0 && has_replicas_at_home(service) {
                let reason = format!(
                    "only one replica can bind {address} port {}: use one replica, or omit the address or the published port",
                    config.published_port
                );
                return Err(StackError::at(&path, reason));
            }
            ports.push(json!({
                "mode": "host",
                "host_ip": address,
                "published": config.published_port,
                "target": config.target_port,
                "protocol": config.protocol,
            }));
        }
    }
    if !ports.is_empty() {
        service["ports"] = ports.into();
    }
    Ok(is_bound)
}

/// Files list a port for both `0.0.0.0` and `[::]`, and an ordinary port has both.
fn add(ports: &mut Vec<Value>, port: Value) {
    if !ports.contains(&port) {
        ports.push(port);
    }
}

/// Returns a port's address, and the rest in the short syntax. A port in host mode needs no conversion.
fn split_address(port: &Value) -> Option<(&str, String)> {
    if let Some(text) = port.as_str() {
        let (front, target) = text.rsplit_once(':')?;
        let (address, published) = front.rsplit_once(':')?;
        return Some((address, format!("{published}:{target}")));
    }
    if port["mode"] == "host" {
        return None;
    }
    let field = |key: &str, default| port[key].as_str().unwrap_or(default);
    let rest = format!(
        "{}:{}/{}",
        field("published", ""),
        field("target", ""),
        field("protocol", "tcp")
    );
    Some((port["host_ip"].as_str()?, rest))
}

/// Without a home, each replica can have a node of its own.
fn has_replicas_at_home(service: &Value) -> bool {
    let deploy = &service["deploy"];
    let mut counts = [&service["scale"], &deploy["replicas"]]
        .into_iter()
        .filter_map(Value::as_str);
    let labels = &deploy["labels"];
    let opts_out = labels[HOME] == "false" || texts(labels).contains(&format!("{HOME}=false"));
    counts.any(|count| count.parse::<u64>().is_ok_and(|count| count > 1)) && !opts_out
}
