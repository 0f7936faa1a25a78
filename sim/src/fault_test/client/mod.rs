//! Simulated clients. Each creates, updates and removes services and modifies nodes, one operation at a time.
//!
//! A client owns its services, so no other client can overwrite its acknowledged writes. A request without a response
//! may have taken effect, so the client reads before it retries. [`workload`] generates the requests. A few objects are
//! shared between clients: see [`cas_client`].

mod cas_client;
mod workload;

use shoal_manager_core::Answer;
use shoal_proto::model::{
    Availability, ControlError, ControlErrorKind, ControlReply, ControlRequest, Labels, NetworkSpec, NodeId, NodeSpec,
    Role, Rollback, SecretOrConfigId, SecretOrConfigKind, SecretOrConfigRef, ServiceId, ServiceMode, ServiceSpec,
    Version,
};

use super::Theme;
use crate::event::{Outcome, Reply};
use crate::limits::{RACK, SERVICES_PER_CLIENT};
use crate::rng::SimRng;
pub(crate) use cas_client::{CasClient, SharedObject, tag_in};
pub(crate) use workload::{exits_soon, is_driver_backed, listen_delay};

/// The label that records which operation last wrote an object.
pub(crate) const OPERATION: &str = "operation";

/// The number of the operator, the only client that also modifies nodes.
const OPERATOR: usize = 0;

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) number: usize,
    pub(crate) rng: SimRng,
    /// Counts requests. Responses to earlier ones are ignored.
    pub(crate) attempt: u64,
    /// A request is in flight.
    pub(crate) waiting: bool,
    /// It starts no new operations.
    pub(crate) stopped: bool,
    services: Vec<String>,
    /// The secrets and configs that it knows to exist.
    secrets: Vec<SecretOrConfigRef>,
    /// Counts the service creations that it has begun, to number their names.
    creations: u64,
    /// The number of its latest operation.
    operations: u64,
    nodes: Nodes,
    theme: Theme,
    work: Option<Work>,
}

/// The operator's view of the nodes.
#[derive(Debug, Default)]
struct Nodes {
    all: Vec<NodeId>,
    /// The nodes that are modified most often.
    busy: Vec<NodeId>,
    unavailable: Vec<NodeId>,
    changes_roles: bool,
}

/// An operation in progress.
#[derive(Debug)]
pub(crate) struct Work {
    pub(crate) operation: u64,
    pub(crate) intent: Intent,
    step: Step,
    /// The first attempt that belongs to it.
    first_attempt: u64,
    /// An attempt may have taken effect although it got no response.
    doubtful: bool,
}

/// The goal of an operation.
#[derive(Debug, Clone)]
pub(crate) enum Intent {
    Create {
        name: String,
        spec: Box<ServiceSpec>,
    },
    Change {
        name: String,
        change: Change,
    },
    Remove {
        name: String,
    },
    Network {
        name: String,
        remove: bool,
    },
    SecretOrConfig {
        kind: SecretOrConfigKind,
        name: String,
        remove: bool,
    },
    Node {
        node: NodeId,
        change: NodeChange,
    },
}

/// A change of a service.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    Scale(u64),
    Image(u64),
    Force,
    /// Rolls back to the previous spec.
    Rollback,
    /// Attaches the service to only this network, or to none.
    Network(Option<String>),
    /// Toggles between one dynamic port and none.
    Ports,
    /// Toggles the reference to this secret or config.
    SecretOrConfig(SecretOrConfigRef),
}

/// A change of a node.
#[derive(Debug, Clone)]
pub(crate) enum NodeChange {
    Availability(Availability),
    Role(Role),
    Zone(&'static str),
}

#[derive(Debug, Clone)]
enum Step {
    /// Reads the current object.
    Read,
    Write(Box<ControlRequest>),
}

/// The client's next action.
#[derive(Debug)]
pub(crate) enum Next {
    /// Continues at once.
    Now,
    /// Continues after a pause.
    Pause,
    /// The operation has succeeded or failed for good.
    Finished,
}

/// An acknowledged write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AcknowledgedWrite {
    Service { name: String, operation: u64 },
    ServiceRemoved { name: String },
    Node { node: NodeId, operation: u64 },
}

