//! `shoal compose rm`: removes the services whose containers have all stopped. Their networks and named volumes stay.

use clap::Args;
use shoal_client::Client;
use shoal_client::services::is_stopped;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{agrees, note, print_line};
use shoal_plan::Names;
use shoal_plan::down::{Deletes, Down, Target};

use super::deployed::Deployed;
use crate::stack::containers::{Container, Snapshot, State, is_cron_job, stays_ended};
use crate::stack::down::Removal;
use crate::stack::members::stack_services;
use crate::stack::project::ProjectFlags;
use crate::stack::stop::{Ending, end_services};

#[derive(Args, Debug)]
pub(super) struct RmArgs {
    /// Remove all stopped services; this is the default
    #[arg(short = 'a', long = "all", hide = true)]
    _all: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Stop the services first
    #[arg(short, long)]
    stop: bool,
    /// Also delete the anonymous volumes that they mount
    #[arg(short, long)]
    volumes: bool,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn rm(args: RmArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let mut deployed = Deployed::fetch(client, project, &args.services).await?;
    deployed.warn_if_empty();
    if args.stop {
        end_services(client, &deployed.stack, deployed.selected(), Ending::Stop, None).await?;
        deployed.all = stack_services(client, &deployed.stack).await?;
    }
    let services = deployed.selected();
    let containers = Snapshot::fetch(client, &deployed.stack).await?.containers(&services);
    let mut removed_services = Names::new();
    let mut removed_containers = Vec::new();
    for service in &services {
        let service_containers: Vec<&Container<'_>> = containers
            .iter()
            .filter(|container| container.service.id == service.id)
            .collect();
        let mut stopped = Vec::new();
        for container in &service_containers {
            if has_stopped(client, container).await? {
                stopped.push(container.name.as_str());
            }
        }
        if !stopped.is_empty() && stopped.len() == service_containers.len() {
            removed_services.insert(service.spec.name.clone());
            removed_containers.extend(stopped);
        } else if !stopped.is_empty() {
            note(&format!(
                "Keeping {}, because other replicas of the service run",
                stopped.join(", ")
            ));
        }
    }
    if removed_services.is_empty() {
        note("No stopped containers");
        return Ok(EXIT_SUCCESS);
    }
    let announcement = format!("Going to remove {}", removed_containers.join(", "));
    if args.force {
        print_line(&announcement)?;
    } else if !agrees(&announcement)? {
        return Ok(EXIT_SUCCESS);
    }
    let deletes = Deletes {
        volumes: args.volumes,
        ..Deletes::default()
    };
    let down = Down {
        stack: deployed.stack,
        target: Target::Services(removed_services),
        files: None,
        deletes,
    };
    Removal::plan(client, down).await?.apply(client, None).await?;
    Ok(EXIT_SUCCESS)
}

async fn has_stopped(client: &Client, container: &Container<'_>) -> Result<bool, Error> {
    let service = container.service;
    match container.state {
        State::Created => Ok(is_stopped(&service.spec)),
        // A cron job whose container has exited is only between two runs.
        State::Exited if is_cron_job(service) => Ok(is_stopped(&service.spec)),
        State::Exited => stays_ended(client, service, &container.task).await,
        State::Restarting | State::Running | State::Unreachable => Ok(false),
    }
}
