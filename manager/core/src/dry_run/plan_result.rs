//! Computes the result of `plan`: which tasks of each service start, move, stop or wait after a change.
//!
//! The change, a [`WhatIf`], is applied to a [`Sandbox`], in which the real reconcilers run on a copy of the store. The
//! forecast compares each affected service before and after that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    Availability, ControlError, ControlErrorKind, ControlRequest, Forecast, HostName, NodeId, NodeSpec, Rollback,
    Service, ServiceForecast, ServiceId, ServiceSpec, Task, TaskChange, TaskExplanation, TaskForecast, TaskId,
    TaskState, Timestamp, UpdateStatus, WAIT_FOR_VOLUMES, WhatIf,
};
use shoal_syntax::human::counted;
use shoal_syntax::label::SCHEDULE;

use super::failure_analysis::host;
use super::quorum::Quorum;
use super::sandbox::{Budget, RunningCounts, Sandbox};
use crate::control::write;
use crate::explain::{self, status};
use crate::limits::FORECAST_TASKS_MAX;
use crate::lookup::find_node;
use crate::names::task_name;
use crate::predicates::is_live;
use crate::reconcile::execute_all;
use crate::reconcile::leader_cache::LeaderCache;
use crate::reconcile::membership::MembersView;
use crate::reconcile::migration::is_paused;
use crate::releases::canary;
use crate::store::{Slot, Tables};
use crate::volumes::advice::{path_list, volume_list};
use crate::volumes::records::{self, Records};

/// A change that is being simulated in a sandbox.
#[derive(Debug)]
pub(crate) struct PlanRun {
    sandbox: Sandbox,
    notes: Vec<String>,
    /// The data on the nodes that the change drains or loses.
    evacuated: Records,
    /// The planned service, until its canary is assumed to be promoted.
    canary: Option<ServiceId>,
    is_complete: bool,
}

impl PlanRun {
    /// Applies the change to the sandbox.
    ///
    /// # Errors
    /// Fails with the error that the real change would get.
    pub(crate) fn new(mut sandbox: Sandbox, what_if: &WhatIf, members: &MembersView) -> Result<Self, ControlError> {
        let notes = apply(&mut sandbox, what_if, members)?;
        let nodes = find_nodes(sandbox.tables(), what_if.drain.iter().chain(&what_if.lose))?;
        let evacuated = records::service_data_on(sandbox.tables(), &nodes);
        let service = what_if
            .spec
            .as_ref()
            .and_then(|spec| sandbox.tables().service_named(&spec.name));
        let canary = service
            .filter(|service| service.canary.is_some())
            .map(|service| service.id);
        Ok(Self {
            sandbox,
            notes,
            evacuated,
            canary,
            is_complete: false,
        })
    }

    /// Continues the simulation. Returns true once it has finished.
    pub(crate) fn advance(&mut self, cache: &LeaderCache, budget: &mut Budget) -> bool {
        self.is_complete = self.sandbox.run(cache, budget);
        // A canary waits for a verdict that the sandbox cannot give. If all of its tasks have a node, promote it and
        // simulate the rest of the update.
        if self.is_complete
            && let Some(id) = self.canary.take()
            && !self.sandbox.tables().service_tasks(id).any(|task| is_unplaced(task))
        {
            self.notes.push(
                "a canary runs first: this assumes that it is promoted, and leaves out the wait for the verdict"
                    .to_owned(),
            );
            let steps = canary::promote(self.sandbox.tables(), id, "");
            execute_all(&mut self.sandbox.pending_state, &mut self.sandbox.random, steps);
            return self.advance(cache, budget);
        }
        self.is_complete
    }

