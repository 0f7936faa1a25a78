//! Finds the problems of the swarm as a whole, such as a quorum at risk, and those of its notification channels.

use std::collections::BTreeSet;

use shoal_proto::model::{
    AlertChannelId, ChannelKind, FloatingStatus, NodeId, NodeState, Problem, ProblemSubject, Rule, RunState, Severity,
    SubjectKind, Timestamp, Workload,
};
use shoal_syntax::human::counted;

use super::check::{Check, Key, Subject, problem, subject};
use super::{data, nodes};
use crate::limits::{ROOT_EXPIRY_NOTICE, ROUTE_DOWN_DELAY};
use crate::maintenance;
use crate::names::{display_name, name_list, node_name, utc};
use crate::routes::{self, Leaf};
use crate::store::Tables;
use crate::volumes::lost;

pub(super) fn swarm_subject(tables: &Tables) -> ProblemSubject {
    let id = tables
        .cluster()
        .map(|cluster| cluster.id.to_string())
        .unwrap_or_default();
    subject(SubjectKind::Swarm, &id, "swarm")
}

/// Describes the lost quorum, as the manager `own` sees it. That manager may also be cut off from a working majority.
#[must_use]
pub fn without_leader(tables: &Tables, own: NodeId, since: Timestamp) -> Problem {
    let name = node_name(tables, own);
    let managers: Vec<String> = tables.managers().map(|node| display_name(node)).collect();
    let majority = managers.len() / 2 + 1;
    let title = format!("The swarm has no leader that {name} can reach");
    let others_may_lead = managers.len() > majority;
    let mut cause = format!(
        "A leader needs {majority} of these managers: {}. Without one, the containers of working hosts keep running, \
         but lost tasks are not replaced.",
        name_list(managers)
    );
    let hosts = sites_on_other_managers(tables, own);
    if !hosts.is_empty() {
        cause += &format!(
            " These sites have tasks only on the other managers, and are down if those hosts are: {}.",
            name_list(hosts)
        );
    }
    if others_may_lead {
        cause += &format!(
            " If enough of the others still reach each other, they have a leader, and {name} is only cut off."
        );
    }
    let fix = format!(
        "Start or unlock a majority of the managers, and check that TCP port 2377 is open between them. Only if they \
         are lost for good, run `shoal swarm recover` on {name}, and on no other host."
    );
    problem(Rule::NoLeader, swarm_subject(tables), since, &title, &cause, &fix)
}

/// Returns the host names of the routes whose tasks are all on managers other than `own`.
fn sites_on_other_managers(tables: &Tables, own: NodeId) -> Vec<String> {
    let is_other_manager = |id: NodeId| id != own && tables.node(id).is_some_and(|node| node.manager.is_some());
    let mut hosts = BTreeSet::new();
    for service in tables.services() {
        let Some(routes) = tables.route_spec(service.id) else {
            continue;
        };
        let mut nodes = tables.nodes_with(service.id).peekable();
        if nodes.peek().is_some() && nodes.all(|(node, _)| is_other_manager(node)) {
            hosts.extend(routes.to_tasks().map(|route| route.host.clone()));
        }
    }
    hosts.into_iter().collect()
}

pub(super) fn check(check: &mut Check<'_>) {
    let tables = check.tables;
    check.subject = Some(swarm_subject(tables));
    check.depends_on_time = true;
    check_quorum(check);
    check_proxy_nodes(check);
    check_floating(check);
    check_root_certificate(check);
    check_versions(check);
    check_maintenance(check);
    check_paused(check);
    check_log_shipping(check);
    // The backups of the swarm's own state are recorded under an empty service name.
    data::check_copies(check, "");
}

