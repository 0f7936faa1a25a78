//! Advances a release: changes each service once its dependencies are ready, and then monitors the services.
//!
//! A release is stored as a *revision*, with one *entry* for each service that it changes. If a service fails, an
//! *atomic* release is reverted. Any other release leaves its changes in place. A *Compose* release behaves like
//! `docker compose up --detach`: it is not atomic, and succeeds without monitoring once the containers have started.
//!
//! A revert writes every earlier spec in one log entry, so no leader ever finds half of one. It leaves out only the
//! services that [`newer_data`] finds.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    Condition, ControlError, EntryStage, ReleaseFailure, RevisionEntry, RevisionId, RevisionState, STACK_LABEL,
    StackRevision,
};

use super::apply::{self, Direction};
use super::history::{abandon, end_revert, set_state};
use super::probed_sites::{self, ProbeReports, Recovery};
use super::route_guards::{describe_reverted_guards, reverted_guards};
use super::{canary, newer_data, one_off, progress};
use crate::limits::{RELEASE_POLL, RELEASE_POLL_TASKS, RELEASE_STALLED_AFTER, REVERT_WAIT};
use crate::objects::secrets::reinstate;
use crate::predicates::last_logged_error;
use crate::random::Random;
use crate::reconcile::readiness::{Readiness, failure, last_failed_task, readiness};
use crate::rotation::{keep_secrets, returning_secrets};
use crate::store::{Change, PendingState, Tables};

/// Takes the steps that are possible now. Returns how long to wait before the next call.
pub(crate) fn advance_release(
    pending: &mut PendingState,
    random: &mut Random,
    reports: ProbeReports<'_>,
    id: RevisionId,
) -> Duration {
    let tables = pending.tables();
    let Some(revision) = tables.revision(id).cloned() else {
        return RELEASE_POLL;
    };
    let entries = tables.entries_of(id);
    let tasks = task_count(tables, &entries);
    let elapsed = pending.now().since(revision.since);
    let mut step = ReleaseStep {
        pending,
        random,
        reports,
        revision: &revision,
        entries: &entries,
        elapsed,
    };
    if revision.state == RevisionState::Reverting {
        step.watch_revert();
    } else if revision.policy.keeps_failed && revision.failure.is_some() {
        step.add_to_reason("a first release is not reverted, so its services stay");
        step.end_as_failed();
    } else if revision.policy.is_atomic && revision.failure.is_some() {
        step.revert();
    } else {
        step.apply_and_watch();
    }
    // Poll less often if the release has many tasks to examine, or has stalled.
    let base_periods = if elapsed > RELEASE_STALLED_AFTER { 10 } else { 1 };
    let periods = base_periods + tasks / RELEASE_POLL_TASKS;
    RELEASE_POLL.saturating_mul(u32::try_from(periods).unwrap_or(u32::MAX))
}

/// Returns the Compose release that a change may allow to advance. The client of such a release expects progress within
/// a fraction of a second, so the release is woken instead of waiting for its next poll.
pub(crate) fn release_to_wake(tables: &Tables, change: &Change) -> Option<RevisionId> {
    let revision = match change {
        Change::Task(difference) => {
            let task = difference.after.as_ref()?;
            let stack = task.service_labels.get(STACK_LABEL)?;
            tables.active_revision(stack)?
        }
        Change::Service(difference) => {
            let service = difference.after.as_ref()?;
            let stack = service.spec.stack()?;
            tables.active_revision(stack)?
        }
        Change::RevisionEntry(difference) => {
            let entry = difference.after.as_ref()?;
            tables.revision(entry.revision)?
        }
        _ => return None,
    };
    revision.policy.is_compose.then_some(revision.id)
}

/// Advances a release between two polls, unless it is so large that examining it after every change would be slow.
pub(crate) fn advance_woken_release(
    pending: &mut PendingState,
    random: &mut Random,
    reports: ProbeReports<'_>,
    id: RevisionId,
) {
    let tables = pending.tables();
    let is_active = tables.revision(id).is_some_and(|revision| revision.state.is_active());
    if is_active && task_count(tables, &tables.entries_of(id)) < RELEASE_POLL_TASKS {
        advance_release(pending, random, reports, id);
    }
}

