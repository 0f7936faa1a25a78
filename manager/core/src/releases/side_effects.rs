//! Finds what a rollback changes that a user may not expect of it: the data that a service gets, and the ways to reach
//! it. Each may be just what the user wants to undo, so the rollback and the alerts that advise it only name them.

use shoal_proto::model::{PortConfig, ServiceSpec, TaskState};

use super::newer_data::{data_of_both_images, is_same_image};
use super::route_guards::missing_routes;
use crate::named_hosts::{names_other_host, servers};
use crate::store::Tables;
use crate::store::mounts::{data_paths, written_volumes};
use crate::volumes::returning::data_changes;

/// Returns a clause for each side effect of a service's return to `earlier`. Each continues "this rollback". `current` is
/// `None` if the rollback creates the service again, and `earlier` if it removes it.
pub(crate) fn side_effects(
    tables: &Tables,
    current: Option<&ServiceSpec>,
    earlier: Option<&ServiceSpec>,
) -> Vec<String> {
    let mut clauses = effects_on_data(tables, current, earlier);
    let Some(earlier) = earlier else { return clauses };
    let name = &earlier.name;
    for port in &earlier.endpoint.ports {
        let mut published = current.iter().flat_map(|current| &current.endpoint.ports);
        if !published.any(|other| is_as_open(other, port)) {
            clauses.push(format!("publishes port {} of {name} again", port.target_port));
        }
    }
    for route in missing_routes(earlier, current) {
        clauses.push(format!("gives {name} the route {route} again"));
    }
    if let Some(current) = current {
        for route in missing_routes(current, Some(earlier)) {
            clauses.push(format!("removes the route {route} from {name}"));
        }
    }
    clauses.dedup();
    clauses
}

/// Returns a warning for each of the [`side_effects`].
#[must_use]
pub fn side_effect_warnings(
    tables: &Tables,
    current: Option<&ServiceSpec>,
    earlier: Option<&ServiceSpec>,
) -> Vec<String> {
    side_effects(tables, current, earlier)
        .iter()
        .map(|clause| format!("WARNING: this rollback {clause}"))
        .collect()
}

/// Returns whether `port` publishes the container's port of `earlier`, on at least the same addresses.
fn is_as_open(port: &PortConfig, earlier: &PortConfig) -> bool {
    let has_its_addresses = port.host_address.is_none() || port.host_address == earlier.host_address;
    port.target_port == earlier.target_port && port.protocol == earlier.protocol && has_its_addresses
}

fn effects_on_data(tables: &Tables, current: Option<&ServiceSpec>, earlier: Option<&ServiceSpec>) -> Vec<String> {
    let mut clauses = Vec::new();
    match (current, earlier) {
        (Some(current), Some(earlier)) => {
            clauses = data_changes(current, earlier);
            clauses.extend(other_server(tables, current, earlier));
            if let Some(data) = newer_data(tables, current, earlier) {
                clauses.push(format!(
                    "starts a previous image of {} on {data}, whose files the current image may have converted",
                    current.name
                ));
            }
        }
        (Some(removed), None) => {
            if let Some(data) = first_data(removed) {
                clauses.push(format!("removes {}, whose writes stay in {data}", removed.name));
            }
        }
        (None, Some(created)) => {
            if let Some(data) = first_data(created) {
                // After a rename, the service with the new name has gone on writing there.
                let is_successor =
                    |spec: &ServiceSpec| spec.stack() == created.stack() && first_data(spec) == Some(data);
                let state = match tables.services().find(|other| is_successor(&other.spec)) {
                    Some(successor) => format!("{} uses now", successor.spec.name),
                    None => "may be out of date".to_owned(),
                };
                clauses.push(format!("starts {} again on {data}, which {state}", created.name));
            }
        }
        (None, None) => {}
    }
    clauses
}

/// Returns a clause if the earlier spec uses another server than the current one, as before a switch to a new database.
pub(crate) fn other_server(tables: &Tables, current: &ServiceSpec, earlier: &ServiceSpec) -> Option<String> {
    let only_of = |spec: &ServiceSpec, other: &ServiceSpec| {
        let shared = servers(tables, other);
        let is_shared = |server: &ServiceSpec| shared.iter().any(|kept| kept.name == server.name);
        let mut own = servers(tables, spec).into_iter();
        own.find(|server| first_data(server).is_some() && !is_shared(server))
    };
    let name = &current.name;
    if let Some(left) = only_of(current, earlier)
        && let Some(returning) = only_of(earlier, current)
    {
        return Some(format!(
            "makes {name} use {} again, which lacks what it has written to {}",
            returning.name, left.name
        ));
    }
    names_other_host(current, earlier)
        .then(|| format!("gives {name} the address of an earlier server, which lacks any data written to the new one"))
}

/// Returns a volume or host path that a service other than a job writes to.
fn first_data(spec: &ServiceSpec) -> Option<&str> {
    if spec.mode.is_job() {
        return None;
    }
    written_volumes(&spec.task).chain(data_paths(&spec.task)).next()
}

/// Returns a volume or host path on which the current image has been started, and which an earlier image would get.
fn newer_data<'a>(tables: &Tables, current: &'a ServiceSpec, earlier: &ServiceSpec) -> Option<&'a str> {
    let image = &current.task.container;
    let data = data_of_both_images(current, earlier)?;
    let service = tables.service_named(&current.name)?;
    let has_started = tables
        .service_tasks(service.id)
        .filter(|task| is_same_image(&task.spec.container, image))
        .any(|task| (TaskState::Starting..=TaskState::Failed).contains(&task.status.state));
    has_started.then_some(data)
}
