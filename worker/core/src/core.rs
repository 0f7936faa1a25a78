//! The worker core: owns the assignments and the state machines, routes each input, and collects the resulting actions.
//!
//! [`lease`] maintains the lease, [`pulls`] passes pull results to tasks, [`services`] computes the backends for new
//! connections, [`namespaces`] ties tasks to those whose namespaces they join, [`handover`] makes a task wait for the
//! one whose container it continues, [`shutdown`] handles a host shutdown, and [`steps`] applies each task's next step.
//!
//! Invariant: in the result of `handle`, persist actions come before reports.
//!
//! A task is *touched* when an input may have given it a next step. To *step* a part is to let it choose its next
//! actions. A *session* is one connection to the leader. To *adopt* is to take over what was found at startup.
//! The *lease* lets this host run tasks of which at most one may run in the swarm. A *verification* compares the
//! kernel's network state with the desired state. A *move* transfers a container or volumes to another host.

mod data_jobs;
mod handover;
mod lease;
mod moves;
mod namespaces;
mod pulls;
mod services;
mod shutdown;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AssignmentDiff, AssignmentSet, NetworkId, PeerFault, Revision, RouteTable, SecretOrConfigId, TaskId, TaskReport,
    TaskStatus, TaskTraffic, Timestamp, Verification,
};

use crate::attachments::Attachments;
use crate::data_jobs::DataJobs;
use crate::datapath::{DataPath, NetworkOutcome};
use crate::floating::Floating;
use crate::images::Images;
use crate::lease::Lease;
use crate::moves::Moves;
use crate::outbox::Outbox;
use crate::outputs::Outputs;
use crate::peer_health::PeerHealth;
use crate::secrets::SecretStore;
use crate::task::{ContainerPhase, TaskMachine};
use crate::verifier::Verifier;
use crate::{Action, AdoptedContainer, CoreConfig, Failure, FailureKind, Input, Operation, PersistedState};

/// The state machine that makes all of a worker's decisions.
#[derive(Debug, Clone)]
pub struct WorkerCore {
    config: CoreConfig,
    assignments: Arc<AssignmentSet>,
    /// Kept apart from the assignments, because they are never written to disk.
    secrets: SecretStore,
    /// The HTTP routes, which are not written to disk either. `None` until a manager has sent them.
    routes: Option<RouteTable>,
    /// Whether the assignments came from a manager, as opposed to being the empty default.
    has_assignments: bool,
    /// The revision in this session; `None` until the full assignments have arrived.
    revision: Option<Revision>,
    /// The newest format version that this session's leader supports; `None` without a session.
    leader_version: Option<FormatVersion>,
    /// The last revision reported as applied in this session.
    applied: Option<Revision>,
    /// The persisted statuses of the tasks that have ended or were interrupted.
    ended: Arc<BTreeMap<TaskId, TaskStatus>>,
    /// Whether the existing containers have been adopted.
    adopted: bool,
    is_shutting_down: bool,
    tasks: BTreeMap<TaskId, TaskMachine>,
    /// The tasks that join namespaces of other tasks.
    joiners: BTreeSet<TaskId>,
    /// The tasks that wait for an earlier task of their slot, and so are stepped whenever any task has changed.
    successors: BTreeSet<TaskId>,
    images: Images,
    datapath: DataPath,
    /// The floating IP addresses, which move between hosts.
    floating: Floating,
    peer_health: PeerHealth,
    /// The attachments of standalone containers to overlay networks.
    attachments: Attachments,
    lease: Lease,
    moves: Moves,
    data_jobs: DataJobs,
    verifier: Verifier,
    /// The task reports that are still to be sent or acknowledged.
    outbox: Outbox,
    /// The time of the last timer that was requested.
    armed: Option<Timestamp>,
}

