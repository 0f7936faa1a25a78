//! The subcommands of `shoal volume`, and the implementations of the simple ones.

use clap::Subcommand;
use hyper::Method;
use shoal_api::types::{
    ClusterVolumeSpec, NodeAvailability, Volume, VolumeForgetResponse, VolumeUpdateRequest, VolumesPruneResponse,
};
use shoal_client::Client;
use shoal_client::nodes::resolve_for_change;
use shoal_console::error::{EXIT_SUCCESS, Error, try_each};
use shoal_console::human;
use shoal_console::streams::{confirmed, note, print_formatted, print_line};

use super::create::{CreateArgs, create};
use super::list::{ListArgs, list};
use crate::flags::enum_value::parse_enum;
use crate::flags::pair::{Filter, to_filters};
use crate::output::Inspection;

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create a volume
    Create(Box<CreateArgs>),
    /// Drop the swarm's record of a local volume on one node; no data is deleted
    ///
    /// The volume stays on the node, but no task waits for it or returns to it. If it was a task's current copy, that
    /// task gets its previous copy, or starts with an empty volume.
    Forget {
        /// Take the name as a service, and give up its group's home with the volumes and host paths there
        #[arg(long)]
        home: bool,
        /// The name or ID of the node that has the copy, which may have been removed from the swarm
        #[arg(long, value_name = "node")]
        node: String,
        /// Volume name
        volume: String,
    },
    /// Display detailed information on one or more volumes
    Inspect {
        /// Format output: 'json' or a Go template
        #[arg(short, long, value_name = "string")]
        format: Option<String>,
        /// Volume names
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
    },
    /// List this node's volumes; --swarm lists those of all nodes, and --cluster only CSI volumes
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Remove unused local volumes
    Prune {
        /// Remove all unused volumes, not just anonymous ones
        #[arg(short, long)]
        all: bool,
        /// Provide filter values (e.g. "label=tier=front")
        #[arg(long, value_name = "filter")]
        filter: Vec<Filter>,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        force: bool,
    },
    /// Remove one or more volumes
    #[command(visible_alias = "remove")]
    Rm {
        /// Ignore volumes that do not exist; remove a cluster volume without calling its plugin
        #[arg(short, long)]
        force: bool,
        /// Volume names
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
    },
    /// Update a cluster volume
    Update {
        /// Cluster volume availability ("active", "pause", "drain")
        #[arg(long, value_name = "string", value_parser = parse_enum::<NodeAvailability>)]
        availability: Option<NodeAvailability>,
        /// Volume name
        volume: String,
    },
}

impl VolumeCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        let done = match self {
            Self::Create(args) => create(*args, client).await,
            Self::Forget { home, node, volume } => forget(client, home, &volume, &node).await,
            Self::Inspect { format, volumes } => inspect(client, format.as_deref(), &volumes).await,
            Self::Ls(args) => list(args, client).await,
            Self::Prune { all, filter, force } => {
                let is_confirmed = force || confirmed("WARNING! This will remove unused volumes.")?;
                if is_confirmed {
                    prune(client, all, &filter).await
                } else {
                    Ok(())
                }
            }
            Self::Rm { force, volumes } => remove(client, force, &volumes).await,
            Self::Update { availability, volume } => update(client, &volume, availability).await,
        };
        done.map(|()| EXIT_SUCCESS)
    }
}

/// Drops the managers' record of the volume `name` on a node. With `is_home`, `name` is a service, and this drops its
/// *home* instead: the record that ties the service, and those that share its data, to that node.
async fn forget(client: &Client, is_home: bool, name: &str, node: &str) -> Result<(), Error> {
    let node = resolve_for_change(client, node).await?;
    let call = if is_home {
        client.delete(format!("/shoal/services/{name}/home"), "forget the home")
    } else {
        client.delete(format!("/shoal/volume-records/{name}"), "forget the volume")
    };
    let response: VolumeForgetResponse = call.query("node", node).fetch().await.map_err(Error::or_unsupported)?;
    for text in &response.notes {
        note(text);
    }
    print_line(name)
}

async fn inspect(client: &Client, format: Option<&str>, names: &[String]) -> Result<(), Error> {
    let inspection = Inspection::new(format)?;
    let fetch = async |name: &str| {
        client
            .get(format!("/volumes/{name}"), "inspect the volume")
            .fetch()
            .await
    };
    let (found, failures) = try_each(names, fetch).await;
    print_formatted(&inspection.render_as::<Volume>(&found)?)?;
    Error::all(failures)
}

async fn prune(client: &Client, all: bool, filters: &[Filter]) -> Result<(), Error> {
    let mut filters = to_filters(filters);
    if all {
        filters
            .entry("all".to_owned())
            .or_default()
            .insert("true".to_owned(), true);
    }
    let call = client.post("/volumes/prune", "prune the volumes").filters(&filters);
    let pruned: VolumesPruneResponse = call.fetch().await?;
    if let Some(names) = pruned.volumes_deleted.filter(|names| !names.is_empty()) {
        print_line("Deleted Volumes:")?;
        names.iter().try_for_each(|name| print_line(name))?;
        print_line("")?;
    }
    let bytes = i64::try_from(pruned.space_reclaimed).unwrap_or(i64::MAX);
    print_line(&format!("Total reclaimed space: {}", human::size(bytes, 4)))
}

async fn remove(client: &Client, force: bool, names: &[String]) -> Result<(), Error> {
    let mut failures = Vec::new();
    for name in names {
        let call = client
            .delete(format!("/volumes/{name}"), "remove the volume")
            .query("force", force.to_string());
        if let Err(error) = call.done().await.and_then(|()| print_line(name)) {
            failures.push(error);
        }
    }
    Error::all(failures)
}

async fn update(client: &Client, name: &str, availability: Option<NodeAvailability>) -> Result<(), Error> {
    let path = format!("/volumes/{name}");
    let found: Volume = client.get(&path, "inspect the volume").fetch().await?;
    // For a local volume, send the request anyway and let the managers reject it.
    let volume = found.cluster_volume.unwrap_or_default();
    let availability = availability.unwrap_or(volume.spec.availability);
    let request = VolumeUpdateRequest {
        spec: Some(ClusterVolumeSpec {
            availability,
            ..volume.spec
        }),
    };
    let call = client.call(Method::PUT, path, "update the cluster volume");
    call.query("version", volume.version.index.to_string())
        .json(&request)
        .done()
        .await
}
