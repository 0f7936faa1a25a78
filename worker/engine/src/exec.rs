//! Execs: commands that run inside a running container. It owns the table of execs and their exit codes.
//!
//! The keeper, the separate process that runs the containers, also runs the execs, and gives each an ID of its own.
//!
//! An exec is created, started at most once, and remembered after it exits. The keeper's event for the exit can arrive
//! before its reply to the start. The exit code is then kept until that reply says which exec it belongs to.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::{fmt, io};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rand::RngExt;
use shoal_proto::model::UserCommand;
use shoal_runtime::client::{ExecHandle, Keeper, KeeperError, Stdio};
use shoal_runtime::failure::Failure;
use shoal_runtime::signal::Signal;
use shoal_runtime::spec::ExecSpec;
use shoal_runtime::state::ExecId;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::unix::pipe;
use tokio::sync::watch;

use crate::base::Base;
use crate::containers::Containers;
use crate::events::now;
use crate::exec_output::UntilExit;
use crate::history::History;
use crate::keeper::runtime_id;
use crate::limits::{EXEC_HISTORY, USER_EXEC_HISTORY};
use crate::plan::all_capabilities;
use crate::ps::list_processes;
use crate::threads::{Threads, Work};
use crate::{ContainerError, ContainerView, RunState};

/// A command to run in a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExecRequest {
    /// The program and its arguments; must not be empty.
    pub args: Vec<String>,
    /// Added to the container's environment.
    pub env: Vec<String>,
    /// Defaults to the container's working directory.
    pub cwd: Option<String>,
    /// `USER[:GROUP]`; defaults to the container's user.
    pub user: Option<String>,
    /// Grants all capabilities.
    pub privileged: bool,
    pub tty: bool,
    /// The keys that detach the client. The engine only stores them; the API connection watches for them.
    pub detach_keys: String,
    /// Rows and columns of the terminal.
    pub size: Option<(u16, u16)>,
    /// This and the next two fields select the streams to attach.
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
}

/// A snapshot of an exec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecView {
    /// 64 hexadecimal digits.
    pub id: String,
    /// The container's ID.
    pub container: String,
    pub request: ExecRequest,
    pub running: bool,
    /// The PID on the host, once the exec has started.
    pub pid: Option<i32>,
    pub exit_code: Option<i32>,
}

/// A process's standard input. Dropping it signals the end of the input.
pub type ExecInput = Pin<Box<dyn AsyncWrite + Send>>;
pub(crate) type Output = Pin<Box<dyn AsyncRead + Send>>;

/// A process's output streams.
pub enum ExecOutput {
    /// A terminal combines standard output and standard error.
    Terminal(Output),
    /// `None` for a stream that was not requested.
    Pipes {
        stdout: Option<Output>,
        stderr: Option<Output>,
    },
}

/// A process's standard streams.
pub struct ExecStreams {
    /// `None` if it was not requested.
    pub stdin: Option<ExecInput>,
    pub output: ExecOutput,
    /// Completes when the exit code is known. Await it after the output has ended: it fails if that was cut short.
    pub finished: BoxFuture<'static, Result<(), ContainerError>>,
}

impl ExecStreams {
    /// Streams for a process that does not exist.
    pub(crate) fn empty() -> Self {
        let output = ExecOutput::Pipes {
            stdout: None,
            stderr: None,
        };
        Self {
            stdin: None,
            output,
            finished: std::future::ready(Ok(())).boxed(),
        }
    }
}

#[derive(Debug)]
struct ExecTable {
    execs: History<Exec>,
    /// Exit codes that arrived before the keeper's reply to the start, by the keeper's ID of the exec.
    early_exits: History<i32>,
    /// The execs of users, each with its container. Health checks would soon displace them from `execs`.
    user_commands: History<(String, UserCommand)>,
}

#[derive(Debug)]
struct Exec {
    view: ExecView,
    /// The container's state when the exec was created.
    container_state: RunState,
    keeper_id: Option<ExecId>,
    exited: watch::Sender<bool>,
}

/// The execs of all containers.
#[derive(Debug)]
pub struct Execs {
    table: Mutex<ExecTable>,
    containers: Arc<Containers>,
    keeper: Keeper,
    threads: Threads,
}

