//! Random interleavings of everything that can happen to a worker, including crashes and reboots at any point.
//!
//! The simulated shell performs actions late and out of order, and sometimes fails them. At every step it checks that
//! no container is started twice and no finished task comes back. At the end it checks that the desired state was
//! reached.

#![expect(clippy::expect_used, reason = "a test fails loudly")]

mod support;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;
use shoal_proto::model::{
    AssignmentSet, Listening, NetworkId, NodeId, PathFaults, Revision, TaskAssignment, TaskId, TaskState, Timestamp,
};
use shoal_worker_core::{
    Action, AdoptedContainer, AdoptedState, CoreConfig, EndpointInfo, Failure, FailureKind, Input, Operation,
    PersistedState, PullId, WorkerCore,
};
use support::{
    add_secret_reference, at, description, exit, me, network, network_id, publish, publish_port, secret, secret_id,
    task, task_id,
};

/// Kept small so that events collide often.
const TASKS: u8 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ContainerLife {
    Created,
    Running,
    Exited(i32),
    Lost,
}

/// Everything outside the core: the leader, the shell and the host.
struct World {
    core: WorkerCore,
    saved: PersistedState,
    now: i64,
    desired: AssignmentSet,
    known: AssignmentSet,
    revision: Revision,
    /// Whether the core has received the one secret.
    knows_secret: bool,
    connected: bool,
    applied: Revision,
    todo: Vec<Action>,
    inputs: Vec<Input>,
    containers: BTreeMap<TaskId, ContainerLife>,
    endpoints: BTreeSet<TaskId>,
    networks: BTreeSet<NetworkId>,
    reported: BTreeMap<TaskId, TaskState>,
    timer: Option<Timestamp>,
}

#[derive(Debug, Clone)]
enum Event {
    Perform(usize, bool),
    Deliver(usize),
    ChangeDesired(u8, u8),
    SendAssignments,
    ContainerExits(u8, i32),
    Unhealthy(u8),
    Crash,
    Reboot,
    Disconnect,
    Later(u16),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        12 => (any::<usize>(), prop::bool::weighted(0.85)).prop_map(|(n, succeeds)| Event::Perform(n, succeeds)),
        12 => any::<usize>().prop_map(Event::Deliver),
        4 => (0..TASKS, any::<u8>()).prop_map(|(task, choice)| Event::ChangeDesired(task, choice)),
        4 => Just(Event::SendAssignments),
        1 => (0..TASKS, prop_oneof![Just(0), Just(1), Just(137)]).prop_map(|(task, code)| Event::ContainerExits(task, code)),
        1 => (0..TASKS).prop_map(Event::Unhealthy),
        1 => Just(Event::Crash),
        1 => Just(Event::Reboot),
        1 => Just(Event::Disconnect),
        2 => any::<u16>().prop_map(Event::Later),
    ]
}

impl World {
    fn new() -> Self {
        let core = WorkerCore::new(CoreConfig::new(me(), description()), PersistedState::default());
        let mut world = Self {
            core,
            saved: PersistedState::default(),
            now: 1,
            desired: AssignmentSet::default(),
            known: AssignmentSet::default(),
            revision: Revision(0),
            knows_secret: false,
            connected: false,
            applied: Revision(0),
            todo: Vec::new(),
            inputs: Vec::new(),
            containers: BTreeMap::new(),
            endpoints: BTreeSet::new(),
            networks: BTreeSet::new(),
            reported: BTreeMap::new(),
            timer: None,
        };
        world.handle(Input::Adopted(Vec::new()));
        world
    }

