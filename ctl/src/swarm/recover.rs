//! `shoal swarm recover`: continues with one manager after the others are lost, like `swarm init --force-new-cluster`.

use clap::Args;
use shoal_api::types::{InitRequest, SystemInfo};
use shoal_client::Client;
use shoal_client::swarm::fetch_swarm;
use shoal_console::error::Error;
use shoal_console::streams::print;

use super::tokens::{JoinRole, join_text};
use crate::failure::CommandError;

#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    /// New advertised address, if it has changed (format: "<ip|interface>[:port]")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    advertise_addr: String,
    /// New address or interface for data path traffic, if it has changed (format: "<ip|interface>")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    data_path_addr: String,
}

pub(crate) async fn recover(args: RecoverArgs, client: &Client) -> Result<(), Error> {
    let info: SystemInfo = client.get("/info", "check this node's swarm state").fetch().await?;
    if info.swarm.node_id.is_empty() {
        return Err(CommandError::NothingToRecover.into());
    }
    let request = InitRequest {
        advertise_addr: args.advertise_addr,
        data_path_addr: args.data_path_addr,
        force_new_cluster: true,
        ..InitRequest::default()
    };
    let node: String = client
        .post("/swarm/init", "recover the swarm")
        .json(&request)
        .fetch()
        .await?;
    print(&format!(
        "Swarm recovered: current node ({node}) is now its only manager. Services keep running.\n\n\
         Former managers that return become workers, and any changes they made in the meantime are discarded;\n\
         promote them with 'shoal node promote'.\n\n"
    ))?;
    let swarm = fetch_swarm(client).await?;
    print(&join_text(client, &node, JoinRole::Manager, &swarm).await?)
}
