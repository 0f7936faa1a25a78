//! `shoal swarm recover`: one manager goes on when the others are lost, as `swarm init --force-new-cluster` does.

use clap::Args;
use shoal_api::types::{InitRequest, SystemInfo};

use super::api::fetch;
use super::tokens::{JoinRole, join_text};
use crate::error::Error;
use crate::output::console::print;
use crate::transport::Client;

#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    /// Advertised address when this host has another one now (format: "<ip|interface>[:port]")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    advertise_addr: String,
    /// Address or interface to use for data path traffic when it is another one now (format: "<ip|interface>")
    #[arg(long, value_name = "string", default_value = "", hide_default_value = true)]
    data_path_addr: String,
}

pub(crate) async fn recover(args: RecoverArgs, client: &Client) -> Result<(), Error> {
    let info: SystemInfo = client.get("/info", "see what this node is").fetch().await?;
    if info.swarm.node_id.is_empty() {
        return Err(Error::NothingToRecover);
    }
    let request = InitRequest {
        advertise_addr: args.advertise_addr,
        data_path_addr: args.data_path_addr,
        force_new_cluster: true,
        ..InitRequest::default()
    };
    let node: String = client.post("/swarm/init", "recover the swarm").json(&request).fetch().await?;
    print(&format!(
        "Swarm recovered: current node ({node}) is now its only manager. Services run on.\n\n\
         Managers of before that come back become workers, and what they decided meanwhile is void;\n\
         promote them with 'shoal node promote'.\n\n"
    ))?;
    let swarm = fetch(client).await?;
    print(&join_text(client, &node, JoinRole::Manager, &swarm).await?)
}
