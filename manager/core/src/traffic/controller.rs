//! Feeds the nodes' load reports to the judges of canaries and to the scalers, and turns their decisions into steps.
//!
//! A *canary* runs a service's new spec beside the old one, and its [`Judge`] decides from their requests whether to
//! promote it. A [`Scaler`] chooses the number of replicas of one autoscaled service.
//!
//! A service *sleeps* when it has been scaled to zero for lack of requests. It then has no scaler, and causes no work
//! here until a request for it is reported.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::model::{
    Canary, CanaryDeadlines, CanaryStage, LoadReport, NodeId, Service, ServiceId, Share, TaskState, Timestamp, Version,
};
use shoal_syntax::label::{PROMOTE_AFTER, ROLLBACK_AFTER};

use super::judge::{Judge, Verdict};
use super::samples::Samples;
use super::scaler::Scaler;
use crate::limits::{BATCH_WEIGHT, SCALE_PERIOD};
use crate::plan::Step;
use crate::predicates::{exited_on_its_own, is_live};
use crate::random::Random;
use crate::reconcile::{execute, execute_all, scale};
use crate::releases::canary;
use crate::store::{Change, PendingState, Slot, Tables};

/// The leader's memory about canaries and autoscaled services.
#[derive(Debug, Default)]
pub(crate) struct Controller {
    comparisons: BTreeMap<ServiceId, Comparison>,
    /// The canaries whose service or tasks have changed.
    changed: BTreeSet<ServiceId>,
    /// The autoscaled services that are awake.
    scalers: BTreeMap<ServiceId, Scaler>,
    samples: Samples,
    /// When the scalers decide next.
    scale_at: Timestamp,
}

/// The evidence about one canary.
#[derive(Debug)]
struct Comparison {
    /// The ID of the canary, which tells it from an earlier canary of the same service.
    id: Version,
    /// When this leader began to gather the evidence.
    since: Timestamp,
    judge: Judge,
}

impl Comparison {
    /// Acts on the judge's verdict, or on a deadline that has passed without one.
    fn decide(&mut self, tables: &Tables, id: ServiceId, now: Timestamp) -> Vec<Step> {
        let Some(service) = tables.service(id) else {
            return Vec::new();
        };
        let Some(canary) = service.canary.as_ref().filter(|canary| canary.id == self.id) else {
            return Vec::new();
        };
        if tables.is_held_by_recovery(&service.spec) {
            self.since = now;
            return Vec::new();
        }
        let judge = &mut self.judge;
        let elapsed = now.since(self.since);
        let deadlines = CanaryDeadlines::from_labels(&service.spec.labels).unwrap_or_default();
        let has_passed = |deadline: Option<Duration>| deadline.is_some_and(|deadline| elapsed >= deadline);
        let roll_back = |reason: String| canary::roll_back(tables, service, &reason, None, now);
        match judge.verdict(elapsed) {
            undecided @ (Verdict::Wait | Verdict::TooLittleTraffic) => {
                if has_passed(deadlines.promote_after) && !judge.is_suspect() {
                    return canary::promote(tables, id, &format!(" by {PROMOTE_AFTER}: {}", judge.evidence()));
                }
                if has_passed(deadlines.rollback_after) {
                    let evidence = judge.evidence();
                    return roll_back(format!("the canary had no verdict within {ROLLBACK_AFTER}: {evidence}"));
                }
                if undecided == Verdict::TooLittleTraffic && canary.stage != CanaryStage::Inconclusive {
                    let mut service = Service::clone(service);
                    set_stage(&mut service, CanaryStage::Inconclusive);
                    return vec![Step::SetService(Box::new(service))];
                }
                Vec::new()
            }
            Verdict::Promote => canary::promote(tables, id, &format!(": {}", judge.evidence())),
            Verdict::RollBack(fault) => roll_back(format!("the canary {fault}: {}", judge.evidence())),
        }
    }
}

impl Controller {
    /// Creates the controller of a new leader, which inherits no evidence or samples.
    pub(crate) fn new(tables: &Tables, now: Timestamp) -> Self {
        let mut controller = Self::default();
        for service in tables.services() {
            controller.track(service.id, Some(service), now);
        }
        controller
    }

