//! The routes that a service's labels put into effect.

use shoal_proto::model::{ServiceRoutes, ServiceSpec};

/// Returns the routes of a spec, with only its own options. For a stored service, `Tables::route_spec` has them already
/// parsed, together with the swarm's defaults.
///
/// Labels that do not parse count as no routes, because the proxy serves none for them either. Admission refuses new
/// labels of that kind, so they come from a spec that an earlier release stored. Such a service must remain updatable.
pub(crate) fn effective_routes(spec: &ServiceSpec) -> ServiceRoutes {
    match ServiceRoutes::from_labels(&spec.labels) {
        Ok(Some(routes)) => routes,
        Ok(None) | Err(_) => ServiceRoutes::default(),
    }
}
