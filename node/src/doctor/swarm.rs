//! The checks of `shoal doctor` that concern the other nodes.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use shoal_api::types::{BackupStatus, DoctorCheck, Filters, Node, NodeState, NodeStatus};
use shoal_api::{BackupBackend, RouteBackend, SwarmBackend, UserBackend};
use shoal_proto::model::ErrorCode;
use shoal_spawn::spawn_blocking;
use tokio::net::TcpStream;

use super::{FREE_SPACE, error, ok, warning};
use crate::limits::{DOCTOR_CONNECT_SLOW, DOCTOR_CONNECT_TIMEOUT, DOCTOR_CONNECTIONS};
use crate::swarm::{Membership, SwarmHandle};

/// The parts of the backend that the checks read.
pub(crate) struct SwarmDoctor {
    pub(crate) swarm: SwarmHandle,
    pub(crate) nodes: Arc<dyn SwarmBackend>,
    pub(crate) backups: Arc<dyn BackupBackend>,
    pub(crate) routes: Arc<dyn RouteBackend>,
    pub(crate) users: Arc<dyn UserBackend>,
}

impl SwarmDoctor {
    /// Checks that this node reaches every manager, and that no other machine has its address. A manager also reports
    /// the nodes that are down, have a full disk or have found a fault.
    pub(crate) async fn checks(&self) -> Vec<DoctorCheck> {
        let view = self.swarm.view();
        match view.membership {
            Membership::Active => {}
            Membership::Inactive => return vec![ok("swarm", "this node is not in a swarm")],
            Membership::Pending => return vec![warning("swarm", "the daemon is starting", "retry shortly")],
            Membership::Locked => return vec![error("swarm", "this manager is locked", "run 'shoal swarm unlock'")],
            Membership::Error => return vec![error("swarm", view.error.clone(), "read the daemon's log")],
        }
        let managers = join_all(view.managers.iter().map(|address| manager(address)));
        let (duplicate, mut checks) = tokio::join!(duplicate_address(&view.address), managers);
        checks.extend(duplicate);
        if view.manager.is_some() {
            checks.extend(self.manager_checks().await);
        }
        checks
    }

    /// Checks what only a manager knows: the nodes, the routes, the backups and the users.
    async fn manager_checks(&self) -> Vec<DoctorCheck> {
        let nodes = match self.nodes.list_nodes(Filters::default()).await {
            Ok(nodes) => nodes,
            Err(failure) => {
                let fix = if failure.code == Some(ErrorCode::NoLeader) {
                    "first run 'shoal node ls' on another manager: if that works, only this one is cut off, so repair \
                     its links; otherwise bring back a majority of the managers, and only if they are lost for good, \
                     run 'shoal swarm recover'"
                } else {
                    "check the links between the managers, and run this command again"
                };
                return vec![error("nodes", failure.to_string(), fix)];
            }
        };
        let slots = self.backups.backup_statuses(None).await.unwrap_or_default();
        let mut checks: Vec<DoctorCheck> = nodes.iter().flat_map(|node| node_problems(node, &slots)).collect();
        if checks.is_empty() {
            checks.push(ok("nodes", format!("{} ready", nodes.len())));
        }
        checks.extend(self.route_problems().await);
        for slot in slots {
            let name = format!("data of {}", slot.subject);
            for problem in &slot.problems {
                checks.push(warning(&name, problem, "see 'shoal backup status'"));
            }
        }
        for user in self.users.list_users().await.unwrap_or_default() {
            if let Some([problem, fix]) = user.oidc.and_then(|trust| trust.warning(&user.name)) {
                checks.push(warning(&format!("user {}", user.name), problem, fix));
            }
        }
        checks
    }

