//! Rewrites the values of a project's services that Compose and `docker stack deploy` interpret differently.
//!
//! The rest of this crate follows the rules for stacks, so each such value is replaced with one that has Compose's
//! meaning under those rules. This concerns commands that are written as one string, repeated mounts, empty values,
//! file modes and `volumes_from`.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::document::{elements, elements_at, services, take, texts};
use super::merge::{merge_projects, remove_repeats};
use super::variables::Expansion;
use super::words;
use crate::error::StackError;
use crate::limits::STACK_DEPTH_MAX;

/// What the rewriting has noticed.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) warnings: Vec<String>,
    /// The services that have neither `restart` nor `deploy`.
    pub(super) without_restart: BTreeSet<String>,
}

/// Rewrites a merged document. Each of its files has been checked, but it is not normalized yet.
pub(super) fn rewrite(document: &mut Value) -> Result<Findings, StackError> {
    let mut findings = Findings::default();
    let mut expansion = Expansion::default();
    let names: Vec<String> = services(document).map(|(name, _)| name.clone()).collect();
    for name in &names {
        inherit_volumes(
            &mut document["services"],
            name,
            0,
            &mut expansion,
            &mut findings.warnings,
        )?;
    }
    for (name, service) in services(document) {
        let path = format!("services.{name}");
        remove_repeats(service);
        split_commands(&path, service, &mut findings.warnings)?;
        // An empty list clears the image's entrypoint. The API takes one empty word for that.
        if service["entrypoint"].as_array().is_some_and(Vec::is_empty) {
            service["entrypoint"] = json!([""]);
        }
        if let Some(servers) = service.get_mut("dns") {
            *servers = texts(servers).into_iter().filter(|server| !server.is_empty()).collect();
        }
        make_modes_octal(service);
        warn_of_port_ranges(&path, service, &mut findings.warnings);
        if is_blank(&service["restart"]) && service["deploy"].is_null() {
            findings.without_restart.insert(name.clone());
        }
    }
    Ok(findings)
}

/// Returns whether a value is missing or empty, as after an unset variable.
fn is_blank(value: &Value) -> bool {
    texts(value).iter().all(String::is_empty)
}

/// Turns the commands of a service and of its hooks into lists.
fn split_commands(path: &str, service: &mut Value, warnings: &mut Vec<String>) -> Result<(), StackError> {
    split_command(path, service, "entrypoint", warnings)?;
    split_command(path, service, "command", warnings)?;
    for key in ["pre_start", "post_start", "pre_stop"] {
        for hook in elements_at(service, key) {
            split_command(&format!("{path}.{key}"), hook, "command", warnings)?;
        }
    }
    Ok(())
}

/// Splits `owner[key]` into words if it is a string. `owner` is a service or one of its hooks.
fn split_command(path: &str, owner: &mut Value, key: &str, warnings: &mut Vec<String>) -> Result<(), StackError> {
    let Some(text) = owner[key].as_str() else { return Ok(()) };
    let command = words::split(text).map_err(|reason| StackError::at(format!("{path}.{key}"), reason))?;
    if command.is_cut {
        warnings.push(format!(
            "{path}.{key} ends at its first unquoted ;, &, |, < or >, as in Compose: to run the rest, use sh -c '...'"
        ));
    }
    owner[key] = command.words.into();
    Ok(())
}

/// Gives a secret's or config's mode a leading zero if it is text. Compose reads text as octal even without one.
fn make_modes_octal(service: &mut Value) {
    for key in ["secrets", "configs"] {
        for reference in elements_at(service, key) {
            if let Some(Value::String(digits)) = reference.get_mut("mode")
                && !digits.starts_with('0')
            {
                digits.insert(0, '0');
            }
        }
    }
}

/// Warns of a range of published ports for one target, from which Compose would pick a single port.
fn warn_of_port_ranges(path: &str, service: &Value, warnings: &mut Vec<String>) {
    for port in elements(&service["ports"]).filter_map(Value::as_str) {
        if let Some((published, target)) = port.rsplit_once(':')
            && published.contains('-')
            && !target.contains('-')
        {
            warnings.push(format!(
                "{path}.ports: {port} publishes every port of the range, not only one"
            ));
        }
    }
}

/// Replaces the `volumes_from` of the service `name` with the mounts of the services that it lists, the *donors*. The
/// service also gets a dependency on each donor, so that the donor starts first and its image fills the volumes.
///
/// `depth` is the depth of the recursion through donors that have donors of their own.
fn inherit_volumes(
    services: &mut Value,
    name: &str,
    depth: usize,
    expansion: &mut Expansion,
    warnings: &mut Vec<String>,
) -> Result<(), StackError> {
    let path = format!("services.{name}.volumes_from");
    let entries = texts(&take(&mut services[name], "volumes_from"));
    // Each donor's mounts are merged beneath those that the service already has. Going backwards therefore gives
    // precedence to the service's own mounts, and then to those of later entries.
    for entry in entries.iter().rev() {
        let (donor, mode) = entry.split_once(':').unwrap_or((entry, "rw"));
        let refuse = |reason: &str| Err(StackError::at(&path, format!("{entry:?} {reason}")));
        if services.get(donor).is_none() || !matches!(mode, "ro" | "rw") {
            return refuse("is not SERVICE or SERVICE:ro for an active service: list the volumes under volumes");
        }
        if depth == STACK_DEPTH_MAX {
            return refuse("is nested too deeply: list the volumes under volumes");
        }
        inherit_volumes(services, donor, depth + 1, expansion, warnings)?;
        let mut mounts = services[donor]["volumes"].as_array().cloned().unwrap_or_default();
        mounts.retain(|mount| mount["type"] != "tmpfs");
        if mounts.is_empty() || mounts.iter().any(is_anonymous) {
            return refuse("would share anonymous volumes: give that service a named volume for each path");
        }
        if mode == "ro" {
            for mount in &mut mounts {
                make_read_only(mount);
            }
        }
        let inherited = json!({"volumes": mounts, "depends_on": {donor: null}});
        expansion.count_copy(&inherited)?;
        services[name] = merge_projects(inherited, services[name].take());
        warnings.push(format!(
            "{path} shares only the volumes that {donor} lists, and no other VOLUME of its image"
        ));
    }
    Ok(())
}

fn is_anonymous(mount: &Value) -> bool {
    match mount.as_str() {
        Some(short_syntax) => !short_syntax.contains(':'),
        None => is_blank(&mount["source"]),
    }
}

fn make_read_only(mount: &mut Value) {
    match mount {
        Value::String(short_syntax) => {
            let has_options = short_syntax.matches(':').count() > 1;
            short_syntax.push_str(if has_options { ",ro" } else { ":ro" });
        }
        Value::Object(fields) => {
            fields.insert("read_only".to_owned(), true.into());
        }
        _ => {}
    }
}
