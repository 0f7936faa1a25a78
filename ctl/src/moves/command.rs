//! `shoal container move`, `shoal service move` and the subcommands of `shoal move`.

use clap::{Args, Subcommand};
use shoal_api::types::Move;
use shoal_client::Client;
use shoal_client::nodes::resolve_for_change;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{note, print_line};

use super::list::{ListArgs, list};
use super::watch::follow;
use crate::flags::WaitFlags;

#[derive(Debug, Subcommand)]
pub(crate) enum MoveCommand {
    /// Cancel a move
    Cancel(CancelArgs),
    /// List current and recent moves
    #[command(visible_alias = "list")]
    Ls(ListArgs),
}

#[derive(Args, Debug)]
pub(crate) struct CancelArgs {
    /// Cancel a committed move, and return to the source's copy without anything written on the target
    #[arg(short, long)]
    force: bool,
    /// The move's ID, a container's name, or SERVICE.SLOT
    #[arg(value_name = "ID")]
    id: String,
}

#[derive(Args, Debug)]
pub(crate) struct ContainerMoveArgs {
    #[command(flatten)]
    wait: WaitFlags,
    /// The name or ID of a standalone container on any node
    #[arg(value_name = "CONTAINER")]
    container: String,
    /// The target's name or ID
    #[arg(value_name = "NODE")]
    node: String,
}

#[derive(Args, Debug)]
pub(crate) struct ServiceMoveArgs {
    #[command(flatten)]
    wait: WaitFlags,
    /// The service's name or ID, with the slot if it has several replicas
    #[arg(value_name = "SERVICE[.SLOT]")]
    task: String,
    /// The target's name or ID
    #[arg(value_name = "NODE")]
    node: String,
}

impl MoveCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Cancel(args) => cancel(args, client).await,
            Self::Ls(args) => list(args, client).await,
        }
        .map(|()| EXIT_SUCCESS)
    }
}

pub(crate) async fn move_container(args: ContainerMoveArgs, client: &Client) -> Result<u8, Error> {
    let name = args.container.trim_start_matches('/');
    start(client, format!("/shoal/containers/{name}/move"), &args.node, &args.wait).await
}

pub(crate) async fn move_task(args: ServiceMoveArgs, client: &Client) -> Result<u8, Error> {
    start(
        client,
        format!("/shoal/services/{}/move", args.task),
        &args.node,
        &args.wait,
    )
    .await
}

async fn start(client: &Client, path: String, node: &str, wait: &WaitFlags) -> Result<u8, Error> {
    let node = resolve_for_change(client, node).await?;
    let created: Move = client.post(path, "start the move").query("node", node).fetch().await?;
    follow(client, vec![created], wait).await.map(|()| EXIT_SUCCESS)
}

async fn cancel(args: CancelArgs, client: &Client) -> Result<(), Error> {
    let call = client.post(format!("/shoal/moves/{}/cancel", args.id), "cancel the move");
    let cancelled: Move = call.query_if("force", args.force.then_some("1")).fetch().await?;
    if args.force {
        // After a forced cancellation, the move's error message says which node keeps which copy of the data.
        note(&cancelled.error);
    }
    print_line(&args.id)
}
