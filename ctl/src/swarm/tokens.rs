//! `shoal swarm join-token`: shows and rotates join tokens.

use clap::{Args, ValueEnum};
use shoal_api::types::{Node, Swarm, SystemInfo};
use shoal_client::Client;
use shoal_client::swarm::fetch_swarm;
use shoal_console::error::Error;
use shoal_console::escape;
use shoal_console::streams::{print, print_line};

use super::settings::{Rotation, send};

#[derive(Args, Debug)]
pub(crate) struct JoinTokenArgs {
    /// Only display token
    #[arg(short, long)]
    quiet: bool,
    /// Rotate join token
    #[arg(long)]
    rotate: bool,
    /// Role that the token grants
    #[arg(value_name = "worker|manager")]
    role: JoinRole,
}

/// The role of a node that joins with a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum JoinRole {
    Worker,
    Manager,
}

impl JoinRole {
    fn as_str(self) -> &'static str {
        match self {
            Self::Worker => "worker",
            Self::Manager => "manager",
        }
    }

    fn token(self, swarm: &Swarm) -> &str {
        match self {
            Self::Worker => &swarm.join_tokens.worker,
            Self::Manager => &swarm.join_tokens.manager,
        }
    }
}

pub(crate) async fn join_token(args: JoinTokenArgs, client: &Client) -> Result<(), Error> {
    let role = args.role;
    let mut swarm = fetch_swarm(client).await?;
    if args.rotate {
        let rotation = Rotation {
            worker: role == JoinRole::Worker,
            manager: role == JoinRole::Manager,
            ..Rotation::default()
        };
        send(client, swarm.cluster.version.index, &swarm.cluster.spec, rotation).await?;
        swarm = fetch_swarm(client).await?;
        if !args.quiet {
            print(&format!("Successfully rotated {} join token.\n\n", role.as_str()))?;
        }
    }
    if args.quiet {
        return print_line(role.token(&swarm));
    }
    let info: SystemInfo = client.get("/info", "find this node").fetch().await?;
    print(&join_text(client, &info.swarm.node_id, role, &swarm).await?)
}

/// Returns the instructions for joining, with the token and a manager's address.
pub(super) async fn join_text(client: &Client, node: &str, role: JoinRole, swarm: &Swarm) -> Result<String, Error> {
    let node: Node = client.get(format!("/nodes/{node}"), "find this node").fetch().await?;
    let address = escape::line(&node.manager_status.map(|status| status.addr).unwrap_or_default());
    let role_name = role.as_str();
    let token = role.token(swarm);
    Ok(format!(
        "To add a {role_name} to this swarm, run the following command:\n\n    shoal swarm join --token {token} {address}\n\n"
    ))
}
