//! `shoal compose events`: prints the events of the project's tasks as Compose's events of containers. The managers
//! have the events of tasks for all nodes.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::json;
use shoal_api::types::{EventMessage, Task};
use shoal_client::Client;
use shoal_client::stream::JsonStream;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::print_line;
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;

use super::deployed::Deployed;
use crate::flags::timestamp::unix_timestamp;
use crate::stack::containers::{container_id, exit_code};
use crate::stack::members::stack_filters;
use crate::stack::project::ProjectFlags;
use crate::stack::select;

const ACTION: &str = "read the events";
const LAYOUT: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day] [hour]:[minute]:[second].[subsecond digits:6]");

#[derive(Args, Debug)]
pub(super) struct EventsArgs {
    /// Print each event as a JSON object
    #[arg(long)]
    json: bool,
    /// Show all events created since timestamp
    #[arg(long, value_name = "string")]
    since: Option<String>,
    /// Stream events until this timestamp
    #[arg(long, value_name = "string")]
    until: Option<String>,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn events(args: EventsArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let deployed = Deployed::fetch_stack(client, project, &args.services).await?;
    let mut filters = stack_filters(&deployed.stack);
    filters.insert("type".to_owned(), [("task".to_owned(), true)].into());
    let now = OffsetDateTime::now_utc();
    let mut call = client.get("/events", ACTION).filters(&filters);
    if let Some(since) = &args.since {
        call = call.query("since", unix_timestamp("since", since, now)?);
    }
    if let Some(until) = &args.until {
        call = call.query("until", unix_timestamp("until", until, now)?);
    }
    let mut stream = JsonStream::new(call.response().await?.into_body(), ACTION);
    while let Some(event) = stream.next::<EventMessage>().await? {
        let service = attribute(&event, "service");
        let is_asked_for = args.services.is_empty() || deployed.names.contains(service);
        if is_asked_for && let Some(action) = action(&event) {
            print_event(client, &event, action, select::key(&deployed.stack, service), args.json).await?;
        }
    }
    Ok(EXIT_SUCCESS)
}

fn attribute<'a>(event: &'a EventMessage, key: &str) -> &'a str {
    event.actor.attributes.get(key).map_or("", String::as_str)
}

/// Translates a task's event into the action of a container's event. Returns `None` if containers have no such event.
fn action(event: &EventMessage) -> Option<&'static str> {
    match event.action.as_str() {
        "create" => Some("create"),
        "remove" => Some("destroy"),
        _ => action_of_state_change(event),
    }
}

fn action_of_state_change(event: &EventMessage) -> Option<&'static str> {
    let is_up = |state: &str| matches!(state, "starting" | "running");
    let old_state = attribute(event, "state.old");
    let new_state = attribute(event, "state.new");
    let has_started = is_up(new_state) && !is_up(old_state);
    let was_stopped = new_state == "shutdown" && is_up(old_state);
    let has_exited = matches!(new_state, "complete" | "failed");
    if has_started {
        Some("start")
    } else if has_exited || was_stopped {
        Some("die")
    } else {
        None
    }
}

async fn print_event(
    client: &Client,
    event: &EventMessage,
    action: &str,
    service: &str,
    as_json: bool,
) -> Result<(), Error> {
    let mut attributes = BTreeMap::from([("name", attribute(event, "name").to_owned())]);
    // A task that has no container, or is gone, is known by its own ID.
    let mut id = event.actor.id.clone();
    if let Ok(task) = client.get(format!("/tasks/{id}"), ACTION).fetch::<Task>().await {
        if let Some(container) = &task.spec.container_spec {
            attributes.insert("image", container.image.clone());
        }
        if action == "die" {
            attributes.insert("exitCode", exit_code(&task).to_string());
        }
        if !container_id(&task).is_empty() {
            container_id(&task).clone_into(&mut id);
        }
    }
    let time = OffsetDateTime::from_unix_timestamp_nanos(event.time_nano.into()).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    if as_json {
        let time = time.format(&Rfc3339).unwrap_or_default();
        let object = json!({
            "action": action,
            "attributes": attributes,
            "id": id,
            "service": service,
            "time": time,
            "type": "container",
        });
        return print_line(&object.to_string());
    }
    let pairs: Vec<String> = attributes.iter().map(|(key, value)| format!("{key}={value}")).collect();
    print_line(&format!(
        "{} container {action} {id} ({})",
        time.format(LAYOUT).unwrap_or_default(),
        pairs.join(", ")
    ))
}
