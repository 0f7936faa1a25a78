//! `shoal compose top` and `stats`, which show the containers' processes and their resource usage.

use clap::Args;
use shoal_api::types::ProcessList;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::print_formatted;
use shoal_console::table::aligned;

use super::deployed::Deployed;
use crate::samples::SampleFlags;
use crate::service::print_stats;
use crate::stack::containers::{Snapshot, State, container_id, has_started, service_key};
use crate::stack::project::ProjectFlags;

#[derive(Args, Debug)]
pub(super) struct TopArgs {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct StatsArgs {
    #[arg(short, long, hide = true)]
    all: bool,
    #[command(flatten)]
    samples: SampleFlags,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn top(args: TopArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let deployed = Deployed::fetch_stack(client, project, &args.services).await?;
    let services = deployed.selected_with_one_offs();
    let mut rows: Vec<Vec<String>> = Vec::new();
    let mut failures = Vec::new();
    for container in Snapshot::fetch(client, &deployed.stack).await?.containers(&services) {
        if !matches!(container.state, State::Running | State::Unreachable) || !has_started(&container.task) {
            continue;
        }
        let call = client.get(
            format!("/containers/{}/top", container_id(&container.task)),
            "list the processes",
        );
        let list: ProcessList = match call.fetch().await {
            Ok(list) => list,
            // The container has just ended.
            Err(Error::Api { status: 409, .. }) => continue,
            Err(error) => {
                failures.push(error);
                continue;
            }
        };
        // The first response supplies the column titles.
        if rows.is_empty() {
            rows.push([vec!["SERVICE".to_owned(), "#".to_owned()], list.titles].concat());
        }
        let leading_cells = vec![
            service_key(&deployed.stack, container.service).to_owned(),
            container.index().to_owned(),
        ];
        rows.extend(
            list.processes
                .into_iter()
                .map(|process| [leading_cells.clone(), process].concat()),
        );
    }
    print_formatted(&aligned(&rows))?;
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

pub(super) async fn stats(args: StatsArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    if args.all {
        return Err(Error::usage(
            "the nodes measure only running containers",
            "omit --all, and see `shoal compose ps --all`",
        ));
    }
    let deployed = Deployed::fetch_stack(client, project, &args.services)
        .await?
        .require()?;
    print_stats(
        client,
        args.samples,
        args.no_trunc,
        deployed.names.into_iter().collect(),
    )
    .await
}
