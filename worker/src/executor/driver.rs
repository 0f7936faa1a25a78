//! Drives the *core*, the agent's state machine, which does no I/O: feeds it inputs in batches, runs its actions and
//! persists its state.
//!
//! The state is written twice: at once to the exec root, where it survives a crash of the daemon, and then by a *synced
//! save* in the background, which survives a power loss. The *session* is the connection to the leader, and a
//! *revision* numbers the assignments that it has sent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_network::RequestedAttachments;
use shoal_network::TunnelKeys;
use shoal_proto::grpc::Departure;
use shoal_proto::model::{
    AssignmentDiff, AssignmentSet, HealthReport, LoadReport, NodeDescription, Revision, Timestamp, VolumeReport,
};
use shoal_spawn::{boxed, spawn_blocking};
use shoal_worker_core::{Action, CoreConfig, Input, MoveInput, PersistedState, PullId, WorkerCore, WriteQueue};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};

use super::action_runner::{ActionRunner, PullRequest, PullSource};
use super::clock::Clock;
use super::traits::{DataJobs, Moves};
use crate::limits::{
    BATCH_PAUSE_MAX, BATCH_PAUSE_PER_OPERATION, INPUT_QUEUE_CAPACITY, INPUTS_PER_ITERATION, LEAVE_GRACE, LEAVE_TIMEOUT,
    LOG_REQUEST_QUEUE_CAPACITY, REQUEST_QUEUE_CAPACITY, SHUTDOWN_MARGIN, UNBATCHED_OPERATIONS_MAX,
};
use crate::session::{Announcer, LogPublisher, LogSource, Outgoing, Session, SessionParts};
use crate::state::StateFiles;
use crate::{SwarmSession, WorkerError, WorkerEvent};

/// Owns the core while the worker is in a swarm.
#[derive(Debug)]
pub(crate) struct Driver {
    core: WorkerCore,
    clock: Clock,
    runner: ActionRunner,
    moves: Arc<dyn Moves>,
    data_jobs: Arc<dyn DataJobs>,
    state: StateFiles,
    description: NodeDescription,
    hostname: watch::Receiver<String>,
    peer_address: watch::Receiver<Option<String>>,
    local_volumes: watch::Receiver<VolumeReport>,
    is_disk_full: watch::Receiver<bool>,
    health: watch::Receiver<Option<HealthReport>>,
    load: broadcast::Sender<LoadReport>,
    image_changes: watch::Receiver<()>,
    announcer: Announcer,
    tunnel_keys: TunnelKeys,
    logs: Arc<dyn LogSource>,
    attachment_requests: watch::Receiver<Option<RequestedAttachments>>,
    assignments: watch::Sender<Arc<AssignmentSet>>,
    events: mpsc::Sender<WorkerEvent>,
    commands: mpsc::Receiver<Command>,
    /// The sending end of `inbox`, for the session, the engine and running operations.
    inputs: mpsc::Sender<Input>,
    inbox: mpsc::Receiver<Input>,
    /// The reports that the session has yet to send.
    outgoing: Arc<Outgoing>,
    /// The operations in progress. Each yields its results as inputs for the core.
    operations: JoinSet<Vec<Input>>,
    /// The image pulls among those operations, so that the core can cancel them.
    pulls: BTreeMap<PullId, AbortHandle>,
    /// The session with the leader, and its log publisher.
    session: JoinSet<()>,
    /// Orders the saves of the state, and holds back the reports that must wait for a save.
    write_queue: WriteQueue,
    /// The synced save in progress, if any.
    saving: JoinSet<Result<(), WorkerError>>,
    /// The last save failed, so the next one waits until this time.
    retry_save_at: Option<tokio::time::Instant>,
    /// A revision that is acknowledged once the proxy has drained the tasks that it removes.
    draining_revision: Option<Revision>,
    /// When the core wants its next `Tick`.
    timer: Option<Timestamp>,
    leaving: Option<Leaving>,
    /// Becomes true in a host shutdown, when all tasks have stopped and that is on disk.
    is_shut_down: watch::Sender<bool>,
}

