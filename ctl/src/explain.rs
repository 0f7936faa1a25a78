//! `shoal explain`: where tasks stand, why they do not run, and what helps.

mod text;

use clap::Args;
use serde_json::Value;
use shoal_api::types::{ServiceExplanation, TaskExplanation};

use crate::error::{EXIT_DONE, Error};
use crate::output::Inspection;
use crate::output::console::{print, print_formatted};
use crate::output::escape::decode_for_display;
use crate::transport::Client;
use text::service_text;
pub(crate) use text::task_text;

#[derive(Args, Debug)]
pub(crate) struct ExplainArgs {
    /// Format output: 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Names or IDs of services, or of tasks ("web.3" is the task in slot 3)
    #[arg(required = true, value_name = "SERVICE|TASK")]
    objects: Vec<String>,
}

/// What was explained, as it came.
enum Explained {
    Service(Value),
    Task(Value),
}

pub(crate) async fn explain(args: ExplainArgs, client: &Client) -> Result<u8, Error> {
    let inspection = args.format.as_deref().map(|format| Inspection::new(Some(format))).transpose()?;
    let (mut told, mut failures) = (Vec::new(), Vec::new());
    for name in &args.objects {
        match ask(client, name).await {
            Ok(explained) => told.push(explained),
            Err(error) => failures.push(error),
        }
    }
    match inspection {
        Some(inspection) => {
            print_formatted(&inspection.render(&told.into_iter().map(Explained::into_value).collect::<Vec<_>>())?)?;
        }
        None => print(&told.into_iter().map(Explained::into_text).collect::<Result<Vec<_>, _>>()?.join("\n"))?,
    }
    Error::all(failures).map(|()| EXIT_DONE)
}

/// A service of that name, else a task.
async fn ask(client: &Client, name: &str) -> Result<Explained, Error> {
    let service = client.get(format!("/shoal/services/{name}/explain"), "explain the service");
    match service.fetch().await {
        Ok(told) => return Ok(Explained::Service(told)),
        Err(Error::Api { status: 404, .. }) => {}
        Err(error) => return Err(error),
    }
    match client.get(format!("/shoal/tasks/{name}/explain"), "explain the task").fetch().await {
        Err(Error::Api { status: 404, .. }) => Err(Error::NotFound { kind: "service or task", name: name.to_owned() }),
        told => told.map(Explained::Task),
    }
}

impl Explained {
    fn into_value(self) -> Value {
        match self {
            Self::Service(value) | Self::Task(value) => value,
        }
    }

    fn into_text(self) -> Result<String, Error> {
        match self {
            Self::Service(value) => {
                let told: ServiceExplanation = decode_for_display(value, "explain the service")?;
                Ok(service_text(&told))
            }
            Self::Task(value) => {
                let told: TaskExplanation = decode_for_display(value, "explain the task")?;
                Ok(task_text(&told))
            }
        }
    }
}
