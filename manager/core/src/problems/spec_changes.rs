//! Compares two specs of a service, and says what differs without quoting a value that may be a secret.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{ContainerSpec, Mount, SecretOrConfigRef, ServiceSpec, StackRevision};
use shoal_syntax::human::byte_size;
use shoal_syntax::label::{DEVICES, ROUTE, ROUTE_ALLOW, ROUTE_BASIC_AUTH, ROUTE_PROBE, SCHEDULE, SHM_SIZE};

use super::task_fixes::is_safe_to_paste;
use crate::limits::CHANGES_NAMED_MAX;
use crate::named_hosts::{has_only_internal_networks, networks};
use crate::releases::replaced_volumes::replaced_volumes;
use crate::store::Tables;

/// Parts of the names of options whose value may be a secret, even if it looks like another option.
const SECRET_OPTIONS: [&str; 6] = ["auth", "key", "pass", "pw", "secret", "token"];

/// Describes each kind of change that could make requests fail.
pub(super) fn risky_changes(tables: &Tables, before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    let mut parts = Vec::new();
    if has_other_tasks(before, after) {
        parts.push(changes(before, after));
    }
    parts.extend(replaced_volumes(before, after).into_iter().next());
    let kept = networks(tables, after);
    for attachment in &before.task.networks {
        if let Some(network) = tables.resolve_network(&attachment.target)
            && !kept.contains(&network.id)
        {
            parts.push(format!("left network {}", network.spec.name));
        }
    }
    if has_only_internal_networks(tables, after) && !has_only_internal_networks(tables, before) {
        parts.push("now has only internal networks".to_owned());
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

/// Returns whether the revision has changed the tasks of the service with this name.
pub(super) fn changes_tasks_of(tables: &Tables, revision: &StackRevision, name: &str) -> bool {
    let Some(entry) = tables.entry_named(revision.id, name) else {
        return false;
    };
    match (&entry.before, &entry.after) {
        (Some(before), Some(after)) => before.task != after.task,
        (None, _) | (_, None) => false,
    }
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

/// The platforms follow from the image.
fn has_other_placement(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    let mut placement = before.task.placement.clone();
    placement.platforms.clone_from(&after.task.placement.platforms);
    placement != after.task.placement
}

/// Returns the spec's image without its digest.
pub(super) fn short_image(spec: &ServiceSpec) -> &str {
    spec.task.container.image.split('@').next().unwrap_or_default()
}

/// Lists what differs. Only images, limits, replicas and constraints are quoted, because other values may be secrets.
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
    let command = changed_command(&command_line(old), &command_line(new));
    let environment = changed_environment(&old.env, &new.env);
    let secrets = changed_secrets(&old.secrets_and_configs, &new.secrets_and_configs);
    let mounts = changed_mounts(&old.mounts, &new.mounts);
    let placement = changed_placement(&before.task.placement.constraints, &after.task.placement.constraints);
    let shown_by_name = [
        (
            "image digest",
            old.image != new.image && short_image(before) == short_image(after),
        ),
        (command.as_str(), old.command != new.command || old.args != new.args),
        (environment.as_str(), old.env != new.env),
        (mounts.as_str(), old.mounts != new.mounts),
        (secrets.as_str(), old.secrets_and_configs != new.secrets_and_configs),
        ("health check", old.health_check != new.health_check),
        (placement.as_str(), has_other_placement(before, after)),
        ("ports", before.endpoint != after.endpoint),
        ("user", old.user != new.user),
        ("groups", old.groups != new.groups),
        ("shm_size", old.labels.get(SHM_SIZE) != new.labels.get(SHM_SIZE)),
        ("devices", old.labels.get(DEVICES) != new.labels.get(DEVICES)),
        ("working directory", old.dir != new.dir),
        ("read-only file system", old.read_only != new.read_only),
        (
            "capabilities",
            old.capability_add != new.capability_add || old.capability_drop != new.capability_drop,
        ),
        ("security options", old.privileges != new.privileges),
        ("networks", before.task.networks != after.task.networks),
        ("hostname", old.hostname != new.hostname),
        ("extra_hosts", old.hosts != new.hosts),
        ("DNS settings", old.dns != new.dns),
        ("ulimits", old.ulimits != new.ulimits),
        ("sysctls", old.sysctls != new.sysctls),
        (
            "reservations",
            before.task.resources.reservations != after.task.resources.reservations,
        ),
        ("restart policy", before.task.restart != after.task.restart),
        ("probe", before.labels.get(ROUTE_PROBE) != after.labels.get(ROUTE_PROBE)),
        ("schedule", before.labels.get(SCHEDULE) != after.labels.get(SCHEDULE)),
        ("logging", before.task.log_driver != after.task.log_driver),
    ];
    for (name, differs) in shown_by_name {
        if differs {
            differences.push(name.to_owned());
        }
    }
    let route_labels = |spec: &ServiceSpec| {
        let mut labels = spec.labels.clone();
        labels.retain(|key, _| key.starts_with(ROUTE));
        labels
    };
    if !differences.is_empty() {
        format!("changed {}", differences.join(", "))
    } else if before.task == after.task && route_labels(before) != route_labels(after) {
        "changed route labels".to_owned()
    } else if before.task.force_update == after.task.force_update {
        "changed other settings".to_owned()
    } else {
        "restarted".to_owned()
    }
}

fn command_line(container: &ContainerSpec) -> Vec<&str> {
    container
        .command
        .iter()
        .chain(&container.args)
        .map(String::as_str)
        .collect()
}

/// Names the first few options that differ.
fn changed_command(old_words: &[&str], new_words: &[&str]) -> String {
    let mut old = options(old_words);
    let mut new = options(new_words);
    for word in possible_secrets(old_words).chain(possible_secrets(new_words)) {
        old.remove(word);
        new.remove(word);
    }
    let mut parts = Vec::new();
    for (name, values) in &old {
        match new.get(name) {
            None => parts.push(format!("removed {name}")),
            Some(others) if others != values => parts.push(format!("set {name}")),
            Some(_) => {}
        }
    }
    for name in new.keys().filter(|name| !old.contains_key(*name)) {
        parts.push(format!("added {name}"));
    }
    with_details("command", parts)
}

/// Returns the long options and PostgreSQL's `-c` settings, with their values. A short option is left out, because it
/// may contain its value, as in `-pSECRET`.
fn options<'a>(words: &[&'a str]) -> BTreeMap<&'a str, Vec<&'a str>> {
    let is_usual = |byte: u8| byte.is_ascii_lowercase() || b"-_.".contains(&byte);
    let mut options: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (index, word) in words.iter().enumerate() {
        let next = words.get(index + 1).filter(|next| !next.starts_with('-'));
        let (name, value) = word.split_once('=').unwrap_or((word, next.unwrap_or(&"")));
        let is_long_option = name.starts_with("--") && name != "--";
        let is_setting = word.contains('=') && words[..index].last() == Some(&"-c");
        if (is_long_option || is_setting) && name.bytes().all(is_usual) {
            options.entry(name).or_default().push(value);
        }
    }
    options
}