    /// Follows a committed change of a service, or of a canary's task.
    pub(crate) fn on_change(&mut self, change: &Change, tables: &Tables, now: Timestamp) {
        if let Change::Service(service) = change
            && let Some(id) = service.id(|service| service.id)
        {
            self.track(id, service.after.as_deref(), now);
        } else if let Change::Task(task) = change
            && let Some(task) = &task.after
            && tables
                .service(task.service)
                .is_some_and(|service| service.is_canary_slot(task.slot))
        {
            self.changed.insert(task.service);
        }
    }

    /// Creates, keeps or drops the service's scaler and its comparison. `service` is `None` if it has been removed.
    fn track(&mut self, id: ServiceId, service: Option<&Service>, now: Timestamp) {
        if let Some(service) = service
            && !service.spec.is_stopped()
            && let Some(scale) = &service.scale
            && scale.replicas > 0
        {
            self.scalers
                .entry(id)
                .or_insert_with(|| Scaler::new(scale.replicas, now));
        } else {
            self.scalers.remove(&id);
        }
        let previous = self.comparisons.remove(&id);
        let Some(canary) = service.and_then(|service| service.canary.as_ref()) else {
            return;
        };
        self.changed.insert(id);
        let gets_traffic = canary.stage != CanaryStage::Starting && canary.share != Share::NONE;
        if gets_traffic {
            let comparison = match previous {
                Some(previous) if previous.id == canary.id => previous,
                Some(_) | None => Comparison {
                    id: canary.id,
                    since: now,
                    judge: Judge::new(canary.share),
                },
            };
            self.comparisons.insert(id, comparison);
        }
    }

    /// Takes a node's samples. Returns the sleeping services that have a request.
    pub(crate) fn on_report(
        &mut self,
        tables: &Tables,
        node: NodeId,
        report: LoadReport,
        now: Timestamp,
    ) -> Vec<ServiceId> {
        let mut requested = Vec::new();
        for (service, id, counts) in &report.canaries {
            if let Some(comparison) = self.comparisons.get_mut(service).filter(|known| known.id == *id) {
                comparison.judge.add(counts, now.since(comparison.since));
            }
        }
        for id in report.requests.iter().flat_map(BTreeMap::keys) {
            if let Some(scaler) = self.scalers.get_mut(id) {
                scaler.on_request(now);
            }
            if tables.service(*id).is_some_and(|service| service.is_asleep()) {
                requested.push(*id);
            }
        }
        self.samples.add(tables, node, report, now);
        requested
    }

    /// Postpones the sleep of all services, because a node that connects may have had requests that it could not
    /// report.
    pub(crate) fn on_session(&mut self, now: Timestamp) {
        for scaler in self.scalers.values_mut() {
            scaler.on_request(now);
        }
    }

    /// Makes the decisions that are due. Scaling that does not fit in the open log entry waits for a later call.
    pub(crate) fn advance(&mut self, pending: &mut PendingState, random: &mut Random) {
        let now = pending.now();
        while let Some(id) = self.changed.pop_first() {
            let steps = check_tasks(pending.tables(), id, now);
            execute_all(pending, random, steps);
        }
        for (id, comparison) in &mut self.comparisons {
            let steps = comparison.decide(pending.tables(), *id, now);
            execute_all(pending, random, steps);
        }
        if now >= self.scale_at && !self.scalers.is_empty() {
            self.scale_at = now + SCALE_PERIOD;
            self.scale(pending, random);
        }
    }

