//! What only a leader has and does, as one value: it begins with the leadership and is dropped with it.
//!
//! A [`Reign`] owns the draft that runs ahead of the tables, the sessions of workers, the requests that wait for the
//! majority, and what is remembered beyond the tables. Nothing of it outlives it: the next leader makes its own from the
//! tables.

mod barrier;
mod claims;
mod clock;
mod foresight;
mod leases;
mod majority;
mod membership;
mod pace;
mod passes;
mod proposals;
mod requests;
mod sessions;
mod silences;
mod verification;

use std::collections::{BTreeMap, VecDeque};

use crate::deciders::clocks::Clocks;
use crate::deciders::paths::Complaints;
use shoal_proto::model::{ControlError, ControlErrorKind, NodeId, PayloadId, ServiceId, Timestamp};

use crate::deciders::allocator::Cursor;
use crate::deciders::condition::node_name;
use crate::deciders::liveness::grace;
use crate::deciders::membership::MembersView;
use crate::deciders::memory::Memory;
use crate::dirty::{Dirty, Sweep};
use crate::dispatch::{Dispatcher, DriverAnswer};
use crate::limits::{FULL_PASS_PERIOD, TOLD_TOGETHER};
use crate::random::Random;
use crate::replica::{Committed, Replica};
use crate::store::{Draft, Sealed, Tables};
use crate::{Answer, CloseReason, Output, RequestId, RestoreError};
use barrier::{Awaited, Barrier};
use clock::Clock;
use foresight::Looks;
use leases::Leases;
use majority::Majority;
use membership::MemberWish;
use pace::Pace;
use proposals::Inflight;
use silences::Silences;

pub(crate) use requests::new_node;
pub(crate) use sessions::Hello;
use verification::Verifying;

/// A leader's whole estate.
#[derive(Debug)]
pub(crate) struct Reign {
    term: u64,
    now: Timestamp,
    clock: Clock,
    /// How far the wall clock is ahead of this manager's, in nanoseconds.
    clock_ahead: i64,
    draft: Draft,
    random: Random,
    /// Commands that are closed and not yet proposed, and the entries that they will be.
    closed: VecDeque<(u64, Sealed)>,
    /// Proposed and not yet committed, in the order of the log.
    inflight: VecDeque<Inflight>,
    /// Answers that wait for their entry.
    pending: BTreeMap<u64, Vec<(RequestId, PendingAnswer)>>,
    /// Committed, and shown by every host soon.
    barriers: Vec<Barrier>,
    verifications: Vec<Verifying>,
    looks: Looks,
    wishes: VecDeque<MemberWish>,
    dirty: Dirty,
    /// The look at everything, and whether its next part is due.
    sweep: Sweep,
    sweeps: bool,
    /// What was looked at since the inputs of this call were taken.
    effort: usize,
    pace: Pace,
    memory: Memory,
    cursor: Cursor,
    silences: Silences,
    /// What is wrong with the ways from each worker to others.
    complaints: Complaints,
    /// How far workers' clocks are ahead of this manager's.
    clocks: Clocks,
    /// When time alone matters to a service.
    timers: BTreeMap<ServiceId, Timestamp>,
    full_pass_at: Timestamp,
    dispatcher: Dispatcher,
    leases: Leases,
    majority: Majority,
    /// Ends of sessions that passes decided upon.
    silenced: Vec<Output>,
    /// Since when workers wait to be told of what is new.
    silent_since: Option<Timestamp>,
}

/// An answer whose entry is under way.
#[derive(Debug)]
enum PendingAnswer {
    Ready(Answer),
    /// With the members as they are then.
    Joined {
        raft_id: u64,
    },
    /// Once every host leads connections to the service as the tables say.
    Shown {
        service: ServiceId,
        change: Awaited,
    },
}

/// The leadership was lost, or what was decided can't enter the log: the reign must end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lost;

/// What a reign begins with.
pub(crate) struct Accession<'a> {
    pub(crate) term: u64,
    pub(crate) tables: &'a Tables,
    pub(crate) replica: &'a Replica,
    pub(crate) random: Random,
    pub(crate) now: Timestamp,
}

impl Reign {
    /// Takes up the leadership: ahead of the tables is what the log holds beyond them.
    pub(crate) fn begin(accession: Accession<'_>) -> Result<Self, RestoreError> {
        let Accession { term, tables, replica, random, now } = accession;
        let mut ahead = tables.clone();
        for entry in replica.unapplied() {
            proposals::apply_entry(&mut ahead, &Committed::of(entry))?;
        }
        let written = ahead.written_at();
        let clock = Clock::new(now, written);
        let now = clock.now();
        let mut silences = Silences::default();
        let grace = grace(ahead.cluster().map(AsRef::as_ref));
        ahead.nodes().for_each(|node| silences.expect(node.id, grace));
        let mut reign = Self {
            term,
            now,
            clock,
            clock_ahead: 0,
            silences,
            dirty: Dirty::default(),
            sweep: Sweep::Done,
            sweeps: false,
            effort: 0,
            pace: Pace::default(),
            dispatcher: Dispatcher::new(tables),
            leases: Leases::new(now),
            majority: Majority::default(),
            draft: Draft::new(ahead, replica.next_index(), now),
            random,
            closed: VecDeque::new(),
            inflight: VecDeque::new(),
            pending: BTreeMap::new(),
            barriers: Vec::new(),
            verifications: Vec::new(),
            looks: Looks::default(),
            wishes: VecDeque::new(),
            memory: Memory::default(),
            cursor: Cursor::default(),
            complaints: Complaints::default(),
            clocks: Clocks::default(),
            timers: BTreeMap::new(),
            full_pass_at: now + FULL_PASS_PERIOD,
            silenced: Vec::new(),
            silent_since: None,
        };
        reign.take_over_leases(written);
        reign.begin_sweep();
        Ok(reign)
    }

