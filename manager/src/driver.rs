//! The driver feeds inputs to a [`ControlPlane`] and performs its outputs.
//!
//! One actor owns the control plane, the write-ahead log, the peers and the worker sessions. It drains its inbox in
//! batches, runs the control plane, and performs the outputs in order, so no message is sent before the state that it
//! depends on is durable. It runs on a dedicated thread, so a slow disk or a long computation does not delay other
//! tasks. State that other tasks need without a request is published as a [`View`].
//!
//! If the log fails, the driver exits immediately with the error, because state that is not durable must not be acted
//! on.

mod clock;
mod commit_latency;
mod mailbox;
mod sessions;
mod view;
mod write_throttle;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use shoal_manager_core::store::StoreSnapshot;
use shoal_manager_core::{
    Change, ChangeSet, ControlPlane, Input, Leadership, Member, Output, RequestId, SessionId, Snapshot,
    SnapshotOutcome, removal_target_exists,
};
use shoal_proto::model::{ControlError, ControlErrorKind, Node, NodeId, Role};
use shoal_spawn::spawn_blocking;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::ca::fingerprint;
use crate::floating_runs::{WantedRun, Work};
use crate::limits::{INPUT_BATCH_MAX, REMOVAL_CONFIRM_DELAY, SLOW_ITERATION, TRANSFER_TIMEOUT};
use crate::plugins::Plugins;
use crate::priority;
use crate::transport::{OutgoingSnapshot, PeerEvent, Peers};
use crate::wal::{LogError, LogStore, SnapshotWriter};
pub(crate) use clock::Clock;
use sessions::Sessions;

pub use commit_latency::CommitLatency;
pub(crate) use mailbox::{Inbox, Mailbox, Message, NodeAuth, PlaneRequest, RequestResult, SessionEvent, SwarmInfo};
pub(crate) use sessions::SessionEvents;
pub(crate) use view::View;

/// Performs the outputs of a control plane. See the module documentation.
#[derive(Debug)]
pub(crate) struct Driver {
    pub(crate) core: ControlPlane,
    pub(crate) log: Box<dyn LogStore>,
    pub(crate) peers: Peers,
    pub(crate) plugins: Plugins,
    /// The run of the user's command in `shoal.floating.command` that the control plane is waiting for.
    pub(crate) floating_command: watch::Sender<WantedRun>,
    /// The update of the DNS address records that the control plane is waiting for.
    pub(crate) address_records: watch::Sender<WantedRun>,
    /// The domains that the control plane last asked to look up.
    pub(crate) domain_lookups: watch::Sender<Vec<String>>,
    pub(crate) inbox: Inbox,
    pub(crate) events: mpsc::Receiver<PeerEvent>,
    pub(crate) view: watch::Sender<View>,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) changes: broadcast::Sender<Arc<ChangeSet>>,
    /// Stops the driver immediately.
    pub(crate) stop: CancellationToken,
    pub(crate) state: DriverState,
}

/// Volatile state that the driver keeps between iterations.
#[derive(Debug, Default)]
pub(crate) struct DriverState {
    clock: Clock,
    pub(crate) commits: commit_latency::CommitTimer,
    next_request: u64,
    pending: BTreeMap<RequestId, oneshot::Sender<RequestResult>>,
    sessions: Sessions,
    /// Inputs that resulted from performing outputs.
    feedback: Vec<Input>,
    /// The snapshot that is being written to disk.
    saving: Option<oneshot::Receiver<SnapshotWriteResult>>,
    /// Set if the [`SwarmInfo`] sent to workers may have changed.
    swarm_info_changed: bool,
    /// Whether this manager has been among the Raft members. This tells a demoted manager from a joining one.
    was_member: bool,
    /// When a leader first reported that this manager is not a Raft member. Cleared when leadership changes.
    removed_since: Option<Instant>,
    /// Set once those reports have continued for [`REMOVAL_CONFIRM_DELAY`].
    removed: bool,
    /// Set by a graceful stop: the deadline for the leadership transfer.
    stop_by: Option<Instant>,
    /// Time spent writing the log in this iteration.
    writing: Duration,
}

/// The reason why a driver exited.
#[derive(Debug)]
pub(crate) enum DriverExit {
    /// A stop was requested.
    Stopped,
    /// This node is no longer a manager.
    Demoted,
    /// Writing the log failed.
    Log(LogError),
}