fn task_count(tables: &Tables, entries: &[Arc<RevisionEntry>]) -> usize {
    let services = entries.iter().filter_map(|entry| tables.service_named(&entry.name));
    services.map(|service| tables.service_task_count(service.id)).sum()
}

/// Describes the replaced secrets in the specs that a revert returns to.
pub(super) fn reverted_secrets<'a>(
    tables: &Tables,
    entries: impl Iterator<Item = &'a RevisionEntry>,
) -> Option<String> {
    returning_secrets(
        tables,
        entries.filter_map(|entry| Some((entry.after.as_deref(), entry.before.as_deref()?))),
    )
}

/// One attempt to advance a revision. `revision` and `entries` are as they were stored when the attempt began.
struct ReleaseStep<'a> {
    pending: &'a mut PendingState,
    random: &'a mut Random,
    reports: ProbeReports<'a>,
    revision: &'a StackRevision,
    entries: &'a [Arc<RevisionEntry>],
    /// The time that the revision has been in its state.
    elapsed: Duration,
}

impl ReleaseStep<'_> {
    /// Judges each entry, advances those whose stage is over, and changes the revision's state once all are done.
    fn apply_and_watch(&mut self) {
        let StackRevision { policy, state, .. } = *self.revision;
        // An atomic release may yet be reverted, so it prunes only when it succeeds, in `monitor`.
        if !policy.is_atomic {
            self.prune();
        }
        // The entries that can enter their next stage, and those that cannot, each with what it waits for.
        let mut due = Vec::new();
        let mut unready = Vec::new();
        let mut has_failed = self.revision.failure.is_some();
        for entry in self.entries.iter().filter(|entry| entry.after.is_some()) {
            match progress::of_entry(self.pending.tables(), self.revision, entry) {
                Readiness::Ready if entry.is_applied() => {}
                Readiness::Ready => due.push(entry),
                Readiness::Pending(detail) => unready.push((entry, detail)),
                Readiness::Failed(failure) => {
                    self.fail_entry(entry, failure);
                    has_failed = true;
                }
            }
        }
        if has_failed && policy.is_atomic {
            // The next call reverts the release.
            return;
        }
        for entry in &due {
            if let Err(error) = self.next_stage(entry) {
                self.fail_entry(entry, failure(&entry.name, &error.message));
            }
        }
        if policy.is_compose {
            let tables = self.pending.tables();
            let now = self.pending.now();
            if let Some(cause) = unready
                .iter()
                .find_map(|(entry, _)| progress::unplaceable(tables, entry, now))
            {
                self.record_failure(cause);
                return self.end_as_failed();
            }
        }
        // Blame a timeout on an entry that has begun, if there is one. An entry that only waits for others is not the
        // cause.
        let slowest = unready
            .iter()
            .min_by_key(|(entry, _)| entry.stage == EntryStage::Waiting);
        let is_applying = state == RevisionState::Applying;
        if is_applying && let Some((entry, detail)) = slowest {
            return self.check_timeout(&entry.name, detail);
        }
        if !due.is_empty() {
            // The next call judges the stages that have just begun.
            return;
        }
        self.conclude(has_failed);
    }

    /// Ends the release, or starts or continues its monitoring, once no entry is left to advance.
    fn conclude(&mut self, has_failed: bool) {
        let StackRevision { id, policy, state, .. } = *self.revision;
        if has_failed {
            self.end_as_failed();
        } else if policy.is_compose {
            set_state(self.pending, id, RevisionState::Succeeded);
        } else if state == RevisionState::Applying {
            set_state(self.pending, id, RevisionState::Monitoring);
        } else {
            self.monitor();
        }
    }

    /// Fails the release if it has waited too long for the service.
    fn check_timeout(&mut self, name: &str, detail: &str) {
        let policy = self.revision.policy;
        let start = self.revision.meta.created_at;
        if let Some(timeout) = policy.timeout
            && self.pending.now().since(start) >= timeout
        {
            let tables = self.pending.tables();
            let failed = tables
                .service_named(name)
                .and_then(|service| last_failed_task(tables, service, start));
            let canary_detail = tables
                .service_named(name)
                .and_then(|service| canary::timeout_detail(service));
            let detail = canary_detail.as_deref().unwrap_or(detail);
            let mut cause = failure(name, &format!("timed out after {timeout:?}: {detail}"));
            cause.task = failed.map(|task| task.id);
            self.record_failure(cause);
            if !policy.is_atomic {
                self.end_as_failed();
            }
        }
    }

    /// Starts the entry's next `pre_start` step, or gives the service its spec.
    fn next_stage(&mut self, entry: &RevisionEntry) -> Result<(), ControlError> {
        let Some(spec) = &entry.after else { return Ok(()) };
        let index = if let EntryStage::Hook { index, .. } = entry.stage {
            index + 1
        } else {
            0
        };
        let stage = if let Some(hook) = entry.hooks.get(index) {
            EntryStage::Hook {
                index,
                job: one_off::run_hook(self.pending, self.random, spec, hook)?,
            }
        } else {
            apply::write(
                self.pending,
                self.random,
                entry.revision,
                spec,
                Direction::of(self.revision),
            )?;
            one_off::remove_hook(self.pending, &entry.name);
            EntryStage::Applied(self.pending.now())
        };
        self.pending.change(entry.id, |entry| entry.stage = stage);
        Ok(())
    }

    /// Watches the services after all are ready, and lets the release succeed once its monitor period has passed.
    fn monitor(&mut self) {
        let tables = self.pending.tables();
        let policy = self.revision.policy;
        if policy.is_atomic
            && let Some(failure) = progress::broken_bystander(tables, self.revision)
        {
            return self.record_failure(failure);
        }
        let sites = probed_sites::judge(tables, self.reports, self.revision, self.pending.now());
        if let Readiness::Failed(failure) = sites {
            return self.record_failure(failure);
        }
        if policy.is_atomic
            && let Some(service) = progress::recovering(tables, self.revision, self.pending.now()).cloned()
        {
            if let Readiness::Pending(detail) = readiness(tables, &service, Condition::Healthy) {
                self.check_timeout(&service.spec.name, &detail);
            }
            return;
        }
        // An update may still roll itself back in its own monitor period.
        let is_updating = |entry: &Arc<RevisionEntry>| {
            entry.after.is_some()
                && tables
                    .service_named(&entry.name)
                    .is_some_and(|service| service.is_updating())
        };
        if self.elapsed >= policy.monitor && sites == Readiness::Ready && !self.entries.iter().any(is_updating) {
            self.prune();
            set_state(self.pending, self.revision.id, RevisionState::Succeeded);
        }
    }

    /// Removes the services that the release drops from the stack.
    fn prune(&mut self) {
        let stage = EntryStage::Applied(self.pending.now());
        for entry in self
            .entries
            .iter()
            .filter(|entry| entry.after.is_none() && !entry.is_applied())
        {
            apply::remove(self.pending, &entry.name);
            self.pending.change(entry.id, |entry| entry.stage = stage);
        }
    }

    /// Records a failure, unless the revision has one already. This alone does not end or revert the release.
    fn record_failure(&mut self, mut failure: ReleaseFailure) {
        if let Some(task) = failure.task.and_then(|task| self.pending.tables().task(task)) {
            failure.logged_error = last_logged_error(task).or_else(|| self.reports.logged_error(task));
        }
        self.pending.change(self.revision.id, |revision| {
            revision.failure.get_or_insert(failure);
        });
    }

    /// Records the failure of one entry. A release that is not atomic blocks the entry unless it has been applied, and
    /// continues with the services that do not depend on it.
    fn fail_entry(&mut self, entry: &RevisionEntry, failure: ReleaseFailure) {
        self.record_failure(failure);
        if !entry.is_applied() && !self.revision.policy.is_atomic {
            self.pending.change(entry.id, |entry| entry.stage = EntryStage::Blocked);
        }
    }

    /// Ends the release as failed, and leaves the changes that it has applied.
    fn end_as_failed(&mut self) {
        for entry in self.pending.tables().entries_of(self.revision.id) {
            abandon(self.pending, &entry);
        }
        set_state(self.pending, self.revision.id, RevisionState::Failed);
    }

    /// Gives each service its earlier spec, and removes those that the release has created. The services that
    /// [`newer_data`] finds stay as they are.
    fn revert(&mut self) {
        let id = self.revision.id;
        set_state(self.pending, id, RevisionState::Reverting);
        let kept = newer_data::find(self.pending.tables(), self.revision, self.entries, self.pending.now());
        self.explain_revert(&kept);
        for entry in self.entries {
            one_off::remove_hook(self.pending, &entry.name);
            if kept.services.contains(&entry.name) {
                self.pending.change(entry.id, |entry| entry.is_kept = true);
                continue;
            }
            let Some(mut before) = entry.before.as_deref().cloned() else {
                apply::remove(self.pending, &entry.name);
                continue;
            };
            if self.revision.policy.keeps_secrets {
                keep_secrets(self.pending.tables(), entry.after.as_deref(), &mut before);
            }
            let current = self.pending.tables().service_named(&entry.name);
            if current.is_some_and(|service| service.spec == before) {
                // The service has its earlier spec already, so only its secrets need to be reinstated.
                reinstate(self.pending, &before);
            } else if let Err(error) = apply::write(self.pending, self.random, id, &before, Direction::Revert) {
                self.add_to_reason(&format!("{} could not go back: {}", entry.name, error.message));
                set_state(self.pending, id, RevisionState::Failed);
            }
        }
    }

    /// Adds to the failure's reason which services stay, and what happens to new guards and replaced secrets.
    fn explain_revert(&mut self, kept: &newer_data::Kept) {
        let keeps_secrets = self.revision.policy.keeps_secrets;
        if !kept.reasons.is_empty() {
            let force = format!("`shoal stack rollback {}` forces the revert", self.revision.stack);
            self.add_to_reason(&format!("{}; {force}", kept.reasons.join("; ")));
        }
        let reverted = self.entries.iter().filter(|entry| !kept.services.contains(&entry.name));
        let mut guards = Vec::new();
        for entry in reverted.clone() {
            if let Some(released) = &entry.after {
                guards.extend(reverted_guards(
                    self.pending.tables(),
                    released,
                    entry.before.as_deref(),
                ));
            }
        }
        let secrets = reverted_secrets(self.pending.tables(), reverted.map(AsRef::as_ref));
        if let Some(text) = describe_reverted_guards(guards) {
            self.add_to_reason(&text);
        }
        if let Some(secrets) = secrets {
            let verb = if keeps_secrets { "did not restore" } else { "restored" };
            self.add_to_reason(&format!("the revert {verb} {secrets}"));
        }
    }

    /// Ends the revert once the reverted services are ready and their sites work, once either has failed, or once it has
    /// waited long enough.
    fn watch_revert(&mut self) {
        let may_wait = self.elapsed < self.revision.policy.timeout.unwrap_or(REVERT_WAIT).min(REVERT_WAIT);
        let mut problems = Vec::new();
        for entry in self.entries {
            match progress::of_entry(self.pending.tables(), self.revision, entry) {
                Readiness::Ready => {}
                Readiness::Pending(_) if may_wait => return,
                Readiness::Pending(reason) | Readiness::Failed(ReleaseFailure { reason, .. }) => problems.push(
                    format!("{} has its earlier spec but is not ready: {reason}", entry.name),
                ),
            }
        }
        if let Some(problem) = problems.first() {
            self.add_to_reason(problem);
        } else {
            match probed_sites::judge_revert(self.pending.tables(), self.reports, self.revision, self.pending.now()) {
                Recovery::Pending if may_wait => return,
                Recovery::Pending | Recovery::Recovered => {}
                Recovery::Failing(clause) => self.add_to_reason(&clause),
            }
        }
        end_revert(self.pending, self.revision.id);
    }

    fn add_to_reason(&mut self, text: &str) {
        self.pending.change(self.revision.id, |revision| {
            if let Some(failure) = &mut revision.failure {
                failure.reason = format!("{}; {text}", failure.reason);
            }
        });
    }
}
