//! Validation of the dependencies among services.

use std::collections::BTreeSet;

use shoal_proto::model::ServiceSpec;

use crate::store::{Tables, fold_case};

/// Fails if the label is malformed, or if the service would wait for itself.
pub(crate) fn check_dependencies(tables: &Tables, spec: &ServiceSpec) -> Result<(), String> {
    let first = spec
        .dependencies()?
        .into_iter()
        .map(|(name, _)| (name, spec.name.clone()));
    let mut open: Vec<(String, String)> = first.collect();
    let mut seen = BTreeSet::new();
    while let Some((name, path)) = open.pop() {
        let path = format!("{path} -> {name}");
        if name.eq_ignore_ascii_case(&spec.name) {
            return Err(format!(
                "the services depend on each other in a cycle: {path}; remove one of these dependencies"
            ));
        }
        if seen.insert(fold_case(&name))
            && let Some(service) = tables.service_named(&name)
        {
            open.extend(
                service
                    .spec
                    .dependencies()
                    .unwrap_or_default()
                    .into_iter()
                    .map(|(next, _)| (next, path.clone())),
            );
        }
    }
    Ok(())
}
