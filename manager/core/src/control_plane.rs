//! The control plane's state machine. It routes inputs to the components and collects their outputs. It does no I/O:
//! its caller, the *shell*, performs the outputs.
//!
//! It owns the Raft node, the committed store and its history, and a [`LeaderState`] while it leads. After the inputs
//! of a call it settles: it proposes decisions and applies committed entries until there is nothing left to do.
//!
//! A committed entry or a snapshot that cannot be decoded halts the plane until the process restarts. To the other
//! managers it then looks like a manager that is down: it does not apply, vote, campaign, take snapshots or compact its
//! log.

mod bootstrap;
mod route;

use std::collections::BTreeMap;

use shoal_proto::model::{RaftConfig, Timestamp};

use crate::leader::{LeaderInit, LeaderState};
use crate::limits::REACHABLE_ELECTIONS;
use crate::raft::{Committed, Effect, RaftNode, RestoredNode, Role};
use crate::random::Random;
use crate::reconcile::membership::{MemberHealth, MembersView};
use crate::store::{StoreSnapshot, Tables};
use crate::{ChangeSet, Input, Leadership, Member, Output, PlaneConfig, RestoreError, Restored};

/// The complete decision logic of one manager.
#[derive(Debug)]
pub struct ControlPlane {
    config: PlaneConfig,
    random: Random,
    now: Timestamp,
    /// How far the wall clock is ahead of `now`, in nanoseconds; may be negative.
    clock_ahead: i64,
    raft: RaftNode,
    tables: Tables,
    leader: Option<LeaderState>,
    /// Why the plane has halted. Once this is set, the Raft node is ahead of the store and must not be driven again.
    halted: Option<String>,
    /// When a message from each other member was last received.
    last_contact: BTreeMap<u64, Timestamp>,
    reported_leadership: Option<Leadership>,
    reported_members: Vec<Member>,
    /// The log index at which `reported_members` was last checked.
    members_checked_at: Option<u64>,
    outputs: Vec<Output>,
}

impl ControlPlane {
    /// Restores a control plane from its log. With an empty log it waits for [`Input::Bootstrap`], or for the leader of
    /// the swarm that it has joined.
    ///
    /// # Errors
    /// Fails if the log is invalid or unreadable.
    pub fn new(config: PlaneConfig, restored: Restored) -> Result<Self, RestoreError> {
        let mut random = Random::new(config.seed);
        let RestoredNode {
            raft_node,
            snapshot: store_snapshot,
        } = RaftNode::restore(&config, restored, random.fork())?;
        let tables = store_snapshot.into_tables();
        Ok(Self {
            config,
            random,
            now: Timestamp::default(),
            clock_ahead: 0,
            raft: raft_node,
            tables,
            leader: None,
            halted: None,
            last_contact: BTreeMap::new(),
            reported_leadership: None,
            reported_members: Vec::new(),
            members_checked_at: None,
            outputs: Vec::new(),
        })
    }

    /// Handles one input at time `now` and returns the outputs to perform, in order.
    pub fn handle(&mut self, now: Timestamp, input: Input) -> Vec<Output> {
        self.handle_all(now, [input])
    }

    /// Handles several inputs at once. This is cheaper than one at a time, because decisions, writes and sends are
    /// batched.
    pub fn handle_all(&mut self, now: Timestamp, inputs: impl IntoIterator<Item = Input>) -> Vec<Output> {
        // Time never goes backwards, even if the clock does.
        self.now = self.now.max(now);
        if let Some(leader_state) = &mut self.leader {
            leader_state.set_now(self.now);
        }
        self.raft.begin_iteration();
        for input in inputs {
            self.route_input(input);
        }
        self.settle();
        std::mem::take(&mut self.outputs)
    }

    /// Returns whether work remains, in which case the shell should call again at once, even without inputs.
    #[must_use]
    pub fn has_more(&self) -> bool {
        self.halted.is_none() && self.raft.has_more()
    }

    /// Returns the user-facing error if the plane has halted on a Raft entry or snapshot that it cannot decode.
    #[must_use]
    pub fn halted(&self) -> Option<&str> {
        self.halted.as_deref()
    }

    /// Returns the committed state.
    #[must_use]
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Returns the sorted IDs of the voters, as known to this member. Learners are excluded.
    #[must_use]
    pub fn voters(&self) -> Vec<u64> {
        self.raft.voters()
    }

    #[must_use]
    pub fn config(&self) -> &PlaneConfig {
        &self.config
    }

