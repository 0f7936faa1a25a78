//! Converts the swarm's nodes and its quorum to series. Only the leader serves them.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use shoal_proto::model::{Availability, Node, NodeState, Role};

use super::family::{Family, NO_LABELS};
use super::node_loss::NodeLoss;

const MANAGERS: Family = Family::new("shoal_swarm_managers", "Managers that vote in Raft.");
const REACHABLE: Family = Family::new(
    "shoal_swarm_managers_reachable",
    "Voting managers that the leader can reach.",
);
const TOLERANCE: Family = Family::new(
    "shoal_swarm_manager_failure_tolerance",
    "How many more managers can fail without losing quorum.",
);
const INFO: Family = Family::new("shoal_swarm_node_info", "A node, its role and its version.");
const STATE: Family = Family::new("shoal_swarm_node_state", "Whether a node is in this state.");
const AVAILABILITY: Family = Family::new("shoal_swarm_node_availability", "Whether a node has this availability.");
const PRESSURE: Family = Family::new("shoal_swarm_node_pressure", "Whether a node is short of this resource.");
const SURVIVABLE: Family = Family::new(
    "shoal_swarm_node_loss_survivable",
    "Whether the swarm keeps its tasks, data and quorum without a node.",
);

const STATES: [(&str, NodeState); 4] = [
    ("ready", NodeState::Ready),
    ("down", NodeState::Down),
    ("disconnected", NodeState::Disconnected),
    ("unknown", NodeState::Unknown),
];
const AVAILABILITIES: [(&str, Availability); 3] = [
    ("active", Availability::Active),
    ("pause", Availability::Pause),
    ("drain", Availability::Drain),
];

/// The series of all nodes.
#[derive(Debug)]
pub(super) struct SwarmNodeSeries {
    nodes: Vec<LabeledNode>,
    voters: usize,
    reachable: usize,
    node_loss: Arc<NodeLoss>,
}

/// A node with its ID as text, which the labels of its series borrow.
#[derive(Debug)]
struct LabeledNode {
    node: Arc<Node>,
    id: String,
}

impl LabeledNode {
    fn new(node: Arc<Node>) -> Self {
        let id = node.id.to_string();
        Self { node, id }
    }

    /// Returns the labels that identify the node. Hostnames need not be unique, so they include the ID.
    fn labels(&self) -> [(&str, &str); 2] {
        [
            ("node", self.node.description.hostname.as_str()),
            ("node_id", self.id.as_str()),
        ]
    }
}

impl SwarmNodeSeries {
    pub(super) fn new(
        nodes: impl Iterator<Item = Arc<Node>>,
        voters: usize,
        reachable: usize,
        node_loss: Arc<NodeLoss>,
    ) -> Self {
        Self {
            nodes: nodes.map(LabeledNode::new).collect(),
            voters,
            reachable,
            node_loss,
        }
    }

    /// Writes one series of 0 or 1 for each node and each value of `label`. `values` returns those values, each with
    /// whether it applies to the node.
    fn flags<const N: usize>(
        &self,
        out: &mut DescriptorEncoder<'_>,
        family: Family,
        label: &str,
        values: impl Fn(&Node) -> [(&'static str, bool); N],
    ) -> fmt::Result {
        let samples = self.nodes.iter().flat_map(|entry| {
            values(&entry.node).map(|(value, is_set)| {
                let labels = (entry.labels(), [(label, value)]);
                (labels, u64::from(is_set))
            })
        });
        family.gauge(out, samples)
    }
}

impl Collector for SwarmNodeSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut encoder;
        MANAGERS.gauge(out, [(NO_LABELS, self.voters)])?;
        REACHABLE.gauge(out, [(NO_LABELS, self.reachable)])?;
        let quorum = self.voters / 2 + 1;
        TOLERANCE.gauge(out, [(NO_LABELS, self.reachable.saturating_sub(quorum))])?;
        let infos = self.nodes.iter().map(|entry| {
            let node = &entry.node;
            let role = if node.role == Role::Manager {
                "manager"
            } else {
                "worker"
            };
            let details = [("role", role), ("version", node.description.engine_version.as_str())];
            let labels = (entry.labels(), details);
            (labels, 1)
        });
        INFO.gauge(out, infos)?;
        self.flags(out, STATE, "state", |node| {
            STATES.map(|(name, state)| (name, node.status.state == state))
        })?;
        self.flags(out, AVAILABILITY, "availability", |node| {
            AVAILABILITIES.map(|(name, availability)| (name, node.spec.availability == availability))
        })?;
        self.flags(out, PRESSURE, "resource", |node| {
            let pressure = node.status.pressure;
            [
                ("cpu", pressure.cpu),
                ("memory", pressure.memory),
                ("disk", pressure.disk),
                ("disk-space", pressure.disk_space),
            ]
        })?;
        let survivable = self.nodes.iter().filter_map(|entry| {
            let is_survivable = *self.node_loss.nodes.get(&entry.node.id)?;
            Some((entry.labels(), u64::from(is_survivable)))
        });
        SURVIVABLE.gauge(out, survivable)
    }
}

#[cfg(test)]
mod tests {
    use super::super::family::samples;
    use super::*;
    use crate::convert::testing::node;

    #[test]
    fn a_node_has_a_series_for_every_state() {
        let mut node = node();
        node.status.state = NodeState::Down;
        node.spec.availability = Availability::Drain;
        node.status.pressure.memory = true;
        node.description.engine_version = "1.2.3".to_owned();
        let labels = format!(r#"node="host1",node_id="{}""#, node.id);
        let node_loss = NodeLoss {
            nodes: [(node.id, true)].into(),
            ..NodeLoss::default()
        };
        let lines = samples(SwarmNodeSeries::new(
            [Arc::new(node)].into_iter(),
            5,
            4,
            Arc::new(node_loss),
        ));
        let expected = [
            "shoal_swarm_managers 5",
            "shoal_swarm_managers_reachable 4",
            "shoal_swarm_manager_failure_tolerance 1",
            r#"shoal_swarm_node_info{N,role="worker",version="1.2.3"} 1"#,
            r#"shoal_swarm_node_state{N,state="ready"} 0"#,
            r#"shoal_swarm_node_state{N,state="down"} 1"#,
            r#"shoal_swarm_node_state{N,state="disconnected"} 0"#,
            r#"shoal_swarm_node_state{N,state="unknown"} 0"#,
            r#"shoal_swarm_node_availability{N,availability="active"} 0"#,
            r#"shoal_swarm_node_availability{N,availability="pause"} 0"#,
            r#"shoal_swarm_node_availability{N,availability="drain"} 1"#,
            r#"shoal_swarm_node_pressure{N,resource="cpu"} 0"#,
            r#"shoal_swarm_node_pressure{N,resource="memory"} 1"#,
            r#"shoal_swarm_node_pressure{N,resource="disk"} 0"#,
            r#"shoal_swarm_node_pressure{N,resource="disk-space"} 0"#,
            "shoal_swarm_node_loss_survivable{N} 1",
        ];
        assert_eq!(lines, expected.map(|line| line.replace('N', &labels)));
    }
}
