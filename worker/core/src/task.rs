//! The known state of one task and its resources on this host, and the transitions that inputs cause.
//!
//! The `step` module decides what to do next, and the shell (the I/O code around this crate) does it. An *adopted*
//! container is one that was found at startup. A *routed* port is one that the HTTP proxy forwards requests to.
//!
//! Invariants: at most one operation is in progress; the reported state only advances; a finished task never starts
//! again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    AssignmentSet, Listening, Mount, MountKind, NetworkId, PortStatus, Task, TaskAssignment, TaskExit, TaskId,
    TaskReason, TaskState, TaskStatus, Timestamp,
};
use shoal_syntax::human::byte_size;

use crate::hooks::PostStart;
use crate::retry::Retry;
use crate::secrets::SecretStore;
use crate::{
    Action, AdoptedContainer, AdoptedState, ContainerExit, CoreConfig, CoreLimits, EndpointInfo, Failure, FailureKind,
    JoinedTasks, Operation, PullId,
};

/// The state of one task on this worker.
#[derive(Debug, Clone)]
pub(crate) struct TaskMachine {
    pub(crate) id: TaskId,
    /// The latest assignment; `None` for an adopted container that belongs to no assigned task.
    pub(crate) assigned: Option<Arc<TaskAssignment>>,
    /// Whether the task is no longer assigned. Its resources are then removed, followed by this state.
    pub(crate) withdrawn: bool,
    pub(crate) status: TaskStatus,
    pub(crate) image: ImageStatus,
    /// The images of the task's mounts that are already on this host. They are fetched one by one, before the image of
    /// the container itself.
    pub(crate) mount_images: Vec<String>,
    pub(crate) endpoint: Option<EndpointInfo>,
    pub(crate) container: ContainerPhase,
    pub(crate) container_id: Option<String>,
    /// The tasks whose namespaces its container has joined.
    pub(crate) joined: JoinedTasks,
    /// Whether the task is being stopped because a task in `joined` has stopped. That is not this task's own failure.
    pub(crate) has_lost_owner: bool,
    /// Whether its last start was refused, because another container uses its data.
    pub(crate) awaits_data: bool,
    pub(crate) post_start: PostStart,
    /// The output of the health check, while a task with Compose's life cycle is unhealthy.
    pub(crate) failed_check: Option<String>,
    pub(crate) ports: PortsCheck,
    /// When the first check of its ports began.
    pub(crate) awaits_ports_since: Option<Timestamp>,
    /// Why the task must fail although it is still assigned: it is unhealthy, ran out of retries, or lost its lease.
    pub(crate) fail_reason: Option<String>,
    pub(crate) stop: Option<Stop>,
    /// Whether its container is, or was, stopped for a host shutdown. The exit of that container does not end the task.
    pub(crate) interrupted: bool,
    /// Its container did not survive a reboot, and may have done part of its work.
    pub(crate) was_cut_short: bool,
    /// Whether the managers have confirmed that no host sends it new connections.
    pub(crate) drained: bool,
    /// Whether a proxy has had open requests to the task since the task left its routes. The worker remembers this,
    /// because a new leader does not know of those requests at first.
    pub(crate) had_open_requests: bool,
    pub(crate) operation: Option<Operation>,
    pub(crate) retry: Retry,
    /// When the next step is due if no input arrives.
    pub(crate) wake: Option<Timestamp>,
}

/// The state of a task's image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ImageStatus {
    Unknown,
    Waiting(PullId),
    /// The image is on this host, and has this ID.
    Ready(String),
}

/// The state of a task's container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ContainerPhase {
    Absent,
    Created,
    Running {
        healthy: bool,
    },
    /// `None` if the exit status is unknown.
    Exited(Option<ContainerExit>),
    /// The container was lost in a reboot or stopped for one, or its start failed part-way.
    Unusable,
}

/// The state of the listener check on a task's published and routed ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PortsCheck {
    NotStarted,
    /// Skipped, because a health check determines readiness.
    Skipped,
    InProgress {
        /// The ports whose result goes into the status.
        reported: BTreeSet<u16>,
    },
    Known {
        closed: BTreeSet<u16>,
    },
}

/// The progress of draining a task before its stop signal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stop {
    pub(crate) since: Timestamp,
    /// Whether any host may be sending it new connections.
    pub(crate) served: bool,
    /// When this host stopped sending it new connections.
    pub(crate) drained_at: Option<Timestamp>,
}