fn check_paused(check: &mut Check<'_>) {
    let tables = check.tables;
    if !tables.is_paused() || tables.is_drill() {
        return;
    }
    let has_begun = tables.recovery().is_some_and(|recovery| recovery.has_new_nodes);
    if !has_begun || lost::missing(tables).next().is_some() {
        let title = "The recovery has not finished";
        let cause = "Services stay stopped until their data is back, and all backups are paused.";
        let fix = "If `shoal swarm create --restore` no longer runs, repeat it with the same arguments. Once it has \
                   finished, power the old hosts off, and run `shoal swarm resume`.";
        check.add(Rule::DataCopyProblem, title, cause, fix);
    } else {
        let title = "All backups are paused after the recovery";
        let cause = "The old swarm may still run. Nothing that was written since the recovery has a backup.";
        let fix = "Power the old hosts off, then run `shoal swarm resume` and `shoal backup create --all`.";
        check.add(Rule::DataCopyProblem, title, cause, fix);
    }
}

/// Reports that no node is chosen to serve the routes. No proxy runs then, so no node reports errors or sends probes.
fn check_proxy_nodes(check: &mut Check<'_>) {
    let tables = check.tables;
    let settings = routes::settings(tables);
    let has_proxy = tables.nodes().any(|node| routes::is_selected(&settings, node));
    if has_proxy || tables.routed_hosts().next().is_none() {
        return;
    }
    let cause = format!(
        "No node meets the swarm's --proxy-nodes, which is {}. These sites are down: {}.",
        settings.nodes.join(","),
        name_list(tables.routed_hosts().cloned().collect())
    );
    let fix = "Correct that setting with shoal swarm update --proxy-nodes CONSTRAINT, or restore a node's label with \
               shoal node update --label-add KEY=VALUE NODE. If every node may have the sites' private keys, \
               `shoal swarm update --proxy-nodes ''` lets all of them serve routes.";
    let finding = check.add(Rule::ProxyDown, "No node serves routes", &cause, fix);
    finding.delay = ROUTE_DOWN_DELAY;
}

/// Reports all nodes that fail to ship logs as one problem, with the reason of the first.
fn check_log_shipping(check: &mut Check<'_>) {
    let tables = check.tables;
    let mut names = Vec::new();
    let mut first = None;
    for node in tables.nodes().filter(|node| node.status.state != NodeState::Down) {
        if let Some(report) = check.report(node.id, &[Rule::ChannelFailing])
            && let Some(failure) = &report.shipping_failure
        {
            names.push(display_name(node));
            first = first.or(Some((node.id, failure)));
        }
    }
    let Some((node, failure)) = first else { return };
    let host = node_name(tables, node);
    let cause = format!(
        "Shipping fails on {}. Node {host} cannot send to {}.",
        name_list(names),
        failure.reason
    );
    let mut fix = "Start the collector, and check that the nodes can reach its address. They keep retrying.".to_owned();
    match &failure.workload {
        Workload::Service(id) => {
            if let Some(service) = tables.service(*id) {
                let name = &service.spec.name;
                fix += &format!(
                    " To stop shipping the logs of {name}, run `shoal service update --log-driver local {name}`."
                );
                if service.spec.stack().is_some() {
                    fix += " Also change `logging` in its Compose file.";
                }
            }
        }
        Workload::Container(name) => {
            fix += &format!(" To stop shipping, recreate container {name} on {host} with `--log-driver local`.");
        }
    }
    check.add(Rule::ChannelFailing, "Logs do not reach their collector", &cause, &fix);
}

fn check_root_certificate(check: &mut Check<'_>) {
    if let Some(cluster) = check.tables.cluster()
        && let Ok(root) = Leaf::without_key(cluster.root_ca.certificate_pem.as_bytes())
        && root.not_after < check.now + ROOT_EXPIRY_NOTICE
    {
        let title = "The swarm's root certificate expires in less than 30 days";
        let cause = format!(
            "It is valid until {}. Nodes cannot connect after that.",
            utc(root.not_after)
        );
        let fix = "Run `shoal swarm ca --rotate`.";
        check.add(Rule::RootCertificateExpiring, title, &cause, fix);
    }
}

