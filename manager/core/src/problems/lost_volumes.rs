//! Describes the update of a single service that takes its data away, unless it repairs an earlier one. A service
//! outside a stack has no revisions, so the stored events are the history from which a repair is recognized.

use shoal_proto::model::{FailureAction, Mount, Problem, Service, ServiceSpec, Timestamp};

use super::check::release_warning;
use crate::releases::replaced_volumes::{remount_command, replaced_volumes, volume_lost_at, volume_name};
use crate::store::Tables;

pub(super) const LACKS_DATA: &str = "no longer has its earlier data";

pub(super) const DO_SOON: &str =
    "Do that soon, because what the service writes until then is not added to the earlier data.";

/// Describes an update that takes a volume away, or leads PostgreSQL away from its data. It does not wait for the
/// update's end, because the new task writes elsewhere from its start, and a stopped service or a job has no such end.
pub(super) fn of_update(tables: &Tables, before: &Service, after: &Service, now: Timestamp) -> Option<Problem> {
    if replaced_volumes(&before.spec, &after.spec).is_empty() {
        return None;
    }
    let announced = announced_losses(tables, after);
    let earlier = without_repairs(&announced, before, after)?;
    let changes = replaced_volumes(&earlier, &after.spec);
    if changes.is_empty() {
        return None;
    }
    let name = &after.spec.name;
    let title = format!("Service {name} {LACKS_DATA}");
    let mut cause = format!("Since its last update, {}.", changes.join(". Also, "));
    if after.spec.update.failure_action == FailureAction::Rollback {
        cause += " If a message follows that this update was rolled back, it has that data again.";
    }
    for mount in &earlier.task.container.mounts {
        if let Some(first) = first_lost_at(&announced, mount)
            && volume_name(mount) != Some(first)
        {
            cause += &format!(
                " Before an earlier update, it had the volume {first} at {}; if that has its data, mount that instead.",
                mount.target
            );
        }
    }
    let fix = match remount_command(&earlier, &after.spec) {
        Some(command) => format!("If that was a mistake, run `{command}`. {DO_SOON}"),
        None => format!(
            "If that was a mistake, run `shoal service rollback {name}`. {DO_SOON} If the service has been updated or \
             scaled since, use the option --mount-add or --env-add of shoal service update instead."
        ),
    };
    Some(release_warning(after, now, &title, &cause, &fix))
}

/// Returns the causes of the stored events about the service's lost data, oldest first.
fn announced_losses<'a>(tables: &'a Tables, service: &Service) -> Vec<&'a str> {
    let id = service.id.to_string();
    let mut losses: Vec<&Problem> = tables.problem_records().map(|record| &record.problem).collect();
    losses.retain(|problem| problem.subject.id == id && problem.title.ends_with(LACKS_DATA));
    losses.sort_by_key(|problem| problem.since);
    losses.into_iter().map(|problem| problem.cause.as_str()).collect()
}

/// After several mistakes, the first volume that was lost at the mount's path has the data.
fn first_lost_at<'a>(announced: &[&'a str], mount: &Mount) -> Option<&'a str> {
    announced.iter().find_map(|cause| volume_lost_at(cause, &mount.target))
}

/// Returns the earlier spec without the mounts that give way to the volume that was first lost there. Returns `None` if
/// the whole update undoes an announced one.
fn without_repairs(announced: &[&str], before: &Service, after: &Service) -> Option<ServiceSpec> {
    let is_announced = |clause: &String| announced.iter().any(|cause| cause.contains(clause));
    let opposite = replaced_volumes(&after.spec, &before.spec);
    let has_same_extent = opposite.len() == replaced_volumes(&before.spec, &after.spec).len();
    if has_same_extent && opposite.iter().all(is_announced) {
        return None;
    }
    let mut earlier = before.spec.clone();
    for mount in &after.spec.task.container.mounts {
        if first_lost_at(announced, mount).is_some_and(|first| volume_name(mount) == Some(first)) {
            earlier.task.container.mounts.retain(|old| old.target != mount.target);
        }
    }
    Some(earlier)
}