    fn play(&mut self, event: Event) {
        match event {
            Event::Perform(n, succeeds) if !self.todo.is_empty() => {
                let action = self.todo.remove(n % self.todo.len());
                self.perform(action, succeeds);
            }
            Event::Deliver(n) if !self.inputs.is_empty() => self.deliver(n),
            Event::ChangeDesired(n, choice) => self.change_desired(n, choice),
            Event::SendAssignments => self.send_assignments(),
            Event::ContainerExits(n, code) => self.end_container(task_id(n), code),
            Event::Unhealthy(n) => self.inputs.push(Input::Unhealthy {
                task: task_id(n),
                reason: String::new(),
            }),
            Event::Crash => self.crash(),
            Event::Reboot => {
                self.todo.clear();
                for life in self
                    .containers
                    .values_mut()
                    .filter(|life| !matches!(life, ContainerLife::Exited(_)))
                {
                    *life = ContainerLife::Lost;
                }
                self.endpoints.clear();
                self.networks.clear();
                self.crash();
            }
            Event::Disconnect if self.connected => {
                self.connected = false;
                self.handle(Input::SessionDown);
            }
            Event::Later(ms) => {
                self.now += i64::from(ms);
                self.tick();
            }
            _ => {}
        }
    }

    /// Fires the timer if it is due, as the shell would.
    fn tick(&mut self) {
        if self.timer.is_some_and(|due| at(self.now) >= due) {
            self.timer = None;
            self.handle(Input::Tick);
        }
    }

    /// Delivers an input. Inputs of one task stay in order, but others may overtake each other.
    fn deliver(&mut self, n: usize) {
        let n = n % self.inputs.len();
        let subject = subject(&self.inputs[n]);
        let first = self
            .inputs
            .iter()
            .position(|input| subject.is_some() && self::subject(input) == subject)
            .unwrap_or(n);
        let input = self.inputs.remove(first);
        self.handle(input);
    }

    fn change_desired(&mut self, n: u8, choice: u8) {
        let id = task_id(n);
        let desired = self.desired.tasks.get(&id).map(|assigned| assigned.task.desired);
        let attached = n.is_multiple_of(2).then_some(1);
        let next = match (desired, choice % 4) {
            // Task IDs are never reused, so a task that was already assigned is not created again.
            (None, _) if self.reported.contains_key(&id) => return,
            (None, 0) => Some(TaskState::Ready),
            (None, _) => Some(TaskState::Running),
            (Some(TaskState::Ready), 0..=2) => Some(TaskState::Running),
            (Some(_), 0 | 1) => Some(TaskState::Shutdown),
            (Some(TaskState::Shutdown), _) => None,
            (Some(desired), _) => Some(desired),
        };
        match next {
            Some(desired) => {
                let mut assigned = task(n, desired, attached);
                if n.is_multiple_of(3) {
                    add_secret_reference(&mut assigned, 1);
                }
                self.desired.tasks.insert(id, Arc::new(assigned));
            }
            None => drop(self.desired.tasks.remove(&id)),
        }
        let running: Vec<_> = (0..TASKS)
            .filter(|n| {
                self.desired
                    .tasks
                    .get(&task_id(*n))
                    .is_some_and(|assigned| assigned.task.desired == TaskState::Running)
            })
            .filter(|n| n.is_multiple_of(2))
            .collect();
        self.desired.networks.clear();
        if self
            .desired
            .tasks
            .keys()
            .any(|id| (0..TASKS).any(|n| n.is_multiple_of(2) && task_id(n) == *id))
        {
            self.desired.networks.insert(network_id(1), network(1));
        }
        let backends: Vec<_> = running.into_iter().map(|n| (n, true)).collect();
        publish(&mut self.desired, &backends);
        publish_port(&mut self.desired, 80);
    }

