//! Formats dry-run results as script output.

use std::fmt::Write as _;

use shoal_manager_core::reconcile::membership::{MemberHealth, MembersView};
use shoal_manager_core::store::Tables;
use shoal_proto::model::{Forecast, HostName, NodeState, Survival};

use super::explain_output;

/// Returns the voters. Each is reachable if its node is ready.
pub(crate) fn members(tables: &Tables) -> MembersView {
    let health = |node: &shoal_proto::model::Node| {
        let reachable = node.status.state == NodeState::Ready;
        node.manager
            .as_ref()
            .map(|manager| (manager.raft_id, MemberHealth { reachable, lag: 0 }))
    };
    MembersView {
        voters: tables.nodes().filter_map(|node| health(node)).collect(),
        ..MembersView::default()
    }
}

/// Formats a forecast: one line for each service, each changed task and each waiting task.
pub(crate) fn forecast(result: &Forecast) -> String {
    let mut text = String::new();
    result
        .notes
        .iter()
        .for_each(|note| writeln!(text, "note: {note}").unwrap());
    for service in &result.services {
        let counts = (
            service.before,
            service.after,
            service.desired,
            service.min_running,
            service.unchanged,
        );
        let (before, after, desired, min_running, unchanged) = counts;
        let update = &service.update;
        let name = &service.name;
        writeln!(
            text,
            "{name}: {before} -> {after} of {desired}, minimum {min_running}, {unchanged} unchanged {update}"
        )
        .unwrap();
        for task in &service.tasks {
            let host = |host: &Option<HostName>| host.as_ref().map_or_else(|| "-".to_owned(), |it| it.hostname.clone());
            writeln!(
                text,
                "  {} {:?} {} -> {}",
                task.name,
                task.change,
                host(&task.from),
                host(&task.to)
            )
            .unwrap();
        }
        if service.omitted > 0 {
            writeln!(text, "  {} more", service.omitted).unwrap();
        }
        for waiting in &service.waiting {
            text.extend(
                explain_output::task(waiting)
                    .lines()
                    .map(|line| format!("  | {line}\n")),
            );
        }
    }
    let suffix = if result.is_complete { "" } else { ", unfinished" };
    writeln!(text, "duration {} ms{suffix}", result.duration.as_millis()).unwrap();
    text
}

/// Formats a failure analysis: one line for each failure domain and each loss.
pub(crate) fn survival(result: &Survival) -> String {
    let voters = result.managers;
    let reachable = result.managers_reachable;
    let expendable = result.managers_expendable;
    let mut text = format!("managers {voters}, reachable {reachable}, fault tolerance {expendable}\n");
    for domain in &result.domains {
        let hosts: Vec<&str> = domain.hosts.iter().map(|host| host.hostname.as_str()).collect();
        let verdict = if domain.survives() {
            "survives"
        } else {
            "does not survive"
        };
        let quorum = if domain.loses_quorum { " without quorum" } else { "" };
        let name = &domain.name;
        let managers = domain.managers;
        writeln!(
            text,
            "{name} ({}), {managers} managers: {verdict}{quorum}",
            hosts.join(" ")
        )
        .unwrap();
        for loss in &domain.losses {
            let name = &loss.name;
            let before = loss.before;
            let after = loss.after;
            writeln!(text, "  {name} {before} -> {after}: {}; {}", loss.reason, loss.remedy).unwrap();
        }
        domain
            .volumes
            .iter()
            .for_each(|volume| writeln!(text, "  volume {volume}").unwrap());
    }
    text
}
