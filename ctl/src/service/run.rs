//! `shoal service run`: runs one command in a new task with a service's settings.
//!
//! The daemon creates a *one-off job* for it, which is a temporary service with one task. The task's container starts
//! only after this client has attached, so no output is lost. The daemon removes the job if the client dies.

use clap::Args;
use shoal_api::types::{OneOffSpec, Task, TaskState, UpperIdResponse};
use shoal_client::stream::JsonStream;
use shoal_client::{Client, Filters};
use shoal_console::error::{EXIT_INTERRUPTED, Error, START};
use shoal_console::limits::POLL_INTERVAL;
use shoal_console::streams::note;
use tokio::signal::ctrl_c;
use tokio::time::{sleep, timeout};

use crate::container::{check_terminal, run_one_off};
use crate::flags::pair::{variable, with_inherited_value};
use crate::flags::shell_split::ShellWords;
use crate::limits::ONE_OFF_END_WAIT;
use crate::managers::managers_are_current;

#[derive(Args, Debug)]
pub(crate) struct ServiceRunArgs {
    /// Replace the entrypoint, and drop the service's command
    #[arg(long, value_name = "command")]
    entrypoint: Option<ShellWords>,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = variable)]
    env: Vec<String>,
    /// Pass STDIN to the command
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    tty: bool,
    /// Username or UID (format: "NAME|UID[:GROUP|GID]")
    #[arg(short, long, value_name = "string")]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    workdir: Option<String>,
    /// A service; then the command that replaces its own
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    service_and_command: Vec<String>,
}

pub(super) async fn run(args: ServiceRunArgs, client: &Client) -> Result<u8, Error> {
    let ServiceRunArgs {
        entrypoint,
        env,
        interactive,
        tty,
        user,
        workdir,
        service_and_command: mut words,
    } = args;
    check_terminal(tty, interactive)?;
    let service = words.remove(0);
    let mut spec = OneOffSpec {
        env: env.iter().map(|entry| with_inherited_value(entry)).collect(),
        user: user.unwrap_or_default(),
        dir: workdir.unwrap_or_default(),
        tty,
        open_stdin: interactive,
        ..OneOffSpec::default()
    };
    set_command(&mut spec, entrypoint.as_ref(), &words)?;
    if entrypoint.is_some() && !managers_are_current(client).await? {
        return Err(Error::usage(
            "the managers are too old to run another entrypoint",
            "upgrade them, or omit --entrypoint",
        ));
    }
    run_task(client, &service, &spec).await
}

/// Enters the value of `--entrypoint`, and the arguments after the service's name, in the task's spec.
pub(crate) fn set_command(
    spec: &mut OneOffSpec,
    entrypoint: Option<&ShellWords>,
    words: &[String],
) -> Result<(), Error> {
    match entrypoint {
        Some(ShellWords(entrypoint)) => {
            spec.command = [entrypoint, words].concat();
            spec.args.clear();
            if spec.command.is_empty() {
                return Err(Error::usage(
                    "an empty --entrypoint needs a command",
                    "add one after the service",
                ));
            }
        }
        None if !words.is_empty() => spec.args = words.to_vec(),
        None => {}
    }
    Ok(())
}

/// Runs a one-off task in the foreground, and returns its exit code.
pub(crate) async fn run_task(client: &Client, service: &str, spec: &OneOffSpec) -> Result<u8, Error> {
    let OneOffSpec {
        tty,
        open_stdin: interactive,
        ..
    } = *spec;
    let response = client
        .post(format!("/shoal/services/{service}/run"), ACTION)
        .json(spec)
        .response()
        .await
        .map_err(Error::or_unsupported)?;
    // The job exists for as long as this response stays open.
    let mut lease = JsonStream::new(response.into_body(), ACTION);
    let closed = || Error::Body {
        action: ACTION,
        source: "the daemon closed the connection".into(),
    };
    let job = lease.next::<UpperIdResponse>().await?.ok_or_else(closed)?.id;
    // Handle Ctrl-C here, because an earlier wait in this process may have replaced its default action.
    let ready = tokio::select! {
        ready = wait_for_container(client, &job) => Some(ready),
        _ = ctrl_c() => None,
    };
    let mut started_task = None;
    let outcome = match ready {
        Some(Ok(ReadyTask { id, container })) => {
            started_task = Some(id);
            run_one_off(client, &job, &container, tty, interactive).await
        }
        Some(Err(error)) => Err(error),
        None => Ok(EXIT_INTERRUPTED),
    };
    // Remove the job now, so that it is gone when the command returns. If this fails, the daemon removes it after this
    // process has exited.
    let is_removed = client.delete(format!("/services/{job}"), ACTION).done().await.is_ok();
    if is_removed
        && outcome.is_ok()
        && let Some(task) = started_task
    {
        tokio::select! {
            _ = timeout(ONE_OFF_END_WAIT, wait_for_end(client, &task)) => {}
            _ = ctrl_c() => {}
        }
    }
    outcome
}

/// Waits until the managers know that the task has ended, or a request fails. Until then it counts as a user of its
/// volumes, so a move that follows this command would be refused.
async fn wait_for_end(client: &Client, id: &str) {
    loop {
        let task: Result<Task, Error> = client.get(format!("/tasks/{id}"), ACTION).fetch().await;
        if !task.is_ok_and(|task| task.status.state <= TaskState::Running) {
            return;
        }
        sleep(POLL_INTERVAL / 4).await;
    }
}

struct ReadyTask {
    id: String,
    container: String,
}

/// Waits until the job's task is ready to start.
///
/// `Follow` does not fit, because it is for operations that outlive Ctrl-C and a lost connection. Either one ends a
/// one-off job, so there is nothing to retry, and no operation to report as continuing.
async fn wait_for_container(client: &Client, job: &str) -> Result<ReadyTask, Error> {
    let filters = Filters::from([("service".to_owned(), [(job.to_owned(), true)].into())]);
    let mut reported_error = String::new();
    loop {
        let tasks: Vec<Task> = client.get("/tasks", ACTION).filters(&filters).fetch().await?;
        if let Some(Task { id, status, .. }) = tasks.into_iter().max_by_key(|task| task.created_at) {
            if status.state == TaskState::Ready
                && let Some(container) = status.container_status
            {
                return Ok(ReadyTask {
                    id,
                    container: container.container_id,
                });
            }
            // A task that has ended before its start is reported as a refused start, so that the exit code is that of
            // a `run` whose container cannot start.
            if status.state > TaskState::Running {
                return Err(Error::Api {
                    action: START,
                    status: 400,
                    code: None,
                    message: status.err,
                });
            }
            if !status.err.is_empty() && status.err != reported_error {
                reported_error = status.err;
                note(&format!("The task is waiting: {reported_error}"));
            }
        }
        sleep(POLL_INTERVAL / 4).await;
    }
}

const ACTION: &str = "run a task of the service";
