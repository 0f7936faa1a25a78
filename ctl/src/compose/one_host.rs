//! Gives the keys of a Compose project that assume one host their meaning in a swarm, or refuses them.

use serde_json::{Map, Value, json};
use shoal_api::types::ServiceSpec;

use super::merge::list_to_map;
use super::project::{take, texts};
use super::schema::STANDALONE;
use super::shorthands::append;
use super::{DEFAULT, decode_at};
use crate::error::StackError;

/// `expose` needs nothing, because a network reaches every port.
pub(super) const KEYS: [&str; 7] = ["container_name", "expose", "ipc", "links", "network_mode", "pid", "security_opt"];

/// `document` is normalized, and `keys` has the values of [`KEYS`] by service.
pub(super) fn adapt(document: &mut Value, keys: &Map<String, Value>) -> Result<(), StackError> {
    for network in document["networks"].as_object_mut().into_iter().flat_map(Map::values_mut) {
        if network["driver"] == "bridge" {
            take(network, "driver");
        }
    }
    for (name, own) in keys {
        let refuse = |key: &str, instead| {
            Err(StackError::OtherVersion { location: format!("services.{name}"), key: key.to_owned(), instead })
        };
        if let Some(key) = ["ipc", "pid"].into_iter().find(|key| !own[key].is_null() && own[key] != "private") {
            return refuse(key, STANDALONE);
        }
        match own["network_mode"].as_str() {
            None | Some("" | "default") => {}
            Some(mode @ ("host" | "none" | "bridge")) if document["services"][name]["networks"].is_null() => {
                document["networks"][mode] = json!({"external": "true"});
                document["services"][name]["networks"] = json!([mode]);
                continue;
            }
            Some(_) => return refuse("network_mode", "use only networks, and reach other services by their names"),
        }
        let links = keys.values().flat_map(|other| texts(&other["links"]));
        let mut aliases: Vec<String> =
            links.filter_map(|link| Some(link.strip_prefix(name)?.strip_prefix(':')?.to_owned())).collect();
        aliases.extend(texts(&own["container_name"]));
        aliases.retain(|alias| alias != name);
        add_aliases(&mut document["services"][name]["networks"], &aliases);
    }
    Ok(())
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

pub(super) fn set_security_options(path: &str, options: &Value, spec: &mut ServiceSpec) -> Result<(), StackError> {
    let mut privileges = Value::Null;
    for option in texts(options) {
        match option.replacen(':', "=", 1).as_str() {
            "no-new-privileges" | "no-new-privileges=true" => privileges["NoNewPrivileges"] = true.into(),
            "seccomp=unconfined" => privileges["Seccomp"]["Mode"] = "unconfined".into(),
            "apparmor=unconfined" => privileges["AppArmor"]["Mode"] = "disabled".into(),
            "no-new-privileges=false" | "label=disable" => {}
            _ => {
                return Err(StackError::at(
                    format!("{path}.security_opt"),
                    format!("a service cannot have {option:?}: {STANDALONE}"),
                ));
            }
        }
    }
    if !privileges.is_null() {
        spec.task_template.container_spec.get_or_insert_default().privileges = Some(decode_at(path, privileges)?);
    }
    Ok(())
}
