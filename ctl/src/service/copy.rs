//! `shoal service cp`: runs `cp` on the container of a task. The manager forwards it to the task's node.

use clap::Args;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};

use super::selector::{RunningTask, Selection};
use crate::container::{CopyFlags, Transfer};

#[derive(Args, Debug)]
pub(crate) struct ServiceCopyArgs {
    #[command(flatten)]
    flags: CopyFlags,
    /// SERVICE[.SLOT]:PATH, a local path, or - for a tar archive on STDIN. End it with /. to copy a directory's
    /// contents
    #[arg(value_name = "SOURCE")]
    source: String,
    /// SERVICE[.SLOT]:PATH, a local path, or - for a tar archive on STDOUT. A copy reaches one task, so a service with
    /// several needs the slot
    #[arg(value_name = "DESTINATION")]
    destination: String,
}

pub(super) async fn copy(args: ServiceCopyArgs, client: &Client) -> Result<u8, Error> {
    let transfer = Transfer::parse(&args.source, &args.destination, "SERVICE[.SLOT]")?;
    let selection = Selection::fetch(client, transfer.container).await?;
    // An upload to just one of several replicas would make them differ, so the user must name the task.
    let task = if transfer.is_upload {
        selection.only()?
    } else {
        selection.best()?
    };
    copy_with(client, &task, transfer, &args.flags).await
}

/// Like [`copy`], but an upload goes to every running task that the reference names, as in Compose.
pub(crate) async fn copy_with_tasks(client: &Client, transfer: Transfer<'_>, flags: &CopyFlags) -> Result<u8, Error> {
    let mut selection = Selection::fetch(client, transfer.container).await?;
    let tasks = if transfer.is_upload {
        selection.each()?
    } else {
        vec![selection.best()?]
    };
    if tasks.len() > 1 && transfer.local_path == "-" {
        return Err(Error::usage(
            "standard input can be copied to only one task",
            "add --index",
        ));
    }
    for task in &tasks {
        copy_with(client, task, transfer, flags).await?;
    }
    Ok(EXIT_SUCCESS)
}

async fn copy_with(
    client: &Client,
    task: &RunningTask,
    transfer: Transfer<'_>,
    flags: &CopyFlags,
) -> Result<u8, Error> {
    let transfer = Transfer {
        container: &task.container,
        ..transfer
    };
    let outcome = transfer.run(flags, client).await;
    outcome.map_err(|error| task.explain_missing(error))
}
