//! Names a command that a user ran in a site's task, or in that of one of its servers, shortly before the site failed.
//! That is how most changes reach a database, and Shoal stores none of them.

use shoal_proto::model::{Service, Timestamp, UserCommand};

use super::check::Check;
use super::dependencies::servers_in_stack;
use super::waits::reported_tasks;
use crate::limits::{COMMAND_SUSPECTED, SESSION_SUSPECTED};
use crate::names::{task_name, utc};

/// The audit log's entry precedes the command's start.
const AUDIT_LEAD_NANOS: i64 = 5_000_000_000;

/// Returns the cause and the fix for the last such command before the errors were first reported at `onset`.
pub(super) fn command_before(check: &Check<'_>, site: &Service, onset: Timestamp) -> Option<(String, String)> {
    let mut suspects = Vec::new();
    for service in std::iter::once(site).chain(servers_in_stack(check.tables, site)) {
        for link in reported_tasks(check.tables, check.observed, service) {
            let commands = link.activity.user_commands.iter();
            let before_onset = commands.filter(|command| ran_shortly_before(**command, onset));
            suspects.extend(before_onset.map(|command| (command.started_at, link.task)));
        }
    }
    let (started_at, task) = suspects.into_iter().max_by_key(|(started_at, _)| *started_at)?;
    let cause = format!(
        "Shortly before, at {}, a user ran a command in task {}.",
        utc(started_at),
        task_name(task)
    );
    let fix = format!(
        "`shoal audit --action exec --since {}` shows that command, and who ran it. If it has changed a setting, a file \
         or data, undo that.",
        utc(Timestamp(started_at.0.saturating_sub(AUDIT_LEAD_NANOS)))
    );
    Some((cause, fix))
}

fn ran_shortly_before(command: UserCommand, onset: Timestamp) -> bool {
    let began_before = command.started_at < onset && onset.since(command.started_at) < SESSION_SUSPECTED;
    began_before && command.ended_at.is_none_or(|at| onset.since(at) < COMMAND_SUSPECTED)
}