    /// Returns whether this manager is the leader and accepts requests and sessions.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// Performs Raft's effects and lets the leader decide, in turn, until neither has more to do. Then collects the
    /// outputs that depend on the resulting state.
    fn settle(&mut self) {
        while self.halted.is_none() {
            let effects = self.raft.drain();
            let idle = effects.is_empty();
            for effect in effects {
                self.perform(effect);
            }
            self.sync_with_raft_role();
            let members = self.members();
            let Some(leader_state) = &mut self.leader else {
                if idle {
                    break;
                }
                continue;
            };
            match leader_state.decide(&mut self.raft, &members) {
                Ok(outputs) => self.outputs.extend(outputs),
                Err(_) => {
                    self.step_down();
                    // Stop for now. The next input either finds the cause resolved or ends up here again.
                    let effects = self.raft.drain();
                    for effect in effects {
                        self.perform(effect);
                    }
                    break;
                }
            }
            if idle && !self.raft.has_ready() {
                break;
            }
        }
        self.collect_leader_outputs();
        self.snapshot_if_due();
        self.report_changes();
    }

    fn collect_leader_outputs(&mut self) {
        let Some(leader_state) = &mut self.leader else { return };
        self.outputs.extend(leader_state.take_committed_replies(&self.tables));
        self.outputs.extend(leader_state.flush_assignments(&self.tables));
        self.outputs.extend(leader_state.distribute_images(&self.tables));
        self.outputs.extend(leader_state.poll_driver_requests(&self.tables));
        self.outputs.extend(leader_state.poll_floating_command(&self.tables));
        self.outputs.extend(leader_state.poll_address_records(&self.tables));
        self.outputs.extend(leader_state.poll_domain_lookups());
        self.outputs.extend(leader_state.poll_barriers(&self.tables));
        self.outputs.extend(leader_state.poll_verifications(&self.tables));
        if leader_state.take_dry_runs_due() {
            // `members` borrows all of `self`, so the leader state must be borrowed again afterwards.
            let members = self.members();
            if let Some(leader_state) = &mut self.leader {
                self.outputs
                    .extend(leader_state.advance_dry_runs(&self.tables, &members));
            }
        }
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Output(output) => self.outputs.push(output),
            // A halted plane still passes outputs on, but ignores every other effect.
            _ if self.halted.is_some() => {}
            Effect::Install { index, store_snapshot } => self.install(index, store_snapshot),
            Effect::Committed(entry) => self.commit(&entry),
            Effect::LeadershipConfirmed { check } => {
                let members = self.members();
                if let Some(leader_state) = &mut self.leader {
                    self.outputs
                        .extend(leader_state.on_leadership_confirmed(check, &self.tables, &members));
                }
            }
            Effect::SnapshotWanted => self.raft.offer_snapshot(self.store_snapshot()),
        }
    }

    /// Applies a committed entry to the store, and passes its changes to the leader state and the shell.
    fn commit(&mut self, entry: &Committed) {
        let index = entry.index;
        // If this leader proposed the entry, it still has the changes, and need not decode them.
        let proposed = self
            .leader
            .as_mut()
            .and_then(|leader_state| leader_state.committed(index, entry.term));
        let (authors, changes) = if let Some(ChangeSet { changes, authors, .. }) = proposed {
            self.tables.install(index, &changes);
            (authors, changes)
        } else {
            match entry.decode() {
                Ok(Some(command)) => (command.authors.clone(), self.tables.apply(index, command)),
                Ok(None) => {
                    // The entry has no command, so it has no authors and no changes.
                    self.tables.advance(index);
                    Default::default()
                }
                Err(error) => return self.halt(&error),
            }
        };
        if let Some(leader_state) = &mut self.leader {
            for change in &changes {
                self.outputs.extend(leader_state.on_change(change, &self.tables));
            }
            self.outputs.extend(leader_state.take_committed_replies(&self.tables));
        }
        if !changes.is_empty() {
            self.outputs.push(Output::Changed(ChangeSet {
                index,
                resynced: false,
                authors,
                changes,
            }));
        }
    }

    fn halt(&mut self, error: &RestoreError) {
        let chain = std::iter::successors(Some(error as &dyn std::error::Error), |error| (*error).source());
        let chain: Vec<String> = chain.map(ToString::to_string).collect();
        self.halted = Some(format!(
            "this manager has stopped applying the Raft log: {}",
            chain.join(": ")
        ));
        self.step_down();
    }

    /// Replaces the store with a snapshot.
    fn install(&mut self, index: u64, store_snapshot: StoreSnapshot) {
        self.tables = store_snapshot.into_tables();
        self.tables.advance(index);
        self.outputs.push(Output::Changed(resynced(&self.tables)));
    }

    /// Creates or drops the leader state to match the Raft role.
    fn sync_with_raft_role(&mut self) {
        let leader_term = match self.raft.role() {
            Role::Leader { term } if self.halted.is_none() && self.raft.accepts_proposals() => Some(term),
            _ => None,
        };
        if self.leader.as_ref().map(LeaderState::term) == leader_term {
            return;
        }
        self.step_down();
        if let Some(term) = leader_term {
            let random = self.random.fork();
            let init = LeaderInit {
                term,
                node: self.config.node,
                tables: &self.tables,
                raft: &self.raft,
                random,
                now: self.now,
            };
            let mut leader_state = match LeaderState::begin(init) {
                Ok(leader_state) => leader_state,
                Err(error) => return self.halt(&error),
            };
            leader_state.wall_clock_set(self.clock_ahead);
            self.leader = Some(leader_state);
        }
    }

    fn step_down(&mut self) {
        if let Some(leader_state) = self.leader.take() {
            self.outputs.extend(leader_state.end());
        }
    }

    /// Reports changes of the leader and of the set of managers.
    fn report_changes(&mut self) {
        if self.members_checked_at != Some(self.tables.index()) {
            self.members_checked_at = Some(self.tables.index());
            let members = self.tables.members();
            if members != self.reported_members {
                self.reported_members.clone_from(&members);
                self.outputs.push(Output::Members(members));
            }
        }
        let leadership = match (&self.leader, self.raft.role()) {
            (Some(_), _) => Leadership::Leader,
            (None, Role::Follower { leader }) if self.halted.is_none() => {
                let member = self.reported_members.iter().find(|member| member.raft_id == leader);
                Leadership::Follower {
                    leader: member.filter(|member| member.raft_id != self.config.raft_id).cloned(),
                }
            }
            (None, _) => Leadership::Follower { leader: None },
        };
        if self.reported_leadership.as_ref() != Some(&leadership) {
            self.reported_leadership = Some(leadership.clone());
            self.outputs.push(Output::Leadership(leadership));
        }
    }

    fn snapshot_if_due(&mut self) {
        let settings = self.raft_settings();
        let interval = match settings.snapshot_interval {
            0 => RaftConfig::default().snapshot_interval,
            interval => interval,
        };
        let kept_entries = settings.log_entries_for_slow_followers;
        if self.halted.is_none() && self.raft.is_snapshot_due(interval, kept_entries) {
            let store_snapshot = self.store_snapshot();
            self.outputs.push(self.raft.save(store_snapshot));
        }
    }

    fn snapshot_saved(&mut self, index: u64, bytes: usize) {
        let keep = self.raft_settings().log_entries_for_slow_followers;
        self.outputs.extend(self.raft.saved(index, bytes, keep));
    }

    fn raft_settings(&self) -> RaftConfig {
        self.tables
            .cluster()
            .map(|cluster| cluster.spec.raft.clone())
            .unwrap_or_default()
    }

    fn store_snapshot(&self) -> StoreSnapshot {
        StoreSnapshot::new(&self.tables, self.raft.voters(), self.raft.learners())
    }

    /// Returns the leader's view of the members, which is empty on a follower.
    fn members(&self) -> MembersView {
        if self.leader.is_none() {
            return MembersView::default();
        }
        let election_ticks = u32::try_from(self.config.election_ticks).unwrap_or(u32::MAX);
        let timeout = self.config.tick * election_ticks * REACHABLE_ELECTIONS;
        let health = |id: &u64| {
            let is_recent = self
                .last_contact
                .get(id)
                .is_some_and(|at| self.now.since(*at) < timeout);
            let reachable = *id == self.config.raft_id || is_recent;
            let lag = self.raft.lag(*id).unwrap_or(u64::MAX);
            (*id, MemberHealth { reachable, lag })
        };
        MembersView {
            own: self.config.raft_id,
            voters: self.raft.voters().iter().map(health).collect(),
            learners: self.raft.learners().iter().map(health).collect(),
        }
    }
}

/// Returns a change set that creates every object.
fn resynced(tables: &Tables) -> ChangeSet {
    ChangeSet {
        index: tables.index(),
        resynced: true,
        authors: Vec::new(),
        changes: tables.creations(),
    }
}
