//! Finds the node that has a service's host paths, which are the sources of its bind mounts outside the project, and
//! the directories that its volumes bind.
//!
//! The client asks all nodes about each host path that is new to the stack. A *holder* is a node that has the path. If
//! the answers leave it open which node has the service's data, the release is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use shoal_api::types::{NodeHostPaths, ServiceSpec};
use shoal_values::constraints;
use shoal_values::refusal::Refusal;

use crate::disk::Found;
use crate::facts::Input;
use crate::held_binds::{HeldBinds, refuse_vanished};
use crate::intent::{Meaning, Names};
use crate::path_kinds::{is_socket_or_device, is_system_path, may_hold_data};
use crate::spec::{host_source, is_bind, is_spread, mounts, node_constraints, refuses_home};
use crate::uses::Uses;

/// The node that a service must run on, and the host paths that are the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) node: String,
    pub(crate) paths: Vec<PathBuf>,
}

/// A mount of a host path whose node the stack has no record of.
#[derive(Debug)]
pub(crate) struct NewHostPath<'a> {
    pub(crate) path: PathBuf,
    is_writable: bool,
    spec: &'a ServiceSpec,
}

/// Returns the mounts that the nodes must be asked about.
pub(crate) fn new_host_paths<'a>(input: Input<'a>, uses: &Uses<'_>, held: &HeldBinds) -> Vec<NewHostPath<'a>> {
    let mut found = Vec::new();
    for spec in input.stack.services.iter().map(|service| &service.spec) {
        let runs_on_one_node = !is_spread(spec) && !refuses_home(spec);
        if !input.is_selected(&spec.name) || !runs_on_one_node {
            continue;
        }
        let deployed: Vec<PathBuf> = input
            .swarm
            .deployed(&spec.name)
            .into_iter()
            .flat_map(mounts)
            .filter_map(host_source)
            .collect();
        for mount in mounts(spec) {
            let Some(path) = host_source(mount) else { continue };
            let is_project_path = is_bind(mount) && uses.path_of(mount).is_some();
            let is_template = mount.source.contains("{{") || path.to_string_lossy().contains("{{");
            let is_known_volume = input.swarm.volumes.iter().any(|record| record.name == mount.source);
            if is_project_path || is_template || is_known_volume {
                continue;
            }
            let is_recorded = held.iter().any(|bind| bind.is_writable && path.starts_with(&bind.path));
            let is_ordinary = !is_system_path(&path) && !is_socket_or_device(&path, input.disk);
            if is_ordinary && !is_recorded && !deployed.contains(&path) {
                found.push(NewHostPath {
                    path,
                    is_writable: !mount.read_only,
                    spec,
                });
            }
        }
    }
    // A single node need not be searched for. It is asked only about the paths that may exist just on the client.
    if input.swarm.nodes.len() < 2 {
        found.retain(|mount| mount.may_mean_local_files(input));
    }
    found
}

/// Returns the node that each service must run on because of its new host paths.
pub(crate) fn locate(input: Input<'_>, mounts: &[NewHostPath<'_>]) -> Result<BTreeMap<String, Location>, Vec<Refusal>> {
    let mut locations: BTreeMap<String, Location> = BTreeMap::new();
    let mut refusals = Vec::new();
    for mount in mounts {
        let service = &mount.spec.name;
        let required_node = locations
            .get(service)
            .map(|location| location.node.as_str())
            .or(input.swarm.home_of(service));
        match mount.find_node(input, required_node) {
            Ok(Some(node)) => {
                let location = locations.entry(service.clone()).or_insert(Location {
                    node,
                    paths: Vec::new(),
                });
                location.paths.push(mount.path.clone());
            }
            Ok(None) => {}
            Err(refusal) => refusals.push(refusal),
        }
    }
    if refusals.is_empty() {
        Ok(locations)
    } else {
        Err(refusals)
    }
}

/// Returns the services that mount a path which no node has. Compose creates it, so they need a node for it.
pub(crate) fn lacking_services(input: Input<'_>, mounts: &[NewHostPath<'_>]) -> Names {
    let answers = &input.swarm.host_paths;
    let have_all_answered = !answers.is_empty() && answers.iter().all(|node| node.error.is_empty());
    if input.intent.meaning == Meaning::Swarm || !have_all_answered {
        return Names::new();
    }
    mounts
        .iter()
        .filter(|mount| mount.holders(answers).is_empty())
        .map(|mount| mount.spec.name.clone())
        .collect()
}