impl Driver {
    pub(crate) async fn run(mut self) -> DriverExit {
        let mut ticks = interval(self.core.config().tick);
        // Ticks delayed by a slow disk or a suspended process must not arrive in a burst, which would trigger an
        // election.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.start();
        loop {
            // Batch the previous iteration's feedback with new messages, so that a chain of follow-up work cannot
            // starve them.
            let mut inputs = std::mem::take(&mut self.state.feedback);
            let mut is_tick_due = false;
            tokio::select! {
                // Handle messages before ticks, so that a heartbeat queued behind a slow disk write does not count as
                // missed.
                biased;
                () = self.stop.cancelled() => return DriverExit::Stopped,
                Some(message) = self.inbox.priority.recv() => self.accept_message(message, &mut inputs),
                message = self.inbox.normal.recv() => match message {
                    Some(message) => self.accept_message(message, &mut inputs),
                    None => return DriverExit::Stopped,
                },
                Some(event) = self.events.recv() => self.accept_peer_event(event, &mut inputs),
                written = wait_for_snapshot(&mut self.state.saving) => match self.commit_snapshot(written) {
                    Ok(saved) => inputs.push(saved),
                    Err(error) => {
                        self.fail_pending_requests(&error);
                        return DriverExit::Log(error);
                    }
                },
                _ = ticks.tick() => is_tick_due = true,
                // Yielding also lets timers advance.
                () = tokio::task::yield_now(), if !inputs.is_empty() || self.core.has_more() => {}
            }
            self.drain(&mut inputs);
            // Tick even under constant load, because ticks drive the leader's heartbeats.
            if is_tick_due || ticks.tick().now_or_never().is_some() {
                self.push_tick_inputs(&mut inputs);
            }
            let started = Instant::now();
            let count = inputs.len();
            self.state.writing = Duration::ZERO;
            if let Err(error) = self.handle(inputs) {
                self.fail_pending_requests(&error);
                return DriverExit::Log(error);
            }
            let took = started.elapsed();
            if took > SLOW_ITERATION {
                let writing = self.state.writing;
                tracing::warn!(
                    ?took,
                    ?writing,
                    inputs = count,
                    "the manager's event loop was slow; other nodes may consider it unreachable"
                );
            }
            if let Some(end) = self.exit_reason() {
                return self.finish(end);
            }
        }
    }

    /// Processes remaining feedback so that requests received before the exit get a reply. The time is bounded, because
    /// under load the feedback never runs out.
    fn finish(&mut self, end: DriverExit) -> DriverExit {
        let deadline = Instant::now() + TRANSFER_TIMEOUT / 2;
        while (self.core.has_more() || !self.state.feedback.is_empty()) && Instant::now() < deadline {
            let inputs = std::mem::take(&mut self.state.feedback);
            if let Err(error) = self.handle(inputs) {
                self.fail_pending_requests(&error);
                return DriverExit::Log(error);
            }
        }
        end
    }

    /// Fails all pending requests with the log error.
    fn fail_pending_requests(&mut self, cause: &LogError) {
        let text =
            format!("this manager stopped before it could reply; check whether the request took effect: {cause}");
        for reply in std::mem::take(&mut self.state.pending).into_values() {
            send_reply(reply, Err(ControlError::new(ControlErrorKind::Internal, text.clone())));
        }
    }

    /// Publishes the state that was restored from the log.
    fn start(&mut self) {
        let members = self.core.tables().members();
        self.set_members(members);
        self.publish_swarm_info();
    }

    /// Adds a tick to the batch, preceded by any change of the wall clock or of a member's address. Also forgets the
    /// requests whose callers have stopped waiting.
    fn push_tick_inputs(&mut self, inputs: &mut Vec<Input>) {
        if let Some(at) = self.state.clock.wall_clock_change() {
            inputs.push(Input::WallClock { at });
        }
        inputs.extend(self.peers.moved().cloned().map(Input::MemberAddress));
        self.state.pending.retain(|_, reply| !reply.is_closed());
        inputs.push(Input::Tick);
    }

    /// Adds the waiting peer events to the batch, and then the waiting messages until the batch is full.
    fn drain(&mut self, inputs: &mut Vec<Input>) {
        while let Ok(event) = self.events.try_recv() {
            self.accept_peer_event(event, inputs);
        }
        let mut counted = 0;
        let mut weight = 0;
        loop {
            // One message can add several inputs, so weigh all that were added since the last round.
            weight += inputs[counted..].iter().map(weight_of).sum::<usize>();
            counted = inputs.len();
            if weight >= INPUT_BATCH_MAX {
                return;
            }
            let Some(message) = self.inbox.try_next() else { return };
            self.accept_message(message, inputs);
        }
    }