/// The driver's dependencies.
#[derive(Debug)]
pub(crate) struct DriverParts {
    pub(crate) config: CoreConfig,
    pub(crate) runner: ActionRunner,
    pub(crate) moves: Arc<dyn Moves>,
    pub(crate) data_jobs: Arc<dyn DataJobs>,
    pub(crate) state: StateFiles,
    /// The description that this node registers with.
    pub(crate) description: NodeDescription,
    /// The host's current name.
    pub(crate) hostname: watch::Receiver<String>,
    /// Where other nodes reach this one.
    pub(crate) peer_address: watch::Receiver<Option<String>>,
    pub(crate) local_volumes: watch::Receiver<VolumeReport>,
    pub(crate) is_disk_full: watch::Receiver<bool>,
    pub(crate) health: watch::Receiver<Option<HealthReport>>,
    pub(crate) load: broadcast::Sender<LoadReport>,
    pub(crate) announcer: Announcer,
    /// This node's public WireGuard keys.
    pub(crate) tunnel_keys: TunnelKeys,
    pub(crate) logs: Arc<dyn LogSource>,
    /// The overlay attachments that standalone containers request; `None` until they have been restored.
    pub(crate) attachment_requests: watch::Receiver<Option<RequestedAttachments>>,
    /// Publishes the current assignments.
    pub(crate) assignments: watch::Sender<Arc<AssignmentSet>>,
    /// Events for the node.
    pub(crate) events: mpsc::Sender<WorkerEvent>,
}

/// A handle to the driver.
#[derive(Debug, Clone)]
pub(crate) struct DriverHandle {
    commands: mpsc::Sender<Command>,
}

#[derive(Debug)]
enum Command {
    Serve(SwarmSession),
    Leave(oneshot::Sender<Result<(), WorkerError>>),
    ShutDown(oneshot::Sender<TaskShutdown>),
}

/// A host shutdown that the core has begun.
#[derive(Debug)]
pub(crate) struct TaskShutdown {
    is_done: watch::Receiver<bool>,
    limit: Duration,
}

/// A request to leave the swarm, which waits for the tasks to stop.
#[derive(Debug)]
struct Leaving {
    reply: oneshot::Sender<Result<(), WorkerError>>,
    deadline: tokio::time::Instant,
}

impl Driver {
    /// Creates the actor from the persisted state. Nothing happens until [`Driver::run`].
    pub(crate) fn new(parts: DriverParts, saved: PersistedState) -> (Self, DriverHandle) {
        let (commands_in, commands) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let (inputs, inbox) = mpsc::channel(INPUT_QUEUE_CAPACITY);
        parts
            .assignments
            .send_replace(saved.assignments.clone().unwrap_or_default());
        let driver = Self {
            core: WorkerCore::new(parts.config, saved),
            clock: Clock::start(),
            image_changes: parts.runner.images.changes(),
            runner: parts.runner,
            moves: parts.moves,
            data_jobs: parts.data_jobs,
            state: parts.state,
            description: parts.description,
            hostname: parts.hostname,
            peer_address: parts.peer_address,
            local_volumes: parts.local_volumes,
            is_disk_full: parts.is_disk_full,
            health: parts.health,
            load: parts.load,
            announcer: parts.announcer,
            tunnel_keys: parts.tunnel_keys,
            logs: parts.logs,
            attachment_requests: parts.attachment_requests,
            assignments: parts.assignments,
            events: parts.events,
            commands,
            inputs,
            inbox,
            outgoing: Arc::default(),
            operations: JoinSet::new(),
            pulls: BTreeMap::new(),
            session: JoinSet::new(),
            write_queue: WriteQueue::default(),
            saving: JoinSet::new(),
            retry_save_at: None,
            timer: None,
            draining_revision: None,
            leaving: None,
            is_shut_down: watch::Sender::new(false),
        };
        (driver, DriverHandle { commands: commands_in })
    }