impl Client {
    pub(crate) fn new(number: usize, mut rng: SimRng, theme: Theme) -> Self {
        let changes_roles = rng.chance(500);
        Self {
            number,
            rng,
            attempt: 0,
            waiting: false,
            stopped: false,
            services: Vec::new(),
            secrets: Vec::new(),
            creations: 0,
            operations: 0,
            nodes: Nodes {
                changes_roles,
                ..Nodes::default()
            },
            theme,
            work: None,
        }
    }

    /// Sets the nodes that the operator may modify.
    pub(crate) fn learn_nodes(&mut self, nodes: impl Iterator<Item = NodeId>) {
        self.nodes.all = nodes.collect();
        let busy = if self.theme.crowded {
            RACK
        } else {
            0..self.nodes.all.len()
        };
        self.nodes.busy = self.nodes.all[busy].to_vec();
    }

    /// Returns whether it has no operation in progress and will start none.
    pub(crate) fn is_idle(&self) -> bool {
        self.stopped && self.work.is_none()
    }

    pub(crate) fn work(&self) -> Option<&Work> {
        self.work.as_ref()
    }

    /// Starts an operation unless one is in progress. Returns `None` once the client has stopped.
    pub(crate) fn begin(&mut self) -> Option<&Work> {
        if self.work.is_none() && !self.stopped {
            self.operations += 1;
            let intent = self.random_intent();
            let step = intent.first_step(self.operations);
            let first_attempt = self.attempt + 1;
            self.work = Some(Work {
                operation: self.operations,
                intent,
                step,
                first_attempt,
                doubtful: false,
            });
        }
        self.work.as_ref()
    }

    /// Returns the request to send now.
    pub(crate) fn request(&self) -> Option<ControlRequest> {
        let work = self.work.as_ref()?;
        Some(match (&work.step, &work.intent) {
            (Step::Write(request), _) => (**request).clone(),
            (Step::Read, Intent::Node { node, .. }) => ControlRequest::GetNode {
                reference: node.to_string(),
            },
            (Step::Read, Intent::Create { name, .. } | Intent::Change { name, .. } | Intent::Remove { name }) => {
                ControlRequest::GetService {
                    reference: name.clone(),
                }
            }
            // These operations write without reading first, so this is not reached.
            (Step::Read, Intent::SecretOrConfig { kind, name, .. }) => ControlRequest::GetSecretOrConfig {
                kind: *kind,
                reference: name.clone(),
            },
            (Step::Read, Intent::Network { name, .. }) => ControlRequest::GetNetwork {
                reference: name.clone(),
            },
        })
    }

    /// Returns the write that a reply to this attempt acknowledges, if any.
    pub(crate) fn acknowledged_write(&self, attempt: u64, answer: &Answer) -> Option<AcknowledgedWrite> {
        let work = self.work.as_ref().filter(|work| attempt >= work.first_attempt)?;
        let operation = work.operation;
        // A rollback restores a spec that carries the label of an earlier operation.
        if let Intent::Change {
            change: Change::Rollback,
            ..
        } = work.intent
        {
            return None;
        }
        match (answer, &work.intent) {
            (Answer::Control(ControlReply::ServiceCreated { .. }), Intent::Create { name, .. })
            | (Answer::Control(ControlReply::Done | ControlReply::Lagging { .. }), Intent::Change { name, .. }) => {
                Some(AcknowledgedWrite::Service {
                    name: name.clone(),
                    operation,
                })
            }
            (Answer::Control(ControlReply::ServiceRemoved { .. }), Intent::Remove { name }) => {
                Some(AcknowledgedWrite::ServiceRemoved { name: name.clone() })
            }
            (Answer::Control(ControlReply::Done), Intent::Node { node, .. }) => {
                Some(AcknowledgedWrite::Node { node: *node, operation })
            }
            _ => None,
        }
    }

