//! `shoal simulate`: shows how a stack would behave on a hypothetical swarm. `shoald simulate` runs the simulation.

mod label;
mod simulator;
mod text;

use std::path::PathBuf;

use clap::Args;
use shoal_api::types::{
    NetworkCreateRequest, ServiceSpec, SimulatedNode, SimulatedPhase, Simulation, SimulationRequest,
};
use shoal_compose::{Dialect, StackService};
use shoal_console::error::{EXIT_FAILED, EXIT_SUCCESS, Error};
use shoal_console::streams::{print, print_formatted};

use crate::failure::FlagError;
use crate::flags::duration::PositiveNanoseconds;
use crate::flags::quantity::{Bytes, NanoCpus};
use crate::limits::SIMULATED_NODES_MAX;
use crate::output::{Inspection, decode_for_display};
use crate::stack::FileFlags;
use label::NodeLabel;

#[derive(Args, Debug)]
pub(crate) struct SimulateArgs {
    /// Number of nodes in the swarm
    #[arg(long, value_name = "uint", default_value = "3", value_parser = clap::value_parser!(u64).range(1..=SIMULATED_NODES_MAX))]
    nodes: u64,
    /// Number of those nodes that are managers [default: 3, or 1 if there are fewer than 3 nodes]
    #[arg(long, value_name = "uint", value_parser = clap::value_parser!(u64).range(1..))]
    managers: Option<u64>,
    /// CPUs per node
    #[arg(long, value_name = "decimal", default_value = "4")]
    cpus: NanoCpus,
    /// Memory per node
    #[arg(long, value_name = "bytes", default_value = "8G")]
    memory: Bytes,
    /// Hostnames of the first nodes; the rest are named node2, node3 and so on
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    hostname: Vec<String>,
    /// Label nodes: rack=a,b,c assigns the values round-robin; disk=ssd:2 labels the first two nodes
    #[arg(long, value_name = "KEY=VALUE[:COUNT],...")]
    label: Vec<NodeLabel>,
    /// Fail this many nodes at once, chosen by the seed
    #[arg(long, value_name = "uint", default_value = "0")]
    kill: u64,
    /// Fail all nodes that share a value of this label (such as node.labels.rack), choosing the value with the worst
    /// effect
    #[arg(long, value_name = "label", conflicts_with = "kill")]
    kill_by: Option<String>,
    /// Random seed; the same seed gives the same output
    #[arg(long, value_name = "uint", default_value = "0")]
    seed: u64,
    /// Assumed time to pull an image on a node that does not have it
    #[arg(long, value_name = "duration", default_value = "10s")]
    pull: PositiveNanoseconds,
    /// Assumed time from a container's start until it is ready to serve
    #[arg(long, value_name = "duration", default_value = "2s")]
    start: PositiveNanoseconds,
    /// Assumed time for a container to stop
    #[arg(long, value_name = "duration", default_value = "1s")]
    stop: PositiveNanoseconds,
    /// Format output: 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Compose file (use "-" for STDIN)
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Returns exit code 1 if a task would not run, an update would not finish, or something would be permanently lost.
pub(crate) fn simulate(args: SimulateArgs) -> Result<u8, Error> {
    let inspection = Inspection::if_given(args.format.as_deref())?;
    let request = args.request()?;
    let response = simulator::run(&request)?;
    let simulation: Simulation = decode_for_display(response.clone(), simulator::ACTION)?;
    match inspection {
        Some(inspection) => print_formatted(&inspection.render(&[response])?)?,
        None => print(&text::text(&request, &simulation))?,
    }
    Ok(if is_successful(&simulation) {
        EXIT_SUCCESS
    } else {
        EXIT_FAILED
    })
}

impl SimulateArgs {
    fn request(&self) -> Result<SimulationRequest, Error> {
        let managers = self.managers.unwrap_or(if self.nodes < 3 { 1 } else { 3 });
        if managers > self.nodes {
            return Err(FlagError::MoreManagers {
                managers,
                nodes: self.nodes,
            }
            .into());
        }
        if self.kill >= self.nodes {
            return Err(FlagError::NoneLeft {
                kill: self.kill,
                nodes: self.nodes,
            }
            .into());
        }
        let stack = FileFlags::of_file(&self.file).load(STACK, Dialect::Stack, false)?;
        // The simulated swarm starts empty, so it gets an overlay network for each external one that is not predefined.
        let external = stack
            .external_networks
            .into_iter()
            .filter(|name| !matches!(name.as_str(), "host" | "bridge" | "none"));
        let overlay = |name| NetworkCreateRequest {
            name,
            driver: "overlay".to_owned(),
            ..NetworkCreateRequest::default()
        };
        Ok(SimulationRequest {
            seed: self.seed,
            nodes: self.swarm()?,
            managers,
            pull: self.pull.0,
            start: self.start.0,
            stop: self.stop.0,
            networks: stack.networks.into_iter().chain(external.map(overlay)).collect(),
            services: stack.services.into_iter().map(as_simulated).collect(),
            kill: self.kill,
            kill_by: self.kill_by.clone().unwrap_or_default(),
        })
    }

