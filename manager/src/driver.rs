//! The driver: feeds a [`ControlPlane`] with what happens and does what it wants done.
//!
//! One actor owns the plane, the log, the peers and the workers' sessions. It takes all that waits in its inbox at once,
//! lets the plane decide, and performs the outputs in their order, so that nothing is sent that rests on something not
//! yet durable. It runs on a thread of its own: a slow disk or a long decision then delays nobody else. What others may
//! know without asking is published ([`View`]).
//!
//! When the log fails, the driver ends at once and says why: what is not durable must not be acted upon.

mod bulk;
mod clock;
mod mailbox;
mod sessions;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use shoal_manager_core::store::Image;
use shoal_manager_core::{
    Change, ChangeSet, ControlPlane, Input, Leadership, Member, Output, RequestId, Snapshot, SnapshotOutcome,
    has_to_remove,
};
use shoal_proto::model::{ControlError, ControlErrorKind, Node, NodeId, Role};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::ca::fingerprint;
use crate::limits::{INPUTS_AT_ONCE, LONG_TURN, REMOVAL_PATIENCE, TRANSFER_TIMEOUT};
use crate::log::{LogError, LogStore, SnapshotWriter};
use crate::plugins::Plugins;
use crate::priority;
use crate::transport::{OutgoingSnapshot, PeerEvent, Peers};
use clock::Clock;
use sessions::Sessions;

pub(crate) use mailbox::{Ask, Inbox, Mailbox, Message, Replied, SessionEvent, SessionNews, Standing};
pub(crate) use sessions::SessionEvents;
pub(crate) use view::View;

/// Performs what a control plane decides. See the module's text.
#[derive(Debug)]
pub(crate) struct Driver {
    pub(crate) core: ControlPlane,
    pub(crate) log: Box<dyn LogStore>,
    pub(crate) peers: Peers,
    pub(crate) plugins: Plugins,
    pub(crate) inbox: Inbox,
    pub(crate) events: mpsc::Receiver<PeerEvent>,
    pub(crate) view: watch::Sender<View>,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) changes: broadcast::Sender<Arc<ChangeSet>>,
    /// Ends the driver at once.
    pub(crate) stop: CancellationToken,
    pub(crate) state: DriverState,
}

/// What the driver keeps between its rounds; all of it can be thrown away.
#[derive(Debug, Default)]
pub(crate) struct DriverState {
    clock: Clock,
    next_request: u64,
    pending: BTreeMap<RequestId, oneshot::Sender<Replied>>,
    sessions: Sessions,
    /// Inputs that performing outputs gave rise to.
    feedback: Vec<Input>,
    /// A snapshot on its way to the disk.
    saving: Option<oneshot::Receiver<Written>>,
    /// What workers are told of the swarm may have changed.
    news: bool,
    was_member: bool,
    /// Since when leaders say that this manager is no member, while none leads it.
    removed_since: Option<Instant>,
    /// They said so for long enough.
    removed: bool,
    stop_by: Option<Instant>,
    /// How long the log took in this round.
    writing: Duration,
}

/// Why a driver ended.
#[derive(Debug)]
pub(crate) enum DriverEnd {
    /// It was asked to.
    Stopped,
    /// This node is no manager any longer.
    Demoted,
    /// The log can't be written.
    Log(LogError),
}

impl Driver {
    pub(crate) async fn run(mut self) -> DriverEnd {
        let mut ticks = interval(self.core.config().tick);
        // Ticks that a slow disk or a stopped process kept back must not come in a burst: they would be an election.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.start();
        loop {
            // What follows from the last round comes with whatever was said meanwhile: no chain of decisions keeps others waiting.
            let (mut inputs, mut is_due) = (std::mem::take(&mut self.state.feedback), false);
            tokio::select! {
                // What was said before a tick counts before it: a heartbeat that waited behind a slow disk is no miss.
                biased;
                () = self.stop.cancelled() => return DriverEnd::Stopped,
                Some(message) = self.inbox.of_members.recv() => self.take(message, &mut inputs),
                message = self.inbox.lane.recv() => match message {
                    Some(message) => self.take(message, &mut inputs),
                    None => return DriverEnd::Stopped,
                },
                Some(event) = self.events.recv() => self.take_event(event, &mut inputs),
                written = written(&mut self.state.saving) => match self.keep(written) {
                    Ok(saved) => inputs.push(saved),
                    Err(error) => {
                        self.give_up_requests(&error);
                        return DriverEnd::Log(error);
                    }
                },
                _ = ticks.tick() => is_due = true,
                // Lets the clock go on, too.
                () = tokio::task::yield_now(), if !inputs.is_empty() || self.core.has_more() => {}
            }
            self.drain(&mut inputs);
            // However much is said, time goes on: a leader's heartbeats are sent by ticks.
            if is_due || ticks.tick().now_or_never().is_some() {
                self.take_tick(&mut inputs);
            }
            let (begun, count) = (Instant::now(), inputs.len());
            self.state.writing = Duration::ZERO;
            if let Err(error) = self.handle(inputs) {
                self.give_up_requests(&error);
                return DriverEnd::Log(error);
            }
            let took = begun.elapsed();
            if took > LONG_TURN {
                let writing = self.state.writing;
                tracing::warn!(
                    ?took,
                    ?writing,
                    inputs = count,
                    "the manager was busy: others may think that it is gone"
                );
            }
            if let Some(end) = self.end() {
                return self.finish(end);
            }
        }
    }

