//! `shoal compose ps`: the current task of each slot, with the fields and states of Compose's containers.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::json;
use shoal_api::types::TaskState;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::human;
use shoal_console::streams::{print_formatted, print_line};
use time::OffsetDateTime;

use super::deployed::Deployed;
use super::port::{address, published};
use crate::output::reference::familiar;
use crate::output::{Listing, Row, Style, port};
use crate::stack::containers::{Container, Health, Snapshot, State, container_id, exit_code, has_started, service_key};
use crate::stack::edits;
use crate::stack::project::ProjectFlags;

/// The states that `--status` accepts: Compose's, and Shoal's own `unreachable`. A task is never `paused`, `removing`
/// or `dead`, so those match nothing.
const STATES: [&str; 8] = [
    "created",
    "restarting",
    "running",
    "exited",
    "unreachable",
    "paused",
    "removing",
    "dead",
];

#[derive(Args, Debug)]
pub(super) struct ListArgs {
    /// Also show the containers that have exited or have yet to start, and those of `run`
    #[arg(short, long)]
    all: bool,
    /// Show only the containers that match "status=STATE"
    #[arg(long, value_name = "string", value_parser = status_filter)]
    filter: Option<String>,
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Also show the stack's services that the files do not name (default true)
    #[arg(long)]
    orphans: Option<bool>,
    /// Only display container IDs
    #[arg(short, long)]
    quiet: bool,
    /// Only display the names of the services
    #[arg(long, conflicts_with_all = ["format", "quiet"])]
    services: bool,
    /// Show only the containers in this state ("created", "restarting", "running", "exited", or "unreachable" if their
    /// node is)
    #[arg(long, value_name = "list", value_parser = STATES)]
    status: Vec<String>,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
}

fn status_filter(text: &str) -> Result<String, String> {
    match text.strip_prefix("status=") {
        Some(state) if STATES.contains(&state) => Ok(state.to_owned()),
        _ => Err(format!("use status=STATE, with one of {}", STATES.join(", "))),
    }
}

pub(super) async fn list(args: ListArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let shows_orphans = args.orphans.unwrap_or(true);
    let deployed = if args.names.is_empty() && shows_orphans {
        Deployed::fetch_stack(client, project, &[]).await?
    } else {
        Deployed::fetch(client, project, &args.names).await?
    };
    edits::warn(client, project).await;
    let mut states: Vec<&str> = args.status.iter().map(String::as_str).collect();
    if let Some(state) = &args.filter {
        states.push(state.as_str());
    }
    let services = if args.all || !states.is_empty() {
        deployed.selected_with_one_offs()
    } else {
        deployed.selected()
    };
    let mut containers = Snapshot::fetch(client, &deployed.stack).await?.containers(&services);
    if !states.is_empty() {
        containers.retain(|container| states.contains(&container.state.name()));
    } else if !args.all {
        containers.retain(|container| !matches!(container.state, State::Created | State::Exited));
    }
    if args.services {
        let keys: BTreeSet<&str> = containers
            .iter()
            .map(|container| service_key(&deployed.stack, container.service))
            .collect();
        for key in keys {
            print_line(key)?;
        }
        return Ok(EXIT_SUCCESS);
    }
    let style = Style::new(args.format.as_deref(), args.quiet);
    if style == Style::Quiet {
        containers.retain(|container| !container_id(&container.task).is_empty());
    }
    let no_trunc = args.no_trunc || style == Style::Quiet;
    let listing = Listing {
        table: vec![
            ("Name", "NAME"),
            ("Image", "IMAGE"),
            ("Service", "SERVICE"),
            ("Node", "NODE"),
            ("Status", "STATUS"),
            ("Ports", "PORTS"),
        ],
        extra_columns: vec![
            ("ID", "CONTAINER ID"),
            ("Project", "PROJECT"),
            ("State", "STATE"),
            ("Health", "HEALTH"),
            ("ExitCode", "EXIT CODE"),
            ("Names", "NAMES"),
            ("CreatedAt", "CREATED AT"),
            ("RunningFor", "CREATED"),
            ("Labels", "LABELS"),
            ("Publishers", "PUBLISHERS"),
        ],
        identifier: "ID",
        rows: containers
            .iter()
            .map(|container| row(container, &deployed.stack, no_trunc))
            .collect(),
    };
    print_formatted(&listing.render(&style)?)?;
    Ok(EXIT_SUCCESS)
}

fn row(container: &Container<'_>, stack: &str, no_trunc: bool) -> Row {
    let Container { service, task, .. } = container;
    let id = container_id(task);
    let spec = task.spec.container_spec.clone().unwrap_or_default();
    let labels: Vec<String> = spec
        .labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let mut ports = vec![
        port::ingress(&service.endpoint.ports),
        port::host(&task.status.port_status.ports),
    ];
    ports.retain(|text| !text.is_empty());
    let publishers = published(container).map(|config| {
        let protocol = port::protocol(config.protocol);
        json!({
            "URL": address(config),
            "TargetPort": config.target_port,
            "PublishedPort": config.published_port,
            "Protocol": protocol,
        })
    });
    let health = match container.health() {
        Some(Health::Starting) => "starting",
        Some(Health::Healthy) => "healthy",
        Some(Health::Unhealthy) => "unhealthy",
        None => "",
    };
    Row::default()
        .with("ID", if no_trunc { id } else { human::short_id(id) })
        .with("Name", &container.name)
        .with("Names", &container.name)
        .with("Image", if no_trunc { &spec.image } else { familiar(&spec.image) })
        .with("Project", stack)
        .with("Service", service_key(stack, service))
        .with("Node", &container.hostname)
        .with("State", container.state.name())
        .with("Status", status(container))
        .with("Health", health)
        .with_number("ExitCode", exit_code(task))
        .with("Ports", ports.join(", "))
        .with("CreatedAt", human::timestamp(task.created_at.0))
        .with("RunningFor", format!("{} ago", age(task.created_at.0)))
        .with("Labels", labels.join(","))
        .with_list("Publishers", publishers.collect())
}

fn status(container: &Container<'_>) -> String {
    let status = &container.task.status;
    let age = age(status.timestamp.0);
    let word = human::capitalised(container.state.name());
    match container.state {
        State::Running => match container.health() {
            Some(Health::Starting) if !has_started(&container.task) => "Starting".to_owned(),
            Some(Health::Starting) => format!("Up {age} (health: starting)"),
            Some(Health::Healthy) => format!("Up {age} (healthy)"),
            Some(Health::Unhealthy) => format!("Up {age} (unhealthy)"),
            None => format!("Up {age}"),
        },
        State::Unreachable => format!("{word}: node {} does not respond", container.hostname),
        State::Exited if status.state != TaskState::Rejected => {
            format!("Exited ({}) {age} ago", exit_code(&container.task))
        }
        State::Created | State::Restarting | State::Exited if status.err.is_empty() => word,
        State::Created | State::Restarting | State::Exited => format!("{word}: {}", status.err),
    }
}

fn age(time: OffsetDateTime) -> String {
    human::duration((OffsetDateTime::now_utc() - time).whole_seconds())
}