    /// Handles a request timeout.
    pub(crate) fn on_timeout(&mut self) -> Next {
        self.note_unknown_outcome();
        Next::Now
    }

    /// Handles a response.
    pub(crate) fn on_response(&mut self, outcome: Outcome) -> Next {
        let reply = match outcome {
            Ok(Reply::Plane {
                answer: Answer::Control(reply),
                ..
            }) => reply,
            Ok(_) => return self.finish(),
            Err(error) => return self.on_error(&error),
        };
        match reply {
            ControlReply::Service(view) => {
                let service = view.service;
                self.on_service_read(service.id, service.meta.version, service.spec)
            }
            ControlReply::Node(view) => self.on_node_read(view.node.id, view.node.meta.version, view.node.spec),
            ControlReply::SecretOrConfigCreated { id } => {
                self.record_secret_or_config(id);
                self.finish()
            }
            _ => {
                self.record_success();
                self.finish()
            }
        }
    }

    fn record_secret_or_config(&mut self, id: SecretOrConfigId) {
        if let Some(Intent::SecretOrConfig { kind, name, .. }) = self.work.as_ref().map(|work| &work.intent) {
            self.secrets.push(workload::reference(*kind, id, name.clone()));
        }
    }

    fn on_error(&mut self, error: &ControlError) -> Next {
        let Some(work) = &mut self.work else {
            return Next::Finished;
        };
        match (error.kind, &work.intent) {
            (ControlErrorKind::Unavailable, _) => {
                self.note_unknown_outcome();
                Next::Pause
            }
            (ControlErrorKind::OutOfSequence, _) => {
                work.step = Step::Read;
                Next::Now
            }
            // An attempt without a response has already removed it.
            (ControlErrorKind::NotFound, Intent::Remove { .. } | Intent::SecretOrConfig { .. }) => {
                self.record_success();
                self.finish()
            }
            // An attempt without a response has already created it.
            (ControlErrorKind::Conflict, Intent::Create { .. }) if work.doubtful => {
                self.record_success();
                self.finish()
            }
            _ => self.finish(),
        }
    }

    /// Prepares the write that follows from reading a service.
    fn on_service_read(&mut self, service: ServiceId, version: Version, mut spec: ServiceSpec) -> Next {
        let Some(work) = &mut self.work else {
            return Next::Finished;
        };
        let done = written_by(&spec.labels) >= work.operation;
        let Intent::Change { change, .. } = &work.intent else {
            return self.finish();
        };
        let rollback = if matches!(change, Change::Rollback) {
            Rollback::Previous
        } else {
            Rollback::No
        };
        // A rollback leaves no label that shows whether it took effect, so a doubtful one is not repeated.
        if done || (work.doubtful && rollback == Rollback::Previous) {
            return self.finish();
        }
        spec.labels.insert(OPERATION.to_owned(), work.operation.to_string());
        change.apply(&mut spec);
        let spec = Box::new(spec);
        let request = ControlRequest::UpdateService {
            service,
            version,
            spec,
            rollback,
        };
        work.step = Step::Write(Box::new(request));
        Next::Now
    }

    /// Prepares the write that follows from reading a node.
    fn on_node_read(&mut self, node: NodeId, version: Version, mut spec: NodeSpec) -> Next {
        let Some(work) = &mut self.work else {
            return Next::Finished;
        };
        let done = written_by(&spec.labels) >= work.operation;
        let Intent::Node { change, .. } = &work.intent else {
            return self.finish();
        };
        if done {
            self.record_success();
            return self.finish();
        }
        spec.labels.insert(OPERATION.to_owned(), work.operation.to_string());
        change.apply(&mut spec);
        work.step = Step::Write(Box::new(ControlRequest::UpdateNode { node, version, spec }));
        Next::Now
    }

    /// Records that a write may have taken effect, so that an update reads again before it retries.
    fn note_unknown_outcome(&mut self) {
        if let Some(work) = &mut self.work {
            work.doubtful |= matches!(work.step, Step::Write(_));
            if matches!(work.intent, Intent::Change { .. } | Intent::Node { .. }) {
                work.step = Step::Read;
            }
        }
    }

