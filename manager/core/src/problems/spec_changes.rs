//! Compares two specs of a service, and says what differs without quoting a value that may be a secret.

use std::collections::BTreeSet;

use shoal_proto::model::ServiceSpec;
use shoal_syntax::human::byte_size;
use shoal_syntax::label::{ROUTE, ROUTE_ALLOW, ROUTE_BASIC_AUTH, ROUTE_PROBE};

use crate::named_hosts::networks;
use crate::store::Tables;

/// Describes each kind of change that could make requests fail.
pub(super) fn risky_changes(tables: &Tables, before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    let mut parts = Vec::new();
    if has_other_tasks(before, after) {
        parts.push(changes(before, after));
    }
    let kept = networks(tables, after);
    for attachment in &before.task.networks {
        if let Some(network) = tables.resolve_network(&attachment.target)
            && !kept.contains(&network.id)
        {
            parts.push(format!("left network {}", network.spec.name));
        }
    }
    let labels = changed_route_labels(before, after);
    if !labels.is_empty() {
        parts.push(format!("changed route labels: {}", labels.join(", ")));
    }
    parts
}

/// Returns whether the change could make requests fail. A restart and scaling do not count.
pub(super) fn serves_differently(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    !changed_route_labels(before, after).is_empty() || has_other_tasks(before, after)
}

fn changed_route_labels<'a>(before: &'a ServiceSpec, after: &'a ServiceSpec) -> Vec<&'a str> {
    let mut keys = BTreeSet::new();
    for key in before.labels.keys().chain(after.labels.keys()) {
        // An allow list or a password refuses visitors with a 4xx status, which is no failure of the route.
        let is_harmless = [ROUTE_PROBE, ROUTE_ALLOW, ROUTE_BASIC_AUTH]
            .into_iter()
            .any(|harmless| key.starts_with(harmless));
        let is_for_visitors = key.starts_with(ROUTE) && !is_harmless;
        if is_for_visitors && before.labels.get(key) != after.labels.get(key) {
            keys.insert(key.as_str());
        }
    }
    keys.into_iter().collect()
}

/// A restart and a raised limit do not count, because they are repairs.
pub(super) fn has_other_tasks(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    let mut restarted = before.task.clone();
    restarted.force_update = after.task.force_update;
    let old = &mut restarted.resources.limits;
    let new = &after.task.resources.limits;
    for (limit, new_limit) in [
        (&mut old.nano_cpus, new.nano_cpus),
        (&mut old.memory_bytes, new.memory_bytes),
        (&mut old.pids, new.pids),
    ] {
        let is_unlimited = new_limit <= 0;
        if is_unlimited || (1..new_limit).contains(&*limit) {
            *limit = new_limit;
        }
    }
    restarted != after.task
}

/// Returns the spec's image without its digest.
pub(super) fn short_image(spec: &ServiceSpec) -> &str {
    spec.task.container.image.split('@').next().unwrap_or_default()
}

/// Lists what differs. Only images, limits and replicas are quoted, because anything else may hold a secret.
pub(super) fn changes(before: &ServiceSpec, after: &ServiceSpec) -> String {
    let mut differences = Vec::new();
    type Value = fn(&ServiceSpec) -> String;
    let shown_with_values: [(&str, Value); 5] = [
        ("image", |spec| short_image(spec).to_owned()),
        ("memory limit", memory_limit),
        ("CPU limit", cpu_limit),
        ("process limit", |spec| {
            limit(spec.task.resources.limits.pids, |count| count.to_string())
        }),
        ("replicas", |spec| spec.mode.replicas().unwrap_or_default().to_string()),
    ];
    for (name, value) in shown_with_values {
        if value(before) != value(after) {
            differences.push(format!("{name} from {} to {}", value(before), value(after)));
        }
    }
    let old = &before.task.container;
    let new = &after.task.container;
    let secrets = changed_secrets(before, after);
    let shown_by_name = [
        (
            "image digest",
            old.image != new.image && short_image(before) == short_image(after),
        ),
        ("command", old.command != new.command || old.args != new.args),
        ("environment", old.env != new.env),
        ("mounts", old.mounts != new.mounts),
        (secrets.as_str(), old.secrets_and_configs != new.secrets_and_configs),
        ("health check", old.health_check != new.health_check),
        ("placement", before.task.placement != after.task.placement),
        ("ports", before.endpoint != after.endpoint),
        ("user", old.user != new.user || old.groups != new.groups),
        ("working directory", old.dir != new.dir),
        ("read-only file system", old.read_only != new.read_only),
        (
            "capabilities",
            old.capability_add != new.capability_add || old.capability_drop != new.capability_drop,
        ),
        ("security options", old.privileges != new.privileges),
        ("networks", before.task.networks != after.task.networks),
        (
            "host names or DNS",
            old.hostname != new.hostname || old.hosts != new.hosts || old.dns != new.dns,
        ),
        (
            "ulimits or sysctls",
            old.ulimits != new.ulimits || old.sysctls != new.sysctls,
        ),
        (
            "reservations",
            before.task.resources.reservations != after.task.resources.reservations,
        ),
        ("restart policy", before.task.restart != after.task.restart),
        ("logging", before.task.log_driver != after.task.log_driver),
    ];
    for (name, differs) in shown_by_name {
        if differs {
            differences.push(name.to_owned());
        }
    }
    if !differences.is_empty() {
        format!("changed {}", differences.join(", "))
    } else if before.task.force_update == after.task.force_update {
        "changed other settings".to_owned()
    } else {
        "restarted".to_owned()
    }
}

/// Names the first secret or config that only the old spec has, and the first that only the new one has.
fn changed_secrets(before: &ServiceSpec, after: &ServiceSpec) -> String {
    let old = &before.task.container.secrets_and_configs;
    let new = &after.task.container.secrets_and_configs;
    let removed = old.iter().find(|reference| !new.contains(reference));
    let added = new.iter().find(|reference| !old.contains(reference));
    match (removed, added) {
        (Some(from), Some(to)) if from.name != to.name => format!("secret or config from {} to {}", from.name, to.name),
        (Some(only), _) | (None, Some(only)) => format!("secret or config {}", only.name),
        (None, None) => "secrets or configs".to_owned(),
    }
}

fn memory_limit(spec: &ServiceSpec) -> String {
    limit(spec.task.resources.limits.memory_bytes, byte_size)
}

fn cpu_limit(spec: &ServiceSpec) -> String {
    let in_cpus = |nano_cpus: i64| (nano_cpus as f64 / 1e9).to_string();
    limit(spec.task.resources.limits.nano_cpus, in_cpus)
}

/// Formats a resource limit, in which 0 means that there is none.
fn limit(value: i64, format: fn(i64) -> String) -> String {
    if value == 0 { "none".to_owned() } else { format(value) }
}