impl TaskMachine {
    /// Creates the state of an assigned task. `saved` is its persisted status, if it has one. A saved status that is
    /// not terminal means that a host shutdown interrupted the task, which then starts again.
    pub(crate) fn assigned(assigned: &Arc<TaskAssignment>, saved: Option<TaskStatus>, now: Timestamp) -> Self {
        let task = &assigned.task;
        let interrupted = saved.as_ref().is_some_and(|status| !status.state.is_terminal());
        let status = if let Some(ended) = saved.filter(|status| status.state.is_terminal()) {
            ended
        } else if task.status.state.is_terminal() {
            task.status.clone()
        } else {
            initial_status(now)
        };
        Self {
            assigned: Some(Arc::clone(assigned)),
            withdrawn: false,
            interrupted,
            ..Self::unassigned(task.id, status)
        }
    }

    /// Creates the state for an adopted container that belongs to no assigned task.
    pub(crate) fn stray(id: TaskId, now: Timestamp) -> Self {
        Self::unassigned(id, initial_status(now))
    }

    fn unassigned(id: TaskId, status: TaskStatus) -> Self {
        Self {
            id,
            assigned: None,
            withdrawn: true,
            status,
            image: ImageStatus::Unknown,
            mount_images: Vec::new(),
            endpoint: None,
            container: ContainerPhase::Absent,
            container_id: None,
            joined: JoinedTasks::new(),
            has_lost_owner: false,
            awaits_data: false,
            post_start: PostStart::Done,
            failed_check: None,
            ports: PortsCheck::NotStarted,
            awaits_ports_since: None,
            fail_reason: None,
            stop: None,
            interrupted: false,
            was_cut_short: false,
            drained: false,
            had_open_requests: false,
            operation: None,
            retry: Retry::default(),
            wake: None,
        }
    }

    /// Applies the state of a container that was found at startup.
    pub(crate) fn adopt(&mut self, found: AdoptedContainer) {
        self.container_id = Some(found.container.clone());
        self.status.container_id = Some(found.container);
        self.joined = found.joined;
        if let Some(endpoint) = found.endpoint {
            self.set_endpoint(endpoint);
        }
        self.container = match found.state {
            AdoptedState::Created => ContainerPhase::Created,
            AdoptedState::Exited(_) if self.interrupted => ContainerPhase::Unusable,
            AdoptedState::Exited(exit) => ContainerPhase::Exited(Some(exit)),
            AdoptedState::Lost => ContainerPhase::Unusable,
            AdoptedState::Running {
                pid,
                started_at,
                healthy,
            } => {
                self.status.pid = Some(pid);
                // If the task must wait for its routed ports, only a process that was already reported as ready counts.
                let is_ready = healthy && self.route_check().is_none_or(|check| check.ready_pid == Some(pid));
                let state = if is_ready {
                    TaskState::Running
                } else {
                    TaskState::Starting
                };
                self.advance(state, "started", started_at);
                ContainerPhase::Running { healthy }
            }
        };
        self.was_cut_short = self.container == ContainerPhase::Unusable;
    }

    /// Applies a new assignment.
    pub(crate) fn assign(&mut self, assigned: &Arc<TaskAssignment>) {
        self.assigned = Some(Arc::clone(assigned));
        self.withdrawn = false;
    }

    /// Returns the task as last assigned.
    pub(crate) fn task(&self) -> Option<&Task> {
        self.assigned.as_ref().map(|assigned| &assigned.task)
    }

    /// Returns the next image to fetch: first those of the mounts, then the container's own. A mount's image may only
    /// serve to fill a new volume, so it is skipped if this host is known to have that volume already.
    pub(crate) fn next_image(&self, assignments: &AssignmentSet) -> Option<&String> {
        let container = &self.task()?.spec.container;
        let mut needed = container
            .mounts
            .iter()
            .filter(|mount| !is_existing_volume(mount, assignments))
            .filter_map(Mount::image);
        let missing = needed.find(|image| **image != container.image && !self.mount_images.contains(image));
        Some(missing.unwrap_or(&container.image))
    }

    /// Records that the image with this reference is on this host, and has this ID.
    pub(crate) fn image_arrived(&mut self, reference: &str, id: &str) {
        let is_mount_image = self.task().is_some_and(|task| task.spec.container.image != reference);
        if is_mount_image {
            self.mount_images.push(reference.to_owned());
            // The task still needs its own image, and perhaps those of other mounts.
            self.image = ImageStatus::Unknown;
        } else {
            self.image = ImageStatus::Ready(id.to_owned());
        }
    }

