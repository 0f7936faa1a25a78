//! Handlers for container stats, process lists, disk usage and pruning.

use futures_util::{StreamExt as _, stream};

use super::app::App;
use super::call::Call;
use super::disk_totals::DiskTotals;
use super::params::parse_time;
use super::response::{self, HandlerResult};
use super::version_gates;
use crate::limits::STATS_INTERVAL;
use crate::types::{BuildCachePruneResponse, ContainerStats, Timestamp};
use crate::{ApiError, BuildCachePruneQuery, DiskUsageQuery, ErrorKind};

/// Streams samples until the container is removed. With `stream=false`, returns one sample instead, which includes the
/// previous CPU reading unless `one-shot` is set.
pub(super) async fn stats(app: &App, call: &Call) -> HandlerResult {
    let first = app.backend.usage.container_stats(call.object()).await?;
    // A container that is not running has no time of reading.
    let is_running = !first.read.is_zero();
    if !call.params.flag_or("stream", true) {
        let sample = if is_running && !call.params.flag("one-shot") {
            next_stats(app, &first).await?
        } else {
            first
        };
        return response::json(&sample);
    }
    let shutdown = app.shutdown.clone();
    let first_line = response::json_line(&first);
    let later = stream::try_unfold((app.clone(), first), |(app, previous)| async move {
        match next_stats(&app, &previous).await {
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
            Ok(next) => {
                let line = response::json_line(&next)?;
                Ok(Some((line, (app, next))))
            }
        }
    });
    Ok(response::streaming(
        "application/json",
        stream::iter([first_line]).chain(later),
        &shutdown,
    ))
}

/// Takes a sample after one interval. It includes the previous CPU reading, from which clients compute the usage.
async fn next_stats(app: &App, previous: &ContainerStats) -> Result<ContainerStats, ApiError> {
    tokio::time::sleep(STATS_INTERVAL).await;
    let current = app.backend.usage.container_stats(&previous.id).await?;
    Ok(ContainerStats {
        preread: previous.read,
        precpu_stats: previous.cpu_stats.clone(),
        ..current
    })
}

pub(super) async fn top(app: &App, call: &Call) -> HandlerResult {
    let ps_arguments = call.params.text("ps_args");
    response::json(&app.backend.usage.list_processes(call.object(), ps_arguments).await?)
}

/// From API 1.42, `type` selects what to measure.
pub(super) async fn disk_usage(app: &App, call: &Call) -> HandlerResult {
    const TYPES: [&str; 4] = ["image", "container", "volume", "build-cache"];
    let wanted = if call.version.before(42) {
        Vec::new()
    } else {
        call.params.all("type")
    };
    if let Some(unknown) = wanted.iter().find(|name| !TYPES.contains(&name.as_str())) {
        return Err(ApiError::invalid_parameter(format!(
            "unknown object type: {unknown}: use {}",
            TYPES.join(", ")
        )));
    }
    let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|wanted| wanted == name);
    let query = DiskUsageQuery {
        images: is_wanted("image"),
        containers: is_wanted("container"),
        volumes: is_wanted("volume"),
        build_cache: is_wanted("build-cache"),
    };
    let mut usage = app.backend.usage.disk_usage(query).await?;
    if let Some(images) = &mut usage.images {
        for image in images {
            version_gates::image_summary(call.version, image);
        }
    }
    if call.version.before(52) {
        return response::json(&usage);
    }
    response::json(&DiskTotals::new(&usage, call.params.flag("verbose")))
}

pub(super) async fn prune_containers(app: &App, call: &Call) -> HandlerResult {
    let query = call.params.prune_query(&["label", "label!", "until"])?;
    response::json(&app.backend.usage.prune_containers(query).await?)
}

pub(super) async fn prune_images(app: &App, call: &Call) -> HandlerResult {
    let query = call.params.prune_query(&["dangling", "label", "label!", "until"])?;
    query.filters.allow_values("dangling", &["true", "false", "1", "0"])?;
    response::json(&app.backend.usage.prune_images(query).await?)
}

/// Before API 1.42, this prunes all unused volumes. Later clients must set the `all` filter for that.
pub(super) async fn prune_volumes(app: &App, call: &Call) -> HandlerResult {
    let query = call.params.prune_query(&["all", "label", "label!"])?;
    query.filters.allow_values("all", &["true", "false", "1", "0"])?;
    let all = call.version.before(42) || query.filters.values("all").any(|value| matches!(value, "true" | "1"));
    response::json(&app.backend.usage.prune_volumes(query, all).await?)
}

fn parse_cache_until(text: &str) -> Result<Timestamp, ApiError> {
    let now = Timestamp(time::OffsetDateTime::now_utc());
    parse_time(text, now).ok_or_else(|| {
        ApiError::invalid_parameter(format!(
            r#""until" filter expects a duration (e.g., '24h') or a timestamp, but got {text:?}"#
        ))
    })
}

/// Prunes the build cache. `unused-for` is an older name for the filter `until`, and `keep-storage` for the parameter
/// `reserved-space`.
pub(super) async fn prune_build_cache(app: &App, call: &Call) -> HandlerResult {
    const FIELDS: [&str; 7] = ["description", "id", "inuse", "parent", "private", "shared", "type"];
    let filters = call
        .params
        .filters(&[FIELDS.as_slice(), &["label", "label!", "until", "unused-for"]].concat())?;
    if filters.contains("until") && filters.contains("unused-for") {
        return Err(ApiError::invalid_parameter(
            r#"conflicting filters: "until" and "unused-for": use only until"#,
        ));
    }
    if let Some(key) = filters
        .keys()
        .find(|key| !key.starts_with("label") && filters.values(key).count() > 1)
    {
        return Err(ApiError::invalid_parameter(format!(
            "filters expect only one value, but {key} has several"
        )));
    }
    let until_text = filters.values("until").chain(filters.values("unused-for")).next();
    let until = until_text.map(parse_cache_until).transpose()?;
    let bytes = |name| call.params.number::<u64>(name).map(Option::unwrap_or_default);
    let fields = FIELDS.into_iter().filter(|key| filters.contains(key));
    let query = BuildCachePruneQuery {
        all: call.params.flag("all"),
        until,
        // Each of these keys has at most one value, as checked above.
        filters: fields
            .map(|key| (key.to_owned(), filters.values(key).collect()))
            .collect(),
        reserved_space: bytes("reserved-space")?.max(bytes("keep-storage")?),
        max_used_space: bytes("max-used-space")?,
        min_free_space: bytes("min-free-space")?,
    };
    // Cache records have no labels, so `label` matches none of them and `label!` matches all.
    if filters.contains("label") {
        return response::json(&BuildCachePruneResponse::default());
    }
    response::json(&app.backend.usage.prune_build_cache(query).await?)
}
