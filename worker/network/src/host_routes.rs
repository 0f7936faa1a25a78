//! Lists the host's non-default routes, so that swarm networks can avoid those address ranges.

use shoal_proto::model::HostRoute;
use shoal_spawn::spawn_blocking;

use super::limits::{HOST_ROUTES_MAX, HOST_ROUTES_PERIOD};
use super::netlink::RouteChannel;

/// Returns up to [`HOST_ROUTES_MAX`] of this host's IPv4 routes and IPv6 LANs, widest first, excluding the default
/// route and container networks. Returns an empty list if the routes cannot be read. Blocks briefly.
#[must_use]
pub fn host_routes() -> Vec<HostRoute> {
    let found = RouteChannel::open_without_retiring().and_then(|mut routes| routes.host_routes());
    let mut routes = found.unwrap_or_else(|error| {
        tracing::warn!(
            error = &error as &dyn std::error::Error,
            "failed to read the host's routes; new networks may overlap them"
        );
        Vec::new()
    });
    routes.sort_by_key(|route| (route.subnet.prefix, *route));
    routes.dedup();
    routes.truncate(HOST_ROUTES_MAX);
    routes
}

/// Waits until the host's routes differ from `known`.
pub async fn host_routes_changed_from(known: &[HostRoute]) {
    loop {
        tokio::time::sleep(HOST_ROUTES_PERIOD).await;
        // If the blocking task cannot run, assume that nothing changed.
        if spawn_blocking(host_routes).await.is_ok_and(|routes| routes != known) {
            return;
        }
    }
}
