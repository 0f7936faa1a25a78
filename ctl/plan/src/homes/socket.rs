//! Keeps a project on one node if a service reads Docker's socket, which lists only its own node's containers.
//!
//! The *reader* is the first such service that is free to run on any one node. The project's other services join it in
//! a group, which the managers keep on one node.

use std::collections::BTreeSet;

use shoal_api::types::ServiceSpec;
use shoal_syntax::label::{HOME, HOME_GROUP};

use crate::facts::Input;
use crate::intent::{Meaning, Names};
use crate::spec::{binds, is_spread, node_constraints, refuses_home, source_path};

/// The value of `shoal.home.group`.
const GROUP: &str = "docker-socket";

/// The services that run beside the reader of the socket.
#[derive(Debug, Default)]
pub(crate) struct SocketGroup {
    members: Names,
    pub(crate) warning: Option<String>,
}

impl SocketGroup {
    /// Puts all services that can follow the reader into its group, under `shoal compose`. Warns of any others.
    pub(crate) fn new(input: Input<'_>) -> Self {
        let swarm = input.swarm;
        let specs = || input.stack.services.iter().map(|service| &service.spec);
        // A service that reads the socket but says where it runs was written for a swarm. It asks for services instead
        // of containers, so it needs no group.
        let Some(reader) = specs().find(|spec| reads_socket(spec) && can_follow(spec)) else {
            return Self {
                members: Names::new(),
                warning: warn_of_partial_view(input),
            };
        };
        let mut members: Names = specs()
            .filter(|spec| can_follow(spec))
            .map(|spec| spec.name.clone())
            .collect();
        let homes: BTreeSet<&str> = members.iter().filter_map(|name| swarm.home_of(name)).collect();
        // Services that already have their state on different nodes cannot be brought together.
        let is_possible = input.intent.meaning == Meaning::Compose && swarm.is_current() && homes.len() <= 1;
        if !is_possible {
            members.clear();
        }
        let warning = warn_of_group(input, reader, &members);
        Self { members, warning }
    }

    /// Gives a member a home in the group, whose services the managers keep on one node.
    pub(crate) fn set_labels(&self, spec: &mut ServiceSpec) {
        if self.members.contains(&spec.name) {
            spec.labels.insert(HOME.to_owned(), "true".to_owned());
            spec.labels.entry(HOME_GROUP.to_owned()).or_insert(GROUP.to_owned());
        }
    }
}

/// Warns unless the group lets the reader see all containers that it probably watches.
fn warn_of_group(input: Input<'_>, reader: &ServiceSpec, members: &Names) -> Option<String> {
    let names = input.stack.services.iter().map(|service| service.spec.name.as_str());
    let outsiders: Vec<&str> = names
        .filter(|name| *name != reader.name && !members.contains(*name))
        .collect();
    let may_run_apart = !outsiders.is_empty() && input.swarm.nodes.len() > 1;
    if may_run_apart && input.is_selected(&reader.name) {
        return Some(format!(
            "WARNING: {} reads Docker's socket, which lists only the containers of its own node, and {} may run on others",
            reader.name,
            outsiders.join(", ")
        ));
    }
    // A reader that is alone probably watches other projects.
    let is_reader_alone = members.len() <= 1;
    // A member joins the group only when a command deploys it.
    let do_all_join = members.iter().all(|name| input.is_selected(name));
    if is_reader_alone || !do_all_join {
        return warn_of_partial_view(input);
    }
    None
}

/// Warns under `shoal compose` that a reader may miss containers.
fn warn_of_partial_view(input: Input<'_>) -> Option<String> {
    if input.intent.meaning != Meaning::Compose || input.swarm.nodes.len() < 2 {
        return None;
    }
    let mut specs = input.stack.services.iter().map(|service| &service.spec);
    let reader = specs.find(|spec| reads_socket(spec) && !is_spread(spec) && input.is_selected(&spec.name))?;
    Some(format!(
        "WARNING: {} reads Docker's socket, which lists only the containers of its own node",
        reader.name
    ))
}

fn reads_socket(spec: &ServiceSpec) -> bool {
    binds(spec).any(|mount| {
        source_path(mount)
            .file_name()
            .is_some_and(|name| name == "docker.sock" || name == "shoal.sock")
    })
}

/// Returns whether the service is free to run on whichever one node the group has.
fn can_follow(spec: &ServiceSpec) -> bool {
    !is_spread(spec) && !refuses_home(spec) && node_constraints(spec).is_empty()
}
