//! Validates a release as a whole, on a copy of the store, and then stores it as a revision.
//!
//! A revision has one *entry* for each service that it changes. A *hook* is a `pre_start` step. A new release
//! supersedes the stack's unfinished revision, and inherits the entries that are still *open* (see [`is_open`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::codec;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    CANARY, ControlError, ControlErrorKind, ControlReply, EntryStage, ErrorCode, PRE_START, Release, ReleaseTarget,
    RevisionEntry, RevisionOrigin, RevisionState, RevisionView, Service, ServiceSpec, StackRevision, Timestamp,
    UpdateState,
};

use super::apply::{self, Direction};
use super::canary::UpdateKind;
use super::internal_networks::egress_warning;
use super::judged_routes;
use super::probed_sites::ProbeReports;
use super::replaced_volumes::replaced_volumes;
use super::second_writers::{self, RestoredSpecs, second_writer};
use super::services::{create_service, update_service};
use super::side_effects::side_effect_warnings;
use super::target::{self, Target, WrittenObjects};
use super::{advance, direct, history, homes, one_off, route_guards, view};
use crate::admission::check_all_certificates;
use crate::alerts::end_release_failures;
use crate::labels::routes::effective_routes;
use crate::limits::REVISION_BYTES;
use crate::predicates::baseline;
use crate::random::Random;
use crate::rotation::{canary_warning, returning_secrets};
use crate::store::{PendingState, Tables};
use crate::versions::can_store;
use crate::volumes::reports::ReportedVolumes;

/// Validates a release, stores it and takes its first steps. A repeated request gets the stored revision.
pub(crate) fn release(
    pending: &mut PendingState,
    random: &mut Random,
    reports: &ReportedVolumes,
    probes: ProbeReports<'_>,
    release: &Release,
) -> Result<ControlReply, ControlError> {
    if let Some(known) = pending.tables().revision(release.id) {
        return Ok(ControlReply::Revisions(vec![view::of(pending.tables(), known)]));
    }
    dry_run(pending.fork(), random.clone(), reports, release)?;
    let mut admitted = store(pending, random, release)?;
    homes::settle(pending, random, reports, release, &mut admitted)?;
    let exempt_sites = judged_routes::choose(pending, probes, release.id);
    admitted.warnings.extend(exempt_sites);
    for (entry, _) in &admitted.entries {
        admitted.warnings.extend(create_held(pending, random, entry));
    }
    advance::advance_release(pending, random, probes, admitted.revision.id);
    Ok(ControlReply::Revisions(vec![admitted]))
}

/// Validates a release without storing anything, and returns the revision that it would become.
pub(crate) fn check(
    tables: &Tables,
    reports: &ReportedVolumes,
    now: Timestamp,
    release: &Release,
) -> Result<ControlReply, ControlError> {
    let copy = PendingState::new(tables.clone(), tables.index() + 1, now);
    let view = dry_run(copy, Random::new(Default::default()), reports, release)?;
    Ok(ControlReply::Revisions(vec![view]))
}

/// Returns the store with the release's networks, secrets and configs, and the resolved spec of each service and step.
pub(crate) fn preview_release(tables: &Tables, release: &Release) -> Result<(Tables, Vec<ServiceSpec>), ControlError> {
    let mut copy = PendingState::new(tables.clone(), tables.index() + 1, Timestamp::default());
    let target = target::resolve(&mut copy, &mut Random::new(Default::default()), release)?;
    let mut specs = Vec::new();
    for spec in target.services.into_values().flatten() {
        let hooks = target.hooks.get(&spec.name).into_iter().flatten();
        specs.extend(hooks.map(|hook| one_off::job_spec(&spec, spec.name.clone(), hook)));
        specs.push(spec);
    }
    Ok((copy.tables().clone(), specs))
}

