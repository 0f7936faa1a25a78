//! `shoal node update`, `promote` and `demote`. Each fetches the node's current spec, changes it and sends it back.

use clap::Args;
use shoal_api::types::{Move, Node, NodeAvailability, NodeRole, NodeSpec};
use shoal_client::Client;
use shoal_client::drain::wait_for_drain;
use shoal_client::maintenance::fetch_run;
use shoal_client::nodes::resolve_for_change;
use shoal_client::volume_records::drain_warning;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{note, print_line};
use shoal_hosts::{WithoutLogin, check_command_has_ended};
use shoal_syntax::label::MAINTENANCE;

use crate::failure::FlagError;
use crate::flags::WaitFlags;
use crate::flags::enum_value::parse_enum;
use crate::flags::pair::{Pair, to_map};
use crate::moves::follow;

#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    /// Availability of the node ("active", "pause", "drain")
    #[arg(long, value_name = "string", value_parser = parse_enum::<NodeAvailability>)]
    availability: Option<NodeAvailability>,
    /// Add or update a node label ("key=value")
    #[arg(long, value_name = "list")]
    label_add: Vec<Pair>,
    /// Remove a node label if exists
    #[arg(long, value_name = "list")]
    label_rm: Vec<String>,
    /// With "--availability drain", move tasks with their local volumes to other nodes
    #[arg(long)]
    move_volumes: bool,
    #[command(flatten)]
    moves: WaitFlags,
    /// Role of the node ("worker", "manager")
    #[arg(long, value_name = "string", value_parser = parse_enum::<NodeRole>)]
    role: Option<NodeRole>,
    /// Wait until a drained node has no tasks left
    #[arg(long)]
    wait: bool,
    /// The node's name or ID
    #[arg(value_name = "NODE")]
    node: String,
}

pub(crate) async fn update(args: UpdateArgs, client: &Client) -> Result<u8, Error> {
    args.check_move_flags()?;
    let mut node = fetch(client, &args.node).await?;
    // An earlier daemon fails the request for the run, because it knows none.
    if args.label_rm.iter().any(|label| label == MAINTENANCE)
        && let Ok(Some(run)) = fetch_run(client).await
        && run.node_id == node.id
    {
        check_command_has_ended(client, &node, WithoutLogin::Warn).await?;
    }
    let old_spec = node.spec.clone();
    args.apply(&mut node)?;
    let moves = if args.move_volumes {
        drain_with_volumes(client, &node, &old_spec).await?
    } else {
        send(client, &node).await?;
        Vec::new()
    };
    print_line(&args.node)?;
    let is_about_drain = args.availability.is_some() || args.wait;
    if node.spec.availability != NodeAvailability::Drain || !is_about_drain {
        return Ok(EXIT_SUCCESS);
    }
    let outcome = follow_drain(&args, client, &node, moves.clone()).await;
    // Warn about the volumes that stay on the node. Those whose moves continue in the background do not count.
    let unfinished_moves = if args.moves.detach { moves.as_slice() } else { &[] };
    let is_interrupted = matches!(outcome, Err(Error::Interrupted(_)));
    if !is_interrupted && let Some(warning) = drain_warning(client, &node, unfinished_moves).await {
        note(&format!("WARNING: {warning}"));
    }
    outcome.map(|()| EXIT_SUCCESS)
}

/// Sends the changes to the node's spec, drains the node, and returns the moves that take its volumes along.
///
/// The drain and its moves must be one change, or the tasks would be replaced without their volumes. So the spec is
/// sent with the old availability, and the request that starts the moves also drains the node.
async fn drain_with_volumes(client: &Client, node: &Node, old_spec: &NodeSpec) -> Result<Vec<Move>, Error> {
    let spec = NodeSpec {
        availability: old_spec.availability,
        ..node.spec.clone()
    };
    if spec != *old_spec {
        send(client, &Node { spec, ..node.clone() }).await?;
    }
    client
        .post(format!("/shoal/nodes/{}/move-volumes", node.id), "drain the node")
        .fetch()
        .await
}

async fn follow_drain(args: &UpdateArgs, client: &Client, node: &Node, moves: Vec<Move>) -> Result<(), Error> {
    if args.move_volumes {
        follow(client, moves, &args.moves).await?;
    }
    if args.wait {
        wait_for_drain(client, node, &args.node).await?;
    }
    Ok(())
}

/// Sets the role of nodes. A node that already has the role gets a message, not an error.
pub(crate) async fn change_roles(client: &Client, names: &[String], role: NodeRole) -> Result<u8, Error> {
    for name in names {
        let mut node = fetch(client, name).await?;
        if node.spec.role == role {
            let kind = if role == NodeRole::Manager { "manager" } else { "worker" };
            print_line(&format!("Node {name} is already a {kind}."))?;
            continue;
        }
        node.spec.role = role;
        send(client, &node).await?;
        print_line(&match role {
            NodeRole::Manager => format!("Node {name} promoted to a manager in the swarm."),
            NodeRole::Worker => format!("Manager {name} demoted in the swarm."),
        })?;
    }
    // Ignore errors, because this daemon may no longer be a manager.
    let nodes: Vec<Node> = client.get("/nodes", "list the nodes").fetch().await.unwrap_or_default();
    if nodes.iter().filter(|node| node.spec.role == NodeRole::Manager).count() == 2 {
        note("WARNING: the swarm has two managers, so losing either one blocks all changes; promote a third");
    }
    Ok(EXIT_SUCCESS)
}

async fn fetch(client: &Client, name: &str) -> Result<Node, Error> {
    let id = resolve_for_change(client, name).await?;
    client.get(format!("/nodes/{id}"), "inspect the node").fetch().await
}

async fn send(client: &Client, node: &Node) -> Result<(), Error> {
    let call = client.post(format!("/nodes/{}/update", node.id), "update the node");
    call.query("version", node.version.index.to_string())
        .json(&node.spec)
        .done()
        .await?;
    let is_promoted = node.spec.role == NodeRole::Manager && node.manager_status.is_none();
    if is_promoted {
        client.remember_managers().await;
    }
    Ok(())
}

impl UpdateArgs {
    fn check_move_flags(&self) -> Result<(), Error> {
        let has_wait_flags = self.moves.detach || self.moves.quiet;
        if self.move_volumes && self.availability != Some(NodeAvailability::Drain) {
            Err(Error::usage(
                "--move-volumes requires --availability drain",
                "add --availability drain",
            ))
        } else if !self.move_volumes && has_wait_flags {
            Err(Error::usage(
                "--detach and --quiet require --move-volumes",
                "remove them, or add --move-volumes",
            ))
        } else if self.moves.detach && self.wait {
            Err(Error::usage(
                "conflicting options: --detach and --wait",
                "remove one of them",
            ))
        } else {
            Ok(())
        }
    }

    fn apply(&self, node: &mut Node) -> Result<(), FlagError> {
        let spec = &mut node.spec;
        spec.role = self.role.unwrap_or(spec.role);
        spec.availability = self.availability.unwrap_or(spec.availability);
        spec.labels.extend(to_map(&self.label_add));
        for key in &self.label_rm {
            if spec.labels.remove(key).is_none() {
                return Err(FlagError::NoLabel {
                    node: self.node.clone(),
                    label: key.clone(),
                });
            }
        }
        Ok(())
    }
}
