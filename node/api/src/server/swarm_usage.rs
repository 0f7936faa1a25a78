//! Handlers for the resource usage of all nodes of a swarm.

use axum::extract::State;

use super::app::App;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::swarm_usage::TaskStatsQuery;

pub(super) async fn swarm_stats(State(app): State<App>, params: Params) -> HandlerResult {
    response::json(&app.backend.swarm_usage.swarm_stats(references(&params, "node"), tasks(&params)).await?)
}

pub(super) async fn node_stats(State(app): State<App>, params: Params) -> HandlerResult {
    response::json(&app.backend.swarm_usage.node_stats(tasks(&params)).await?)
}

fn tasks(params: &Params) -> TaskStatsQuery {
    TaskStatsQuery { services: references(params, "service"), listed: params.flag_or("tasks", true) }
}

/// Returns the comma-separated values of a parameter that may also be repeated.
pub(super) fn references(params: &Params, name: &str) -> Vec<String> {
    params.all(name).join(",").split(',').filter(|value| !value.is_empty()).map(str::to_owned).collect()
}
