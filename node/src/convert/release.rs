//! Converts stack revisions, and compares the specs in them field by field.
//!
//! A release deploys the services of a stack together. Its stored record is a revision, which has an entry with the old
//! and the new spec for each service that it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use shoal_api::types::{self, FieldChange, OneOffSpec, ReleaseOptions};
use shoal_manager::has_run_job;
use shoal_proto::model::{
    DEPENDS_ON, GivenParts, HomeView, OneOff, ReleasePolicy, RevisionEntry, RevisionOrigin, RevisionState,
    RevisionView, ServiceSpec,
};

use super::service::{Defaults, api_service_spec};
use super::validation::timestamp;
use crate::release_author::without_login;

#[must_use]
pub fn release_policy(options: &ReleaseOptions) -> ReleasePolicy {
    ReleasePolicy {
        is_atomic: options.atomic,
        keeps_secrets: options.keep_secrets,
        keeps_failed: options.keep_failed,
        is_compose: options.compose,
        // A Compose release succeeds as soon as its containers have started, so it is not monitored.
        monitor: if options.compose {
            Duration::ZERO
        } else {
            Duration::from_nanos(options.monitor)
        },
        timeout: (options.timeout > 0).then(|| Duration::from_nanos(options.timeout)),
    }
}

#[must_use]
pub fn one_off(spec: OneOffSpec) -> OneOff {
    let OneOffSpec {
        image,
        command,
        args,
        user,
        dir,
        env,
        privileged,
        tty,
        open_stdin,
        fresh_volumes,
    } = spec;
    OneOff {
        image,
        command,
        args,
        user,
        dir,
        env,
        privileged,
        tty,
        open_stdin,
        fresh_volumes,
    }
}

#[must_use]
pub fn api_revision(view: RevisionView, with_changes: bool) -> types::Revision {
    let RevisionView {
        revision,
        entries,
        networks,
        actions,
        warnings,
        homes,
    } = view;
    let is_rollback = matches!(revision.origin, RevisionOrigin::Rollback(_));
    let service = |(entry, status)| api_entry(entry, status, with_changes, &networks);
    types::Revision {
        stack: revision.stack,
        number: revision.number,
        author: without_login(&revision.author).to_owned(),
        created_at: timestamp(revision.meta.created_at),
        state_since: Some(timestamp(revision.since)),
        origin: match revision.origin {
            RevisionOrigin::Deploy => "deploy".to_owned(),
            RevisionOrigin::Rollback(number) => format!("rollback to {number}"),
            RevisionOrigin::Direct => "direct".to_owned(),
        },
        state: match revision.state {
            RevisionState::Applying => types::RevisionState::Applying,
            RevisionState::Monitoring => types::RevisionState::Monitoring,
            RevisionState::Reverting => types::RevisionState::Reverting,
            RevisionState::Succeeded => types::RevisionState::Succeeded,
            RevisionState::Reverted => types::RevisionState::Reverted,
            RevisionState::Failed => types::RevisionState::Failed,
            RevisionState::Superseded => types::RevisionState::Superseded,
            RevisionState::Recorded => types::RevisionState::Recorded,
        },
        failure: revision.failure.map(|failure| types::ReleaseFailure {
            service: failure.service,
            task_id: failure.task.map(|task| task.to_string()).unwrap_or_default(),
            reason: failure.reason,
        }),
        job_ran: !is_rollback && entries.iter().any(|(entry, _)| has_run_job(entry)),
        services: entries.into_iter().map(service).collect(),
        actions,
        warnings,
        homes: homes.into_iter().map(api_home).collect(),
    }
}

/// Converts one service's part of a revision. `networks` has the names of networks by ID.
fn api_entry(
    entry: RevisionEntry,
    status: String,
    with_changes: bool,
    networks: &BTreeMap<String, String>,
) -> types::RevisionService {
    let action = match (&entry.before, &entry.after) {
        (_, None) => "remove",
        (None, Some(_)) => "create",
        (Some(_), Some(_)) => "update",
    };
    let depends_on = entry.after.as_ref().and_then(|spec| spec.labels.get(DEPENDS_ON));
    types::RevisionService {
        action: action.to_owned(),
        applied: entry.is_applied(),
        kept: entry.is_kept,
        status,
        depends_on: depends_on.cloned().unwrap_or_default(),
        pre_start: entry.hooks.iter().map(|hook| hook.args.join(" ")).collect(),
        changes: match &entry.after {
            Some(after) if with_changes => changes(entry.before.as_deref(), after, networks),
            _ => Vec::new(),
        },
        name: entry.name,
    }
}

#[must_use]
pub fn api_home(view: HomeView) -> types::Home {
    let HomeView { home, is_node_removed } = view;
    types::Home {
        service: home.service,
        node_id: home.node.to_string(),
        hostname: home.hostname,
        node_removed: is_node_removed,
        paths: home.paths,
    }
}

/// Returns the fields that differ between two specs, with sensitive values hidden. For a new service, `before` is
/// `None`, and the result has the fields of `after` that differ from the defaults, without old values.
fn changes(before: Option<&ServiceSpec>, after: &ServiceSpec, networks: &BTreeMap<String, String>) -> Vec<FieldChange> {
    let old = fields(before.cloned().unwrap_or_default(), networks);
    let new = fields(after.clone(), networks);
    let mut names: BTreeSet<&String> = new.keys().collect();
    if before.is_some() {
        names.extend(old.keys());
    }
    let mut changes = Vec::new();
    for field in names {
        if old.get(field) == new.get(field) {
            continue;
        }
        let old_value = if before.is_some() { old.get(field) } else { None };
        changes.push(FieldChange {
            field: field.clone(),
            before: old_value.map(|value| hide_if_sensitive(field, value)),
            after: new.get(field).map(|value| hide_if_sensitive(field, value)),
        });
    }
    changes
}