    /// Sees to what follows from the last round, so that whoever asked before the end has an answer. Under load that never ends by
    /// itself.
    fn finish(&mut self, end: DriverEnd) -> DriverEnd {
        let by = Instant::now() + TRANSFER_TIMEOUT / 2;
        while (self.core.has_more() || !self.state.feedback.is_empty()) && Instant::now() < by {
            let inputs = std::mem::take(&mut self.state.feedback);
            if let Err(error) = self.handle(inputs) {
                self.give_up_requests(&error);
                return DriverEnd::Log(error);
            }
        }
        end
    }

    /// Tells those who wait why they get no answer.
    fn give_up_requests(&mut self, cause: &LogError) {
        let text =
            format!("this manager stopped before it could answer, look whether the request took effect: {cause}");
        for reply in std::mem::take(&mut self.state.pending).into_values() {
            // Fails only when the caller waits no longer.
            let _ = reply.send(Err(ControlError::new(ControlErrorKind::Internal, text.clone())));
        }
    }

    /// Publishes what the log held.
    fn start(&mut self) {
        let members = self.core.tables().members();
        self.set_members(members);
        self.tell_news();
    }

    fn take_tick(&mut self, inputs: &mut Vec<Input>) {
        inputs.extend(self.state.clock.news().map(|at| Input::WallClock { at }));
        inputs.extend(self.peers.moved().cloned().map(Input::MemberAddress));
        self.state.pending.retain(|_, reply| !reply.is_closed());
        inputs.push(Input::Tick);
    }

    fn drain(&mut self, inputs: &mut Vec<Input>) {
        while let Ok(event) = self.events.try_recv() {
            self.take_event(event, inputs);
        }
        let (mut counted, mut weight) = (0, 0);
        loop {
            weight += inputs[counted..].iter().map(weight_of).sum::<usize>();
            counted = inputs.len();
            let next = if weight < INPUTS_AT_ONCE { self.inbox.try_next() } else { None };
            let Some(message) = next else { return };
            self.take(message, inputs);
        }
    }

    fn take(&mut self, message: Message, inputs: &mut Vec<Input>) {
        match message {
            Message::Inputs(some) => inputs.extend(some),
            Message::Ask { ask, reply } => {
                self.state.next_request += 1;
                let id = RequestId(self.state.next_request);
                self.state.pending.insert(id, reply);
                inputs.push(ask.into_input(id));
            }
            Message::OpenSession { opened, events } => {
                if let Input::SessionOpened { node, session, .. } = &*opened {
                    self.state.sessions.open(*session, *node, events);
                    self.state.news = true;
                }
                inputs.push(*opened);
            }
            Message::Sender(member) => self.peers.learn(member),
            Message::Standing { node, reply } => {
                // Fails only when the caller waits no longer.
                let _ = reply.send(self.standing(node));
            }
            Message::Node { node, reply } => {
                // Fails only when the caller waits no longer.
                let _ = reply.send(self.core.tables().node(node).cloned());
            }
            Message::HasToRemove { request, reply } => {
                // Fails only when the caller waits no longer.
                let _ = reply.send(has_to_remove(self.core.tables(), &request));
            }
            Message::WantLogs { node, wanted, reply } => {
                // Fails only when the caller waits no longer.
                let _ = reply.send(self.state.sessions.offer(node, &SessionEvent::Logs(wanted)));
            }
            Message::Image { at_least, reply } => {
                let tables = self.core.tables();
                let image = (tables.index() >= at_least).then(|| Image::of(tables, Vec::new(), Vec::new()));
                // Fails only when the caller waits no longer.
                let _ = reply.send(image);
            }
            Message::Rekey { key, reply } => {
                // Fails only when the caller waits no longer.
                let _ = reply.send(self.log.rekey(&key));
            }
            Message::Stop => {
                self.state.stop_by.get_or_insert_with(|| Instant::now() + TRANSFER_TIMEOUT);
                inputs.push(Input::TransferLeadership);
            }
        }
    }

