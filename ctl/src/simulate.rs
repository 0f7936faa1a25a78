//! `shoal simulate`: what becomes of a stack on a swarm that is not there yet. `shoald simulate` does the playing.

mod label;
mod simulator;
mod text;

use std::path::PathBuf;

use clap::Args;
use shoal_api::types::{NetworkCreateRequest, ServiceSpec, SimulatedAct, SimulatedNode, Simulation, SimulationRequest};

use crate::compose::StackService;
use crate::error::{EXIT_DONE, EXIT_FAILED, Error};
use crate::flags::FlagError;
use crate::flags::duration::PositiveNanoseconds;
use crate::flags::quantity::{Bytes, NanoCpus};
use crate::limits::SIMULATED_NODES_MAX;
use crate::output::Inspection;
use crate::output::console::{print, print_formatted};
use crate::output::escape::decode_for_display;
use crate::stack::load;
use label::NodeLabel;

#[derive(Args, Debug)]
pub(crate) struct SimulateArgs {
    /// Nodes of the swarm
    #[arg(long, value_name = "uint", default_value = "3", value_parser = clap::value_parser!(u64).range(1..=SIMULATED_NODES_MAX))]
    nodes: u64,
    /// Managers among them [default: 3, or 1 of fewer nodes]
    #[arg(long, value_name = "uint", value_parser = clap::value_parser!(u64).range(1..))]
    managers: Option<u64>,
    /// CPUs of each node
    #[arg(long, value_name = "decimal", default_value = "4")]
    cpus: NanoCpus,
    /// Memory of each node
    #[arg(long, value_name = "bytes", default_value = "8G")]
    memory: Bytes,
    /// Name the first nodes; the others are node2, node3 and so on
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    hostname: Vec<String>,
    /// Label nodes: rack=a,b,c in turn; disk=ssd:2 the first two
    #[arg(long, value_name = "KEY=VALUE[:COUNT],...")]
    label: Vec<NodeLabel>,
    /// Lose so many nodes at once, chosen by the seed
    #[arg(long, value_name = "uint", default_value = "0")]
    kill: u64,
    /// Lose the nodes that share a value of a label, such as node.labels.rack: the value that hits hardest
    #[arg(long, value_name = "label", conflicts_with = "kill")]
    kill_by: Option<String>,
    /// What is left to chance follows from this: the same seed, the same output
    #[arg(long, value_name = "uint", default_value = "0")]
    seed: u64,
    /// Assume that an image is there after this time, on a node that lacks it
    #[arg(long, value_name = "duration", default_value = "10s")]
    pull: PositiveNanoseconds,
    /// Assume that a container serves this time after its start
    #[arg(long, value_name = "duration", default_value = "2s")]
    start: PositiveNanoseconds,
    /// Assume that a container ends this time after it is asked to
    #[arg(long, value_name = "duration", default_value = "1s")]
    stop: PositiveNanoseconds,
    /// Format output: 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Stack file (Compose); - is the standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Ends with code 1 when a task would not run, an update would not end, or something would be lost for good.
pub(crate) fn simulate(args: SimulateArgs) -> Result<u8, Error> {
    let inspection = args.format.as_deref().map(|format| Inspection::new(Some(format))).transpose()?;
    let request = args.request()?;
    let answer = simulator::ask(&request)?;
    let told: Simulation = decode_for_display(answer.clone(), simulator::ACTION)?;
    match inspection {
        Some(inspection) => print_formatted(&inspection.render(&[answer])?)?,
        None => print(&text::text(&request, &told))?,
    }
    Ok(if is_well(&told) { EXIT_DONE } else { EXIT_FAILED })
}

impl SimulateArgs {
    fn request(&self) -> Result<SimulationRequest, Error> {
        let managers = self.managers.unwrap_or(if self.nodes < 3 { 1 } else { 3 });
        if managers > self.nodes {
            return Err(FlagError::MoreManagers { managers, nodes: self.nodes }.into());
        }
        if self.kill >= self.nodes {
            return Err(FlagError::NoneLeft { kill: self.kill, nodes: self.nodes }.into());
        }
        let stack = load(std::slice::from_ref(&self.file), STACK)?;
        let external =
            stack.external_networks.into_iter().filter(|name| !matches!(name.as_str(), "host" | "bridge" | "none"));
        let overlay =
            |name| NetworkCreateRequest { name, driver: "overlay".to_owned(), ..NetworkCreateRequest::default() };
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

    fn swarm(&self) -> Result<Vec<SimulatedNode>, FlagError> {
        let node = |number| SimulatedNode {
            hostname: format!("node{number}"),
            nano_cpus: self.cpus.0,
            memory_bytes: self.memory.0,
            ..SimulatedNode::default()
        };
        let mut nodes: Vec<SimulatedNode> = (1..=self.nodes).map(node).collect();
        nodes.iter_mut().zip(&self.hostname).for_each(|(node, name)| node.hostname.clone_from(name));
        self.label.iter().try_for_each(|label| label.write_on(&mut nodes))?;
        Ok(nodes)
    }
}

/// A service as people know it, by the names of its file. What it reads says nothing of where it can run.
fn as_simulated(service: StackService) -> ServiceSpec {
    let in_file = |name: &mut String| {
        if let Some(short) = name.strip_prefix(PREFIX) {
            *name = short.to_owned();
        }
    };
    let mut spec = service.spec;
    in_file(&mut spec.name);
    let container = spec.task_template.container_spec.get_or_insert_default();
    container.mounts.iter_mut().for_each(|mount| in_file(&mut mount.source));
    (container.secrets, container.configs) = Default::default();
    spec
}

fn is_well(told: &Simulation) -> bool {
    let runs = |act: &SimulatedAct| act.whole && act.services.iter().all(|service| service.running >= service.wanted);
    let ended = told.update.services.iter().all(|service| service.update.is_empty() || service.update_lasts > 0);
    let loss = told.loss.as_ref();
    runs(&told.deployment)
        && runs(&told.update)
        && ended
        && loss.is_none_or(|loss| !loss.loses_quorum && runs(&loss.act))
}

/// What the stack is called, which its networks' names begin with.
const STACK: &str = "stack";
const PREFIX: &str = "stack_";

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    fn request(flags: &[&str], stack: &str) -> SimulationRequest {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, stack).unwrap();
        let words = [&["simulate", file.path().to_str().unwrap()], flags].concat();
        let matches = SimulateArgs::augment_args(clap::Command::new("simulate")).try_get_matches_from(words).unwrap();
        SimulateArgs::from_arg_matches(&matches).unwrap().request().unwrap()
    }

    #[test]
    fn the_first_nodes_get_the_names_given() {
        let nodes = request(&["--hostname", "db,edge"], "services: {web: {image: web}}").nodes;
        assert_eq!(Vec::from_iter(nodes.into_iter().map(|node| node.hostname)), ["db", "edge", "node3"]);
    }

    #[test]
    fn external_networks_are_taken_for_overlays_unless_every_host_has_them() {
        let stack = "services: {web: {image: web, networks: [proxy]}, agent: {image: agent, networks: [host]}}\n\
                     networks: {proxy: {external: true}, host: {external: true}}";
        let networks = request(&[], stack).networks;
        assert_eq!(Vec::from_iter(networks.iter().map(|one| (&*one.name, &*one.driver))), [("proxy", "overlay")]);
    }
}