impl WorkerCore {
    /// Creates a core from the persisted state. It takes no action until [`Input::Adopted`].
    #[must_use]
    pub fn new(config: CoreConfig, saved: PersistedState) -> Self {
        let has_assignments = saved.assignments.is_some();
        Self {
            config,
            assignments: saved.assignments.unwrap_or_default(),
            secrets: SecretStore::default(),
            routes: None,
            has_assignments,
            revision: None,
            leader_version: None,
            applied: None,
            ended: saved.ended,
            adopted: false,
            is_shutting_down: false,
            tasks: BTreeMap::new(),
            joiners: BTreeSet::new(),
            successors: BTreeSet::new(),
            images: Images::default(),
            datapath: DataPath::default(),
            floating: Floating::default(),
            peer_health: PeerHealth::default(),
            attachments: Attachments::default(),
            lease: Lease::default(),
            moves: Moves::default(),
            data_jobs: DataJobs::default(),
            verifier: Verifier::default(),
            outbox: Outbox::default(),
            armed: None,
        }
    }

    /// Handles one input and returns the actions to perform, in order.
    pub fn handle(&mut self, now: Timestamp, input: Input) -> Vec<Action> {
        self.handle_all(now, [input])
    }

    /// Handles several inputs in order. Work that depends on the number of tasks, such as computing the backends or
    /// persisting the terminal states, is done once for all of them.
    pub fn handle_all(&mut self, now: Timestamp, inputs: impl IntoIterator<Item = Input>) -> Vec<Action> {
        let mut out = Outputs {
            now,
            ..Outputs::default()
        };
        for input in inputs {
            // Let the tasks react to the previous input before the next one changes their state again.
            self.step_tasks(&mut out);
            self.moves.observe_session(&input);
            self.dispatch(input, &mut out);
        }
        if self.adopted {
            // The order matters: an expired lease touches its tasks, the tasks start pulls and change the backends, and
            // the data path then applies those backends.
            self.maintain_lease(&mut out);
            self.step_tasks(&mut out);
            self.step_images(&mut out);
            self.step_moves(&mut out);
            self.step_data_jobs(&mut out);
            self.step_datapath(&mut out);
            self.step_floating(&mut out);
        }
        self.emit_reports(&mut out);
        self.arm_timer(&mut out);
        out.actions
    }

    /// Returns the IDs of the secrets and configs that the worker holds.
    pub fn secret_config_ids(&self) -> impl Iterator<Item = SecretOrConfigId> {
        self.secrets.ids()
    }

    /// Returns the latest assignments.
    #[must_use]
    pub fn assignments(&self) -> &AssignmentSet {
        &self.assignments
    }

    /// Returns a task's status, or `None` if the task is not assigned to this worker.
    #[must_use]
    pub fn status(&self, task: TaskId) -> Option<&TaskStatus> {
        self.tasks
            .get(&task)
            .filter(|machine| machine.assigned.is_some())
            .map(|machine| &machine.status)
    }

