//! `shoal swarm addresses`, and the flags of `shoal swarm update` for floating addresses.
//!
//! A *floating address* is an IP address that one node at a time has, its *holder*. The holder is one of the *serving*
//! nodes, whose proxies serve the HTTP routes.

use std::net::IpAddr;

use clap::Args;
use shoal_api::types::{FloatingCommand, FloatingStatus, SwarmSpec};
use shoal_client::Client;
use shoal_client::floating::fetch_floating;
use shoal_console::error::Error;
use shoal_console::streams::{print_formatted, print_line};
use shoal_syntax::label::{self, FLOATING_ADDRESSES, FLOATING_COMMAND};

use crate::output::{Inspection, Listing, Row, Style};

#[derive(Args, Debug)]
#[command(next_help_heading = "Floating addresses")]
pub(super) struct FloatingFlags {
    /// Add an address that one serving node holds
    #[arg(long, value_name = "ip", value_delimiter = ',')]
    pub(super) floating_address_add: Vec<IpAddr>,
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
        let mut labels = Vec::new();
        if let Some(command) = &self.floating_command {
            labels.push((FLOATING_COMMAND.to_owned(), command.clone()));
        }
        if !self.floating_address_add.is_empty() || !self.floating_address_rm.is_empty() {
            labels.push((FLOATING_ADDRESSES.to_owned(), self.edited_addresses(spec).join(",")));
        }
        if !labels.is_empty() {
            // An older daemon would store the labels and ignore them. It lacks this endpoint, so the request fails.
            fetch_floating(client).await?;
        }
        Ok(labels)
    }

    /// Returns the swarm's floating addresses after the removals and additions. They are compared as addresses, because
    /// an IPv6 address has several spellings.
    fn edited_addresses(&self, spec: &SwarmSpec) -> Vec<String> {
        let is_removed = |entry: &str| {
            entry
                .parse()
                .is_ok_and(|address| self.floating_address_rm.contains(&address))
        };
        let entries = label::entries(&spec.labels, FLOATING_ADDRESSES);
        let mut list: Vec<String> = entries
            .into_iter()
            .filter(|entry| !is_removed(entry))
            .map(String::from)
            .collect();
        for address in &self.floating_address_add {
            if !list.iter().any(|entry| entry.parse() == Ok(*address)) {
                list.push(address.to_string());
            }
        }
        list
    }
}

pub(super) async fn addresses(args: AddressesArgs, client: &Client) -> Result<(), Error> {
    let inspection = Inspection::new(args.format.as_deref())?;
    let status = fetch_floating(client).await?;
    if args.format.is_some() {
        return print_formatted(&inspection.render_as::<FloatingStatus>(&[serde_json::json!(status)])?);
    }
    print_formatted(&address_listing(&status).render(&Style::Table)?)?;
    print_line("")?;
    print_summary(status)
}

fn address_listing(status: &FloatingStatus) -> Listing {
    let mut rows = Vec::new();
    for entry in &status.addresses {
        let state = if status.paused {
            "paused".to_owned()
        } else if !entry.fault.is_empty() {
            entry.fault.clone()
        } else if let Some(previous) = &entry.previous {
            format!("taking over from {}", previous.name)
        } else if !entry.warning.is_empty() {
            format!("held, but {}", entry.warning)
        } else {
            "held".to_owned()
        };
        let holder = entry.holder.clone().unwrap_or_default().name;
        rows.push(
            Row::default()
                .with("Address", entry.address.clone())
                .with("Holder", holder)
                .with("State", state),
        );
    }
    let table = vec![("Address", "ADDRESS"), ("Holder", "HOLDER"), ("State", "STATE")];
    Listing {
        table,
        extra_columns: Vec::new(),
        identifier: "Address",
        rows,
    }
}

/// Prints the serving nodes, the state of the update of their DNS records, and the state of `--floating-command`.
fn print_summary(status: FloatingStatus) -> Result<(), Error> {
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
    let describe = |outcome: Option<FloatingCommand>, error_prefix: &str| match outcome {
        None => "none".to_owned(),
        Some(_) if status.paused => "paused".to_owned(),
        Some(outcome) if !outcome.error.is_empty() => format!("retrying; {error_prefix}{}", outcome.error),
        Some(outcome) if outcome.current => "succeeded".to_owned(),
        Some(_) => "pending".to_owned(),
    };
    print_line(&format!("Serving: {serving}"))?;
    if status.records.is_some() {
        print_line(&format!("DNS update: {}", describe(status.records, "")))?;
    }
    print_line(&format!("Command: {}", describe(status.command, "its last run ")))
}
