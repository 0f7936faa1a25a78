//! Collects the recorded usage of a node, a service or a route from the nodes, and adds it up.
//!
//! A series is the name under which each node records one subject's samples. A grid is the run of equal intervals into
//! which the samples are summed.

use futures_util::FutureExt as _;
use shoal_api::types::{NodeHistory, UsageHistory, UsagePoint};
use shoal_api::{ApiError, Caller, HistoryQuery, HistorySubject, NodeHistoryQuery};
use shoal_engine::events::now;
use shoal_history::limits::POINTS_MAX;
use shoal_history::{Grid, NODE_SERIES, Sample, route_series, service_series};
use shoal_manager::Tables;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Node, Timestamp};
use shoal_proxy::LATENCY_BOUNDS_MS;
use shoal_syntax::access::Right;
use shoal_worker::History;

use super::remote::NodeQueries;
use crate::convert;
use crate::limits::{NODE_STATS_TIMEOUT, NODES_ASKED_AT_ONCE};

/// Returns the history of the query's subject, summed over the nodes. `local_history` is this node's history.
pub(super) async fn of_swarm(
    queries: &NodeQueries,
    local_history: &History,
    query: HistoryQuery,
) -> Result<UsageHistory, ApiError> {
    let control = queries.swarm.control()?;
    let tables = control.tables().await?;
    // Any node may have run the service or served the route.
    let mut nodes: Vec<&Node> = tables.nodes().map(|node| &**node).collect();
    let (series, created_at) = match &query.subject {
        HistorySubject::Node(reference) => {
            let wanted = control.node(reference).await?.node;
            nodes.retain(|node| node.id == wanted.id);
            (NODE_SERIES.to_owned(), wanted.meta.created_at)
        }
        HistorySubject::Service(reference) => {
            let view = control.service(reference).await?;
            (service_series(view.service.id), view.service.meta.created_at)
        }
        HistorySubject::Route(url) => find_route(&tables, url)?,
    };
    let since = query.since.max(unix_seconds(created_at));
    let grid = Grid::covering(
        since,
        query.until,
        unix_seconds(now()),
        query.points.unwrap_or(POINTS_MAX),
    );
    let (sums, warnings) = collect(queries, local_history, nodes, &series, grid).await;
    let mut points = Vec::new();
    // A node's restarts and OOM kills include those of stacks that the caller may not see.
    let hides_tasks = series == NODE_SERIES && !Caller::current().rights.has(Right::View, None);
    for (index, mut sample) in sums.into_iter().enumerate() {
        // No node has a sample for this interval.
        if sample.seconds == 0 {
            continue;
        }
        if hides_tasks {
            sample.restarts = 0;
            sample.oom_kills = 0;
        }
        points.push(point(grid.start_of(index), &sample));
    }
    Ok(UsageHistory {
        step_seconds: grid.step,
        points,
        warnings,
    })
}

fn unix_seconds(time: Timestamp) -> u64 {
    time.since(Timestamp(0)).as_secs()
}

/// Returns this node's samples of one series.
pub(super) async fn of_node(local_history: &History, query: NodeHistoryQuery) -> Result<NodeHistory, ApiError> {
    let NodeHistoryQuery {
        series,
        since,
        step,
        count,
    } = query;
    let grid = Grid { since, step, count };
    if !grid.is_valid() {
        return Err(ApiError::invalid_parameter(format!(
            "no history has {count} steps of {step} s: use GET /shoal/history on a manager"
        )));
    }
    Ok(NodeHistory {
        samples: local_history
            .query(series, grid)
            .await
            .into_iter()
            .map(Sample::encode)
            .collect(),
    })
}

/// Returns the route's series, and when its service was created.
fn find_route(tables: &Tables, url: &str) -> Result<(String, Timestamp), ApiError> {
    let caller = Caller::current();
    for (service, spec) in tables.routed_services() {
        let is_visible = caller.rights.has(Right::View, service.spec.stack());
        if is_visible && spec.routes.iter().any(|route| route.to_string() == url) {
            return Ok((route_series(service.id, url), service.meta.created_at));
        }
    }
    Err(ApiError::not_found(format!(
        "no route has the URL {url:?}: `shoal route ls` lists them"
    )))
}

/// Returns the sum for each interval, and the warnings. It holds the responses of one batch of nodes at a time.
async fn collect(
    queries: &NodeQueries,
    local_history: &History,
    nodes: Vec<&Node>,
    series: &str,
    grid: Grid,
) -> (Vec<Sample>, Vec<String>) {
    let Grid { since, step, count } = grid;
    let path = |_| format!("/shoal/node/history?series={series}&since={since}&step={step}&count={count}");
    let local = |_| {
        let query = NodeHistoryQuery {
            series: series.to_owned(),
            since,
            step,
            count,
        };
        of_node(local_history, query).boxed()
    };
    let mut sums = vec![Sample::default(); count];
    let mut warnings = Vec::new();
    for batch in nodes.chunks(NODES_ASKED_AT_ONCE) {
        let batch = batch.iter().copied().cloned().collect();
        for (node, result) in queries.ask(batch, &path, &local, NODE_STATS_TIMEOUT).await {
            match result {
                Ok(history) => {
                    for (sum, encoded) in sums.iter_mut().zip(history.samples) {
                        sum.add(Sample::decode(&encoded));
                    }
                }
                Err(_) if node.description.format_version < FormatVersion::V14 => {
                    warnings.push(format!(
                        "node {} is too old to keep a history: upgrade it",
                        node.description.hostname
                    ));
                }
                Err(error) => warnings.push(error.to_string()),
            }
        }
    }
    (sums, warnings)
}

/// Converts the sum of the interval that begins at `start`, in Unix seconds. `sample.seconds` must not be zero.
fn point(start: u64, sample: &Sample) -> UsagePoint {
    let requests = sample.requests();
    UsagePoint {
        time: convert::timestamp(Timestamp(0) + std::time::Duration::from_secs(start)),
        cpu: sample.cpu_micros as f64 / 1e6 / sample.seconds as f64,
        memory: sample.memory_byte_seconds / sample.seconds,
        memory_peak: sample.memory_peak,
        memory_limit: sample.memory_limit,
        disk_used: sample.disk_used,
        disk_total: sample.disk_total,
        block_read: sample.block_read,
        block_written: sample.block_written,
        restarts: sample.restarts,
        oom_kills: sample.oom_kills,
        requests,
        errors: sample.errors,
        latency_mean_millis: sample.latency_micros as f64 / 1e3 / requests.max(1) as f64,
        latency_p95_millis: sample.latency_p95(LATENCY_BOUNDS_MS),
    }
}
