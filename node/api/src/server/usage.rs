//! What containers use, what runs in them, and the removal of what nobody needs.

use axum::Extension;
use axum::extract::{Path, State};
use futures_util::{StreamExt as _, stream};

use super::answer::{self, Answer};
use super::app::App;
use super::params::Params;
use super::version::ApiVersion;
use crate::error::{ApiError, ErrorKind};
use crate::limits::STATS_INTERVAL;
use crate::types::{BuildCachePruneResponse, ContainerStats};

/// Once, as a difference between two moments unless one alone is asked for, or moment after moment until it is removed.
pub(super) async fn stats(State(app): State<App>, Path(id): Path<String>, params: Params) -> Answer {
    let first = app.backend.container_stats(&id).await?;
    let is_running = !first.read.is_zero();
    if !params.flag_or("stream", true) {
        let shown = if is_running && !params.flag("one-shot") { next_stats(&app, &first).await? } else { first };
        return answer::json(&shown);
    }
    let shutdown = app.shutdown.clone();
    let now = answer::json_line(&first);
    let later = stream::try_unfold((app, first), |(app, last)| async move {
        match next_stats(&app, &last).await {
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            next => next.and_then(|next| Ok(Some((answer::json_line(&next)?, (app, next))))),
        }
    });
    Ok(answer::streaming("application/json", stream::iter([now]).chain(later), &shutdown))
}

async fn next_stats(app: &App, last: &ContainerStats) -> Result<ContainerStats, ApiError> {
    tokio::time::sleep(STATS_INTERVAL).await;
    let now = app.backend.container_stats(&last.id).await?;
    Ok(ContainerStats { preread: last.read, precpu_stats: last.cpu_stats.clone(), ..now })
}

pub(super) async fn top(State(app): State<App>, Path(id): Path<String>, params: Params) -> Answer {
    answer::json(&app.backend.list_processes(&id, params.text("ps_args")).await?)
}

pub(super) async fn prune_containers(State(app): State<App>, params: Params) -> Answer {
    answer::json(&app.backend.prune_containers(params.prune_query(&["label", "label!", "until"])?).await?)
}

pub(super) async fn prune_images(State(app): State<App>, params: Params) -> Answer {
    let query = params.prune_query(&["dangling", "label", "label!", "until"])?;
    query.filters.allow_values("dangling", &["true", "false", "1", "0"])?;
    answer::json(&app.backend.prune_images(query).await?)
}

/// Clients before 1.42 mean all; later ones say so.
pub(super) async fn prune_volumes(
    State(app): State<App>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
) -> Answer {
    let query = params.prune_query(&["all", "label", "label!"])?;
    query.filters.allow_values("all", &["true", "false", "1", "0"])?;
    let all = version.before(42) || query.filters.values("all").any(|value| matches!(value, "true" | "1"));
    answer::json(&app.backend.prune_volumes(query, all).await?)
}

/// Nothing is built here, so nothing is kept of it: who cleans up all goes on.
pub(super) async fn prune_build_cache() -> Answer {
    answer::json(&BuildCachePruneResponse::default())
}