    fn standing(&self, node: NodeId) -> Option<Standing> {
        let tables = self.core.tables();
        let role = tables.certificate_role(node)?;
        let node = tables.node(node)?;
        Some(Standing { role, certificate_since: node.description.certificate.since })
    }

    fn take_event(&mut self, event: PeerEvent, inputs: &mut Vec<Input>) {
        match event {
            PeerEvent::Reachable(raft_id) => self.set_reachable(raft_id, true),
            PeerEvent::Unreachable(raft_id) => {
                self.set_reachable(raft_id, false);
                inputs.push(Input::PeerUnreachable { raft_id });
            }
            PeerEvent::Removed => {
                let since = *self.state.removed_since.get_or_insert_with(Instant::now);
                self.state.removed |= since.elapsed() >= REMOVAL_PATIENCE;
            }
            PeerEvent::SnapshotSent { to: raft_id, outcome } => inputs.push(Input::SnapshotSent { raft_id, outcome }),
        }
    }

    /// Lets the plane decide, and does what it says.
    fn handle(&mut self, inputs: Vec<Input>) -> Result<(), LogError> {
        for input in &inputs {
            if let Input::SessionClosed { session, .. } = input {
                self.state.sessions.forget(*session);
            }
        }
        let now = self.state.clock.now();
        let outputs = self.core.handle_all(now, inputs);
        if let Some(reason) = self.core.halted().filter(|_| self.view.borrow().halted.is_none()) {
            tracing::error!("{reason}");
            self.view.send_modify(|view| view.halted = Some(reason.to_owned()));
        }
        // Before the rest, so that a message to a new member finds it.
        if let Some(members) = outputs.iter().rev().find_map(members_of) {
            self.set_members(members.to_vec());
        }
        let mut answers = Vec::new();
        for output in outputs {
            match output {
                Output::Reply { id, outcome, index } => answers.push((id, outcome, index)),
                output => self.perform(output)?,
            }
        }
        let voters = self.core.voters();
        self.view.send_if_modified(|view| std::mem::replace(&mut view.voters, voters) != view.voters);
        if std::mem::take(&mut self.state.news) {
            self.tell_news();
        }
        // Last, so that whoever has an answer finds its effect in all that this manager shows.
        for (id, outcome, index) in answers {
            if let Some(reply) = self.state.pending.remove(&id) {
                // Fails only when the caller waits no longer.
                let _ = reply.send(outcome.map(|answer| (answer, index)));
            }
        }
        Ok(())
    }

    fn perform(&mut self, output: Output) -> Result<(), LogError> {
        match output {
            Output::Persist(persist) => {
                let (number, begun) = (persist.number, Instant::now());
                self.log.append(persist)?;
                self.state.writing += begun.elapsed();
                self.state.feedback.push(Input::Persisted { number });
            }
            Output::SaveSnapshot(snapshot) => self.save(snapshot)?,
            Output::Compact { through } => self.log.compact(through)?,
            Output::Send { to, message, snapshot: None } => self.peers.send(to, message),
            Output::Send { to, message, snapshot: Some(image) } => {
                if self.peers.send_snapshot(to, OutgoingSnapshot { message, image }).is_err() {
                    let outcome = SnapshotOutcome::Failed;
                    self.state.feedback.push(Input::SnapshotSent { raft_id: to, outcome });
                }
            }
            Output::Assign { node, session, diff } => {
                if self.state.sessions.send(session, SessionEvent::Assign(Box::new(diff))).is_err() {
                    self.state.feedback.push(Input::SessionClosed { node, session });
                }
            }
            Output::Renewed { node, session, number } => {
                if self.state.sessions.send(session, SessionEvent::Renewed(number)).is_err() {
                    self.state.feedback.push(Input::SessionClosed { node, session });
                }
            }
            Output::AskDriver(question) => self.state.feedback.extend(self.plugins.ask(question)),
            Output::CloseSession { session, reason, .. } => self.state.sessions.close(session, reason),
            Output::Leadership(leadership) => {
                tracing::info!(?leadership, "leadership changed");
                self.state.removed_since = None;
                self.view.send_modify(|view| view.leadership = leadership.clone());
                self.leadership.send_replace(leadership);
                self.state.news = true;
            }
            // `handle` has seen to them.
            Output::Members(_) | Output::Reply { .. } => {}
            Output::Changed(changes) => self.publish(changes),
        }
        Ok(())
    }

