//! The keeper handle, with one method per request, and the thread that reconnects it.
//!
//! The keeper is the process that supervises all containers of a host, and outlives the daemon. In a *takeover*, it
//! executes another binary in place, while its containers keep running.

use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use crate::apparmor;
use crate::client::connection::{Connection, Inbox, Reply, unexpected};
use crate::client::control::too_old;
use crate::client::results::{Attachment, Created, ExecHandle, KeeperInfo, OutputSource, Stdio};
use crate::client::{Events, KeeperError, KeeperOptions, Takeover, mount_namespace};
use crate::failure::Failure;
use crate::host::HostSupport;
use crate::limits::{GRACE_MAX, RECONNECT_BACKOFF, SPAWN_TIMEOUT};
use crate::signal::Signal;
use crate::spec::{AppArmorProfile, ContainerId, ContainerSpec, ExecSpec};
use crate::state::{ContainerState, Event, ExecId, Stats, UnreadableRecord};
use crate::wire::{KeeperRequest, Response, StoredFdKind, Welcome};

/// Handle to the keeper. Clones share one connection. Every method may block and can be called from any thread.
#[derive(Debug, Clone)]
pub struct Keeper {
    link: Arc<KeeperLink>,
}

impl Keeper {
    /// Connects to a running keeper.
    ///
    /// # Errors
    /// Fails if no keeper is listening or its protocol version is unsupported.
    pub fn connect(socket: impl Into<PathBuf>) -> Result<Self, KeeperError> {
        Self::open(Target {
            socket: socket.into(),
            launch: None,
            takeover: Takeover::NotNeeded,
        })
    }

    /// Connects to the keeper, starting it if necessary. The keeper runs in its own session and cgroup, so it outlives
    /// the caller. A keeper that runs a binary other than `options.binary` is taken over first.
    ///
    /// # Errors
    /// Fails if the keeper cannot be started, does not respond, or would not share the caller's mounts.
    pub fn launch(options: KeeperOptions) -> Result<Self, KeeperError> {
        mount_namespace::check(&options.socket)?;
        let takeover = Takeover::attempt(&options);
        Self::open(Target {
            socket: options.socket.clone(),
            launch: Some(options),
            takeover,
        })
    }

    /// The result of the takeover that `launch` attempted.
    pub fn takeover(&self) -> &Takeover {
        &self.link.target.takeover
    }

