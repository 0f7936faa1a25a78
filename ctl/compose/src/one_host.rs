//! Gives the keys of a Compose project that assume one host their meaning in a swarm, or refuses them.
//!
//! `docker stack deploy` ignores these keys, so the normalization of a document would remove them. They are taken out
//! before that, and arrive here as the *late keys*: a mapping from each service's name to its values of [`KEYS`].

mod addresses;
mod namespaces;

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use shoal_syntax::label::VIRTUAL_IPS;

pub(super) use self::addresses::take_static_addresses;
use super::DEFAULT;
use super::document::{take, texts, values_mut};
use super::merge::list_to_map;
use super::shorthands::append;
use crate::error::StackError;

/// The keys of a service that only a project reads. `expose` needs no work, because a network reaches every port.
pub(super) const KEYS: [&str; 7] = [
    "container_name",
    "expose",
    "ipc",
    "links",
    "network_mode",
    "pid",
    "security_opt",
];

/// Applies the late keys to a normalized document. Returns the services whose old task must
/// stop before a new one starts, because they share a namespace or bind a port to an address.
pub(super) fn adapt(
    document: &mut Value,
    late_keys: &mut Map<String, Value>,
    stack: &str,
) -> Result<BTreeSet<String>, StackError> {
    // A bridge network becomes an overlay network, which is the default.
    for network in values_mut(&mut document["networks"]) {
        if network["driver"] == "bridge" {
            take(network, "driver");
        }
    }
    // These are the services that cannot run an old and a new task at the same time.
    let mut exclusive = BTreeSet::new();
    for name in late_keys.keys().cloned().collect::<Vec<_>>() {
        let service = &mut document["services"][&name];
        let owners = namespaces::join(service, late_keys, &name, stack)?;
        let has_bound_port = addresses::bind_ports(service, &name)?;
        if has_bound_port || !owners.is_empty() {
            exclusive.insert(name.clone());
        }
        exclusive.extend(owners);
        let static_addresses = texts(&late_keys[&name][addresses::STATIC]);
        if !static_addresses.is_empty() {
            set_label(
                &mut service["deploy"]["labels"],
                VIRTUAL_IPS,
                &static_addresses.join(","),
            );
        }
        set_networks(document, late_keys, &name)?;
    }
    Ok(exclusive)
}

/// Turns `network_mode` into an attachment to a predefined network. Without that key, it adds the service's aliases.
fn set_networks(document: &mut Value, late_keys: &Map<String, Value>, name: &str) -> Result<(), StackError> {
    let refuse = |reason: String| Err(StackError::at(format!("services.{name}.network_mode"), reason));
    let network = match late_keys[name]["network_mode"].as_str() {
        None | Some("" | "default") => {
            add_aliases(
                &mut document["services"][name]["networks"],
                &aliases_of(late_keys, name),
            );
            return Ok(());
        }
        Some(mode) if !document["services"][name]["networks"].is_null() => {
            return refuse(format!(
                "{mode:?} cannot be combined with networks: remove one of the two keys"
            ));
        }
        Some(mode @ ("host" | "none" | "bridge")) => mode,
        // A service that joins another's network namespace has no network of its own.
        Some(_) if namespaces::owner(late_keys, name, "network_mode")?.is_some() => "none",
        Some(mode) => {
            return refuse(format!(
                "invalid value {mode:?}: use host, none, bridge or service:NAME, or networks"
            ));
        }
    };
    // Every node already has these networks, so declaring one as external keeps the deploy from creating it.
    document["networks"][network] = json!({"external": "true"});
    document["services"][name]["networks"] = json!([network]);
    Ok(())
}

/// Returns the other names by which the service must be found: those in any service's `links`, and its
/// `container_name`.
fn aliases_of(late_keys: &Map<String, Value>, name: &str) -> Vec<String> {
    let link_prefix = format!("{name}:");
    let mut aliases = Vec::new();
    for link in late_keys.values().flat_map(|service| texts(&service["links"])) {
        if let Some(alias) = link.strip_prefix(&link_prefix) {
            aliases.push(alias.to_owned());
        }
    }
    aliases.extend(texts(&late_keys[name]["container_name"]));
    aliases.retain(|alias| alias != name);
    aliases
}

/// Adds a label to `labels`, which may be a mapping, a list or null.
fn set_label(labels: &mut Value, key: &str, value: &str) {
    match labels {
        Value::Array(pairs) => pairs.push(format!("{key}={value}").into()),
        _ => labels[key] = value.into(),
    }
}

/// Adds the aliases on each of a service's networks, which become a mapping for that.
fn add_aliases(networks: &mut Value, aliases: &[String]) {
    if networks.is_null() {
        *networks = json!([DEFAULT]);
    }
    if networks.is_array() {
        *networks = list_to_map(networks.take());
    }
    for attachment in values_mut(networks) {
        append(&mut attachment["aliases"], aliases.to_vec());
    }
}

#[cfg(test)]
mod tests;
