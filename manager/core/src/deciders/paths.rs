//! What is wrong with the ways between hosts, said of the node that finds it: blocked tunnels, paths too
//! narrow for IPv6, checksums that arrive wrong, published ports that are others'.
//!
//! Workers tell what their probes find; it is believed once it has lasted as long as a host that has died needs to be
//! found down. Leaves who gets no new connections to `suspicion`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::model::{Node, NodeId, NodeState, PathFaults, Timestamp};

use super::liveness;
use crate::limits::{PATH_FAULT_NAMES, PATH_FAULT_SETTLED_MAX, PATH_MTU_IPV6};
use crate::store::Tables;

/// What each worker found, and since when.
#[derive(Debug, Default)]
pub struct Complaints {
    of: BTreeMap<NodeId, Complaint>,
}

#[derive(Debug, Default)]
struct Complaint {
    silent: BTreeMap<NodeId, Timestamp>,
    faults: PathFaults,
}

impl Complaints {
    /// Takes over all that a worker finds.
    pub fn set(&mut self, by: NodeId, faults: PathFaults, now: Timestamp) {
        let known = self.of.remove(&by).unwrap_or_default();
        if faults == PathFaults::default() {
            return;
        }
        let since = |host: &NodeId| known.silent.get(host).copied().unwrap_or(now);
        let silent = faults.silent.iter().map(|host| (*host, since(host))).collect();
        self.of.insert(by, Complaint { silent, faults });
    }

    /// Forgets what a worker found.
    pub fn remove(&mut self, by: NodeId) {
        self.of.remove(&by);
    }

    /// Which hosts each worker can't reach.
    pub fn silent(&self) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        self.of.iter().map(|(by, complaint)| (*by, complaint.silent.keys().copied().collect())).collect()
    }

    /// What is to be said of nodes that are ready.
    #[must_use]
    pub fn remarks(&self, tables: &Tables, now: Timestamp) -> BTreeMap<NodeId, String> {
        let grace = liveness::grace(tables.cluster().map(AsRef::as_ref));
        let settled = (grace + Duration::from_secs(1)).min(PATH_FAULT_SETTLED_MAX);
        let port = tables.cluster().map_or(0, |cluster| cluster.data_path_port);
        let remark = |(by, complaint): (&NodeId, &Complaint)| (*by, complaint.message(tables, (now, settled), port));
        self.of.iter().map(remark).filter(|(_, text)| !text.is_empty()).collect()
    }
}

impl Complaint {
    fn message(&self, tables: &Tables, (now, settled): (Timestamp, Duration), port: u16) -> String {
        let is_ready = |host: &NodeId| {
            tables.node(*host).map(AsRef::as_ref).filter(|node: &&Node| node.status.state == NodeState::Ready)
        };
        let lasting = self.silent.iter().filter(|(_, since)| now.since(**since) >= settled);
        let blocked = names(lasting.filter_map(|(host, _)| is_ready(host)));
        let narrow = names(self.faults.narrow.iter().filter_map(is_ready));
        let garbled = names(self.faults.garbled.iter().filter_map(is_ready));
        let unsealed = names(self.faults.unsealed.iter().filter_map(is_ready));
        let mut parts = Vec::new();
        if let Some(hosts) = blocked {
            parts.push(format!(
                "no overlay packet is answered by {hosts}, though the managers hear of it: let UDP port {port} pass between the hosts"
            ));
        }
        if let Some(hosts) = names(self.faults.detoured.difference(&self.faults.silent).filter_map(is_ready)) {
            let spare = port.saturating_sub(3);
            parts.push(format!(
                "overlay packets to {hosts} take UDP port {spare}, which is slower, because {port} is blocked: let it pass between the hosts"
            ));
        }
        if let Some(hosts) = unsealed {
            let port = port.saturating_add(1);
            parts.push(format!(
                "no packet of encrypted networks is answered by {hosts}: let UDP port {port} pass between the hosts"
            ));
        }
        if self.faults.filtered {
            let port = port.saturating_sub(1);
            parts.push(format!(
                "this host's firewall drops packets of encrypted networks once they are decrypted: let UDP port {port} in, over IPv6"
            ));
        }
        if let Some(hosts) = narrow {
            parts.push(format!(
                "packets to {hosts} may not be as long as IPv6 needs within overlay networks: raise the MTU between the hosts to {PATH_MTU_IPV6} bytes or more"
            ));
        }
        if let Some(hosts) = garbled {
            parts.push(format!(
                "overlay packets to {hosts} bear wrong checksums, which this host's network card writes: have the kernel write them (ethtool -K DEVICE tx off)"
            ));
        } else if self.faults.sums_itself {
            parts.push(
                "overlay packets bore wrong checksums, so the kernel writes them in place of the network card, which is slower: restart shoald to try the card again".to_owned()
            );
        }
        if let Some(hosts) = names(self.faults.stalled.iter().filter_map(is_ready)) {
            parts.push(format!(
                "TCP on overlay networks stalls on its way to {hosts}, while UDP passes: have the kernel cut and sum its packets (ethtool -K DEVICE tx off), and look for a filter between the hosts"
            ));
        }
        if !self.faults.taken.is_empty() {
            let ports = self.faults.taken.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            parts.push(format!(
                "this host leads nobody to services by ports that others have here: {ports}: free them, or publish other ports"
            ));
        }
        parts.join("; ")
    }
}

