//! Finds the problems of a node, such as lost heartbeats, resource pressure, a full disk or a proxy that is down.

use std::collections::BTreeSet;

use shoal_proto::model::{
    Availability, Departure, HealthReport, Node, NodeId, NodeState, Role, Rule, Service, Severity, SubjectKind,
};

use super::check::{AVAILABILITY, Check, Key, SharedCause, Subject, Suspect, sentence, subject};
use super::disks;
use super::error_remedies::remedy_in;
use super::shared_causes::{blocked_peers, blocked_port, open_port_advice};
use crate::alerts::silenced_until;
use crate::explain::rejoined::Rejoined;
use crate::limits::{HOST_FAULT_DELAY, PLANNED_ABSENCE};
use crate::names::{display_name, end_maintenance, name_list, utc};
use crate::predicates::{is_in_maintenance, is_live};
use crate::reconcile::liveness::heartbeat_timeout;
use crate::reconcile::network_faults::network_error;
use crate::store::Tables;
use crate::volumes::{advice, records};

/// The rules that need the node's health report.
const REPORTED: [Rule; 4] = [
    Rule::DiskFillingUp,
    Rule::NodeCertificateExpiring,
    Rule::ProxyDown,
    Rule::RoutePortClosed,
];

/// Returns the key of the node's `NodeDown` problem if the node is lost. Other findings name it as their cause.
pub(super) fn loss(tables: &Tables, id: NodeId) -> Option<Key> {
    let node = tables.node(id)?;
    let is_lost = is_away(node) && !is_retired(node);
    is_lost.then_some(Key::new(Subject::Node(id), Rule::NodeDown))
}

/// Returns the node of this loss if it has announced its absence outside any maintenance, and is not reported yet. That
/// excuses the node, but not a service that is down without it.
pub(super) fn departed<'a>(tables: &'a Tables, loss: &Key) -> Option<&'a Node> {
    let Subject::Node(id) = loss.subject else { return None };
    let node: &Node = tables.node(id)?;
    let is_planned = is_in_maintenance(node) || tables.current_run().is_some_and(|run| run.granted == Some(id));
    let record = tables.newest_problem_record(&format!("{}:{id}", Rule::NodeDown));
    let is_reported = record.is_some_and(|record| record.end.is_none() && record.problem.caused_by.is_none());
    (node.status.departure.is_some() && !is_planned && !is_reported).then_some(node)
}

/// Returns the problem of a node that cannot create a network, which explains tasks that do not start and failed requests.
pub(super) fn network_suspect(node: &Node) -> Option<Suspect> {
    network_error(node).map(|_| Suspect::possible(Subject::Node(node.id), Rule::NodeFault))
}

/// Returns the cause and the fix if all of the service's tasks are on a disconnected node. They count as running during
/// the node grace period, but nothing restarts them.
pub(super) fn unsupervised(tables: &Tables, service: &Service) -> Option<(String, String)> {
    let mut live_tasks = tables.service_tasks(service.id).filter(|task| is_live(task));
    let node = tables.node(live_tasks.next()?.node?)?;
    if node.status.state != NodeState::Disconnected || live_tasks.any(|task| task.node != Some(node.id)) {
        return None;
    }
    let cause = format!("Its node {} is not connected.", display_name(node));
    Some((cause, daemon_advice(tables, node)))
}

/// Begins the cause of a service that is down because its node has [`departed`].
pub(super) fn shutdown_cause(node: &Node) -> String {
    let name = display_name(node);
    if node.status.has_stopped_daemon() {
        format!("The daemon on its node {name} was stopped, and has not returned.")
    } else {
        format!("Its node {name} was shut down.")
    }
}

/// Returns the problem of a service whose message has already said that the node was shut down.
fn shutdown_report(check: &Check<'_>, node: NodeId) -> Option<Suspect> {
    let tables = check.tables;
    let cause = shutdown_cause(departed(tables, &loss(tables, node)?)?);
    for record in tables.problem_records().filter(|record| record.end.is_none()) {
        let problem = &record.problem;
        if problem.caused_by.is_some() || !problem.cause.starts_with(&cause) {
            continue;
        }
        let is_withheld = record.announced.is_empty() && silenced_until(tables, problem, check.now).is_some();
        if !is_withheld {
            return Some(Suspect {
                key: Key::new(Subject::of(&problem.subject)?, AVAILABILITY),
                is_certain: true,
            });
        }
    }
    None
}