    fn send_assignments(&mut self) {
        if !self.connected {
            self.connected = true;
            self.revision = Revision(0);
            self.known = AssignmentSet::default();
            self.handle(Input::SessionUp);
        }
        let mut diff = self.known.difference(&self.desired, self.revision);
        // The secret arrives after the tasks that wait for it.
        let wants_secret = self.known.tasks.values().any(|assigned| uses_secret(assigned));
        if diff.base == Revision(0) {
            self.knows_secret = false;
        } else if wants_secret != self.knows_secret {
            self.knows_secret = wants_secret;
            diff.secrets_and_configs
                .insert(secret_id(1), wants_secret.then(|| Arc::new(secret(1))));
        }
        if !diff.is_empty() {
            self.revision = diff.result;
            self.known = self.desired.clone();
            self.reported.extend(
                self.known
                    .tasks
                    .keys()
                    .map(|id| (*id, TaskState::New))
                    .filter(|(id, _)| !self.reported.contains_key(id))
                    .collect::<Vec<_>>(),
            );
            self.handle(Input::Assignments(diff));
        }
    }

    /// Sends the tasks and then the secret that they wait for.
    fn send_all(&mut self) {
        self.send_assignments();
        self.send_assignments();
    }

    fn end_container(&mut self, id: TaskId, code: i32) {
        if let Some(life @ ContainerLife::Running) = self.containers.get_mut(&id) {
            *life = ContainerLife::Exited(code);
            self.inputs.push(Input::ContainerExited {
                task: id,
                exit: exit(code, false, self.now),
            });
        }
    }

    /// Crashes the process. Its pending actions may or may not have been performed.
    fn crash(&mut self) {
        for action in std::mem::take(&mut self.todo) {
            if self.now % 2 == 0 {
                self.perform(action, true);
            }
        }
        self.inputs.clear();
        self.connected = false;
        self.timer = None;
        self.core = WorkerCore::new(CoreConfig::new(me(), description()), self.saved.clone());
        let found = self.containers.iter().map(|(id, life)| AdoptedContainer {
            task: *id,
            container: format!("c-{id}"),
            state: match life {
                ContainerLife::Created => AdoptedState::Created,
                ContainerLife::Running => AdoptedState::Running {
                    pid: 1,
                    started_at: at(1),
                    healthy: true,
                },
                ContainerLife::Exited(code) => AdoptedState::Exited(exit(*code, false, 1)),
                ContainerLife::Lost => AdoptedState::Lost,
            },
            endpoint: self.endpoints.contains(id).then(EndpointInfo::default),
            joined: Default::default(),
        });
        let found: Vec<AdoptedContainer> = found.collect();
        self.endpoints
            .retain(|id| found.iter().any(|container| container.task == *id));
        self.handle(Input::NetworksFound(self.networks.iter().copied().collect()));
        self.handle(Input::Adopted(found));
    }

    fn handle(&mut self, input: Input) {
        for action in self.core.handle(at(self.now), input) {
            match action {
                Action::PersistAssignments(set) => self.saved.assignments = Some(set),
                Action::PersistEnded(ended) => self.saved.ended = ended,
                Action::Report { sequence, reports } => {
                    assert!(self.connected, "a report without a session");
                    for report in reports {
                        let before = self.reported.entry(report.task).or_insert(TaskState::New);
                        // After a crash a non-terminal state may go backwards, which the managers ignore. A terminal
                        // state must never change.
                        assert!(
                            !before.is_terminal() || *before == report.status.state,
                            "{} came back",
                            report.task
                        );
                        *before = report.status.state;
                    }
                    self.inputs.push(Input::ReportsAcknowledged { sequence });
                }
                Action::ReportPathFaults(_) => assert!(self.connected, "a report without a session"),
                Action::Applied { revision } => self.applied = revision,
                Action::Resync => panic!("resync requested although no update was lost"),
                Action::ArmTimer { at } => self.timer = Some(at),
                Action::CancelPull { pull } => {
                    self.todo
                        .retain(|other| !matches!(other, Action::Pull { pull: id, .. } if *id == pull));
                }
                action => self.todo.push(action),
            }
        }
    }

    fn perform(&mut self, action: Action, succeeds: bool) {
        let result = if succeeds { self.succeed(action) } else { fail(&action) };
        self.inputs.extend(result);
    }