    /// Returns whether all tasks and networks have been unassigned and cleaned up.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.adopted && self.assignments.tasks.is_empty() && self.tasks.is_empty() && self.datapath.is_empty()
    }

    #[must_use]
    pub fn config(&self) -> &CoreConfig {
        &self.config
    }

    fn dispatch(&mut self, input: Input, out: &mut Outputs) {
        match input {
            Input::SessionUp => {
                self.reset_session(out);
                self.peer_health.reset_session();
                self.lease.reset_session();
                let assigned = self
                    .tasks
                    .values()
                    .filter(|machine| machine.assigned.is_some() && !machine.withdrawn);
                self.outbox.connect(assigned.map(|machine| machine.id));
                self.announce_shutdown(out);
            }
            Input::SessionDown => {
                self.reset_session(out);
                self.outbox.disconnect();
            }
            Input::LeaderVersion(version) => self.leader_version = Some(version),
            Input::Assignments(diff) => self.receive_diff(diff, out),
            Input::LeaseRenewed { number } => self.lease_renewed(number, out),
            Input::ReportsAcknowledged { sequence } => self.outbox.acknowledged(sequence),
            Input::NetworksFound(found) => self.datapath.adopt(found),
            Input::FloatingFound(found) => self.floating.adopt(found),
            Input::FloatingHeard(address) => self.floating.heard(address),
            Input::Adopted(found) => self.adopt(found, out),
            Input::ImageProgress { pull, progress } => self.image_progress(pull, &progress, out),
            Input::ImageReady { pull, image } => self.image_ready(pull, &image, out),
            Input::ImageFailed { pull, failure } => self.image_failed(pull, failure, PeerFault::Failed, out),
            Input::PeerUnreachable { pull, failure } => self.image_failed(pull, failure, PeerFault::Unreachable, out),
            Input::ImagesHeld(held) => self.images.set_held(held),
            Input::ImagesUnservable(digests) => self.images.set_unservable(digests),
            Input::ImagePlan(plan) => self.follow_image_plan(plan, out),
            Input::NetworkReady { network } => self.network_done(network, NetworkOutcome::Ready, out),
            Input::NetworkRemoved { network } => self.network_done(network, NetworkOutcome::Removed, out),
            Input::PeersSet { network } => self.network_done(network, NetworkOutcome::PeersSet, out),
            Input::NetworkFailed { network, failure } => {
                self.datapath
                    .failed(network, failure.message, out.now, &self.config.limits)
            }
            Input::ServicesSet => {
                self.datapath.services_done();
                out.touched.extend(self.tasks.keys());
            }
            Input::ServicesFailed { .. } => self.datapath.services_failed(out.now, &self.config.limits),
            Input::Verified {
                number,
                outcome,
                traffic,
            } => self.report_verification(number, outcome, traffic, out),
            Input::PathFaults(faults) => out.services_changed |= self.peer_health.set_faults(faults),
            Input::AttachmentRequests(requests) => self.attachments.set_requests(requests),
            Input::Move(input) => self.on_move_input(input, out),
            Input::DataJob(id, input) => self.data_jobs.handle(id, input, out.now, &self.config.limits),
            Input::HostShutdown => self.begin_shutdown(out),
            Input::HostRenamed { hostname } => self.config.description.hostname = hostname,
            Input::Tick => {
                self.armed = None;
                self.outbox.repeat(out.now, self.config.limits.report_repeat);
                out.touched.extend(self.tasks.keys());
                out.services_changed = true;
            }
            task_input => self.handle_task_input(task_input, out),
        }
    }

    /// Passes the result of a verification to the leader, if the leader still waits for it.
    fn report_verification(
        &mut self,
        number: u64,
        outcome: Result<Vec<String>, Failure>,
        traffic: BTreeMap<TaskId, TaskTraffic>,
        out: &mut Outputs,
    ) {
        let Some(revision) = self.revision else { return };
        let is_awaited = self.verifier.finish(number);
        if is_awaited {
            out.actions.push(Action::ReportVerification(Verification {
                number,
                revision,
                digest: self.assignments.endpoint_digest(),
                outcome: outcome.map_err(|failure| failure.message),
                traffic,
            }));
        }
    }

    /// Drops what is valid in one session only.
    fn reset_session(&mut self, out: &mut Outputs) {
        self.revision = None;
        self.applied = None;
        self.attachments.reset_session();
        self.verifier.reset_session();
        self.floating.reset_session();
        if self.leader_version.is_some() {
            self.leader_version = None;
            self.images.reset_session(out);
        }
    }

    /// Handles an input that concerns a single task. In the guards, `finish` ends the operation in progress, and
    /// returns false for a result that the task is not waiting for, which is then ignored.
    fn handle_task_input(&mut self, input: Input, out: &mut Outputs) {
        let Some(id) = input.task() else { return };
        let Some(machine) = self.tasks.get_mut(&id) else { return };
        out.touched.insert(id);
        let traffic_before = machine.traffic();
        let details_before = machine.reported_details();
        match input {
            Input::EndpointReady { endpoint, .. } if machine.finish(Operation::CreateEndpoint) => {
                machine.set_endpoint(endpoint);
            }
            Input::EndpointRemoved { .. } if machine.finish(Operation::RemoveEndpoint) => machine.endpoint = None,
            Input::ContainerCreated { container, .. } if machine.finish(Operation::CreateContainer) => {
                machine.created(container);
            }
            Input::ContainerStarted { pid, awaits_health, .. } if machine.finish(Operation::StartContainer) => {
                machine.started(pid, awaits_health);
            }
            Input::ContainerExited { exit, .. } => machine.exited(Some(exit)),
            Input::StopDone { .. } if machine.finish(Operation::StopContainer) => machine.exited(None),
            Input::ContainerRemoved { .. } if machine.finish(Operation::RemoveContainer) => {
                machine.container = ContainerPhase::Absent;
                machine.container_id = None;
            }
            Input::OperationFailed {
                operation, mut failure, ..
            } => {
                if self.is_shutting_down {
                    // The engine refuses to start anything now. That is not the task's fault, so the failure gets the
                    // kind that does not count against the retry limit.
                    failure.kind = FailureKind::Early;
                }
                machine.failed(operation, &failure, out.now, &self.config.limits);
            }
            Input::PortsAwaited { closed, listening, .. } => machine.set_listeners(closed, listening),
            Input::PostStartDone { failure, .. } => machine.post_start_ended(failure),
            Input::Healthy { .. } => machine.became_healthy(),
            Input::Unhealthy { reason, .. } => machine.became_unhealthy(reason),
            _ => {}
        }
        out.services_changed |= traffic_before != machine.traffic();
        if details_before != machine.reported_details() && !machine.withdrawn {
            self.outbox.changed(id);
        }
    }

    /// Applies a diff from the leader, or asks for the full assignments if it does not follow the current revision.
    fn receive_diff(&mut self, mut diff: AssignmentDiff, out: &mut Outputs) {
        // A diff from revision 0 holds the complete assignments.
        let is_full = diff.base == Revision(0);
        if !is_full && self.revision != Some(diff.base) {
            self.revision = None;
            out.actions.push(Action::Resync);
            return;
        }
        self.revision = Some(diff.result);
        self.has_assignments = true;
        self.assign_unpersisted(&mut diff, is_full);
        let previous = Arc::clone(&self.assignments);
        if !self.leader_distributes_images() {
            // The node is leaving the swarm, or its leader is too old to assign spare copies of images, so it keeps
            // none.
            Arc::make_mut(&mut self.assignments).kept_images.clear();
        }
        self.images.assignments_changed();
        Arc::make_mut(&mut self.assignments).apply(diff);
        if previous != self.assignments {
            out.actions
                .push(Action::PersistAssignments(Arc::clone(&self.assignments)));
        }
        if self.adopted {
            self.apply_assignments(out);
        }
    }

    /// Takes the parts that are kept only in memory out of a diff, and passes each to the state that holds it.
    fn assign_unpersisted(&mut self, diff: &mut AssignmentDiff, is_full: bool) {
        if let Some(number) = diff.verify {
            self.verifier.request(number);
        }
        self.secrets
            .apply(is_full, std::mem::take(&mut diff.secrets_and_configs));
        self.moves
            .assign(self.config.node, is_full, std::mem::take(&mut diff.moves));
        self.data_jobs.assign(is_full, std::mem::take(&mut diff.data_jobs));
        self.floating
            .assign(is_full, std::mem::take(&mut diff.floating), self.leader_version);
        if is_full {
            self.routes = None;
        }
        self.routes
            .get_or_insert_default()
            .apply(std::mem::take(&mut diff.routes));
    }

    /// Updates the task machines and the data path from the assignments.
    fn apply_assignments(&mut self, out: &mut Outputs) {
        for (id, machine) in &mut self.tasks {
            machine.withdrawn |= !self.assignments.tasks.contains_key(id);
        }
        for (id, assigned) in &self.assignments.tasks {
            match self.tasks.get_mut(id) {
                Some(machine) => {
                    if machine.withdrawn {
                        // The container was adopted before its task was known, or the task was reassigned before
                        // cleanup finished.
                        self.outbox.changed(*id);
                    }
                    machine.assign(assigned);
                }
                None => {
                    let machine = TaskMachine::assigned(assigned, self.ended.get(id).cloned(), out.now);
                    self.tasks.insert(*id, machine);
                    self.outbox.changed(*id);
                }
            }
        }
        self.joiners.clear();
        for (id, machine) in &mut self.tasks {
            let joins_namespaces = machine.namespaces().services().next().is_some();
            if joins_namespaces {
                self.joiners.insert(*id);
            }
            machine.drained = self.assignments.drained.contains_key(id);
            machine.had_open_requests |= self
                .assignments
                .tasks
                .get(id)
                .is_some_and(|task| task.has_open_requests);
        }
        self.datapath.assign(&self.assignments);
        out.services_changed = true;
        out.touched.extend(self.tasks.keys());
    }

    /// Creates the task machines from the saved assignments, and gives them the containers that were found at startup.
    fn adopt(&mut self, found: Vec<AdoptedContainer>, out: &mut Outputs) {
        if self.adopted {
            return;
        }
        self.adopted = true;
        Arc::make_mut(&mut self.ended).retain(|task, _| self.assignments.tasks.contains_key(task));
        self.apply_assignments(out);
        for container in found {
            let id = container.task;
            self.tasks
                .entry(id)
                .or_insert_with(|| TaskMachine::stray(id, out.now))
                .adopt(container);
        }
        out.touched.extend(self.tasks.keys());
    }

    fn network_done(&mut self, network: NetworkId, outcome: NetworkOutcome, out: &mut Outputs) {
        self.datapath.done(network, outcome);
        out.touched.extend(self.tasks.keys());
    }

    fn step_datapath(&mut self, out: &mut Outputs) {
        if out.services_changed {
            self.datapath.assign_services(self.desired_services());
        }
        if let Some(probe) = self.peer_health.probe(self.config.node, self.datapath.mesh()) {
            out.actions.push(probe);
        }
        let in_use = |network| {
            self.attachments.uses_network(network)
                || self.tasks.values().any(|machine| machine.has_endpoint_on(network))
        };
        if self.has_assignments {
            out.actions.extend(self.datapath.step(out.now, in_use));
        }
        if let Some(revision) = self.revision
            && self.applied != Some(revision)
            && self.datapath.is_settled()
        {
            self.applied = Some(revision);
            out.actions.push(Action::Applied { revision });
        }
        if self.revision.is_some() && self.datapath.is_settled() {
            out.actions.extend(self.verifier.step());
        }
    }

    fn step_floating(&mut self, out: &mut Outputs) {
        let limits = &self.config.limits;
        let can_serve = self.datapath.has_tried_routes(out.now);
        out.actions.extend(self.floating.step(out.now, can_serve, limits));
        // The leader renews a lease only after a quorum has confirmed it, so a renewal serves as that confirmation.
        if self.floating.needs_confirmation()
            && let Some(number) = self.lease.request_renewal(out.now, limits)
        {
            out.actions.push(Action::RenewLease { number });
        }
    }

    /// Appends the reports, and puts the persist action that they depend on first.
    fn emit_reports(&mut self, out: &mut Outputs) {
        if out.ended_changed {
            out.actions.insert(0, Action::PersistEnded(Arc::clone(&self.ended)));
        }
        if self.outbox.is_connected() {
            out.actions
                .extend(self.peer_health.report(self.datapath.creation_error()));
            // The leader's attachments are unknown until the full assignments arrive.
            if self.revision.is_some() {
                out.actions
                    .extend(self.attachments.report(&self.assignments.attachments));
            }
        }
        if let Some((sequence, tasks)) = self.outbox.take(out.now) {
            let machines = tasks.iter().filter_map(|task| self.tasks.get(task));
            let reports = machines
                .map(|machine| TaskReport {
                    task: machine.id,
                    status: machine.reported_status(),
                })
                .collect();
            out.actions.push(Action::Report { sequence, reports });
        }
    }

    fn arm_timer(&mut self, out: &mut Outputs) {
        let wakes = [
            self.tasks.values().filter_map(|machine| machine.wake).min(),
            self.moves.wake(out.now),
            self.outbox.repeat_at(self.config.limits.report_repeat),
            self.images.wake(),
            self.data_jobs.wake(out.now),
            self.floating.handover_deadline(),
            self.datapath.wake(out.now),
            self.lease_wake(out.now),
        ];
        let next = wakes.into_iter().flatten().min();
        if next != self.armed {
            self.armed = next;
            if let Some(at) = next {
                out.actions.push(Action::ArmTimer { at });
            }
        }
    }
}