    /// Asks each scaler for a decision, and writes the new numbers of replicas.
    fn scale(&mut self, pending: &mut PendingState, random: &mut Random) {
        let now = pending.now();
        self.samples.refresh(pending.tables(), now);
        for (id, scaler) in &mut self.scalers {
            let tables = pending.tables();
            let Some(service) = tables.service(*id) else { continue };
            let (Some(settings), Some(current)) = (service.autoscale(), &service.scale) else {
                continue;
            };
            // A sleeping service gets no probes, and the release would succeed without their verdict.
            let release = tables.watching_release(&service.spec);
            if release.is_some_and(|release| !release.judged_routes.is_empty()) {
                scaler.on_request(now);
            }
            let load = self.samples.load(tables, service, &settings, now);
            let Some((replicas, reason)) = scaler.decide(&settings, current.replicas, &load, now) else {
                continue;
            };
            // The open log entry is full, so the next call of `advance` scales the remaining services.
            if pending.weight() >= BATCH_WEIGHT {
                self.scale_at = now;
                return;
            }
            let stable_task = tables
                .service_tasks(*id)
                .find(|task| is_live(task) && !service.is_canary_slot(task.slot));
            let mut scaled = Service::clone(service);
            scale::set(&mut scaled, replicas, &reason);
            let falls_asleep = replicas == 0;
            // A sleeping service has no tasks, so it must remember which node has its image and which slot has its
            // data.
            if falls_asleep && let (Some(scale), Some(task)) = (&mut scaled.scale, stable_task) {
                scale.last_node = task.node;
                scale.last_slot = Some(task.slot);
            }
            execute(pending, random, Step::SetService(Box::new(scaled)));
        }
    }

    /// Returns the service with the evidence about its canary in the update status.
    pub(crate) fn with_evidence(&self, service: &Service) -> Service {
        let mut shown = service.clone();
        if service.canary.is_some()
            && let Some(comparison) = self.comparisons.get(&service.id)
            && let Some(status) = &mut shown.update_status
        {
            status.message = canary::message(service, Some(&comparison.judge.evidence()));
        }
        shown
    }

    /// Explains the number of replicas of an autoscaled service.
    pub(crate) fn scaling_notes(&self, tables: &Tables, service: &Service, now: Timestamp) -> Vec<String> {
        let (Some(settings), Some(scale)) = (service.autoscale(), &service.scale) else {
            return Vec::new();
        };
        if service.is_asleep() {
            return vec![format!("asleep until the next request to its route: {}", scale.reason)];
        }
        let mut notes = vec![format!(
            "autoscaled to {} within {}-{}: {}",
            scale.replicas, settings.min, settings.max, scale.reason
        )];
        if settings.min < settings.max {
            let load = self.samples.load(tables, service, &settings, now);
            notes.push(format!("the load is {}", load.describe(&settings)));
            if let Some(obstacle) = load.obstacle {
                notes.push(format!("it does not scale down while {obstacle}"));
            }
            if let Some(obstacle) = load.sleep_obstacle {
                notes.push(format!("it does not sleep while {obstacle}"));
            }
        }
        notes
    }
}

/// Rolls a canary back if one of its tasks has exited, and gives it traffic once all of them run.
fn check_tasks(tables: &Tables, id: ServiceId, now: Timestamp) -> Vec<Step> {
    let Some(mut service) = tables.service(id).map(|service| Service::clone(service)) else {
        return Vec::new();
    };
    canary::add_slots(tables, &mut service);
    let Some(Canary { slots, stage, .. }) = service.canary.as_deref() else {
        return Vec::new();
    };
    let canary_tasks = slots
        .iter()
        .flat_map(|slot| tables.slot_tasks((id, Slot::Number(*slot))));
    let tasks: Vec<_> = canary_tasks.filter(|task| task.desired != TaskState::Remove).collect();
    if let Some(task) = tasks.iter().find(|task| exited_on_its_own(task)) {
        let cause = if task.status.error.is_empty() {
            "it exited"
        } else {
            &task.status.error
        };
        let reason = format!("a canary task failed: {cause}");
        return canary::roll_back(tables, &service, &reason, Some(task.id), now);
    }
    if *stage == CanaryStage::Starting && slots.iter().all(|slot| canary::is_running(tables, id, *slot)) {
        set_stage(&mut service, CanaryStage::Ready);
    }
    if let Some(status) = &mut service.update_status {
        let unplaced = tasks
            .iter()
            .find(|task| is_live(task) && task.status.state < TaskState::Assigned);
        status.pending_reason = unplaced.map(|task| task.status.error.clone()).unwrap_or_default();
    }
    vec![Step::SetService(Box::new(service))]
}

fn set_stage(service: &mut Service, stage: CanaryStage) {
    if let Some(canary) = &mut service.canary {
        canary.stage = stage;
    }
    let message = canary::message(service, None);
    if let Some(status) = &mut service.update_status {
        status.message = message;
    }
}
