//! Names the causes that several findings can share, but that have no problem of their own, such as a registry's outage.
//!
//! The tracker lets one finding's message stand for the others with an equal [`SharedCause`].

use std::net::IpAddr;

use shoal_proto::model::{Availability, LoggedError, Node, NodeState, Rule, Service, Task, TaskState, Timestamp};

use super::check::{AVAILABILITY, Finding, SharedCause, family};
use super::dependencies::{declares, names_host};
use super::slots::may_quote_environment;
use super::task_fixes::is_safe_to_paste;
use crate::limits::{FIREWALL_PEERS_NAMED_MAX, ROUTE_RELEASE_SUSPECTED};
use crate::names::display_name;
use crate::predicates::{has_failed, is_live, last_logged_error, missing_dependency};
use crate::store::{Slot, Tables};

/// The commands that undo a known change of a named object. A restart is only a guess.
const REPAIRS: [&str; 5] = [
    "shoal node update ",
    "shoal service rollback ",
    "shoal service scale ",
    "shoal service update --label-rm shoal.stopped ",
    "shoal stack rollback ",
];

const RESTART_OTHERS: &str = "If `shoal status` then lists other services that keep exiting, end their backoff with shoal service update --force.";

pub(super) fn first_command(fix: &str) -> Option<&str> {
    fix.split('`').nth(1)
}

/// Returns the first command of the fix for a service or route, if it undoes a change.
pub(super) fn repair(finding: &Finding) -> Option<SharedCause> {
    if ![AVAILABILITY, Rule::RouteErrors].contains(&family(finding.problem.rule)) {
        return None;
    }
    let command = first_command(&finding.problem.fix)?;
    let is_repair = REPAIRS.into_iter().any(|start| command.starts_with(start));
    is_repair.then(|| SharedCause::Repair(command.to_owned()))
}

/// Names the registry whose outage has kept the task from starting.
pub(super) fn relate_to_registry(finding: &mut Finding, task: &Task) {
    if task.status.state != TaskState::Rejected || may_quote_environment(task) {
        return;
    }
    let Some(registry) = failing_registry(&task.status.error) else {
        return;
    };
    // An image that was built in the swarm has never been in the default registry.
    if task.status.lacks_image() && !task.spec.container.image.starts_with(registry) {
        return;
    }
    if !finding.problem.fix.contains("Bring the registry back") {
        finding.add_likely_cause("", &format!("Check that registry {registry} works."));
    }
    finding.shared = Some(SharedCause::Registry(registry.to_owned()));
}

/// A wrong tag or login does not count, because each service has its own.
fn failing_registry(error: &str) -> Option<&str> {
    let outages = [
        " cannot be reached",
        " sent nothing for ",
        " returned 5",
        " is rate limiting ",
    ];
    let (before, _) = outages.into_iter().find_map(|outage| error.split_once(outage))?;
    let (start, registry) = before.rsplit_once(' ')?;
    start.ends_with("registry").then_some(registry)
}

/// Relates the service's failure to those of the other clients of a removed service.
pub(super) fn relate_to_removal(tables: &Tables, finding: &mut Finding, service: &Service) {
    if let Some(name) = missing_dependency(tables, service) {
        finding.shared = Some(SharedCause::RemovedService(name));
        finding.add_texts("", RESTART_OTHERS);
    }
}

/// Relates a task that may not open a file to the others on its node, unless a change of its own service is blamed.
pub(super) fn relate_to_permissions(finding: &mut Finding, task: &Task) {
    if last_logged_error(task) == Some(LoggedError::FilePermission) && repair(finding).is_none() {
        finding.shared = task.node.map(SharedCause::FilePermissions);
        finding.add_texts("", RESTART_OTHERS);
    }
}

/// Relates the service's failure to those that log the same error and use the same databases, unless another cause is
/// known.
pub(super) fn relate_to_database(
    tables: &Tables,
    finding: &mut Finding,
    service: &Service,
    error: Option<LoggedError>,
) {
    let Some(error) = error.filter(|error| error.is_of_database()) else {
        return;
    };
    if finding.shared.is_some() || repair(finding).is_some() {
        return;
    }
    let (sites, mut servers) = used_in_stack(tables, service);
    // A worker often declares only the site whose code it shares.
    if servers.is_empty()
        && let [site] = sites[..]
    {
        (_, servers) = used_in_stack(tables, site);
    }
    if !servers.is_empty() {
        let servers = servers.iter().map(|server| server.id).collect();
        finding.shared = Some(SharedCause::DatabaseError { servers, error });
    }
}

/// Returns the services that the client declares or names: those with routes, and those without.
fn used_in_stack<'a>(tables: &'a Tables, client: &'a Service) -> (Vec<&'a Service>, Vec<&'a Service>) {
    let stack = client.spec.stack().into_iter();
    stack
        .flat_map(|stack| tables.stack_services(stack))
        .map(AsRef::as_ref)
        .filter(|other: &&Service| other.id != client.id && !other.spec.mode.is_job())
        .filter(|other| declares(client, other) || names_host(&client.spec, &other.spec))
        .partition(|other| tables.route_spec(other.id).is_some())
}

