//! `shoal explain`: shows the state of tasks, why they are not running, and how to fix it.

mod alerts;
mod text;
mod url;

use clap::Args;
use serde_json::Value;
use shoal_api::types::{ServiceExplanation, TaskExplanation};
use shoal_client::Client;
use shoal_console::advice::in_context;
use shoal_console::error::{EXIT_SUCCESS, Error, try_each};
use shoal_console::streams::{print, print_formatted};

use crate::output::{Inspection, decode_for_display};
use text::service_text;
use url::UrlExplanation;

pub(crate) use text::task_text;

#[derive(Args, Debug)]
pub(crate) struct ExplainArgs {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Names or IDs of services, or of tasks ("web.3" is the task in slot 3), or URLs of routes
    #[arg(required = true, value_name = "SERVICE|TASK|URL")]
    objects: Vec<String>,
}

/// The daemon's raw JSON explanation.
enum Explanation {
    Service(Value),
    Task(Value),
    Url(Value),
}

pub(crate) async fn explain(args: ExplainArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::if_given(args.format.as_deref())?;
    let (explanations, failures) = try_each(&args.objects, async |name| fetch_explanation(client, name).await).await;
    if let Some(inspection) = inspection {
        let values: Vec<Value> = explanations.into_iter().map(Explanation::into_value).collect();
        print_formatted(&inspection.render(&values)?)?;
    } else {
        let mut texts = Vec::new();
        for explanation in explanations {
            texts.push(explanation.into_text(client).await?);
        }
        print(&in_context(&texts.join("\n")))?;
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

/// Fetches the explanation for a URL, or for the service with that name, or else for the task.
async fn fetch_explanation(client: &Client, name: &str) -> Result<Explanation, Error> {
    if name.contains("://") {
        let explanation = UrlExplanation::fetch(client, name).await?;
        return Ok(Explanation::Url(serde_json::json!(explanation)));
    }
    let service = client.get(format!("/shoal/services/{name}/explain"), "explain the service");
    match service.fetch().await {
        Ok(value) => return Ok(Explanation::Service(value)),
        Err(Error::Api { status: 404, .. }) => {}
        Err(error) => return Err(error),
    }
    match client
        .get(format!("/shoal/tasks/{name}/explain"), "explain the task")
        .fetch()
        .await
    {
        Err(Error::Api { status: 404, .. }) => Err(Error::NotFound {
            kind: "service or task",
            name: name.to_owned(),
        }),
        value => value.map(Explanation::Task),
    }
}

impl Explanation {
    fn into_value(self) -> Value {
        match self {
            Self::Service(value) | Self::Url(value) | Self::Task(value) => value,
        }
    }

    async fn into_text(self, client: &Client) -> Result<String, Error> {
        match self {
            Self::Url(value) => Ok(decode_for_display::<UrlExplanation>(value, "explain the URL")?.text()),
            Self::Service(value) => {
                let explanation: ServiceExplanation = decode_for_display(value, "explain the service")?;
                let problems = crate::problems::fetch_active(client).await.unwrap_or_default();
                Ok(service_text(&explanation) + &alerts::service_text(&problems, &explanation.name))
            }
            Self::Task(value) => {
                let explanation: TaskExplanation = decode_for_display(value, "explain the task")?;
                Ok(task_text(&explanation))
            }
        }
    }
}
