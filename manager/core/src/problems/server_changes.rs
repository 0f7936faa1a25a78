//! Finds what has happened to the services around a failing site, apart from their releases: a server has a new address,
//! or another client of that server has begun to use more of it.

use shoal_proto::model::{Service, TaskState, Timestamp};

use super::dependencies::Dependencies;
use super::rollbacks::was_removed;
use crate::limits::ROUTE_RELEASE_PROVEN;
use crate::names::utc;
use crate::predicates::is_live;
use crate::store::Tables;

/// Returns the cause and the fix if a service that the site may need was created again while the site kept running. The
/// errors, first reported at `onset`, may have begun with its removal.
pub(super) fn recreated_server(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'_>,
    onset: Timestamp,
) -> Option<(String, String)> {
    let running = tables
        .service_tasks(service.id)
        .filter(|task| is_live(task) && task.status.state == TaskState::Running);
    let started_at = running.map(|task| task.meta.created_at).min()?;
    let is_recreated = |other: &&Service| {
        let spec = &other.spec;
        let created_at = other.meta.created_at;
        let is_recent = started_at < created_at && onset < created_at + ROUTE_RELEASE_PROVEN;
        let is_in_stack = spec.stack() == service.spec.stack();
        is_recent && is_in_stack && spec.stack().is_some_and(|stack| was_removed(tables, stack, &spec.name))
    };
    let server = dependencies.all().find(is_recreated)?;
    let cause = format!(
        "Service {} was created again at {}, with a new address. A program that looks names up only when it starts, as \
         nginx does, still uses the old one.",
        server.spec.name,
        utc(server.meta.created_at)
    );
    let fix = format!(
        "Restart the site with `shoal service update --force {}`.",
        service.spec.name
    );
    Some((cause, fix))
}
