//! Simulates a user's stack on a virtual swarm: it is deployed, updated, and subjected to the loss of hosts.
//!
//! The specs are those that a real deploy would send, and the responses are those that it would get. [`runner`] drives
//! the world, and [`phases`] defines each phase and collects its results. The update and the loss both start from the
//! freshly deployed stack: two worlds with the same seed are identical until then.

mod phases;
mod runner;

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::model::{
    ControlError, ControlReply, ControlRequest, Labels, NetworkSpec, NodeDescription, ServiceSpec, TaskExplanation,
};

use runner::Runner;

/// The input of a stack simulation.
#[derive(Debug, Clone)]
pub struct StackSimConfig {
    /// The random seed.
    pub seed: u64,
    /// At least one node.
    pub nodes: Vec<SimNode>,
    /// How many of the first nodes are managers.
    pub managers: usize,
    /// How long operations take on the nodes.
    pub times: OperationTimes,
    /// The networks that the services use.
    pub networks: Vec<NetworkSpec>,
    /// The services, in creation order.
    pub services: Vec<ServiceSpec>,
    /// The nodes to lose, if any.
    pub loss: Option<Loss>,
}

/// A node of the simulated swarm.
#[derive(Debug, Clone)]
pub struct SimNode {
    pub description: NodeDescription,
    /// The node labels.
    pub labels: Labels,
}

/// How long operations take on every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperationTimes {
    /// Pulling an image that is not present.
    pub pull: Duration,
    /// From starting a container until it serves.
    pub start: Duration,
    /// From the stop signal until the container exits.
    pub stop: Duration,
}

/// Selects the nodes that are lost, simultaneously and permanently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// This many nodes, chosen at random.
    Nodes(usize),
    /// The nodes that share a value of this label, written as in placement preferences. The value with the worst impact
    /// is chosen.
    Domain(String),
}

/// The result of a stack simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// From the first request until the swarm has settled.
    pub deployment: PhaseReport,
    /// All services get a new image at once.
    pub update: PhaseReport,
    /// The loss of nodes.
    pub loss: Option<LossReport>,
}

/// What happened to the services during one phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PhaseReport {
    /// In creation order.
    pub services: Vec<ServiceReport>,
    /// The time until nothing changed any more.
    pub duration: Duration,
    /// Whether the phase was simulated to its end.
    pub is_complete: bool,
}

/// What happened to one service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceReport {
    pub name: String,
    /// The desired number of running tasks at the end.
    pub desired: u64,
    /// The number of running tasks at the start.
    pub before: u64,
    /// The lowest number of running tasks during the phase.
    pub fewest: u64,
    /// The number of running tasks at the end.
    pub running: u64,
    /// The number of completed tasks of a job.
    pub completed: u64,
    /// The time until the number of running tasks reached its final value.
    pub steady_after: Duration,
    /// The final update status and the update's duration, which is zero if it has not finished. `None` if there was no
    /// update.
    pub update: Option<(String, Duration)>,
    /// The number of running tasks on each host.
    pub hosts: BTreeMap<String, u64>,
    /// Explanations for the tasks that are not running at the end, one per group of similar tasks.
    pub waiting: Vec<TaskExplanation>,
}

/// The result of losing nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LossReport {
    /// The label value that the lost nodes share. Empty if they were chosen at random.
    pub domain: String,
    /// Their hostnames.
    pub hosts: Vec<String>,
    /// How many of them are managers.
    pub managers: usize,
    /// The remaining managers have no quorum.
    pub loses_quorum: bool,
    /// The local volumes on the lost nodes, whose tasks restart without their data.
    pub volumes: Vec<String>,
    /// What happened to the services.
    pub phase: PhaseReport,
}

/// The reason why a stack simulation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StackSimError {
    /// The managers rejected a request, as they would in a real swarm.
    #[error("{subject}: {error}")]
    Rejected {
        /// The object that the request was for.
        subject: String,
        error: ControlError,
    },
    /// The simulator found a bug in Shoal.
    #[error("invariant violated in this swarm ({invariant}): {found}; this is a bug in Shoal")]
    InvariantViolated {
        invariant: &'static str,
        /// What was observed instead.
        found: String,
    },
}

/// An empty swarm of one manager, on which to try requests.
#[derive(Debug)]
pub struct TrialSwarm(Runner);

impl TrialSwarm {
    /// Forms a swarm whose only node has this description.
    ///
    /// # Errors
    /// Fails if an invariant is violated.
    pub fn new(description: NodeDescription) -> Result<Self, StackSimError> {
        let config = StackSimConfig {
            seed: 0,
            nodes: vec![SimNode {
                description,
                labels: Labels::new(),
            }],
            managers: 1,
            times: OperationTimes {
                pull: Duration::ZERO,
                start: Duration::ZERO,
                stop: Duration::ZERO,
            },
            networks: Vec::new(),
            services: Vec::new(),
            loss: None,
        };
        Runner::formed(&config).map(Self)
    }

    /// Sends a request to the manager, and returns its reply.
    ///
    /// # Errors
    /// Fails with the manager's message.
    pub fn request(&mut self, request: &ControlRequest) -> Result<ControlReply, String> {
        self.0
            .send_request("", |_| Some(request.clone()))
            .map_err(|failure| match failure {
                StackSimError::Rejected { error, .. } => error.to_string(),
                StackSimError::InvariantViolated { .. } => failure.to_string(),
            })
    }
}

/// Runs a stack simulation. The same configuration always produces the same report.
///
/// # Errors
/// Fails if the managers reject a request, or an invariant is violated.
pub fn simulate_stack(config: &StackSimConfig) -> Result<Report, StackSimError> {
    std::thread::scope(|scope| {
        // The loss runs in a world of its own, on another thread, while this thread simulates the update.
        let loss_thread = config
            .loss
            .as_ref()
            .map(|loss| scope.spawn(move || simulate_loss(config, loss)));
        let updated = simulate_update(config);
        let loss = loss_thread.map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        let (deployment, update) = updated?;
        Ok(Report {
            deployment,
            update,
            loss: loss.transpose()?,
        })
    })
}

/// Deploys the stack and updates it. Returns the reports of the deployment and of the update.
fn simulate_update(config: &StackSimConfig) -> Result<(PhaseReport, PhaseReport), StackSimError> {
    let (runner, deployment) = Runner::deployed(config)?;
    let update = runner.update()?;
    Ok((deployment, update))
}

/// Deploys the stack and loses nodes.
fn simulate_loss(config: &StackSimConfig, loss: &Loss) -> Result<LossReport, StackSimError> {
    let (runner, _deployment) = Runner::deployed(config)?;
    runner.lose(loss)
}
