//! `shoal compose ps`: the current task of each slot, with the fields and states of Compose's containers.

use clap::Args;
use shoal_api::types::{Node, Service, Task, TaskState};
use shoal_collections::{IndirectSort, SortedMap};
use time::OffsetDateTime;

use super::deployed::{Deployed, task_filters};
use crate::error::{EXIT_SUCCESS, Error};
use crate::output::console::{print_formatted, print_line};
use crate::output::order::natural;
use crate::output::reference::familiar;
use crate::output::{Listing, Row, Style, human, port};
use crate::service::slot_or_node;
use crate::stack::project::ProjectFlags;
use crate::stack::select::{self, Names};
use crate::transport::Client;

#[derive(Args, Debug)]
pub(super) struct ListArgs {
    /// Also show the tasks that have ended or have yet to start
    #[arg(short, long)]
    all: bool,
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only display container IDs
    #[arg(short, long)]
    quiet: bool,
    /// Only display the names of the services
    #[arg(long, conflicts_with_all = ["format", "quiet"])]
    services: bool,
    /// Show only the tasks in this state ("created", "restarting", "running", "exited")
    #[arg(long, value_name = "list", value_parser = ["created", "restarting", "running", "exited"])]
    status: Vec<String>,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
}

/// The current task of a slot.
struct Entry<'a> {
    name: String,
    service: &'a Service,
    task: &'a Task,
    state: &'static str,
}

pub(super) async fn list(args: ListArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let deployed = Deployed::fetch(client, project, &args.names).await?;
    let services = deployed.selected();
    let mut tasks: Vec<Task> = Vec::new();
    if !services.is_empty() {
        tasks = client.get("/tasks", "list the tasks").filters(&task_filters(&services)).fetch().await?;
    }
    let mut entries = entries(&services, &tasks);
    if !args.status.is_empty() {
        entries.retain(|entry| args.status.iter().any(|state| state == entry.state));
    } else if !args.all {
        entries.retain(|entry| matches!(entry.state, "running" | "restarting"));
    }
    if args.services {
        let names: Names = entries.iter().map(|entry| entry.service.spec.name.clone()).collect();
        names.iter().try_for_each(|name| print_line(select::key(&deployed.stack, name)))?;
        return Ok(EXIT_SUCCESS);
    }
    let style = Style::new(args.format.as_deref(), args.quiet);
    if style == Style::Quiet {
        entries
            .retain(|entry| entry.task.status.container_status.as_ref().is_some_and(|it| !it.container_id.is_empty()));
    }
    let nodes: Vec<Node> = client.get("/nodes", "list the nodes").fetch().await?;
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
        ],
        identifier: "ID",
        rows: entries.iter().map(|entry| entry.row(&deployed.stack, &nodes, no_trunc)).collect(),
    };
    print_formatted(&listing.render(&style)?)?;
    Ok(EXIT_SUCCESS)
}

fn entries<'a>(services: &'a [Service], tasks: &'a [Task]) -> Vec<Entry<'a>> {
    let mut slots: SortedMap<String, (&Service, Vec<&Task>)> = SortedMap::new();
    for task in tasks {
        let Some(service) = services.iter().find(|service| service.id == task.service_id) else { continue };
        let name = format!("{}.{}", service.spec.name, slot_or_node(task, Some(&service.spec.mode)));
        slots.entry(name).or_insert((service, Vec::new())).1.push(task);
    }
    let mut entries = Vec::new();
    for (name, (service, tasks)) in slots {
        let serves = |task: &Task| task.status.state == TaskState::Running && task.desired_state < TaskState::Shutdown;
        let Some(task) = tasks.iter().copied().max_by_key(|task| (serves(task), task.created_at)) else { continue };
        let state = match task.status.state {
            TaskState::Starting | TaskState::Running => "running",
            state if state > TaskState::Running => "exited",
            _ if tasks.iter().any(|other| other.status.state == TaskState::Failed) => "restarting",
            _ => "created",
        };
        entries.push(Entry { name, service, task, state });
    }
    entries.indirect_sort_by(|left, right| natural(&left.name, &right.name));
    entries
}

impl Entry<'_> {
    fn row(&self, stack: &str, nodes: &[Node], no_trunc: bool) -> Row {
        let Self { service, task, .. } = *self;
        let container = task.status.container_status.clone().unwrap_or_default();
        let image = task.spec.container_spec.as_ref().map_or("", |spec| spec.image.as_str());
        let node = nodes.iter().find(|node| node.id == task.node_id);
        let hostname = node.map_or(&task.node_id, |node| &node.description.hostname);
        let name = match self.name.split_once('.') {
            Some((service, slot)) if slot == task.node_id => format!("{service}.{hostname}"),
            _ => self.name.clone(),
        };
        let mut ports = vec![port::ingress(&service.endpoint.ports), port::host(&task.status.port_status.ports)];
        ports.retain(|text| !text.is_empty());
        Row::default()
            .with("ID", if no_trunc { &container.container_id } else { human::short_id(&container.container_id) })
            .with("Name", name)
            .with("Image", if no_trunc { image } else { familiar(image) })
            .with("Project", stack)
            .with("Service", select::key(stack, &service.spec.name))
            .with("Node", hostname)
            .with("State", self.state)
            .with("Status", self.status(container.exit_code))
            .with("Health", self.health())
            .with_number("ExitCode", container.exit_code)
            .with("Ports", ports.join(", "))
    }

    /// A task is starting until it is healthy. An image's own health check is not in the spec.
    fn health(&self) -> &'static str {
        let check = self.task.spec.container_spec.as_ref().and_then(|spec| spec.healthcheck.as_ref());
        match self.task.status.state {
            TaskState::Starting => "starting",
            TaskState::Running if check.is_some_and(|check| check.test != ["NONE"]) => "healthy",
            _ => "",
        }
    }

    fn status(&self, exit_code: i64) -> String {
        let status = &self.task.status;
        let age = human::duration((OffsetDateTime::now_utc() - status.timestamp.0).whole_seconds());
        match self.state {
            "running" if self.health().is_empty() => format!("Up {age}"),
            "running" => format!("Up {age} ({})", self.health()),
            "exited" if status.state != TaskState::Rejected => format!("Exited ({exit_code}) {age} ago"),
            state if status.err.is_empty() => human::capitalised(state),
            state => format!("{}: {}", human::capitalised(state), status.err),
        }
    }
}