    fn accept_message(&mut self, message: Message, inputs: &mut Vec<Input>) {
        match message {
            Message::Inputs(batch) => inputs.extend(batch),
            Message::Request { request, reply } => {
                self.state.next_request += 1;
                let id = RequestId(self.state.next_request);
                self.state.pending.insert(id, reply);
                inputs.push(request.into_input(id));
            }
            Message::OpenSession { opened, events } => {
                if let Input::SessionOpened { node, session, .. } = &*opened {
                    self.state.sessions.open(*session, *node, events);
                    self.state.swarm_info_changed = true;
                }
                inputs.push(*opened);
            }
            Message::Sender(member) => self.peers.learn(member),
            Message::NodeAuth { node, reply } => {
                send_reply(reply, self.node_auth(node));
            }
            Message::Node { node, reply } => {
                send_reply(reply, self.core.tables().node(node).cloned());
            }
            Message::DeletesExisting { request, reply } => {
                send_reply(reply, removal_target_exists(self.core.tables(), &request));
            }
            Message::RequestLogs { node, wanted, reply } => {
                send_reply(reply, self.state.sessions.offer(node, &SessionEvent::Logs(wanted)));
            }
            Message::Snapshot { at_least, reply } => {
                let tables = self.core.tables();
                let snapshot = (tables.index() >= at_least).then(|| StoreSnapshot::new(tables, Vec::new(), Vec::new()));
                send_reply(reply, snapshot);
            }
            Message::Rekey { key, reply } => {
                send_reply(reply, self.log.rekey(&key));
            }
            Message::Stop => {
                self.state
                    .stop_by
                    .get_or_insert_with(|| Instant::now() + TRANSFER_TIMEOUT);
                inputs.push(Input::TransferLeadership);
            }
        }
    }

    fn node_auth(&self, node: NodeId) -> Option<NodeAuth> {
        let tables = self.core.tables();
        let role = tables.certificate_role(node)?;
        let node = tables.node(node)?;
        Some(NodeAuth {
            role,
            certificate_since: node.description.certificate.since,
        })
    }

    fn accept_peer_event(&mut self, event: PeerEvent, inputs: &mut Vec<Input>) {
        match event {
            PeerEvent::Reachable(raft_id) => self.set_reachable(raft_id, true),
            PeerEvent::Unreachable(raft_id) => {
                self.set_reachable(raft_id, false);
                inputs.push(Input::PeerUnreachable { raft_id });
            }
            PeerEvent::Removed => {
                let since = *self.state.removed_since.get_or_insert_with(Instant::now);
                self.state.removed |= since.elapsed() >= REMOVAL_CONFIRM_DELAY;
            }
            PeerEvent::SnapshotSent { to: raft_id, outcome } => inputs.push(Input::SnapshotSent { raft_id, outcome }),
        }
    }

    /// Runs the control plane on a batch of inputs and performs its outputs.
    fn handle(&mut self, inputs: Vec<Input>) -> Result<(), LogError> {
        for input in &inputs {
            if let Input::SessionClosed { session, .. } = input {
                self.state.sessions.forget(*session);
            }
        }
        let now = self.state.clock.now();
        let outputs = self.core.handle_all(now, inputs);
        if let Some(reason) = self.core.halted()
            && self.view.borrow().halted.is_none()
        {
            tracing::error!("{reason}");
            self.view.send_modify(|view| view.halted = Some(reason.to_owned()));
        }
        // Update the members first, so that messages to a new member can be delivered.
        if let Some(members) = outputs.iter().rev().find_map(members_of) {
            self.set_members(members.to_vec());
        }
        let mut replies = Vec::new();
        for output in outputs {
            match output {
                Output::Reply { id, outcome, index } => replies.push((id, outcome, index)),
                output => self.perform(output)?,
            }
        }
        self.state.commits.applied(
            self.core.tables().index(),
            self.view.borrow().is_leader(),
            Instant::now(),
        );
        let voters = self.core.voters();
        self.view.send_if_modified(|view| {
            let has_changed = view.voters != voters;
            view.voters = voters;
            has_changed
        });
        if self.state.swarm_info_changed {
            self.state.swarm_info_changed = false;
            self.publish_swarm_info();
        }
        // Reply last, so that a caller can observe the effect of its request in everything that this manager publishes.
        for (id, outcome, index) in replies {
            if let Some(reply) = self.state.pending.remove(&id) {
                send_reply(reply, outcome.map(|answer| (answer, index)));
            }
        }
        Ok(())
    }

