//! Handlers for container stats, process lists and pruning.

use axum::Extension;
use axum::extract::{Path, State};
use futures_util::{StreamExt as _, stream};

use super::app::App;
use super::params::Params;
use super::response::{self, HandlerResult};
use super::version::ApiVersion;
use crate::error::{ApiError, ErrorKind};
use crate::limits::STATS_INTERVAL;
use crate::types::{BuildCachePruneResponse, ContainerStats};

/// Without `stream`, returns one sample, which includes the previous CPU reading unless `one-shot` is set. Otherwise
/// streams samples until the container is removed.
pub(super) async fn stats(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    let first = app.backend.container_stats(&id).await?;
    let is_running = !first.read.is_zero();
    if !params.flag_or("stream", true) {
        let sample = if is_running && !params.flag("one-shot") { next_stats(&app, &first).await? } else { first };
        return response::json(&sample);
    }
    let shutdown = app.shutdown.clone();
    let now = response::json_line(&first);
    let later = stream::try_unfold((app, first), |(app, last)| async move {
        match next_stats(&app, &last).await {
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            next => next.and_then(|next| Ok(Some((response::json_line(&next)?, (app, next))))),
        }
    });
    Ok(response::streaming("application/json", stream::iter([now]).chain(later), &shutdown))
}

async fn next_stats(app: &App, last: &ContainerStats) -> Result<ContainerStats, ApiError> {
    tokio::time::sleep(STATS_INTERVAL).await;
    let now = app.backend.container_stats(&last.id).await?;
    Ok(ContainerStats { preread: last.read, precpu_stats: last.cpu_stats.clone(), ..now })
}

pub(super) async fn top(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    response::json(&app.backend.list_processes(&id, params.text("ps_args")).await?)
}

pub(super) async fn prune_containers(State(app): State<App>, params: Params) -> HandlerResult {
    response::json(&app.backend.prune_containers(params.prune_query(&["label", "label!", "until"])?).await?)
}

pub(super) async fn prune_images(State(app): State<App>, params: Params) -> HandlerResult {
    let query = params.prune_query(&["dangling", "label", "label!", "until"])?;
    query.filters.allow_values("dangling", &["true", "false", "1", "0"])?;
    response::json(&app.backend.prune_images(query).await?)
}

/// Before API 1.42, this prunes all unused volumes. Later clients must set the `all` filter for that.
pub(super) async fn prune_volumes(
    State(app): State<App>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
) -> HandlerResult {
    let query = params.prune_query(&["all", "label", "label!"])?;
    query.filters.allow_values("all", &["true", "false", "1", "0"])?;
    let all = version.before(42) || query.filters.values("all").any(|value| matches!(value, "true" | "1"));
    response::json(&app.backend.prune_volumes(query, all).await?)
}

/// Shoal does not build images, so there is no build cache. Succeeding lets `docker system prune` continue.
pub(super) async fn prune_build_cache() -> HandlerResult {
    response::json(&BuildCachePruneResponse::default())
}