    /// Builds the forecast.
    pub(crate) fn finish(mut self) -> Forecast {
        let duration = self.sandbox.elapsed();
        let now = self.sandbox.now();
        let touched = self.sandbox.touched().clone();
        let after: Vec<ServiceSnapshot> = touched
            .keys()
            .map(|id| ServiceSnapshot::capture(self.sandbox.tables(), *id, Some(now)))
            .collect();
        let mut left_volumes = self.left_behind();
        // One copy of the store serves for both ends: read the final state, then revert it to read the initial one.
        self.sandbox.undo();
        let mut services: Vec<ServiceForecast> = Vec::new();
        for ((id, counts), after) in touched.iter().zip(after) {
            let before = ServiceSnapshot::capture(self.sandbox.tables(), *id, None);
            services.extend(service_forecast(*id, *counts, before, after));
        }
        services.sort_by(|left, right| (&left.name, left.service).cmp(&(&right.name, right.service)));
        let tables = self.sandbox.tables();
        // Leave out the copies that had been left behind even before the change.
        left_volumes.retain(|record| tables.volume_record(record.id).is_none_or(|before| before.is_current));
        if !left_volumes.is_empty() {
            let volumes = volume_list(tables, &left_volumes).join(", ");
            self.notes.push(format!(
                "these volumes are left behind, and their tasks start without the data: {volumes}; to make a task wait \
                 instead, set the service label {WAIT_FOR_VOLUMES}=always"
            ));
        }
        left_volumes.append(&mut self.evacuated);
        let volumes = volume_list(tables, &left_volumes);
        Forecast {
            services,
            notes: self.notes,
            volumes,
            duration,
            is_complete: self.is_complete,
        }
    }

    /// Returns the local volumes whose tasks have gone to another node without them, in the affected services.
    fn left_behind(&self) -> Records {
        let tables = self.sandbox.tables();
        let services = self.sandbox.touched().keys().filter_map(|id| tables.service(*id));
        let records = services.flat_map(|service| tables.service_volume_records(&service.spec.name));
        records.filter(|record| record.is_left_behind()).cloned().collect()
    }
}

/// The state of a service before or after the change.
struct ServiceSnapshot {
    service: Option<Arc<Service>>,
    desired: u64,
    slots: BTreeMap<Slot, SlotTask>,
    /// The number of unassigned tasks.
    unplaced: usize,
    waiting: Vec<TaskExplanation>,
}

/// The live task of a slot.
struct SlotTask {
    task: TaskId,
    name: String,
    host: Option<HostName>,
}

impl ServiceSnapshot {
    /// Captures a service. If `at` is given, also explains its waiting tasks at that time.
    fn capture(tables: &Tables, id: ServiceId, at: Option<Timestamp>) -> Self {
        let service = tables.service(id).cloned();
        let mut slots = BTreeMap::new();
        for (slot, tasks) in tables.service_slots(id) {
            let Some(task) = live_task(&tasks) else { continue };
            let slot_task = SlotTask {
                task: task.id,
                name: task_name(task),
                host: host(tables, task),
            };
            slots.insert(slot, slot_task);
        }
        let explained = service
            .as_deref()
            .zip(at)
            .map(|(service, at)| explain::service(tables, service, at));
        Self {
            desired: service.as_ref().map_or(0, |service| status(tables, service).desired),
            slots,
            unplaced: tables.service_tasks(id).filter(|task| is_unplaced(task)).count(),
            waiting: explained.map(|explanation| explanation.tasks).unwrap_or_default(),
            service,
        }
    }

    fn update(&self) -> Option<&UpdateStatus> {
        self.service.as_ref()?.update_status.as_ref()
    }
}

fn find_nodes<'a>(
    tables: &Tables,
    references: impl Iterator<Item = &'a String>,
) -> Result<BTreeSet<NodeId>, ControlError> {
    references
        .map(|reference| Ok(find_node(tables, reference)?.id))
        .collect()
}