    fn succeed(&mut self, action: Action) -> Vec<Input> {
        match action {
            Action::Pull { pull, .. } => vec![Input::ImageReady {
                pull,
                image: "sha256:1".to_owned(),
            }],
            Action::EnsureNetwork { network, .. } => {
                self.networks.insert(network);
                vec![Input::NetworkReady { network }]
            }
            Action::RemoveNetwork { network } => {
                self.networks.remove(&network);
                vec![Input::NetworkRemoved { network }]
            }
            Action::SetPeers { network, .. } => vec![Input::PeersSet { network }],
            Action::SetServices(_) => vec![Input::ServicesSet],
            Action::Verify { number } => {
                vec![Input::Verified {
                    number,
                    outcome: Ok(Vec::new()),
                    traffic: BTreeMap::new(),
                }]
            }
            Action::Probe { .. } => vec![Input::PathFaults(PathFaults::default())],
            Action::CreateEndpoint(plan) => {
                let networks = plan
                    .attachments
                    .iter()
                    .all(|attachment| self.networks.contains(&attachment.network));
                assert!(networks, "an endpoint on a network that is not there");
                self.endpoints.insert(plan.task);
                vec![Input::EndpointReady {
                    task: plan.task,
                    endpoint: EndpointInfo::default(),
                }]
            }
            Action::RemoveEndpoint { task } => {
                assert!(
                    self.containers.get(&task) != Some(&ContainerLife::Running),
                    "a running container lost its network"
                );
                self.endpoints.remove(&task);
                vec![Input::EndpointRemoved { task }]
            }
            Action::CreateContainer { task, files, .. } => {
                assert_eq!(
                    files.len(),
                    task.spec.container.secrets_and_configs.len(),
                    "a container without its secret"
                );
                self.containers.entry(task.id).or_insert(ContainerLife::Created);
                vec![Input::ContainerCreated {
                    task: task.id,
                    container: format!("c-{}", task.id),
                }]
            }
            Action::StartContainer { task, .. } => {
                let life = self.containers.get_mut(&task).expect("there is a container to start");
                assert_eq!(*life, ContainerLife::Created, "{task} is started twice");
                *life = ContainerLife::Running;
                vec![Input::ContainerStarted {
                    task,
                    pid: 1,
                    awaits_health: false,
                }]
            }
            Action::AwaitPorts { task, ports, .. } => {
                vec![Input::PortsAwaited {
                    task,
                    closed: ports,
                    listening: Listening::default(),
                }]
            }
            Action::StopContainer { task, .. } => {
                let mut results = Vec::new();
                if let Some(life @ ContainerLife::Running) = self.containers.get_mut(&task) {
                    *life = ContainerLife::Exited(143);
                    results.push(Input::ContainerExited {
                        task,
                        exit: exit(143, false, self.now),
                    });
                }
                results.push(Input::StopDone { task });
                results
            }
            Action::RemoveContainer { task, .. } => {
                assert!(
                    self.containers.get(&task) != Some(&ContainerLife::Running),
                    "{task} is removed while it runs"
                );
                self.containers.remove(&task);
                vec![Input::ContainerRemoved { task }]
            }
            other => panic!("unexpected action: {other}"),
        }
    }

    /// Performs all actions successfully and fires all timers until nothing is left to do.
    fn settle(&mut self) {
        self.send_all();
        for _ in 0..10_000 {
            if !self.connected {
                self.send_all();
            } else if !self.inputs.is_empty() {
                self.deliver(0);
            } else if !self.todo.is_empty() {
                let action = self.todo.remove(0);
                self.perform(action, true);
            } else if self.known != self.desired {
                self.send_assignments();
            } else if let Some(due) = self.timer {
                self.now = self.now.max(due.0 / 1_000_000 + 1);
                self.tick();
            } else {
                return;
            }
        }
        panic!("the core did not converge");
    }

