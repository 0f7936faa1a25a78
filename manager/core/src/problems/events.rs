//! Describes releases and failovers as events. [`lost_protection`] and [`refused_visitors`] describe further kinds.
//!
//! An event is derived from the change that completes it, not from the stored state. Releases and failovers that
//! completed before the swarm recorded events therefore never get one.

use shoal_proto::model::{
    Activity, BackupRecord, Node, Problem, RevisionEntry, RevisionOrigin, RevisionState, Rule, Service, Severity,
    StackRevision, SubjectKind, SwitchCause, Timestamp, UpdateState,
};

use super::check::{problem, service_subject, stack_subject, subject};
use super::data::data_subject;
use super::rollbacks::by_author;
use super::spec_changes::{changes, short_image};
use super::{lost_protection, refused_visitors};
use crate::names::display_name;
use crate::predicates::update_state;
use crate::routes;
use crate::store::{Change, Difference, Tables};

/// The advice of an event that asks for no action.
const NO_FIX: &str = "";

/// Something that has happened once. It is stored as a problem that has already ended.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) problem: Problem,
    /// The event of a failed release only marks the history. Channels hear of the failure as a problem instead.
    pub(super) has_failed: bool,
}

/// Returns the events that a change completes.
pub(super) fn of_change(tables: &Tables, change: &Change, now: Timestamp) -> Vec<Event> {
    let mut events = Vec::new();
    let mut warnings = Vec::new();
    match change {
        Change::StackRevision(Difference {
            before,
            after: Some(after),
        }) if before.as_ref().is_none_or(|before| before.state.is_active()) => {
            events.extend(of_revision(tables, after));
            warnings = lost_protection::of_revision(tables, after, now);
        }
        Change::Service(Difference {
            before: Some(old),
            after: Some(new),
        }) => {
            events.extend(of_update(tables, old, new, now));
            warnings.extend(lost_protection::of_update(tables, old, new, now));
        }
        Change::Service(Difference {
            before: Some(old),
            after: None,
        }) => warnings.extend(lost_protection::of_removal(tables, old, now)),
        Change::BackupRecord(Difference {
            before: Some(old),
            after: Some(new),
        }) => events.extend(of_failover(tables, old, new)),
        Change::SecretOrConfig(Difference { before: Some(old), .. }) => {
            warnings.extend(refused_visitors::of_certificate(tables, old, now));
            warnings.extend(refused_visitors::of_users(tables, old, now));
        }
        Change::Cluster(Difference { before: Some(old), .. }) => {
            warnings.extend(lost_protection::of_cluster(tables, old, now));
            warnings.extend(refused_visitors::of_ports(tables, old, now));
        }
        Change::Node(Difference {
            before: Some(old),
            after: Some(new),
        }) => warnings.extend(of_address(tables, old, new, now)),
        _ => {}
    }
    for problem in warnings {
        events.push(Event {
            problem,
            has_failed: false,
        });
    }
    events
}

fn of_revision(tables: &Tables, revision: &StackRevision) -> Option<Event> {
    let outcome = match revision.state {
        RevisionState::Succeeded => "",
        RevisionState::Failed => ", and failed",
        RevisionState::Reverted => ", and reverted",
        RevisionState::Recorded
        | RevisionState::Applying
        | RevisionState::Monitoring
        | RevisionState::Reverting
        | RevisionState::Superseded => return None,
    };
    let describe = |entry: &RevisionEntry| match (&entry.before, &entry.after) {
        (Some(before), Some(after)) => format!("{}: {}.", entry.name, changes(before, after)),
        (None, Some(after)) => format!("{}: created with image {}.", entry.name, short_image(after)),
        (_, None) => format!("{}: removed.", entry.name),
    };
    let lines: Vec<String> = tables
        .entries_of(revision.id)
        .iter()
        .map(|entry| describe(entry))
        .collect();
    if lines.is_empty() {
        return None;
    }
    let StackRevision { stack, number, .. } = revision;
    let by = by_author(revision);
    let title = format!("Revision {number} of stack {stack} was released{by}{outcome}");
    let mut cause = lines.join(" ");
    if let RevisionOrigin::Rollback(target) = revision.origin {
        cause = format!("It is a rollback to revision {target}. {cause}");
    }
    let since = revision.meta.created_at;
    let problem = problem(Rule::Release, stack_subject(stack), since, &title, &cause, NO_FIX);
    Some(Event {
        problem,
        has_failed: revision.state != RevisionState::Succeeded,
    })
}

/// How the update of a service has ended.
#[derive(Clone, Copy, PartialEq)]
enum UpdateEnd {
    Completed,
    Paused,
    /// The update has failed, and its automatic rollback has begun.
    Reverted,
    /// A rollback that the user asked for has completed.
    RolledBack,
}

