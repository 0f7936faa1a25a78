//! `shoal exec`: runs a command in a running container, attaches to its streams and exits with its exit code.

use std::path::PathBuf;

use clap::Args;
use shoal_api::types::{ExecCreateRequest, ExecInspect, ExecStartRequest, IdResponse};
use shoal_client::Client;
use shoal_console::error::{EXEC, EXIT_FAILED, EXIT_SUCCESS, Error};
use shoal_console::terminal::{size, stdin_is_terminal};

use super::streams::Streams;
use crate::failure::FlagError;
use crate::flags::pair::{environment, variable};

#[derive(Args, Debug)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    flags: ExecFlags,
    /// The container, then the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["CONTAINER", "COMMAND"])]
    container_and_command: Vec<String>,
}

/// The flags that `exec` shares with `service exec`.
#[derive(Args, Debug, Default)]
pub(crate) struct ExecFlags {
    /// Detached mode: run command in the background
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "string")]
    pub(crate) detach_keys: Option<String>,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = variable)]
    pub(crate) env: Vec<String>,
    /// Read in a file of environment variables
    #[arg(long, value_name = "list")]
    pub(crate) env_file: Vec<PathBuf>,
    /// Keep STDIN open even if not attached
    #[arg(short, long)]
    pub(crate) interactive: bool,
    /// Give extended privileges to the command
    #[arg(long)]
    pub(crate) privileged: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long, value_name = "string")]
    pub(crate) user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    pub(crate) workdir: Option<String>,
}

pub(super) async fn exec(args: ExecArgs, client: &Client) -> Result<u8, Error> {
    args.flags
        .run(client, &args.container_and_command[0], &args.container_and_command[1..])
        .await
}

impl ExecFlags {
    /// Runs the command and returns its exit code.
    pub(crate) async fn run(&self, client: &Client, container: &str, command: &[String]) -> Result<u8, Error> {
        if self.tty && self.interactive && !self.detach && !stdin_is_terminal() {
            return Err(FlagError::InputNoTerminal.into());
        }
        let spec = self.spec(command)?;
        let path = format!("/containers/{container}/exec");
        let created: IdResponse = client.post(path, EXEC).json(&spec).fetch().await?;
        let start = ExecStartRequest {
            detach: self.detach,
            tty: self.tty,
            console_size: spec.console_size,
        };
        let call = client.post(format!("/exec/{}/start", created.id), EXEC).json(&start);
        if self.detach {
            call.done().await?;
            return Ok(EXIT_SUCCESS);
        }
        let (_, connection) = call.hijack().await?;
        let resize_path = format!("/exec/{}/resize", created.id);
        let streams = Streams {
            tty: self.tty,
            interactive: self.interactive,
            resize_path,
            action: EXEC,
        };
        streams.relay(client, connection).await?;
        let state: ExecInspect = client.get(format!("/exec/{}/json", created.id), EXEC).fetch().await?;
        match state.exit_code {
            // A process can exit only with the low byte of the code.
            Some(code) if !state.running => Ok(u8::try_from(code & 0xff).unwrap_or(EXIT_FAILED)),
            // The output has ended while the command still runs. On a terminal, the user has pressed the detach keys.
            _ if self.tty && self.interactive => Ok(EXIT_SUCCESS),
            _ => Err(Error::Body {
                action: EXEC,
                source: "the connection closed before the command exited".into(),
            }),
        }
    }

    fn spec(&self, command: &[String]) -> Result<ExecCreateRequest, Error> {
        Ok(ExecCreateRequest {
            user: self.user.clone().unwrap_or_default(),
            privileged: self.privileged,
            tty: self.tty,
            console_size: if self.tty {
                size().map(|(rows, columns)| [rows.into(), columns.into()])
            } else {
                None
            },
            attach_stdin: self.interactive && !self.detach,
            attach_stdout: !self.detach,
            attach_stderr: !self.detach,
            detach_keys: self.detach_keys.clone().unwrap_or_default(),
            env: environment(&self.env_file, &self.env)?,
            working_dir: self.workdir.clone().unwrap_or_default(),
            cmd: command.to_vec(),
        })
    }
}
