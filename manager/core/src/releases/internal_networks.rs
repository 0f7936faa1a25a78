//! Warns of a service that has only internal networks, but can still connect to the outside. A route or a published port
//! attaches its tasks to the ingress network, which gives them a default route.

use shoal_proto::model::ServiceSpec;
use shoal_syntax::label::ROUTE;

use crate::store::Tables;

pub(super) fn egress_warning(tables: &Tables, spec: &ServiceSpec) -> Option<String> {
    let is_internal = |target: &str| {
        tables
            .resolve_network(target)
            .is_some_and(|network| network.spec.internal)
    };
    let networks = &spec.task.networks;
    let seems_isolated = !networks.is_empty() && networks.iter().all(|network| is_internal(&network.target));
    let is_reachable = spec.labels.contains_key(ROUTE) || !spec.endpoint.ports.is_empty();
    (seems_isolated && is_reachable).then(|| {
        format!(
            "WARNING: {} has only internal networks, but its route or published port lets it connect to the outside; to \
             prevent that, give the route or the port to a proxy in front of it",
            spec.name
        )
    })
}