    /// Returns whether other hosts may have it as a backend.
    pub(crate) fn was_announced(&self) -> bool {
        let attached = self.task().is_some_and(|task| !task.attachments.is_empty());
        attached && (self.status.state == TaskState::Running || self.unready_reason().is_some())
    }

    /// Starts draining. `is_backend` says whether this host may still send it new connections. Returns whether the
    /// status needs to be reported.
    pub(crate) fn begin_stop(&mut self, is_backend: bool, now: Timestamp) -> bool {
        let served = is_backend || self.was_announced();
        self.stop = Some(Stop {
            since: now,
            served,
            drained_at: None,
        });
        // If the worker stops the task on its own, the managers do not know of it yet. The `draining` flag tells them.
        let fails_while_serving = self.fail_reason.is_some() && served;
        self.status.draining |= self.interrupted || fails_while_serving;
        self.status.draining
    }

    pub(crate) fn mark_locally_drained(&mut self, now: Timestamp) {
        if let Some(stop) = &mut self.stop {
            stop.drained_at = Some(now);
        }
    }

    /// Returns whether the task may run only while this host's lease is valid.
    pub(crate) fn is_leased(&self) -> bool {
        self.task().is_some_and(Task::is_leased)
    }

    pub(crate) fn has_standby(&self) -> bool {
        self.assigned.as_ref().is_some_and(|assigned| assigned.has_standby)
    }

    /// Returns whether the task is in a terminal state and has no process.
    pub(crate) fn is_finished(&self) -> bool {
        self.status.state.is_terminal() && !self.is_running()
    }

    /// Stops the task immediately, without draining, because the lease is about to expire.
    pub(crate) fn lose_lease(&mut self, now: Timestamp) {
        let text = "task: no manager renewed its lease; a replacement may start on another node";
        // A task that is stopping for a host shutdown must not end, because it starts again afterwards.
        if !self.interrupted {
            self.fail_reason = Some(text.to_owned());
        }
        self.stop = Some(Stop {
            since: now,
            served: false,
            drained_at: None,
        });
    }

    /// Makes the task stop, because a task whose namespaces it has joined has stopped.
    pub(crate) fn lose_owner(&mut self) {
        self.has_lost_owner = true;
        self.fail_reason = Some(OWNER_STOPPED.to_owned());
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.container == (ContainerPhase::Running { healthy: true })
    }

    pub(crate) fn is_running(&self) -> bool {
        matches!(self.container, ContainerPhase::Running { .. })
    }

