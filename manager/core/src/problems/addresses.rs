//! Explains a failure by a host in the service's settings that no service answers to. It never quotes that host.

use shoal_proto::model::ServiceSpec;

use super::spec_changes::variable_name;
use super::undo::service_rollback;
use crate::named_hosts::{host_in, hosts, is_unresolved, resolves_to};
use crate::store::Tables;

/// Returns the cause and the fix if no service answers to one of the spec's hosts. This needs no history, which
/// `stack rm` deletes.
pub(super) fn unresolved(tables: &Tables, spec: &ServiceSpec) -> Option<(String, String)> {
    let host = hosts(spec).into_iter().find(|host| is_unresolved(tables, spec, host))?;
    let mut entries = spec
        .task
        .container
        .env
        .iter()
        .filter(|entry| host_in(entry) == Some(host));
    let cause = match entries.find_map(|entry| variable_name(entry)) {
        Some(name) => {
            format!("Its settings name a host that is not a service on its networks, in the variable {name}.")
        }
        None => "Its settings name a host that is not a service on its networks.".to_owned(),
    };
    for other in tables.services() {
        if let Some(previous) = other.previous_spec.as_deref()
            && resolves_to(tables, spec, host, previous)
        {
            let name = &other.spec.name;
            return Some((
                format!("{cause} Service {name} has left the network or lost that alias."),
                service_rollback(tables, other, "that"),
            ));
        }
    }
    let fix = "If that service or its stack was removed, run `shoal up` in the directory of its project.";
    Some((cause, fix.to_owned()))
}
