//! What a plan is made from: the swarm's state, and the files of the client's machine.
//!
//! A node's *format version* shows which features its release of Shoal supports. A service's *home* is the node that
//! has its state. A *copy* is a volume that stands in for the project's paths, and its *record* says which files were
//! last sent to it.

use std::path::PathBuf;

use shoal_api::types::{
    FileState, Home, Node, NodeAvailability, NodeHostPaths, Service, ServiceSpec, Task, Timestamp, VolumeRecord,
};
use shoal_compose::Stack;
use shoal_syntax::label::ONE_OFF_OF;

use crate::claims::{Claim, Claims};
use crate::directory::Directory;
use crate::disk::Disk;
use crate::intent::Intent;
use crate::marks::Checkout;
use crate::sent_record::SentRecord;

/// The first format version with homes, image mounts and shared namespaces.
pub const HOMES_VERSION: u32 = 13;
/// The first format version with Compose's life cycle, edits of a copy, and questions about host paths.
const COMPOSE_VERSION: u32 = 17;

/// Everything that a plan depends on.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    /// The whole project, even if only some services are selected.
    pub stack: &'a Stack,
    /// What the command's flags ask for.
    pub intent: &'a Intent,
    pub swarm: &'a SwarmFacts,
    pub disk: &'a dyn Disk,
}

impl std::fmt::Debug for Input<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "Input({})", self.stack.name)
    }
}

impl Input<'_> {
    /// Returns whether the command deploys this service as the Compose files define it.
    pub(crate) fn is_selected(&self, service: &str) -> bool {
        let is_active = self.stack.services.iter().any(|active| active.spec.name == service);
        let is_asked_for = self
            .intent
            .selected
            .as_ref()
            .is_none_or(|names| names.contains(service));
        is_active && is_asked_for
    }
}

/// What the swarm has.
#[derive(Clone, Debug, Default)]
pub struct SwarmFacts {
    /// The ID of the node whose files the client sees. `None` if it runs elsewhere.
    pub client_node: Option<String>,
    pub nodes: Vec<Node>,
    /// The daemon that the client talks to, by its host name and format version.
    pub daemon_name: String,
    pub daemon_format: u32,
    /// The time on that daemon's clock.
    pub now: Timestamp,
    /// The stack's services and their tasks.
    pub services: Vec<Service>,
    pub tasks: Vec<Task>,
    /// The nodes that have the state of the stack's services, including removed ones.
    pub homes: Vec<Home>,
    /// Which project directory each of the stack's paths belongs to.
    pub claims: Vec<Claim>,
    /// The managers' records of which node has which volume, for all stacks.
    pub volumes: Vec<VolumeRecord>,
    /// The host paths that the services of other stacks can write to. Only a client on a node needs them.
    pub written_by_others: Vec<PathBuf>,
    /// The answers to [`crate::Questions::copies`].
    pub copies: Vec<CopyOnNode>,
    /// The answers to [`crate::Questions::host_paths`]. Empty if the nodes were not asked.
    pub host_paths: Vec<NodeHostPaths>,
}

impl SwarmFacts {
    /// Returns the host names of the nodes that are older than a format version.
    #[must_use]
    pub fn nodes_before(&self, version: u32) -> Vec<&str> {
        let mut old: Vec<&str> = Vec::new();
        for Node { description, .. } in &self.nodes {
            // A node that is still joining has not described itself.
            let is_described = !description.hostname.is_empty();
            if is_described && description.engine.format_version < version {
                old.push(&description.hostname);
            }
        }
        // If no listed node is too old, the daemon that the client talks to may still be.
        if old.is_empty() && self.daemon_format < version {
            old.push(&self.daemon_name);
        }
        old
    }

    /// Returns whether every node is new enough to support Compose's life cycle and edits of a copy.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.nodes_before(COMPOSE_VERSION).is_empty()
    }

    /// Returns whether the managers can store [claims](Self::claims).
    #[must_use]
    pub fn stores_claims(&self) -> bool {
        let mut managers = self.nodes.iter().filter(|node| node.manager_status.is_some());
        self.daemon_format >= COMPOSE_VERSION
            && managers.all(|node| node.description.engine.format_version >= COMPOSE_VERSION)
    }

    /// Says how to make [`Self::is_current`] true.
    #[must_use]
    pub fn upgrade_advice(&self) -> String {
        format!("upgrade Shoal on {}", self.nodes_before(COMPOSE_VERSION).join(", "))
    }

    /// Returns the stack's services without its one-off jobs.
    pub(crate) fn deployed_services(&self) -> impl Iterator<Item = &Service> {
        self.services
            .iter()
            .filter(|service| !service.spec.labels.contains_key(ONE_OFF_OF))
    }

    pub(crate) fn service(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.spec.name == name)
    }

    /// Returns the spec that a service has in the swarm.
    pub(crate) fn deployed(&self, name: &str) -> Option<&ServiceSpec> {
        self.service(name).map(|service| &service.spec)
    }

    /// Returns the ID of the node that is recorded as the service's home.
    pub(crate) fn home_of(&self, service: &str) -> Option<&str> {
        self.homes
            .iter()
            .find(|home| home.service == service)
            .map(|home| home.node_id.as_str())
    }

    /// Returns the client's node, unless it takes no tasks.
    pub(crate) fn usable_client_node(&self) -> Option<&str> {
        let id = self.client_node.as_deref()?;
        let is_drained = self
            .nodes
            .iter()
            .any(|node| node.id == id && node.spec.availability == NodeAvailability::Drain);
        if is_drained { None } else { Some(id) }
    }

    /// Returns the host name of a node, or its ID if the node is unknown.
    #[must_use]
    pub fn hostname<'a>(&'a self, id: &'a str) -> &'a str {
        self.nodes
            .iter()
            .find(|node| node.id == id)
            .map_or(id, |node| &node.description.hostname)
    }
}

/// The state of a copy on one node.
#[derive(Clone, Debug, Default)]
pub struct CopyOnNode {
    pub volume: String,
    pub node_id: String,
    /// Why the node could not be asked.
    pub error: Option<String>,
    /// When the volume was created.
    pub created_at: Timestamp,
    /// When a restore or a failover last took the copy, and with it the record, back in time.
    pub recovered_at: Option<Timestamp>,
    /// The files that were last sent to the copy. `None` if no release since format version 17 has sent any, or if the
    /// node could not be asked.
    pub record: Option<SentRecord>,
    /// The state of the file that holds the record. The node applies a change of the copy only if that file is still in
    /// this state, so that two clients cannot interleave their changes.
    pub record_file: Option<FileState>,
}

/// Returns the stack's claims, as seen from the project's `directory`.
pub(crate) fn claims_of<'a>(input: Input<'a>, directory: &'a Directory) -> Claims<'a> {
    let checkout = Checkout {
        path: &directory.path,
        disk: input.disk,
        stack: Some(input.stack),
    };
    Claims::new(&input.swarm.claims, checkout, input.intent.meaning)
}
