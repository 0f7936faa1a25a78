//! Stops a recovery before the restore of one host path replaces newer or live files of another.
//!
//! The leader compares only names, and each restore can bring links back. So the hosts resolve the paths before every
//! round. The user chooses, because the newer backup may lack a dump, or not fit the service's other data.

use std::path::Path;

use shoal_api::types::{RecoveredData, RecoveredDataState, RecoveryStatus, Timestamp};
use shoal_client::ssh::quote;
use shoal_console::error::Error;

use super::plan::{Listings, backup_time, is_lacking};
use crate::script;
use crate::survey::SurveyedHost;

const RESOLVE_PATHS: &str = include_str!("../../scripts/resolve-paths.sh");

/// A host path as its new host sees it.
struct ResolvedPath<'a> {
    data: &'a RecoveredData,
    target: &'a Path,
    has_files: bool,
    backed_up_at: Option<Timestamp>,
    /// When the path last had that backup's files: at the backup, or at a restore before the loss.
    current_at: Option<Timestamp>,
    /// The next round would restore it.
    is_due: bool,
}

/// Fails if the next round needs a choice. No restore may be in progress.
pub(super) async fn check(
    hosts: &[SurveyedHost],
    status: &RecoveryStatus,
    listings: &Listings,
    start_empty: &[String],
) -> Result<(), Error> {
    let mut problems = Vec::new();
    for host in hosts {
        let mut on_host: Vec<&RecoveredData> = status.data.iter().collect();
        on_host.retain(|data| data.name.starts_with('/') && data.new_node == host.name());
        if on_host.len() < 2 || !on_host.iter().any(|data| data.state == RecoveredDataState::Missing) {
            continue;
        }
        let names: Vec<&str> = on_host.iter().map(|data| data.name.as_str()).collect();
        let input = names.join("\n") + "\n";
        let script = script::render(RESOLVE_PATHS, &[]);
        let output = host
            .connection
            .run_with("resolve the host paths", &script, input.as_bytes())
            .await?;
        if output.lines().count() != names.len() {
            return Err(Error::Task {
                message: format!(
                    "{}: cannot tell where these paths lead: {}",
                    host.name(),
                    names.join(", ")
                ),
                hint: "restore their services one by one with `shoal backup restore`, and run the command again"
                    .to_owned(),
            });
        }
        let mut paths = Vec::new();
        for (data, line) in on_host.into_iter().zip(output.lines()) {
            let (content, target) = line.split_once(' ').unwrap_or_default();
            let is_given_up = missing_parts(status, data)
                .iter()
                .all(|part| start_empty.contains(&part.name) && can_give_up(status, part));
            let is_awaited = data.state == RecoveredDataState::Missing && !data.subject.is_empty();
            let backed_up_at = backup_time(listings, &data.subject, status.until);
            let earlier_restore = data
                .rejected
                .filter(|rejected| Some(rejected.after) == backed_up_at && rejected.until < status.began_at);
            paths.push(ResolvedPath {
                data,
                target: Path::new(target),
                has_files: content == "files",
                backed_up_at,
                current_at: earlier_restore.map(|rejected| rejected.until).or(backed_up_at),
                is_due: is_awaited && !is_given_up && !is_lacking(listings, data, status.until),
            });
        }
        for path in &paths {
            let conflicting = paths.iter().filter(|other| conflicts(path, other));
            if let Some(other) = conflicting.max_by_key(|other| other.backed_up_at) {
                problems.push(refusal(status, path, other));
            }
        }
    }
    Error::all(problems)
}

/// Returns the missing data that one restore brings back together with `data`.
fn missing_parts<'a>(status: &'a RecoveryStatus, data: &RecoveredData) -> Vec<&'a RecoveredData> {
    let parts = status.data.iter().filter(|part| part.subject == data.subject);
    parts.filter(|part| part.state == RecoveredDataState::Missing).collect()
}

/// Returns whether the leader applies `--start-empty` to the data.
fn can_give_up(status: &RecoveryStatus, data: &RecoveredData) -> bool {
    let mut restored = status
        .data
        .iter()
        .filter(|outer| outer.state == RecoveredDataState::Restored);
    !data.problem.is_empty()
        || restored.any(|outer| outer.old_node == data.old_node && Path::new(&data.name).starts_with(&outer.name))
}

fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// Returns whether the next round must not restore `path`, because of `other`.
fn conflicts(path: &ResolvedPath<'_>, other: &ResolvedPath<'_>) -> bool {
    if !path.is_due || path.data.subject == other.data.subject || !overlap(path.target, other.target) {
        return false;
    }
    let is_missing = other.data.state == RecoveredDataState::Missing;
    let is_joined_by_link = !overlap(Path::new(&path.data.name), Path::new(&other.data.name));
    if is_joined_by_link {
        // The leader neither orders these restores, nor holds the other path's services.
        let comes_second = (path.backed_up_at, &path.data.name) < (other.backed_up_at, &other.data.name);
        return !is_missing || (other.is_due && comes_second);
    }
    if path.data.old_node != other.data.old_node {
        // The leader gives these paths different hosts, or reports that it cannot.
        return false;
    }
    let is_newer = other.current_at.is_some() && path.current_at > other.current_at;
    // The outer backup may lack the inner files, if they were on another file system.
    let contains_other = other.target.starts_with(path.target);
    other.data.state == RecoveredDataState::Restored && path.has_files && (contains_other || !is_newer)
}

fn describe(path: &ResolvedPath<'_>) -> String {
    let time = path
        .backed_up_at
        .map_or_else(|| "unknown".to_owned(), |time| time.to_string());
    if path.target == Path::new(&path.data.name) {
        format!("{} (backup: {time})", path.data.name)
    } else {
        format!(
            "{} (leads to {}, backup: {time})",
            path.data.name,
            path.target.display()
        )
    }
}

fn restore_command(status: &RecoveryStatus, data: &RecoveredData) -> String {
    format!(
        "`shoal backup restore --at {} --node {} {}`",
        status.until,
        quote(&data.new_node),
        quote(&data.subject)
    )
}

fn refusal(status: &RecoveryStatus, path: &ResolvedPath<'_>, other: &ResolvedPath<'_>) -> Error {
    let mut choices = Vec::new();
    if other.is_due {
        choices.push(format!(
            "to begin with the newer backup, run {}",
            restore_command(status, other.data)
        ));
    } else {
        if missing_parts(status, path.data).len() == 1 && can_give_up(status, path.data) {
            choices.push(format!(
                "to keep the files that are there, add --start-empty {}",
                quote(&path.data.name)
            ));
        }
        choices.push(format!(
            "to set the files aside, stop any running service that uses them, and run {}",
            restore_command(status, path.data)
        ));
    }
    if path.target != Path::new(&path.data.name) {
        choices.push("for separate directories, remove the link".to_owned());
    }
    Error::Task {
        message: format!(
            "{}: the restore of {} would replace files of {}",
            path.data.new_node,
            describe(path),
            describe(other)
        ),
        hint: format!("{}; then run the command again", choices.join("; ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved<'a>(data: &'a RecoveredData, target: &'a str, second: i64) -> ResolvedPath<'a> {
        let time = Timestamp(time::OffsetDateTime::from_unix_timestamp(second).unwrap());
        ResolvedPath {
            data,
            target: Path::new(target),
            has_files: true,
            backed_up_at: Some(time),
            current_at: Some(time),
            is_due: data.state == RecoveredDataState::Missing,
        }
    }

    #[test]
    fn newer_or_live_files_are_not_replaced() {
        use RecoveredDataState::{Missing, Restored};
        let data = |name: &str, state| RecoveredData {
            name: name.to_owned(),
            subject: name.to_owned(),
            state,
            ..RecoveredData::default()
        };
        let inner = data("/a/b", Missing);
        for (target, name, state, second, expected) in [
            ("/a/b", "/a", Restored, 1, false),
            ("/a/b", "/a", Restored, 3, true),
            ("/a/b", "/a", Missing, 3, false),
            ("/a/b", "/a/b/c", Restored, 1, true),
            ("/out", "/a", Restored, 3, false),
            ("/out", "/out", Restored, 1, true),
            ("/out/c", "/out", Restored, 3, true),
            ("/out", "/out", Missing, 3, true),
        ] {
            let other = data(name, state);
            let found = conflicts(&resolved(&inner, target, 2), &resolved(&other, name, second));
            assert_eq!(found, expected, "{target} {name} {state:?} {second}");
        }
    }

    #[test]
    fn one_path_of_two_old_nodes_is_left_to_the_leader() {
        let data = |old_node: &str, state| RecoveredData {
            name: "/srv/data".to_owned(),
            old_node: old_node.to_owned(),
            subject: format!("service_of_{old_node}.1"),
            state,
            ..RecoveredData::default()
        };
        let missing = data("old1", RecoveredDataState::Missing);
        let restored = data("old2", RecoveredDataState::Restored);
        assert!(!conflicts(
            &resolved(&missing, "/srv/data", 1),
            &resolved(&restored, "/srv/data", 2)
        ));
    }
}
