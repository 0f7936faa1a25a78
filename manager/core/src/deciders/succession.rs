//! The end of a rotation of the swarm's root: the new one takes over when every node shows a certificate of it.
//!
//! Until then all trust the old root, which vouches for the new one; so no connection depends on who has which.

use shoal_proto::model::{Node, NodeState};

use super::plan::{Plan, Step};
use crate::store::Tables;

/// Whether the new root takes over now.
#[must_use]
pub fn decide(tables: &Tables) -> Plan {
    let mut plan = Plan::default();
    let successor = tables.cluster().and_then(|cluster| cluster.root_ca.successor.as_ref());
    if let Some(successor) = successor
        && !tables.nodes().any(|node| holds_back(node, &successor.fingerprint))
    {
        plan.push(Step::Succeed { root: successor.fingerprint.clone() });
    }
    plan
}

/// Whether the root of this fingerprint waits for the node. It does not for one whose joining failed.
fn holds_back(node: &Node, fingerprint: &str) -> bool {
    let issuer = &node.description.certificate.issuer;
    issuer != fingerprint && !(issuer.is_empty() && node.status.state == NodeState::Down)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deciders::execute;
    use crate::leader::new_node;
    use crate::random::Random;
    use crate::store::Draft;
    use shoal_proto::model::{
        Availability, Cluster, ClusterId, ClusterSpec, Id, JoinTokens, Meta, NodeId, Role, RootCa, Sensitive,
        Successor, Timestamp,
    };

    fn tokens(text: &str) -> JoinTokens {
        JoinTokens { worker: Sensitive(format!("{text}-w")), manager: Sensitive(format!("{text}-m")) }
    }

    #[test]
    fn the_new_root_takes_over_when_the_last_node_has_its_certificate() {
        let mut draft = Draft::new(Tables::default(), 1, Timestamp(1));
        let successor = Successor {
            certificate_pem: "new".to_owned(),
            key_pem: Sensitive("key".to_owned()),
            cross_signed_pem: "new by old".to_owned(),
            join_tokens: tokens("new"),
            fingerprint: "f2".to_owned(),
        };
        draft.put_cluster(Cluster {
            id: ClusterId::from_random(1),
            meta: Meta::default(),
            spec: ClusterSpec::default(),
            root_ca: RootCa {
                certificate_pem: "old".to_owned(),
                successor: Some(Box::new(successor)),
                ..RootCa::default()
            },
            join_tokens: tokens("old"),
            unlock_key: None,
            default_address_pool: Vec::new(),
            subnet_size: 24,
            data_path_port: 4789,
            format_version: Default::default(),
        });
        for (number, issuer) in [(1, "f2"), (2, "f1")] {
            let mut node = new_node(NodeId::from_random(number), Role::Worker, Availability::Active, Timestamp(1));
            node.description.certificate.issuer = issuer.to_owned();
            draft.put_node(node);
        }
        let mut failed = new_node(NodeId::from_random(3), Role::Manager, Availability::Active, Timestamp(1));
        failed.status.state = NodeState::Down;
        draft.put_node(failed);
        assert!(decide(draft.tables()).is_empty());
        draft.change_node(NodeId::from_random(2), |node| node.description.certificate.issuer = "f2".to_owned());
        let plan = decide(draft.tables());
        assert_eq!(plan.to_string(), "succeed f2\n");
        let mut random = Random::new([1, 2, 3, 4]);
        plan.steps.into_iter().for_each(|step| execute(&mut draft, &mut random, step));
        let cluster = draft.tables().cluster().unwrap();
        assert_eq!((&*cluster.root_ca.certificate_pem, &*cluster.root_ca.cross_signed_pem), ("new", "new by old"));
        assert_eq!((&cluster.join_tokens, &cluster.root_ca.successor), (&tokens("new"), &None));
        assert!(decide(draft.tables()).is_empty());
    }
}