    fn record_success(&mut self) {
        match self.work.as_ref().map(|work| &work.intent) {
            Some(Intent::Create { name, .. }) => {
                let name = name.clone();
                self.services.retain(|other| *other != name);
                self.services.push(name);
            }
            Some(Intent::Remove { name }) => self.services.retain(|other| other != name),
            // This is a removal. A creation ends in `record_secret_or_config`.
            Some(Intent::SecretOrConfig { kind, name, .. }) => {
                self.secrets.retain(|held| held.kind != *kind || held.name != *name);
            }
            Some(Intent::Node {
                node,
                change: NodeChange::Availability(availability),
            }) => {
                self.nodes.unavailable.retain(|other| other != node);
                if *availability != Availability::Active {
                    self.nodes.unavailable.push(*node);
                }
            }
            _ => {}
        }
    }

    fn finish(&mut self) -> Next {
        self.work = None;
        Next::Finished
    }

    fn random_intent(&mut self) -> Intent {
        let has_room = self.services.len() < SERVICES_PER_CLIENT;
        if self.number == OPERATOR && !self.nodes.all.is_empty() && self.rng.chance(400) {
            return self.random_node_change();
        }
        // The first operations mostly create networks, so that services can attach to them.
        let network_per_mille = if self.operations < 3 { 700 } else { 60 };
        if self.rng.chance(network_per_mille) {
            let remove = self.operations > 3 && self.rng.chance(400);
            return Intent::Network {
                name: workload::network(&mut self.rng),
                remove,
            };
        }
        if self.rng.chance(100) {
            let (kind, name) = workload::secret_or_config(&mut self.rng, self.number);
            return Intent::SecretOrConfig {
                kind,
                name,
                remove: self.rng.chance(300),
            };
        }
        let service = self.rng.one_of(&self.services).cloned();
        let roll = self.rng.number(0..100);
        let Some(name) = service else {
            return self.random_creation();
        };
        let change = match roll {
            0..25 if has_room => return self.random_creation(),
            25..33 => return Intent::Remove { name },
            33..38 => Change::Rollback,
            38..62 => Change::Scale(workload::replicas(&mut self.rng)),
            62..65 => Change::Force,
            65..69 => Change::Ports,
            69..76 => Change::Network(self.rng.chance(700).then(|| workload::network(&mut self.rng))),
            76..84 if !self.secrets.is_empty() => return self.random_reference_change(name),
            _ => Change::Image(self.rng.number(0..8)),
        };
        Intent::Change { name, change }
    }

    fn random_creation(&mut self) -> Intent {
        self.creations += 1;
        // The name of a removed service may be reused.
        let number = if self.rng.chance(200) {
            self.rng.number(1..self.creations + 1)
        } else {
            self.creations
        };
        let name = format!("c{}-s{number}", self.number);
        let mut spec = Box::new(workload::service(&mut self.rng, name.clone(), self.number, self.theme));
        if self.rng.chance(300) {
            spec.task
                .container
                .secrets_and_configs
                .extend(self.rng.one_of(&self.secrets).cloned());
        }
        Intent::Create { name, spec }
    }

    fn random_reference_change(&mut self, name: String) -> Intent {
        match self.rng.one_of(&self.secrets).cloned() {
            Some(reference) => Intent::Change {
                name,
                change: Change::SecretOrConfig(reference),
            },
            None => self.random_creation(),
        }
    }