/// Validates the release by applying all of it at once to a copy of the store. Returns the revision that it would
/// become.
fn dry_run(
    mut copy: PendingState,
    mut random: Random,
    reports: &ReportedVolumes,
    release: &Release,
) -> Result<RevisionView, ControlError> {
    if release.policy.is_compose && release.policy.is_atomic {
        let text = "a release with the option Compose is never reverted: remove Atomic or Compose";
        return Err(ControlError::new(ControlErrorKind::Invalid, text));
    }
    let before = copy.tables().clone();
    let mut admitted = store(&mut copy, &mut random, release)?;
    homes::settle(&mut copy, &mut random, reports, release, &mut admitted)?;
    let in_service = |name: &str, error: ControlError| ControlError {
        message: format!("service {name}: {}", error.message),
        ..error
    };
    for (entry, _) in admitted.entries.iter().filter(|(entry, _)| entry.after.is_none()) {
        apply::remove(&mut copy, &entry.name);
    }
    let mut changed = Vec::new();
    for (entry, _) in &admitted.entries {
        if let Some(spec) = entry.after.as_deref() {
            changed.push((entry, spec));
        }
    }
    for &(entry, spec) in &changed {
        apply::write(
            &mut copy,
            &mut random,
            entry.revision,
            spec,
            Direction::of(&admitted.revision),
        )
        .map_err(|error| in_service(&entry.name, error))?;
    }
    // These checks look at other services, so they run once all specs have been written.
    for (entry, spec) in changed {
        direct::check_labels(copy.tables(), entry.before.as_deref(), spec, &effective_routes(spec))
            .map_err(|error| in_service(&entry.name, error))?;
        if release.policy.is_atomic || release.policy.is_compose {
            check_dependencies_exist(copy.tables(), &entry.name, spec)?;
        }
        for hook in &entry.hooks {
            one_off::run_hook(&mut copy, &mut random, spec, hook)
                .map_err(|error| in_service(&format!("{}: pre_start", entry.name), error))?;
        }
    }
    if admitted.revision.origin == RevisionOrigin::Deploy {
        check_all_certificates(&before, copy.tables(), copy.now())?;
    }
    // Entries that cannot be encoded are refused as too large.
    let bytes = codec::encode(&admitted.entries).map_or(usize::MAX, |encoded| encoded.len());
    if bytes > REVISION_BYTES {
        let text = format!(
            "the release is too large: its changes take {bytes} bytes, and the limit is {REVISION_BYTES}; split the stack"
        );
        return Err(ControlError::new(ControlErrorKind::Invalid, text).with_code(ErrorCode::TooLarge));
    }
    Ok(admitted)
}

fn check_dependencies_exist(tables: &Tables, service: &str, spec: &ServiceSpec) -> Result<(), ControlError> {
    let mut needed = spec.dependencies().unwrap_or_default().into_iter();
    let Some((missing, _)) = needed.find(|(name, _)| tables.service_named(name).is_none()) else {
        return Ok(());
    };
    let text = format!("service {service} depends on {missing}, which does not exist: correct the name");
    Err(ControlError::new(ControlErrorKind::Invalid, text))
}

/// Stores the revision, unless it changes nothing or is the one in progress.
fn store(pending: &mut PendingState, random: &mut Random, release: &Release) -> Result<RevisionView, ControlError> {
    let target = target::resolve(pending, random, release)?;
    let active = pending.tables().active_revision(&release.stack).cloned();
    let unfinished = active
        .as_deref()
        .filter(|active| active.state != RevisionState::Reverting);
    let entries = plan_entries(pending, random, release, &target, unfinished)?;
    let mut revision = StackRevision {
        origin: target.origin,
        policy: release.policy,
        state: RevisionState::Applying,
        ..history::next_revision(pending, release.id, &release.stack)
    };
    // Only the first atomic release of a stack keeps its services after a failure.
    revision.policy.keeps_failed &=
        release.policy.is_atomic && is_first_release(pending.tables(), &release.stack, &entries);
    if let Some(active) = unfinished
        && active.policy == revision.policy
        && repeats_revision(pending.tables(), active, &entries)
    {
        return Ok(reply(pending.tables(), active, target.written));
    }
    if let Some(active) = &active {
        history::supersede(pending, active, &entries);
    }
    if entries.is_empty() {
        // Nothing changes, so no revision is stored, and the reply has the number of the stack's latest revision.
        revision.state = RevisionState::Succeeded;
        revision.number -= 1;
        let last = pending.tables().stack_revisions(&release.stack).pop();
        if last.is_some_and(|last| matches!(last.state, RevisionState::Reverted | RevisionState::Succeeded)) {
            end_release_failures(pending, &release.stack);
        }
    } else {
        for entry in entries {
            pending.put(entry);
        }
        pending.put(revision.clone());
        history::trim(pending, &release.stack);
    }
    Ok(reply(pending.tables(), &revision, target.written))
}

