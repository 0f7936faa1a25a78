//! `shoal exec`: runs a command in a running container, attaches to its streams and exits with its exit code.

use std::path::PathBuf;

use clap::Args;
use shoal_api::types::{ExecCreateRequest, ExecInspect, ExecStartRequest, IdResponse};

use super::streams::Streams;
use crate::error::{EXEC, EXIT_SUCCESS, Error};
use crate::flags::FlagError;
use crate::flags::pair::{environment, variable};
use crate::terminal::{size, stdin_is_terminal};
use crate::transport::Client;

#[derive(Args, Debug)]
pub(crate) struct ExecArgs {
    /// Detached mode: run command in the background
    #[arg(short, long)]
    detach: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "string")]
    detach_keys: Option<String>,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = variable)]
    env: Vec<String>,
    /// Read in a file of environment variables
    #[arg(long, value_name = "list")]
    env_file: Vec<PathBuf>,
    /// Keep STDIN open even if not attached
    #[arg(short, long)]
    interactive: bool,
    /// Give extended privileges to the command
    #[arg(long)]
    privileged: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    tty: bool,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long, value_name = "string")]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    workdir: Option<String>,
    /// The container, then the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["CONTAINER", "COMMAND"])]
    container_and_command: Vec<String>,
}

/// Runs the command and returns its exit code.
pub(crate) async fn exec(args: ExecArgs, client: &Client) -> Result<u8, Error> {
    if args.tty && args.interactive && !args.detach && !stdin_is_terminal() {
        return Err(FlagError::InputNoTerminal.into());
    }
    let spec = spec(&args)?;
    let container = &args.container_and_command[0];
    let path = format!("/containers/{container}/exec");
    let created: IdResponse = client.post(path, EXEC).json(&spec).fetch().await?;
    let start = ExecStartRequest { detach: args.detach, tty: args.tty, console_size: spec.console_size };
    let call = client.post(format!("/exec/{}/start", created.id), EXEC).json(&start);
    if args.detach {
        call.done().await?;
        return Ok(EXIT_SUCCESS);
    }
    let (_, connection) = call.hijack().await?;
    let resize_path = format!("/exec/{}/resize", created.id);
    Streams { tty: args.tty, interactive: args.interactive, resize_path, action: EXEC }
        .relay(client, connection)
        .await?;
    let state: ExecInspect = client.get(format!("/exec/{}/json", created.id), EXEC).fetch().await?;
    match state.exit_code {
        Some(code) if !state.running => Ok(u8::try_from(code & 0xff).unwrap_or(crate::error::EXIT_FAILED)),
        // The user detached, and the command keeps running.
        _ => Ok(EXIT_SUCCESS),
    }
}

fn spec(args: &ExecArgs) -> Result<ExecCreateRequest, Error> {
    Ok(ExecCreateRequest {
        user: args.user.clone().unwrap_or_default(),
        privileged: args.privileged,
        tty: args.tty,
        console_size: if args.tty { size().map(|(rows, columns)| [rows.into(), columns.into()]) } else { None },
        attach_stdin: args.interactive && !args.detach,
        attach_stdout: !args.detach,
        attach_stderr: !args.detach,
        detach_keys: args.detach_keys.clone().unwrap_or_default(),
        env: environment(&args.env_file, &args.env)?,
        working_dir: args.workdir.clone().unwrap_or_default(),
        cmd: args.container_and_command[1..].to_vec(),
    })
}