fn update_end(before: &Service, after: &Service) -> Option<UpdateEnd> {
    // A job has no update status.
    if after.spec.mode.is_job() && before.spec.task.container != after.spec.task.container {
        return Some(UpdateEnd::Completed);
    }
    let cause = after.update_status.as_ref().and_then(|status| status.cause());
    let is_automatic_rollback = cause.is_some_and(|cause| cause.reason.is_rollback());
    match (update_state(before)?, update_state(after)?) {
        (UpdateState::Updating, UpdateState::Completed) => Some(UpdateEnd::Completed),
        (UpdateState::Updating, UpdateState::Paused) => Some(UpdateEnd::Paused),
        (UpdateState::Updating, UpdateState::RollbackStarted) if is_automatic_rollback => Some(UpdateEnd::Reverted),
        (UpdateState::RollbackStarted, UpdateState::RollbackCompleted) if !is_automatic_rollback => {
            Some(UpdateEnd::RolledBack)
        }
        _ => None,
    }
}

/// Describes the end of an update, unless it is part of a stack's release, which has its own event.
fn of_update(tables: &Tables, before: &Service, after: &Service, now: Timestamp) -> Option<Event> {
    let end = update_end(before, after)?;
    let verb = match end {
        UpdateEnd::Completed => "updated",
        UpdateEnd::Paused => "updated, and the update paused",
        UpdateEnd::Reverted => "updated, and rolled back",
        UpdateEnd::RolledBack => "rolled back",
    };
    let has_failed = matches!(end, UpdateEnd::Paused | UpdateEnd::Reverted);
    // The automatic rollback has already replaced the spec that was released.
    let released = if end == UpdateEnd::Reverted { before } else { after };
    let spec = &released.spec;
    let release = spec.stack().and_then(|stack| tables.active_revision(stack));
    if release.is_some_and(|release| tables.entry_named(release.id, &spec.name).is_some()) {
        return None;
    }
    let title = format!("Service {} was {verb}", spec.name);
    let mut cause = format!("{}: {}.", spec.name, changes(released.previous_spec.as_ref()?, spec));
    let revisions = spec
        .stack()
        .map(|stack| tables.stack_revisions(stack))
        .unwrap_or_default();
    let has_service = |revision: &StackRevision| tables.entry_named(revision.id, &spec.name).is_some();
    if let Some(revision) = revisions.iter().rfind(|revision| has_service(revision))
        && !revision.author.is_empty()
    {
        cause += &format!(" It was changed{}.", by_author(revision));
    }
    let since = released.update_status.as_ref().map_or(now, |status| status.started_at);
    Some(Event {
        problem: problem(Rule::Release, service_subject(after), since, &title, &cause, NO_FIX),
        has_failed,
    })
}

/// The swarm follows a node to its new address, but the visitors of its routes do not.
fn of_address(tables: &Tables, before: &Node, after: &Node, now: Timestamp) -> Option<Problem> {
    let old = &before.data_path_address;
    let new = &after.data_path_address;
    if old == new || old.is_empty() || tables.routed_hosts().next().is_none() {
        return None;
    }
    if !routes::is_selected(&routes::settings(tables), after) {
        return None;
    }
    let name = display_name(after);
    let title = format!("The address of node {name} has changed");
    let cause = format!(
        "It was {old}, and is now {new}. The node serves routes, so visitors who are sent to the old address get no \
         answer."
    );
    let fix = format!(
        "Replace {old} with {new} in your DNS records or your load balancer, or give the host its earlier address \
         again. If neither had that address, nothing is needed."
    );
    let node = subject(SubjectKind::Node, &after.id, &name);
    Some(problem(Rule::NodeAddressChanged, node, now, &title, &cause, &fix))
}

fn of_failover(tables: &Tables, before: &BackupRecord, after: &BackupRecord) -> Option<Event> {
    let switch = before.switch.as_ref()?;
    let outcome = after.outcomes.get(&Activity::Failover)?;
    if outcome.failures > 0 || before.outcomes.get(&Activity::Failover) == Some(outcome) {
        return None;
    }
    let name = after.subject();
    let title = format!("{name} now runs from its standby copy");
    let cause = format!("It {}.", outcome.message);
    let fix = "Run `shoal backup status` to check that it gets a new standby copy.";
    let mut event = problem(
        Rule::Failover,
        data_subject(tables, &after.service, &name),
        outcome.at,
        &title,
        &cause,
        fix,
    );
    if switch.cause != SwitchCause::AutomaticFailover {
        event.severity = Severity::Info;
    }
    Some(Event {
        problem: event,
        has_failed: false,
    })
}
