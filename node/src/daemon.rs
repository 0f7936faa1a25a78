//! The daemon's lifecycle: start the components, serve until signalled, then drain with a deadline.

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

/// The daemon failed to start or to reload its configuration.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The data root or the exec root cannot be used.
    #[error(transparent)]
    Root(#[from] RootError),
    /// A TLS file cannot be used.
    #[error(transparent)]
    Tls(#[from] shoal_api::TlsError),
    /// The pidfile cannot be created.
    #[error(transparent)]
    Pidfile(#[from] PidfileError),
    /// Process setup failed.
    #[error("failed to {what}")]
    Process {
        /// The step that failed, as a verb phrase.
        what: &'static str,
        #[source]
        source: io::Error,
    },
    /// The worker failed to start.
    #[error(transparent)]
    Worker(#[from] WorkerError),
    /// The registry settings are invalid.
    #[error(transparent)]
    Images(shoal_image::ImageError),
    /// An API socket cannot be bound.
    #[error(transparent)]
    Listen(#[from] shoal_api::ListenError),
    /// The settings cannot be reloaded.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The log level cannot be changed.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Loads the files that control access to the API. `--validate` calls this too; it changes nothing.
///
/// # Errors
/// Fails with [`DaemonError::Tls`] if a certificate or the key cannot be used.
pub fn api_access(settings: &Settings) -> Result<ListenAccess, DaemonError> {
    let tls = settings.api.tls.as_ref().map(ServerTls::load).transpose()?;
    Ok(ListenAccess { tls, group: settings.api.socket_group })
}

/// Runs the daemon until SIGTERM or SIGINT.
///
/// # Errors
/// Fails if a resource that the daemon needs is unavailable.
pub fn run(settings: Settings, matches: &ArgMatches, level: &LogLevel) -> Result<(), DaemonError> {
    let access = api_access(&settings)?;
    let roots = Roots::lock(&settings.data_root, &settings.exec_root)?;
    let _pidfile = Pidfile::create(&settings.pidfile)?;
    raise_descriptor_limit();
    // Select the crypto provider explicitly. With two compiled in, rustls would panic on first use.
    drop(rustls::crypto::ring::default_provider().install_default());
    panics::abort_outside_requests();
    let failed = |source| DaemonError::Process { what: "start the async runtime's threads", source };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(failed)?;
    let requests = panics::request_runtime().map_err(failed)?;
    // Bind first, so that a conflict with another daemon stops this one before it opens a store or contacts the keeper
    // (the container supervisor).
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
    tracing::info!(version = env!("CARGO_PKG_VERSION"), "shoald started");
    while let SignalAction::Reload = signals.next().await {
        reload(&settings, matches, level, &worker);
    }
    tracing::info!("shoald is stopping; containers keep running");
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
        tracing::warn!("some components did not stop before the shutdown deadline");
    }
    settings.api.hosts.iter().for_each(ListenAddress::remove_socket_file);
    Ok(())
}

/// Serves the API once the node has loaded its swarm state. Early clients wait, so that none is told that the node is
/// not in a swarm while it is rejoining one.
async fn serve_clients(
    listeners: Vec<shoal_api::Listener>,
    backend: Arc<Daemon>,
    swarm: SwarmHandle,
    stopping: CancellationToken,
) {
    stopping.run_until_cancelled(swarm.wait_until_loaded()).await;
    drop(swarm);
    shoal_api::serve(listeners, backend, stopping).await;
}

fn worker_config(settings: &Settings, description: NodeDescription) -> WorkerConfig {
    let defaults = WorkerConfig::new(&settings.data_root, &settings.exec_root, runtime_binary());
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
        prefer_offline_image: std::env::var("DOCKER_SERVICE_PREFER_OFFLINE_IMAGE").is_ok_and(|value| value == "1"),
        tunnel_key_age: settings.tunnel_key_age.unwrap_or(defaults.tunnel_key_age),
        ..defaults
    }
}

/// Finds `shoal-runtime` next to shoald, where packages install it. Falls back to searching `PATH`.
fn runtime_binary() -> PathBuf {
    let sibling = std::env::current_exe()
        .ok()
        .and_then(|executable| executable.parent().map(|directory| directory.join("shoal-runtime")));
    sibling.filter(|path| path.is_file()).unwrap_or_else(|| PathBuf::from("shoal-runtime"))
}

/// Handles SIGHUP by reloading the log level and registry settings from the configuration file. Other settings need a
/// restart.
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
        Ok(()) => tracing::info!("configuration reloaded"),
        Err(error) => tracing::error!(
            error = &error as &dyn std::error::Error,
            "failed to reload the configuration; keeping the previous one"
        ),
    }
}

/// Raises the open-file soft limit to the hard limit. Sessions, logs and containers all hold descriptors, and a shell's
/// default is too low for a thousand of them.
fn raise_descriptor_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised =
        getrlimit(Resource::RLIMIT_NOFILE).and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "failed to raise the open-file limit");
    }
}

enum SignalAction {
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
        let watch =
            |kind| signal(kind).map_err(|source| DaemonError::Process { what: "install signal handlers", source });
        Ok(Self {
            terminate: watch(SignalKind::terminate())?,
            interrupt: watch(SignalKind::interrupt())?,
            hangup: watch(SignalKind::hangup())?,
        })
    }

    async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::Stop,
            _ = self.interrupt.recv() => SignalAction::Stop,
            _ = self.hangup.recv() => SignalAction::Reload,
        }
    }
}
