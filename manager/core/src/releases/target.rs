//! Works out the spec that each service of a stack should have after a release. The release names its *target*: new
//! specs for a deploy, or an earlier revision for a rollback.
//!
//! A *revision* records one release, and has an *entry* for each service that it changes. A *template* is the temporary
//! service from which `shoal compose run` starts its task. Rollbacks ignore templates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    ControlError, ControlErrorKind, OneOff, Release, ReleaseTarget, RevisionEntry, RevisionOrigin, RevisionState,
    STACK_LABEL, ServiceSpec, StackRevision, StackSpecs,
};

use shoal_syntax::label::STOPPED;

use super::history::is_of_template;
use super::services::{preserve_list_order, resolve_network_names};
use super::{rerun, view};
use crate::allowances::confine_for_author;
use crate::objects::networks::create_network;
use crate::objects::secrets;
use crate::random::Random;
use crate::reconcile::scale::keep_replicas;
use crate::rotation::{check_not_removed, keep_secrets, undo_restored_secrets};
use crate::store::{PendingState, Tables};

/// What a release should make of its stack.
pub(super) struct Target {
    pub(super) origin: RevisionOrigin,
    /// `None` removes the service. Those that are not named stay as they are.
    pub(super) services: BTreeMap<String, Option<ServiceSpec>>,
    /// The `pre_start` steps, by service name.
    pub(super) hooks: BTreeMap<String, Vec<OneOff>>,
    pub(super) written: WrittenObjects,
    /// The services that the release waits for even if they are unchanged.
    pub(super) awaited: BTreeSet<String>,
}

