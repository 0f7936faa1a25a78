//! Handlers for the resource usage of all nodes of a swarm.

use super::app::App;
use super::call::Call;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::TaskStatsQuery;

pub(super) async fn swarm_stats(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.swarm_usage.swarm_stats(references(&call.params, "node"), tasks(&call.params)).await?)
}

pub(super) async fn node_stats(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.swarm_usage.node_stats(tasks(&call.params)).await?)
}

fn tasks(params: &Params) -> TaskStatsQuery {
    TaskStatsQuery { services: references(params, "service"), listed: params.flag_or("tasks", true) }
}

/// Returns the comma-separated values of a parameter that may also be repeated.
pub(super) fn references(params: &Params, name: &str) -> Vec<String> {
    params.all(name).join(",").split(',').filter(|value| !value.is_empty()).map(str::to_owned).collect()
}
