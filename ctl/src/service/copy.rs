//! `shoal service cp`: runs `cp` on the container of a task. The manager forwards it to the task's node.

use clap::Args;

use super::selector::Selection;
use crate::container::{CopyFlags, Transfer};
use crate::error::Error;
use crate::transport::Client;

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
    let task = if transfer.is_upload { selection.only() } else { selection.best() }?;
    let outcome = Transfer { container: &task.container, ..transfer }.run(&args.flags, client).await;
    outcome.map_err(|error| task.explain_missing(error))
}
