//! Writes the advice that undoes a release. It withholds a rollback that would let more visitors into a site, or start
//! two databases on one volume, and names the side effects of any other.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{SecretOrConfigKind, Service, ServiceSpec, StackRevision};
use shoal_syntax::label::ROUTE_BASIC_AUTH;

use super::task_fixes::is_safe_to_paste;
use crate::explain::remedies::{deploy_again, up_command};
use crate::limits::SIDE_EFFECTS_NAMED_MAX;
use crate::named_hosts::{hosts, is_unresolved};
use crate::releases::{RestoredSpecs, lost_access_guard, other_server, second_writer, side_effects};
use crate::routes::named_object;
use crate::store::Tables;

const KEEP_SECRETS: &str = "--keep-secrets ";

/// Says how to return the service to its previous spec. `change` completes "To undo", as in "the update".
pub(super) fn service_rollback(tables: &Tables, service: &Service, change: &str) -> String {
    let mut flag = "";
    let mut effects = Vec::new();
    if let Some(previous) = service.previous_spec.as_deref() {
        let warning = guard_warning(service, Some(previous))
            .or_else(|| writers_warning(tables, Some(&service.spec), previous, &RestoredSpecs::new()))
            .or_else(|| removed_server_warning(tables, &service.spec, previous));
        if let Some(warning) = warning {
            return format!("{warning} {}", without_rollback(tables, &service.spec, Some(previous)));
        }
        if restores_users(tables, service, previous) || has_kept_secrets(tables, service) {
            flag = KEEP_SECRETS;
        }
        effects = side_effects(tables, Some(&service.spec), Some(previous));
    }
    format!(
        "{}To undo {change}, run `shoal service rollback {flag}{}`.",
        caution("the rollback", &effects),
        service.spec.name
    )
}

/// Says how to return the stack to `target`. `later` has the revisions after the suspected one. `failing` is the spec
/// of the service to repair, and `earlier` is the one with which it worked, if the suspected release has changed it.
pub(super) fn stack_rollback(
    tables: &Tables,
    target: &StackRevision,
    later: &[Arc<StackRevision>],
    failing: &ServiceSpec,
    earlier: Option<&ServiceSpec>,
) -> String {
    let revisions = tables.stack_revisions(&target.stack);
    let mut undone = revisions.iter().filter(|revision| revision.number > target.number);
    // The user has declared that the earlier secrets no longer work.
    let mut keeps_secrets = undone.any(|revision| revision.policy.keeps_secrets);
    let restored = restored_specs(tables, target);
    if let Some(warning) = lost_dependency_warning(failing, &restored) {
        return format!("{warning} {}", without_rollback(tables, failing, earlier));
    }
    let mut effects = Vec::new();
    let mut effects_on_others = Vec::new();
    for (name, spec) in &restored {
        let spec = spec.as_deref();
        let warning = match tables.service_named(name) {
            Some(service) => {
                keeps_secrets |= spec.is_some_and(|spec| restores_users(tables, service, spec));
                guard_warning(service, spec).or_else(|| writers_warning(tables, Some(&service.spec), spec?, &restored))
            }
            None => spec.and_then(|spec| writers_warning(tables, None, spec, &restored)),
        };
        if let Some(warning) = warning {
            return format!("{warning} {}", without_rollback(tables, failing, earlier));
        }
        let current = tables.service_named(name).map(|service| &service.spec);
        let found = side_effects(tables, current, spec);
        if *name != failing.name {
            effects_on_others.extend(found.iter().cloned());
        }
        effects.extend(found);
    }
    if !effects_on_others.is_empty()
        && let Some(fix) = earlier.and_then(|earlier| undo_one_service(tables, failing, earlier))
    {
        return format!("{}{fix}", caution("a rollback of the whole stack", &effects_on_others));
    }
    if keeps_secrets && restores_only_secrets(tables, &restored) {
        return format!(
            "A rollback would change nothing, because it must keep the new secrets. Correct them, and run `{} \
             --keep-secrets` in the project's directory.",
            up_command(failing)
        );
    }
    let flag = if keeps_secrets { KEEP_SECRETS } else { "" };
    let others = if later.is_empty() {
        ""
    } else {
        " and the stack's later ones"
    };
    format!(
        "{}To undo that release{others}, run `shoal stack rollback {flag}{} {}`.",
        caution("the rollback", &effects),
        target.stack,
        target.number
    )
}