    /// Of which term.
    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Gives up: requests that wait may be made again at the next leader, workers look for it.
    pub(crate) fn end(mut self) -> Vec<Output> {
        let index = self.draft.index().saturating_sub(1);
        let waiting = self.pending.into_values().flatten().map(|(id, _)| id);
        let wishes = self.wishes.into_iter().map(|wish| wish.id);
        let verifications = self.verifications.into_iter().map(|verifying| verifying.id);
        let looks = self.looks.ids();
        let others = self.majority.requests();
        let replies = waiting.chain(wishes).chain(verifications).chain(looks).chain(others).map(|id| Output::Reply {
            id,
            outcome: Err(changed_leader()),
            index,
        });
        let mut outputs: Vec<Output> = replies.collect();
        outputs.extend(self.barriers.into_iter().map(|barrier| barrier.answer(index, None)));
        outputs.append(&mut self.silenced);
        outputs.extend(self.dispatcher.close_all(CloseReason::NotLeader));
        outputs
    }

    /// Decides what can be decided now, and proposes it.
    ///
    /// # Errors
    /// [`Lost`] when the log does not take it.
    pub(crate) fn decide(&mut self, replica: &mut Replica, members: &MembersView) -> Result<Vec<Output>, Lost> {
        self.majority.ask(replica);
        self.run_passes(replica)?;
        self.propose(replica)?;
        let mut outputs = self.step_membership(replica, members)?;
        self.propose(replica)?;
        outputs.append(&mut self.silenced);
        Ok(outputs)
    }

    /// Time goes on: this manager's clock says so.
    pub(crate) fn set_now(&mut self, own: Timestamp) {
        let before = std::mem::replace(&mut self.now, self.clock.set(own));
        self.silences.pass(self.now.since(before));
        self.draft.set_now(self.now);
        self.effort = 0;
    }

    /// The wall clock is so far ahead from now on: what was due later may be due now.
    pub(crate) fn wall_clock_set(&mut self, ahead: i64) {
        if ahead != std::mem::replace(&mut self.clock_ahead, ahead) {
            let scheduled = self.draft.tables().services().filter(|service| service.timetable.is_some());
            self.dirty.services.extend(scheduled.map(|service| service.id));
        }
    }

    fn wall_clock(&self) -> Timestamp {
        Timestamp(self.now.0.saturating_sub(self.clock.ahead()).saturating_add(self.clock_ahead))
    }

    /// A tick has passed: nodes may have been silent for too long.
    pub(crate) fn tick(&mut self) {
        self.dirty.liveness = true;
        self.looks.are_due = true;
        self.sweeps = true;
        self.majority.tick();
    }

    /// Tells workers what is new to them. While more is being decided, new tasks wait for others, for a bounded time.
    pub(crate) fn tell_workers(&mut self, tables: &Tables) -> Vec<Output> {
        let since = *self.silent_since.get_or_insert(self.now);
        let can_wait = !self.dirty.is_empty() && !self.dispatcher.is_pressing();
        if can_wait && self.now.since(since) < TOLD_TOGETHER {
            return Vec::new();
        }
        self.silent_since = None;
        self.dispatcher.flush(tables)
    }

    /// What drivers of secrets are to be asked now.
    pub(crate) fn ask_drivers(&mut self, tables: &Tables) -> impl Iterator<Item = Output> {
        self.dispatcher.ask_drivers(tables, self.now)
    }

    /// A driver has answered this manager, or not.
    pub(crate) fn driver_answered(&mut self, answer: (PayloadId, DriverAnswer), tables: &Tables, own: NodeId) {
        let manager = node_name(tables, own);
        self.dispatcher.driver_answered(answer, &manager, (tables, self.now));
    }

    /// The sessions.
    pub(crate) fn dispatcher(&mut self) -> &mut Dispatcher {
        &mut self.dispatcher
    }

    /// The sessions, to look at.
    pub(crate) fn dispatcher_ref(&self) -> &Dispatcher {
        &self.dispatcher
    }
}

fn changed_leader() -> ControlError {
    let text =
        "the leader changed before the request was decided: it may or may not have taken effect; look, then try again";
    ControlError::new(ControlErrorKind::Unavailable, text)
}
