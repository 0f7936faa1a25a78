//! `shoal run` and `shoal start`: starts a container, attaches to it and exits with its exit code.
//!
//! The attach and the wait are in place before the start, so a short-lived container loses neither output nor its code.
//!
//! `service run` uses the same code for the container of a *one-off job*, which is a temporary service with one task.

use clap::Args;
use shoal_api::types::{ContainerConfig, ContainerInspect, ContainerWaitResponse};
use shoal_client::stream::JsonStream;
use shoal_client::{Client, Endpoint};
use shoal_console::error::{EXIT_FAILED, EXIT_SUCCESS, Error, START};
use shoal_console::streams::{note, print_line};
use shoal_console::terminal::stdin_is_terminal;
use shoal_spawn::boxed;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;

use super::create::ContainerCreateArgs;
use super::lifecycle::{Containers, unless_unchanged};
use super::streams::Streams;
use crate::failure::FlagError;
use crate::limits::INTERRUPTS_MAX;

#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// Run container in background and print container ID
    #[arg(short, long)]
    detach: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "string")]
    detach_keys: Option<String>,
    /// Proxy received signals to the process (default true)
    #[arg(long)]
    sig_proxy: Option<bool>,
    #[command(flatten)]
    create: ContainerCreateArgs,
}

#[derive(Args, Debug)]
pub(crate) struct StartArgs {
    /// Attach STDOUT/STDERR and forward signals
    #[arg(short, long)]
    attach: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "string")]
    detach_keys: Option<String>,
    /// Attach container's STDIN
    #[arg(short, long)]
    interactive: bool,
    #[command(flatten)]
    containers: Containers,
}

pub(super) async fn run(args: RunArgs, client: &Client) -> Result<u8, Error> {
    let ContainerCreateArgs { flags, options } = args.create;
    let request = options.into_request(args.detach, client.endpoint())?;
    let ContainerConfig {
        tty,
        attach_stdin: interactive,
        attach_stdout: stdout,
        attach_stderr: stderr,
        ..
    } = request.config;
    let auto_remove = request.host_config.auto_remove;
    check_terminal(tty, interactive)?;
    let id = flags.create(&request, client).await?;
    let outcome = if args.detach {
        let started = start_container(client, &id).await;
        // The ID is printed even if the start has failed.
        print_line(&id).and(started).map(|()| EXIT_SUCCESS)
    } else {
        let foreground = Foreground {
            id: &id,
            job: None,
            tty,
            interactive,
            stdout,
            stderr,
            auto_remove,
            detach_keys: args.detach_keys,
            forward_signals: args.sig_proxy.unwrap_or(true),
        };
        foreground.start(client).await
    };
    if auto_remove && matches!(outcome, Err(Error::Api { .. })) {
        // The daemon has refused to start the container, so no exit will trigger `--rm`. Remove it here, and ignore
        // errors, because the daemon may have removed it already.
        let call = client.delete(format!("/containers/{id}"), "remove the container");
        let _ignored = call.query("v", "1").done().await;
    }
    outcome
}

pub(super) async fn start(args: StartArgs, client: &Client) -> Result<u8, Error> {
    if !args.attach && !args.interactive {
        // One at a time, because a container can depend on an earlier one.
        let mut failures = Vec::new();
        for name in &args.containers.names {
            let started = start_container(client, name).await;
            if let Err(error) = started.and_then(|()| print_line(name)) {
                failures.push(error);
            }
        }
        return Error::all(failures).map(|()| EXIT_SUCCESS);
    }
    let [name] = &args.containers.names[..] else {
        return Err(Error::usage(
            "you cannot start and attach multiple containers at once",
            "name one container",
        ));
    };
    let ContainerInspect {
        id,
        config,
        host_config,
        ..
    } = inspect(client, name).await?;
    let interactive = args.interactive && config.open_stdin;
    check_terminal(config.tty, interactive)?;
    let foreground = Foreground {
        id: &id,
        job: None,
        tty: config.tty,
        interactive,
        stdout: true,
        stderr: true,
        auto_remove: host_config.auto_remove,
        detach_keys: args.detach_keys,
        forward_signals: true,
    };
    foreground.start(client).await
}

/// Attaches to the container of a one-off job, starts the job and returns the exit code.
pub(crate) async fn run_one_off(
    client: &Client,
    job: &str,
    id: &str,
    tty: bool,
    interactive: bool,
) -> Result<u8, Error> {
    let foreground = Foreground {
        id,
        job: Some(job),
        tty,
        interactive,
        stdout: true,
        stderr: true,
        auto_remove: false,
        detach_keys: None,
        forward_signals: true,
    };
    foreground.start(client).await
}

/// Replaces the hint of an error about a lost connection. The usual hint is to run the command again, which for a
/// one-off job could run a database migration twice.
fn advise_against_repeating(error: Error) -> Error {
    if !matches!(error, Error::Transport { .. } | Error::Body { .. }) {
        return error;
    }
    Error::Task {
        message: shoal_fs::chain(&error),
        hint: "the command has started, and may have run to its end: check its effect before you repeat it".to_owned(),
    }
}

/// Fails if the container is to get a TTY with input, and standard input is not a terminal.
pub(crate) fn check_terminal(tty: bool, interactive: bool) -> Result<(), FlagError> {
    if tty && interactive && !stdin_is_terminal() {
        Err(FlagError::InputNoTerminal)
    } else {
        Ok(())
    }
}

async fn start_container(client: &Client, name: &str) -> Result<(), Error> {
    unless_unchanged(client.post(format!("/containers/{name}/start"), START).done().await)
}

async fn inspect(client: &Client, name: &str) -> Result<ContainerInspect, Error> {
    client
        .get(format!("/containers/{name}/json"), "inspect the container")
        .fetch()
        .await
}