fn is_away(node: &Node) -> bool {
    matches!(node.status.state, NodeState::Down | NodeState::Disconnected)
}

/// Returns whether the node is a drained worker, which may be turned off. A drained manager is still needed, and many
/// swarms keep their managers drained.
fn is_retired(node: &Node) -> bool {
    node.spec.availability == Availability::Drain && node.manager.is_none()
}

/// Returns whether the node is a manager that has removed itself from Raft, as it does when it leaves the swarm. A worker
/// leaves without telling the managers.
pub(super) fn has_left(node: &Node) -> bool {
    is_away(node) && node.role == Role::Manager && node.spec.role == Role::Manager && node.manager.is_none()
}

/// A daemon without its data root starts empty, and so belongs to no swarm.
pub(super) const MOUNT_DATA_ROOT: &str = "If the daemon runs, but `shoal info` there shows no swarm, check that the \
    disk of its data root is mounted, and restart it.";

fn locks_at_restart(tables: &Tables, node: &Node) -> bool {
    node.manager.is_some() && tables.cluster().is_some_and(|cluster| cluster.spec.autolock_managers)
}

/// Returns the cause and the fix for an absent node that may have restarted, and wait for the unlock key.
pub(super) fn lock_advice(tables: &Tables, node: &Node) -> Option<(&'static str, String)> {
    if !locks_at_restart(tables, node) {
        return None;
    }
    let fix = format!(
        "If it has restarted, run `shoal swarm unlock` on {}. `shoal swarm unlock-key` on another manager prints \
         the key.",
        display_name(node)
    );
    Some(("With autolock, a manager that has restarted stays locked.", fix))
}

/// Returns the cause of a node's silence, and the advice that brings the node back.
fn explain_silence(check: &Check<'_>, node: &Node) -> (String, String) {
    let tables = check.tables;
    let name = display_name(node);
    let rejoin = |role: &str| {
        format!(
            "`shoal swarm join-token {role}` prints the command that joins it again. Run that on {name}, and then \
             `shoal status` for the next step."
        )
    };
    if has_left(node) {
        let cause = "It has left the managers without being demoted, so `shoal swarm leave` was probably run on it.";
        return (cause.to_owned(), rejoin("manager"));
    }
    let mut cause = format!("The leader receives no heartbeats from it ({}).", node.status.message);
    let mut fix = daemon_advice(tables, node);
    if node.status.departure.is_none() && check.observed.silent_hosts.contains(&node.id) {
        cause = format!("{cause} {SILENT_HOST}");
        fix = format!("{} {fix}", host_advice(node));
    }
    if let Some((lock, unlock)) = lock_advice(tables, node) {
        cause = format!("{cause} {lock}");
        fix = format!("{unlock} {fix}");
    }
    if node.status.departure == Some(Departure::Restart) {
        fix += " If the daemon does not start after a change of its settings, `shoald --validate` names the mistake.";
    } else if node.status.departure == Some(Departure::Shutdown) {
        fix += " If the daemon did not start at boot, also run `systemctl enable shoald`.";
    }
    let role = if node.manager.is_some() { "manager" } else { "worker" };
    (
        cause,
        format!("{fix} {MOUNT_DATA_ROOT} If it has left the swarm, {}", rejoin(role)),
    )
}

/// A host's kernel answers the probes even without its daemon, once that has run since the boot.
const SILENT_HOST: &str = "Its host does not answer the other nodes either, so it is off or cut off from the network, \
    or its daemon has not run since a reboot.";

fn host_advice(node: &Node) -> String {
    let address = &node.status.address;
    format!(
        "From the console of {}, check that it is on, that it has the address {address} and a route to the other nodes, \
         and that no firewall blocks them.",
        display_name(node)
    )
}

fn daemon_advice(tables: &Tables, node: &Node) -> String {
    let name = display_name(node);
    let unlock = if locks_at_restart(tables, node) {
        ", and then `shoal swarm unlock` there"
    } else {
        ""
    };
    format!(
        "If the host is up, run `systemctl restart shoald` on {name}{unlock}. If that does not help, read \
         `systemctl status shoald`, and check that TCP port 2377 is open between it and the managers. `shoal doctor` there \
         shows if that link is slow or loses packets, or if another machine has its address. If you cannot log in, as when \
         the host is out of memory or processes, reboot it from its console."
    )
}

