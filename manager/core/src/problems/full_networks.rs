//! Explains a task that waits because its network has no free address.
//!
//! The service that has used up the addresses is often not the one that is down for lack of them.

use std::collections::BTreeSet;

use shoal_proto::model::{Network, Service, ServiceId, Task};

use super::check::{Finding, SharedCause};
use crate::explain::remedies::in_compose_file;
use crate::reconcile::allocator::exhausted_network;
use crate::store::Tables;

/// A service whose last update added replicas.
struct Growth<'a> {
    service: &'a Service,
    before: u64,
    after: u64,
}

/// Groups the services that wait for the task's network into one alert, and names the scaling that filled it.
pub(super) fn relate(tables: &Tables, finding: &mut Finding, waiting: &Service, task: &Task) {
    let Some(network) = exhausted_network(tables, task) else {
        return;
    };
    let growth = largest_growth(tables, network, waiting);
    finding.shared = Some(SharedCause::FullNetwork {
        network: network.id,
        scaled: growth.as_ref().map(|growth| growth.service.id),
    });
    let Some(Growth { service, before, after }) = growth else {
        let fix = format!(
            "`shoal network inspect --verbose {}` lists the services on the network.",
            network.id
        );
        finding.add_texts("", &fix);
        return;
    };
    let name = &service.spec.name;
    let keep = in_compose_file(&service.spec, "deploy.replicas", &before.to_string());
    finding.add_likely_cause(
        &format!("{name} was scaled from {before} to {after} replicas."),
        &format!("To free its addresses, run `shoal service scale {name}={before}`{keep}."),
    );
}

/// Considers only the waiting service's stack, because its viewers must not learn of other stacks' services.
fn largest_growth<'a>(tables: &'a Tables, network: &Network, waiting: &Service) -> Option<Growth<'a>> {
    let users: BTreeSet<ServiceId> = tables.network_tasks(network.id).map(|task| task.service).collect();
    users
        .into_iter()
        .filter_map(|id| tables.service(id))
        .filter(|service| service.spec.stack() == waiting.spec.stack())
        .filter_map(|service| growth_of(service))
        .max_by_key(|growth| growth.after - growth.before)
}

fn growth_of(service: &Service) -> Option<Growth<'_>> {
    let before = service.previous_spec.as_deref()?.mode.replicas()?;
    let after = service.spec.mode.replicas()?;
    // Going back to no replicas would be another outage.
    if before == 0 || after <= before {
        return None;
    }
    Some(Growth { service, before, after })
}