/// Warns about what tasks lose by leaving the nodes: local volume data, or a working version during a paused update.
fn evacuation_warnings(tables: &Tables, what_if: &WhatIf) -> Result<Vec<String>, ControlError> {
    let nodes = find_nodes(tables, what_if.drain.iter().chain(&what_if.lose))?;
    let volumes = volume_list(tables, &records::service_data_on(tables, &nodes)).join(", ");
    let mut warnings = Vec::new();
    if !volumes.is_empty() {
        warnings.push(format!(
            "the data in these volumes stays behind on its host: {volumes}; to keep it, move it while the host is up: \
             shoal node update --availability drain --move-volumes NODE"
        ));
    }
    let paths = path_list(tables, &nodes).join(", ");
    if !paths.is_empty() {
        warnings.push(format!(
            "these host paths stay on their host, and no move copies them: {paths}"
        ));
    }
    let runs_on_nodes = |service: &Service| nodes.iter().any(|node| tables.active_on(service.id, *node) > 0);
    let paused_services = tables.services().filter(|service| is_paused(service));
    for service in paused_services.filter(|service| runs_on_nodes(service)) {
        let name = &service.spec.name;
        warnings.push(format!(
            "the update of {name} is paused, and tasks that move get the version that failed: roll it back first"
        ));
    }
    Ok(warnings)
}

/// Applies the change with the same validation as a real request. Returns notes for the user.
fn apply(sandbox: &mut Sandbox, what_if: &WhatIf, members: &MembersView) -> Result<Vec<String>, ControlError> {
    let has_other_parts = what_if.spec.is_some() || !what_if.drain.is_empty() || !what_if.lose.is_empty();
    if !has_other_parts && what_if.activate.is_empty() {
        let text = "nothing to plan: specify a service spec, or nodes to drain, activate or lose";
        return Err(ControlError::new(ControlErrorKind::Invalid, text));
    }
    if has_other_parts && !what_if.activate.is_empty() {
        let text = "the activation of nodes cannot be planned together with other changes: plan it separately";
        return Err(ControlError::new(ControlErrorKind::Invalid, text));
    }
    let mut notes = Vec::new();
    if let Some(spec) = &what_if.spec {
        notes.push(apply_spec(sandbox, spec, members)?);
        if spec.labels.contains_key(SCHEDULE) {
            notes.push(
                "the job is scheduled: its tasks are created when a run is due, and are not shown here".to_owned(),
            );
        } else if spec.mode.is_job() {
            notes.push("this is a job: its first tasks are shown, and more follow as those complete".to_owned());
        }
    }
    notes.extend(evacuation_warnings(sandbox.tables(), what_if)?);
    let drained = what_if.drain.iter().map(|reference| (reference, Availability::Drain));
    let activated = what_if
        .activate
        .iter()
        .map(|reference| (reference, Availability::Active));
    for (reference, availability) in drained.chain(activated) {
        set_availability(sandbox, reference, availability, members)?;
    }
    let lost = find_nodes(sandbox.tables(), what_if.lose.iter())?;
    let quorum = Quorum::without(sandbox.tables(), members, &lost);
    if quorum.is_lost() {
        let Quorum {
            voters,
            reachable,
            lost: lost_voters,
        } = quorum;
        notes.push(format!(
            "the managers lose their quorum: {lost_voters} of {} lost, {reachable} still reachable; none of the following happens until enough return", counted(voters, "voter")
        ));
    }
    for node in lost {
        sandbox.lose(node);
    }
    Ok(notes)
}

fn set_availability(
    sandbox: &mut Sandbox,
    reference: &str,
    availability: Availability,
    members: &MembersView,
) -> Result<(), ControlError> {
    let node = find_node(sandbox.tables(), reference)?;
    let spec = NodeSpec {
        availability,
        ..node.spec.clone()
    };
    let request = ControlRequest::UpdateNode {
        node: node.id,
        version: node.meta.version,
        spec,
    };
    submit(sandbox, members, request)
}

/// Validates and applies a request in the sandbox, as the leader would for a client.
fn submit(sandbox: &mut Sandbox, members: &MembersView, request: ControlRequest) -> Result<(), ControlError> {
    write(
        &mut sandbox.pending_state,
        &mut sandbox.random,
        members,
        &Default::default(),
        Default::default(),
        request,
    )?;
    Ok(())
}