/// The hosts' names, the first few of them.
fn names<'a>(hosts: impl Iterator<Item = &'a Node>) -> Option<String> {
    let all: Vec<&str> = hosts.map(|node| node.description.hostname.as_str()).collect();
    let more = all.len().saturating_sub(PATH_FAULT_NAMES);
    let listed = all.get(..all.len().min(PATH_FAULT_NAMES))?.join(", ");
    match (all.is_empty(), more) {
        (true, _) => None,
        (false, 0) => Some(listed),
        (false, more) => Some(format!("{listed} and {more} more")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::new_node;
    use crate::store::Draft;
    use shoal_proto::model::{Availability, Id, Role};

    fn node(n: u128) -> NodeId {
        NodeId::from_random(n)
    }

    fn faults(silent: &[u128], narrow: &[u128]) -> PathFaults {
        let hosts = |numbers: &[u128]| numbers.iter().map(|n| node(*n)).collect();
        PathFaults { silent: hosts(silent), narrow: hosts(narrow), ..PathFaults::default() }
    }

    /// Nodes named `h0` on; the last is down.
    fn tables(count: u128) -> Tables {
        let mut draft = Draft::new(Tables::default(), 1, Timestamp(1));
        for n in 0..count {
            let mut made = new_node(node(n), Role::Worker, Availability::Active, Timestamp(1));
            made.description.hostname = format!("h{n}");
            made.status.state = if n + 1 == count { NodeState::Down } else { NodeState::Ready };
            draft.put_node(made);
        }
        draft.tables().clone()
    }

    fn remarks(tables: &Tables, complaints: &Complaints, seconds: u64) -> Vec<(NodeId, String)> {
        complaints.remarks(tables, Timestamp(1) + Duration::from_secs(seconds)).into_iter().collect()
    }

    #[test]
    fn what_lasts_is_said_of_hosts_that_live() {
        let tables = tables(4);
        let mut complaints = Complaints::default();
        complaints.set(node(0), faults(&[1, 3], &[]), Timestamp(1));
        assert_eq!(remarks(&tables, &complaints, 1), []);
        // Said again, it has lasted from the first time on.
        complaints.set(node(0), faults(&[1, 3], &[2]), Timestamp(1) + Duration::from_secs(5));
        let [(of, message)] = &remarks(&tables, &complaints, 60)[..] else { panic!("one node is told") };
        assert_eq!(*of, node(0));
        assert!(message.starts_with("no overlay packet is answered by h1, though"), "{message}");
        assert!(message.contains("; packets to h2 may not be as long"), "{message}");
        complaints.set(node(0), PathFaults { garbled: [node(1)].into(), ..PathFaults::default() }, Timestamp(1));
        let [(_, message)] = &remarks(&tables, &complaints, 1)[..] else { panic!("one node is told") };
        assert!(message.starts_with("overlay packets to h1 bear wrong checksums"), "{message}");
        complaints.set(node(0), PathFaults { unsealed: [node(2)].into(), ..PathFaults::default() }, Timestamp(1));
        let [(_, message)] = &remarks(&tables, &complaints, 1)[..] else { panic!("one node is told") };
        assert!(message.starts_with("no packet of encrypted networks is answered by h2: let UDP port"), "{message}");
        let taken = ["80/tcp (process 7, nginx)".to_owned()].into();
        complaints.set(node(0), PathFaults { taken, ..PathFaults::default() }, Timestamp(1));
        let [(_, message)] = &remarks(&tables, &complaints, 1)[..] else { panic!("one node is told") };
        assert!(message.contains("ports that others have here: 80/tcp (process 7, nginx): free them"), "{message}");
        complaints.remove(node(0));
        assert_eq!(remarks(&tables, &complaints, 60), []);
    }

    #[test]
    fn many_hosts_are_counted() {
        let tables = tables(9);
        let mut complaints = Complaints::default();
        complaints.set(node(0), faults(&[], &[1, 2, 3, 4, 5, 6, 7]), Timestamp(1));
        let told = remarks(&tables, &complaints, 1);
        assert!(told[0].1.starts_with("packets to h1, h2, h3 and 4 more may not"), "{told:?}");
    }
}