/// Says how to return only the failing service to `earlier`, or at least to its image, if a command does that.
fn undo_one_service(tables: &Tables, failing: &ServiceSpec, earlier: &ServiceSpec) -> Option<String> {
    let service = tables.service_named(&failing.name)?;
    // The services that have moved to another database together must return together, unless that one is gone.
    if other_server(tables, failing, earlier).is_some() && removed_server_warning(tables, failing, earlier).is_none() {
        return None;
    }
    if service.previous_spec.as_deref() == Some(earlier) {
        let change = format!("only the change of {}", failing.name);
        return Some(service_rollback(tables, service, &change));
    }
    earlier_image(failing, earlier)?;
    Some(without_rollback(tables, failing, Some(earlier)))
}

/// Returns the [`caution`] before commands that give a service the spec `restored` without a rollback.
pub(super) fn caution_for_update(tables: &Tables, current: &ServiceSpec, restored: &ServiceSpec) -> String {
    caution("going back", &side_effects(tables, Some(current), Some(restored)))
}

/// Returns a sentence that names the side effects of `rollback`, and ends in a space. It is empty if there are none.
fn caution(rollback: &str, effects: &[String]) -> String {
    if effects.is_empty() {
        return String::new();
    }
    let named = &effects[..effects.len().min(SIDE_EFFECTS_NAMED_MAX)];
    let others = if named.len() < effects.len() {
        ", among other things"
    } else {
        ""
    };
    format!("Caution: {rollback} {}{others}. ", named.join("; it also "))
}

/// Returns a reminder to correct a secret or config that was rotated between the two specs. A rollback gives the service
/// the earlier version, but later releases look the name up and get the newer one.
pub(super) fn rotation_reminder(earlier: &ServiceSpec, current: &ServiceSpec) -> Option<String> {
    for old in &earlier.task.container.secrets_and_configs {
        for new in &current.task.container.secrets_and_configs {
            if old.kind == new.kind && old.name == new.name && old.id != new.id {
                return Some(format!(
                    "If the new content of {} {} is wrong, correct it too, because later releases use it.",
                    new.kind, new.name
                ));
            }
        }
    }
    None
}

/// Returns whether the restored tasks and labels differ from the present ones only in the versions of their secrets.
fn restores_only_secrets(tables: &Tables, restored: &RestoredSpecs) -> bool {
    restored.iter().all(|(name, earlier)| {
        let Some((service, earlier)) = tables.service_named(name).zip(earlier.as_deref()) else {
            return false;
        };
        let present = &service.spec;
        let mut task = earlier.task.clone();
        task.force_update = present.task.force_update;
        for old in &mut task.container.secrets_and_configs {
            let mut references = present.task.container.secrets_and_configs.iter();
            let new = references.find(|new| new.kind == old.kind && new.name == old.name);
            if let Some(new) = new.filter(|new| new.kind == SecretOrConfigKind::Secret) {
                old.id = new.id;
            }
        }
        task == present.task && earlier.labels == present.labels && earlier.mode == present.mode
    })
}

/// Returns whether the last release of the service has declared that the earlier secrets no longer work.
fn has_kept_secrets(tables: &Tables, service: &Service) -> bool {
    let revisions = tables.stack_revisions(service.spec.stack().unwrap_or_default());
    let has_entry = |revision: &&Arc<StackRevision>| tables.entry_named(revision.id, &service.spec.name).is_some();
    revisions
        .iter()
        .rfind(has_entry)
        .is_some_and(|revision| revision.policy.keeps_secrets)
}

/// Returns the specs that a rollback to `target` would restore.
fn restored_specs(tables: &Tables, target: &StackRevision) -> RestoredSpecs {
    let mut oldest = RestoredSpecs::new();
    let revisions = tables.stack_revisions(&target.stack);
    for revision in revisions.iter().filter(|revision| revision.number > target.number) {
        for entry in tables.entries_of(revision.id) {
            oldest.entry(entry.name.clone()).or_insert_with(|| entry.before.clone());
        }
    }
    oldest
}