fn hide_if_sensitive(field: &str, value: &str) -> String {
    // Environment variables and the options of log and volume drivers can hold tokens and passwords.
    let is_sensitive = field.starts_with("Env.") || field.contains(".Options.") || field == CREDENTIALS;
    if is_sensitive {
        "(hidden)".to_owned()
    } else {
        value.to_owned()
    }
}

/// Returns the names of the fields in which two specs differ.
pub(crate) fn changed_service_fields(before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    changes(Some(before), after, &BTreeMap::new())
        .into_iter()
        .map(|change| change.field)
        .collect()
}

/// Like [`changed_service_fields`], for any other spec.
pub(crate) fn changed_fields<T: serde::Serialize>(before: &T, after: &T) -> Vec<String> {
    let [old, new] = [before, after].map(|spec| {
        let mut fields = BTreeMap::new();
        flatten("", serde_json::to_value(spec).unwrap_or_default(), &mut fields);
        fields
    });
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    names
        .into_iter()
        .filter(|name| old.get(*name) != new.get(*name))
        .cloned()
        .collect()
}

const CREDENTIALS: &str = "RegistryAuth";

/// Returns the values of a spec as text, by the names that users see in a list of changes.
fn fields(mut spec: ServiceSpec, networks: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::new();
    // The name and the form in which the client sent the spec are not compared.
    spec.name.clear();
    spec.given_parts = GivenParts::default();
    let container = &mut spec.task.container;
    for variable in container.env.drain(..) {
        fields.insert(
            format!("Env.{}", variable.split('=').next().unwrap_or_default()),
            variable,
        );
    }
    for (key, value) in std::mem::take(&mut container.labels) {
        fields.insert(format!("ContainerLabels.{key}"), value);
    }
    if let Some(credentials) = container.pull_credentials.take() {
        fields.insert(CREDENTIALS.to_owned(), credentials.registry_auth.0);
    }
    for attachment in &mut spec.task.networks {
        if let Some(name) = networks.get(&attachment.target) {
            attachment.target.clone_from(name);
        }
    }
    flatten(
        "",
        serde_json::to_value(api_service_spec(spec, Defaults::Insert)).unwrap_or_default(),
        &mut fields,
    );
    // Leave out the labels that a stack deployment adds by itself.
    fields.retain(|name, _| !name.contains("Labels.com.docker.stack."));
    fields
}

/// Adds each leaf of `value` to `fields` under its dotted path, without the levels `TaskTemplate` and `ContainerSpec`.
/// `path` is the path of `value` itself, which is empty for a whole spec.
fn flatten(path: &str, value: Value, fields: &mut BTreeMap<String, String>) {
    let is_duration = ["Delay", "Monitor", "Window", "Period", "Interval", "Timeout"]
        .iter()
        .any(|end| path.ends_with(end));
    let text = match value {
        // An empty object under `Mode`, such as `Mode.Global`, selects the mode, so it counts as a value.
        Value::Object(members) if members.is_empty() && path.starts_with("Mode") => "{}".to_owned(),
        Value::Object(members) => {
            for (key, member) in members {
                let path = match (path, key.as_str()) {
                    ("", "TaskTemplate" | "ContainerSpec") => String::new(),
                    ("", _) => key,
                    _ => format!("{path}.{key}"),
                };
                flatten(&path, member, fields);
            }
            return;
        }
        Value::Array(elements) if elements.iter().all(Value::is_object) => {
            for (index, element) in elements.into_iter().enumerate() {
                flatten_element(path, index, element, fields);
            }
            return;
        }
        Value::Null => return,
        Value::Number(number) if is_duration => {
            format!("{:?}", Duration::from_nanos(number.as_u64().unwrap_or_default()))
        }
        Value::String(text) => text,
        other => other.to_string(),
    };
    fields.insert(path.to_owned(), text);
}

/// Flattens an object in a list, such as a mount. It is named by its target or its name, so that it keeps its name when
/// the list changes. The index stands in for a missing name, and is added to one that is taken.
fn flatten_element(list_path: &str, index: usize, mut element: Value, fields: &mut BTreeMap<String, String>) {
    let name_key = ["Target", "SecretName", "ConfigName"]
        .into_iter()
        .find(|key| element.get(key).is_some());
    let name = name_key.map(|key| element[key].take());
    let mut path = match name.as_ref().and_then(Value::as_str) {
        Some(name) => format!("{list_path}[{name}]"),
        None => format!("{list_path}[{index}]"),
    };
    // The map is sorted, so if any field starts with this path, the first one at or after the path does.
    let next_field = fields.range(path.clone()..).next();
    let is_taken = next_field.is_some_and(|(known, _)| known.starts_with(&path));
    if is_taken {
        path = format!("{path}[{index}]");
    }
    // An element without other fields still needs an entry, so that adding or removing it shows as a change.
    let count = fields.len();
    flatten(&path, element, fields);
    if fields.len() == count {
        fields.insert(path, "{}".to_owned());
    }
}
