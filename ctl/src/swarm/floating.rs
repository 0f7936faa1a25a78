//! `shoal swarm addresses`, and the flags of `shoal swarm update` for floating addresses.

use std::net::IpAddr;

use clap::Args;
use shoal_api::types::{FloatingCommand, FloatingStatus, SwarmSpec};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::streams::{print_formatted, print_line};
use shoal_syntax::label::{self, FLOATING_ADDRESSES, FLOATING_COMMAND};

use crate::output::{Inspection, Listing, Row, Style};

#[derive(Args, Debug)]
#[command(next_help_heading = "Floating addresses")]
pub(super) struct FloatingFlags {
    /// Add an address that one serving node holds
    #[arg(long, value_name = "ip", value_delimiter = ',')]
    floating_address_add: Vec<IpAddr>,
    /// Remove a floating address if it exists
    #[arg(long, value_name = "ip", value_delimiter = ',')]
    floating_address_rm: Vec<IpAddr>,
    /// Shell command that the leader runs when a holder or the set of serving nodes changes; empty removes it
    #[arg(long, value_name = "command")]
    floating_command: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct AddressesArgs {
    /// Format output: 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
}

impl FloatingFlags {
    /// Returns the labels that the flags change. An empty value removes one.
    pub(super) async fn into_labels(self, spec: &SwarmSpec, client: &Client) -> Result<Vec<(String, String)>, Error> {
        let mut labels = Vec::from_iter(
            self.floating_command
                .map(|command| (FLOATING_COMMAND.to_owned(), command)),
        );
        if !self.floating_address_add.is_empty() || !self.floating_address_rm.is_empty() {
            let mut list: Vec<String> = label::entries(&spec.labels, FLOATING_ADDRESSES)
                .into_iter()
                .map(String::from)
                .collect();
            list.retain(|entry| {
                !entry
                    .parse()
                    .is_ok_and(|address| self.floating_address_rm.contains(&address))
            });
            for address in self.floating_address_add {
                if !list.iter().any(|entry| entry.parse() == Ok(address)) {
                    list.push(address.to_string());
                }
            }
            labels.push((FLOATING_ADDRESSES.to_owned(), list.join(",")));
        }
        if !labels.is_empty() {
            // An older daemon would store the labels and ignore them.
            fetch(client).await?;
        }
        Ok(labels)
    }
}

async fn fetch(client: &Client) -> Result<FloatingStatus, Error> {
    client
        .get("/shoal/swarm/addresses", "read the floating addresses")
        .fetch()
        .await
        .map_err(Error::or_unsupported)
}

pub(super) async fn addresses(args: AddressesArgs, client: &Client) -> Result<(), Error> {
    let inspection = Inspection::new(args.format.as_deref())?;
    let status = fetch(client).await?;
    if args.format.is_some() {
        return print_formatted(&inspection.render_as::<FloatingStatus>(&[serde_json::json!(status)])?);
    }
    let mut rows = Vec::new();
    for entry in status.addresses {
        let state = match entry.previous {
            _ if status.paused => "paused".to_owned(),
            _ if !entry.fault.is_empty() => entry.fault,
            Some(previous) => format!("taking over from {}", previous.name),
            None => "held".to_owned(),
        };
        let holder = entry.holder.unwrap_or_default().name;
        rows.push(
            Row::default()
                .with("Address", entry.address)
                .with("Holder", holder)
                .with("State", state),
        );
    }
    let table = vec![("Address", "ADDRESS"), ("Holder", "HOLDER"), ("State", "STATE")];
    let listing = Listing {
        table,
        extra_columns: Vec::new(),
        identifier: "Address",
        rows,
    };
    print_formatted(&listing.render(&Style::new(None, false))?)?;
    let mut serving: Vec<String> = status
        .serving
        .iter()
        .map(|node| format!("{} ({})", node.name, node.addr))
        .collect();
    serving.sort();
    let serving = if serving.is_empty() {
        "no node".to_owned()
    } else {
        serving.join(", ")
    };
    let describe = |runs: Option<FloatingCommand>, lead_in: &str| match runs {
        None => "none".to_owned(),
        Some(_) if status.paused => "paused".to_owned(),
        Some(runs) if !runs.error.is_empty() => format!("retrying; {lead_in}{}", runs.error),
        Some(runs) if runs.current => "succeeded".to_owned(),
        Some(_) => "pending".to_owned(),
    };
    print_line("")?;
    print_line(&format!("Serving: {serving}"))?;
    if status.records.is_some() {
        print_line(&format!("DNS update: {}", describe(status.records, "")))?;
    }
    print_line(&format!("Command: {}", describe(status.command, "its last run ")))
}