    /// Adopts the existing containers, then runs until the node leaves the swarm or the handle is dropped. Dropping the
    /// handle leaves the containers running.
    pub(crate) async fn run(mut self) {
        self.runner.containers.watch(self.inputs.clone());
        self.runner.endpoints.watch(self.inputs.clone());
        self.adopt().await;
        loop {
            let inputs = tokio::select! {
                command = self.commands.recv() => match command {
                    None => return,
                    Some(command) => self.handle_command(command).await,
                },
                Some(input) = self.inbox.recv() => vec![input],
                () = self.runner.proxy.drained(), if self.draining_revision.is_some() => {
                    if let Some(revision) = self.draining_revision.take() {
                        self.outgoing.applied(revision);
                    }
                    Vec::new()
                }
                Ok(()) = self.attachment_requests.changed(), if self.leaving.is_none() => vec![self.requested_attachments()],
                Ok(()) = self.hostname.changed() => {
                    vec![Input::HostRenamed { hostname: self.hostname.borrow_and_update().clone() }]
                }
                Ok(()) = self.image_changes.changed() => self.held_images(),
                Some(done) = self.operations.join_next() => self.prepend_queued_inputs(operation_results(done)),
                () = sleep_until_timestamp(self.timer, self.clock.now()) => {
                    self.timer = None;
                    vec![Input::Tick]
                }
                Some(saved) = self.saving.join_next() => {
                    self.on_save_finished(saved);
                    Vec::new()
                }
                () = sleep_until_instant(self.retry_save_at) => {
                    self.retry_save_at = None;
                    Vec::new()
                }
                () = sleep_until_instant(self.leaving.as_ref().map(|leaving| leaving.deadline)) => Vec::new(),
            };
            self.handle_inputs(inputs).await;
            if self.finish_leaving().await {
                return;
            }
            if self.core.is_shut_down() && self.saving.is_empty() {
                self.is_shut_down.send_replace(true);
            }
            if let Some(pause) = batch_pause(self.operations.len()) {
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Reports the existing networks and containers to the core. Retries until they can be listed, because acting
    /// without them would start containers twice.
    async fn adopt(&mut self) {
        // The core must know the attachments of standalone containers, or it would remove their networks.
        let _known = self.attachment_requests.wait_for(Option::is_some).await.is_ok();
        loop {
            match self.runner.discover_existing().await {
                Ok(found) => {
                    let attachments = self.requested_attachments();
                    let mut inputs = self.held_images();
                    let moves = Input::Move(MoveInput::Found(self.moves.records()));
                    inputs.extend([attachments, moves]);
                    inputs.extend(found);
                    self.handle_inputs(inputs).await;
                    return;
                }
                Err(failure) => {
                    tracing::error!(reason = %failure.message, "failed to list the containers; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Returns the inputs that tell the core which images this node has, and marks their changes as seen.
    fn held_images(&mut self) -> Vec<Input> {
        self.image_changes.mark_unchanged();
        self.runner.images.held()
    }

    fn requested_attachments(&mut self) -> Input {
        let requests = self.attachment_requests.borrow_and_update();
        Input::AttachmentRequests(requests.as_deref().cloned().unwrap_or_default())
    }

    async fn handle_command(&mut self, command: Command) -> Vec<Input> {
        match command {
            Command::Serve(session) => {
                self.replace_session(session);
                vec![Input::SessionDown]
            }
            Command::Leave(reply) => {
                // Everything that the session sent must be handled before the empty assignment set. Otherwise a queued
                // set would replace it, and the node would keep its tasks and networks.
                self.session.shutdown().await;
                let deadline = tokio::time::Instant::now() + LEAVE_TIMEOUT;
                self.leaving = Some(Leaving { reply, deadline });
                let empty_set = AssignmentDiff {
                    result: Revision(1),
                    ..AssignmentDiff::default()
                };
                self.prepend_queued_inputs(vec![
                    Input::SessionDown,
                    Input::AttachmentRequests(BTreeMap::new()),
                    Input::Assignments(empty_set),
                ])
            }
            Command::ShutDown(reply) => {
                let limit = self.core.longest_stop_grace().saturating_add(SHUTDOWN_MARGIN);
                // The caller may have stopped waiting.
                let _gone = reply.send(TaskShutdown {
                    is_done: self.is_shut_down.subscribe(),
                    limit,
                });
                vec![Input::HostShutdown]
            }
        }
    }

    /// Ends any earlier session, and starts a new one with its log publisher.
    fn replace_session(&mut self, session: SwarmSession) {
        self.session.abort_all();
        self.outgoing = Arc::default();
        let (logs, requests) = mpsc::channel(LOG_REQUEST_QUEUE_CAPACITY);
        let publisher = LogPublisher {
            source: Arc::clone(&self.logs),
            connect: Arc::clone(&session.connect),
            requests,
        };
        let parts = SessionParts {
            description: NodeDescription {
                certificate: session.certificate,
                ..self.description.clone()
            },
            hostname: self.hostname.clone(),
            peer_address: self.peer_address.clone(),
            announcer: self.announcer.clone(),
            tunnel_keys: self.tunnel_keys.clone(),
            volumes: self.runner.volumes.clone(),
            local_volumes: self.local_volumes.clone(),
            is_disk_full: self.is_disk_full.clone(),
            health: self.health.clone(),
            load: self.load.clone(),
            open_requests: self.runner.proxy.open_requests(),
            data_path_address: session.data_path_address,
            connect: session.connect,
            outgoing: Arc::clone(&self.outgoing),
            logs,
            inputs: self.inputs.clone(),
            events: self.events.clone(),
            authority: std::sync::Mutex::default(),
        };
        self.session.spawn(boxed(publisher.run()));
        self.session.spawn(boxed(Session::new(parts, session.managers).run()));
    }

    /// Handles these inputs and the queued ones, records the state once, then dispatches the actions.
    async fn handle_inputs(&mut self, mut inputs: Vec<Input>) {
        for _ in 0..INPUTS_PER_ITERATION {
            if let Ok(input) = self.inbox.try_recv() {
                inputs.push(input);
            } else if let Some(done) = self.operations.try_join_next() {
                inputs.extend(self.prepend_queued_inputs(operation_results(done)));
            } else {
                break;
            }
        }
        if self.image_changes.has_changed().unwrap_or(false) {
            // The core must learn of a new image before the result of its pull, so the current lists go first and
            // replace any older ones.
            inputs.retain(|input| !matches!(input, Input::ImagesHeld(_) | Input::ImagesUnservable(_)));
            inputs.splice(..0, self.held_images());
        }
        // A revision is only meaningful in the session that sent it.
        let has_session_changed = inputs
            .iter()
            .any(|input| matches!(input, Input::SessionDown | Input::SessionUp));
        if has_session_changed {
            self.draining_revision = None;
        }
        let actions = self.core.handle_all(self.clock.now(), inputs);
        let (update, mut ready) = self.write_queue.submit(actions);
        if let Some(set) = &update.assignments {
            self.assignments.send_replace(Arc::clone(set));
        }
        // Most actions wait until the update is in the exec root, where it survives a crash of the daemon. The synced
        // save follows in the background.
        if !update.is_empty() {
            for action in ready.extract_if(.., |action| action.can_precede_record()) {
                self.dispatch(action);
            }
            let state = self.state.clone();
            match spawn_blocking(move || state.save_volatile(&update)).await {
                Ok(Ok(())) => {}
                // This matters only if the daemon is killed before the synced save completes.
                Ok(Err(error)) => {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "failed to write the assignments to the exec root"
                    );
                }
                Err(error) => tracing::warn!(%error, "writing the assignments to the exec root was interrupted"),
            }
        }
        for action in ready {
            self.dispatch(action);
        }
        // This follows the actions, which cancel the jobs that a new session's assignments lack.
        self.data_jobs.set_leader_confirmed(self.core.is_leader_confirmed());
        self.start_synced_save();
    }

    /// Returns the queued inputs followed by an operation's results. The core thus sees a container's exit before the
    /// result of its stop.
    fn prepend_queued_inputs(&mut self, results: Vec<Input>) -> Vec<Input> {
        let mut inputs = Vec::new();
        while let Ok(input) = self.inbox.try_recv() {
            inputs.push(input);
        }
        inputs.extend(results);
        inputs
    }

    /// Starts the next synced save in the background, if one is due.
    fn start_synced_save(&mut self) {
        if self.retry_save_at.is_none()
            && let Some(record) = self.write_queue.begin()
        {
            let state = self.state.clone();
            self.saving.spawn_blocking(move || state.save(&record));
        }
    }

    /// Tells the write queue how a save has ended, and dispatches the reports that it releases.
    fn on_save_finished(&mut self, outcome: Result<Result<(), WorkerError>, tokio::task::JoinError>) {
        let reports = match outcome {
            Ok(Ok(())) => self.write_queue.saved(),
            Ok(Err(error)) => {
                tracing::error!(
                    error = &error as &dyn std::error::Error,
                    "failed to save the assignments; retrying"
                );
                self.retry_save_at = Some(tokio::time::Instant::now() + RETRY_DELAY);
                self.write_queue.failed()
            }
            Err(error) => {
                tracing::error!(%error, "saving the assignments was interrupted; retrying");
                self.write_queue.failed()
            }
        };
        for report in reports {
            self.dispatch(report);
        }
    }

    /// Starts an action without waiting for it. Those that are not handled here go to the action runner.
    fn dispatch(&mut self, mut action: Action) {
        if self.leaving.is_some()
            && let Action::StopContainer { grace, .. } = &mut action
        {
            *grace = LEAVE_GRACE.min(*grace);
        }
        match action {
            // The write queue has already turned these into a state update.
            Action::PersistAssignments(_) | Action::PersistEnded(_) => {}
            Action::Report { sequence, reports } => self.outgoing.report(sequence, reports),
            // With a proxy, `run` acknowledges the revision once the removed tasks have drained.
            Action::Applied { revision } if self.runner.proxy.is_wanted() => self.draining_revision = Some(revision),
            Action::Applied { revision } => {
                self.draining_revision = None;
                self.outgoing.applied(revision);
            }
            Action::ReportPathFaults(faults) => self.outgoing.path_faults(faults),
            Action::ReportAttachments(requests) => self.outgoing.attachments(requests),
            Action::ReportMoves(reports) => self.outgoing.moves(reports),
            Action::Move { id, step } => {
                self.operations
                    .spawn(boxed(self.moves.begin(id, step, self.inputs.clone())));
            }
            Action::BeginDataJob(job) => {
                self.operations
                    .spawn(boxed(self.data_jobs.begin(job, self.inputs.clone())));
            }
            Action::CancelDataJob(id) => self.data_jobs.cancel(id),
            Action::SkipRetention(id) => self.data_jobs.skip_retention(id),
            Action::ReportDataJobs(reports) => self.outgoing.data_jobs(reports),
            Action::ReportVerification(verification) => self.outgoing.verified(verification),
            Action::RenewLease { number } => self.outgoing.renew(number),
            Action::HoldLease { until } => {
                let extension = self.runner.clone().extend_lease(self.clock.boot_time(until));
                self.operations.spawn(boxed(extension));
            }
            Action::AnnounceShutdown => self.announcer.announce(Departure::Shutdown),
            Action::Resync => self.outgoing.resync(),
            Action::Probe { network, hosts } => self.runner.endpoints.probe(network, hosts),
            Action::SetFloating { roles, announced } => {
                self.runner
                    .endpoints
                    .set_floating(roles, announced, self.inputs.clone())
            }
            Action::ArmTimer { at } => self.timer = Some(at),
            Action::CancelPull { pull } => {
                if let Some(running) = self.pulls.remove(&pull) {
                    running.abort();
                }
            }
            Action::Pull {
                pull,
                image,
                credentials,
            } => {
                self.start_pull(PullRequest {
                    pull,
                    image,
                    source: PullSource::Registry(credentials),
                });
            }
            Action::FetchImage { pull, image, peer } => {
                self.start_pull(PullRequest {
                    pull,
                    image,
                    source: PullSource::Peer(peer),
                });
            }
            Action::GrantImages(grants) => self.runner.images.set_grants(grants),
            Action::ReportImages(report) => self.outgoing.images(report),
            action => {
                tracing::debug!(%action, "begin");
                self.operations.spawn(boxed(self.runner.clone().perform(action)));
            }
        }
    }

    fn start_pull(&mut self, request: PullRequest) {
        tracing::debug!(image = request.image, "pull");
        let pull = request.pull;
        let running = self
            .operations
            .spawn(boxed(self.runner.clone().pull(request, self.inputs.clone())));
        self.pulls.retain(|_, running| !running.is_finished());
        self.pulls.insert(pull, running);
    }

    /// Completes a leave request once all tasks are gone or it has timed out. Returns true if the node has left.
    async fn finish_leaving(&mut self) -> bool {
        let Some(leaving) = &self.leaving else { return false };
        // Wait for a save in progress too, because it would recreate the files after they are deleted.
        let outcome = if self.core.is_empty() && self.saving.is_empty() {
            if let Err(failure) = self.runner.endpoints.teardown().await {
                tracing::error!(reason = %failure.message, "failed to remove the swarm networks");
            }
            self.state.clear()
        } else if tokio::time::Instant::now() >= leaving.deadline {
            Err(WorkerError::LeaveTimeout {
                seconds: LEAVE_TIMEOUT.as_secs(),
            })
        } else {
            return false;
        };
        let has_left = outcome.is_ok();
        if let Some(leaving) = self.leaving.take() {
            // The caller may have stopped waiting.
            let _gone = leaving.reply.send(outcome);
        }
        has_left
    }
}

impl DriverHandle {
    /// Starts a session with these managers, replacing any earlier session.
    pub(crate) async fn serve(&self, session: SwarmSession) -> Result<(), WorkerError> {
        self.commands
            .send(Command::Serve(session))
            .await
            .map_err(|_| WorkerError::Stopped)
    }

    /// Stops all tasks, removes the swarm networks and deletes the assignments.
    pub(crate) async fn leave(&self) -> Result<(), WorkerError> {
        let (reply, response) = oneshot::channel();
        self.commands
            .send(Command::Leave(reply))
            .await
            .map_err(|_| WorkerError::Stopped)?;
        response.await.map_err(|_| WorkerError::Stopped)?
    }

    /// Makes the core stop all tasks for a host shutdown.
    pub(crate) async fn shut_down(&self) -> Result<TaskShutdown, WorkerError> {
        let (reply, response) = oneshot::channel();
        self.commands
            .send(Command::ShutDown(reply))
            .await
            .map_err(|_| WorkerError::Stopped)?;
        response.await.map_err(|_| WorkerError::Stopped)
    }
}

impl TaskShutdown {
    /// Waits until all tasks have stopped, or well past their grace periods.
    pub(crate) async fn wait(mut self) {
        if tokio::time::timeout(self.limit, self.is_done.wait_for(|is_done| *is_done))
            .await
            .is_err()
        {
            tracing::warn!(limit = ?self.limit, "timed out waiting for the tasks to stop");
        }
    }
}

/// Returns how long to let results accumulate while this many operations are in progress.
fn batch_pause(operations: usize) -> Option<Duration> {
    let excess = operations.checked_sub(UNBATCHED_OPERATIONS_MAX)?;
    let excess = u32::try_from(excess).unwrap_or(u32::MAX);
    Some(BATCH_PAUSE_PER_OPERATION.saturating_mul(excess).min(BATCH_PAUSE_MAX))
}

/// Returns the inputs that an operation produced, or none if it was cancelled.
fn operation_results(done: Result<Vec<Input>, tokio::task::JoinError>) -> Vec<Input> {
    match done {
        Ok(inputs) => inputs,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => Vec::new(),
    }
}

/// Sleeps until a time of the core's clock, or forever if there is none.
async fn sleep_until_timestamp(at: Option<Timestamp>, now: Timestamp) {
    match at {
        Some(at) => tokio::time::sleep(at.since(now)).await,
        None => std::future::pending().await,
    }
}

/// Sleeps until the deadline, or forever if there is none.
async fn sleep_until_instant(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// The delay after a failed save or listing. It is short, so that the agent recovers soon after disk space is freed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