impl Execs {
    pub(crate) fn new(base: &Base) -> Self {
        let execs = History::new(EXEC_HISTORY, |exec: &Exec| exec.view.running);
        let table = ExecTable {
            execs,
            early_exits: History::new(EXEC_HISTORY, |_| false),
            user_commands: History::new(USER_EXEC_HISTORY, |_| false),
        };
        Self {
            table: Mutex::new(table),
            containers: base.containers.clone(),
            keeper: base.keeper.clone(),
            threads: base.threads.clone(),
        }
    }

    /// Creates an exec without starting it, and returns its ID. The container must be running.
    pub fn create(&self, container: &str, request: ExecRequest) -> Result<String, ContainerError> {
        let view = self.containers.find(container)?;
        check_can_exec(&view, container)?;
        if request.args.is_empty() {
            return Err(ContainerError::invalid("exec command", "", "specify a command"));
        }
        let id = shoal_syntax::hex::encode(rand::rng().random::<[u8; 32]>());
        let action = event_action("exec_create", &request);
        let exec_view = ExecView {
            id: id.clone(),
            container: view.record.id.clone(),
            request,
            running: false,
            pid: None,
            exit_code: None,
        };
        let exec = Exec {
            view: exec_view,
            container_state: view.state.clone(),
            keeper_id: None,
            exited: watch::Sender::new(false),
        };
        self.lock().execs.insert(id.clone(), exec);
        self.containers.publish_for(&view.record, &action, exec_attributes(&id));
        Ok(id)
    }

    /// Remembers that a user is about to start the exec, because its command may change what the container does.
    pub fn note_user_command(&self, exec: &ExecView) {
        let command = UserCommand {
            started_at: now(),
            ended_at: None,
        };
        let entry = (exec.container.clone(), command);
        self.lock().user_commands.insert(exec.id.clone(), entry);
    }

    /// Returns the latest commands of users in a container, the oldest first.
    #[must_use]
    pub fn user_commands(&self, container: &str) -> Vec<UserCommand> {
        let table = self.lock();
        let entries = table.user_commands.iter().map(|(_, entry)| entry);
        let mut commands: Vec<UserCommand> = entries
            .filter(|(owner, _)| owner == container)
            .map(|(_, command)| *command)
            .collect();
        commands.sort_unstable();
        commands.split_off(commands.len().saturating_sub(UserCommand::REPORTED_MAX))
    }

    /// Starts an exec and returns its streams, or `None` if `detach` is set. If the command cannot be run, this fails
    /// and the exit code becomes 126 or 127.
    pub async fn start(self: &Arc<Self>, id: &str, detach: bool) -> Result<Option<ExecStreams>, ContainerError> {
        let container = self.inspect(id)?.container;
        // The keeper refuses an exec while the container is frozen for a snapshot. The freeze holds the container's
        // lock, so wait for that if the container has ever been frozen.
        let _lock = if self.containers.freezes(&container) > 0 {
            Some(self.containers.lock(&container).await)
        } else {
            None
        };
        let view = self.containers.inspect(&container)?;
        // As in Docker, an exec belongs to one run of its container.
        let is_same_run = self.with(id, |exec| Ok(exec.container_state == view.state))?;
        if !is_same_run {
            return Err(ContainerError::ExecNotFound(id.to_owned()));
        }
        check_can_exec(&view, &container)?;
        let (request, mut exited) = self.with(id, |exec| {
            check_not_started(&exec.view)?;
            exec.view.running = true;
            Ok((exec.view.request.clone(), exec.exited.subscribe()))
        })?;
        let exec_id = id.to_owned();
        let handle = self
            .threads
            .run_as(Work::Exec, self, move |this| {
                this.start_process(&exec_id, &container, &request, detach)
            })
            .await?;
        if detach {
            return Ok(None);
        }
        let (stdin, output) =
            streams(handle.stdio, &exited).map_err(|error| ContainerError::file("use the streams of", id, error))?;
        let finished = async move {
            // An error means that the exec was dropped from the history.
            let _exited = exited.wait_for(|exited| *exited).await;
            Ok(())
        };
        Ok(Some(ExecStreams {
            stdin,
            output,
            finished: finished.boxed(),
        }))
    }

