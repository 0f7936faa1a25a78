//! Validation of the dependencies among services.

use std::collections::BTreeSet;

use shoal_proto::model::ServiceSpec;

use crate::store::{Tables, fold_case};

/// A dependency that the search for a cycle has yet to visit.
struct Unvisited {
    name: String,
    /// The chain of services that leads to the dependency, such as `web -> api`, for the error message.
    path: String,
}

/// Fails if the label `shoal.depends-on` is malformed, or if the service would depend on itself, directly or through
/// other services.
pub(crate) fn check_dependencies(tables: &Tables, spec: &ServiceSpec) -> Result<(), String> {
    let mut unvisited = Vec::new();
    for (name, _) in spec.dependencies()? {
        let path = spec.name.clone();
        unvisited.push(Unvisited { name, path });
    }
    let mut seen = BTreeSet::new();
    while let Some(Unvisited { name, path }) = unvisited.pop() {
        let path = format!("{path} -> {name}");
        if name.eq_ignore_ascii_case(&spec.name) {
            return Err(format!(
                "the services depend on each other in a cycle: {path}; remove one of these dependencies"
            ));
        }
        let is_first_visit = seen.insert(fold_case(&name));
        if is_first_visit && let Some(service) = tables.service_named(&name) {
            for (name, _) in service.spec.dependencies().unwrap_or_default() {
                let path = path.clone();
                unvisited.push(Unvisited { name, path });
            }
        }
    }
    Ok(())
}
