//! Finds what a failing site waits for, from the nodes' reports of its tasks' activity. `wait_advice` describes it.
//!
//! A site may wait for a backend that waits for a database. That *chain* is followed only within the site's stack,
//! because the stack's viewers must not learn the state of other stacks' services.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_proto::model::{LoggedError, PeerWait, Service, ServiceId, Task, TaskActivity, TaskLoad, TaskState};

use super::check::Observations;
use super::dependencies::servers_and_backends;
use crate::limits::{OBSERVED_SERVICES_MAX, WAIT_CHAIN_MAX};
use crate::names::task_name;
use crate::predicates::is_live;
use crate::store::Tables;

/// One task of a chain.
#[derive(Clone, Copy)]
pub(super) struct Link<'a> {
    pub(super) service: &'a Service,
    pub(super) task: &'a Task,
    pub(super) activity: &'a TaskActivity,
}

/// Who has an address to which a task connects.
pub(super) enum Peer<'a> {
    Service(&'a Service),
    /// The address is on one of the task's networks, but no live task or service has it.
    Gone,
    /// The task's own node, as `host-gateway` names it.
    OwnNode,
    /// Anything else, such as another host or a standalone container.
    Outside,
}

impl Link<'_> {
    /// A paused task waits for nothing.
    pub(super) fn wait(&self) -> Option<PeerWait> {
        if self.activity.load == TaskLoad::Paused {
            return None;
        }
        self.activity.wait
    }

    /// Orders the tasks of one service by how well they explain a failure.
    fn rank(&self) -> (bool, bool, bool) {
        let load = self.activity.load;
        (load == TaskLoad::Paused, self.wait().is_some(), load == TaskLoad::Busy)
    }

    /// Returns the service of the same stack for which the task waits.
    fn server<'t>(&self, tables: &'t Tables) -> Option<&'t Service> {
        let address = match self.wait()? {
            PeerWait::Connection(address) | PeerWait::Answer(address) => address,
            PeerWait::NameLookup => return None,
        };
        match peer_at(tables, self.task, address.ip()) {
            Peer::Service(server) if server.spec.stack() == self.service.spec.stack() => Some(server),
            Peer::Service(_) | Peer::Gone | Peer::OwnNode | Peer::Outside => None,
        }
    }
}

/// Returns a task of the site, and then a task of each service for which the previous one waits. The chain begins with
/// the task that a probe has asked, if there is one, and ends before a service that has no report yet.
pub(super) fn chain<'a>(
    tables: &'a Tables,
    observed: &'a Observations,
    site: &'a Service,
    probed_task: Option<&str>,
) -> Vec<Link<'a>> {
    let mut candidates = reported_tasks(tables, observed, site);
    candidates.retain(|link| probed_task.is_none_or(|name| task_name(link.task) == name));
    let mut links: Vec<Link<'_>> = Vec::new();
    while let Some(link) = candidates.into_iter().max_by_key(Link::rank) {
        links.push(link);
        let Some(server) = link.server(tables) else { break };
        if links.len() == WAIT_CHAIN_MAX || links.iter().any(|earlier| earlier.service.id == server.id) {
            break;
        }
        candidates = reported_tasks(tables, observed, server);
    }
    links
}

/// Returns the services whose activity the nodes should report: the failing sites, their likely servers, and
/// those for which they wait.
pub(super) fn services_to_observe(
    tables: &Tables,
    observed: &Observations,
    sites: BTreeSet<&str>,
) -> BTreeSet<ServiceId> {
    let sites = sites.into_iter().filter_map(|name| tables.service_named(name));
    let mut next: Vec<&Service> = sites.map(AsRef::as_ref).collect();
    let mut services = BTreeSet::new();
    for depth in 0..WAIT_CHAIN_MAX {
        for service in std::mem::take(&mut next) {
            if services.len() < OBSERVED_SERVICES_MAX && services.insert(service.id) {
                let links = reported_tasks(tables, observed, service);
                next.extend(links.iter().filter_map(|link| link.server(tables)));
                // A web server may only pass on the error of a program that cannot connect to its database.
                let lacks_connection =
                    |link: &Link<'_>| link.activity.logged_error == Some(LoggedError::ConnectionLimit);
                if depth == 0 || links.iter().any(lacks_connection) {
                    next.extend(servers_and_backends(tables, service));
                }
            }
        }
    }
    services
}