/// Returns the words that follow an option which may take a secret, up to any `=`.
fn possible_secrets<'a>(words: &[&'a str]) -> impl Iterator<Item = &'a str> {
    let may_take_secret = |option: &str| match option.strip_prefix("--") {
        Some(name) => !name.contains('=') && SECRET_OPTIONS.iter().any(|part| name.to_lowercase().contains(part)),
        None => (option.starts_with('-') && option != "-c") || option.starts_with("pass"),
    };
    let pairs = words.windows(2).filter(move |pair| may_take_secret(pair[0]));
    pairs.filter_map(|pair| pair[1].split('=').next())
}

/// Names the first few variables that differ.
fn changed_environment(old: &[String], new: &[String]) -> String {
    let has_variable = |entries: &[String], name| entries.iter().any(|entry| variable_name(entry) == Some(name));
    let mut parts = Vec::new();
    for name in only_in(old, new).filter_map(|entry| variable_name(entry)) {
        let verb = if new.contains(&format!("{name}=")) {
            "emptied"
        } else if has_variable(new, name) {
            "set"
        } else {
            "removed"
        };
        parts.push(format!("{verb} {name}"));
    }
    for name in only_in(new, old).filter_map(|entry| variable_name(entry)) {
        if !has_variable(old, name) {
            parts.push(format!("added {name}"));
        }
    }
    with_details("environment", parts)
}

/// Returns the name of a variable if it looks like one. Anything else may be a piece of a misquoted secret.
pub(super) fn variable_name(entry: &str) -> Option<&str> {
    let (name, _) = entry.split_once('=')?;
    let is_usual = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
    (!name.is_empty() && name.bytes().all(is_usual)).then_some(name)
}

/// Says what has happened to the first few secrets and configs that differ.
fn changed_secrets(old: &[SecretOrConfigRef], new: &[SecretOrConfigRef]) -> String {
    let mut added: Vec<&SecretOrConfigRef> = only_in(new, old).collect();
    let mut parts = Vec::new();
    for from in only_in(old, new) {
        let is_successor =
            |to: &&SecretOrConfigRef| to.kind == from.kind && (to.name == from.name || to.target == from.target);
        let successor = added.iter().position(is_successor).map(|index| added.remove(index));
        let SecretOrConfigRef { kind, name, .. } = from;
        parts.push(match successor {
            None => format!("removed {kind} {name}"),
            Some(to) if to.name != *name => format!("replaced {kind} {name} with {}", to.name),
            Some(to) if to.path() != from.path() => format!("new path of {kind} {name}"),
            Some(to) if to.target != from.target => format!("new owner or mode of {kind} {name}"),
            Some(_) => format!("new content of {kind} {name}"),
        });
    }
    parts.extend(added.iter().map(|to| format!("added {} {}", to.kind, to.name)));
    with_details("secrets or configs", parts)
}