fn check_versions(check: &mut Check<'_>) {
    let tables = check.tables;
    let mut versions: BTreeSet<String> = tables
        .nodes()
        .map(|node| node.description.engine_version.clone())
        .collect();
    // A node that has never connected has not reported a version.
    versions.remove("");
    if versions.len() > 1 {
        let cause = format!("They run {}.", name_list(versions.into_iter().collect()));
        let fix = "To finish the upgrade, run `shoal swarm upgrade` in the directory with the newer release's files. \
                   `shoal node ls` shows the versions.";
        check.add(
            Rule::MixedVersions,
            "The nodes run different versions of Shoal",
            &cause,
            fix,
        );
    }
}

/// Reports a maintenance *run* (a reboot, upgrade or retirement of nodes) whose client has stopped before the end.
fn check_maintenance(check: &mut Check<'_>) {
    let tables = check.tables;
    let Some(run) = tables.current_run() else { return };
    let command = run.purpose.command();
    let repeat = match maintenance::state(run, check.now) {
        RunState::Running => return,
        RunState::Abandoned => format!("To resume it, repeat the command {command} with the same arguments."),
        RunState::Expired => format!("It is too old to be resumed, so repeating {command} starts from the beginning."),
    };
    let mut cause = format!(
        "The client of {} was last heard from at {}.",
        maintenance::describe(run),
        utc(run.renewed_at)
    );
    if let Some(node) = run.granted {
        cause += &format!(" It was working on {}.", node_name(tables, node));
    }
    let title = format!("The {} by {} was not finished", run.purpose, run.owner);
    let fix = format!("{repeat} To give it up, run `shoal swarm maintenance --cancel`.");
    check.add(Rule::MaintenanceAbandoned, &title, &cause, &fix);
}

/// Reports floating addresses that are paused or not served, and failures of the DNS updates or of the user's
/// command in `shoal.floating.command`.
fn check_floating(check: &mut Check<'_>) {
    let observed = check.observed;
    let status = &observed.floating;
    if status.is_paused {
        let cause =
            "A restored swarm pauses them, their command and its updates of DNS, because the original may still run.";
        let fix = "If no other swarm uses them, run `shoal swarm update --label-rm shoal.floating.paused`.";
        let finding = check.add(
            Rule::FloatingAddressDown,
            "The floating addresses are paused",
            cause,
            fix,
        );
        finding.problem.severity = Severity::Warning;
        return;
    }
    check_floating_addresses(check, status);
    check_address_records(check, status);
    check_floating_command(check, status);
}

/// Reports the addresses that are not served, and then one that may be unreachable. Both findings have the same rule,
/// so only the first counts.
fn check_floating_addresses(check: &mut Check<'_>, status: &FloatingStatus) {
    let faults = status
        .addresses
        .iter()
        .filter_map(|view| Some(format!("{}: {}.", view.address, view.fault.as_ref()?)));
    let cause = faults.collect::<Vec<_>>().join(" ");
    if !cause.is_empty() {
        let fix = match status.addresses.iter().find(|view| view.is_in_use) {
            Some(view) => format!(
                "Take the address from the other machine, or run `shoal swarm update --floating-address-rm {}`.",
                view.address
            ),
            None => "Run `shoal swarm addresses`. A holder must be reachable, upgraded, not drained, and serve routes."
                .to_owned(),
        };
        check.add(
            Rule::FloatingAddressDown,
            "A floating address is not served",
            &cause,
            &fix,
        );
    }
    if let Some(view) = status.addresses.iter().find(|view| view.warning.is_some()) {
        let cause = format!("{}: {}.", view.address, view.warning.as_deref().unwrap_or_default());
        let fix = format!(
            "If the address is a mistake, run `shoal swarm update --floating-address-rm {}`, and add a free one of the \
             nodes' subnet. If your provider must route it, give the provider's command to --floating-command. If \
             something else routes it, run `shoal swarm update --floating-command true`.",
            view.address
        );
        let finding = check.add(
            Rule::FloatingAddressDown,
            "A floating address may be unreachable",
            &cause,
            &fix,
        );
        finding.problem.severity = Severity::Warning;
    }
}

