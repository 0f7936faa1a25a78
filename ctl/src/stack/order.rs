//! The order in which deployed services start and stop, which their labels record.

use shoal_api::types::Service;
use shoal_plan::Names;
use shoal_syntax::label::{self, DEPENDS_ON};

use super::select;

/// What a service waits for in another before it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Healthy,
    Completed,
}

/// Groups the services so that each comes after those that it depends on.
pub(super) fn stages(stack: &str, mut rest: Vec<Service>) -> Vec<Vec<Service>> {
    let mut stages = Vec::new();
    while !rest.is_empty() {
        let names: Names = rest.iter().map(|service| service.spec.name.clone()).collect();
        let is_due = |it: &mut Service| {
            select::dependencies(stack, &it.spec)
                .iter()
                .all(|name| !names.contains(name))
        };
        let due: Vec<Service> = rest.extract_if(.., is_due).collect();
        stages.push(if due.is_empty() { std::mem::take(&mut rest) } else { due });
    }
    stages
}

/// Returns the full names of the dependencies that must have done more than start.
pub(super) fn conditions(stack: &str, service: &Service) -> Vec<(String, Condition)> {
    let mut conditions = Vec::new();
    for entry in label::entries(&service.spec.labels, DEPENDS_ON) {
        let Some((name, word)) = entry.split_once(':') else {
            continue;
        };
        let condition = match word.trim_start_matches("service_") {
            "healthy" => Condition::Healthy,
            "completed" | "completed_successfully" => Condition::Completed,
            _ => continue,
        };
        conditions.push((format!("{stack}_{}", select::key(stack, name)), condition));
    }
    conditions
}
