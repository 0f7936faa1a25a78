//! Translates single-host Compose keys to their swarm equivalents, or refuses them.
//!
//! These are the service keys in [`KEYS`], such as `network_mode` and `links`. Checking a file against the stack schema
//! ("normalizing" it) would drop them, because `docker stack deploy` ignores them. So `convert` first moves them to a
//! separate map, `late_keys`, to be applied afterwards. For example, `late_keys["web"]["links"]` is what the file had
//! at `services.web.links`.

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

/// The service keys that have an effect in a Compose project, but not in a stack. `expose` needs no translation,
/// because every port of a service is open on its networks.
pub(super) const KEYS: [&str; 7] = [
    "container_name",
    "expose",
    "ipc",
    "links",
    "network_mode",
    "pid",
    "security_opt",
];

/// Writes the swarm equivalents of `late_keys` into the normalized `document`. Returns the services whose old task must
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
    let mut stop_first = BTreeSet::new();
    let service_names: Vec<String> = late_keys.keys().cloned().collect();
    for name in service_names {
        let service = &mut document["services"][&name];
        // The services whose namespaces this one joins, such as `db` for `network_mode: service:db`.
        let joined_services = namespaces::join(service, late_keys, &name, stack)?;
        let has_bound_port = addresses::bind_ports(service, &name)?;
        if has_bound_port || !joined_services.is_empty() {
            stop_first.insert(name.clone());
        }
        stop_first.extend(joined_services);
        // A static container address becomes the service's virtual IP.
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
    Ok(stop_first)
}

/// Turns `network_mode` into an attachment to a predefined network. Without that key, it adds the service's aliases.
fn set_networks(document: &mut Value, late_keys: &Map<String, Value>, name: &str) -> Result<(), StackError> {
    let refuse = |reason: String| Err(StackError::at(format!("services.{name}.network_mode"), reason));
    let mode = late_keys[name]["network_mode"].as_str().unwrap_or_default();
    if matches!(mode, "" | "default") {
        let aliases = aliases_of(late_keys, name);
        add_aliases(&mut document["services"][name]["networks"], &aliases);
        return Ok(());
    }
    if !document["services"][name]["networks"].is_null() {
        return refuse(format!(
            "{mode:?} cannot be combined with networks: remove one of the two keys"
        ));
    }
    let network = if matches!(mode, "host" | "none" | "bridge") {
        mode
    } else if namespaces::owner(late_keys, name, "network_mode")?.is_some() {
        // A service that joins another's network namespace has no network of its own.
        "none"
    } else {
        return refuse(format!(
            "invalid value {mode:?}: use host, none, bridge or service:NAME, or networks"
        ));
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

/// Adds the aliases on each of a service's networks. A list of networks cannot hold aliases, so it becomes a mapping.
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