/// Returns the service's running tasks whose activity is known.
pub(super) fn reported_tasks<'a>(
    tables: &'a Tables,
    observed: &'a Observations,
    service: &'a Service,
) -> Vec<Link<'a>> {
    let running = tables
        .service_tasks(service.id)
        .filter(|task| is_live(task) && task.status.state == TaskState::Running);
    let links = running.filter_map(|task| {
        let report = observed.reports.get(&task.node?)?;
        let activity = report.task_activity.iter().find(|activity| activity.task == task.id)?;
        Some(Link {
            service,
            task,
            activity,
        })
    });
    links.collect()
}

/// Returns whether the task logs an error, while the service's tasks on other nodes show no fault.
pub(super) fn fails_alone(tables: &Tables, observed: &Observations, link: &Link<'_>) -> bool {
    let links = reported_tasks(tables, observed, link.service);
    let elsewhere = links.iter().filter(|other| other.task.node != link.task.node);
    differs_from_all(link.activity, &Vec::from_iter(elsewhere.map(|other| other.activity)))
}

fn differs_from_all(own: &TaskActivity, others: &[&TaskActivity]) -> bool {
    let works = |other: &&TaskActivity| other.logged_error.is_none() && other.wait.is_none();
    own.logged_error.is_some() && !others.is_empty() && others.iter().all(works)
}

/// Looks an address up on the client's networks. It may be a task's, or a virtual IP that is translated after the socket.
pub(super) fn peer_at<'a>(tables: &'a Tables, client: &Task, address: IpAddr) -> Peer<'a> {
    let gateway = client.node.and_then(|node| tables.node(node)?.ingress_address);
    if gateway.is_some_and(|gateway| gateway.address == address) {
        return Peer::OwnNode;
    }
    let mut attachments = client.attachments.iter();
    let Some(attachment) = attachments.find(|attachment| attachment.address.contains(address)) else {
        return Peer::Outside;
    };
    for task in tables.network_tasks(attachment.network).filter(|task| is_live(task)) {
        let Some(service) = tables.service(task.service) else {
            continue;
        };
        let own = task.attachments.iter().map(|attachment| attachment.address);
        let virtual_ips = service.endpoint.virtual_ips.iter().map(|ip| ip.address);
        if own.chain(virtual_ips).any(|known| known.address == address) {
            return Peer::Service(service);
        }
    }
    let may_be_standalone = tables
        .network(attachment.network)
        .is_some_and(|network| network.spec.attachable);
    if may_be_standalone { Peer::Outside } else { Peer::Gone }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Id, TaskId};

    use super::*;

    fn activity(logged_error: Option<LoggedError>, wait: Option<PeerWait>) -> TaskActivity {
        TaskActivity {
            task: TaskId::from_random(1),
            load: TaskLoad::Idle,
            wait,
            logged_error,
            logged_since: None,
            mount_fault: None,
            main_client: None,
            accepts_connections: true,
            listens_only_on_loopback: false,
            user_commands: Vec::new(),
        }
    }

    #[test]
    fn a_task_fails_alone_only_if_there_are_others_and_all_of_them_work() {
        let failing = activity(Some(LoggedError::Unreachable), None);
        let waiting = activity(None, Some(PeerWait::NameLookup));
        let working = activity(None, None);
        assert!(differs_from_all(&failing, &[&working, &working]));
        assert!(!differs_from_all(&failing, &[]));
        assert!(!differs_from_all(&failing, &[&working, &failing]));
        assert!(!differs_from_all(&failing, &[&waiting]));
        assert!(!differs_from_all(&waiting, &[&working]), "a wait may be by chance");
    }
}