/// An edit of a project's file changes the source of its mount.
fn changed_mounts(old: &[Mount], new: &[Mount]) -> String {
    let changed = only_in(old, new).chain(only_in(new, old));
    let targets: BTreeSet<String> = changed.map(|mount| mount.target.clone()).collect();
    with_details("mounts", targets.into_iter().collect())
}

/// A constraint shows where the release has moved the tasks.
fn changed_placement(old: &[String], new: &[String]) -> String {
    let added = only_in(new, old).map(|constraint| ("added", constraint));
    let removed = only_in(old, new).map(|constraint| ("removed", constraint));
    let mut parts = Vec::new();
    for (verb, constraint) in added.chain(removed) {
        if is_safe_to_paste(&constraint.replace("!=", "=")) {
            parts.push(format!("{verb} {constraint}"));
        }
    }
    with_details("placement", parts)
}

fn only_in<'a, T: PartialEq>(items: &'a [T], others: &'a [T]) -> impl Iterator<Item = &'a T> {
    items.iter().filter(|item| !others.contains(item))
}

/// Puts the first few details in brackets after the name of a setting.
fn with_details(setting: &str, mut details: Vec<String>) -> String {
    if details.is_empty() {
        return setting.to_owned();
    }
    if details.len() > CHANGES_NAMED_MAX {
        let others = details.split_off(CHANGES_NAMED_MAX).len();
        details.push(format!("and {others} more"));
    }
    format!("{setting} [{}]", details.join(", "))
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

#[cfg(test)]
mod tests {
    use shoal_proto::model::{FileTarget, Id, SecretOrConfigId, SecretOrConfigKind, SecretOrConfigTarget};

    use super::*;

    #[test]
    fn variables_are_named_without_their_values() {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        for (old, new, expected) in [
            ("A=1 B=1 C=1", "B=2 C=1 D=1", "environment [removed A, set B, added D]"),
            ("KEY=1", "KEY=", "environment [emptied KEY]"),
            ("", "hunter2 aHVudGVyMg==", "environment"),
            (
                "",
                "A= B= C= D= E= F=",
                "environment [added A, added B, added C, added D, and 2 more]",
            ),
        ] {
            assert_eq!(changed_environment(&list(old), &list(new)), expected);
        }
    }

    #[test]
    fn options_are_named_without_their_values() {
        for (old, new, expected) in [
            (
                "redis --port 1 --save",
                "redis --port=2 --requirepass --hunter",
                "command [set --port, removed --save, added --requirepass]",
            ),
            (
                "postgres -c fsync=on",
                "postgres -c fsync=on -c work_mem=1",
                "command [added work_mem]",
            ),
            (
                "valkey --port 1",
                "valkey --requirepass secret --port 1",
                "command [added --requirepass]",
            ),
            (
                "app",
                "app -p --hunter --PWD --hunter-two password --hunter-three",
                "command",
            ),
            ("mysql", "mysql -phunter hunter=2 --Hunter2", "command"),
        ] {
            let words = |command: &'static str| Vec::from_iter(command.split(' '));
            assert_eq!(changed_command(&words(old), &words(new)), expected);
        }
    }

    #[test]
    fn a_move_is_named_by_its_constraints() {
        let old = ["node.hostname==a".to_owned(), "node.role==worker".to_owned()];
        let new = ["node.hostname!=a".to_owned(), "node.role==worker".to_owned()];
        assert_eq!(
            changed_placement(&old, &new),
            "placement [added node.hostname!=a, removed node.hostname==a]"
        );
        assert_eq!(changed_placement(&[], &["node.labels.a==`b`".to_owned()]), "placement");
    }

    fn secret(id: u128, name: &str, path: &str, mode: u32) -> SecretOrConfigRef {
        SecretOrConfigRef {
            kind: SecretOrConfigKind::Secret,
            id: SecretOrConfigId::from_random(id),
            name: name.to_owned(),
            target: SecretOrConfigTarget::File(FileTarget {
                name: path.to_owned(),
                uid: 0,
                gid: 0,
                mode,
            }),
        }
    }

    #[test]
    fn a_secret_is_compared_with_its_successor() {
        let old = [secret(1, "key", "key", 0o444)];
        for (new, expected) in [
            (secret(2, "key", "key", 0o444), "new content of secret key"),
            (secret(1, "key", "token", 0o444), "new path of secret key"),
            (secret(1, "key", "key", 0o400), "new owner or mode of secret key"),
            (secret(2, "key2", "key", 0o444), "replaced secret key with key2"),
            (secret(2, "tls", "tls", 0o444), "removed secret key, added secret tls"),
        ] {
            assert_eq!(
                changed_secrets(&old, &[new]),
                format!("secrets or configs [{expected}]")
            );
        }
    }
}
