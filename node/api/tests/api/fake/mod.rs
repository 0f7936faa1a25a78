//! An in-memory backend with one manager, services whose tasks run immediately, and a container whose execs are real
//! processes. It records every call, so that tests can check how the server parsed a request.

mod access;
mod alerts;
mod backups;
mod build;
mod buildkit;
mod containers;
mod files;
mod http_routes;
mod images;
mod lifecycle;
mod moves;
mod plugins;
mod releases;
mod remote;
mod secrets;
mod services;
mod stack_files;
mod swarm;
mod swarm_usage;
mod system;
mod usage;
mod users;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use shoal_api::types::{Config, EventMessage, ExecInspect, Secret, Service, Task, Timestamp};
use shoal_api::{ApiError, Backend, ListenAccess, ListenAddress, LogRecord, RemoteNode, serve};
use tokio::sync::{Semaphore, broadcast};
use tokio_util::sync::CancellationToken;

pub(crate) const NODE_ID: &str = "nodeaaaaaaaaaaaaaaaaaaaaa";
pub(crate) const CONTAINER_ID: &str = "c0ffee0000000000000000000000000000000000000000000000000000000000";

pub(crate) struct Fake {
    myself: Weak<Self>,
    state: Mutex<State>,
    pub(crate) events: broadcast::Sender<EventMessage>,
    pub(crate) log_lines: broadcast::Sender<LogRecord>,
    /// A call to `leave_swarm` without force blocks until a permit is added.
    pub(crate) leaving: Semaphore,
}

#[derive(Default)]
struct State {
    calls: Vec<String>,
    services: Vec<Service>,
    secrets: Vec<Secret>,
    configs: Vec<Config>,
    past_events: Vec<EventMessage>,
    execs: BTreeMap<String, containers::Exec>,
    loaded: Vec<u8>,
    /// The node of the container `remote`.
    other_node: Option<Arc<dyn RemoteNode>>,
    /// The container is not a task's.
    is_standalone: bool,
    /// The container's end of the last connection to port 9.
    silent_connection: Option<tokio::io::DuplexStream>,
    next: u64,
    /// Number of stats samples taken so far.
    stats_samples: u64,
}

impl Fake {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new_cyclic(|myself| Self {
            myself: myself.clone(),
            state: Mutex::default(),
            events: broadcast::channel(64).0,
            log_lines: broadcast::channel(64).0,
            leaving: Semaphore::new(0),
        })
    }

    /// Returns a backend with this fake as every part.
    pub(crate) fn backend(self: &Arc<Self>) -> Arc<Backend> {
        Arc::new(Backend {
            access: self.clone(),
            alerts: self.clone(),
            audit: self.clone(),
            buildkit: self.clone(),
            builds: self.clone(),
            containers: self.clone(),
            files: self.clone(),
            http_routes: self.clone(),
            image_transfer: self.clone(),
            images: self.clone(),
            lifecycle: self.clone(),
            moves: self.clone(),
            networks: self.clone(),
            plugins: self.clone(),
            backups: self.clone(),
            releases: self.clone(),
            remote: self.clone(),
            secrets: self.clone(),
            services: self.clone(),
            stack_files: self.clone(),
            swarm: self.clone(),
            swarm_usage: self.clone(),
            system: self.clone(),
            usage: self.clone(),
            users: self.clone(),
            volumes: self.clone(),
        })
    }

    /// Returns and clears the recorded calls.
    pub(crate) fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().calls)
    }

    /// Waits until at least one call has been recorded, and takes the calls.
    pub(crate) async fn next_calls(&self) -> Vec<String> {
        loop {
            match self.take_calls() {
                calls if calls.is_empty() => tokio::task::yield_now().await,
                calls => return calls,
            }
        }
    }

    /// Returns the bytes uploaded to `images/load`.
    pub(crate) fn loaded(&self) -> Vec<u8> {
        self.lock().loaded.clone()
    }

    /// Publishes an event and adds it to the history.
    pub(crate) fn emit_event(&self, event: EventMessage) {
        self.lock().past_events.push(event.clone());
        drop(self.events.send(event));
    }

    pub(crate) fn exec(&self, id: &str) -> Option<ExecInspect> {
        self.lock().execs.get(id).map(|exec| exec.inspect.clone())
    }

    fn weak(&self) -> Weak<Self> {
        self.myself.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn record(&self, call: String) {
        drop(self.record_and_lock(call));
    }

    /// Records a call and returns the locked state.
    fn record_and_lock(&self, call: String) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        state.calls.push(call);
        state
    }
}

impl State {
    fn next_number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

/// A running API server with a fake backend.
pub(crate) struct TestServer {
    pub(crate) fake: Arc<Fake>,
    pub(crate) socket: PathBuf,
    pub(crate) shutdown: CancellationToken,
    pub(crate) ended: tokio::task::JoinHandle<()>,
    pub(crate) directory: tempfile::TempDir,
}

impl TestServer {
    pub(crate) async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("api.sock");
        let fake = Fake::new();
        let shutdown = CancellationToken::new();
        let listener = ListenAddress::Unix(socket.clone())
            .bind(&ListenAccess::default())
            .await
            .unwrap();
        let ended = tokio::spawn(serve(vec![listener], fake.backend(), shutdown.clone()));
        Self {
            fake,
            socket,
            shutdown,
            ended,
            directory,
        }
    }
}

fn time(seconds: i64) -> Timestamp {
    Timestamp::from_unix_nanos(i128::from(seconds) * 1_000_000_000).unwrap()
}

fn no_such(kind: &str, name: &str) -> ApiError {
    ApiError::not_found(format!("{kind} {name} not found"))
}

fn find<'a, T>(objects: &'a [T], key: &str, names: impl Fn(&T) -> [&str; 2]) -> Option<&'a T> {
    objects.iter().find(|object| names(object).contains(&key))
}

fn task_name(task: &Task) -> [&str; 2] {
    [&task.id, &task.name]
}