    /// Returns an exec's state. This also works after the exec has exited, until its container is removed.
    pub fn inspect(&self, id: &str) -> Result<ExecView, ContainerError> {
        let view = self.with(id, |exec| Ok(exec.view.clone()))?;
        self.containers
            .get(&view.container)
            .ok_or_else(|| ContainerError::ExecNotFound(id.to_owned()))?;
        Ok(view)
    }

    /// Publishes the event for a client that has typed its detach keys.
    pub fn report_detach(&self, id: &str) {
        if let Ok(exec) = self.inspect(id) {
            self.containers
                .publish(&exec.container, "exec_detach", exec_attributes(id));
        }
    }

    /// Kills an exec. Succeeds if it has already exited.
    pub(crate) async fn kill(&self, id: &str) -> Result<(), ContainerError> {
        let keeper_id = self.with(id, |exec| {
            if !exec.view.running {
                return Ok(None);
            }
            Ok(exec.keeper_id.clone())
        })?;
        let Some(keeper_id) = keeper_id else { return Ok(()) };
        self.threads
            .run_as(Work::Signal, &self.keeper, move |keeper| {
                match keeper.exec_signal(&keeper_id, Signal::KILL) {
                    Err(KeeperError::Rejected(Failure::ExecNotFound { .. })) => Ok(()),
                    outcome => Ok(outcome?),
                }
            })
            .await
    }

    /// Returns the processes in the session of an exec that had the PID `leader`, and their descendants. It also works
    /// after the exec has exited, and for the execs of an earlier daemon.
    pub async fn session_processes(&self, container: &str, leader: i32) -> Result<BTreeSet<u32>, ContainerError> {
        let Some(RunState::Running { pid, .. }) = self.containers.get(container).map(|view| view.state) else {
            return Ok(BTreeSet::new());
        };
        let mut all = self
            .threads
            .run(&container.to_owned(), move |id| list_processes(id, pid))
            .await?;
        all.retain(|process| process.state != 'Z');
        let is_member = |pid: &u32| shoal_runtime::session_of(*pid).is_ok_and(|session| session == leader);
        let mut found: BTreeSet<u32> = all.iter().map(|process| process.pid).filter(is_member).collect();
        // Add the descendants that have left the session, one at a time.
        while let Some(child) = all
            .iter()
            .find(|process| found.contains(&process.parent) && !found.contains(&process.pid))
        {
            found.insert(child.pid);
        }
        Ok(found)
    }

    /// The IDs of a container's running execs.
    #[must_use]
    pub fn running_in(&self, container: &str) -> Vec<String> {
        let table = self.lock();
        let running = table
            .execs
            .iter()
            .filter(|(_, exec)| exec.view.running && exec.view.container == container);
        running.map(|(id, _)| id.clone()).collect()
    }

    /// Sets the size of an exec's terminal, or its initial size if it has not started.
    pub async fn resize(&self, id: &str, rows: u16, columns: u16) -> Result<(), ContainerError> {
        let keeper_id = self.with(id, |exec| {
            if exec.view.exit_code.is_some() {
                return Err(ContainerError::Conflict(format!("exec process {id} is not running")));
            }
            exec.view.request.size = Some((rows, columns));
            Ok(exec.keeper_id.clone())
        })?;
        match keeper_id {
            Some(keeper_id) => {
                self.threads
                    .run(&self.keeper, move |keeper| {
                        Ok(keeper.exec_resize(&keeper_id, rows, columns)?)
                    })
                    .await
            }
            None => Ok(()),
        }
    }

    fn start_process(
        &self,
        id: &str,
        container: &str,
        request: &ExecRequest,
        detach: bool,
    ) -> Result<ExecHandle, ContainerError> {
        let mut spec = ExecSpec::new(request.args.clone());
        spec.env = self.environment(container, request);
        spec.cwd.clone_from(&request.cwd);
        spec.user.clone_from(&request.user);
        spec.capabilities = request.privileged.then(all_capabilities);
        spec.terminal = request.tty;
        spec.terminal_size = request.size;
        spec.stdin = request.stdin && !detach;
        spec.stdout = request.stdout && !detach;
        spec.stderr = request.stderr && !detach;
        let handle = match self.keeper.exec(&runtime_id(container)?, &spec) {
            Ok(handle) => handle,
            Err(error) => {
                self.finish_exec(id, failed_start_code(&error));
                return Err(error.into());
            }
        };
        self.containers
            .publish(container, &event_action("exec_start", request), exec_attributes(id));
        let early_exit_code = {
            let mut table = self.lock();
            if let Some(exec) = table.execs.get_mut(id) {
                exec.keeper_id = Some(handle.exec.clone());
                exec.view.pid = i32::try_from(handle.pid).ok();
            }
            table.early_exits.get_mut(&handle.exec.0).map(|code| *code)
        };
        if let Some(code) = early_exit_code {
            self.report_exec_exit(container, id, code);
        }
        Ok(handle)
    }

