//! `shoal plan`: what `service create` or `service update`, a drain or the loss of hosts would do.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::Value;
use shoal_api::types::{Forecast, HostName, PlanRequest, ServiceForecast, ServiceSpec, decode};

use crate::error::{EXIT_DONE, EXIT_FAILED, Error};
use crate::explain::task_text;
use crate::flags::FlagError;
use crate::input;
use crate::limits::SPEC_BYTES_MAX;
use crate::output::console::{print, print_formatted};
use crate::output::escape::decode_for_display;
use crate::output::table::aligned;
use crate::output::{Inspection, human};
use crate::service::CreateArgs;
use crate::transport::Client;

#[derive(Args, Debug)]
#[command(mut_arg("image_and_command", |image| image.required(false)))]
pub(crate) struct PlanArgs {
    /// Look at the service whose spec this file holds as JSON; - is the standard input
    #[arg(long, value_name = "file", conflicts_with = "image_and_command")]
    file: Option<PathBuf>,
    /// Look at what becomes of the tasks when a node is drained
    #[arg(long, value_name = "node")]
    drain: Vec<String>,
    /// Look at what becomes of the tasks when a node vanishes
    #[arg(long, value_name = "node")]
    lose: Vec<String>,
    /// Format output: 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    #[command(flatten)]
    service: CreateArgs,
}

/// Ends with code 1 when a task would not run in the end.
pub(crate) async fn plan(args: PlanArgs, client: &Client) -> Result<u8, Error> {
    let inspection = args.format.as_deref().map(|format| Inspection::new(Some(format))).transpose()?;
    let request = PlanRequest { spec: args.spec(client).await?, drain: args.drain, lose: args.lose };
    let answer: Value = client.post("/shoal/plan", ACTION).json(&request).fetch().await?;
    let told: Forecast = decode_for_display(answer.clone(), ACTION)?;
    match inspection {
        Some(inspection) => print_formatted(&inspection.render(&[answer])?)?,
        None => print(&text(&told))?,
    }
    let all_run = told.whole && told.services.iter().all(|service| service.waiting.is_empty());
    Ok(if all_run { EXIT_DONE } else { EXIT_FAILED })
}

impl PlanArgs {
    /// The service to look at; `None`: it is about nodes alone.
    async fn spec(&self, client: &Client) -> Result<Option<ServiceSpec>, Error> {
        if let Some(path) = &self.file {
            return if self.service.says_something()? {
                Err(FlagError::FileAndFlags.into())
            } else {
                read_spec(path).map(Some)
            };
        }
        if self.service.has_image() {
            return self.service.resolved(client).await.map(Some);
        }
        if self.service.says_something()? {
            return Err(FlagError::ServiceWithoutImage.into());
        }
        Ok(None)
    }
}

fn read_spec(path: &Path) -> Result<ServiceSpec, Error> {
    let bytes = input::read(path, SPEC_BYTES_MAX)?;
    spec_of(&bytes).map_err(|source| Error::Spec { path: path.to_owned(), source })
}

/// A spec by itself, or within what `service inspect` prints.
fn spec_of(document: &[u8]) -> Result<ServiceSpec, Box<dyn std::error::Error + Send + Sync>> {
    let whole: Value = serde_json::from_slice(document)
        .map_err(|error| format!("it is no JSON ({error}); stack files are for `shoal simulate`"))?;
    let service = match whole.as_array().map(Vec::as_slice) {
        None => &whole,
        Some([one]) => one,
        Some(_) => return Err("one service is expected".into()),
    };
    Ok(decode(service.get("Spec").unwrap_or(service).to_string().as_bytes())?)
}

