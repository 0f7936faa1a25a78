//! Converts simulation requests and results.

use shoal_api::types;
use shoal_proto::model::ResourceReservations;
use shoal_sim::stack_sim::{
    Loss, LossReport, OperationTimes, PhaseReport, Report, ServiceReport, SimNode, StackSimConfig,
};

use super::explanation::task_explanation;
use super::network::network_spec;
use super::service::service_spec;
use super::validation::{ValidationError, duration, nanoseconds};
use crate::host::HostFacts;

/// Converts a simulation request.
///
/// # Errors
/// Fails if a duration, network or service is invalid.
pub fn simulation_config(request: types::SimulationRequest) -> Result<StackSimConfig, ValidationError> {
    let loss = if !request.kill_by.is_empty() {
        Some(Loss::Domain(request.kill_by))
    } else if request.kill != 0 {
        Some(Loss::Nodes(usize::try_from(request.kill).unwrap_or(usize::MAX)))
    } else {
        None
    };
    Ok(StackSimConfig {
        seed: request.seed,
        nodes: request.nodes.into_iter().map(node).collect(),
        managers: usize::try_from(request.managers).unwrap_or(usize::MAX),
        times: OperationTimes {
            pull: duration("Pull", request.pull)?,
            start: duration("Start", request.start)?,
            stop: duration("Stop", request.stop)?,
        },
        networks: request
            .networks
            .into_iter()
            .map(network_spec)
            .collect::<Result<_, _>>()?,
        services: request
            .services
            .into_iter()
            .map(service_spec)
            .collect::<Result<_, _>>()?,
        loss,
    })
}

/// Builds a simulated node with the description that a real shoald would report, independent of the host that runs the
/// simulation.
fn node(node: types::SimulatedNode) -> SimNode {
    let facts = HostFacts {
        hostname: node.hostname,
        machine: "x86_64".to_owned(),
        ..HostFacts::default()
    };
    let mut description = facts.description(&[]);
    description.resources = ResourceReservations {
        nano_cpus: node.nano_cpus,
        memory_bytes: node.memory_bytes,
    };
    SimNode {
        description,
        labels: node.labels,
    }
}

/// Converts a simulation result to its API form.
#[must_use]
pub fn simulation(report: Report) -> types::Simulation {
    types::Simulation {
        deployment: phase(report.deployment),
        update: phase(report.update),
        loss: report.loss.map(loss),
    }
}

fn phase(source: PhaseReport) -> types::SimulatedPhase {
    types::SimulatedPhase {
        services: source.services.into_iter().map(service).collect(),
        lasts: nanoseconds(source.duration),
        whole: source.is_complete,
    }
}

fn service(source: ServiceReport) -> types::SimulatedService {
    let (update, update_lasts) = source.update.unwrap_or_default();
    types::SimulatedService {
        name: source.name,
        wanted: source.desired,
        before: source.before,
        fewest: source.fewest,
        running: source.running,
        completed: source.completed,
        steady_after: nanoseconds(source.steady_after),
        update,
        update_lasts: nanoseconds(update_lasts),
        hosts: source.hosts,
        waiting: source.waiting.into_iter().map(task_explanation).collect(),
    }
}

fn loss(source: LossReport) -> types::SimulatedLoss {
    types::SimulatedLoss {
        domain: source.domain,
        hosts: source.hosts,
        managers: source.managers as u64,
        loses_quorum: source.loses_quorum,
        volumes: source.volumes,
        act: phase(source.phase),
    }
}
