//! Names a command that a user ran in a site's task, or in that of one of its servers, shortly before the site failed.
//! That is how most changes reach a database, and Shoal stores none of them.

use shoal_proto::model::{Service, Timestamp, UserCommand, short_container_id};

use super::check::Check;
use super::dependencies::servers_in_stack;
use super::waits::reported_tasks;
use crate::limits::{COMMAND_SUSPECTED, SESSION_SUSPECTED};
use crate::names::{name_list, task_name, utc};

/// The audit log's entry precedes the command's start.
const AUDIT_LEAD_NANOS: i64 = 5_000_000_000;

/// Returns the cause and the fix for such commands before the errors were first reported at `onset`. It names them
/// all, because the later ones may be those with which someone has looked into the failure.
pub(super) fn command_before(check: &Check<'_>, site: &Service, onset: Timestamp) -> Option<(String, String)> {
    command_between(check, site, Timestamp::default(), onset)
}

/// Like [`command_before`], but ignores the commands that began before `earliest`.
pub(super) fn command_between(
    check: &Check<'_>,
    site: &Service,
    earliest: Timestamp,
    onset: Timestamp,
) -> Option<(String, String)> {
    let is_suspect = |command: &&UserCommand| command.started_at >= earliest && ran_shortly_before(**command, onset);
    let mut suspects = Vec::new();
    for service in std::iter::once(site).chain(servers_in_stack(check.tables, site)) {
        for link in reported_tasks(check.tables, check.observed, service) {
            if let Some(first) = link.activity.user_commands.iter().find(is_suspect) {
                suspects.push((first.started_at, link.task));
            }
        }
    }
    suspects.sort_by_key(|(started_at, _)| *started_at);
    let (started_at, _) = suspects.first()?;
    // The audit log has only the container.
    let tasks = suspects
        .iter()
        .map(|(_, task)| format!("{} (container {})", task_name(task), short_container_id(task.id)));
    let cause = format!(
        "Shortly before the errors, from {} on, users ran commands in {}.",
        utc(*started_at),
        name_list(tasks.collect())
    );
    let fix = format!(
        "`shoal audit --action exec --since {}` shows those commands, and who ran them. If one has changed a setting, a \
         file or data by mistake, undo that.",
        utc(Timestamp(started_at.0.saturating_sub(AUDIT_LEAD_NANOS)))
    );
    Some((cause, fix))
}

fn ran_shortly_before(command: UserCommand, onset: Timestamp) -> bool {
    let began_before = command.started_at < onset && onset.since(command.started_at) < SESSION_SUSPECTED;
    began_before && command.ended_at.is_none_or(|at| onset.since(at) < COMMAND_SUSPECTED)
}
