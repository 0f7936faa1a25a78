//! Where this host has ways to beside the default one: no network of the swarm should take those addresses.

use shoal_proto::model::HostRoute;

use super::limits::{HOST_ROUTES_MAX, HOST_ROUTES_PERIOD};
use super::netlink::RouteChannel;

/// The IPv4 routes of this host but the default and those to networks of containers, at most [`HOST_ROUTES_MAX`], the
/// widest first. None when the kernel does not tell. Blocks briefly.
#[must_use]
pub fn host_routes() -> Vec<HostRoute> {
    let found = RouteChannel::open(0).and_then(|mut routes| routes.host_routes());
    let mut routes = found.unwrap_or_else(|error| {
        tracing::warn!(
            error = &error as &dyn std::error::Error,
            "networks may take addresses that this host has routes to"
        );
        Vec::new()
    });
    routes.sort_unstable_by_key(|route| (route.subnet.prefix, *route));
    routes.dedup();
    routes.truncate(HOST_ROUTES_MAX);
    routes
}

/// Waits until they are others than these.
pub async fn host_routes_changed_from(told: &[HostRoute]) {
    loop {
        tokio::time::sleep(HOST_ROUTES_PERIOD).await;
        // Without a thread to look there is no news.
        if tokio::task::spawn_blocking(host_routes).await.is_ok_and(|routes| routes != told) {
            return;
        }
    }
}
