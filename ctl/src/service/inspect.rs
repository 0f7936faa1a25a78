//! `shoal service inspect`: prints services as JSON, with a template, or in a human-readable layout.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::Value;
use shoal_api::types::{NetworkResource, Service};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error, try_each};
use shoal_console::escape;
use shoal_console::streams::{print, print_formatted};

use super::pretty::pretty;
use crate::failure::FlagError;
use crate::output::{Inspection, decode_for_display};

#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Print the information in a human friendly format
    #[arg(long)]
    pretty: bool,
    /// Names or IDs
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

pub(crate) async fn inspect(args: InspectArgs, client: &Client) -> Result<u8, Error> {
    if args.pretty && args.format.is_some() {
        return Err(FlagError::PrettyFormat.into());
    }
    let inspection = Inspection::new(args.format.as_deref())?;
    let fetch = async |name: &str| {
        let call = client
            .get(format!("/services/{name}"), "inspect the service")
            .query("insertDefaults", "true");
        call.fetch::<Value>()
            .await
            .map_err(|error| error.or_no_such("service", name))
    };
    let (found, failures) = try_each(&args.services, fetch).await;
    if args.pretty {
        for service in found {
            let service: Service = decode_for_display(service, "inspect the service")?;
            print(&(pretty(&service, &networks(client, &service).await?) + "\n"))?;
            print(&super::endpoints::section(client, &service).await?)?;
        }
    } else {
        print_formatted(&inspection.render_as::<Service>(&found)?)?;
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

/// Returns network names by ID, for displaying a service's networks.
async fn networks(client: &Client, service: &Service) -> Result<BTreeMap<String, String>, Error> {
    if service.spec.task_template.networks.is_empty() {
        return Ok(BTreeMap::new());
    }
    let all: Vec<NetworkResource> = client.get("/networks", "list the networks").fetch().await?;
    Ok(all
        .into_iter()
        .map(|network| (network.id, escape::line(&network.name)))
        .collect())
}