/// Returns the fix for a manager whose node is ready, but which does not answer the leader.
fn manager_advice(tables: &Tables, node: &Node) -> String {
    let name = display_name(node);
    let id = node.id;
    format!(
        "Run `shoal info` on {name} to see if its manager has stopped, and why. If its Raft log is damaged, give it a \
         new one with `shoal node demote {id} && shoal node promote {id}`. {}",
        daemon_advice(tables, node)
    )
}

pub(super) fn check(check: &mut Check<'_>, id: NodeId) {
    let Some(node) = check.tables.node(id) else { return };
    let name = display_name(node);
    check.subject = Some(subject(SubjectKind::Node, &id, &name));
    let report = check.report(id, &REPORTED);
    if is_away(node) {
        // These rules cannot be evaluated while the node is away.
        check.unknown.extend([
            Rule::ManagerUnreachable,
            Rule::NodeFault,
            Rule::NodePressure,
            Rule::DiskFull,
        ]);
        return add_loss(check, node, &name);
    }
    // This comes first, because it may explain the manager's silence, and is worse than the node's other faults.
    if let Some(fault) = report.and_then(|report| report.disk_fault.as_ref()) {
        disks::add_fault(check, id, fault, &name);
    }
    if let Some(since) = check.observed.unreachable.get(&id) {
        // Wait three heartbeat timeouts before reporting this. If the host is lost, the node is marked down by then and
        // reported as such. A node that has just returned needs that time to catch up.
        let timeout = heartbeat_timeout(check.tables.cluster().map(AsRef::as_ref));
        let title = format!("Manager {name} is unreachable");
        let cause = "Its node sends heartbeats, but its manager does not answer the leader, and so does not count \
                     towards the quorum. Either the manager has stopped, as it does with a damaged Raft log or a full \
                     disk, or connections to it are blocked.";
        let fix = manager_advice(check.tables, node);
        let disk_fault = disks::fault_of(check.observed, id);
        let finding = check.add(Rule::ManagerUnreachable, &title, cause, &fix);
        finding.cause = disk_fault;
        finding.expected_until = node.status.since.max(*since) + timeout * 3;
    }
    check_status(check, node, &name);
    if let Some(report) = report {
        check_report(check, id, report, &name);
    }
}

fn add_loss(check: &mut Check<'_>, node: &Node, name: &str) {
    let tables = check.tables;
    let status = &node.status;
    let state = if status.state == NodeState::Down {
        "down"
    } else {
        "not connected"
    };
    let (mut cause, mut fix) = explain_silence(check, node);
    let homed_here: Vec<_> = tables
        .backup_records()
        .filter(|record| record.home == Some(node.id))
        .collect();
    let recovery = advice::recovery_advice(tables, &homed_here);
    let demote = if node.manager.is_some() {
        format!("`shoal node demote {}` and ", node.id)
    } else {
        String::new()
    };
    if tables.services().any(|service| tables.route_spec(service.id).is_some()) {
        fix += " If visitors are sent to this node, take it out of DNS or the load balancer meanwhile.";
    }
    if is_in_maintenance(node) {
        fix += &format!(
            " It is in maintenance, so its tasks with local data wait for it; {}.",
            end_maintenance(node)
        );
    }
    fix += &recovery;
    // The removal of a node that is only disconnected is refused.
    let wait = if status.state == NodeState::Down {
        ""
    } else {
        "wait until it is listed as down, then "
    };
    fix += &format!(" If it is gone for good, {wait}run `shoal node retire {}`.", node.id);
    let lost = [node.id].into();
    let mut data = advice::volume_list(tables, &records::service_data_on(tables, &lost));
    data.extend(advice::path_list(tables, &lost));
    if !data.is_empty() {
        fix += &format!(
            " Before that, recover the data in {}. To abandon that data instead, run {demote}`shoal node rm {}`.",
            name_list(data),
            node.id
        );
    }
    check.work += tables.backup_records().count() + tables.nodes().count();
    if let Some(rejoined) = Rejoined::find(tables, node.id) {
        cause = format!("{cause} {}", sentence(&rejoined.describe()));
        // `node retire` is left out, because it acts on the host, which now runs the new node.
        let remove = format!("remove the old node with {demote}`shoal node rm {}`", node.id);
        fix = match takeover_advice(tables, node.id, &rejoined) {
            Some(takeover) => format!("{takeover}{recovery} Once the services have their data, {remove}."),
            None => format!("If that is the same host, {remove}.{recovery}"),
        };
        fix += " If it is another host, run `systemctl restart shoald` on the old one.";
    }
    let report = shutdown_report(check, node.id);
    let finding = check.add(Rule::NodeDown, &format!("Node {name} is {state}"), &cause, &fix);
    finding.suspects.extend(report);
    finding.problem.since = status.since;
    // The node had already been silent for a heartbeat timeout when it was marked, which counts towards the delay.
    finding.delay = finding
        .delay
        .saturating_sub(heartbeat_timeout(tables.cluster().map(AsRef::as_ref)));
    if status.departure.is_some() || is_in_maintenance(node) {
        finding.expected_until = status.since + PLANNED_ABSENCE;
    }
    if is_retired(node) {
        finding.problem.severity = Severity::Info;
    }
}

