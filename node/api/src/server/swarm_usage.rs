//! Handlers for the resource usage of all nodes of a swarm.

use super::app::App;
use super::call::Call;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::types::Timestamp;
use crate::{ApiError, HistoryQuery, HistorySubject, NodeHistoryQuery, TaskStatsQuery};

pub(super) async fn swarm_stats(app: &App, call: &Call) -> HandlerResult {
    let nodes = references(&call.params, "node");
    response::json(&app.backend.swarm_usage.swarm_stats(nodes, tasks(&call.params)).await?)
}

pub(super) async fn node_stats(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.swarm_usage.node_stats(tasks(&call.params)).await?)
}

pub(super) async fn swarm_history(app: &App, call: &Call) -> HandlerResult {
    let params = &call.params;
    let subject = match ["node", "service", "route"].map(|name| params.text(name)) {
        [node, "", ""] if !node.is_empty() => HistorySubject::Node(node.to_owned()),
        ["", service, ""] if !service.is_empty() => HistorySubject::Service(service.to_owned()),
        ["", "", url] if !url.is_empty() => HistorySubject::Route(url.to_owned()),
        _ => {
            return Err(ApiError::invalid_parameter(
                "set exactly one of the parameters node, service and route",
            ));
        }
    };
    // A time before 1970 counts as zero.
    let seconds = |time: Timestamp| time.0.unix_timestamp().try_into().unwrap_or(0);
    let since = params.time("since")?.map_or(0, seconds);
    let until = params.time("until")?.map_or(u64::MAX, seconds);
    if until < since {
        return Err(ApiError::invalid_parameter(format!(
            "`since` time ({since}) cannot be after `until` time ({until})"
        )));
    }
    let query = HistoryQuery {
        subject,
        since,
        until,
        points: params.number("points")?,
    };
    response::json(&app.backend.swarm_usage.swarm_history(query).await?)
}

pub(super) async fn node_history(app: &App, call: &Call) -> HandlerResult {
    let query = NodeHistoryQuery {
        series: call.params.text("series").to_owned(),
        since: call.params.number("since")?.unwrap_or(0),
        step: call.params.number("step")?.unwrap_or(0),
        count: call.params.number("count")?.unwrap_or(0),
    };
    response::json(&app.backend.swarm_usage.node_history(query).await?)
}

fn tasks(params: &Params) -> TaskStatsQuery {
    TaskStatsQuery {
        services: references(params, "service"),
        listed: params.flag_or("tasks", true),
    }
}

/// Returns the comma-separated values of a parameter that may also be repeated.
pub(super) fn references(params: &Params, name: &str) -> Vec<String> {
    params
        .all(name)
        .join(",")
        .split(',')
        .filter(|value| !value.is_empty())
        .map(str::to_owned)
        .collect()
}
