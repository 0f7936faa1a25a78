//! The routes that a service's labels put into effect.

use shoal_proto::model::{ServiceRoutes, ServiceSpec};

/// Returns the routes in a spec's labels, without the swarm's default options. For a stored service,
/// `Tables::route_spec` has them already parsed, with those defaults.
///
/// Labels that do not parse count as no routes, as they do for the proxy. Admission refuses such labels, but an earlier
/// release may have stored them, and that service must remain updatable.
pub(crate) fn effective_routes(spec: &ServiceSpec) -> ServiceRoutes {
    match ServiceRoutes::from_labels(&spec.labels) {
        Ok(Some(routes)) => routes,
        Ok(None) | Err(_) => ServiceRoutes::default(),
    }
}