    fn perform(&mut self, output: Output) -> Result<(), LogError> {
        match output {
            Output::Persist(persist) => {
                let number = persist.number;
                let started = Instant::now();
                self.state.commits.writing(&persist, started);
                self.log.append(persist)?;
                self.state.writing += started.elapsed();
                self.state.feedback.push(Input::Persisted { number });
            }
            Output::SaveSnapshot(snapshot) => self.start_snapshot(snapshot)?,
            Output::Compact { through } => self.log.compact(through)?,
            Output::Send {
                to,
                message,
                snapshot: None,
            } => self.peers.send(to, message),
            Output::Send {
                to,
                message,
                snapshot: Some(store),
            } => {
                let snapshot = OutgoingSnapshot { message, store };
                if self.peers.send_snapshot(to, snapshot).is_err() {
                    let outcome = SnapshotOutcome::Failed;
                    self.state.feedback.push(Input::SnapshotSent { raft_id: to, outcome });
                }
            }
            Output::Assign { node, session, diff } => self.notify(node, session, SessionEvent::Assign(Box::new(diff))),
            Output::Renewed { node, session, number } => self.notify(node, session, SessionEvent::Renewed(number)),
            Output::ImagePlan { node, session, plan } => self.notify(node, session, SessionEvent::ImagePlan(plan)),
            // This output is for a secret driver plugin.
            Output::AskDriver(request) => {
                if let Some(rejection) = self.plugins.submit(request) {
                    self.state.feedback.push(rejection);
                }
            }
            Output::RunFloatingCommand { started, command } => {
                self.floating_command
                    .send_replace(Some((started, Work::Command(command))));
            }
            Output::PublishAddresses { started, records } => {
                self.address_records
                    .send_replace(Some((started, Work::Records(records))));
            }
            Output::LookUpDomains(domains) => {
                self.domain_lookups.send_replace(domains);
            }
            Output::CloseSession { session, reason, .. } => self.state.sessions.close(session, reason),
            Output::Leadership(leadership) => {
                tracing::info!(?leadership, "leadership changed");
                if leadership != Leadership::Leader {
                    self.floating_command.send_replace(None);
                    self.address_records.send_replace(None);
                }
                self.state.removed_since = None;
                self.view.send_modify(|view| {
                    view.leadership = leadership.clone();
                    view.leadership_since = crate::log_broker::now();
                });
                self.leadership.send_replace(leadership);
                self.state.swarm_info_changed = true;
            }
            // Already processed by `handle`.
            Output::Members(_) | Output::Reply { .. } => {}
            Output::Changed(changes) => self.publish(changes),
        }
        Ok(())
    }

    /// Queues an event for a worker's session. If the session is gone, the control plane is told so.
    fn notify(&mut self, node: NodeId, session: SessionId, event: SessionEvent) {
        if self.state.sessions.send(session, event).is_err() {
            self.state.feedback.push(Input::SessionClosed { node, session });
        }
    }

    /// Writes a snapshot on another thread, because it takes seconds for a large swarm.
    fn start_snapshot(&mut self, snapshot: Snapshot) -> Result<(), LogError> {
        let mut writer = self.log.begin_snapshot(snapshot.index)?;
        let (done, saving) = oneshot::channel();
        spawn_blocking(move || {
            priority::lower();
            let written = snapshot.record().map_err(LogError::Encode).and_then(|record| {
                let saved = Input::SnapshotSaved {
                    index: record.index,
                    bytes: record.bytes.len(),
                };
                writer.write(record)?;
                Ok((writer, saved))
            });
            // Fails only if the driver has exited.
            let _ = done.send(written);
        });
        self.state.saving = Some(saving);
        Ok(())
    }

    fn commit_snapshot(&mut self, written: SnapshotWriteResult) -> Result<Input, LogError> {
        let (writer, saved) = written?;
        let keep_old = self
            .core
            .tables()
            .cluster()
            .map_or(0, |cluster| cluster.spec.raft.keep_old_snapshots);
        self.log
            .commit_snapshot(writer, usize::try_from(keep_old).unwrap_or(usize::MAX))?;
        Ok(saved)
    }

    fn publish(&mut self, changes: ChangeSet) {
        let concerns_workers = |change: &Change| matches!(change, Change::Cluster(_) | Change::Node(_));
        self.state.swarm_info_changed |= changes.resynced || changes.changes.iter().any(concerns_workers);
        // Fails only if there are no subscribers.
        let _ = self.changes.send(Arc::new(changes));
    }

