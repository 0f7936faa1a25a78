//! `shoal node rm`: removes nodes from the swarm. If a node has local volumes, the command first says what happens to
//! each volume's data, and asks for confirmation.

use std::io::{self, IsTerminal};

use clap::Args;
use shoal_api::types::{Node, Service, StringMap, Swarm, VolumeRecord};
use shoal_client::Client;
use shoal_client::volume_records::{describe, fetch_records};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{agrees, note, print_line};
use shoal_syntax::label::WAIT_FOR_VOLUMES;

use crate::failure::CommandError;

const ACTION: &str = "remove the node";

#[derive(Args, Debug)]
pub(crate) struct RemoveArgs {
    /// Force remove a node from the swarm
    #[arg(short, long)]
    force: bool,
    /// Do not prompt for confirmation if the node has local volumes
    #[arg(short, long)]
    yes: bool,
    /// Names or IDs
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

pub(super) async fn remove(args: RemoveArgs, client: &Client) -> Result<u8, Error> {
    let mut failures = Vec::new();
    for node in &args.nodes {
        match remove_one(&args, client, node).await {
            Ok(()) => print_line(node)?,
            Err(error) => failures.push(error),
        }
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

async fn remove_one(args: &RemoveArgs, client: &Client, name: &str) -> Result<(), Error> {
    let path = format!("/nodes/{name}");
    let mut records = fetch_records(client, ACTION).await?;
    if !records.is_empty() {
        let node: Node = client.get(&path, ACTION).fetch().await?;
        records.retain(|record| record.node_id == node.id);
    }
    if !records.is_empty() {
        warn(client, name, &records).await?;
        let asks = !args.yes && io::stdin().is_terminal() && io::stderr().is_terminal();
        if asks && !agrees("Are you sure you want to continue?")? {
            return Err(CommandError::RemovalDeclined { node: name.to_owned() }.into());
        }
    }
    client
        .delete(path, ACTION)
        .query_if("force", args.force.then_some("1"))
        .done()
        .await
}

async fn warn(client: &Client, name: &str, records: &[VolumeRecord]) -> Result<(), Error> {
    let services: Vec<Service> = client.get("/services", ACTION).fetch().await?;
    let swarm: Swarm = client.get("/swarm", ACTION).fetch().await?;
    note(&format!(
        "WARNING: removing node {name} abandons the data in these local volumes:"
    ));
    for record in records {
        let service = services
            .iter()
            .find(|service| service.spec.name.eq_ignore_ascii_case(&record.service));
        // `waits` is whether the task stays pending, instead of starting without the data. A daemon of an earlier
        // release does not set `always_waits`, so look at the labels too.
        let waits = record.always_waits
            || service.is_some_and(|service| always_waits(&service.spec.labels, &swarm.cluster.spec.labels));
        note(&format!("  {}: {}", describe(record), consequence(record, waits)));
    }
    note(&format!(
        "To keep the data, leave the node in the swarm, bring it back if it is down, and run: shoal node update \
         --availability drain --move-volumes {name}"
    ));
    Ok(())
}

/// Returns whether a service's labels, or else the swarm's, make a task wait for its volumes even if their node is
/// removed.
fn always_waits(service: &StringMap, swarm: &StringMap) -> bool {
    let setting = service.get(WAIT_FOR_VOLUMES).or_else(|| swarm.get(WAIT_FOR_VOLUMES));
    setting.is_some_and(|value| value == "always")
}

/// Says what the removal of a volume's node means for the volume's `user`, which is the slot or global service that
/// mounts it. `waits` is whether that slot stays pending without the data.
fn consequence(record: &VolumeRecord, waits: bool) -> String {
    let VolumeRecord {
        name,
        user,
        hostname,
        recovery,
        ..
    } = record;
    let is_of_global_service = record.slot == 0;
    if !record.in_use {
        "no service mounts it".to_owned()
    } else if is_of_global_service {
        "the global service loses this node's data".to_owned()
    } else if !record.written {
        format!("{user} only reads it, and gets the volume of that name on its next node")
    } else if !record.current {
        format!("{user} has already started without this data, and can no longer return to it")
    } else if !recovery.is_empty() {
        let outcome = if waits {
            "stays pending"
        } else {
            "starts on another node without this data"
        };
        format!("{user} {outcome}; {recovery}")
    } else if waits {
        format!("{user} stays pending until you give up the data with: shoal volume forget {name} --node {hostname}")
    } else {
        format!("{user} starts on another node without this data")
    }
}