/// Returns the service's host paths that may hold data, and that each node on which it can run has reported.
pub(crate) fn on_all_allowed_nodes(input: Input<'_>, spec: &ServiceSpec) -> BTreeSet<PathBuf> {
    let answers = answers_of_allowed_nodes(input, spec);
    let is_everywhere = |path: &PathBuf| {
        let key = path.display().to_string();
        !answers.is_empty() && answers.iter().all(|node| node.paths.contains_key(&key))
    };
    mounts(spec)
        .filter_map(host_source)
        .filter(|path| is_everywhere(path) && may_hold_data(path, input.disk))
        .collect()
}

fn answers_of_allowed_nodes(input: Input<'_>, spec: &ServiceSpec) -> Vec<NodeHostPaths> {
    let allowed: BTreeSet<&String> = input
        .swarm
        .nodes
        .iter()
        .filter(|node| constraints::allow(spec, node))
        .map(|node| &node.id)
        .collect();
    let answers = input.swarm.host_paths.iter();
    answers
        .filter(|answer| allowed.contains(&answer.node_id))
        .cloned()
        .collect()
}

/// Returns a refusal for each host path to which the stack has written data on the client's node, and that no longer
/// exists.
pub(crate) fn check_present(input: Input<'_>, uses: &Uses<'_>, held: &HeldBinds) -> Vec<Refusal> {
    let client_node = &input.swarm.client_node;
    if client_node.is_none() || input.intent.uses_checkout {
        return Vec::new();
    }
    let mut refusals = Vec::new();
    let paths: BTreeSet<&PathBuf> = uses.host_paths.iter().collect();
    for path in paths {
        let was_written_here = held
            .iter()
            .any(|bind| bind.path == *path && bind.is_writable && bind.node == *client_node);
        if was_written_here && may_hold_data(path, input.disk) && input.disk.find(path) == Found::Nothing {
            refusals.push(refuse_vanished(path));
        }
    }
    refusals
}