fn text(told: &Forecast) -> String {
    let mut text = String::new();
    for note in &told.notes {
        let _infallible = writeln!(text, "{note}");
    }
    for service in &told.services {
        text.push('\n');
        text.push_str(&service_text(service));
    }
    if told.services.is_empty() {
        text.push_str("no task changes\n");
    }
    text.push('\n');
    let seconds = told.lasts / 1_000_000_000;
    if seconds > 0 {
        let lasting = human::lasting(seconds).to_lowercase();
        let _infallible = writeln!(text, "By delays alone this takes {lasting}.");
    }
    if !told.whole {
        text.push_str("It goes on, beyond what one question may cost: this is how far it was followed.\n");
    }
    text.push_str("Nothing was changed.\n");
    text
}

fn service_text(told: &ServiceForecast) -> String {
    let ServiceForecast { name, before, after, wanted, fewest, staying, update, .. } = told;
    let mut text =
        format!("{name}: {before} tasks run now, {fewest} at least meanwhile, {after} of {wanted} in the end");
    if *staying > 0 {
        let _infallible = write!(text, "; {staying} stay as they are");
    }
    if !update.is_empty() {
        let _infallible = write!(text, "; {update}");
    }
    text.push('\n');
    let mut indented = |block: &str| {
        for line in block.lines() {
            let _infallible = writeln!(text, "  {}", line.trim_end());
        }
    };
    if !told.tasks.is_empty() {
        indented(&tasks_table(told));
    }
    if told.left_out > 0 {
        indented(&format!("and {} more", told.left_out));
    }
    told.waiting.iter().for_each(|task| indented(&task_text(task)));
    text
}

fn tasks_table(told: &ServiceForecast) -> String {
    let headers = ["TASK", "CHANGE", "FROM", "TO"].map(str::to_owned).to_vec();
    let host = |host: &Option<HostName>| host.as_ref().map_or_else(|| "-".to_owned(), |host| host.hostname.clone());
    let rows =
        told.tasks.iter().map(|task| vec![task.name.clone(), task.change.clone(), host(&task.from), host(&task.to)]);
    aligned(&std::iter::once(headers).chain(rows).collect::<Vec<_>>())
}

const ACTION: &str = "look ahead";

#[cfg(test)]
mod tests {
    use shoal_api::types::TaskForecast;

    use super::*;

    #[test]
    fn a_spec_is_found_within_its_service() {
        for document in [r#"{"Name":"web"}"#, r#"{"Spec":{"Name":"web"}}"#, r#"[{"Spec":{"Name":"web"}}]"#] {
            assert_eq!(spec_of(document.as_bytes()).unwrap().name, "web");
        }
        assert!(spec_of(b"services:").unwrap_err().to_string().contains("simulate"));
    }

    #[test]
    fn what_changes_stands_in_a_table_for_each_service() {
        let host = |name: &str| Some(HostName { hostname: name.into(), node_id: "n".into() });
        let task =
            |name: &str, change: &str, from, to| TaskForecast { name: name.into(), change: change.into(), from, to };
        let web = ServiceForecast {
            name: "web".into(),
            wanted: 4,
            before: 3,
            after: 3,
            fewest: 2,
            staying: 1,
            update: "update completed".into(),
            tasks: vec![task("web.1", "moves", host("host1"), host("host2")), task("web.4", "waits", None, None)],
            left_out: 1,
            ..ServiceForecast::default()
        };
        let told = Forecast {
            services: vec![web],
            notes: vec!["service web is updated".into()],
            lasts: 31_000_000_000,
            whole: false,
        };
        insta::assert_snapshot!(text(&told), @r"
        service web is updated

        web: 3 tasks run now, 2 at least meanwhile, 3 of 4 in the end; 1 stay as they are; update completed
          TASK      CHANGE    FROM      TO
          web.1     moves     host1     host2
          web.4     waits     -         -
          and 1 more

        By delays alone this takes 31 seconds.
        It goes on, beyond what one question may cost: this is how far it was followed.
        Nothing was changed.
        ");
        let nothing = Forecast { whole: true, ..Forecast::default() };
        assert_eq!(text(&nothing), "no task changes\n\nNothing was changed.\n");
    }
}
