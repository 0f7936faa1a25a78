//! Derives the order in which deployed services start and stop from the dependencies that their labels record.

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
pub(super) fn stages(stack: &str, mut waiting: Vec<Service>) -> Vec<Vec<Service>> {
    let mut stages = Vec::new();
    while !waiting.is_empty() {
        let waiting_names: Names = waiting.iter().map(|service| service.spec.name.clone()).collect();
        let is_due = |service: &mut Service| {
            let dependencies = select::dependencies(stack, &service.spec);
            dependencies.iter().all(|name| !waiting_names.contains(name))
        };
        let due: Vec<Service> = waiting.extract_if(.., is_due).collect();
        if due.is_empty() {
            // A cycle leaves no order among the rest, so they form the last stage.
            stages.push(waiting);
            break;
        }
        stages.push(due);
    }
    stages
}

/// Returns the dependencies that must be healthy or completed before the service starts, by their full names. Those
/// that only need to have started are left out.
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