/// Returns whether none of the entries has a working spec to return to: each creates its service, or follows a first
/// release that did not succeed.
fn is_first_release(tables: &Tables, stack: &str, entries: &[RevisionEntry]) -> bool {
    let revisions = tables.stack_revisions(stack);
    let unsuccessful = revisions
        .iter()
        .rev()
        .take_while(|revision| revision.state != RevisionState::Succeeded);
    let failed_first_releases: Vec<_> = unsuccessful.filter(|revision| revision.policy.keeps_failed).collect();
    entries.iter().all(|entry| {
        entry.before.is_none()
            || failed_first_releases
                .iter()
                .any(|revision| tables.entry_named(revision.id, &entry.name).is_some())
    })
}

/// Builds the reply for a revision. It warns of the rotated secrets that the revision, its canaries or its revert would
/// bring back, and of the other harm that a rollback may do.
fn reply(tables: &Tables, revision: &StackRevision, written: WrittenObjects) -> RevisionView {
    let WrittenObjects { actions, mut warnings } = written;
    let view = view::of(tables, revision);
    let entries = || view.entries.iter().map(|(entry, _)| entry);
    let changes = || entries().filter_map(|entry| Some((entry.before.as_deref(), entry.after.as_deref()?)));
    if revision.origin == RevisionOrigin::Deploy {
        warnings.extend(changes().filter_map(|(before, after)| canary_warning(tables, before?, after)));
        for (before, after) in changes() {
            let replaced = before.iter().flat_map(|before| replaced_volumes(before, after));
            warnings.extend(replaced.map(|change| format!("WARNING: {change}")));
            warnings.extend(egress_warning(tables, after));
        }
        warnings.extend(route_guards::lost_host_warnings(tables, &changes().collect::<Vec<_>>()));
        for removed in entries().filter(|entry| entry.after.is_none()) {
            let spec = removed.before.as_deref();
            warnings.extend(spec.and_then(|spec| route_guards::lost_sign_in_warning(tables, spec)));
        }
        if revision.policy.is_atomic
            && !revision.policy.keeps_secrets
            && let Some(secrets) = advance::reverted_secrets(tables, entries())
        {
            warnings.push(format!(
                "If this release fails, its revert restores {secrets}; --keep-secrets prevents that."
            ));
        }
    } else if let RevisionOrigin::Rollback(number) = revision.origin {
        warnings.extend(harm_of_rollback(tables, &view));
        if !revision.policy.keeps_secrets
            && let Some(secrets) = returning_secrets(tables, changes())
        {
            warnings.push(format!(
                "WARNING: this rollback restores {secrets}; to keep the newer secrets, even afterwards, run \
                 `shoal stack rollback --keep-secrets {} {number}`",
                revision.stack
            ));
        }
    }
    RevisionView {
        actions,
        warnings,
        ..view
    }
}

/// Warns of a rollback's side effects, the guards that it undoes and the second writers that it adds.
fn harm_of_rollback(tables: &Tables, view: &RevisionView) -> Vec<String> {
    let entries = || view.entries.iter().map(|(entry, _)| entry);
    let restored: RestoredSpecs = entries()
        .map(|entry| (entry.name.clone(), entry.after.clone()))
        .collect();
    let mut warnings = Vec::new();
    let mut writers = BTreeSet::new();
    for entry in entries() {
        let current = entry.before.as_deref();
        let earlier = entry.after.as_deref();
        if let Some(earlier) = earlier {
            writers.extend(second_writer(tables, current, earlier, &restored));
        }
        warnings.extend(side_effect_warnings(tables, current, earlier));
        if let Some(current) = current {
            warnings.extend(route_guards::guard_warnings(current, earlier));
        }
    }
    warnings.extend(writers.iter().map(|clause| second_writers::warning(clause)));
    warnings
}

/// Returns whether the entry is unfinished, so that a newer revision has to take it over. An applied entry is still
/// open if its release is atomic or has a canary, because it may yet be reverted.
fn is_open(tables: &Tables, revision: &StackRevision, entry: &RevisionEntry) -> bool {
    let has_canary = |entry: &Arc<RevisionEntry>| {
        tables
            .service_named(&entry.name)
            .is_some_and(|service| service.canary.is_some())
    };
    revision.policy.is_atomic || !entry.is_applied() || tables.entries_of(revision.id).iter().any(has_canary)
}

/// Returns the revision's entry for a service, if it [`is_open`].
fn open_entry(tables: &Tables, revision: &StackRevision, service: &str) -> Option<Arc<RevisionEntry>> {
    let entry = tables.entry_named(revision.id, service)?;
    is_open(tables, revision, entry).then(|| Arc::clone(entry))
}

