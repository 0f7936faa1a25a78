//! `shoal volume ls`.

use clap::Args;
use shoal_api::types::{ClusterVolume, Volume, VolumeListResponse};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::order::natural;
use shoal_console::streams::{note, print_formatted};

use super::copies::list_copies;
use crate::flags::ListFlags;
use crate::output::{Listing, Row};

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Display only cluster (CSI) volumes, with their status; unrelated to --swarm
    #[arg(long)]
    cluster: bool,
    #[command(flatten)]
    flags: ListFlags,
    /// Display the volumes of all nodes, each copy with its size, its users and whether it is the current one
    #[arg(long, conflicts_with = "cluster")]
    swarm: bool,
}

pub(super) async fn list(args: ListArgs, client: &Client) -> Result<(), Error> {
    if args.swarm {
        return list_copies(&args.flags, client).await;
    }
    let call = client
        .get("/volumes", "list the volumes")
        .filters(&args.flags.filters());
    let VolumeListResponse { mut volumes, warnings } = call.fetch().await?;
    for warning in warnings.iter().flatten() {
        note(warning);
    }
    volumes.retain(|volume| !args.cluster || volume.cluster_volume.is_some());
    volumes.sort_by(|left, right| natural(&left.name, &right.name));
    let name = ("Name", "VOLUME NAME");
    let driver = ("Driver", "DRIVER");
    let cluster_columns = vec![
        name,
        ("Group", "GROUP"),
        driver,
        ("Availability", "AVAILABILITY"),
        ("Status", "STATUS"),
    ];
    let extra_columns = [
        &cluster_columns[..],
        &[("Scope", "SCOPE"), ("Mountpoint", "MOUNTPOINT"), ("Labels", "LABELS")],
    ]
    .concat();
    let table = if args.cluster {
        cluster_columns
    } else {
        vec![driver, name]
    };
    let listing = Listing {
        table,
        extra_columns,
        identifier: "Name",
        rows: volumes.iter().map(row).collect(),
    };
    print_formatted(&listing.render(&args.flags.style())?)
}

fn row(volume: &Volume) -> Row {
    let cluster_field =
        |text: fn(&ClusterVolume) -> String| volume.cluster_volume.as_ref().map_or("N/A".to_owned(), text);
    let labels: Vec<String> = volume
        .labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let error = volume
        .status
        .get("Error")
        .and_then(|error| error.as_str())
        .map(|error| format!(": {error}"))
        .unwrap_or_default();
    Row::default()
        .with("Name", &volume.name)
        .with("Driver", &volume.driver)
        .with("Scope", &volume.scope)
        .with("Mountpoint", &volume.mountpoint)
        .with("Labels", labels.join(","))
        .with("Group", cluster_field(|cluster| cluster.spec.group.clone()))
        .with(
            "Availability",
            cluster_field(|cluster| format!("{:?}", cluster.spec.availability).to_lowercase()),
        )
        .with("Status", cluster_field(status) + &error)
}

fn status(volume: &ClusterVolume) -> String {
    if volume.info.is_none() {
        return "pending creation".to_owned();
    }
    match volume.publish_status.len() {
        0 => "created".to_owned(),
        1 => "in use (1 node)".to_owned(),
        nodes => format!("in use ({nodes} nodes)"),
    }
}