/// Names the drain that has left this task without a node. A pause counts too if the fix already undoes it.
pub(super) fn relate_to_drain(tables: &Tables, finding: &mut Finding, task: &Task) {
    let slot = tables.slot_tasks((task.service, Slot::of(task)));
    let Some(last) = slot.iter().rfind(|other| other.node.is_some()) else {
        return;
    };
    let Some(node) = last.node.and_then(|id| tables.node(id)) else {
        return;
    };
    let mut name = display_name(node);
    if !is_safe_to_paste(&name) || name.contains(' ') {
        name = node.id.to_string();
    }
    let command = format!("shoal node update --availability active {name}");
    let has_command = finding.problem.fix.contains(&command);
    let is_cause = match node.spec.availability {
        Availability::Drain => !has_failed(last),
        Availability::Pause => has_command,
        Availability::Active => false,
    };
    if !is_cause || last.spec != task.spec {
        return;
    }
    if !has_command {
        finding.add_likely_cause(
            &format!("Its node {name} was drained."),
            &format!("To undo the drain, run `{command}`."),
        );
    }
    if node.status.state != NodeState::Ready {
        finding.add_likely_cause("", &format!("Turn {name} on."));
    }
    finding.shared = Some(SharedCause::Repair(command));
}

/// Returns the part of the node's status that reports a blocked overlay port, and that port.
pub(super) fn blocked_port(node: &Node) -> Option<(&str, u16)> {
    let mut faults = node.status.message.split("; ");
    let fault = faults.find(|fault| fault.starts_with("no reply to "))?;
    let (_, rest) = fault.split_once("allow UDP port ")?;
    Some((fault, rest.split(' ').next()?.parse().ok()?))
}

/// Returns the list of the hosts that the node cannot reach through that port.
pub(super) fn blocked_peers(node: &Node) -> Option<&str> {
    let (fault, _) = blocked_port(node)?;
    let (_, rest) = fault.split_once(" packets from ")?;
    let (peers, _) = rest.split_once(", which ").or_else(|| rest.split_once(": "))?;
    Some(peers)
}

/// VXLAN has no authentication, so the command admits only the swarm's nodes.
pub(super) fn open_port_advice(tables: &Tables, port: u16) -> String {
    let advice = format!(
        "Allow UDP port {port} between the nodes, in their firewalls and the provider's, and check with ping that \
         they have routes to each other."
    );
    let mut addresses = Vec::new();
    for node in tables.nodes() {
        if let Ok(address) = node.data_path_address.parse::<IpAddr>() {
            addresses.push(address.to_string());
        }
    }
    if addresses.is_empty() || addresses.len() > FIREWALL_PEERS_NAMED_MAX {
        return advice;
    }
    format!(
        "{advice} With ufw, run `for a in {}; do ufw allow from $a to any port {port} proto udp; done` on each.",
        addresses.join(" ")
    )
}

/// Names a blocked overlay port that cuts off a task of the services. The route has been failing from `since`.
pub(super) fn relate_to_overlay(tables: &Tables, finding: &mut Finding, services: &[&Service], since: Timestamp) {
    for reporter in tables.nodes().filter(|node| node.status.state == NodeState::Ready) {
        let Some((fault, port)) = blocked_port(reporter) else {
            continue;
        };
        let is_cut_off = |node: &Node| {
            node.id == reporter.id
                || fault
                    .split([' ', ',', ':'])
                    .any(|word| word == node.description.hostname)
        };
        let tasks = services.iter().flat_map(|service| tables.service_tasks(service.id));
        let mut nodes = tasks
            .filter(|task| is_live(task))
            .filter_map(|task| tables.node(task.node?));
        if !nodes.any(|node| is_cut_off(node)) {
            continue;
        }
        let cause = format!("Node {} gets {fault}.", display_name(reporter));
        let fix = open_port_advice(tables, port);
        let record = tables.newest_problem_record(&format!("{}:{}", Rule::NodeFault, reporter.id));
        let open = record.filter(|record| record.end.is_none());
        let has_worked_despite_it = open.is_some_and(|record| record.problem.since + ROUTE_RELEASE_SUSPECTED < since);
        // A change is the likelier cause only if the port was already blocked when it was made.
        let is_older_than_change = open.is_some_and(|record| {
            let blocked_at = record.problem.since;
            services.iter().any(|service| blocked_at < service.meta.updated_at)
        });
        if has_worked_despite_it || (repair(finding).is_some() && is_older_than_change) {
            finding.add_texts(&cause, &fix);
        } else {
            finding.add_likely_cause(&cause, &fix);
            finding.shared = Some(SharedCause::BlockedPort(port));
        }
        return;
    }
}

#[cfg(test)]
mod tests {
    use super::failing_registry;

    #[test]
    fn only_an_outage_of_a_registry_is_shared() {
        for (error, registry) in [
            (
                "Get \"x\": registry registry:5000 cannot be reached",
                Some("registry:5000"),
            ),
            ("registry r.example returned 503 for x", Some("r.example")),
            ("registry r.example sent nothing for 30 s", Some("r.example")),
            ("registry r.example is rate limiting requests", Some("r.example")),
            ("registry r.example returned 404 for x", None),
            ("registry r.example rejected the credentials", None),
            ("plugin nfs cannot be reached", None),
        ] {
            assert_eq!(failing_registry(error), registry, "{error}");
        }
    }
}
