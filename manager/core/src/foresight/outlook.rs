//! What comes of a change on a course: which tasks start, move, stop or wait, service by service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    Availability, ControlError, ControlErrorKind, ControlRequest, Forecast, HostName, NodeId, NodeSpec, Rollback,
    Service, ServiceForecast, ServiceId, ServiceSpec, Task, TaskChange, TaskExplanation, TaskForecast, TaskId,
    TaskState, Timestamp, UpdateStatus, WhatIf,
};

use super::course::{Budget, Course, Running};
use super::quorum::Quorum;
use super::survey::{host, lonely_volumes};
use crate::control::{find_node, status, write};
use crate::deciders::condition::is_live;
use crate::deciders::membership::MembersView;
use crate::deciders::memory::Memory;
use crate::deciders::moves::is_paused;
use crate::explain;
use crate::limits::FORECAST_TASKS_MAX;
use crate::schedule::SCHEDULE;
use crate::store::{Slot, Tables};

/// A change on a course, as far as it was followed.
#[derive(Debug)]
pub(crate) struct Outlook {
    course: Course,
    notes: Vec<String>,
    is_whole: bool,
}

impl Outlook {
    /// Makes the change.
    ///
    /// # Errors
    /// The refusal with which it would meet in earnest.
    pub(crate) fn new(mut course: Course, what_if: &WhatIf, members: &MembersView) -> Result<Self, ControlError> {
        let notes = apply(&mut course, what_if, members)?;
        Ok(Self { course, notes, is_whole: false })
    }

    /// Follows it further. True: it has come to its end.
    pub(crate) fn advance(&mut self, memory: &Memory, budget: &mut Budget) -> bool {
        self.is_whole = self.course.follow(memory, budget);
        self.is_whole
    }

    /// What came of it.
    pub(crate) fn finish(mut self) -> Forecast {
        let (lasts, now) = (self.course.elapsed(), self.course.now());
        let touched = self.course.touched().clone();
        let after: Vec<Seen> = touched.keys().map(|id| Seen::of(self.course.tables(), *id, Some(now))).collect();
        // One copy of the tables serves both: what came of it is read, then it is undone.
        self.course.undo();
        let before = touched.keys().map(|id| Seen::of(self.course.tables(), *id, None));
        let pairs = before.zip(after).zip(&touched);
        let told = pairs.filter_map(|((before, after), (id, counts))| of_service(*id, *counts, (before, after)));
        let mut services: Vec<ServiceForecast> = told.collect();
        services.sort_by(|left, right| (&left.name, left.service).cmp(&(&right.name, right.service)));
        Forecast { services, notes: self.notes, lasts, is_whole: self.is_whole }
    }
}

/// A service at one end of the course.
struct Seen {
    service: Option<Arc<Service>>,
    wanted: u64,
    slots: BTreeMap<Slot, Place>,
    /// Tasks that have no node.
    unplaced: usize,
    waiting: Vec<TaskExplanation>,
}

/// The task that is wanted in a slot.
struct Place {
    task: TaskId,
    name: String,
    host: Option<HostName>,
}

impl Seen {
    /// With where its tasks stand at a time, when that is of interest.
    fn of(tables: &Tables, id: ServiceId, at: Option<Timestamp>) -> Self {
        let service = tables.service(id).cloned();
        let place = |(slot, tasks): (Slot, Vec<&Arc<Task>>)| {
            let task = wanted_of(&tasks)?;
            Some((slot, Place { task: task.id, name: explain::name(task), host: host(tables, task) }))
        };
        let explained = service.as_deref().zip(at).map(|(service, at)| explain::service(tables, service, at));
        Self {
            wanted: service.as_ref().map_or(0, |service| status(tables, service).desired),
            slots: tables.service_slots(id).filter_map(place).collect(),
            unplaced: tables.service_tasks(id).filter(|task| is_unplaced(task)).count(),
            waiting: explained.map(|told| told.tasks).unwrap_or_default(),
            service,
        }
    }

    fn update(&self) -> Option<&UpdateStatus> {
        self.service.as_ref()?.update_status.as_ref()
    }
}

/// What tasks lose with the nodes that they are to leave: what they wrote there, or a version that works.
fn left_behind(tables: &Tables, what_if: &WhatIf) -> Result<Vec<String>, ControlError> {
    let nodes = what_if.drain.iter().chain(&what_if.lose).map(|reference| Ok(find_node(tables, reference)?.id));
    let nodes: BTreeSet<NodeId> = nodes.collect::<Result<_, ControlError>>()?;
    let volumes = lonely_volumes(tables, &nodes).join(", ");
    let data = (!volumes.is_empty()).then(|| format!("what is in these volumes stays behind on its host: {volumes}"));
    let is_there = |service: &Service| nodes.iter().any(|node| tables.active_on(service.id, *node) > 0);
    let paused = tables.services().filter(|service| is_paused(service) && is_there(service)).map(|service| {
        let name = &service.spec.name;
        format!("the update of {name} is paused, and tasks that move get the version that failed: roll it back first")
    });
    Ok(data.into_iter().chain(paused).collect())
}

