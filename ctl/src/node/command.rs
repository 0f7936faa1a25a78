//! The subcommands of `shoal node`.

use clap::{Args, Subcommand};
use shoal_api::types::NodeRole;
use shoal_client::Client;
use shoal_console::error::Error;

use super::change::{UpdateArgs, change_roles, update};
use super::list::list;
use super::remove::{RemoveArgs, remove};
use super::show::{InspectArgs, TasksArgs, inspect, tasks};
use super::stats::{NodeStatsArgs, stats};
use crate::flags::ListFlags;
use crate::hosts::{AddArgs, RebootArgs, RetireArgs, add, reboot, retire};

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Install Shoal on hosts over SSH, and join them to the swarm
    Add(AddArgs),
    /// Demote one or more nodes from manager in the swarm
    Demote(NodesArgs),
    /// Display detailed information on one or more nodes
    Inspect(InspectArgs),
    /// List nodes in the swarm
    #[command(visible_alias = "list")]
    Ls(ListFlags),
    /// Promote one or more nodes to manager in the swarm
    Promote(NodesArgs),
    /// List tasks running on one or more nodes, defaults to current node
    Ps(TasksArgs),
    /// Reboot hosts one at a time over SSH; tasks with local data wait for their host, and others move first
    Reboot(RebootArgs),
    /// Drain, demote and remove a node, and have its host leave the swarm; refuses to abandon data
    Retire(RetireArgs),
    /// Remove one or more nodes from the swarm
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
    /// Display a live stream of the resource usage of nodes
    Stats(NodeStatsArgs),
    /// Update a node
    Update(UpdateArgs),
}

#[derive(Args, Debug)]
pub(crate) struct NodesArgs {
    /// Names or IDs
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

impl NodeCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Add(args) => add(args, client).await,
            Self::Demote(args) => change_roles(client, &args.nodes, NodeRole::Worker).await,
            Self::Inspect(args) => inspect(args, client).await,
            Self::Ls(flags) => list(flags, client).await,
            Self::Promote(args) => change_roles(client, &args.nodes, NodeRole::Manager).await,
            Self::Ps(args) => tasks(args, client).await,
            Self::Reboot(args) => reboot(args, client).await,
            Self::Retire(args) => retire(args, client).await,
            Self::Rm(args) => remove(args, client).await,
            Self::Stats(args) => stats(args, client).await,
            Self::Update(args) => update(args, client).await,
        }
    }
}