/// Returns whether the entries are exactly those that the active revision has yet to finish.
fn repeats_revision(tables: &Tables, active: &StackRevision, entries: &[RevisionEntry]) -> bool {
    let is_known = |entry: &RevisionEntry| {
        tables
            .entry_named(active.id, &entry.name)
            .is_some_and(|known| known.after == entry.after && known.stage == entry.stage)
    };
    if !entries.iter().all(is_known) {
        return false;
    }
    let active_entries = tables.entries_of(active.id);
    let open_count = active_entries
        .iter()
        .filter(|known| is_open(tables, active, known))
        .count();
    open_count == entries.len()
}

/// Returns the spec to which a revert would return the service, if a release gives it the spec `after`. If that
/// starts a canary, this is the spec to which the canary itself would roll back.
fn spec_to_revert_to<'a>(service: &'a Service, after: Option<&ServiceSpec>) -> &'a ServiceSpec {
    if after == Some(&service.spec) {
        return &service.spec;
    }
    let asks_for_canary = after.is_some_and(|after| after.labels.contains_key(CANARY));
    let (spec, _version) = if asks_for_canary {
        baseline(service)
    } else {
        service.stable_spec()
    };
    spec
}

/// Returns an entry for each service that the release changes, or takes over from the unfinished revision.
fn plan_entries(
    pending: &mut PendingState,
    random: &mut Random,
    release: &Release,
    target: &Target,
    unfinished: Option<&StackRevision>,
) -> Result<Vec<RevisionEntry>, ControlError> {
    let mut entries = Vec::new();
    for (name, after) in &target.services {
        let service = pending.tables().service_named(name).cloned();
        let inherited = unfinished.and_then(|active| open_entry(pending.tables(), active, name));
        let current = service.as_ref().map(|service| &service.spec);
        let stable = service
            .as_deref()
            .map(|service| spec_to_revert_to(service, after.as_ref()));
        // A revert goes back past the superseded release, to the spec from which that one started.
        let before = inherited.as_ref().map_or(stable, |entry| entry.before.as_deref());
        let status = service.as_ref().and_then(|service| service.update_status.as_ref());
        let is_paused = status.is_some_and(|status| status.state == UpdateState::Paused);
        let is_unchanged = before == after.as_ref() && current == before;
        // The release in progress may itself be waiting for an unchanged service.
        let is_awaited =
            target.awaited.contains(name) || inherited.as_ref().is_some_and(|entry| entry.before == entry.after);
        if is_unchanged && !is_paused && !is_awaited {
            // The service needs no entry. Writing its unchanged spec acknowledges a completed rollback, as a request
            // for the service alone does.
            if let (Some(service), Some(spec)) = (&service, after) {
                update_service(
                    pending,
                    random,
                    service.id,
                    service.meta.version,
                    spec.clone(),
                    UpdateKind::Forward,
                )?;
            }
            continue;
        }
        let mut entry = history::new_entry(pending, random, release.id, before, after.as_ref());
        // Set the name here, because `new_entry` takes it from a spec. Both specs are absent if the entry removes a
        // service that a superseded release has created.
        entry.name.clone_from(name);
        if let ReleaseTarget::Specs(specs) = &release.target {
            // An older manager cannot store the flag. It treats the first exit of every service as a failure.
            entry.fails_fast = specs.fail_fast.contains(name) && can_store(pending.tables(), FormatVersion::V13);
        }
        let skips_hooks = before
            .zip(after.as_ref())
            .is_some_and(|(before, after)| !needs_hooks(before, after));
        if let Some(inherited) = inherited
            && inherited.after == entry.after
            && inherited.stage != EntryStage::Blocked
        {
            // The superseded release wanted the same spec, so continue where it stopped.
            entry.stage = inherited.stage;
            entry.hooks.clone_from(&inherited.hooks);
        } else if !skips_hooks {
            entry.hooks = target.hooks.get(name).cloned().unwrap_or_default();
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Returns whether a change runs the `pre_start` steps. Scaling, and changes of other labels or of ports, do not.
fn needs_hooks(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    before.task != after.task || before.labels.get(PRE_START) != after.labels.get(PRE_START)
}

/// Creates a new service without tasks, so that its name resolves from the start. Returns the warnings. If it needs
/// another service's port, it is created at its turn instead.
fn create_held(pending: &mut PendingState, random: &mut Random, entry: &RevisionEntry) -> Vec<String> {
    let Some(spec) = entry.after.as_deref() else {
        return Vec::new();
    };
    let Ok(ControlReply::ServiceCreated { service, warnings }) = create_service(pending, random, spec.clone()) else {
        return Vec::new();
    };
    pending.change(service, |service| service.is_held = true);
    warnings
}
