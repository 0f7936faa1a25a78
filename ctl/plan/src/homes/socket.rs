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
        let others = specs().filter(|spec| spec.name != reader.name && !members.contains(&spec.name));
        let others: Vec<&str> = others.map(|spec| spec.name.as_str()).collect();
        let may_be_apart = !others.is_empty() && swarm.nodes.len() > 1 && input.is_selected(&reader.name);
        // Only the services that the command releases join the group, and a reader that is alone watches other projects.
        let sees_project = members.len() > 1 && members.iter().all(|name| input.is_selected(name));
        let mut warning = if sees_project {
            None
        } else {
            warn_of_partial_view(input)
        };
        if may_be_apart {
            warning = Some(format!(
                "WARNING: {} reads Docker's socket, which lists only the containers of its own node, and {} may run on others",
                reader.name,
                others.join(", ")
            ));
        }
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