    /// Returns the nodes of the simulated swarm, with their host names and labels.
    fn swarm(&self) -> Result<Vec<SimulatedNode>, FlagError> {
        let node = |number| SimulatedNode {
            hostname: format!("node{number}"),
            nano_cpus: self.cpus.0,
            memory_bytes: self.memory.0,
            ..SimulatedNode::default()
        };
        let mut nodes: Vec<SimulatedNode> = (1..=self.nodes).map(node).collect();
        for (node, name) in nodes.iter_mut().zip(&self.hostname) {
            node.hostname.clone_from(name);
        }
        for label in &self.label {
            label.assign(&mut nodes)?;
        }
        Ok(nodes)
    }
}

/// Returns a service with the names from its file, and without secrets and configs, which do not affect placement.
fn as_simulated(service: StackService) -> ServiceSpec {
    let remove_prefix = |name: &mut String| {
        if let Some(short) = name.strip_prefix(PREFIX) {
            *name = short.to_owned();
        }
    };
    let mut spec = service.spec;
    remove_prefix(&mut spec.name);
    let container = spec.task_template.container_spec.get_or_insert_default();
    for mount in &mut container.mounts {
        remove_prefix(&mut mount.source);
    }
    container.secrets.clear();
    container.configs.clear();
    spec
}

/// Returns whether the stack gets through all phases: the deployment, the update and the loss of nodes.
fn is_successful(simulation: &Simulation) -> bool {
    let updates_finish = simulation.update.services.iter().all(|service| {
        let was_updated = !service.update.is_empty();
        // An update that does not finish has no duration.
        let has_finished = service.update_lasts > 0;
        !was_updated || has_finished
    });
    let survives_loss = match &simulation.loss {
        Some(loss) => !loss.loses_quorum && loss.volumes.is_empty() && ends_with_all_tasks(&loss.act),
        None => true,
    };
    ends_with_all_tasks(&simulation.deployment)
        && ends_with_all_tasks(&simulation.update)
        && updates_finish
        && survives_loss
}

/// Returns whether the phase ran to its end, and every service then had all the tasks that it wants.
fn ends_with_all_tasks(phase: &SimulatedPhase) -> bool {
    phase.whole && phase.services.iter().all(|service| service.running >= service.wanted)
}

/// The stack name used in simulations, which prefixes its network names.
const STACK: &str = "stack";
/// What that stack name adds to the names in the file.
const PREFIX: &str = "stack_";

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    fn request(flags: &[&str], stack: &str) -> SimulationRequest {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, stack).unwrap();
        let words = [&["simulate", file.path().to_str().unwrap()], flags].concat();
        let matches = SimulateArgs::augment_args(clap::Command::new("simulate"))
            .try_get_matches_from(words)
            .unwrap();
        SimulateArgs::from_arg_matches(&matches).unwrap().request().unwrap()
    }

    #[test]
    fn first_nodes_get_the_given_hostnames() {
        let nodes = request(&["--hostname", "db,edge"], "services: {web: {image: web}}").nodes;
        assert_eq!(
            Vec::from_iter(nodes.into_iter().map(|node| node.hostname)),
            ["db", "edge", "node3"]
        );
    }

    #[test]
    fn external_networks_become_overlays_unless_predefined() {
        let stack = "services: {web: {image: web, networks: [proxy]}, agent: {image: agent, networks: [host]}}\n\
                     networks: {proxy: {external: true}, host: {external: true}}";
        let networks = request(&[], stack).networks;
        assert_eq!(
            Vec::from_iter(networks.iter().map(|one| (&*one.name, &*one.driver))),
            [("proxy", "overlay")]
        );
    }
}
