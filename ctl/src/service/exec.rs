//! `shoal service exec`: runs `exec` in the container of a task. The manager forwards it to the task's node.

use clap::Args;
use shoal_client::Client;
use shoal_console::error::Error;

use super::selector::Selection;
use crate::container::ExecFlags;

#[derive(Args, Debug)]
pub(crate) struct ServiceExecArgs {
    #[command(flatten)]
    flags: ExecFlags,
    /// A service (its running task with the lowest slot), SERVICE.SLOT, SERVICE.NODE for a global service, or a task's
    /// ID; then the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["SERVICE[.SLOT]", "COMMAND"])]
    task_and_command: Vec<String>,
}

/// Runs the command and returns its exit code.
pub(super) async fn exec(args: ServiceExecArgs, client: &Client) -> Result<u8, Error> {
    exec_in_task(
        client,
        &args.task_and_command[0],
        &args.flags,
        &args.task_and_command[1..],
    )
    .await
}

/// Runs a command in the task that `reference` selects, and returns its exit code.
pub(crate) async fn exec_in_task(
    client: &Client,
    reference: &str,
    flags: &ExecFlags,
    command: &[String],
) -> Result<u8, Error> {
    let task = Selection::fetch(client, reference).await?.best()?;
    let outcome = flags.run(client, &task.container, command).await;
    outcome.map_err(|error| task.explain_missing(error))
}
