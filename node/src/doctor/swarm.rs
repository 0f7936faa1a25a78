//! The checks of `shoal doctor` that concern the other nodes.

use futures_util::future::join_all;
use shoal_api::types::{DoctorCheck, Filters, Node, NodeState};
use shoal_api::{BackendParts as _, SwarmBackend as _};
use tokio::net::TcpStream;

use super::{error, ok, warning};
use crate::backend::Daemon;
use crate::limits::DOCTOR_CONNECT_TIMEOUT;
use crate::swarm::Membership;

/// Checks that this node reaches every manager. A manager also reports the nodes that are down or have found a fault.
pub(crate) async fn swarm_checks(backend: &Daemon) -> Vec<DoctorCheck> {
    let view = backend.swarm.view();
    match view.membership {
        Membership::Active => {}
        Membership::Inactive => return vec![ok("swarm", "this node is not in a swarm")],
        Membership::Pending => return vec![warning("swarm", "the daemon is starting", "retry shortly")],
        Membership::Locked => return vec![error("swarm", "this manager is locked", "run 'shoal swarm unlock'")],
        Membership::Error => return vec![error("swarm", view.error.clone(), "read the daemon's log")],
    }
    let mut checks = join_all(view.managers.iter().map(|address| manager(address))).await;
    if view.manager.is_some() {
        match backend.list_nodes(Filters::default()).await {
            Ok(nodes) => {
                let problems: Vec<DoctorCheck> = nodes.iter().filter_map(node_problem).collect();
                if problems.is_empty() {
                    checks.push(ok("nodes", format!("{} ready", nodes.len())));
                }
                checks.extend(problems);
                for slot in backend.protection().protections(None).await.unwrap_or_default() {
                    let name = format!("data of {}", slot.subject);
                    checks.extend(
                        slot.problems.iter().map(|problem| warning(&name, problem, "see 'shoal backup status'")),
                    );
                }
                for user in backend.users().list_users().await.unwrap_or_default() {
                    if let Some([problem, fix]) = user.oidc.and_then(|trust| trust.warning(&user.name)) {
                        checks.push(warning(&format!("user {}", user.name), problem, fix));
                    }
                }
            }
            Err(failure) => {
                let fix = "bring back a majority of the managers, or run 'shoal swarm recover'";
                checks.push(error("nodes", failure.to_string(), fix));
            }
        }
    }
    checks
}

async fn manager(address: &str) -> DoctorCheck {
    let name = format!("manager {address}");
    let fix = "check that shoald runs there, and that firewalls allow this TCP port";
    match tokio::time::timeout(DOCTOR_CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => ok(&name, "reachable"),
        Ok(Err(failure)) => error(&name, format!("cannot connect: {failure}"), fix),
        Err(_) => error(&name, "cannot connect: timed out", fix),
    }
}

fn node_problem(node: &Node) -> Option<DoctorCheck> {
    let hostname = &node.description.hostname;
    let name = format!("node {hostname}");
    if node.status.state != NodeState::Ready {
        let fix = format!(
            "run 'shoal doctor' on {hostname}; if that host is gone, run 'shoal node rm {hostname}', which abandons the \
             data in its local volumes"
        );
        return Some(warning(&name, format!("not ready: {}", node.status.message), fix));
    }
    let fix = format!("see 'shoal node inspect --pretty {hostname}'");
    (!node.status.message.is_empty()).then(|| warning(&name, node.status.message.clone(), fix))
}
