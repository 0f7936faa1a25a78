//! Converts problems, channels and silences to their API form.

use shoal_api::types;
use shoal_manager::Tables;
use shoal_proto::model::{
    AlertChannel, NodeState, NodeView, ProblemSubject, ProblemView, Reachability, ServiceView, Silence,
};

use super::timestamp;
use crate::release_author::split_login;

pub(crate) fn problem(view: ProblemView) -> types::Problem {
    let ProblemView {
        problem,
        state,
        end,
        affected,
        silenced_until,
    } = view;
    types::Problem {
        id: problem.key(),
        rule: problem.rule,
        severity: problem.severity,
        state,
        subject: subject(problem.subject),
        since: timestamp(problem.since),
        ended: end.map(|end| timestamp(end.at)),
        title: problem.title,
        cause: problem.cause,
        fix: problem.fix,
        affected: affected.into_iter().map(subject).collect(),
        silenced_until: silenced_until.map(timestamp),
    }
}

fn subject(subject: ProblemSubject) -> types::ProblemSubject {
    let ProblemSubject {
        kind,
        id,
        name,
        stack,
        service,
    } = subject;
    types::ProblemSubject {
        kind,
        id,
        name,
        stack: stack.unwrap_or_default(),
        service,
    }
}

/// Counts the nodes, managers and services, and how many of each are healthy. Jobs are not counted as services.
/// `channels` is left unset, because only an administrator may see it.
pub(crate) fn swarm_summary(nodes: &[NodeView], services: &[ServiceView]) -> types::SwarmSummary {
    let managers = nodes.iter().filter(|view| view.node.manager.is_some());
    let services = services.iter().filter(|view| !view.service.spec.mode.is_job());
    types::SwarmSummary {
        nodes: nodes.len(),
        nodes_ready: nodes
            .iter()
            .filter(|view| view.node.status.state == NodeState::Ready)
            .count(),
        managers: managers.clone().count(),
        managers_reachable: managers
            .filter(|view| view.reachability == Reachability::Reachable)
            .count(),
        services: services.clone().count(),
        services_complete: services
            .filter(|view| view.status.running >= view.status.desired)
            .count(),
        ..types::SwarmSummary::default()
    }
}

pub(crate) fn channel(channel: AlertChannel) -> types::Channel {
    let AlertChannel { spec, failure, .. } = channel;
    types::Channel {
        name: spec.name,
        kind: spec.kind,
        destination: spec.destination,
        stacks: spec.stacks,
        severity: spec.severity,
        releases: spec.releases,
        reminder_interval: spec
            .reminder_interval
            .and_then(|interval| u64::try_from(interval.as_nanos()).ok()),
        logs: spec.quotes_logs,
        failing_since: failure.as_ref().map(|failure| timestamp(failure.since)),
        error: failure.map(|failure| failure.message).unwrap_or_default(),
        signing_secret: String::new(),
    }
}

/// Converts a silence. A silenced node is shown by its hostname, or by its ID if it has been removed from the swarm.
pub(crate) fn silence(silence: Silence, tables: &Tables) -> types::Silence {
    let Silence {
        id,
        scope,
        until,
        author,
        comment,
        meta: _,
    } = silence;
    let node = scope.node.parse().ok().and_then(|id| tables.node(id));
    let (login, caller) = split_login(&author);
    types::Silence {
        id: id.to_string(),
        problem: scope.problem,
        stack: scope.stack,
        service: scope.service,
        node: node.map_or(scope.node, |node| node.description.hostname.clone()),
        comment,
        // Only a request has a duration. A response has `until` instead.
        duration: 0,
        until: timestamp(until),
        author: caller.to_owned(),
        author_login: login.to_owned(),
    }
}