    /// Has a snapshot written on another thread: one of a large swarm takes seconds.
    fn save(&mut self, snapshot: Snapshot) -> Result<(), LogError> {
        let mut writer = self.log.begin_snapshot(snapshot.index)?;
        let (done, saving) = oneshot::channel();
        tokio::task::spawn_blocking(move || {
            priority::lower();
            let written = snapshot.record().map_err(LogError::Encode).and_then(|record| {
                let saved = Input::SnapshotSaved { index: record.index, bytes: record.bytes.len() };
                writer.write(record)?;
                Ok((writer, saved))
            });
            // Fails only when the driver has ended.
            let _ = done.send(written);
        });
        self.state.saving = Some(saving);
        Ok(())
    }

    fn keep(&mut self, written: Written) -> Result<Input, LogError> {
        let (writer, saved) = written?;
        let former = self.core.tables().cluster().map_or(0, |cluster| cluster.spec.raft.keep_old_snapshots);
        self.log.keep_snapshot(writer, usize::try_from(former).unwrap_or(usize::MAX))?;
        Ok(saved)
    }

    fn publish(&mut self, changes: ChangeSet) {
        let concerns_workers = |change: &Change| matches!(change, Change::Cluster(_) | Change::Node(_));
        self.state.news |= changes.resynced || changes.changes.iter().any(concerns_workers);
        // Fails only when nobody listens.
        let _ = self.changes.send(Arc::new(changes));
    }

    fn set_members(&mut self, members: Vec<Member>) {
        self.peers.set_members(&members, &self.view.borrow().reachable);
        self.view.send_modify(|view| {
            view.reachable.retain(|raft_id| members.iter().any(|member| member.raft_id == *raft_id));
            view.members = members;
        });
        self.state.was_member |= self.is_member();
        self.state.news = true;
    }

    fn set_reachable(&mut self, raft_id: u64, reachable: bool) {
        self.view.send_if_modified(|view| {
            if reachable { view.reachable.insert(raft_id) } else { view.reachable.remove(&raft_id) }
        });
    }

    /// Publishes the swarm's settings, and tells workers what they should know of it.
    fn tell_news(&mut self) {
        let tables = self.core.tables();
        let since = |node: &Arc<Node>| (node.id, node.description.certificate.since);
        self.peers.set_certificates(tables.managers().map(since).collect());
        let cluster = tables.cluster();
        let known = self.view.borrow().cluster.as_ref().map(|cluster| cluster.meta.version);
        if known != cluster.map(|cluster| cluster.meta.version) {
            self.view.send_modify(|view| view.cluster = cluster.cloned());
        }
        let Some(cluster) = cluster else { return };
        let managers = self.managers_leader_first();
        let issuer = match &cluster.root_ca.successor {
            Some(next) => next.fingerprint.clone(),
            // A root that can't be read signs nothing either.
            None => fingerprint(&cluster.root_ca.certificate_pem).unwrap_or_default(),
        };
        let lost = self.state.sessions.tell(|node| SessionNews {
            managers: Arc::clone(&managers),
            role: tables.certificate_role(node).unwrap_or(Role::Worker),
            root_pem: cluster.root_ca.certificate_pem.clone(),
            issuer: issuer.clone(),
            heartbeat: cluster.spec.heartbeat_period,
        });
        self.state.feedback.extend(lost.into_iter().map(|(session, node)| Input::SessionClosed { node, session }));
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

    /// Whether this round was the last.
    fn end(&self) -> Option<DriverEnd> {
        if self.state.removed || (self.state.was_member && !self.is_member()) {
            return Some(DriverEnd::Demoted);
        }
        let by = self.state.stop_by?;
        let view = self.view.borrow();
        let leads_others = matches!(view.leadership, Leadership::Leader) && !view.reachable.is_empty();
        (!leads_others || Instant::now() >= by).then_some(DriverEnd::Stopped)
    }

    fn is_member(&self) -> bool {
        let own = self.core.config().raft_id;
        self.view.borrow().members.iter().any(|member| member.raft_id == own)
    }
}

/// A snapshot that was written, and what to say of it once it is kept.
type Written = Result<(SnapshotWriter, Input), LogError>;

/// Waits for the snapshot under way; for ever when there is none.
async fn written(saving: &mut Option<oneshot::Receiver<Written>>) -> Written {
    let Some(receiver) = saving else { return std::future::pending().await };
    let written = receiver.await;
    *saving = None;
    written.unwrap_or(Err(LogError::Closed))
}

/// What an input counts for, in statuses.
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

/// How long a driver that was asked to stop may take.
pub(crate) const STOP_TIMEOUT: Duration = TRANSFER_TIMEOUT.saturating_mul(2);