    async fn route_problems(&self) -> Vec<DoctorCheck> {
        // An empty host and path select all routes. The nodes are asked for their traffic, which shows failing routes.
        let asks_nodes = true;
        let list = self.routes.routes("", "", asks_nodes).await.unwrap_or_default();
        let mut checks = Vec::new();
        // Routes of the same host share a certificate, which is reported once.
        let mut reported_hosts = BTreeSet::new();
        for route in list.routes {
            let fix = format!("run 'shoal explain {}'", route.url);
            if !route.problem.is_empty() {
                checks.push(warning(&format!("route {}", route.url), route.problem, &fix));
            }
            if let Some(certificate) = route.certificate
                && !certificate.problem.is_empty()
                && reported_hosts.insert(route.host.clone())
            {
                let message = format!("{}: {}", certificate.state, certificate.problem);
                checks.push(warning(&format!("certificate of {}", route.host), message, fix));
            }
        }
        checks
    }
}

/// Reports another machine that answers for the node's address. The other nodes then reach either one at random.
async fn duplicate_address(address: &str) -> Option<DoctorCheck> {
    let address: IpAddr = address.parse().ok()?;
    let name = format!("address {address}");
    match spawn_blocking(move || shoal_network::find_duplicate(address))
        .await
        .ok()?
    {
        Ok(None) => None,
        Ok(Some(mac)) => Some(warning(
            &name,
            format!("another machine has it too, with the MAC address {mac}"),
            "give that machine another address, or turn it off",
        )),
        Err(failure) => Some(warning(
            &name,
            format!("cannot check whether another machine has it: {failure}"),
            "check it with 'arping -D'",
        )),
    }
}

/// Opens several connections at once. Packet loss delays only some of them, whereas high latency delays all.
async fn manager(address: &str) -> DoctorCheck {
    let attempts = join_all([address; DOCTOR_CONNECTIONS].map(time_connection)).await;
    judge_link(&format!("manager {address}"), &attempts)
}

