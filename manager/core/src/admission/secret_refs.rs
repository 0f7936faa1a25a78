//! Validation of a service's references to secrets and configs.

use std::collections::BTreeMap;

use shoal_proto::model::{ContainerSpec, SecretOrConfigKind, SecretOrConfigRef, SecretOrConfigTarget};
use shoal_syntax::label::VERSION_OF;

use super::Problems;
use crate::limits::SECRETS_AND_CONFIGS_PER_TASK;
use crate::store::Tables;

pub(super) fn check_secret_and_config_refs(tables: &Tables, container: &ContainerSpec, problems: &mut Problems) {
    let references = &container.secrets_and_configs;
    for kind in [SecretOrConfigKind::Secret, SecretOrConfigKind::Config] {
        check_existence(tables, kind, references, problems);
    }
    problems.add_if(references.len() > SECRETS_AND_CONFIGS_PER_TASK, || {
        format!(
            "{} secrets and configs are referenced: a task can have at most {SECRETS_AND_CONFIGS_PER_TASK}",
            references.len()
        )
    });
    for reference in references {
        check_target(reference, problems);
    }
    check_target_conflicts(container, problems);
}

fn check_existence(
    tables: &Tables,
    kind: SecretOrConfigKind,
    references: &[SecretOrConfigRef],
    problems: &mut Problems,
) {
    let missing: Vec<String> = references
        .iter()
        .filter(|reference| reference.kind == kind && !exists(tables, reference))
        .map(|reference| format!("{} ({})", reference.name, reference.id))
        .collect();
    if let [first, ..] = missing.as_slice() {
        let kinds = if missing.len() == 1 {
            kind.to_string()
        } else {
            format!("{kind}s")
        };
        // The entry has the form `NAME (ID)`.
        let name = first.split(' ').next().unwrap_or_default();
        problems.add(format!(
            "{kinds} not found: {}; create it with `{kind} create {name}`, and refer to it by name and ID",
            missing.join(", ")
        ));
    }
}

/// Returns whether an object with the reference's ID, kind and name exists.
fn exists(tables: &Tables, reference: &SecretOrConfigRef) -> bool {
    let Some(object) = tables.secret_or_config(reference.id) else {
        return false;
    };
    // A reference to a superseded version uses the name that the version originally had.
    let has_name = object.spec.name == reference.name || object.spec.labels.get(VERSION_OF) == Some(&reference.name);
    object.kind == reference.kind && has_name
}

fn check_target(reference: &SecretOrConfigRef, problems: &mut Problems) {
    let kind = reference.kind;
    let name = &reference.name;
    let SecretOrConfigTarget::File(file) = &reference.target else {
        problems.add_if(kind == SecretOrConfigKind::Secret, || {
            format!("malformed secret reference '{name}': a secret needs a File target")
        });
        return;
    };
    let is_directory = matches!(file.name.rsplit('/').next(), Some("" | "." | ".."));
    problems.add_if(is_directory || file.name.contains('\0'), || {
        format!(
            "malformed {kind} reference '{name}': File.Name '{}' must be the path of a file",
            file.name.escape_debug()
        )
    });
}

/// Rejects secrets and configs whose target path collides with each other or with a mount.
fn check_target_conflicts(container: &ContainerSpec, problems: &mut Problems) {
    let mut taken: BTreeMap<String, &SecretOrConfigRef> = BTreeMap::new();
    for reference in &container.secrets_and_configs {
        let Some(path) = reference.path() else { continue };
        let kind = reference.kind;
        let name = &reference.name;
        if let Some(other) = taken.get(&path) {
            let kinds = if other.kind == kind {
                kind.to_string()
            } else {
                "secret and config".to_owned()
            };
            problems.add(format!(
                "{kinds} references '{}' and '{name}' have a conflicting target: '{path}'; give each a target of \
                 its own",
                other.name
            ));
        }
        let is_mount_target = container
            .mounts
            .iter()
            .any(|mount| normalize_path(&mount.target) == path);
        problems.add_if(is_mount_target, || {
            format!("{kind} reference '{name}' and a mount have a conflicting target: '{path}'; move one of them")
        });
        taken.insert(path, reference);
    }
}

/// Removes `.` and empty segments from a path.
fn normalize_path(path: &str) -> String {
    path.split('/')
        .filter(|segment| !segment.is_empty() && *segment != ".")
        .fold(String::new(), |path, segment| path + "/" + segment)
}