    fn random_node_change(&mut self) -> Intent {
        let choice = if self.rng.chance(700) {
            &self.nodes.busy
        } else {
            &self.nodes.all
        };
        let any = self.rng.one_of(choice).copied();
        let unavailable = self.rng.one_of(&self.nodes.unavailable).copied();
        // Most hosts stay available, so that services have room.
        let may_take_out = self.nodes.unavailable.len() < self.nodes.all.len() / 5;
        let roll = self.rng.number(0..100);
        if let Some(node) = unavailable
            && roll < 35
        {
            let change = NodeChange::Availability(Availability::Active);
            return Intent::Node { node, change };
        }
        let Some(node) = any else {
            return self.random_creation();
        };
        let (node, change) = match roll {
            0..60 if may_take_out => {
                let availability = if self.rng.chance(200) {
                    Availability::Pause
                } else {
                    Availability::Drain
                };
                (node, NodeChange::Availability(availability))
            }
            60..80 if self.nodes.changes_roles => {
                let role = if self.rng.chance(400) {
                    Role::Manager
                } else {
                    Role::Worker
                };
                // The managers are among the first hosts, so pick those more often than chance would.
                let first_nodes = &self.nodes.all[..self.nodes.all.len().min(5)];
                (
                    self.rng.one_of(first_nodes).copied().unwrap_or(node),
                    NodeChange::Role(role),
                )
            }
            _ => (node, NodeChange::Zone(if self.rng.chance(500) { "a" } else { "b" })),
        };
        Intent::Node { node, change }
    }
}

impl Intent {
    /// Returns the first step of the operation with this number. Only a change has to read the object first.
    fn first_step(&self, operation: u64) -> Step {
        let request = match self {
            Self::Create { spec, .. } => {
                let mut spec = spec.clone();
                spec.labels.insert(OPERATION.to_owned(), operation.to_string());
                ControlRequest::CreateService { spec }
            }
            Self::Remove { name } => ControlRequest::RemoveService {
                reference: name.clone(),
            },
            Self::Network { name, remove: true } => ControlRequest::RemoveNetwork {
                reference: name.clone(),
            },
            Self::Network { name, remove: false } => {
                let mut spec = NetworkSpec {
                    name: name.clone(),
                    attachable: true,
                    ..NetworkSpec::default()
                };
                if operation.is_multiple_of(2) {
                    spec.driver_options.insert("encrypted".to_owned(), String::new());
                }
                ControlRequest::CreateNetwork { spec: Box::new(spec) }
            }
            Self::SecretOrConfig {
                kind,
                name,
                remove: true,
            } => ControlRequest::RemoveSecretOrConfig {
                kind: *kind,
                reference: name.clone(),
            },
            Self::SecretOrConfig {
                kind,
                name,
                remove: false,
            } => {
                let spec = Box::new(workload::secret_or_config_spec(*kind, name.clone()));
                ControlRequest::CreateSecretOrConfig { kind: *kind, spec }
            }
            Self::Change { .. } | Self::Node { .. } => return Step::Read,
        };
        Step::Write(Box::new(request))
    }
}

impl Change {
    fn apply(&self, spec: &mut ServiceSpec) {
        match self {
            Self::Scale(replicas) => {
                if let ServiceMode::Replicated { replicas: held } = &mut spec.mode {
                    *held = *replicas;
                }
            }
            Self::Image(version) => workload::set_image(&mut spec.task, *version),
            Self::Force => spec.task.force_update += 1,
            Self::Rollback => {}
            Self::Network(network) => {
                if spec.task.networks.iter().all(|attachment| attachment.target != "host") {
                    spec.task.networks = network.iter().cloned().map(workload::on_network).collect();
                }
            }
            Self::Ports => {
                workload::toggle_ports(&mut spec.endpoint.ports);
                workload::toggle_route(spec);
            }
            Self::SecretOrConfig(toggled) => {
                let held = &mut spec.task.container.secrets_and_configs;
                let before = held.len();
                held.retain(|reference| reference.name != toggled.name);
                if held.len() == before {
                    held.push(toggled.clone());
                }
            }
        }
    }
}

impl NodeChange {
    fn apply(&self, spec: &mut NodeSpec) {
        match self {
            Self::Availability(availability) => spec.availability = *availability,
            Self::Role(role) => spec.role = *role,
            Self::Zone(zone) => drop(spec.labels.insert("zone".to_owned(), (*zone).to_owned())),
        }
    }
}

/// Returns the operation that last wrote an object, or zero if no client did.
pub(crate) fn written_by(labels: &Labels) -> u64 {
    labels.get(OPERATION).and_then(|text| text.parse().ok()).unwrap_or(0)
}