    fn set_members(&mut self, members: Vec<Member>) {
        self.peers.set_members(&members, &self.view.borrow().reachable);
        self.view.send_modify(|view| {
            view.reachable
                .retain(|raft_id| members.iter().any(|member| member.raft_id == *raft_id));
            view.members = members;
        });
        self.state.was_member |= self.is_member();
        self.state.swarm_info_changed = true;
    }

    fn set_reachable(&mut self, raft_id: u64, reachable: bool) {
        self.view.send_if_modified(|view| {
            if reachable {
                view.reachable.insert(raft_id)
            } else {
                view.reachable.remove(&raft_id)
            }
        });
    }

    /// Publishes the cluster object and sends any changed [`SwarmInfo`] to workers.
    fn publish_swarm_info(&mut self) {
        let tables = self.core.tables();
        let certificate_since = |node: &Arc<Node>| (node.id, node.description.certificate.since);
        self.peers
            .set_certificates(tables.managers().map(certificate_since).collect());
        let cluster = tables.cluster();
        let published_version = self.view.borrow().cluster.as_ref().map(|cluster| cluster.meta.version);
        if published_version != cluster.map(|cluster| cluster.meta.version) {
            self.view.send_modify(|view| view.cluster = cluster.cloned());
        }
        let Some(cluster) = cluster else { return };
        let managers = self.managers_leader_first();
        let issuer = match &cluster.root_ca.next_root {
            Some(next) => next.fingerprint.clone(),
            // An unreadable root CA cannot sign certificates anyway.
            None => fingerprint(&cluster.root_ca.certificate_pem).unwrap_or_default(),
        };
        let lost = self.state.sessions.send_swarm_info(|node| SwarmInfo {
            managers: Arc::clone(&managers),
            role: tables.certificate_role(node).unwrap_or(Role::Worker),
            root_pem: cluster.root_ca.certificate_pem.clone(),
            issuer: issuer.clone(),
            heartbeat: cluster.spec.heartbeat_period,
        });
        self.state.feedback.extend(
            lost.into_iter()
                .map(|(session, node)| Input::SessionClosed { node, session }),
        );
    }

    fn managers_leader_first(&self) -> Arc<[String]> {
        let view = self.view.borrow();
        let leader = match &view.leadership {
            Leadership::Leader => Some(self.core.config().raft_id),
            Leadership::Follower { leader } => leader.as_ref().map(|leader| leader.raft_id),
        };
        let mut members: Vec<&Member> = view.members.iter().collect();
        members.sort_by_key(|member| Some(member.raft_id) != leader);
        members.into_iter().map(|member| member.address.clone()).collect()
    }

    /// Returns the reason to exit after this iteration, if any.
    fn exit_reason(&self) -> Option<DriverExit> {
        let has_left_members = self.state.was_member && !self.is_member();
        if self.state.removed || has_left_members {
            return Some(DriverExit::Demoted);
        }
        let deadline = self.state.stop_by?;
        let view = self.view.borrow();
        // A graceful stop waits only while there is a peer that can take over the leadership.
        let awaits_transfer = view.is_leader() && !view.reachable.is_empty();
        if awaits_transfer && Instant::now() < deadline {
            return None;
        }
        Some(DriverExit::Stopped)
    }

    fn is_member(&self) -> bool {
        let own_raft_id = self.core.config().raft_id;
        self.view
            .borrow()
            .members
            .iter()
            .any(|member| member.raft_id == own_raft_id)
    }
}

/// Sends a reply, and ignores the error, which only means that the caller has stopped waiting.
fn send_reply<T>(reply: oneshot::Sender<T>, value: T) {
    let _ = reply.send(value);
}

/// A finished snapshot write, with the input to send to the control plane once the snapshot is committed.
type SnapshotWriteResult = Result<(SnapshotWriter, Input), LogError>;

/// Waits for the snapshot write in progress. Never resolves if there is none.
async fn wait_for_snapshot(saving: &mut Option<oneshot::Receiver<SnapshotWriteResult>>) -> SnapshotWriteResult {
    let Some(receiver) = saving else {
        return std::future::pending().await;
    };
    let written = receiver.await;
    *saving = None;
    written.unwrap_or(Err(LogError::Closed))
}

/// Returns an input's weight toward the batch limit, in task status reports.
fn weight_of(input: &Input) -> usize {
    match input {
        Input::Reports { reports, .. } => reports.len().max(1),
        _ => 1,
    }
}

fn members_of(output: &Output) -> Option<&[Member]> {
    match output {
        Output::Members(members) => Some(members),
        _ => None,
    }
}

/// The time that a driver may take to stop gracefully.
pub(crate) const STOP_TIMEOUT: Duration = TRANSFER_TIMEOUT.saturating_mul(2);