/// Returns a warning if the service's return to `earlier`, or its removal, might let more visitors in.
pub(super) fn guard_warning(service: &Service, earlier: Option<&ServiceSpec>) -> Option<String> {
    let key = lost_access_guard(&service.spec, earlier)?;
    Some(format!(
        "Do not roll back: that would undo the label {key}, which protects the site of {}. Keep that label.",
        service.spec.name
    ))
}

/// Returns a warning if only the earlier spec needs a service that has been removed.
fn removed_server_warning(tables: &Tables, current: &ServiceSpec, earlier: &ServiceSpec) -> Option<String> {
    let missing = |spec: &ServiceSpec| {
        let mut names = BTreeSet::new();
        for (name, _) in spec.dependencies().unwrap_or_default() {
            if tables.service_named(&name).is_none() {
                names.insert(name);
            }
        }
        let unresolved = hosts(spec).into_iter().filter(|host| is_unresolved(tables, spec, host));
        names.extend(unresolved.map(str::to_owned));
        names
    };
    if missing(earlier).is_subset(&missing(current)) {
        return None;
    }
    Some(format!(
        "Do not roll back {} alone: its earlier settings name a service that no longer exists.",
        current.name
    ))
}

/// Returns a warning if the rollback would remove a service that the failing one still depends on afterwards.
fn lost_dependency_warning(failing: &ServiceSpec, restored: &RestoredSpecs) -> Option<String> {
    let spec = match restored.get(&failing.name) {
        Some(earlier) => earlier.as_deref()?,
        None => failing,
    };
    let mut dependencies = spec.dependencies().ok()?.into_iter();
    let (name, _) = dependencies.find(|(name, _)| restored.get(name).is_some_and(Option::is_none))?;
    Some(format!(
        "Do not roll back: that would remove {name}, on which {} depends.",
        failing.name
    ))
}

fn writers_warning(
    tables: &Tables,
    current: Option<&ServiceSpec>,
    earlier: &ServiceSpec,
    others: &RestoredSpecs,
) -> Option<String> {
    let clause = second_writer(tables, current, earlier, others)?;
    Some(format!("Do not roll back: {clause}."))
}

/// Returns whether `earlier` has an old version of a secret with a route's users, some of whom may have been removed.
fn restores_users(tables: &Tables, service: &Service, earlier: &ServiceSpec) -> bool {
    let kind = SecretOrConfigKind::Secret;
    let mut user_secrets = Vec::new();
    for (key, name) in &service.spec.labels {
        if key.starts_with(ROUTE_BASIC_AUTH) {
            user_secrets.extend(named_object(tables, &service.spec, kind, name.trim()).map(|secret| secret.id));
        }
    }
    earlier.task.container.secrets_and_configs.iter().any(|reference| {
        let newest = tables.secret_or_config_named(reference.kind, &reference.name);
        newest.is_some_and(|newest| newest.id != reference.id && user_secrets.contains(&newest.id))
    })
}

/// Says how to undo a release whose rollback would do harm.
fn without_rollback(tables: &Tables, current: &ServiceSpec, earlier: Option<&ServiceSpec>) -> String {
    let name = &current.name;
    let by_hand = if current.stack().is_some() {
        format!(
            "correct the release in the project's files, and {}",
            deploy_again(current)
        )
    } else {
        format!("correct the other changes of {name}")
    };
    let Some(image) = earlier.and_then(|earlier| earlier_image(current, earlier)) else {
        return format!("Instead, {by_hand}.");
    };
    let mut restored = current.clone();
    image.clone_into(&mut restored.task.container.image);
    let caution = caution_for_update(tables, current, &restored);
    if !caution.is_empty() {
        return format!("{caution}Instead, {by_hand}.");
    }
    format!(
        "To return to the earlier image, run `shoal service update --image '{image}' {name}`. If the failure stays, \
         {by_hand}."
    )
}

fn earlier_image<'a>(current: &ServiceSpec, earlier: &'a ServiceSpec) -> Option<&'a str> {
    let image = earlier.task.container.image.as_str();
    let has_changed = image != current.task.container.image;
    if has_changed && image.split('@').all(is_safe_to_paste) {
        Some(image)
    } else {
        None
    }
}