impl NewHostPath<'_> {
    /// Returns the node that the service must run on for this path, or `None` if the path does not limit the choice.
    /// `required_node` is the node that the service already needs for other data.
    fn find_node(&self, input: Input<'_>, required_node: Option<&str>) -> Result<Option<String>, Refusal> {
        let answers = &answers_of_allowed_nodes(input, self.spec);
        let holders = self.holders(answers);
        // With only one possible node, there is nothing to choose. It may still lack files that the client has.
        let is_chosen_by_user = answers.len() <= 1 && !node_constraints(self.spec).is_empty();
        if is_chosen_by_user || input.swarm.nodes.len() < 2 {
            if let Some(only) = answers.first()
                && only.error.is_empty()
                && holders.is_empty()
            {
                self.check_is_not_only_on_client(input, Some(only.node_id.as_str()))?;
            }
            return Ok(None);
        }
        // If no node has reported the path, any node may create it, unless the data may be on one that has not
        // answered.
        if holders.is_empty() {
            self.check_silent_nodes(input, answers, required_node)?;
            self.check_is_not_only_on_client(input, required_node)?;
            return Ok(None);
        }
        let is_holder = |node: &str| holders.iter().any(|holder| holder.node_id == node);
        // If the service's node is already decided, the only problem can be that the path's data is on other nodes.
        if let Some(node) = required_node {
            if !is_holder(node) {
                self.refuse_unless_empty(input, &holders, required_node)?;
            }
            return Ok(None);
        }
        if self.is_shared_by_all(answers) {
            return Ok(None);
        }
        if let [only] = holders[..] {
            return Ok(Some(only.node_id.clone()));
        }
        // Several nodes have the path, which is ambiguous except in two cases:
        // - The client's node is among them. Compose would use that path, and the service prefers that node anyway.
        // - A service of `shoal up` only reads. A node without the path rejects its task, which then tries another.
        let is_on_client_node = input.swarm.usable_client_node().is_some_and(is_holder);
        let needs_one_directory = self.is_writable || input.intent.meaning == Meaning::Compose;
        if needs_one_directory && !is_on_client_node {
            self.refuse_unless_empty(input, &holders, None)?;
        }
        Ok(None)
    }

    /// Returns the nodes that have data at the path, or else those that have an empty directory.
    fn holders<'n>(&self, answers: &'n [NodeHostPaths]) -> Vec<&'n NodeHostPaths> {
        let mut holders: Vec<_> = answers
            .iter()
            .filter(|node| node.paths.contains_key(&self.key()))
            .collect();
        if holders.iter().any(|node| self.has_data_on(node)) {
            holders.retain(|node| self.has_data_on(node));
        }
        holders
    }

    fn has_data_on(&self, node: &NodeHostPaths) -> bool {
        node.paths.get(&self.key()).is_some_and(|found| !found.is_empty)
    }

    /// Returns whether all nodes that answered see the same directory, as on a network file system.
    fn is_shared_by_all(&self, answers: &[NodeHostPaths]) -> bool {
        let answered: Vec<_> = answers.iter().filter(|node| node.error.is_empty()).collect();
        let found: Vec<_> = answered.iter().map(|node| node.paths.get(&self.key())).collect();
        // The whole answers are compared, because hosts that were cloned from one image report the same identity for
        // their own directories.
        found.len() > 1 && found.iter().all(|answer| *answer == found[0])
    }

    /// Returns the path as the nodes' answers spell it.
    fn key(&self) -> String {
        self.path.display().to_string()
    }

    /// Fails if the path may have data on a *silent* node, one that has not answered. A new directory on another node
    /// would hide that data.
    fn check_silent_nodes(
        &self,
        input: Input<'_>,
        answers: &[NodeHostPaths],
        required_node: Option<&str>,
    ) -> Result<(), Refusal> {
        let Some(silent) = answers.iter().find(|node| !node.error.is_empty()) else {
            return Ok(());
        };
        let is_node_known = required_node.is_some() || input.swarm.usable_client_node().is_some();
        if is_node_known || !self.is_writable || !may_hold_data(&self.path, input.disk) {
            return Ok(());
        }
        Err(Refusal::new(
            format!(
                "{} mounts {}, which may be on {}: {}",
                self.spec.name,
                self.key(),
                silent.hostname,
                silent.error
            ),
            "run the command again when that node is back, or choose a node with a constraint such as \
             node.hostname==NAME under deploy.placement.constraints",
        ))
    }

    /// Returns whether Compose would show the service files of the client's machine, which is not a node.
    fn may_mean_local_files(&self, input: Input<'_>) -> bool {
        let is_on_client = input.swarm.client_node.is_none() && !input.disk.find(&self.path).is_lacking();
        let needs_files = !self.is_writable || may_hold_data(&self.path, input.disk);
        input.intent.meaning == Meaning::Compose && is_on_client && needs_files
    }

    /// Fails if a service would read an empty directory, where Compose would show it the files of the client's machine.
    fn check_is_not_only_on_client(&self, input: Input<'_>, required_node: Option<&str>) -> Result<(), Refusal> {
        let was_asked = !input.swarm.host_paths.is_empty();
        if !was_asked || !self.may_mean_local_files(input) {
            return Ok(());
        }
        let nowhere = if self.holders(&input.swarm.host_paths).is_empty() {
            "no node"
        } else {
            "no node that its constraints allow"
        };
        let node = required_node.map_or("a node", |node| input.swarm.hostname(node));
        Err(Refusal::new(
            format!(
                "{} reads {}, which is on this machine but on {nowhere}",
                self.spec.name,
                self.key()
            ),
            format!("write it as a relative path, so that it is sent; or copy it to {node}, or create it there empty"),
        ))
    }

    /// Fails if the `holders` have data at the path, which the service might start without.
    fn refuse_unless_empty(
        &self,
        input: Input<'_>,
        holders: &[&NodeHostPaths],
        required_node: Option<&str>,
    ) -> Result<(), Refusal> {
        let has_data = holders.iter().any(|node| self.has_data_on(node)) && may_hold_data(&self.path, input.disk);
        if !has_data {
            return Ok(());
        }
        let hosts: Vec<&str> = holders.iter().map(|node| node.hostname.as_str()).collect();
        let mut problem = format!(
            "{} mounts {}, which has data on {}",
            self.spec.name,
            self.key(),
            hosts.join(" and on ")
        );
        let required_host = required_node.map(|node| input.swarm.hostname(node));
        if let Some(home) = required_host {
            problem += &format!(", but its other data is on {home}");
        }
        let fix = format!(
            "choose the node with a constraint such as node.hostname=={} under deploy.placement.constraints, and copy the \
             data there if you need it; if any node's path will do, set the label shoal.home=false under deploy.labels",
            required_host.unwrap_or(hosts[0])
        );
        Err(Refusal::new(problem, fix))
    }
}
