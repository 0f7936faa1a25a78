//! Applies this run's options to the links that an earlier run created, possibly with other settings or an older version.
//!
//! Setting a link option again does not interrupt traffic.

use std::collections::BTreeSet;

use super::Actor;
use crate::network::NetworkError;
use crate::network::plan::{NetworkPlan, PlacedNetwork, Step};

impl Actor {
    /// `present` names the links that exist. Missing links get their options when they are created.
    pub(super) fn update_adopted_links(&mut self, present: &BTreeSet<String>) -> Result<(), NetworkError> {
        let mut steps: Vec<Step> = self.networks.values().filter_map(PlacedNetwork::tunnel_port).collect();
        steps.retain(|step| matches!(step, Step::Join { name, .. } if present.contains(name)));
        self.executor.perform(&NetworkPlan::on_host(steps))
    }
}
