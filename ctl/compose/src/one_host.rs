//! Gives the keys of a Compose project that assume one host their meaning in a swarm, or refuses them.

mod addresses;
mod namespaces;

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use shoal_syntax::label::VIRTUAL_IPS;

pub(super) use self::addresses::take_static_addresses;
use super::DEFAULT;
use super::merge::list_to_map;
use super::project::{take, texts};
use super::shorthands::append;
use crate::error::StackError;

/// `expose` needs nothing, because a network reaches every port.
pub(super) const KEYS: [&str; 7] = [
    "container_name",
    "expose",
    "ipc",
    "links",
    "network_mode",
    "pid",
    "security_opt",
];

/// `document` is normalized, and `keys` has the values of [`KEYS`] by service. Returns the services whose old task must
/// stop before a new one starts, because they share a namespace or bind a port to an address.
pub(super) fn adapt(
    document: &mut Value,
    keys: &mut Map<String, Value>,
    stack: &str,
) -> Result<BTreeSet<String>, StackError> {
    for network in document["networks"]
        .as_object_mut()
        .into_iter()
        .flat_map(Map::values_mut)
    {
        if network["driver"] == "bridge" {
            take(network, "driver");
        }
    }
    let mut exclusive = BTreeSet::new();
    for name in keys.keys().cloned().collect::<Vec<_>>() {
        let service = &mut document["services"][&name];
        let owners = namespaces::join(service, keys, &name, stack)?;
        if addresses::bind_ports(service, &name)? || !owners.is_empty() {
            exclusive.insert(name.clone());
        }
        exclusive.extend(owners);
        let static_addresses = texts(&keys[&name][addresses::STATIC]);
        if !static_addresses.is_empty() {
            set_label(
                &mut service["deploy"]["labels"],
                VIRTUAL_IPS,
                &static_addresses.join(","),
            );
        }
        set_networks(document, keys, &name)?;
    }
    Ok(exclusive)
}

fn set_networks(document: &mut Value, keys: &Map<String, Value>, name: &str) -> Result<(), StackError> {
    let own = &keys[name];
    let refuse = |reason: String| Err(StackError::at(format!("services.{name}.network_mode"), reason));
    let network = match own["network_mode"].as_str() {
        None | Some("" | "default") => {
            let links = keys.values().flat_map(|other| texts(&other["links"]));
            let mut aliases: Vec<String> = links
                .filter_map(|link| Some(link.strip_prefix(name)?.strip_prefix(':')?.to_owned()))
                .collect();
            aliases.extend(texts(&own["container_name"]));
            aliases.retain(|alias| alias != name);
            add_aliases(&mut document["services"][name]["networks"], &aliases);
            return Ok(());
        }
        Some(mode) if !document["services"][name]["networks"].is_null() => {
            return refuse(format!(
                "{mode:?} cannot be combined with networks: remove one of the two keys"
            ));
        }
        Some(mode @ ("host" | "none" | "bridge")) => mode,
        Some(_) if namespaces::owner(keys, name, "network_mode")?.is_some() => "none",
        Some(mode) => {
            return refuse(format!(
                "invalid value {mode:?}: use host, none, bridge or service:NAME, or networks"
            ));
        }
    };
    document["networks"][network] = json!({"external": "true"});
    document["services"][name]["networks"] = json!([network]);
    Ok(())
}

/// `labels` is a mapping, a list or null.
fn set_label(labels: &mut Value, key: &str, value: &str) {
    match labels {
        Value::Array(pairs) => pairs.push(format!("{key}={value}").into()),
        _ => labels[key] = value.into(),
    }
}

fn add_aliases(networks: &mut Value, aliases: &[String]) {
    if networks.is_null() {
        *networks = json!([DEFAULT]);
    }
    if networks.is_array() {
        *networks = list_to_map(networks.take());
    }
    for attachment in networks.as_object_mut().into_iter().flat_map(Map::values_mut) {
        append(&mut attachment["aliases"], aliases.to_vec());
    }
}

#[cfg(test)]
mod tests;
