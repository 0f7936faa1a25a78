//! What a rotated secret means for canaries and rollbacks.
//!
//! A spec names each secret by ID, so a return to an earlier spec also returns to its secrets, which may have leaked or
//! no longer work. Every such return says so, and can keep the current secrets instead.

use std::collections::BTreeSet;

use shoal_proto::model::{
    ControlError, ControlErrorKind, RevisionOrigin, Rollback, SecretOrConfigKind, SecretOrConfigRef, Service,
    ServiceSpec, Share,
};

use crate::predicates::baseline;
use crate::store::Tables;

fn secrets(spec: &ServiceSpec) -> impl Iterator<Item = &SecretOrConfigRef> {
    spec.task
        .container
        .secrets_and_configs
        .iter()
        .filter(|reference| reference.kind == SecretOrConfigKind::Secret)
}

/// Finds the secret that `spec` mounts at the same path. A rotation by hand changes the name, but not the path.
fn counterpart<'a>(spec: &'a ServiceSpec, reference: &SecretOrConfigRef) -> Option<&'a SecretOrConfigRef> {
    secrets(spec).find(|other| reference.kind == other.kind && other.path() == reference.path())
}

/// Returns the names of the secrets that `after` mounts in place of others.
pub(crate) fn rotated_secrets<'a>(before: &'a ServiceSpec, after: &'a ServiceSpec) -> impl Iterator<Item = &'a str> {
    secrets(after)
        .filter(|new| counterpart(before, new).is_some_and(|old| old.id != new.id))
        .map(|new| new.name.as_str())
}

/// Gives `spec` the secrets that `other` mounts at the same paths.
fn adopt_secrets(spec: &mut ServiceSpec, other: &ServiceSpec) {
    for reference in &mut spec.task.container.secrets_and_configs {
        if let Some(theirs) = counterpart(other, reference) {
            reference.id = theirs.id;
            reference.name.clone_from(&theirs.name);
        }
    }
}

/// Gives an earlier spec the current version of each of its secrets.
pub(crate) fn keep_secrets(tables: &Tables, current: Option<&ServiceSpec>, earlier: &mut ServiceSpec) {
    if let Some(current) = current {
        adopt_secrets(earlier, current);
    }
    for reference in &mut earlier.task.container.secrets_and_configs {
        if reference.kind == SecretOrConfigKind::Secret
            && let Some(newest) = tables.secret_or_config_named(reference.kind, &reference.name)
        {
            reference.id = newest.id;
        }
    }
}

/// Gives `spec` the secrets that the stack had before its last release, if that was the same rollback without
/// `--keep-secrets`. That rollback has made the old secrets the current ones, and repeating it with the flag corrects it.
pub(crate) fn undo_restored_secrets(tables: &Tables, stack: &str, rollback: RevisionOrigin, spec: &mut ServiceSpec) {
    let revisions = tables.stack_revisions(stack);
    let Some(last) = revisions
        .iter()
        .rfind(|revision| revision.origin != RevisionOrigin::Direct)
    else {
        return;
    };
    if last.origin != rollback || last.policy.keeps_secrets {
        return;
    }
    for entry in tables.entries_of(last.id) {
        let (Some(before), Some(after)) = (&entry.before, &entry.after) else {
            continue;
        };
        for reference in &mut spec.task.container.secrets_and_configs {
            if let Some(restored) = secrets(after).find(|restored| restored.id == reference.id)
                && let Some(replaced) = counterpart(before, restored)
                && tables.secret_or_config(replaced.id).is_some()
            {
                reference.id = replaced.id;
                reference.name.clone_from(&replaced.name);
            }
        }
    }
}

/// Describes the replaced secrets that come back if each service goes from its current spec to an earlier one. Each
/// change is a pair of those two specs. Returns `None` if no such secret comes back.
pub(crate) fn returning_secrets<'a>(
    tables: &Tables,
    changes: impl IntoIterator<Item = (Option<&'a ServiceSpec>, &'a ServiceSpec)>,
) -> Option<String> {
    let mut names = BTreeSet::new();
    for (current, earlier) in changes {
        for reference in secrets(earlier) {
            let Some(version) = tables.secret_or_config(reference.id) else {
                continue;
            };
            // The secret has been replaced if a newer one is mounted at its path, or has its name.
            let at_same_path = current.and_then(|spec| counterpart(spec, reference));
            let mounted = at_same_path.and_then(|other| tables.secret_or_config(other.id));
            let mut others = mounted
                .into_iter()
                .chain(tables.secret_or_config_named(reference.kind, &reference.name));
            if others.any(|other| other.id != version.id && other.meta.created_at >= version.meta.created_at) {
                names.insert(reference.name.as_str());
            }
        }
    }
    match Vec::from_iter(names).as_slice() {
        [] => None,
        [name] => Some(format!("the old secret {name}")),
        names => Some(format!("the old secrets {}", names.join(", "))),
    }
}

