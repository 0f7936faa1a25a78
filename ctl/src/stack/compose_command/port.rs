//! `shoal compose port`: prints the address at which a container's port is published.

use clap::Args;
use shoal_api::types::{PortConfig, PublishMode};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::print_line;

use super::deployed::Deployed;
use crate::output::port::protocol;
use crate::stack::containers::{Container, Snapshot, State};
use crate::stack::project::ProjectFlags;

#[derive(Args, Debug)]
pub(super) struct PortArgs {
    /// The replica's slot, or its node in a global service (default: the first that runs)
    #[arg(long, value_name = "int")]
    index: Option<String>,
    /// The port's protocol ("tcp", "udp", "sctp")
    #[arg(long, value_name = "string", default_value = "tcp", ignore_case = true, value_parser = ["tcp", "udp", "sctp"])]
    protocol: String,
    /// A service
    #[arg(value_name = "SERVICE")]
    service: String,
    /// The port in the container
    #[arg(value_name = "PRIVATE_PORT")]
    port: u16,
}

pub(super) async fn port(args: PortArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let deployed = Deployed::fetch_stack(client, project, std::slice::from_ref(&args.service)).await?;
    let services = deployed.selected();
    let containers = Snapshot::fetch(client, &deployed.stack).await?.containers(&services);
    let is_wanted = |container: &&Container<'_>| {
        let has_index = args.index.as_ref().is_none_or(|index| index == container.index());
        container.state == State::Running && has_index
    };
    let Some(container) = containers.iter().find(is_wanted) else {
        let replica = args
            .index
            .map(|index| format!(" container #{index}"))
            .unwrap_or_default();
        return Err(Error::Task {
            message: format!("service {:?} is not running{replica}", args.service),
            hint: "see `shoal compose ps --all`".to_owned(),
        });
    };
    let wanted = format!("{}/{}", args.port, args.protocol.to_lowercase());
    let name = |port: &PortConfig| format!("{}/{}", port.target_port, protocol(port.protocol));
    let Some(found) = published(container).find(|port| name(port) == wanted) else {
        return Err(Error::Task {
            message: format!("no port {wanted} for container {}", container.name),
            hint: "`shoal compose ps` lists the published ports".to_owned(),
        });
    };
    print_line(&format!("{}:{}", address(found), found.published_port))?;
    Ok(EXIT_SUCCESS)
}

/// Returns the container's published ports: first those in host mode, and then the service's ingress ports.
pub(super) fn published<'a>(container: &'a Container<'_>) -> impl Iterator<Item = &'a PortConfig> {
    let on_all_nodes = container
        .service
        .endpoint
        .ports
        .iter()
        .filter(|port| port.publish_mode == PublishMode::Ingress);
    container.task.status.port_status.ports.iter().chain(on_all_nodes)
}

pub(super) fn address(port: &PortConfig) -> &str {
    if port.host_ip.is_empty() {
        "0.0.0.0"
    } else {
        &port.host_ip
    }
}
