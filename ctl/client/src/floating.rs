//! Reads the floating addresses, and checks those that a command has just added.
//!
//! A floating address is a virtual IP address that one node at a time, its *holder*, serves. The holder first probes
//! the network for another machine that uses the address.

use std::net::IpAddr;
use std::time::Instant;

use shoal_api::types::{FloatingAddress, FloatingStatus, Node, SwarmSpec};
use shoal_console::error::{Error, Operation};
use shoal_console::follow::Follow;
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use shoal_syntax::label::{self, FLOATING_ADDRESSES, FLOATING_ROUTED};

use crate::Client;
use crate::limits::{FLOATING_PROBE_TIME, FLOATING_PROBE_TIMEOUT};
use crate::nodes::list_nodes;
use crate::swarm::fetch_swarm;

/// The first format version whose nodes probe an address.
const PROBES_VERSION: u32 = 17;

pub async fn fetch_floating(client: &Client) -> Result<FloatingStatus, Error> {
    let call = client.get("/shoal/swarm/addresses", "read the floating addresses");
    call.fetch().await.map_err(Error::or_unsupported)
}

/// Returns the floating addresses in a swarm's labels.
pub fn listed_addresses(spec: &SwarmSpec) -> Vec<IpAddr> {
    let entries = label::entries(&spec.labels, FLOATING_ADDRESSES);
    entries.into_iter().filter_map(|entry| entry.parse().ok()).collect()
}

/// Waits until the holders have probed the `added` addresses, and prints the managers' warnings about them.
///
/// # Errors
/// Fails if another machine has one of them. That address is removed again, because the swarm would take it when its
/// owner reboots. The `earlier` addresses, which the swarm had before this command, may be in service and always stay.
/// Also fails if another command has removed one.
pub async fn check_added(client: &Client, added: &[IpAddr], earlier: &[IpAddr]) -> Result<(), Error> {
    if added.is_empty() {
        return Ok(());
    }
    let mut follow = Follow::new(Operation::FloatingProbe, Screen::Quiet)?;
    let status = wait_for_probes(client, &mut follow, added).await?;
    let mut failures = Vec::new();
    for &address in added {
        let Some(entry) = status
            .addresses
            .iter()
            .find(|entry| entry.address.parse() == Ok(address))
        else {
            failures.push(removed_meanwhile(address));
            continue;
        };
        let fault = &entry.fault;
        let is_new = !earlier.contains(&address);
        let is_used_by_other_machine = entry.in_use;
        if !is_used_by_other_machine {
            if is_new && let Some(holder) = &entry.holder {
                warn_if_unprobed(client, address, &holder.id).await;
            }
            print_warnings(address, entry);
        } else if !is_new {
            failures.push(still_listed(address, fault));
        } else if let Err(error) = follow.fetch(|| remove_address(client, address)).await {
            failures.extend([error, still_listed(address, fault)]);
        } else {
            failures.push(removed_again(address, fault));
        }
    }
    Error::all(failures)
}

/// Returns the status once none of the `added` addresses is being probed, or the time is up.
async fn wait_for_probes(client: &Client, follow: &mut Follow, added: &[IpAddr]) -> Result<FloatingStatus, Error> {
    let started = Instant::now();
    // An address that is taken without a probe is never shown as probing, but its holder may still report a fault.
    follow.pause_for(FLOATING_PROBE_TIME).await?;
    let is_awaited = |entry: &FloatingAddress| {
        entry.probing
            && entry
                .address
                .parse::<IpAddr>()
                .is_ok_and(|address| added.contains(&address))
    };
    loop {
        let status = follow.fetch(|| fetch_floating(client)).await?;
        if !status.addresses.iter().any(is_awaited) || started.elapsed() >= FLOATING_PROBE_TIMEOUT {
            return Ok(status);
        }
        follow.pause().await?;
    }
}

fn print_warnings(address: IpAddr, entry: &FloatingAddress) {
    if entry.probing {
        note(&format!(
            "WARNING: {address} has not been probed yet; check with `shoal swarm addresses` that no other machine has it"
        ));
    }
    if !entry.fault.is_empty() {
        note(&format!("WARNING: {address} is not served yet: {}", entry.fault));
    }
    if !entry.warning.is_empty() {
        note(&format!("WARNING: {address} may be unreachable: {}", entry.warning));
    }
}

/// Warns if the holder or a manager is too old for probes, which need the support of them all.
async fn warn_if_unprobed(client: &Client, address: IpAddr, holder_id: &str) {
    // The address has been added, so a failure here must not fail the command.
    let nodes: Vec<Node> = list_nodes(client).await.unwrap_or_default();
    let mut involved = nodes
        .iter()
        .filter(|node| node.id == holder_id || node.manager_status.is_some());
    if let Some(old) = involved.find(|node| node.description.engine.format_version < PROBES_VERSION) {
        note(&format!(
            "WARNING: {address} was not probed, because {} runs an earlier release; check that no other machine has it",
            old.description.hostname
        ));
    }
}

fn removed_again(address: IpAddr, fault: &str) -> Error {
    Error::Task {
        message: format!("the floating address {address} was removed again: {fault}"),
        hint: format!(
            "choose an unused address; if only a router answers for this one, first list it in the swarm's label {FLOATING_ROUTED}"
        ),
    }
}

fn removed_meanwhile(address: IpAddr) -> Error {
    Error::Task {
        message: format!("another command has removed the floating address {address} meanwhile"),
        hint: "check that no other machine has the address, and add it again".to_owned(),
    }
}

fn still_listed(address: IpAddr, fault: &str) -> Error {
    Error::Task {
        message: format!("the floating address {address} is not served: {fault}"),
        hint: format!(
            "remove it with `shoal swarm update --floating-address-rm {address}`, or the swarm takes it once it is free"
        ),
    }
}

async fn remove_address(client: &Client, address: IpAddr) -> Result<(), Error> {
    let mut cluster = fetch_swarm(client).await?.cluster;
    let mut remaining = listed_addresses(&cluster.spec);
    remaining.retain(|listed| *listed != address);
    if remaining.is_empty() {
        cluster.spec.labels.remove(FLOATING_ADDRESSES);
    } else {
        let list: Vec<String> = remaining.iter().map(IpAddr::to_string).collect();
        cluster
            .spec
            .labels
            .insert(FLOATING_ADDRESSES.to_owned(), list.join(","));
    }
    client
        .post("/swarm/update", "remove the floating address")
        .query("version", cluster.version.index.to_string())
        .json(&cluster.spec)
        .done()
        .await
}