    /// Returns the exec's changes to the container's environment.
    fn environment(&self, container: &str, request: &ExecRequest) -> Vec<String> {
        let mut env = request.env.clone();
        if request.tty {
            if !sets_term(&env) {
                env.push("TERM=xterm".to_owned());
            }
            return env;
        }
        let view = self.containers.get(container);
        let is_term_configured = view.is_some_and(|view| sets_term(&view.record.config.env));
        if !is_term_configured {
            // Any `TERM` in the container was added for its own terminal, so this exec must not inherit it. A name
            // without a value removes the variable.
            env.insert(0, "TERM".to_owned());
        }
        env
    }

    /// Handles the keeper's event for the exit of an exec.
    pub(crate) fn on_exec_exited(&self, container: &str, keeper_id: &ExecId, code: i32) {
        let id = {
            let mut table = self.lock();
            let id = table
                .execs
                .iter()
                .find(|(_, exec)| exec.keeper_id.as_ref() == Some(keeper_id))
                .map(|(id, _)| id.clone());
            if id.is_none() {
                table.early_exits.insert(keeper_id.0.clone(), code);
            }
            id
        };
        if let Some(id) = id {
            self.report_exec_exit(container, &id, code);
        }
    }

    fn report_exec_exit(&self, container: &str, id: &str, code: i32) {
        self.finish_exec(id, code);
        let mut attributes = exec_attributes(id);
        attributes.insert("exitCode".to_owned(), code.to_string());
        self.containers.publish(container, "exec_die", attributes);
    }

    /// Marks the execs of a container that has exited as killed, and forgets those of removed containers.
    pub(crate) fn finish_execs(&self, container: &str) {
        for id in self.running_in(container) {
            self.finish_exec(&id, 128 + Signal::KILL.number());
        }
        self.lock()
            .execs
            .forget(|exec| self.containers.get(&exec.view.container).is_none());
    }

    fn finish_exec(&self, id: &str, code: i32) {
        let mut table = self.lock();
        if let Some((_, command)) = table.user_commands.get_mut(id) {
            command.ended_at.get_or_insert_with(now);
        }
        // Make the exec the newest in the history, so that it is not dropped before the client has read its exit code.
        if let Some(exec) = table.execs.renew(id) {
            exec.view.running = false;
            exec.view.exit_code.get_or_insert(code);
            exec.exited.send_replace(true);
        }
    }