/// Makes the change, by the same checks as when it is asked for in earnest. Answers what there is to say of it.
fn apply(course: &mut Course, what_if: &WhatIf, members: &MembersView) -> Result<Vec<String>, ControlError> {
    if what_if.spec.is_none() && what_if.drain.is_empty() && what_if.lose.is_empty() {
        let text = "nothing to look at: give a service's spec, nodes to drain, or nodes to lose";
        return Err(ControlError::new(ControlErrorKind::Invalid, text));
    }
    let mut notes = Vec::new();
    if let Some(spec) = &what_if.spec {
        notes.push(wish(course, spec, members)?);
        if spec.labels.contains_key(SCHEDULE) {
            notes
                .push("it runs on a schedule: its tasks are made when a run is due, and are not shown here".to_owned());
        } else if spec.mode.is_job() {
            notes.push("it is a job: its first tasks are shown, and others follow as those end".to_owned());
        }
    }
    notes.extend(left_behind(course.tables(), what_if)?);
    for reference in &what_if.drain {
        let node = find_node(course.tables(), reference)?;
        let spec = NodeSpec { availability: Availability::Drain, ..node.spec.clone() };
        let request = ControlRequest::UpdateNode { node: node.id, version: node.meta.version, spec };
        write(&mut course.draft, &mut course.random, members, request)?;
    }
    let mut lost = BTreeSet::new();
    for reference in &what_if.lose {
        lost.insert(find_node(course.tables(), reference)?.id);
    }
    let quorum = Quorum::without(course.tables(), members, &lost);
    if quorum.is_lost() {
        let Quorum { voters, reachable, lost: gone } = quorum;
        notes.push(format!(
            "the managers lose their quorum: of {voters} that vote, {gone} are lost and {reachable} stay in reach; nothing of what follows is decided before enough are back"
        ));
    }
    lost.iter().for_each(|node| course.lose(*node));
    Ok(notes)
}

/// A service is made, or the one of that name updated.
fn wish(course: &mut Course, spec: &ServiceSpec, members: &MembersView) -> Result<String, ControlError> {
    let mut spec = Box::new(spec.clone());
    let name = spec.name.clone();
    let (request, note) = match course.tables().service_named(&name) {
        None => (ControlRequest::CreateService { spec }, format!("service {name} is created")),
        Some(present) => {
            let credentials = &mut spec.task.container.pull_credentials;
            if credentials.is_none() {
                credentials.clone_from(&present.spec.task.container.pull_credentials);
            }
            let (service, version, rollback) = (present.id, present.meta.version, Rollback::No);
            let request = ControlRequest::UpdateService { service, version, spec, rollback };
            (request, format!("service {name} is updated"))
        }
    };
    write(&mut course.draft, &mut course.random, members, request)?;
    Ok(note)
}

/// `None`: nothing came of it.
fn of_service(id: ServiceId, counts: Running, (before, after): (Seen, Seen)) -> Option<ServiceForecast> {
    let service = after.service.as_ref().or(before.service.as_ref())?;
    let update = after.update().filter(|status| before.update() != Some(status));
    let same_spec = before.service.as_ref().is_some_and(|was| was.spec == service.spec);
    let (tasks, staying) = changes(&before, &after);
    if tasks.is_empty() && update.is_none() && same_spec && after.unplaced <= before.unplaced {
        return None;
    }
    Some(ServiceForecast {
        service: id,
        name: service.spec.name.clone(),
        wanted: after.wanted,
        before: counts.before,
        after: counts.now,
        fewest: counts.fewest,
        update: update.map(UpdateStatus::text).unwrap_or_default(),
        left_out: tasks.len().saturating_sub(FORECAST_TASKS_MAX) as u64,
        tasks: tasks.into_iter().take(FORECAST_TASKS_MAX).collect(),
        staying,
        waiting: after.waiting,
    })
}

/// What becomes of every slot, and how many stay as they are.
fn changes(before: &Seen, after: &Seen) -> (Vec<TaskForecast>, u64) {
    let slots: BTreeSet<Slot> = before.slots.keys().chain(after.slots.keys()).copied().collect();
    let (mut changed, mut staying) = (Vec::new(), 0);
    for slot in slots {
        let (was, is) = (before.slots.get(&slot), after.slots.get(&slot));
        let host = |place: Option<&Place>| place.and_then(|place| place.host.clone());
        let (from, to) = (host(was), host(is));
        let change = match (was, is, &from, &to) {
            (Some(was), Some(is), ..) if was.task == is.task && from == to => {
                staying += u64::from(to.is_some());
                continue;
            }
            (_, None, ..) => TaskChange::Stops,
            (_, Some(_), _, None) => TaskChange::Waits,
            (_, Some(_), None, Some(_)) => TaskChange::Starts,
            (_, Some(_), Some(from), Some(to)) if from == to => TaskChange::Replaced,
            (_, Some(_), Some(_), Some(_)) => TaskChange::Moves,
        };
        if let Some(place) = is.or(was) {
            changed.push(TaskForecast { name: place.name.clone(), change, from, to });
        }
    }
    (changed, staying)
}

/// The task that is wanted: one that runs before others.
fn wanted_of<'a>(tasks: &[&'a Arc<Task>]) -> Option<&'a Arc<Task>> {
    let live = || tasks.iter().rev().copied().filter(|task| is_live(task));
    live().find(|task| task.status.state == TaskState::Running).or_else(|| live().next())
}

fn is_unplaced(task: &Task) -> bool {
    is_live(task) && task.status.state < TaskState::Assigned
}