/// Adds the secrets that come back to the message of an automatic rollback. The note goes before the first semicolon,
/// because only that part of the message stays in the final status.
pub(crate) fn note_returning_secrets(tables: &Tables, from: &ServiceSpec, to: &ServiceSpec, message: &mut String) {
    if let Some(secrets) = returning_secrets(tables, [(Some(from), to)]) {
        message.insert_str(
            message.find(';').unwrap_or(message.len()),
            &format!(", which restores {secrets}"),
        );
    }
}

/// Refuses a rollback to a spec whose secret or config has been removed.
pub(crate) fn check_not_removed(tables: &Tables, earlier: &ServiceSpec) -> Result<(), ControlError> {
    let references = &earlier.task.container.secrets_and_configs;
    let Some(SecretOrConfigRef { kind, name, .. }) = references
        .iter()
        .find(|reference| tables.secret_or_config(reference.id).is_none())
    else {
        return Ok(());
    };
    let fix = match kind {
        SecretOrConfigKind::Secret => {
            "roll back with `shoal` and --keep-secrets, which needs a current secret of that name or target"
        }
        SecretOrConfigKind::Config => "deploy the earlier spec with a current config",
    };
    let text = format!(
        "{kind} not found: {name}: the version that service {} had was removed; {fix}",
        earlier.name
    );
    Err(ControlError::new(ControlErrorKind::Invalid, text))
}

/// Returns the spec that a rollback of one service leads to, or `None` if it has no previous spec.
pub(crate) fn rollback_spec(
    tables: &Tables,
    service: &Service,
    rollback: Rollback,
) -> Result<Option<ServiceSpec>, ControlError> {
    let Some(mut spec) = service.previous_spec.as_deref().cloned() else {
        return Ok(None);
    };
    if rollback == Rollback::KeepSecrets {
        keep_secrets(tables, Some(&service.spec), &mut spec);
    }
    check_not_removed(tables, &spec)?;
    Ok(Some(spec))
}

/// Returns whether an update skips its canary because it only rotates secrets. Beside a canary, the stable tasks would
/// keep secrets that may no longer work. A blue-green release (`Share::NONE`) is never skipped, because it is an
/// explicit request to try the new secrets first.
pub(crate) fn skips_canary(stable: &ServiceSpec, new: &ServiceSpec) -> bool {
    if !matches!(Share::from_labels(&new.labels), Ok(Some(share)) if share != Share::NONE) {
        return false;
    }
    let mut rotated = stable.clone();
    adopt_secrets(&mut rotated, new);
    stable.task != new.task && rotated.task == new.task && stable.endpoint == new.endpoint
}

/// Says what a rotation means for a service that has canaries.
pub(crate) fn canary_warning(tables: &Tables, stable: &ServiceSpec, new: &ServiceSpec) -> Option<String> {
    let has_canaries = matches!(Share::from_labels(&new.labels), Ok(Some(_)));
    if !has_canaries {
        return None;
    }
    let old_secrets = returning_secrets(tables, [(Some(new), stable)])?;
    let name = &new.name;
    let is_rotated = secrets(new).any(|secret| counterpart(stable, secret).is_some_and(|old| old.id != secret.id));
    if skips_canary(stable, new) {
        Some(format!(
            "Service {name} is updated without a canary, because only its secrets change."
        ))
    } else if is_rotated {
        Some(format!(
            "WARNING: the stable tasks of {name} keep {old_secrets} until the canary is promoted, and for good if it is rolled back; `shoal service promote {name}` ends the wait"
        ))
    } else {
        None
    }
}

/// Returns what a client must know about the secrets after its update or rollback has given a service `spec`.
#[must_use]
pub fn update_warning(tables: &Tables, before: &Service, spec: &ServiceSpec, rollback: Rollback) -> Option<String> {
    if rollback == Rollback::No {
        let (stable, _) = baseline(before);
        return canary_warning(tables, stable, spec);
    }
    let secrets = returning_secrets(tables, [(Some(&before.spec), spec)])?;
    Some(format!(
        "WARNING: this rollback restores {secrets}: undo that with `service update --secret-rm NAME --secret-add NAME`; `shoal service rollback --keep-secrets` avoids it"
    ))
}