/// What was done to networks, secrets and configs.
#[derive(Default)]
pub(super) struct WrittenObjects {
    pub(super) actions: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// Returns the release's target. Also writes its networks, secrets and configs, which affects no running task.
pub(super) fn resolve(
    pending: &mut PendingState,
    random: &mut Random,
    release: &Release,
) -> Result<Target, ControlError> {
    let stack = &release.stack;
    let mut target = match &release.target {
        ReleaseTarget::Specs(specs) => {
            let written = write_objects(pending, random, stack, specs)?;
            Target {
                written,
                ..of_specs(pending.tables(), stack, specs)?
            }
        }
        ReleaseTarget::Revision(number) => {
            let tables = pending.tables();
            let mut target = of_revision(tables, stack, *number)?;
            for spec in target.services.values_mut().flatten() {
                if release.policy.keeps_secrets {
                    let current_spec = tables.service_named(&spec.name).map(|service| &service.spec);
                    keep_secrets(tables, current_spec, spec);
                    undo_restored_secrets(tables, stack, target.origin, spec);
                }
                check_not_removed(tables, spec)?;
            }
            target
        }
    };
    adapt_to_stored(pending, stack, &mut target)?;
    if let ReleaseTarget::Specs(specs) = &release.target {
        target.awaited = rerun::set_counters(pending.tables(), pending.now(), release, specs, &mut target.services);
    }
    Ok(target)
}

/// Confines the specs to their author's rights, and gives them what they inherit from the stored services. Fails if a
/// name belongs to a one-off job, or to a service outside the stack.
fn adapt_to_stored(pending: &PendingState, stack: &str, target: &mut Target) -> Result<(), ControlError> {
    for (name, spec) in &mut target.services {
        if let Some(spec) = spec {
            confine_for_author(pending, spec);
        }
        let Some(current) = pending.tables().service_named(name) else {
            continue;
        };
        if current.spec.stack() != Some(stack) || current.spec.is_one_off() {
            let text = format!(
                "name conflicts with an existing object: service {name} already exists outside stack {stack}; rename or remove one of them"
            );
            return Err(ControlError::new(ControlErrorKind::Conflict, text));
        }
        if let Some(spec) = spec {
            spec.task.force_update = current.spec.task.force_update;
            keep_replicas(current, spec);
            preserve_list_order(&mut spec.task.container, &current.spec.task.container);
        }
    }
    Ok(())
}

/// Creates the stack's missing networks, and creates or updates its secrets and configs.
fn write_objects(
    pending: &mut PendingState,
    random: &mut Random,
    stack: &str,
    specs: &StackSpecs,
) -> Result<WrittenObjects, ControlError> {
    let mut actions = Vec::new();
    let mut warnings = Vec::new();
    for spec in &specs.networks {
        let owner = pending
            .tables()
            .resolve_network(&spec.name)
            .and_then(|network| network.spec.labels.get(STACK_LABEL));
        if owner.is_none_or(|owner| owner != stack) {
            create_network(pending, random, spec.clone())?;
            actions.push(format!("Creating network {}", spec.name));
        }
    }
    for (kind, spec) in &specs.secrets_and_configs {
        let stored = |pending: &PendingState| pending.tables().secret_or_config_named(*kind, &spec.name).cloned();
        let Some(known) = stored(pending) else {
            secrets::create_unguarded(pending, random, *kind, spec.clone())?;
            actions.push(format!("Creating {kind} {}", spec.name));
            continue;
        };
        secrets::update_unguarded(
            pending,
            random,
            *kind,
            &known.id.to_string(),
            known.meta.version,
            spec.clone(),
        )?;
        // New content is stored as a new object under the same name, so a different ID shows that it has changed.
        let has_new_content = stored(pending).is_some_and(|object| object.id != known.id);
        if has_new_content {
            actions.push(format!("Updating {kind} {}", spec.name));
        }
        if known.is_manual && has_new_content {
            warnings.push(format!(
                "WARNING: this release undoes a manual change of {kind} {}, and for routes it does so at once, even if \
                 it then fails; to keep the change, make it in the \
                 project's files",
                spec.name
            ));
        } else if known.is_manual {
            pending.change(known.id, |object| object.is_manual = false);
        }
    }
    Ok(WrittenObjects { actions, warnings })
}

/// Returns the target of a deploy: the given specs, with their references resolved to IDs.
fn of_specs(tables: &Tables, stack: &str, specs: &StackSpecs) -> Result<Target, ControlError> {
    let invalid = |text| ControlError::new(ControlErrorKind::Invalid, text);
    let mut services = BTreeMap::new();
    let mut hooks = BTreeMap::new();
    for (spec, steps) in &specs.services {
        let name = &spec.name;
        let mut spec = spec.clone();
        spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
        resolve_network_names(tables, &mut spec);
        for reference in &mut spec.task.container.secrets_and_configs {
            let Some(stored) = tables.secret_or_config_named(reference.kind, &reference.name) else {
                return Err(invalid(format!(
                    "service {name}: {} {} not found: create it first",
                    reference.kind, reference.name
                )));
            };
            reference.id = stored.id;
        }
        if services.insert(name.clone(), Some(spec)).is_some() {
            return Err(invalid(format!("service {name} is listed twice: remove one of them")));
        }
        hooks.insert(name.clone(), steps.clone());
    }
    if let Some(name) = specs.recreate.iter().find(|name| !services.contains_key(*name)) {
        return Err(invalid(format!(
            "service {name} is not in the release: add it, or remove it from Recreate"
        )));
    }
    if let Some(spared) = &specs.prune {
        for service in tables
            .stack_services(stack)
            .filter(|service| !spared.contains(&service.spec.name))
        {
            // A service that the release does not list gets no spec, which removes it.
            services.entry(service.spec.name.clone()).or_default();
        }
    }
    Ok(Target {
        origin: RevisionOrigin::Deploy,
        services,
        hooks,
        written: WrittenObjects::default(),
        awaited: BTreeSet::new(),
    })
}

/// Returns the target of a rollback to the revision with this number or, without one, to the last good revision before
/// the one that is in effect.
fn of_revision(tables: &Tables, stack: &str, number: Option<u64>) -> Result<Target, ControlError> {
    let refuse = |problem: String| {
        ControlError::new(
            ControlErrorKind::FailedPrecondition,
            format!("{problem}: see `shoal stack history {stack}`"),
        )
    };
    let revisions = tables.stack_revisions(stack);
    let chosen = match number {
        Some(number) => view::find(tables, stack, number)?,
        None => last_good_revision(tables, &revisions)
            .ok_or_else(|| refuse(format!("stack {stack} has no earlier revision to return to")))?,
    };
    if !is_fully_applied(tables, &chosen) {
        return Err(refuse(format!(
            "revision {} was never applied in full, so choose another",
            chosen.number
        )));
    }
    Ok(Target {
        origin: RevisionOrigin::Rollback(chosen.number),
        services: specs_at(tables, &revisions, &chosen),
        hooks: BTreeMap::new(),
        written: WrittenObjects::default(),
        awaited: BTreeSet::new(),
    })
}

/// Returns the newest revision before the current one that was applied in full, and neither failed nor was interrupted.
fn last_good_revision(tables: &Tables, revisions: &[Arc<StackRevision>]) -> Option<Arc<StackRevision>> {
    let newest_first = revisions
        .iter()
        .rev()
        .filter(|revision| !is_fully_reverted(tables, revision))
        .skip_while(|revision| only_runs_containers(tables, revision));
    // The first of these is the current revision.
    for revision in newest_first.skip(1) {
        let was_interrupted = revision.policy.is_atomic && revision.state == RevisionState::Superseded;
        if revision.failure.is_none() && !was_interrupted && is_fully_applied(tables, revision) {
            return Some(Arc::clone(revision));
        }
    }
    None
}

/// Returns whether the revision has only run, stopped or started containers of `shoal compose`. It has changed no
/// definition, so undoing it would leave the same release in place.
fn only_runs_containers(tables: &Tables, revision: &StackRevision) -> bool {
    let entries = tables.entries_of(revision.id);
    let is_of_compose = |spec: &ServiceSpec| spec.compose_container().is_some();
    let concerns_compose = entries
        .iter()
        .any(|entry| is_of_template(entry) || entry.specs().all(is_of_compose));
    concerns_compose
        && entries
            .iter()
            .all(|entry| is_of_template(entry) || keeps_definition(entry))
}

/// Returns whether the entry at most stops, starts or restarts its service.
fn keeps_definition(entry: &RevisionEntry) -> bool {
    let definition = |spec: &ServiceSpec| {
        let mut spec = spec.clone();
        spec.labels.remove(STOPPED);
        spec.task.force_update = 0;
        spec
    };
    entry.before.as_deref().map(definition) == entry.after.as_deref().map(definition)
}

fn is_fully_applied(tables: &Tables, revision: &StackRevision) -> bool {
    tables.entries_of(revision.id).iter().all(|entry| entry.is_applied())
}

/// Returns whether a revert has undone the revision, and has let no service keep its new spec.
fn is_fully_reverted(tables: &Tables, revision: &StackRevision) -> bool {
    matches!(revision.state, RevisionState::Reverting | RevisionState::Reverted)
        && !tables.entries_of(revision.id).iter().any(|entry| entry.is_kept)
}

/// Returns the specs as of the `chosen` revision, for the services that it or a later revision has changed. If it did
/// not change a service itself, the spec is the `before` of the next revision that did.
fn specs_at(
    tables: &Tables,
    revisions: &[Arc<StackRevision>],
    chosen: &StackRevision,
) -> BTreeMap<String, Option<ServiceSpec>> {
    let mut services = BTreeMap::new();
    for revision in revisions.iter().filter(|revision| revision.number >= chosen.number) {
        for entry in tables.entries_of(revision.id) {
            if is_of_template(&entry) {
                continue;
            }
            let spec = if revision.id == chosen.id {
                &entry.after
            } else {
                &entry.before
            };
            let spec = services
                .entry(entry.name.clone())
                .or_insert_with(|| spec.as_deref().cloned());
            // A later revision's `before` may have been stopped after the chosen revision, and the rollback must not
            // stop the service.
            if let Some(spec) = spec
                && revision.id != chosen.id
            {
                spec.labels.remove(STOPPED);
            }
        }
    }
    services
}