/// Gives the steps for the first service whose data is recorded on the old node, and names the others.
fn takeover_advice(tables: &Tables, old: NodeId, rejoined: &Rejoined<'_>) -> Option<String> {
    let mut names: BTreeSet<String> = tables.node_homes(old).map(|home| home.service.clone()).collect();
    for record in records::service_data_on(tables, &BTreeSet::from([old])) {
        names.extend(record.user.as_ref().map(|user| user.service_name.clone()));
    }
    names.retain(|name| tables.service_named(name).is_some());
    let first = names.pop_first()?;
    let (Ok(step) | Err(step)) = rejoined.takeover(&tables.service_named(&first)?.spec);
    let mut text = sentence(&step);
    if !names.is_empty() {
        let others = name_list(names.into_iter().collect());
        text += &format!(" `shoal explain SERVICE` shows the steps for {others}.");
    }
    Some(text)
}

fn check_status(check: &mut Check<'_>, node: &Node, name: &str) {
    let pressure = node.status.pressure;
    if pressure.disk_space {
        disks::add_full_disk(check, node.id, name);
    }
    let stalls = [
        (pressure.cpu, "CPU"),
        (pressure.memory, "memory"),
        (pressure.disk, "disk I/O"),
    ];
    let lacking: Vec<&str> = stalls
        .into_iter()
        .filter(|(is_short, _)| *is_short)
        .map(|(_, resource)| resource)
        .collect();
    if !lacking.is_empty() {
        let fix = if pressure.disk {
            "Find the tasks that read and write the most with `shoal service stats`, and move them or use a faster disk."
        } else {
            "Find the busiest services with `shoal service stats`. Give them reservations and limits, or add a node."
        };
        let title = format!("Node {name} is short of {}", lacking.join(" and "));
        check.add(
            Rule::NodePressure,
            &title,
            "Its processes are waiting, so the scheduler prefers other nodes.",
            fix,
        );
    }
    // A status message normally describes a fault. During a drain or maintenance it also shows the progress, so it is
    // not reported then.
    if node.status.message.is_empty() || node.spec.availability == Availability::Drain || is_in_maintenance(node) {
        return;
    }
    match network_error(node) {
        Some(error) => add_network_error(check, error, name),
        None => add_status_fault(check, node, name),
    }
}

fn add_network_error(check: &mut Check<'_>, error: &str, name: &str) {
    let title = format!("Node {name} cannot create a network");
    let cause = format!(
        "{} Its tasks on that network cannot start or be reached.",
        sentence(error)
    );
    let repair = remedy_in(error).unwrap_or_else(|| "Correct that error; `shoal doctor` checks the kernel.".to_owned());
    let fix = format!("{repair} Do that on {name}, which then tries again by itself.");
    let finding = check.add(Rule::NodeFault, &title, &cause, &fix);
    finding.problem.severity = Severity::Critical;
    finding.delay = HOST_FAULT_DELAY;
    finding.shared = Some(SharedCause::NetworkError(error.to_owned()));
}