/// Reports that the updates of DNS fail. While an update has no result yet, an open problem stays as it is.
fn check_address_records(check: &mut Check<'_>, status: &FloatingStatus) {
    let Some(records) = &status.records else { return };
    if let Some(error) = &records.error {
        let fix = "Run `shoal swarm addresses`. The leader keeps retrying.";
        check.add(
            Rule::AddressRecordsStale,
            "The address records in DNS are not being updated",
            error,
            fix,
        );
    } else if !records.is_current {
        check.unknown.push(Rule::AddressRecordsStale);
    }
}

fn check_floating_command(check: &mut Check<'_>, status: &FloatingStatus) {
    let Some(command) = &status.command else { return };
    if let Some(error) = &command.error {
        let cause = format!("Its last run {error}. The leader keeps retrying.");
        let fix = "Run `journalctl -u shoald` on the leader to see its output. It must work on every manager.";
        check.add(
            Rule::FloatingCommandFailing,
            "The swarm's floating command fails",
            &cause,
            fix,
        );
    } else if !command.is_current {
        check.unknown.push(Rule::FloatingCommandFailing);
    }
}

/// Reports that the loss of one more manager would end the quorum. A swarm with one manager has chosen to tolerate no
/// failure.
fn check_quorum(check: &mut Check<'_>) {
    let voters = check.observed.voters;
    let reachable = voters - check.observed.unreachable.len();
    let majority = voters / 2 + 1;
    if voters < 2 || reachable > majority {
        return;
    }
    // The cause is the problem of the first unreachable manager: either its node is down, or only Raft cannot reach it.
    let first_unreachable = check.observed.unreachable.keys().next();
    let explanation = first_unreachable.map(|id| {
        let only_unreachable = Key::new(Subject::Node(*id), Rule::ManagerUnreachable);
        nodes::loss(check.tables, *id).unwrap_or(only_unreachable)
    });
    let departure = || {
        let node = check.tables.nodes().find(|node| nodes::has_left(node))?;
        nodes::loss(check.tables, node.id)
    };
    let explanation = explanation.or_else(departure);
    let cause = format!(
        "The leader reaches {reachable} of {}, including itself.",
        counted(voters, "manager")
    );
    let tables = check.tables;
    let worker = tables
        .nodes()
        .find(|node| node.manager.is_none() && node.status.state == NodeState::Ready);
    let fix = match worker {
        Some(node) if voters == 2 => format!(
            "Make {} the third manager with `shoal node promote {}`.",
            display_name(node),
            node.id
        ),
        None if voters == 2 => "Add a third manager with `shoal node add --role manager USER@HOST`.".to_owned(),
        Some(_) | None => "Bring back the unreachable managers, which `shoal node ls` shows.".to_owned(),
    };
    let title = "The swarm loses its quorum if one more manager fails";
    let finding = check.add(Rule::QuorumAtRisk, title, &cause, &fix);
    finding.cause = explanation;
}

pub(super) fn check_channel(check: &mut Check<'_>, id: AlertChannelId) {
    let Some(channel) = check.tables.alert_channel(id) else {
        return;
    };
    let name = &channel.spec.name;
    check.subject = Some(subject(SubjectKind::Channel, &id, name));
    if let Some(failure) = &channel.failure {
        let title = format!("Messages to channel {name} are not delivered");
        // A restore of the swarm clears the URLs of its heartbeats.
        let fix = if channel.spec.kind == ChannelKind::Heartbeat && channel.spec.url.0.is_empty() {
            format!("Run `shoal alert rm {name}`. If the original swarm is gone, add the heartbeat again with its URL.")
        } else {
            format!(
                "Check the receiver and the channel's URL, then run `shoal alert test {name}`. For a new URL, password \
                 or private CA (--ca), remove the channel and add it again."
            )
        };
        let finding = check.add(Rule::ChannelFailing, &title, &failure.message, &fix);
        finding.problem.since = failure.since;
    }
}
