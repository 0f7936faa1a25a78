//! Ends the hold of a service that waits for its dependencies, and removes the one-off jobs that nothing needs any
//! more.
//!
//! A *held* service starts and replaces no tasks. Two kinds of hold are ended elsewhere. If a *release* (the deployment
//! of a stack) has yet to update the service, the release ends the hold. A one-off job is held until its client starts
//! it.

use shoal_proto::model::{Condition, EntryStage, ONE_OFF_OF, Service, Timestamp};

use super::readiness::{Readiness, dependencies, readiness, release_stage};
use crate::limits::{ONE_OFF_LINGER, ONE_OFF_START_WAIT, RELEASE_POLL};
use crate::plan::{Plan, Step};
use crate::store::Tables;

/// Plans the end of the service's hold or, for a one-off job, its removal.
pub(crate) fn decide(tables: &Tables, service: &Service, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let spec = &service.spec;
    if spec.is_one_off() {
        match expiry(tables, service) {
            Some(at) if at <= now => plan.push(Step::DeleteService { service: service.id }),
            _ => plan.wake_at(now + ONE_OFF_LINGER),
        }
    } else if service.is_held && release_stage(tables, spec.stack(), &spec.name).is_none() {
        match dependencies(tables, spec) {
            Readiness::Ready => plan.push(Step::EndHold { service: service.id }),
            Readiness::Pending(_) | Readiness::Failed(_) => plan.wake_at(now + RELEASE_POLL),
        }
    }
    plan
}

/// Returns when a one-off job may be removed, or `None` while it runs or a release uses it as a hook.
fn expiry(tables: &Tables, job: &Service) -> Option<Timestamp> {
    if job.is_held {
        return Some(job.meta.created_at + ONE_OFF_START_WAIT);
    }
    let parent_service = job.spec.labels.get(ONE_OFF_OF)?;
    let stage = release_stage(tables, job.spec.stack(), parent_service);
    if matches!(stage, Some(EntryStage::Hook { .. }))
        || matches!(readiness(tables, job, Condition::Completed), Readiness::Pending(_))
    {
        return None;
    }
    let ended = tables.service_tasks(job.id).map(|task| task.meta.updated_at).max();
    Some(ended.unwrap_or(job.meta.updated_at) + ONE_OFF_LINGER)
}
