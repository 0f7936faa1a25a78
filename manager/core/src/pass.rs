//! One pass: everything that may need a decision is asked of its decider, in the order in which one serves the next.
//!
//! Owns that order. Where the steps go is the [`Field`]'s affair: the leader's draft, whose commands enter the log, or a
//! copy on which it is looked what would come of a change.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{NodeId, Service, ServiceId, ServiceMode, Timestamp, Volume, VolumeId};

use crate::deciders::allocator::Cursor;
use crate::deciders::memory::Memory;
use crate::deciders::{
    Plan, allocator, enforcer, global, job, reaper, replicated, restart, scheduler, timetable, update, volumes,
};
use crate::dirty::Dirty;
use crate::limits::PLAN_STEPS;
use crate::store::{SlotKey, Tables};

/// What passes are made over.
pub(crate) trait Field {
    /// Why a pass can't go on.
    type Stop;

    /// As all steps so far have left them.
    fn tables(&self) -> &Tables;

    /// The time of all decisions of the pass.
    fn now(&self) -> Timestamp;

    /// The same by the wall clock, which may have been set since. `None`: schedules stand still.
    fn wall_clock(&self) -> Option<Timestamp>;

    /// What was seen beyond the tables.
    fn memory(&self) -> &Memory;

    /// Nodes whose kernels may still lead connections to a service elsewhere than the tables say.
    fn lagging(&self, service: ServiceId) -> Vec<NodeId>;

    /// Where the allocator's searches ended.
    fn cursor(&mut self) -> &mut Cursor;

    /// Takes steps.
    fn perform(&mut self, plan: Plan) -> Result<(), Self::Stop>;

    /// Counts what was looked at, in tasks. False: the rest is for the next pass.
    fn spend(&mut self, work: usize) -> bool;

    /// Takes a look at a service now, or sets a timer for it.
    fn in_its_turn(&mut self, service: ServiceId, look: Look<Self>) -> Result<bool, Self::Stop> {
        look(self, service, PLAN_STEPS)
    }

    /// A service is to be looked at again then; `None`: by change only.
    fn set_timer(&mut self, service: ServiceId, at: Option<Timestamp>);
}

/// Decides upon one service, in plans of so many steps. False: the rest is for the next pass.
pub(crate) type Look<F> = fn(&mut F, ServiceId, usize) -> Result<bool, <F as Field>::Stop>;

/// Decides what is dirty; who is silent was decided before. What is more than one pass may do stays dirty.
pub(crate) fn pass<F: Field>(field: &mut F, dirty: &mut Dirty) -> Result<(), F::Stop> {
    let (mut changed, mut unfinished) = (BTreeSet::new(), BTreeSet::new());
    while let Some(service) = dirty.take_service() {
        changed.insert(service);
        if !field.in_its_turn(service, orchestrate)? {
            unfinished.insert(service);
        }
        if !field.spend(1) {
            break;
        }
    }
    // A large plan is seen through in the pass that made it.
    dirty.allocate |= !unfinished.is_empty();
    dirty.services.append(&mut unfinished);
    let mut place = std::mem::take(&mut dirty.place);
    if dirty.allocate {
        // What was just made waits for a node as well.
        place |= field.tables().fresh_tasks().next().is_some();
        if std::mem::take(&mut dirty.serve_all) {
            changed.extend(field.tables().services().map(|service| service.id));
        }
        // Services that are left have perhaps changed, too.
        dirty.allocate = !allocate(field, changed)? || !dirty.services.is_empty();
    }
    // Around the scheduler: a volume stays on its node for a task that follows another there.
    let changed_volumes = std::mem::take(&mut dirty.volumes);
    tend(field, &changed_volumes, volumes::decide_users)?;
    if place {
        let plan = scheduler::decide(field.tables(), field.memory(), field.now());
        dirty.place = plan.is_full();
        field.perform(plan)?;
    }
    tend(field, &changed_volumes, volumes::decide_publications)?;
    if std::mem::take(&mut dirty.balance) {
        let plan = scheduler::rebalance(field.tables(), field.memory(), field.now());
        field.perform(plan)?;
    }
    enforce(field, &mut dirty.nodes)?;
    reap(field, &mut dirty.slots)
}

/// The part of a pass by which tasks that lost their node get another: each is replaced, and what replaces it is placed.
pub(crate) fn replace_lost<F: Field>(field: &mut F, services: BTreeSet<ServiceId>) -> Result<(), F::Stop> {
    for id in services {
        let Some(service) = field.tables().service(id).cloned() else { continue };
        let plan = restart::decide(field.tables(), &service, field.now());
        field.perform(plan)?;
        if service.spec.mode.is_global() {
            // It is replaced by being on other nodes.
            let plan = fill(field.tables(), &service, PLAN_STEPS);
            field.perform(plan)?;
        }
    }
    give(field, allocator::decide_tasks)?;
    loop {
        let waiting = |field: &F| field.tables().unplaced_tasks().filter(|task| task.has_cluster_volumes()).count();
        let (before, plan) = (waiting(field), scheduler::decide(field.tables(), field.memory(), field.now()));
        field.perform(plan)?;
        if waiting(field) == before {
            return Ok(());
        }
    }
}

