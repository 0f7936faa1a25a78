//! `shoal plan`: previews the effect of `service create`, `service update`, a node drain or activation, or node
//! failures.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::Value;
use shoal_api::types::{Forecast, HostName, PlanRequest, ServiceForecast, ServiceSpec, decode};
use shoal_client::Client;
use shoal_client::dry_run::request_plan;
use shoal_console::error::{EXIT_FAILED, EXIT_SUCCESS, Error};
use shoal_console::streams::{print, print_formatted};
use shoal_console::table::aligned;
use shoal_console::{human, input};
use shoal_syntax::human::counted;

use crate::explain::task_text;
use crate::failure::{CommandError, FlagError};
use crate::limits::SPEC_BYTES_MAX;
use crate::output::{Inspection, decode_for_display};
use crate::service::CreateArgs;

const IGNORED: &str = "Ignored; accepted so that the flags of `service create` can be reused";

#[derive(Args, Debug)]
#[command(mut_arg("image_and_command", |image| image.required(false)))]
#[command(mut_arg("detach", |flag| flag.help(IGNORED)), mut_arg("quiet", |flag| flag.help(IGNORED)))]
pub(crate) struct PlanArgs {
    /// Preview what happens to the tasks if this node is activated
    #[arg(long, value_name = "node")]
    activate: Vec<String>,
    /// Preview the service whose JSON spec is in this file (use "-" for STDIN)
    #[arg(long, value_name = "file", conflicts_with = "image_and_command")]
    file: Option<PathBuf>,
    /// Preview what happens to the tasks if this node is drained
    #[arg(long, value_name = "node")]
    drain: Vec<String>,
    /// Preview what happens to the tasks if this node fails
    #[arg(long, value_name = "node")]
    lose: Vec<String>,
    /// Format output: 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    #[command(flatten)]
    service: CreateArgs,
}

/// Returns exit code 1 if any task would end up not running, or local data would be lost or left on a drained node.
pub(crate) async fn plan(args: PlanArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::if_given(args.format.as_deref())?;
    let spec = args.spec(client).await?;
    let request = PlanRequest {
        spec,
        drain: args.drain,
        lose: args.lose,
        activate: args.activate,
    };
    let response = request_plan(client, &request).await?;
    let result: Forecast = decode_for_display(response.clone(), ACTION)?;
    match inspection {
        Some(inspection) => print_formatted(&inspection.render(&[response])?)?,
        None => print(&text(&result))?,
    }
    // `whole` means that the preview ran to its end. `volumes` lists those whose data is lost or left behind.
    let all_tasks_run = result.whole && result.services.iter().all(|service| service.waiting.is_empty());
    Ok(if all_tasks_run && result.volumes.is_empty() {
        EXIT_SUCCESS
    } else {
        EXIT_FAILED
    })
}

impl PlanArgs {
    /// Returns the service spec to preview, or `None` if only node changes are previewed.
    async fn spec(&self, client: &Client) -> Result<Option<ServiceSpec>, Error> {
        if let Some(path) = &self.file {
            return if self.service.has_service_flags()? {
                Err(FlagError::FileAndFlags.into())
            } else {
                read_spec(path).map(Some)
            };
        }
        if self.service.has_image() {
            return self.service.resolved(client).await.map(Some);
        }
        if self.service.has_service_flags()? {
            return Err(FlagError::ServiceWithoutImage.into());
        }
        Ok(None)
    }
}

fn read_spec(path: &Path) -> Result<ServiceSpec, Error> {
    let text = input::read_text(path, SPEC_BYTES_MAX)?;
    parse_spec(text.as_bytes()).map_err(|source| {
        Error::from(CommandError::Spec {
            path: path.to_owned(),
            source,
        })
    })
}

/// Parses a bare service spec, or the spec in the output of `service inspect`.
fn parse_spec(document: &[u8]) -> Result<ServiceSpec, Box<dyn std::error::Error + Send + Sync>> {
    let json: Value = serde_json::from_slice(document)
        .map_err(|error| format!("invalid JSON ({error}); for stack files, use `shoal simulate`"))?;
    let service = match json.as_array().map(Vec::as_slice) {
        None => &json,
        Some([one]) => one,
        Some(_) => return Err("expected exactly one service".into()),
    };
    Ok(decode(service.get("Spec").unwrap_or(service).to_string().as_bytes())?)
}

