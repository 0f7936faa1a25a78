//! Lists tasks for `service ps` and `node ps`, grouped by slot or node, with the newest task first and earlier ones
//! below it.

use std::collections::BTreeMap;

use clap::Args;
use shoal_api::types::{Node, Service, ServiceMode, Task};
use shoal_client::{Client, Filters};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::human;
use shoal_console::order::natural;
use shoal_console::streams::{note, print_formatted};
use time::OffsetDateTime;

use super::progress::is_by_node;
use crate::flags::ListFlags;
use crate::limits::LIST_ERROR_WIDTH;
use crate::output::reference::familiar;
use crate::output::{Listing, Row, Style, port};

#[derive(Args, Debug)]
pub(crate) struct TasksArgs {
    #[command(flatten)]
    list: TaskListFlags,
    /// Names or IDs
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

/// The flags shared by the task lists.
#[derive(Args, Debug)]
pub(crate) struct TaskListFlags {
    #[command(flatten)]
    list: ListFlags,
    /// Do not map IDs to Names
    #[arg(long)]
    no_resolve: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
}

pub(crate) async fn tasks(args: TasksArgs, client: &Client) -> Result<u8, Error> {
    let mut failures = Vec::new();
    let mut filters = args.list.list.filters();
    let mut schedules = Vec::new();
    for name in &args.services {
        match shoal_client::services::fetch(client, name).await {
            Ok(service) => {
                if let Some(text) = schedule_note(&service) {
                    schedules.push(text);
                }
                filters
                    .entry("service".to_owned())
                    .or_default()
                    .insert(service.id, true);
            }
            Err(error) => failures.push(error.or_no_such("service", name)),
        }
    }
    let has_found_any = failures.len() < args.services.len();
    if has_found_any {
        print_formatted(&render_tasks(client, &args.list, &filters).await?)?;
    }
    if args.list.list.style() == Style::Table {
        for text in &schedules {
            note(text);
        }
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

/// Returns the status line of a cron job, whose next run has no tasks yet.
fn schedule_note(service: &Service) -> Option<String> {
    let job = service.job_status.as_ref()?;
    let status = service.update_status.as_ref()?;
    let is_scheduled = job.next_execution.is_some();
    if !is_scheduled {
        return None;
    }
    Some(format!("{}: {}", service.spec.name, status.message))
}

/// Renders the tasks that match both `filters` and the flags' filters.
pub(crate) async fn render_tasks(client: &Client, flags: &TaskListFlags, filters: &Filters) -> Result<String, Error> {
    let mut all = flags.list.filters_with(filters);
    // In the filter `node=self`, replace `self` with the ID of the daemon's node.
    if let Some(nodes) = all.get_mut("node")
        && nodes.remove("self").is_some()
    {
        nodes.insert(shoal_client::nodes::resolve(client, "self").await?, true);
    }
    let tasks: Vec<Task> = client.get("/tasks", "list the tasks").filters(&all).fetch().await?;
    let mut names = if tasks.is_empty() {
        Names::default()
    } else {
        Names::fetch(client).await?
    };
    if flags.no_resolve {
        // The modes are still needed, to tell whether a task is named after its slot or its node.
        names.services.clear();
        names.nodes.clear();
    }
    let style = flags.list.style();
    let options = DisplayOptions {
        no_trunc: flags.no_trunc,
        tree: style.is_table(),
        full_ids: flags.no_trunc || style == Style::Quiet,
        now: OffsetDateTime::now_utc(),
    };
    Ok(listing(tasks, &names, &options).render(&style)?)
}

/// Service and node names by ID. An unknown object is shown by its ID.
#[derive(Default)]
struct Names {
    services: BTreeMap<String, String>,
    nodes: BTreeMap<String, String>,
    /// Service modes by service ID.
    modes: BTreeMap<String, ServiceMode>,
}

impl Names {
    async fn fetch(client: &Client) -> Result<Self, Error> {
        let services: Vec<Service> = client.get("/services", "list the services").fetch().await?;
        let nodes: Vec<Node> = client.get("/nodes", "list the nodes").fetch().await?;
        let mut names = Self::default();
        for Service { id, spec, .. } in services {
            names.modes.insert(id.clone(), spec.mode);
            names.services.insert(id, spec.name);
        }
        for node in nodes {
            let name = if node.spec.name.is_empty() {
                node.description.hostname
            } else {
                node.spec.name
            };
            names.nodes.insert(node.id, name);
        }
        Ok(names)
    }

    fn service<'a>(&'a self, id: &'a str) -> &'a str {
        self.services.get(id).map_or(id, String::as_str)
    }

    fn node<'a>(&'a self, id: &'a str) -> &'a str {
        self.nodes.get(id).map_or(id, String::as_str)
    }

    /// Returns a task's name: `web.1`, or `agent.NODEID` in a global service.
    fn task(&self, task: &Task) -> String {
        format!(
            "{}.{}",
            self.service(&task.service_id),
            slot_or_node(task, self.modes.get(&task.service_id))
        )
    }
}

/// Returns a task's slot, or its node in a global service. Job slots start at 0, which is also the slot of global
/// tasks, so only the mode distinguishes them.
pub(crate) fn slot_or_node(task: &Task, mode: Option<&ServiceMode>) -> String {
    let by_node = match mode {
        Some(mode) => is_by_node(mode),
        // The service has been removed, so guess: outside jobs, only global tasks have slot 0.
        None => task.slot == 0 && task.job_iteration.is_none(),
    };
    if by_node {
        task.node_id.clone()
    } else {
        task.slot.to_string()
    }
}

/// Display options for the task list.
#[derive(Clone, Copy, Debug)]
struct DisplayOptions {
    /// Show images and errors in full.
    no_trunc: bool,
    full_ids: bool,
    /// Indent earlier tasks below the newest one, which applies only to tables.
    tree: bool,
    now: OffsetDateTime,
}

fn listing(tasks: Vec<Task>, names: &Names, options: &DisplayOptions) -> Listing {
    let mut named_tasks: Vec<(String, Task)> = tasks.into_iter().map(|task| (names.task(&task), task)).collect();
    named_tasks.sort_by(|(left_name, left), (right_name, right)| {
        natural(left_name, right_name).then_with(|| right.created_at.cmp(&left.created_at))
    });
    let mut rows = Vec::new();
    let mut previous: Option<&str> = None;
    for (name, task) in &named_tasks {
        let shown = if options.tree && previous == Some(name) {
            format!(" \\_ {name}")
        } else {
            name.clone()
        };
        previous = Some(name);
        rows.push(row(task, shown, names, options));
    }
    Listing {
        table: vec![
            ("ID", "ID"),
            ("Name", "NAME"),
            ("Image", "IMAGE"),
            ("Node", "NODE"),
            ("DesiredState", "DESIRED STATE"),
            ("CurrentState", "CURRENT STATE"),
            ("Error", "ERROR"),
            ("Ports", "PORTS"),
        ],
        extra_columns: Vec::new(),
        identifier: "ID",
        rows,
    }
}

fn row(task: &Task, name: String, names: &Names, options: &DisplayOptions) -> Row {
    let image = task
        .spec
        .container_spec
        .as_ref()
        .map_or("", |container| container.image.as_str());
    let age = human::duration((options.now - task.status.timestamp.0).whole_seconds()).to_lowercase();
    let error = match task.status.err.as_str() {
        "" => String::new(),
        error if options.no_trunc => format!("\"{error}\""),
        error => format!("\"{}\"", human::ellipsis(error, LIST_ERROR_WIDTH)),
    };
    let id: &str = if options.full_ids {
        &task.id
    } else {
        human::short_id(&task.id)
    };
    Row::default()
        .with("ID", id)
        .with("Name", name)
        .with("Image", if options.no_trunc { image } else { familiar(image) })
        .with("Node", names.node(&task.node_id))
        .with("DesiredState", human::capitalised(task.desired_state.as_str()))
        .with(
            "CurrentState",
            format!("{} {age} ago", human::capitalised(task.status.state.as_str())),
        )
        .with("Error", error)
        .with("Ports", port::host(&task.status.port_status.ports))
}

#[cfg(test)]
mod tests {
    use shoal_api::types::{Empty, ReplicatedJob, TaskState, TaskStatus, Timestamp, Version};

    use super::*;

    #[test]
    fn global_tasks_are_named_by_node_and_others_by_slot() {
        let (each_node, slots) = (Some(Empty {}), Some(ReplicatedJob::default()));
        let global_job = ServiceMode {
            global_job: each_node,
            ..ServiceMode::default()
        };
        let replicated_job = ServiceMode {
            replicated_job: slots,
            ..ServiceMode::default()
        };
        let run = Some(Version::default());
        let task = Task {
            node_id: "n1".into(),
            job_iteration: run,
            ..Task::default()
        };
        assert_eq!(
            [
                slot_or_node(&task, Some(&global_job)),
                slot_or_node(&task, Some(&replicated_job))
            ],
            ["n1", "0"]
        );
        let pending = Task {
            node_id: String::new(),
            ..task.clone()
        };
        assert_eq!(slot_or_node(&pending, Some(&replicated_job)), "0");
        let service_task = Task {
            job_iteration: None,
            ..task
        };
        assert_eq!(
            [
                slot_or_node(&service_task, None),
                slot_or_node(
                    &Task {
                        slot: 3,
                        ..service_task
                    },
                    None
                )
            ],
            ["n1", "3"]
        );
    }

    #[test]
    fn earlier_tasks_are_listed_below_the_newest_in_their_slot() {
        let at = |second: i128| Timestamp::from_unix_nanos(second * 1_000_000_000).unwrap();
        let task = |id: &str, slot, created, state, err: &str| {
            let mut task = Task {
                id: id.into(),
                slot,
                service_id: "s".into(),
                node_id: "n".into(),
                ..Task::default()
            };
            task.created_at = at(created);
            task.desired_state = if state == TaskState::Running {
                state
            } else {
                TaskState::Shutdown
            };
            task.status = TaskStatus {
                state,
                err: err.into(),
                timestamp: at(created),
                ..TaskStatus::default()
            };
            task.spec.container_spec.get_or_insert_default().image = "web:1@sha256:ab".into();
            task
        };
        let names = Names {
            services: [("s".to_owned(), "web".to_owned())].into(),
            nodes: [("n".to_owned(), "host1".to_owned())].into(),
            modes: BTreeMap::new(),
        };
        let tasks = vec![
            task("tasktasktask10", 10, 50, TaskState::Running, ""),
            task(
                "old",
                2,
                10,
                TaskState::Failed,
                "task: non-zero exit (1): and some more words",
            ),
            task("new", 2, 60, TaskState::Running, ""),
        ];
        let options = DisplayOptions {
            no_trunc: false,
            full_ids: false,
            tree: true,
            now: at(120).0,
        };
        insta::assert_snapshot!(listing(tasks, &names, &options).render(&Style::Table).unwrap(), @r#"
        ID             NAME        IMAGE     NODE      DESIRED STATE   CURRENT STATE                ERROR                              PORTS
        new            web.2       web:1     host1     Running         Running about a minute ago                                      
        old             \_ web.2   web:1     host1     Shutdown        Failed about a minute ago    "task: non-zero exit (1): and …"   
        tasktasktask   web.10      web:1     host1     Running         Running about a minute ago                                      
        "#);
    }
}