    fn check_converged(&self) {
        for (id, assigned) in &self.desired.tasks {
            let state = self.core.status(*id).map_or(TaskState::New, |status| status.state);
            let runs = self.containers.get(id) == Some(&ContainerLife::Running);
            match assigned.task.desired {
                TaskState::Running => {
                    assert!(
                        runs == (state == TaskState::Running) && state >= TaskState::Running,
                        "{id} is {state:?}"
                    )
                }
                TaskState::Ready => assert!(!runs && state >= TaskState::Ready, "{id} is {state:?}"),
                _ => assert!(!runs && state.is_terminal(), "{id} is {state:?}"),
            }
            assert_eq!(
                self.reported.get(id),
                Some(&state),
                "the leader knows the last state of {id}"
            );
        }
        let stray = self.containers.keys().find(|id| !self.desired.tasks.contains_key(id));
        assert_eq!(stray, None, "a container has no task");
        let used = self.endpoints.iter().find(|id| {
            !matches!(
                self.containers.get(id),
                Some(ContainerLife::Running | ContainerLife::Created)
            )
        });
        assert_eq!(used, None, "an endpoint has no container");
        assert_eq!(self.networks.is_empty(), self.desired.networks.is_empty());
        assert_eq!(self.applied, self.revision, "the latest revision must be applied");
    }
}

fn subject(input: &Input) -> Option<TaskId> {
    match input {
        Input::EndpointReady { task, .. }
        | Input::EndpointRemoved { task }
        | Input::ContainerCreated { task, .. }
        | Input::ContainerStarted { task, .. }
        | Input::ContainerExited { task, .. }
        | Input::StopDone { task }
        | Input::PortsAwaited { task, .. }
        | Input::ContainerRemoved { task }
        | Input::OperationFailed { task, .. } => Some(*task),
        _ => None,
    }
}

fn uses_secret(assigned: &TaskAssignment) -> bool {
    !assigned.task.spec.container.secrets_and_configs.is_empty()
}

fn fail(action: &Action) -> Vec<Input> {
    let failure = Failure {
        message: "not now".to_owned(),
        kind: FailureKind::Temporary,
    };
    let failed = |task: TaskId, operation| Input::OperationFailed {
        task,
        operation,
        failure: failure.clone(),
    };
    vec![match action {
        Action::Pull { pull, .. } => Input::ImageFailed {
            pull: PullId(pull.0),
            failure,
        },
        Action::EnsureNetwork { network, .. }
        | Action::RemoveNetwork { network }
        | Action::SetPeers { network, .. } => Input::NetworkFailed {
            network: *network,
            failure,
        },
        Action::SetServices(_) => Input::ServicesFailed { failure },
        Action::Verify { number } => Input::Verified {
            number: *number,
            outcome: Err(failure),
            traffic: BTreeMap::new(),
        },
        Action::Probe { hosts, .. } => {
            let all: BTreeSet<NodeId> = hosts.keys().copied().collect();
            Input::PathFaults(PathFaults {
                unreachable: all.clone(),
                low_mtu: all.clone(),
                bad_checksum: all.clone(),
                tunnel_unreachable: all,
                ..PathFaults::default()
            })
        }
        Action::CreateEndpoint(plan) => failed(plan.task, Operation::CreateEndpoint),
        Action::RemoveEndpoint { task } => failed(*task, Operation::RemoveEndpoint),
        Action::CreateContainer { task, .. } => failed(task.id, Operation::CreateContainer),
        Action::AwaitPorts { task, ports, .. } => Input::PortsAwaited {
            task: *task,
            closed: ports.clone(),
            listening: Listening::default(),
        },
        Action::StartContainer { task, .. } => failed(*task, Operation::StartContainer),
        Action::StopContainer { task, .. } => failed(*task, Operation::StopContainer),
        Action::RemoveContainer { task, .. } => failed(*task, Operation::RemoveContainer),
        other => panic!("unexpected action: {other}"),
    }]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]
    #[test]
    fn converges_to_the_desired_state(events in prop::collection::vec(event(), 0..160)) {
        let mut world = World::new();
        for event in events {
            world.play(event);
        }
        world.settle();
        world.check_converged();
    }
}
