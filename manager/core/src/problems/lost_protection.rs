//! Describes, as events, two changes that are often mistakes and that no rule would notice afterwards: the removal of a
//! probed site, and the end of a service's backups. Their commands print a warning at most, which a script hides.
//!
//! Each may be intended, so it gives one message and no open problem.

use shoal_proto::model::{Problem, RevisionState, Rule, Service, ServiceSpec, Severity, Timestamp};

use super::check::{problem, service_subject};
use super::lost_hosts::lost_hosts;
use crate::backups::warnings::for_ended_backups;
use crate::explain::remedies::up_command;
use crate::names::name_list;
use crate::store::Tables;

/// Describes the removal of a service that had the last route of a probed host.
pub(super) fn of_removal(tables: &Tables, removed: &Service, now: Timestamp) -> Option<Problem> {
    let spec = &removed.spec;
    let lost = lost_hosts(tables, spec, &ServiceSpec::default());
    // A revert removes the services that its release has created.
    let release = spec.stack().and_then(|stack| tables.active_revision(stack));
    if lost.is_empty() || release.is_some_and(|release| release.state == RevisionState::Reverting) {
        return None;
    }
    let hosts = name_list(lost);
    let title = format!(
        "Service {} was removed, which leaves {hosts} without a route",
        spec.name
    );
    let cause = format!("The visitors of {hosts} get errors, and its probe has ended.");
    let fix = match spec.stack() {
        Some(_) => format!(
            "If that was a mistake, run `{}` in the project's directory. It uses the same volumes, unless they were \
             removed too.",
            up_command(spec)
        ),
        None => "If that was a mistake, create the service again.".to_owned(),
    };
    Some(warning(removed, now, &title, &cause, &fix))
}

/// Describes an update that has ended the service's backups.
pub(super) fn of_update(tables: &Tables, before: &Service, after: &Service, now: Timestamp) -> Option<Problem> {
    let remedy = for_ended_backups(tables, &before.spec, &after.spec)?;
    let title = format!("Service {} is no longer backed up", after.spec.name);
    let cause = "A change of its labels has ended its backups. The earlier ones stay in their repository.";
    let fix = format!("If that was a mistake, {remedy}. Then check `shoal backup status`.");
    Some(warning(after, now, &title, cause, &fix))
}

fn warning(service: &Service, now: Timestamp, title: &str, cause: &str, fix: &str) -> Problem {
    Problem {
        severity: Severity::Warning,
        ..problem(Rule::Release, service_subject(service), now, title, cause, fix)
    }
}
