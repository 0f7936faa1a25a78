//! Keeps a service updatable if it has a label that an earlier release stored and this one would refuse.
//!
//! Every release stores the `shoal.*` labels that it does not know. A request is refused only for the problems that it
//! adds.

use shoal_proto::model::{Labels, Service, ServiceRoutes, ServiceSpec};
use shoal_syntax::label::{self, DEVICES, PRIVILEGED, SHM_SIZE};

use super::Problems;
use super::backups::check_backup_labels;
use super::routes::check_routes;
use super::traffic::check_traffic;
use crate::labels::backups::Settings;
use crate::store::Tables;

/// Checks the labels that an earlier release may have stored without validation. It reports only the problems that the
/// service's stored spec does not have.
pub(super) fn check_later_labels(
    tables: &Tables,
    existing: Option<&Service>,
    spec: &ServiceSpec,
    problems: &mut Problems,
) {
    let mut found = all_problems(tables, existing, spec);
    if found.is_empty() {
        return;
    }
    let mut excused = existing
        .map(|service| all_problems(tables, existing, &service.spec))
        .unwrap_or_default();
    // A rollback to an earlier spec must remain possible, so the problems of that spec's own labels are excused too.
    // Those that involve other objects are not, because a secret or host that it names may be gone by now.
    if is_earlier_spec(tables, spec) {
        excused.extend(own_problems(spec));
        if let Err(problem) = ServiceRoutes::from_labels(&spec.labels) {
            excused.push(String::from(problem));
        }
        if let Err(problem) = Settings::from_labels(&spec.labels) {
            excused.push(String::from(problem));
        }
    }
    found.retain(|problem| !excused.contains(problem));
    problems.0.extend(found);
}

fn all_problems(tables: &Tables, existing: Option<&Service>, spec: &ServiceSpec) -> Vec<String> {
    let mut problems = Problems(own_problems(spec));
    check_routes(tables, existing, spec, &mut problems);
    check_backup_labels(tables, existing, spec, &mut problems);
    problems.0
}

/// Returns the problems that depend on no other object.
fn own_problems(spec: &ServiceSpec) -> Vec<String> {
    let mut problems = Problems::default();
    for row in label::SERVICE_LABELS {
        problems.add_error(row.check_value(&spec.labels));
    }
    for label in [PRIVILEGED, DEVICES, SHM_SIZE] {
        problems.add_if(spec.labels.contains_key(label), || {
            format!("label {label} applies only to containers: set it with --container-label, or outside deploy in a stack file")
        });
    }
    check_traffic(spec, &mut problems);
    problems.0
}

/// Returns whether the service had these labels and this task in a spec that a rollback can return to.
pub(crate) fn is_earlier_spec(tables: &Tables, spec: &ServiceSpec) -> bool {
    let is_same =
        |earlier: &ServiceSpec| are_same(&earlier.labels, &spec.labels, label::PREFIX) && earlier.task == spec.task;
    let revisions = spec
        .stack()
        .map(|stack| tables.stack_revisions(stack))
        .unwrap_or_default();
    let mut entries = revisions
        .iter()
        .filter_map(|revision| tables.entry_named(revision.id, &spec.name));
    let previous = tables
        .service_named(&spec.name)
        .and_then(|service| service.previous_spec.as_deref());
    previous.is_some_and(is_same) || entries.any(|entry| entry.before.as_deref().is_some_and(is_same))
}

/// Compares the labels that have this prefix.
pub(super) fn are_same(one: &Labels, other: &Labels, prefix: &str) -> bool {
    let has_prefix = |(key, _): &(&String, &String)| key.starts_with(prefix);
    one.iter().filter(has_prefix).eq(other.iter().filter(has_prefix))
}
