//! Handlers that list and inspect this node's containers and return their logs.

use super::app::App;
use super::call::Call;
use super::logs;
use super::response::{self, HandlerResult};
use super::{version_gates, visible};
use crate::{Caller, ContainerListQuery};

pub(super) async fn list(app: &App, call: &Call) -> HandlerResult {
    let params = &call.params;
    // docker-py sends -1 for "no limit".
    let limit = params
        .number::<i64>("limit")?
        .and_then(|limit| u64::try_from(limit).ok())
        .filter(|limit| *limit > 0);
    let mut query = ContainerListQuery {
        all: params.flag("all"),
        limit,
        size: params.flag("size"),
        filters: params.filters(FILTERS)?,
    };
    query.filters.allow_values("status", STATUSES)?;
    query
        .filters
        .allow_values("health", &["starting", "healthy", "unhealthy", "none"])?;
    query.filters.allow_values("is-task", &["true", "false", "1", "0"])?;
    let caller = Caller::current();
    if limit.is_some() && !caller.is_admin() {
        // The limit applies below, to the containers that the caller may see. It implies `all`.
        query.limit = None;
        query.all = true;
    }
    let mut containers = app.backend.containers.list_containers(query).await?;
    containers.retain(|container| caller.sees_container(&container.labels));
    containers.truncate(limit.map_or(usize::MAX, |limit| limit as usize));
    if call.version.before(52) {
        for container in &mut containers {
            container.health = None;
        }
    }
    response::json(&containers)
}

pub(super) async fn inspect(app: &App, call: &Call) -> HandlerResult {
    // A container can also be named by a link to it, as `CONTAINER/ALIAS`, which is two parameters of the path.
    let name = call.path.join("/");
    let mut container = app
        .backend
        .containers
        .inspect_container(&name, call.params.flag("size"))
        .await?;
    visible::container(&mut container);
    version_gates::container_inspect(call.version, &mut container);
    response::json(&container)
}

pub(super) async fn logs(app: &App, call: &Call) -> HandlerResult {
    let (query, line_format) = logs::parse_params(&call.params)?;
    let feed = app.backend.containers.container_logs(call.object(), query).await?;
    Ok(logs::stream(feed, line_format, call.version, &app.shutdown))
}

/// The valid values of the `status` filter.
const STATUSES: &[&str] = &[
    "created",
    "running",
    "paused",
    "restarting",
    "removing",
    "exited",
    "dead",
];

const FILTERS: &[&str] = &[
    "ancestor",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
];