/// Creates the service, or updates the existing one with that name. Returns a note that says which.
fn apply_spec(sandbox: &mut Sandbox, spec: &ServiceSpec, members: &MembersView) -> Result<String, ControlError> {
    let mut spec = Box::new(spec.clone());
    let name = spec.name.clone();
    let (request, note) = match sandbox.tables().service_named(&name) {
        None => (
            ControlRequest::CreateService { spec },
            format!("service {name} is created"),
        ),
        Some(existing) => {
            // A spec without pull credentials keeps those of the service, so that their absence does not count as a
            // change.
            let credentials = &mut spec.task.container.pull_credentials;
            if credentials.is_none() {
                credentials.clone_from(&existing.spec.task.container.pull_credentials);
            }
            let service = existing.id;
            let version = existing.meta.version;
            let rollback = Rollback::No;
            let request = ControlRequest::UpdateService {
                service,
                version,
                spec,
                rollback,
            };
            (request, format!("service {name} is updated"))
        }
    };
    submit(sandbox, members, request)?;
    Ok(note)
}

/// Builds a service's forecast, or returns `None` if the change does not affect it.
fn service_forecast(
    id: ServiceId,
    counts: RunningCounts,
    before: ServiceSnapshot,
    after: ServiceSnapshot,
) -> Option<ServiceForecast> {
    let service = after.service.as_ref().or(before.service.as_ref())?;
    let update = after.update().filter(|status| before.update() != Some(status));
    let same_spec = before.service.as_ref().is_some_and(|was| was.spec == service.spec);
    let (tasks, unchanged) = changes(&before, &after);
    if tasks.is_empty() && update.is_none() && same_spec && after.unplaced <= before.unplaced {
        return None;
    }
    Some(ServiceForecast {
        service: id,
        name: service.spec.name.clone(),
        desired: after.desired,
        before: counts.before,
        after: counts.now,
        min_running: counts.fewest,
        update: update.map(UpdateStatus::text).unwrap_or_default(),
        omitted: tasks.len().saturating_sub(FORECAST_TASKS_MAX) as u64,
        tasks: tasks.into_iter().take(FORECAST_TASKS_MAX).collect(),
        unchanged,
        waiting: after.waiting,
    })
}

/// Returns the change for each affected slot, and the number of unchanged slots.
fn changes(before: &ServiceSnapshot, after: &ServiceSnapshot) -> (Vec<TaskForecast>, u64) {
    let slots: BTreeSet<Slot> = before.slots.keys().chain(after.slots.keys()).copied().collect();
    let mut changed = Vec::new();
    let mut unchanged = 0;
    for slot in slots {
        let old_task = before.slots.get(&slot);
        let new_task = after.slots.get(&slot);
        let host = |slot_task: Option<&SlotTask>| slot_task.and_then(|slot_task| slot_task.host.clone());
        let from = host(old_task);
        let to = host(new_task);
        if let (Some(old_task), Some(new_task)) = (old_task, new_task)
            && old_task.task == new_task.task
            && from == to
        {
            // A task that still has no node is not counted.
            if to.is_some() {
                unchanged += 1;
            }
            continue;
        }
        let change = if new_task.is_none() {
            TaskChange::Stops
        } else if to.is_none() {
            TaskChange::Waits
        } else if from.is_none() {
            TaskChange::Starts
        } else if from == to {
            TaskChange::Replaced
        } else {
            TaskChange::Moves
        };
        if let Some(slot_task) = new_task.or(old_task) {
            changed.push(TaskForecast {
                name: slot_task.name.clone(),
                change,
                from,
                to,
            });
        }
    }
    (changed, unchanged)
}

/// Returns the slot's live task, preferring a running one.
fn live_task<'a>(tasks: &[&'a Arc<Task>]) -> Option<&'a Arc<Task>> {
    let live = || tasks.iter().rev().copied().filter(|task| is_live(task));
    live()
        .find(|task| task.status.state == TaskState::Running)
        .or_else(|| live().next())
}

fn is_unplaced(task: &Task) -> bool {
    is_live(task) && task.status.state < TaskState::Assigned
}