    /// Returns whether the task should keep starting or running.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.withdrawn
            && self.fail_reason.is_none()
            && !self.status.state.is_terminal()
            && self.task().is_some_and(|task| task.desired < TaskState::Shutdown)
    }

    /// Returns whether the task's endpoint exists or is being created, and is attached to this network.
    pub(crate) fn has_endpoint_on(&self, network: NetworkId) -> bool {
        let exists = self.endpoint.is_some() || self.operation == Some(Operation::CreateEndpoint);
        let is_attached = |task: &Task| task.attachments.iter().any(|attachment| attachment.network == network);
        // An adopted container without a task may be on any network.
        exists && self.task().is_none_or(is_attached)
    }

    /// Advances the observed state, unless it is already at or past `state`.
    pub(crate) fn advance(&mut self, state: TaskState, message: &str, at: Timestamp) {
        if state > self.status.state {
            self.status.state = state;
            self.status.timestamp = at;
            message.clone_into(&mut self.status.message);
        }
    }

    /// Puts the task in its terminal state.
    pub(crate) fn end(&mut self, ending: Ending, now: Timestamp) {
        let exit = match &self.container {
            ContainerPhase::Exited(Some(exit)) => Some(exit.clone()),
            _ => None,
        };
        // A finish time of zero is unknown.
        let finished_at = exit
            .as_ref()
            .map(|exit| exit.finished_at)
            .filter(|at| *at > Timestamp::default());
        self.advance(ending.state, ending.message, finished_at.unwrap_or(now));
        self.status.error = ending.error;
        self.status.exit = exit.map(|exit| exit.exit);
        self.status.pid = None;
        // Clear the port status, except for the routed ports that were found closed.
        self.status.ports.routed.retain(|_, is_open| !*is_open);
        self.status.ports = PortStatus {
            routed: self.status.ports.routed.clone(),
            ..PortStatus::default()
        };
        self.status.draining = false;
    }

    pub(crate) fn set_endpoint(&mut self, endpoint: EndpointInfo) {
        if !self.status.state.is_terminal() {
            self.status.ports = PortStatus {
                ports: endpoint.ports.clone(),
                ..PortStatus::default()
            };
        }
        self.endpoint = Some(endpoint);
    }

    /// Records the result of the listener check, unless that check is no longer in progress or the task has ended.
    pub(crate) fn set_listeners(&mut self, closed: BTreeSet<u16>, listening: Listening) {
        let PortsCheck::InProgress { reported } = &self.ports else {
            return;
        };
        if self.status.state.is_terminal() {
            return;
        }
        self.status.ports.routed = reported.iter().map(|port| (*port, !closed.contains(port))).collect();
        self.ports = PortsCheck::Known { closed };
        self.status.ports.listening = listening;
    }

    /// Returns the status fields whose changes are reported even if the state stays the same.
    pub(crate) fn reported_details(&self) -> ReportedDetails {
        ReportedDetails {
            error: self.status.error.clone(),
            reason: self.reason(),
            listening: self.status.ports.listening,
            routed_ports: self.status.ports.routed.clone(),
        }
    }

    /// Returns why the task's container does not start, or runs but is not ready.
    pub(crate) fn reason(&self) -> Option<TaskReason> {
        if self.awaits_data && self.is_wanted() {
            return Some(TaskReason::DataInUse);
        }
        self.unready_reason()
    }

    /// Records that the container was created.
    pub(crate) fn created(&mut self, container: String) {
        self.status.container_id = Some(container.clone());
        self.container_id = Some(container);
        self.container = ContainerPhase::Created;
    }

    /// Records that the container was started, unless it has exited in the meantime.
    pub(crate) fn started(&mut self, pid: i32, awaits_health: bool) {
        if self.container == ContainerPhase::Created {
            self.status.pid = Some(pid);
            self.container = ContainerPhase::Running {
                healthy: !awaits_health,
            };
            self.post_start = if self.post_start_hooks().is_some() {
                PostStart::Due
            } else {
                PostStart::Done
            };
            self.failed_check = None;
            self.awaits_ports_since = None;
            // A health check is a better readiness signal than a listening socket.
            self.ports = if awaits_health {
                PortsCheck::Skipped
            } else {
                PortsCheck::NotStarted
            };
        }
    }

    /// Records that the container exited, if it was running or being started.
    pub(crate) fn exited(&mut self, exit: Option<ContainerExit>) {
        let is_starting =
            self.operation == Some(Operation::StartContainer) && self.container == ContainerPhase::Created;
        if self.is_running() || is_starting {
            self.container = ContainerPhase::Exited(exit);
            self.status.pid = None;
        }
    }

    /// Records the failure of the operation in progress. That of any other operation is ignored.
    pub(crate) fn failed(&mut self, operation: Operation, failure: &Failure, now: Timestamp, limits: &CoreLimits) {
        if self.operation != Some(operation) {
            return;
        }
        self.operation = None;
        if operation == Operation::CreateContainer {
            // An image may have been removed, so all of them are looked up again before the next attempt.
            self.image = ImageStatus::Unknown;
            self.mount_images.clear();
        }
        self.awaits_data = failure.kind == FailureKind::DataInUse;
        if operation == Operation::StartContainer && self.container == ContainerPhase::Created && !self.awaits_data {
            // A partially started container cannot be started again.
            self.container = ContainerPhase::Unusable;
        }
        self.record_failure(failure, now, limits);
    }

    /// Counts a failure. During startup, a fatal failure or one beyond the retry limit fails the task.
    pub(crate) fn record_failure(&mut self, failure: &Failure, now: Timestamp, limits: &CoreLimits) {
        // Waiting for a prerequisite does not count against the retry limit, so reset the count.
        if failure.kind.is_wait() {
            self.retry.succeeded();
        }
        self.retry.failed(now, limits);
        let give_up = failure.kind == FailureKind::Fatal || self.retry.is_exhausted(limits);
        if !self.is_wanted() {
            return;
        }
        if give_up {
            self.fail_reason = Some(failure.message.clone());
            // Reset the backoff, so that the cleanup begins at once.
            self.retry.succeeded();
        } else {
            // Show the error in the status while retrying.
            self.status.error.clone_from(&failure.message);
        }
    }

    /// Resets the backoff and clears the error after a step succeeds.
    pub(crate) fn succeeded(&mut self) {
        self.retry.succeeded();
        self.awaits_data = false;
        if !self.status.state.is_terminal() {
            self.status.error.clear();
        }
    }

    /// Completes the operation in progress. Returns false if `operation` is not that operation.
    pub(crate) fn finish(&mut self, operation: Operation) -> bool {
        let finished = self.operation == Some(operation);
        if finished {
            self.operation = None;
            self.succeeded();
        }
        finished
    }

    /// Builds the action for an operation. Returns `None` if it does not apply, for example because there is no
    /// container. Fails if the spec's templates cannot be expanded.
    pub(crate) fn action_for(
        &self,
        operation: Operation,
        config: &CoreConfig,
        secrets: &SecretStore,
    ) -> Result<Option<Action>, Failure> {
        if operation == Operation::CreateContainer {
            let (ImageStatus::Ready(image), Some(task)) = (self.image.clone(), self.task()) else {
                return Ok(None);
            };
            let (task, files) = secrets.prepare(task, &config.description)?;
            let joined = self.joined.clone();
            return Ok(Some(Action::CreateContainer {
                task,
                image,
                namespace: self.namespace(),
                joined,
                files,
            }));
        }
        Ok(self.plain_action(operation, &config.limits))
    }

    /// Builds the action for any operation except `CreateContainer`, which needs the secrets and can fail.
    fn plain_action(&self, operation: Operation, limits: &CoreLimits) -> Option<Action> {
        let task = self.id;
        let container = self.container_id.clone();
        let spec = self.task().map(|task| &task.spec.container);
        Some(match operation {
            Operation::CreateEndpoint => Action::CreateEndpoint(self.endpoint_plan()),
            Operation::RemoveEndpoint => Action::RemoveEndpoint { task },
            Operation::CreateContainer => return None,
            Operation::StartContainer => Action::StartContainer {
                task,
                container: container?,
            },
            Operation::StopContainer => Action::StopContainer {
                task,
                container: container?,
                signal: spec.and_then(|spec| spec.stop_signal.clone()),
                grace: self.stop_grace(limits),
                pre_stop: self.pre_stop_hooks(limits),
            },
            Operation::RemoveContainer => Action::RemoveContainer {
                task,
                container: container?,
                // No other container follows for a withdrawn task, so its anonymous volumes are removed too.
                last: self.withdrawn,
            },
        })
    }

    /// Returns the time between the stop signal and the kill.
    pub(crate) fn stop_grace(&self, limits: &CoreLimits) -> Duration {
        self.task()
            .and_then(|task| task.spec.container.stop_grace_period)
            .unwrap_or(limits.stop_grace)
    }

    /// Returns the terminal state of a task whose container exited on its own.
    pub(crate) fn ending_by_exit(&self, exit: Option<&ContainerExit>) -> Ending {
        match exit.map(|exit| exit.exit) {
            Some(TaskExit { code: 0, .. }) => Ending {
                state: TaskState::Complete,
                message: "finished",
                error: String::new(),
            },
            Some(exit) => Ending {
                state: TaskState::Failed,
                message: "started",
                error: self.exit_text(exit),
            },
            None => {
                let error = "task: the container exited with an unknown status".to_owned();
                Ending {
                    state: TaskState::Failed,
                    message: "started",
                    error,
                }
            }
        }
    }

    fn exit_text(&self, exit: TaskExit) -> String {
        let code = exit.code;
        if !exit.oom_killed {
            return format!("task: non-zero exit ({code})");
        }
        let limit = self.task().map_or(0, |task| task.spec.resources.limits.memory_bytes);
        if limit > 0 {
            format!(
                "task: non-zero exit ({code}): out of memory, the limit is {}",
                byte_size(limit)
            )
        } else {
            format!("task: non-zero exit ({code}): out of memory")
        }
    }
}

/// The result of [`TaskMachine::reported_details`]. It is only compared.
#[derive(Debug, PartialEq)]
pub(crate) struct ReportedDetails {
    error: String,
    reason: Option<TaskReason>,
    listening: Listening,
    routed_ports: BTreeMap<u16, bool>,
}

/// A task's terminal state, status message and error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ending {
    pub(crate) state: TaskState,
    pub(crate) message: &'static str,
    pub(crate) error: String,
}

/// Returns whether the mount names a volume that this host is known to have.
fn is_existing_volume(mount: &Mount, assignments: &AssignmentSet) -> bool {
    let MountKind::Volume { source, .. } = &mount.kind else {
        return false;
    };
    let volume = assignments.local_volumes.get(source);
    volume.is_some_and(|volume| volume.identity.is_some())
}

fn initial_status(now: Timestamp) -> TaskStatus {
    TaskStatus::new(TaskState::Accepted, "accepted", now)
}

pub(crate) const OWNER_STOPPED: &str = "stopped with the task whose namespaces it had joined";

/// Docker's words for a task that failed its health check.
pub(crate) const UNHEALTHY: &str = "dockerexec: unhealthy container";
