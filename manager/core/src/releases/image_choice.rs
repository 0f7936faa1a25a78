//! Dates the choice of a service's image. Each manager has its own tags, and a rollback moves none of them, so a tag
//! from before that choice may name an image that the service has left.

use shoal_proto::model::{Service, ServiceSpec, Timestamp};

use crate::store::Tables;

/// Returns the earliest time at which the service can have got its present image, as far as the store shows.
#[must_use]
pub fn image_chosen_at(tables: &Tables, service: &Service) -> Timestamp {
    let image = &service.spec.task.container.image;
    let has_other_image = |spec: &ServiceSpec| spec.task.container.image != *image;
    let mut chosen_at = service.meta.created_at;
    for task in tables.service_tasks(service.id) {
        if task.spec.container.image != *image {
            chosen_at = chosen_at.max(task.meta.created_at);
        }
    }
    if service.previous_spec.as_deref().is_some_and(has_other_image)
        && let Some(update) = &service.update_status
    {
        chosen_at = chosen_at.max(update.started_at);
    }
    for revision in tables.stack_revisions(service.spec.stack().unwrap_or_default()) {
        let Some(entry) = tables.entry_named(revision.id, &service.spec.name) else {
            continue;
        };
        if entry.after.as_deref().is_some_and(has_other_image) {
            // That release was reverted or replaced, and `since` is its end.
            chosen_at = chosen_at.max(revision.since);
        } else if entry.before.as_deref().is_some_and(has_other_image) {
            chosen_at = chosen_at.max(revision.meta.created_at);
        }
    }
    chosen_at
}