fn tend<F: Field>(
    field: &mut F,
    volumes: &BTreeSet<VolumeId>,
    decide: fn(&Tables, &Volume) -> Plan,
) -> Result<(), F::Stop> {
    for id in volumes {
        let plan = field.tables().volume(*id).map(|volume| decide(field.tables(), volume));
        field.perform(plan.unwrap_or_default())?;
    }
    Ok(())
}

/// Brings one service to what is wished of it, as far as that can be done now. False: there was more than one plan holds.
fn orchestrate<F: Field>(field: &mut F, id: ServiceId, steps_max: usize) -> Result<bool, F::Stop> {
    field.set_timer(id, None);
    let now = field.now();
    let Some(service) = field.tables().service(id).cloned() else {
        let plan = reaper::decide_removed(field.tables(), id, steps_max);
        let is_whole = plan.steps.len() < steps_max;
        return field.perform(plan).map(|()| is_whole);
    };
    let plan = restart::decide(field.tables(), &service, now);
    perform_for(field, id, plan)?;
    let service = if service.timetable.is_some() { schedule(field, &service)? } else { service };
    let plan = fill(field.tables(), &service, steps_max);
    let is_whole = plan.steps.len() < steps_max;
    perform_for(field, id, plan)?;
    if !service.spec.mode.is_job() {
        let plan = update::decide(field.tables(), &service, &|| field.lagging(id), now);
        perform_for(field, id, plan)?;
    }
    Ok(is_whole)
}

/// How many slots deciders take up for a service.
pub(crate) fn slots_looked_at(tables: &Tables, service: ServiceId) -> usize {
    if tables.service(service).is_some_and(|service| service.is_updated()) {
        return tables.service_task_count(service);
    }
    tables.open_slots(service).count()
}

/// Begins runs of a job that are due. Answers the service as that leaves it.
fn schedule<F: Field>(field: &mut F, service: &Arc<Service>) -> Result<Arc<Service>, F::Stop> {
    let Some(wall) = field.wall_clock() else { return Ok(service.clone()) };
    let now = field.now();
    let mut plan = timetable::decide(field.tables(), service, wall);
    plan.wake = plan.wake.map(|at| now + at.since(wall));
    perform_for(field, service.id, plan)?;
    Ok(field.tables().service(service.id).unwrap_or(service).clone())
}

fn fill(tables: &Tables, service: &Arc<Service>, steps_max: usize) -> Plan {
    match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicated::decide(tables, service, replicas, steps_max),
        ServiceMode::Global => global::decide(tables, service),
        ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
            job::decide_replicated(tables, service, max_concurrent, total_completions)
        }
        ServiceMode::GlobalJob => job::decide_global(tables, service),
    }
}

/// Gives to services that have changed, to those that went away with too little, and to nodes and tasks. False: there was
/// more than one plan holds.
fn allocate<F: Field>(field: &mut F, mut services: BTreeSet<ServiceId>) -> Result<bool, F::Stop> {
    services.extend(&field.cursor().short);
    for id in services {
        if let Some(service) = field.tables().service(id).cloned() {
            give(field, |tables, cursor| allocator::decide_service(tables, &service, cursor))?;
        } else {
            field.cursor().short.remove(&id);
        }
    }
    give(field, allocator::decide_nodes)?;
    give(field, allocator::decide_guests)?;
    give(field, allocator::decide_tasks)
}

/// False: there was more than one plan holds.
fn give<F: Field>(field: &mut F, decide: impl FnOnce(&Tables, &mut Cursor) -> Plan) -> Result<bool, F::Stop> {
    let mut cursor = std::mem::take(field.cursor());
    let plan = decide(field.tables(), &mut cursor);
    *field.cursor() = cursor;
    let is_whole = !plan.is_full();
    field.perform(plan).map(|()| is_whole)
}

fn enforce<F: Field>(field: &mut F, nodes: &mut BTreeSet<NodeId>) -> Result<(), F::Stop> {
    while let Some(id) = nodes.pop_first() {
        let Some(node) = field.tables().node(id) else { continue };
        let plan = enforcer::decide(field.tables(), node);
        field.perform(plan)?;
        if !field.spend(1 + field.tables().node_task_count(id)) {
            break;
        }
    }
    Ok(())
}

fn reap<F: Field>(field: &mut F, slots: &mut BTreeSet<SlotKey>) -> Result<(), F::Stop> {
    while let Some(slot) = slots.pop_first() {
        let plan = reaper::decide(field.tables(), slot);
        field.perform(plan)?;
        if !field.spend(1) {
            break;
        }
    }
    Ok(())
}

fn perform_for<F: Field>(field: &mut F, service: ServiceId, plan: Plan) -> Result<(), F::Stop> {
    if plan.wake.is_some() {
        field.set_timer(service, plan.wake);
    }
    field.perform(plan)
}