    /// Runs `work` on an exec while the table is locked. Fails if the exec does not exist.
    fn with<T>(
        &self,
        id: &str,
        work: impl FnOnce(&mut Exec) -> Result<T, ContainerError>,
    ) -> Result<T, ContainerError> {
        let mut table = self.lock();
        match table.execs.get_mut(id) {
            Some(exec) => work(exec),
            None => Err(ContainerError::ExecNotFound(id.to_owned())),
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, ExecTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn sets_term(env: &[String]) -> bool {
    env.iter().any(|entry| entry.starts_with("TERM="))
}

fn check_not_started(exec: &ExecView) -> Result<(), ContainerError> {
    if !exec.running && exec.exit_code.is_none() {
        return Ok(());
    }
    let id = exec.id.clone();
    let state = if exec.running {
        "is already running"
    } else {
        "has already run"
    };
    Err(ContainerError::ExecAlreadyStarted { id, state })
}

/// Fails unless the container is running and not paused. `reference` is the client's name for it.
fn check_can_exec(view: &ContainerView, reference: &str) -> Result<(), ContainerError> {
    if view.restarting.is_some() {
        Err(ContainerError::Restarting(view.record.id.clone()))
    } else if view.paused {
        Err(ContainerError::Conflict(format!(
            "Container {reference} is paused, unpause the container before exec"
        )))
    } else if view.state.is_running() {
        Ok(())
    } else {
        Err(ContainerError::NotRunning(view.record.id.clone()))
    }
}

/// Formats an event's action, such as `exec_start: ls -l`. As in Docker, a space follows the program even if it has no
/// arguments.
fn event_action(action: &str, request: &ExecRequest) -> String {
    let padding = if request.args.len() == 1 { " " } else { "" };
    format!("{action}: {}{padding}", request.args.join(" "))
}

/// Docker's exit code for a command that could not be run.
fn failed_start_code(error: &KeeperError) -> i32 {
    match error {
        KeeperError::Rejected(Failure::Start(failure)) if failure.exit_code() != 128 => i32::from(failure.exit_code()),
        // For any other failure, a container reports 128 and an exec reports 126.
        _ => 126,
    }
}

fn exec_attributes(id: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("execID".to_owned(), id.to_owned())])
}

fn input_pipe(fd: Option<OwnedFd>) -> io::Result<Option<ExecInput>> {
    let Some(fd) = fd else { return Ok(None) };
    let input: ExecInput = Box::pin(pipe::Sender::from_owned_fd(fd)?);
    Ok(Some(input))
}

/// Wraps an output pipe, if it was requested, so that it ends shortly after the exec has exited.
fn output_pipe(fd: Option<OwnedFd>, exited: &watch::Receiver<bool>) -> io::Result<Option<Output>> {
    let Some(fd) = fd else { return Ok(None) };
    let receiver = pipe::Receiver::from_owned_fd(fd)?;
    let output: Output = Box::pin(UntilExit::new(receiver, exited.clone()));
    Ok(Some(output))
}

/// Turns the descriptors from the keeper into asynchronous streams.
fn streams(stdio: Stdio, exited: &watch::Receiver<bool>) -> io::Result<(Option<ExecInput>, ExecOutput)> {
    match stdio {
        Stdio::Terminal(master) => {
            let writer = Terminal::new(master.try_clone()?)?;
            let reader = UntilExit::new(Terminal::new(master)?, exited.clone());
            Ok((Some(Box::pin(writer)), ExecOutput::Terminal(Box::pin(reader))))
        }
        Stdio::Pipes { stdin, stdout, stderr } => {
            let stdin = input_pipe(stdin)?;
            let stdout = output_pipe(stdout, exited)?;
            let stderr = output_pipe(stderr, exited)?;
            Ok((stdin, ExecOutput::Pipes { stdout, stderr }))
        }
    }
}

/// The master side of a pseudo-terminal. A read fails with `EIO` once no process has the other side open, which is
/// treated as the end of the stream.
#[derive(Debug)]
pub(crate) struct Terminal {
    master: AsyncFd<OwnedFd>,
}

impl Terminal {
    pub(crate) fn new(master: OwnedFd) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&master, true)?;
        #[expect(
            deprecated,
            reason = "the replacement is unsafe because of borrowed descriptors, which an `OwnedFd` is not"
        )]
        let master = AsyncFd::new(master)?;
        Ok(Self { master })
    }
}

impl AsyncRead for Terminal {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let mut ready = ready!(self.master.poll_read_ready(context))?;
            let read = ready.try_io(|fd| Ok(rustix::io::read(fd.get_ref(), buffer.initialize_unfilled())?));
            match read {
                Ok(Ok(bytes)) => {
                    buffer.advance(bytes);
                    return Poll::Ready(Ok(()));
                }
                Ok(Err(error)) if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) => {
                    return Poll::Ready(Ok(()));
                }
                Ok(Err(error)) => return Poll::Ready(Err(error)),
                Err(_would_block) => {}
            }
        }
    }
}

impl AsyncWrite for Terminal {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.master.poll_write_ready(context))?;
            match ready.try_io(|fd| Ok(rustix::io::write(fd.get_ref(), bytes)?)) {
                Ok(outcome) => return Poll::Ready(outcome),
                Err(_would_block) => {}
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl fmt::Debug for ExecStreams {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ExecStreams")
            .field("output", &self.output)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for ExecOutput {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(if matches!(self, Self::Terminal(_)) {
            "Terminal"
        } else {
            "Pipes"
        })
    }
}