    /// Returns the container records that the keeper cannot read. A keeper that is too old to know this request
    /// reports none.
    pub fn unreadable_records(&self) -> Result<Vec<UnreadableRecord>, KeeperError> {
        match self.call(&KeeperRequest::UnreadableRecords).map(|reply| reply.response) {
            Ok(Response::UnreadableRecords { records }) => Ok(records),
            Ok(other) => Err(unexpected(&other)),
            Err(KeeperError::Rejected(failure)) if failure.is_unknown_request() => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Asks the keeper to execute `program`. Success shows as `KeeperError::Disconnected`.
    pub(crate) fn hand_over(&self, program: OwnedFd, arguments: Vec<String>) -> Result<(), KeeperError> {
        self.link
            .connection()?
            .call_with(&KeeperRequest::HandOver { arguments }, vec![program])
            .map(drop)
    }

    /// Copies of the containers' terminal masters.
    pub(crate) fn terminals(&self) -> Vec<(ContainerId, OwnedFd)> {
        self.link.inbox.fd_store.terminals()
    }

    /// Returns the keeper's PID and version.
    pub fn info(&self) -> Result<KeeperInfo, KeeperError> {
        match self.call(&KeeperRequest::Hello)?.response {
            Response::Welcome(Welcome { pid, version, .. }) => Ok(KeeperInfo { pid, version }),
            other => Err(unexpected(&other)),
        }
    }

    /// Creates a container. Its command does not run until `start`.
    ///
    /// # Errors
    /// Fails if the container cannot be created. Nothing is left behind.
    pub fn create(&self, spec: &ContainerSpec) -> Result<Created, KeeperError> {
        self.create_container(spec, false)
    }

    /// Creates and starts a container with one request.
    ///
    /// # Errors
    /// Fails if the container cannot be created or started. Nothing is left behind.
    pub fn run(&self, spec: &ContainerSpec) -> Result<Created, KeeperError> {
        self.create_container(spec, true)
    }

    /// Runs the command of a created container. If that fails, the container stays `exited` with Docker's exit code
    /// (`StartFailure::exit_code`) until it is deleted.
    ///
    /// # Errors
    /// Fails if the container does not exist, was already started or its command cannot be executed.
    pub fn start(&self, id: &ContainerId) -> Result<(), KeeperError> {
        self.call_expecting_done(&KeeperRequest::Start { id: id.clone() })
    }

    /// Sends a signal to the container's init process. Fails if the container does not exist or has exited.
    pub fn signal(&self, id: &ContainerId, signal: Signal) -> Result<(), KeeperError> {
        self.call_expecting_done(&KeeperRequest::Signal { id: id.clone(), signal })
    }

    /// Sends `signal` (by default the container's stop signal) and kills the container after the grace period. With no
    /// grace period it is never killed. Returns immediately; `Event::Exited` reports the exit. Succeeds if the
    /// container has already exited.
    ///
    /// # Errors
    /// Fails if the container does not exist.
    pub fn stop(&self, id: &ContainerId, signal: Option<Signal>, grace: Option<Duration>) -> Result<(), KeeperError> {
        let grace_ms = grace.map(|grace| u64::try_from(grace.min(GRACE_MAX).as_millis()).unwrap_or(u64::MAX));
        self.call_expecting_done(&KeeperRequest::Stop {
            id: id.clone(),
            signal,
            grace_ms,
        })
    }

    /// Sets the lease deadline, as time since boot. Containers that require a lease are killed at that time unless it
    /// is extended first.
    pub fn hold_lease(&self, until: Duration) -> Result<(), KeeperError> {
        self.call_expecting_done(&KeeperRequest::HoldLease {
            until_ms: u64::try_from(until.as_millis()).unwrap_or(u64::MAX),
        })
    }

    /// Deletes a container, killing it first if it is running. On return its processes, mounts and cgroups are gone;
    /// its log files remain.
    ///
    /// # Errors
    /// Fails if the container does not exist.
    pub fn delete(&self, id: &ContainerId) -> Result<(), KeeperError> {
        self.call_expecting_done(&KeeperRequest::Delete { id: id.clone() })
    }

    /// Lists all containers, including those that exited while no client was connected.
    pub fn list(&self) -> Result<Vec<ContainerState>, KeeperError> {
        match self.call(&KeeperRequest::List)?.response {
            Response::List { containers } => Ok(containers),
            other => Err(unexpected(&other)),
        }
    }

    /// Starts an additional process in a running container.
    ///
    /// # Errors
    /// Fails if the container does not exist or is not running, or the command cannot be executed.
    pub fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<ExecHandle, KeeperError> {
        let Reply { response, descriptors } = self.call(&KeeperRequest::Exec {
            id: id.clone(),
            spec: Box::new(spec.clone()),
        })?;
        let Response::Exec { exec, pid, streams } = response else {
            return Err(unexpected(&response));
        };
        let mut descriptors = descriptors.into_iter();
        let stdio = if streams.terminal {
            Stdio::Terminal(expected(descriptors.next())?)
        } else {
            Stdio::Pipes {
                stdin: next_if_sent(&mut descriptors, streams.stdin)?,
                stdout: next_if_sent(&mut descriptors, streams.stdout)?,
                stderr: next_if_sent(&mut descriptors, streams.stderr)?,
            }
        };
        Ok(ExecHandle { exec, pid, stdio })
    }

    /// Resizes an exec process's terminal. Fails if the process has exited or has no terminal.
    pub fn exec_resize(&self, exec: &ExecId, rows: u16, columns: u16) -> Result<(), KeeperError> {
        self.call_expecting_done(&KeeperRequest::ExecResize {
            exec: exec.clone(),
            rows,
            columns,
        })
    }

    /// Sends a signal to an exec process and the rest of its process group. Fails if it has exited.
    pub fn exec_signal(&self, exec: &ExecId, signal: Signal) -> Result<(), KeeperError> {
        self.call_expecting_done(&KeeperRequest::ExecSignal {
            exec: exec.clone(),
            signal,
        })
    }

    /// Attaches to a container's streams. Call this before `start` to receive all output.
    ///
    /// # Errors
    /// Fails if the container does not exist or has exited.
    pub fn attach(&self, id: &ContainerId, stdin: bool) -> Result<Attachment, KeeperError> {
        let connection = self.link.connection()?;
        let Reply { response, descriptors } = connection.call(&KeeperRequest::Attach { id: id.clone(), stdin })?;
        let Response::Attached { streams } = response else {
            return Err(unexpected(&response));
        };
        let mut descriptors = descriptors.into_iter();
        Ok(Attachment {
            terminal: streams.terminal,
            stdin: next_if_sent(&mut descriptors, streams.stdin)?,
            stdout: expected(descriptors.next())?,
            stderr: next_if_sent(&mut descriptors, streams.stderr)?,
            source: OutputSource(Arc::downgrade(&connection)),
        })
    }

    /// Closes the keeper's end of the container's stdin. The container sees EOF once all attached clients have closed
    /// theirs.
    ///
    /// # Errors
    /// Fails if the container does not exist.
    pub fn close_stdin(&self, id: &ContainerId) -> Result<(), KeeperError> {
        self.link.inbox.fd_store.close_stdin(id);
        self.call_expecting_done(&KeeperRequest::CloseStdin { id: id.clone() })
    }

    /// Resizes the container's terminal. Fails if the container does not exist, has exited or has no terminal.
    pub fn resize(&self, id: &ContainerId, rows: u16, columns: u16) -> Result<(), KeeperError> {
        self.call_expecting_done(&KeeperRequest::Resize {
            id: id.clone(),
            rows,
            columns,
        })
    }

    /// Returns the container's resource usage. Fails if it does not exist or has exited.
    pub fn stats(&self, id: &ContainerId) -> Result<Stats, KeeperError> {
        match self.call(&KeeperRequest::Stats { id: id.clone() })?.response {
            Response::Stats(stats) => Ok(*stats),
            other => Err(unexpected(&other)),
        }
    }

    /// Makes the keeper hold a duplicate of `descriptor` until the container exits, replacing any of the same name. It
    /// survives a takeover, but not a crash of the keeper. Returns `false` if nothing is held, because the container
    /// has exited or the keeper is older than format version 3.
    ///
    /// # Errors
    /// Fails if the name is too long or the container already has `HELD_DESCRIPTORS_MAX` others.
    pub fn hold(&self, id: &ContainerId, name: &str, descriptor: BorrowedFd<'_>) -> Result<bool, KeeperError> {
        let copy = descriptor.try_clone_to_owned().map_err(|error| Failure::System {
            operation: format!("duplicate the descriptor {name}"),
            errno: error.raw_os_error().unwrap_or(libc::EIO),
        })?;
        let request = KeeperRequest::Hold {
            id: id.clone(),
            name: name.to_owned(),
        };
        match self.link.connection()?.call_with(&request, vec![copy]) {
            Err(error) if holds_nothing(&error) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    /// Returns duplicates of a container's held descriptors, sorted by name.
    pub fn held(&self, id: &ContainerId) -> Result<Vec<(String, OwnedFd)>, KeeperError> {
        match self.call(&KeeperRequest::Held { id: id.clone() }) {
            Ok(Reply {
                response: Response::Held { names },
                descriptors,
            }) => Ok(names.into_iter().zip(descriptors).collect()),
            Ok(other) => Err(unexpected(&other.response)),
            Err(error) if holds_nothing(&error) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Subscribes to future events. Subscribe before calling `list` so that no change is missed.
    pub fn subscribe(&self) -> Events {
        self.link.inbox.subscribers.add()
    }

    /// Shuts the keeper down. The handle and its clones are unusable afterwards.
    ///
    /// # Errors
    /// Fails if the keeper still has containers.
    pub fn shutdown(&self) -> Result<(), KeeperError> {
        let connection = self.link.connection()?;
        // Mark the handle closed first, so that the keeper's exit does not trigger a restart.
        self.link.lock_state().closed = true;
        let outcome = connection.call(&KeeperRequest::Shutdown);
        if outcome.is_err() {
            self.link.lock_state().closed = false;
        }
        outcome.map(drop)
    }

    fn create_container(&self, spec: &ContainerSpec, start: bool) -> Result<Created, KeeperError> {
        self.check_options(spec)?;
        let spec = Box::new(ContainerSpec {
            apparmor: self.prepare_apparmor(&spec.apparmor)?,
            ..spec.clone()
        });
        match self.call(&KeeperRequest::Create { spec, start })?.response {
            Response::Created { pid } => Ok(Created { pid }),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the profile to request, after loading it if it is the built-in one.
    fn prepare_apparmor(&self, profile: &AppArmorProfile) -> Result<AppArmorProfile, KeeperError> {
        let Some(name) = profile.name(HostSupport::get().apparmor) else {
            return Ok(AppArmorProfile::Unconfined);
        };
        // An older keeper, left by a failed takeover, would ignore the profile. Choosing one needs format version 3.
        if *profile != AppArmorProfile::Default && self.format_version()? < 3 {
            return Err(too_old("AppArmor profile", name));
        }
        if name == AppArmorProfile::DEFAULT_NAME {
            apparmor::load_default_profile().map_err(Failure::Start)?;
        }
        Ok(profile.clone())
    }

    pub(super) fn format_version(&self) -> Result<u32, KeeperError> {
        self.link.connection()?.handshake()
    }

    pub(super) fn call_expecting_done(&self, request: &KeeperRequest) -> Result<(), KeeperError> {
        match self.call(request)?.response {
            Response::Done => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) fn call(&self, request: &KeeperRequest) -> Result<Reply, KeeperError> {
        self.link.connection()?.call(request)
    }

    fn open(target: Target) -> Result<Self, KeeperError> {
        let inbox = Arc::new(Inbox::default());
        let ConnectionAndReader { connection, reader } = target.open(&inbox)?;
        let link = Arc::new(KeeperLink {
            target,
            inbox,
            state: Mutex::new(ConnectionState {
                connection: Some(connection),
                closed: false,
            }),
            changed: Condvar::new(),
        });
        let watched = Arc::downgrade(&link);
        thread::Builder::new()
            .name("keeper-client".to_owned())
            .spawn(move || reconnect_loop(&watched, reader))
            .map_err(|source| KeeperError::Connect {
                socket: link.target.socket.clone(),
                source,
            })?;
        Ok(Self { link })
    }
}

/// The link to the keeper, which outlasts any one connection and is shared by all clones of a handle.
#[derive(Debug)]
struct KeeperLink {
    target: Target,
    inbox: Arc<Inbox>,
    state: Mutex<ConnectionState>,
    changed: Condvar,
}

#[derive(Debug)]
struct ConnectionState {
    /// `None` while the keeper is unreachable.
    connection: Option<Arc<Connection>>,
    /// The keeper was asked to shut down, so the handle must not reconnect.
    closed: bool,
}

impl KeeperLink {
    fn lock_state(&self) -> MutexGuard<'_, ConnectionState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the connection. If the keeper is unreachable, waits for it with a timeout.
    fn connection(&self) -> Result<Arc<Connection>, KeeperError> {
        let deadline = Instant::now() + SPAWN_TIMEOUT;
        let mut state = self.lock_state();
        loop {
            if let Some(connection) = &state.connection {
                return Ok(Arc::clone(connection));
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if state.closed || left.is_zero() {
                return Err(KeeperError::Disconnected);
            }
            (state, _) = self
                .changed
                .wait_timeout(state, left)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Drop for KeeperLink {
    fn drop(&mut self) {
        let state = self.state.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(connection) = state.connection.take() {
            connection.close();
        }
        self.inbox.subscribers.close();
    }
}

/// The keeper's socket and how to start it.
#[derive(Debug)]
struct Target {
    socket: PathBuf,
    launch: Option<KeeperOptions>,
    takeover: Takeover,
}

/// A connection and the thread that reads it.
struct ConnectionAndReader {
    connection: Arc<Connection>,
    reader: thread::JoinHandle<()>,
}

impl Target {
    /// Connects and performs the handshake. Starts the keeper first if it is not running and launch options are set.
    fn open(&self, inbox: &Arc<Inbox>) -> Result<ConnectionAndReader, KeeperError> {
        match (self.open_running(inbox), &self.launch) {
            (Err(KeeperError::Connect { .. }), Some(options)) => {
                options.launch()?;
                self.open_running(inbox)
            }
            (outcome, _) => outcome,
        }
    }

    fn open_running(&self, inbox: &Arc<Inbox>) -> Result<ConnectionAndReader, KeeperError> {
        let connection = Arc::new(Connection::open(&self.socket)?);
        let reading = Arc::clone(&connection);
        let reader_inbox = Arc::clone(inbox);
        let reader = thread::Builder::new()
            .name("keeper-events".to_owned())
            .spawn(move || reading.read(&reader_inbox))
            .map_err(|source| KeeperError::Connect {
                socket: self.socket.clone(),
                source,
            })?;
        // A keeper that replaces a crashed one has lost the containers' terminals, so offer it this client's copies.
        for (id, master) in inbox.fd_store.terminals() {
            // The keeper rejects this if it already has the terminal or the container has exited. The copy is not
            // needed in either case.
            if let Err(KeeperError::Rejected(_)) =
                connection.call_with(&KeeperRequest::Restore { id: id.clone() }, vec![master])
            {
                inbox.fd_store.release(&id, StoredFdKind::Terminal);
            }
        }
        // The handshake comes last because it makes the keeper send new copies, which must not be released above.
        if let Err(error) = connection.handshake() {
            connection.close();
            return Err(error);
        }
        Ok(ConnectionAndReader { connection, reader })
    }
}

/// Reconnects whenever the connection closes, until the last handle is dropped.
fn reconnect_loop(link: &Weak<KeeperLink>, mut reader: thread::JoinHandle<()>) {
    loop {
        // Treat a reader that panicked like one that returned.
        let _ended = reader.join();
        match reconnect(link) {
            Some(next) => reader = next,
            None => return,
        }
    }
}

/// Retries until there is a new connection, and returns its reader. Returns `None` once the last handle is dropped or the
/// keeper was shut down.
fn reconnect(link: &Weak<KeeperLink>) -> Option<thread::JoinHandle<()>> {
    let mut delays = RECONNECT_BACKOFF.start();
    loop {
        let link = link.upgrade()?;
        let mut state = link.lock_state();
        state.connection = None;
        if state.closed {
            link.changed.notify_all();
            link.inbox.subscribers.close();
            return None;
        }
        drop(state);
        // Subscribers may miss events from now until the new connection exists, so they are told at both moments.
        link.inbox.subscribers.publish(&Event::Lagged);
        if let Ok(ConnectionAndReader { connection, reader }) = link.target.open(&link.inbox) {
            link.lock_state().connection = Some(connection);
            link.changed.notify_all();
            link.inbox.subscribers.publish(&Event::Lagged);
            return Some(reader);
        }
        // Do not keep the link alive while sleeping.
        drop(link);
        thread::sleep(delays.advance());
    }
}

/// Returns whether the keeper has no such live container, or cannot hold descriptors at all.
fn holds_nothing(error: &KeeperError) -> bool {
    matches!(error, KeeperError::Rejected(failure)
        if failure.is_unknown_request() || matches!(failure, Failure::NotFound { .. }))
}

/// Takes the descriptor of an optional stream, if the response says that it was sent.
fn next_if_sent(
    descriptors: &mut impl Iterator<Item = OwnedFd>,
    was_sent: bool,
) -> Result<Option<OwnedFd>, KeeperError> {
    if was_sent {
        expected(descriptors.next()).map(Some)
    } else {
        Ok(None)
    }
}

/// Fails if a descriptor that the response must carry is missing.
fn expected(descriptor: Option<OwnedFd>) -> Result<OwnedFd, KeeperError> {
    descriptor.ok_or_else(|| KeeperError::Protocol("a response is missing a file descriptor".to_owned()))
}
