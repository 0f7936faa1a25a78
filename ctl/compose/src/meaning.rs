//! Rewrites the values of a project's services that mean something else to Compose than in a stack.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::merge::{merge_projects, remove_repeats};
use super::project::{services, take, texts};
use super::variables::Expansion;
use super::words;
use crate::error::StackError;
use crate::limits::STACK_DEPTH_MAX;

#[derive(Default)]
pub(super) struct Findings {
    pub(super) warnings: Vec<String>,
    /// The services that have neither `restart` nor `deploy`.
    pub(super) without_restart: BTreeSet<String>,
}

/// The files of `document` are checked, but it is not normalized yet.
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
        split_command(&path, service, "entrypoint", &mut findings.warnings)?;
        split_command(&path, service, "command", &mut findings.warnings)?;
        for key in ["pre_start", "post_start", "pre_stop"] {
            for step in entries(service, key) {
                split_command(&format!("{path}.{key}"), step, "command", &mut findings.warnings)?;
            }
        }
        if service["entrypoint"].as_array().is_some_and(Vec::is_empty) {
            service["entrypoint"] = json!([""]);
        }
        if let Some(servers) = service.get_mut("dns") {
            *servers = texts(servers).into_iter().filter(|server| !server.is_empty()).collect();
        }
        for key in ["secrets", "configs"] {
            for mode in entries(service, key).filter_map(|reference| reference.get_mut("mode")) {
                // Text is octal, even without a leading zero.
                if let Some(digits) = mode.as_str().filter(|digits| !digits.starts_with('0')) {
                    *mode = format!("0{digits}").into();
                }
            }
        }
        for port in entries(service, "ports").filter_map(|port| port.as_str()) {
            if port
                .rsplit_once(':')
                .is_some_and(|(published, target)| published.contains('-') && !target.contains('-'))
            {
                findings.warnings.push(format!(
                    "{path}.ports: {port} publishes every port of the range, not only one"
                ));
            }
        }
        if texts(&service["restart"]).concat().is_empty() && service["deploy"].is_null() {
            findings.without_restart.insert(name.clone());
        }
    }
    Ok(findings)
}

fn entries<'a>(service: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    service.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten()
}

fn split_command(path: &str, owner: &mut Value, key: &str, warnings: &mut Vec<String>) -> Result<(), StackError> {
    let Some(text) = owner[key].as_str() else { return Ok(()) };
    let (words, is_cut) = words::split(text).map_err(|reason| StackError::at(format!("{path}.{key}"), reason))?;
    if is_cut {
        warnings.push(format!(
            "{path}.{key} ends at its first unquoted ;, &, |, < or >, as in Compose: to run the rest, use sh -c '...'"
        ));
    }
    owner[key] = words.into();
    Ok(())
}

/// Replaces `volumes_from` with the mounts of those services. They start first, so that their images fill the volumes.
fn inherit_volumes(
    services: &mut Value,
    name: &str,
    depth: usize,
    expansion: &mut Expansion,
    warnings: &mut Vec<String>,
) -> Result<(), StackError> {
    let path = format!("services.{name}.volumes_from");
    // The service's own mounts take precedence, and then those of a later entry.
    for entry in texts(&take(&mut services[name], "volumes_from")).iter().rev() {
        let (other, mode) = entry.split_once(':').unwrap_or((entry, "rw"));
        let refuse = |reason: &str| Err(StackError::at(&path, format!("{entry:?} {reason}")));
        if services.get(other).is_none() || !matches!(mode, "ro" | "rw") {
            return refuse("is not SERVICE or SERVICE:ro for an active service: list the volumes under volumes");
        }
        if depth == STACK_DEPTH_MAX {
            return refuse("is nested too deeply: list the volumes under volumes");
        }
        inherit_volumes(services, other, depth + 1, expansion, warnings)?;
        let mut mounts = services[other]["volumes"].as_array().cloned().unwrap_or_default();
        mounts.retain(|mount| mount["type"] != "tmpfs");
        if mounts.is_empty() || mounts.iter().any(is_anonymous) {
            return refuse("would share anonymous volumes: give that service a named volume for each path");
        }
        if mode == "ro" {
            mounts.iter_mut().for_each(make_read_only);
        }
        let inherited = json!({"volumes": mounts, "depends_on": {other: null}});
        expansion.count_copy(&inherited)?;
        services[name] = merge_projects(inherited, services[name].take());
        warnings.push(format!(
            "{path} shares only the volumes that {other} lists, and no other VOLUME of its image"
        ));
    }
    Ok(())
}

fn is_anonymous(mount: &Value) -> bool {
    mount.as_str().map_or_else(
        || texts(&mount["source"]).concat().is_empty(),
        |text| !text.contains(':'),
    )
}

fn make_read_only(mount: &mut Value) {
    match mount {
        Value::String(text) => text.push_str(if text.matches(':').count() > 1 { ",ro" } else { ":ro" }),
        Value::Object(fields) => drop(fields.insert("read_only".to_owned(), true.into())),
        _ => {}
    }
}
