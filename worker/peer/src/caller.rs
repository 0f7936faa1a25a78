//! Decides which rights the node at the other end of a stream has now, which may differ from what its certificate says.
//!
//! A certificate stays valid after its holder is demoted or removed, so a handler never sees the role in it. A caller
//! gets rights in two ways: it passes [`Caller::require_manager`], or the leader has named its ID for the request, in an
//! image grant or as the target of a move. The leader withdraws both when it removes a node.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use shoal_proto::model::{NodeId, Role};

use crate::limits::MANAGER_CHECK_LIFETIME;
use crate::{CertificateHolder, Peers};

/// The swarm's current managers, as far as this node knows them.
#[derive(Debug, Clone)]
pub enum Managers {
    /// On a manager: the members of the Raft group.
    Nodes(Vec<NodeId>),
    /// On a worker: the host:port of each manager. A worker does not know the managers' IDs, so it connects to these
    /// addresses to see whether the caller answers at one of them.
    Addresses(Vec<String>),
}

/// The node that opened a stream.
#[derive(Debug)]
pub struct Caller {
    pub(crate) holder: CertificateHolder,
    pub(crate) source: IpAddr,
    pub(crate) peers: Peers,
}

impl Caller {
    /// Returns the caller's ID. By itself it gives no rights, because the node may have been removed.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.holder.node
    }

    /// Checks that the caller has a manager's certificate and is still a manager.
    ///
    /// # Errors
    /// Returns the refusal to send, also if this node knows no managers.
    pub async fn require_manager(&self) -> Result<(), &'static str> {
        if self.holder.role != Role::Manager {
            return Err("only managers may use this service");
        }
        let is_manager = match self.peers.managers() {
            Some(Managers::Nodes(nodes)) => nodes.contains(&self.node()),
            Some(Managers::Addresses(addresses)) => self.is_at_one_of(&addresses).await,
            None => false,
        };
        if is_manager {
            return Ok(());
        }
        tracing::warn!(node = %self.node(), "refused a request from a node that is not a current manager");
        Err(
            "it could not reach this manager at the advertised address of any current manager; check that this is \
             still a manager, and that the node can connect to its TCP port 2377",
        )
    }

    /// Returns whether the caller listens at one of the managers' addresses. A positive result is cached.
    async fn is_at_one_of(&self, addresses: &[String]) -> bool {
        let was_found_before = self
            .peers
            .state()
            .found
            .in_list(addresses, Instant::now())
            .contains(&self.node());
        if was_found_before {
            return true;
        }
        // Try the addresses with the caller's source IP first. Connecting to another manager fails the handshake, which
        // that manager logs. The other addresses matter only if the caller has several or is behind NAT.
        let (likely, others) = split_by_ip(addresses, self.source);
        let is_listed = self.answers_at_any(&likely).await || self.answers_at_any(&others).await;
        if is_listed {
            self.peers
                .state()
                .found
                .in_list(addresses, Instant::now())
                .insert(self.node());
        }
        is_listed
    }

    async fn answers_at_any(&self, addresses: &[&str]) -> bool {
        let checks = FuturesUnordered::new();
        for address in addresses {
            checks.push(self.peers.is_at(self.node(), address));
        }
        checks.any(std::future::ready).await
    }
}

/// Returns the addresses (host:port) that have this IP address, and the others.
fn split_by_ip(addresses: &[String], ip: IpAddr) -> (Vec<&str>, Vec<&str>) {
    let has_ip = |address: &&str| {
        address
            .parse()
            .is_ok_and(|address: SocketAddr| address.ip() == ip.to_canonical())
    };
    addresses.iter().map(String::as_str).partition(has_ip)
}

/// A cache of the nodes that have answered at a manager's address. It is valid for one list of addresses, until it
/// expires.
#[derive(Default)]
pub(crate) struct FoundManagers {
    list: Vec<String>,
    expires: Option<Instant>,
    nodes: BTreeSet<NodeId>,
}

impl FoundManagers {
    /// Returns the nodes, after forgetting them if they were found for another list or too long ago.
    fn in_list(&mut self, list: &[String], now: Instant) -> &mut BTreeSet<NodeId> {
        if self.list != list || self.expires.is_none_or(|expires| expires <= now) {
            *self = Self {
                list: list.to_vec(),
                expires: Some(now + MANAGER_CHECK_LIFETIME),
                nodes: BTreeSet::new(),
            };
        }
        &mut self.nodes
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    #[test]
    fn the_source_address_of_the_caller_is_tried_first() {
        let list = ["10.0.0.1:2377", "10.0.0.11:2377", "manager:2377"].map(str::to_owned);
        for source in ["10.0.0.1", "::ffff:10.0.0.1"] {
            let expected = (vec!["10.0.0.1:2377"], vec!["10.0.0.11:2377", "manager:2377"]);
            assert_eq!(split_by_ip(&list, source.parse().unwrap()), expected);
        }
    }

    #[test]
    fn a_manager_is_checked_again_after_a_demotion_and_after_a_while() {
        let node = NodeId::from_random(1);
        let now = Instant::now();
        let list = ["10.0.0.1:2377".to_owned(), "10.0.0.2:2377".to_owned()];
        let mut found = FoundManagers::default();
        found.in_list(&list, now).insert(node);
        assert!(found.in_list(&list, now + MANAGER_CHECK_LIFETIME / 2).contains(&node));
        assert!(found.in_list(&list, now + MANAGER_CHECK_LIFETIME).is_empty());

        found.in_list(&list, now).insert(node);
        assert!(found.in_list(&list[..1], now).is_empty());
        assert!(found.in_list(&list, now).is_empty());
    }
}
