//! Passes: what changed is decided upon, what that changes is decided upon in turn, until nothing is left.

use shoal_proto::model::{NodeId, ServiceId, Task, TaskState, Timestamp};

use super::{Lost, Reign};
use crate::deciders::allocator::Cursor;
use crate::deciders::memory::Memory;
use crate::deciders::{Plan, Step, execute, liveness, remarks, succession};
use crate::dirty::Sweep;
use crate::dispatch::Dispatcher;
use crate::limits::{
    BATCH_WEIGHT, FULL_PASS_PERIOD, PASS_ROUNDS, PLAN_STEPS, PROPOSALS_IN_FLIGHT, STEP_WORK, TURN_WORK,
};
use crate::output::{Change, CloseReason};
use crate::pass::{Field, Look, pass, slots_looked_at};
use crate::replica::Replica;
use crate::store::Tables;

/// A reign whose decisions enter a log.
struct Ruling<'a> {
    reign: &'a mut Reign,
    replica: &'a mut Replica,
}

impl Field for Ruling<'_> {
    type Stop = Lost;

    fn tables(&self) -> &Tables {
        self.reign.draft.tables()
    }

    fn now(&self) -> Timestamp {
        self.reign.now
    }

    fn wall_clock(&self) -> Option<Timestamp> {
        Some(self.reign.wall_clock())
    }

    fn memory(&self) -> &Memory {
        &self.reign.memory
    }

    fn lagging(&self, service: ServiceId) -> Vec<NodeId> {
        let tables = self.tables();
        // Passes run ahead of the log, and hosts are told what is committed.
        let is_ahead = |task: &Task| task.meta.version.0 > self.replica.applied();
        let leaves = |task: &Task| task.status.state == TaskState::Running && task.desired > TaskState::Running;
        if tables.service_tasks(service).any(|task| leaves(task) && is_ahead(task)) {
            return Dispatcher::untold(tables);
        }
        self.reign.dispatcher.lagging(service, tables).collect()
    }

    fn cursor(&mut self) -> &mut Cursor {
        &mut self.reign.cursor
    }

    fn perform(&mut self, plan: Plan) -> Result<(), Lost> {
        self.reign.perform(self.replica, plan)
    }

    fn spend(&mut self, work: usize) -> bool {
        self.reign.effort += work;
        self.reign.effort < TURN_WORK
    }

    fn in_its_turn(&mut self, service: ServiceId, look: Look<Self>) -> Result<bool, Lost> {
        let (now, before) = (self.reign.now, self.reign.effort);
        if let Some(end) = self.reign.pace.rests_until(service, now) {
            self.set_timer(service, Some(end));
            return Ok(true);
        }
        let slots = slots_looked_at(self.tables(), service);
        let is_whole = look(self, service, self.reign.pace.steps(service, slots, now))?;
        self.reign.effort += slots;
        self.reign.pace.looked(service, self.reign.effort - before, now);
        Ok(is_whole)
    }

    fn set_timer(&mut self, service: ServiceId, at: Option<Timestamp>) {
        let timers = &mut self.reign.timers;
        match at {
            None => drop(timers.remove(&service)),
            Some(at) => {
                let timer = timers.entry(service).or_insert(at);
                *timer = (*timer).min(at);
            }
        }
    }
}

impl Reign {
    /// Runs passes until nothing is left to decide, or the log is too far behind.
    pub(super) fn run_passes(&mut self, replica: &mut Replica) -> Result<(), Lost> {
        self.wake();
        for _ in 0..PASS_ROUNDS {
            self.absorb();
            let behind = replica.next_index().saturating_sub(replica.applied()) > PROPOSALS_IN_FLIGHT;
            if self.dirty.is_empty() || behind || self.effort >= TURN_WORK {
                return Ok(());
            }
            let mut dirty = std::mem::take(&mut self.dirty);
            if std::mem::take(&mut dirty.liveness) {
                let plan = liveness::decide(self.draft.tables(), |node| self.silences.is_overdue(node), self.now);
                self.perform(replica, plan)?;
                let plan = remarks::decide(self.draft.tables(), &self.complaints, &self.clocks, self.now);
                self.perform(replica, plan)?;
                let plan = succession::decide(self.draft.tables());
                self.perform(replica, plan)?;
            }
            pass(&mut Ruling { reign: self, replica }, &mut dirty)?;
            self.dirty = dirty;
            // What a pass does to an object step by step enters the log at once, and what the next begins anew.
            if self.draft.weight() >= PLAN_STEPS {
                self.propose(replica)?;
            }
        }
        Ok(())
    }

    /// What time alone makes worth a look.
    fn wake(&mut self) {
        if self.now >= self.full_pass_at && matches!(self.sweep, Sweep::Done) {
            self.full_pass_at = self.now + FULL_PASS_PERIOD;
            self.begin_sweep();
        }
        if std::mem::take(&mut self.sweeps) {
            self.sweep.go_on(&mut self.dirty, self.draft.tables());
        }
        let now = self.now;
        let due: Vec<ServiceId> = self.timers.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        for id in due {
            self.timers.remove(&id);
            self.dirty.services.insert(id);
        }
    }

    /// Begins to look at everything.
    pub(super) fn begin_sweep(&mut self) {
        (self.dirty.allocate, self.dirty.place, self.dirty.liveness) = (true, true, true);
        (self.sweep, self.sweeps) = (Sweep::Services(None), true);
    }

    /// Takes note of what the draft has changed.
    fn absorb(&mut self) {
        for change in self.draft.take_news() {
            match &change {
                Change::Task(it) => self.memory.observe(it.before.as_deref(), it.after.as_deref(), self.now),
                Change::Service(it) if it.after.is_none() => {
                    if let Some(id) = it.id(|service| service.id) {
                        self.memory.forget_service(id);
                        self.timers.remove(&id);
                    }
                }
                Change::Node(it) if it.after.is_none() => {
                    it.id(|node| node.id).into_iter().for_each(|id| self.silences.forget(id));
                }
                _ => {}
            }
            self.dirty.mark(&change, self.draft.tables());
        }
    }

    /// Performs a plan, in entries of bounded size.
    fn perform(&mut self, replica: &mut Replica, plan: Plan) -> Result<(), Lost> {
        self.effort += plan.steps.len() * STEP_WORK;
        for step in plan.steps {
            let silent = if let Step::Believe { node, .. } = &step { Some(*node) } else { None };
            execute(&mut self.draft, &mut self.random, step);
            if let Some(node) = silent {
                self.silenced.extend(self.dispatcher.close(node, CloseReason::Silent));
                self.complaints.remove(node);
                self.clocks.remove(node);
                self.suspect();
                let until = self.leases.until(node);
                self.draft.change_node(node, |node| node.status.leased_until = until);
            }
            if self.draft.weight() >= BATCH_WEIGHT {
                self.propose(replica)?;
            }
        }
        Ok(())
    }
}