fn text(result: &Forecast) -> String {
    let mut text = String::new();
    for note in &result.notes {
        let _infallible = writeln!(text, "{note}");
    }
    for service in &result.services {
        text.push('\n');
        text.push_str(&service_text(service));
    }
    if result.services.is_empty() {
        text.push_str("no task changes\n");
    }
    text.push('\n');
    let delay_nanos = result.lasts;
    let seconds = delay_nanos / 1_000_000_000;
    if seconds > 0 {
        let duration = human::duration(seconds).to_lowercase();
        let _infallible = writeln!(text, "The configured delays alone take {duration}.");
    }
    if !result.whole {
        text.push_str("The preview reached its work limit before the change finished; these results are incomplete.\n");
    }
    text.push_str("Nothing was changed.\n");
    text
}

fn service_text(result: &ServiceForecast) -> String {
    let ServiceForecast {
        name,
        before,
        after,
        wanted,
        fewest,
        staying,
        update,
        ..
    } = result;
    let mut text = format!(
        "{name}: {} running now, at least {fewest} during the change, {after} of {wanted} afterwards",
        counted(before, "task")
    );
    if *staying > 0 {
        let _infallible = write!(text, "; {staying} unchanged");
    }
    if !update.is_empty() {
        let _infallible = write!(text, "; {update}");
    }
    text.push('\n');
    let mut push_indented = |block: &str| {
        for line in block.lines() {
            let _infallible = writeln!(text, "  {}", line.trim_end());
        }
    };
    if !result.tasks.is_empty() {
        push_indented(&tasks_table(result));
    }
    if result.left_out > 0 {
        push_indented(&format!("and {} more", result.left_out));
    }
    for task in &result.waiting {
        push_indented(&task_text(task));
    }
    text
}

fn tasks_table(result: &ServiceForecast) -> String {
    let headers = ["TASK", "CHANGE", "FROM", "TO"].map(str::to_owned).to_vec();
    let host = |host: &Option<HostName>| match host {
        Some(host) => host.hostname.clone(),
        None => "-".to_owned(),
    };
    let rows = result
        .tasks
        .iter()
        .map(|task| vec![task.name.clone(), task.change.clone(), host(&task.from), host(&task.to)]);
    aligned(&std::iter::once(headers).chain(rows).collect::<Vec<_>>())
}

const ACTION: &str = "preview the change";

#[cfg(test)]
mod tests {
    use shoal_api::types::TaskForecast;

    use super::*;

    #[test]
    fn parses_a_bare_spec_or_inspect_output() {
        for document in [
            r#"{"Name":"web"}"#,
            r#"{"Spec":{"Name":"web"}}"#,
            r#"[{"Spec":{"Name":"web"}}]"#,
        ] {
            assert_eq!(parse_spec(document.as_bytes()).unwrap().name, "web");
        }
        assert!(parse_spec(b"services:").unwrap_err().to_string().contains("simulate"));
    }

    #[test]
    fn prints_a_table_of_changes_per_service() {
        let host = |name: &str| {
            Some(HostName {
                hostname: name.into(),
                node_id: "n".into(),
            })
        };
        let task = |name: &str, change: &str, from, to| TaskForecast {
            name: name.into(),
            change: change.into(),
            from,
            to,
        };
        let web = ServiceForecast {
            name: "web".into(),
            wanted: 4,
            before: 3,
            after: 3,
            fewest: 2,
            staying: 1,
            update: "update completed".into(),
            tasks: vec![
                task("web.1", "moves", host("host1"), host("host2")),
                task("web.4", "waits", None, None),
            ],
            left_out: 1,
            ..ServiceForecast::default()
        };
        let result = Forecast {
            services: vec![web],
            notes: vec!["service web is updated".into()],
            volumes: Vec::new(),
            lasts: 31_000_000_000,
            whole: false,
        };
        insta::assert_snapshot!(text(&result), @r"
        service web is updated

        web: 3 tasks running now, at least 2 during the change, 3 of 4 afterwards; 1 unchanged; update completed
          TASK      CHANGE    FROM      TO
          web.1     moves     host1     host2
          web.4     waits     -         -
          and 1 more

        The configured delays alone take 31 seconds.
        The preview reached its work limit before the change finished; these results are incomplete.
        Nothing was changed.
        ");
        let nothing = Forecast {
            whole: true,
            ..Forecast::default()
        };
        assert_eq!(text(&nothing), "no task changes\n\nNothing was changed.\n");
    }
}
