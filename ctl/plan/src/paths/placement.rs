//! Tells whether the services that mount a path can run on one node. The managers make the final choice.
//!
//! A service's *home* is the node that has its data. A *copy* is a volume that replaces bind mounts of the project's
//! files.

use std::collections::BTreeSet;

use shoal_api::types::ServiceSpec;

use crate::copies::CopyVolume;
use crate::facts::SwarmFacts;
use crate::homes::can_run_on_client_node;
use crate::spec::{is_spread, mounts, node_constraints, refuses_home};

/// The services that must see one directory.
pub(super) struct Placement<'a> {
    swarm: &'a SwarmFacts,
    specs: Vec<&'a ServiceSpec>,
}

impl<'a> Placement<'a> {
    pub(super) fn new(swarm: &'a SwarmFacts, specs: Vec<&'a ServiceSpec>) -> Self {
        Self { swarm, specs }
    }

    /// Returns whether all tasks of these services can see the client's files.
    pub(super) fn fits_client_node(&self) -> bool {
        self.swarm.client_node.is_some() && self.specs.iter().all(|spec| can_run_on_client_node(spec, self.swarm))
    }

    /// Returns whether all tasks of these services may run on the node. Their constraints are not evaluated.
    pub(super) fn fits_node(&self, node: &str) -> bool {
        let needs_several_nodes = self.specs.iter().any(|spec| is_spread(spec) || refuses_home(spec));
        !needs_several_nodes && self.homes().iter().all(|home| *home == node)
    }

    /// Returns whether these services can use one volume that gets the checkout's edits.
    pub(super) fn can_share_copy(&self) -> bool {
        let mut constraints = self.constraints();
        constraints.retain(|list| !list.is_empty());
        let needs_several_nodes = self.specs.iter().any(|spec| is_spread(spec) || refuses_home(spec));
        // The constraints are not evaluated here, so two different lists are assumed to need different nodes.
        let can_meet = !needs_several_nodes && self.homes().len() <= 1 && constraints.len() <= 1;
        let fit_one_node = can_meet || self.swarm.nodes.len() == 1;
        let nodes_can_edit_copies = self.swarm.is_current();
        nodes_can_edit_copies && fit_one_node
    }

    /// Returns whether these services can also run where a volume is, and with the services that use it: the deployed
    /// ones, and the `members` that this release adds.
    pub(super) fn can_join(mut self, volume: &CopyVolume, members: Vec<&'a ServiceSpec>) -> bool {
        let deployed = self.swarm.services.iter().map(|service| &service.spec);
        self.specs
            .extend(deployed.filter(|spec| mounts(spec).any(|mount| mount.source == volume.name)));
        self.specs.extend(members);
        let mut nodes = self.homes();
        nodes.extend(volume.nodes(self.swarm));
        // Only the managers can evaluate a constraint. So once a node is fixed, all services must have the same
        // constraints: one that only some of them have might rule that node out.
        let is_node_acceptable = nodes.is_empty() || self.constraints().len() <= 1 || self.swarm.nodes.len() == 1;
        self.can_share_copy() && nodes.len() <= 1 && is_node_acceptable
    }

    /// Returns the nodes on which these services already have their state.
    fn homes(&self) -> BTreeSet<&'a str> {
        self.specs
            .iter()
            .filter_map(|spec| self.swarm.home_of(&spec.name))
            .collect()
    }

    /// Returns the distinct lists of placement constraints that these services have.
    fn constraints(&self) -> BTreeSet<Vec<&'a String>> {
        self.specs.iter().map(|spec| node_constraints(spec)).collect()
    }
}
