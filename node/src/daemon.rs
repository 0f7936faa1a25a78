//! The daemon's life: build, announce, run, drain with a deadline.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use clap::ArgMatches;
use shoal_api::{ListenAccess, ListenAddress, ServerTls};
use shoal_network::host_routes;
use shoal_proto::model::NodeDescription;
use shoal_worker::csi::CsiPlugins;
use shoal_worker::{Worker, WorkerConfig, WorkerError, WorkerHandle};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::backend::Daemon;
use crate::events::SwarmEvents;
use crate::host::HostFacts;
use crate::limits::DRAIN_TIMEOUT;
use crate::logging::{LogError, LogLevel};
use crate::panics;
use crate::pidfile::{Pidfile, PidfileError};
use crate::roots::{RootError, Roots};
use crate::settings::{Settings, SettingsError};
use crate::swarm::{SwarmHandle, SwarmNode, SwarmNodeConfig};

/// The daemon can't run.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The data root or the exec root cannot be used.
    #[error(transparent)]
    Root(#[from] RootError),
    /// A TLS file cannot be used.
    #[error(transparent)]
    Tls(#[from] shoal_api::TlsError),
    /// The pidfile can't be had.
    #[error(transparent)]
    Pidfile(#[from] PidfileError),
    /// The process can't be set up.
    #[error("failed to set up the process: {what}")]
    Process {
        /// What was being done.
        what: &'static str,
        /// Why it failed.
        #[source]
        source: io::Error,
    },
    /// The worker can't run.
    #[error(transparent)]
    Worker(#[from] WorkerError),
    /// The registries' settings can't be used.
    #[error(transparent)]
    Images(shoal_image::ImageError),
    /// The API can't be served.
    #[error(transparent)]
    Listen(#[from] shoal_api::ListenError),
    /// The settings can't be read again.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The log can't follow.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Loads the files that control access to the API. `--validate` calls this too; it changes nothing.
///
/// # Errors
/// [`DaemonError::Tls`] when a certificate or the key cannot be used.
pub fn api_access(settings: &Settings) -> Result<ListenAccess, DaemonError> {
    let tls = settings.api.tls.as_ref().map(ServerTls::load).transpose()?;
    Ok(ListenAccess { tls, group: settings.api.socket_group })
}

/// Runs until SIGTERM or SIGINT.
///
/// # Errors
/// [`DaemonError`] when something it stands on is not there.
pub fn run(settings: Settings, matches: &ArgMatches, level: &LogLevel) -> Result<(), DaemonError> {
    let access = api_access(&settings)?;
    let roots = Roots::lock(&settings.data_root, &settings.exec_root)?;
    let _pidfile = Pidfile::create(&settings.pidfile)?;
    raise_descriptor_limit();
    // Two providers in one process would make rustls panic at its first use; this one is ours.
    drop(rustls::crypto::ring::default_provider().install_default());
    panics::abort_outside_requests();
    let failed = |source| DaemonError::Process { what: "starting the runtime's threads", source };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(failed)?;
    let requests = panics::request_runtime().map_err(failed)?;
    // Bind first: a conflict with another daemon must end this one before it opens a store or contacts the keeper.
    let bind = |address: &ListenAddress| requests.block_on(address.bind(&access));
    let listeners = settings.api.hosts.iter().map(bind).collect::<Result<_, _>>()?;
    roots.claim()?;
    let api = Api { listeners, runtime: requests.handle().clone() };
    let outcome = runtime.block_on(serve(Arc::new(settings), roots.engine_id(), api, matches, level));
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    for runtime in [runtime, requests] {
        runtime.shutdown_timeout(deadline.saturating_duration_since(Instant::now()));
    }
    outcome
}

/// The API's sockets, and the runtime that its requests run on.
struct Api {
    listeners: Vec<shoal_api::Listener>,
    runtime: tokio::runtime::Handle,
}

async fn serve(
    settings: Arc<Settings>,
    engine_id: &str,
    api: Api,
    matches: &ArgMatches,
    level: &LogLevel,
) -> Result<(), DaemonError> {
    let mut signals = Signals::new()?;
    let facts = HostFacts::gather();
    let generic = settings.generic.clone();
    let description = NodeDescription { generic, routes: host_routes(), ..facts.description(&settings.labels) };
    let (runner, worker, events) = Worker::start(worker_config(&settings, description.clone())).await?;
    let runner = tokio::spawn(runner.run());
    let config = SwarmNodeConfig {
        directory: settings.data_root.join("swarm"),
        advertise_default: settings.advertise_default.clone(),
        description,
    };
    let (node, swarm) = SwarmNode::new(config, worker.clone(), events);
    let node = tokio::spawn(node.run());
    let (watcher, events) = SwarmEvents::new(swarm.clone(), settings.exec_root.join("events"));
    let watcher = tokio::spawn(watcher.run());
    let backend = Arc::new(Daemon::new(Arc::clone(&settings), engine_id.into(), swarm.clone(), worker.clone(), events));
    let stopping = CancellationToken::new();
    let images = tokio::spawn(stopping.clone().run_until_cancelled_owned(Arc::clone(&backend).watch_images()));
    let volumes = Arc::clone(&backend).control_volumes(CsiPlugins::new(settings.csi_plugins.clone()));
    let volumes = tokio::spawn(stopping.clone().run_until_cancelled_owned(volumes));
    let api = api.runtime.spawn(serve_clients(api.listeners, backend, swarm.clone(), stopping.clone()));
    tracing::info!(version = env!("CARGO_PKG_VERSION"), "shoald serves");
    while let Wish::Reload = signals.next().await {
        reload(&settings, matches, level, &worker);
    }
    tracing::info!("shoald stops; containers live on");
    stopping.cancel();
    let drain = async {
        swarm.stop().await;
        drop(node.await);
        drop(swarm);
        drop(watcher.await);
        drop(images.await);
        drop(volumes.await);
        drop(api.await);
        drop(worker);
        drop(runner.await);
    };
    if tokio::time::timeout(DRAIN_TIMEOUT, drain).await.is_err() {
        tracing::warn!("not everything ended in time");
    }
    settings.api.hosts.iter().for_each(ListenAddress::forget);
    Ok(())
}

/// Clients that come early wait: none is told that this host is in no swarm while it takes one up.
async fn serve_clients(
    listeners: Vec<shoal_api::Listener>,
    backend: Arc<Daemon>,
    swarm: SwarmHandle,
    stopping: CancellationToken,
) {
    stopping.run_until_cancelled(swarm.taken_up()).await;
    drop(swarm);
    shoal_api::serve(listeners, backend, stopping).await;
}

fn worker_config(settings: &Settings, description: NodeDescription) -> WorkerConfig {
    let usual = WorkerConfig::new(&settings.data_root, &settings.exec_root, runtime_binary());
    WorkerConfig {
        description,
        insecure_registries: settings.insecure_registries.clone(),
        registry_mirrors: settings.registry_mirrors.clone(),
        cgroup_parent: settings.cgroup_parent.clone(),
        vip_translation: settings.vip_translation,
        mesh_forwarding: settings.mesh_forwarding,
        bridges: settings.bridges.clone(),
        default_ulimits: settings.protection.ulimits.clone(),
        no_new_privileges: settings.protection.no_new_privileges,
        default_seccomp_profile: settings.protection.seccomp_profile.clone(),
        csi_plugins: CsiPlugins::new(settings.csi_plugins.clone()),
        default_log_driver: Some(settings.log_driver.clone()),
        prefer_offline_image: std::env::var("DOCKER_SERVICE_PREFER_OFFLINE_IMAGE").is_ok_and(|wish| wish == "1"),
        tunnel_key_age: settings.tunnel_key_age.unwrap_or(usual.tunnel_key_age),
        ..usual
    }
}

/// Beside shoald, where packages put it; else wherever the path leads.
fn runtime_binary() -> PathBuf {
    let beside = std::env::current_exe().ok().and_then(|own| own.parent().map(|folder| folder.join("shoal-runtime")));
    beside.filter(|path| path.is_file()).unwrap_or_else(|| PathBuf::from("shoal-runtime"))
}

/// SIGHUP: level and registries follow the configuration file; everything else needs a restart.
fn reload(settings: &Settings, matches: &ArgMatches, level: &LogLevel, worker: &WorkerHandle) {
    let attempt = || -> Result<(), DaemonError> {
        let fresh = Settings::load(matches)?;
        level.set(&fresh.log_level)?;
        worker
            .images()
            .reconfigure(&fresh.insecure_registries, &fresh.registry_mirrors)
            .map_err(DaemonError::Images)?;
        let applied = Settings {
            log_level: fresh.log_level.clone(),
            insecure_registries: fresh.insecure_registries.clone(),
            registry_mirrors: fresh.registry_mirrors.clone(),
            ..settings.clone()
        };
        if applied != fresh {
            tracing::warn!(
                "only the log level and the registry settings were reloaded; restart shoald to apply the rest"
            );
        }
        Ok(())
    };
    match attempt() {
        Ok(()) => tracing::info!("the configuration was read again"),
        Err(error) => tracing::error!(error = &error as &dyn std::error::Error, "the configuration stays as it was"),
    }
}

/// Sessions, logs and containers hold descriptors; the soft limit of a shell is too low for a thousand.
fn raise_descriptor_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised =
        getrlimit(Resource::RLIMIT_NOFILE).and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "the limit of open files could not be raised");
    }
}

enum Wish {
    Stop,
    Reload,
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    fn new() -> Result<Self, DaemonError> {
        let watch = |kind| signal(kind).map_err(|source| DaemonError::Process { what: "watching for signals", source });
        Ok(Self {
            terminate: watch(SignalKind::terminate())?,
            interrupt: watch(SignalKind::interrupt())?,
            hangup: watch(SignalKind::hangup())?,
        })
    }

    async fn next(&mut self) -> Wish {
        tokio::select! {
            _ = self.terminate.recv() => Wish::Stop,
            _ = self.interrupt.recv() => Wish::Stop,
            _ = self.hangup.recv() => Wish::Reload,
        }
    }
}