/// A container that runs attached to this process.
struct Foreground<'a> {
    id: &'a str,
    /// The one-off job that owns the container, if any. Such a container may be on another node.
    job: Option<&'a str>,
    tty: bool,
    interactive: bool,
    stdout: bool,
    stderr: bool,
    auto_remove: bool,
    detach_keys: Option<String>,
    forward_signals: bool,
}

impl Foreground<'_> {
    /// Returns the container's exit code, or success if the user detached.
    async fn start(&self, client: &Client) -> Result<u8, Error> {
        // A job's container may be on another node, which Shoal's own endpoints can reach.
        let prefix = if self.job.is_some() { "/shoal" } else { "" };
        let path = |operation: &str| format!("{prefix}/containers/{}/{operation}", self.id);
        let attach = client
            .post(path("attach"), ATTACH)
            .query("stream", "1")
            .query_if("stdin", self.interactive.then_some("1"))
            .query_if("stdout", self.stdout.then_some("1"))
            .query_if("stderr", self.stderr.then_some("1"))
            .query_if("detachKeys", self.detach_keys.as_ref());
        let (_, connection) = attach.hijack().await?;
        let condition = if self.auto_remove { "removed" } else { "next-exit" };
        let waiting = client
            .post(path("wait"), WAIT)
            .query("condition", condition)
            .response()
            .await?;

        // Install the handlers before the start, so that a signal that arrives meanwhile is forwarded afterwards.
        let mut signals = Vec::new();
        if self.forward_signals {
            for (kind, name) in FORWARDED {
                let signal = signal(kind).map_err(|source| Error::Signals { source })?;
                signals.push((signal, name));
            }
        }
        match self.job {
            Some(job) => {
                client
                    .post(format!("/shoal/services/{job}/start"), START)
                    .done()
                    .await?
            }
            None => start_container(client, self.id).await?,
        }
        // Each forwarder is a Tokio task of its own, so that it works while this task is blocked on a full standard
        // output.
        let mut forwarders = JoinSet::new();
        for (signal, name) in signals {
            forwarders.spawn(boxed(forward(signal, name, client.endpoint().clone(), path("kill"))));
        }

        let streams = Streams {
            tty: self.tty,
            interactive: self.interactive,
            resize_path: path("resize"),
            action: ATTACH,
        };
        let finished = async {
            streams.relay(client, connection).await?;
            self.exit_code(client, JsonStream::new(waiting.into_body(), WAIT)).await
        };
        tokio::select! {
            code = finished => if self.job.is_some() { code.map_err(advise_against_repeating) } else { code },
            // A forwarder returns only when the container has ignored repeated requests to terminate.
            Some(_) = forwarders.join_next() => {
                note(&format!("got {INTERRUPTS_MAX} SIGTERM/SIGINTs, forcefully exiting"));
                Ok(EXIT_FAILED)
            }
        }
    }

    /// Returns the exit code after the output has ended. The daemon also ends the output when the user presses the
    /// detach keys. If the container still runs, this therefore returns success instead of waiting.
    async fn exit_code(&self, client: &Client, mut waiting: JsonStream) -> Result<u8, Error> {
        let is_detached = async {
            let is_running = |found: ContainerInspect| found.state.running && !found.state.restarting;
            self.tty && self.interactive && inspect(client, self.id).await.is_ok_and(is_running)
        };
        tokio::select! {
            biased;
            exit = waiting.next::<ContainerWaitResponse>() => match exit? {
                Some(exit) => Ok(self.report_exit(exit)),
                None => Err(Error::Body { action: WAIT, source: "the daemon closed the connection".into() }),
            },
            true = is_detached => {
                if self.job.is_some() {
                    // The cursor is still on the container's last line, such as a prompt.
                    note("");
                    note("WARNING: detaching ends the one-off job, and stops its unfinished command");
                }
                Ok(EXIT_SUCCESS)
            }
        }
    }

    /// Returns the exit code, and prints why a job's container failed to start, if it did. The request that starts a
    /// job returns before its container starts, so that failure is known only now.
    fn report_exit(&self, exit: ContainerWaitResponse) -> u8 {
        if self.job.is_some()
            && let Some(error) = &exit.error
            && !error.message.is_empty()
        {
            note(&format!("The command did not start: {}", error.message));
        }
        u8::try_from(exit.status_code & 0xff).unwrap_or(EXIT_FAILED)
    }
}

/// Forwards one kind of signal to the container. For SIGINT and SIGTERM, this returns after [`INTERRUPTS_MAX`] of them,
/// so that the user can leave a container that ignores them. Other signals are forwarded indefinitely.
async fn forward(mut signal: Signal, name: &'static str, endpoint: Endpoint, path: String) {
    let asks_to_terminate = matches!(name, "INT" | "TERM");
    let limit = if asks_to_terminate { INTERRUPTS_MAX } else { usize::MAX };
    for _ in 0..limit {
        signal.recv().await;
        // Ignore failures, because the container may have just exited.
        if let Ok(client) = Client::connect(endpoint.clone()).await {
            let call = client.post(&path, "signal the container");
            let _ignored = call.query("signal", name).done().await;
        }
    }
}

const ATTACH: &str = "attach to the container";
const WAIT: &str = "wait for the container";

const FORWARDED: [(SignalKind, &str); 6] = [
    (SignalKind::hangup(), "HUP"),
    (SignalKind::interrupt(), "INT"),
    (SignalKind::quit(), "QUIT"),
    (SignalKind::terminate(), "TERM"),
    (SignalKind::user_defined1(), "USR1"),
    (SignalKind::user_defined2(), "USR2"),
];
