//! Decides which failures a node's maintenance explains, and which are left to a release that is about to be reverted.
//!
//! Maintenance explains only the failures of services that it has interrupted, and nothing that begins after its end.
//! The evidence of a failure outlasts the failure, so that stays excused until it would have expired.

use shoal_proto::model::{NodeId, RevisionState, Service, TaskState, Timestamp};

use super::check::{Check, Maintenance, MaintenancePhase};
use crate::limits::{
    ERROR_RATE_LINGERS, MAINTENANCE_RECOVERY, MAINTENANCE_REPORT_LAG, RELEASE_MESSAGE_WAIT, REVERT_SETTLE,
};
use crate::predicates::{has_run_for, is_lost};
use crate::releases::probed_sites::{is_judged_by, still_fails_after_revert};
use crate::store::Tables;

/// Returns until when a route's errors are excused. `services` are its own and those that it may need. `is_current`
/// says that requests still fail, which an error rate alone does not show.
pub(super) fn for_route<'a>(
    check: &Check<'_>,
    services: impl Iterator<Item = &'a Service>,
    is_current: bool,
) -> Option<Timestamp> {
    let since = check.route_symptom.map_or(check.now, |(_, since)| since);
    let until = match latest_phase(check, services)? {
        MaintenancePhase::Ended { at } if since >= at + MAINTENANCE_REPORT_LAG => return None,
        MaintenancePhase::Ended { at } if is_current => at + MAINTENANCE_RECOVERY,
        phase @ (MaintenancePhase::Ended { .. } | MaintenancePhase::Ongoing { .. }) => phase.expires_at(),
    };
    (check.now < until).then_some(until)
}

/// Returns until when a failure at `failed_at` is excused by the interruption of one of the services.
pub(super) fn for_tasks<'a>(
    check: &Check<'_>,
    services: impl Iterator<Item = &'a Service>,
    failed_at: Timestamp,
) -> Option<Timestamp> {
    let phase = latest_phase(check, services)?;
    if let MaintenancePhase::Ended { at } = phase
        && failed_at >= at + MAINTENANCE_RECOVERY
    {
        return None;
    }
    Some(phase.expires_at())
}

/// Returns until when a site's errors wait for its stack's release to fail, or for the revert to take effect. The
/// failed release then gives the only message.
pub(super) fn for_released_site(check: &Check<'_>, service: &Service) -> Option<Timestamp> {
    let tables = check.tables;
    let onset = check.route_symptom.map_or(check.now, |(_, since)| since);
    let release = tables.watching_release(&service.spec);
    if let Some(release) = release.filter(|release| is_judged_by(tables, release, service))
        && matches!(release.state, RevisionState::Monitoring | RevisionState::Reverting)
    {
        return Some(release.since.max(onset) + RELEASE_MESSAGE_WAIT);
    }
    repaired_by_revert_at(tables, service).map(|at| at + REVERT_SETTLE)
}

/// Returns when the revert began, or else ended, of the last failed release that the site's probe judged. Returns `None`
/// if a site still failed after it.
pub(super) fn repaired_by_revert_at(tables: &Tables, service: &Service) -> Option<Timestamp> {
    let revisions = tables.stack_revisions(service.spec.stack()?);
    let failed = revisions
        .iter()
        .rfind(|revision| revision.failure.is_some() && is_judged_by(tables, revision, service))?;
    let is_reverted = matches!(failed.state, RevisionState::Reverting | RevisionState::Reverted);
    (is_reverted && !still_fails_after_revert(failed)).then_some(failed.since)
}

fn latest_phase<'a>(check: &Check<'_>, services: impl Iterator<Item = &'a Service>) -> Option<MaintenancePhase> {
    let mut latest = None;
    for service in services {
        for (node, maintenance) in &check.observed.maintenance {
            if check.now < maintenance.phase.expires_at() && is_interrupted(check, service, *node, maintenance) {
                latest = latest.max(Some(maintenance.phase));
            }
        }
    }
    latest
}

/// Returns whether the service ran on the node during its maintenance, and no task elsewhere has served during the
/// reported errors.
fn is_interrupted(check: &Check<'_>, service: &Service, node: NodeId, maintenance: &Maintenance) -> bool {
    let mut has_used_node = false;
    let mut has_running_task = false;
    let mut was_on_node = false;
    for task in check.tables.service_tasks(service.id) {
        if task.node == Some(node) {
            has_used_node = true;
            let is_recent = task.status.timestamp + MAINTENANCE_REPORT_LAG >= maintenance.began_at;
            was_on_node |= is_recent || !task.status.state.is_terminal();
        } else if !is_lost(check.tables, task) {
            if has_run_for(task, ERROR_RATE_LINGERS, check.now) {
                return false;
            }
            has_running_task |= task.status.state == TaskState::Running;
        }
    }
    // A service that stopped there earlier may be waiting for that node.
    was_on_node || (has_used_node && !has_running_task)
}