async fn time_connection(address: &str) -> io::Result<Duration> {
    let began = Instant::now();
    tokio::time::timeout(DOCTOR_CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    Ok(began.elapsed())
}

fn judge_link(name: &str, attempts: &[io::Result<Duration>]) -> DoctorCheck {
    let times: Vec<Duration> = attempts.iter().flatten().copied().collect();
    let Some(fastest) = times.iter().min() else {
        let fix = "check that shoald runs there, and that firewalls allow this TCP port";
        return match attempts.first() {
            Some(Err(failure)) if failure.kind() == io::ErrorKind::NetworkUnreachable => error(
                name,
                format!("cannot connect: {failure}"),
                "this host has no route to it: check its own address, netmask and routes with 'ip address' and 'ip route'",
            ),
            Some(Err(failure)) if failure.kind() != io::ErrorKind::TimedOut => {
                error(name, format!("cannot connect: {failure}"), fix)
            }
            Some(_) | None => error(
                name,
                "cannot connect: timed out",
                format!("{fix}, and that the link is not saturated"),
            ),
        };
    };
    let prompt = times.iter().filter(|time| **time < DOCTOR_CONNECT_SLOW).count();
    if prompt == 0 {
        warning(
            name,
            format!("slow: connecting took {} ms", fastest.as_millis()),
            "check whether the link is saturated, throttled or losing packets; 'shoal service stats' shows the traffic",
        )
    } else if prompt < attempts.len() {
        warning(
            name,
            format!(
                "the link loses packets: {} of {} connections were delayed or failed",
                attempts.len() - prompt,
                attempts.len()
            ),
            "check the cable, the switch and the interface of both hosts; 'ip -s link' shows errors",
        )
    } else {
        ok(name, "reachable")
    }
}

fn node_problems(node: &Node, slots: &[BackupStatus]) -> Vec<DoctorCheck> {
    let hostname = &node.description.hostname;
    let name = format!("node {hostname}");
    if node.status.state != NodeState::Ready {
        let fix = format!(
            "run 'shoal doctor' on {hostname}; if that host is gone, {}run 'shoal node retire {hostname}'; to abandon the \
             data in its local volumes instead, run 'shoal node rm {hostname}'",
            recovery(hostname, slots)
        );
        return vec![warning(&name, format!("not ready: {}", node.status.message), fix)];
    }
    let mut problems = Vec::new();
    let is_disk_full = node
        .status
        .short_of
        .iter()
        .any(|resource| resource == NodeStatus::DISK_SPACE);
    if is_disk_full {
        problems.push(error(&name, "a disk is full, or nearly so", FREE_SPACE));
    }
    if !node.status.message.is_empty() {
        problems.push(warning(
            &name,
            &node.status.message,
            format!("see 'shoal node inspect --pretty {hostname}'"),
        ));
    }
    problems
}

/// Names the commands that bring back a node's data from its copies, as the start of a sentence. Empty without copies.
fn recovery(hostname: &str, slots: &[BackupStatus]) -> String {
    let mut commands = Vec::new();
    for slot in slots
        .iter()
        .filter(|slot| slot.node == hostname && !slot.service.is_empty())
    {
        let subject = &slot.subject;
        if slot.standby.is_some() {
            let fallback = if slot.backup.is_some() {
                format!("; if that is gone too, 'shoal backup restore {subject}'")
            } else {
                String::new()
            };
            commands.push(format!(
                "'shoal service failover {subject}' (standby copy on {}{fallback})",
                slot.standby_node
            ));
        } else if slot.backup.is_some() {
            commands.push(format!("'shoal backup restore {subject}'"));
        }
    }
    if commands.is_empty() {
        return String::new();
    }
    format!("first recover its data with {}, and only then ", commands.join(" and "))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use shoal_api::types::DoctorStatus;

    use super::*;

    fn node(status: &serde_json::Value) -> Node {
        from_value(json!({ "Description": { "Hostname": "a" }, "Status": status })).unwrap()
    }

    #[test]
    fn packet_loss_is_told_from_latency() {
        let message = |times: [Option<u64>; 3]| {
            let attempts = times.map(|millis| millis.map(Duration::from_millis).ok_or(io::ErrorKind::TimedOut.into()));
            judge_link("manager", &attempts).message
        };
        assert_eq!(message([Some(1), Some(2), Some(1)]), "reachable");
        assert!(message([Some(1), Some(1001), None]).contains("loses packets: 2 of 3"));
        assert!(message([Some(900), Some(800), None]).contains("took 800 ms"));
        assert_eq!(message([None; 3]), "cannot connect: timed out");
    }

    #[test]
    fn a_full_disk_is_an_error_but_slow_io_is_not() {
        let statuses = |resource: &str| {
            let problems = node_problems(&node(&json!({ "State": "ready", "ShortOf": [resource] })), &[]);
            problems.into_iter().map(|check| check.status).collect::<Vec<_>>()
        };
        assert_eq!(statuses("disk-space"), [DoctorStatus::Error]);
        assert_eq!(statuses("disk"), []);
    }

    #[test]
    fn the_copies_of_a_lost_nodes_data_are_named_before_its_removal() {
        let slots: Vec<BackupStatus> = from_value(json!([
            { "Subject": "db.1", "Service": "db", "Node": "a", "Standby": {}, "StandbyNode": "b", "Backup": {} },
            { "Subject": "files.1", "Service": "files", "Node": "a", "Backup": {} },
            { "Subject": "new.1", "Service": "new", "Node": "a" },
            { "Subject": "other.1", "Service": "other", "Node": "b", "Backup": {} },
            { "Subject": "swarm", "Node": "a", "Backup": {} },
        ]))
        .unwrap();
        assert_eq!(
            node_problems(&node(&json!({ "State": "down" })), &slots)[0].fix,
            "run 'shoal doctor' on a; if that host is gone, first recover its data with 'shoal service failover db.1' \
             (standby copy on b; if that is gone too, 'shoal backup restore db.1') and \
             'shoal backup restore files.1', and only then run 'shoal node retire a'; to abandon \
             the data in its local volumes instead, run 'shoal node rm a'"
        );
    }
}
