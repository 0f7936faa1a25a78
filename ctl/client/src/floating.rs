//! Reads the floating addresses, and checks those that a command has just added.
//!
//! A floating address is a virtual IP address that one node at a time, its *holder*, serves. The holder first probes
//! the network for another machine that uses the address.

use std::net::IpAddr;
use std::time::Instant;

use shoal_api::types::FloatingStatus;
use shoal_console::error::Error;
use shoal_console::streams::note;
use tokio::time::sleep;

use crate::Client;
use crate::limits::{FLOATING_PROBE_POLL, FLOATING_PROBE_TIME};

/// The words that mark a fault as an address conflict. The API has no field that distinguishes it from a temporary fault.
const IN_USE: &str = " finds it in use by ";

pub async fn fetch_floating(client: &Client) -> Result<FloatingStatus, Error> {
    let call = client.get("/shoal/swarm/addresses", "read the floating addresses");
    call.fetch().await.map_err(Error::or_unsupported)
}

/// Waits until the holders have probed the `added` addresses, and prints the managers' warnings about them.
///
/// # Errors
/// Fails if another machine has one of them.
pub async fn check_added(client: &Client, added: &[IpAddr]) -> Result<(), Error> {
    if added.is_empty() {
        return Ok(());
    }
    let started = Instant::now();
    loop {
        let mut status = fetch_floating(client).await?;
        status
            .addresses
            .retain(|entry| entry.address.parse().is_ok_and(|address| added.contains(&address)));
        if let Some(entry) = status.addresses.iter().find(|entry| entry.fault.contains(IN_USE)) {
            let address = &entry.address;
            return Err(Error::Task {
                message: format!("the floating address {address} is not served: {}", entry.fault),
                hint: format!(
                    "remove it with `shoal swarm update --floating-address-rm {address}`, or the swarm takes it once it is free"
                ),
            });
        }
        if started.elapsed() >= FLOATING_PROBE_TIME {
            for entry in status.addresses.iter().filter(|entry| !entry.fault.is_empty()) {
                note(&format!(
                    "WARNING: {} is not served yet: {}",
                    entry.address, entry.fault
                ));
            }
            for entry in status.addresses.iter().filter(|entry| !entry.warning.is_empty()) {
                note(&format!(
                    "WARNING: {} may be unreachable: {}",
                    entry.address, entry.warning
                ));
            }
            return Ok(());
        }
        sleep(FLOATING_PROBE_POLL).await;
    }
}