fn add_status_fault(check: &mut Check<'_>, node: &Node, name: &str) {
    let mut title = format!("Node {name} reports a fault");
    let mut hosts = name.to_owned();
    // The firewall may be at either end.
    if let Some(peers) = blocked_peers(node) {
        title += &format!(" in its link to {peers}");
        hosts += &format!(" and on {peers}");
    }
    let fix = format!("Run `shoal doctor` on {hosts} for a full check.");
    let tables = check.tables;
    let finding = check.add(Rule::NodeFault, &title, &node.status.message, &fix);
    if let Some((fault, port)) = blocked_port(node) {
        finding.add_likely_cause("", &open_port_advice(tables, port));
        // A node with a second fault needs its own message.
        if fault == node.status.message {
            finding.shared = Some(SharedCause::BlockedPort(port));
        }
    } else if let Some(remedy) = remedy_in(&node.status.message) {
        finding.add_likely_cause("", &remedy);
    }
}

fn check_report(check: &mut Check<'_>, node: NodeId, report: &HealthReport, name: &str) {
    disks::check_filling(check, node, report, name);
    if let Some(expiry) = report.certificate_expiry {
        let title = format!("The certificate of node {name} has not been renewed");
        let fix = "Run `journalctl -u shoald` on that host to see why the renewal fails.";
        check.add(
            Rule::NodeCertificateExpiring,
            &title,
            &format!("It is valid until {}.", utc(expiry)),
            fix,
        );
    }
    if !report.closed_route_ports.is_empty() {
        let ports: Vec<String> = report.closed_route_ports.iter().map(u16::to_string).collect();
        let add_ports = format!("--add-port={}/tcp", ports.join("/tcp --add-port="));
        let ports = ports.join(",");
        let cause = format!("It has no rule that admits TCP to {ports}, so visitors cannot reach the routes there.");
        let fix = format!(
            "Allow that on {name}, for example with `ufw allow {ports}/tcp`. With firewalld, run \
             `firewall-cmd {add_ports} && firewall-cmd --permanent {add_ports}`. With iptables, run \
             `iptables -I INPUT -p tcp -m multiport --dports {ports} -j ACCEPT`. With Debian's nftables, run \
             `nft 'insert rule inet filter input tcp dport {{ {ports} }} accept'`. Save those rules for the next boot. \
             `shoal status` lists any other node that needs the same."
        );
        let title = format!("The firewall of node {name} closes the ports of its routes");
        let finding = check.add(Rule::RoutePortClosed, &title, &cause, &fix);
        finding.shared = Some(SharedCause::ClosedRoutePorts(report.closed_route_ports.clone()));
    }
    if !report.diverted_route_ports.is_empty() {
        let ports: Vec<String> = report.diverted_route_ports.iter().map(u16::to_string).collect();
        let title = format!("A NAT rule of node {name} diverts the ports of its routes");
        let cause = format!(
            "It sends all TCP for {} elsewhere, so visitors do not reach the routes there.",
            ports.join(",")
        );
        let fix = format!(
            "On {name}, find the DNAT or REDIRECT rule with `nft -a list ruleset`. Delete it, also from the file or the \
             program that creates it at boot."
        );
        check.add(Rule::RoutePortClosed, &title, &cause, &fix);
    }
    if let Some(error) = &report.proxy_error {
        let fix = "If another program has the port, stop it; `ss -lntp` on that host names it. `shoal route ls` shows \
                   the proxy's state. Until this is fixed, take the node out of DNS or the load balancer.";
        check.add(
            Rule::ProxyDown,
            &format!("Node {name} does not serve routes"),
            error,
            fix,
        );
    }
    if let Some(peer) = report.headerless_peer {
        let title = format!("Node {name} refuses the requests from {peer} to all sites");
        let cause =
            "The swarm has --proxy-protocol and trusts that address, but its connections lack the PROXY header.";
        let fix = "Run `shoal swarm update --proxy-protocol=false`, or turn the PROXY protocol on in the load balancer. If \
                   that address is no load balancer, take it out of --proxy-trusted instead.";
        let finding = check.add(Rule::ProxyDown, &title, cause, fix);
        finding.shared = Some(SharedCause::MissingProxyHeader);
    }
}
