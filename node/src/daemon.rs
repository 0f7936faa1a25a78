//! The daemon's lifecycle: start the components, serve until signalled, then drain with a deadline.
//!
//! There are two Tokio runtimes. The worker and the swarm actor run on the main runtime, where a panic aborts the
//! daemon. The servers run on the request runtime, where a panic fails only its own task (see `panics`).

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use clap::ArgMatches;
use sd_notify::NotifyState;
use shoal_api::{Backend, Caller, ListenAccess, Listener, ServerTls};
use shoal_network::{gateway_bridge_capacity, host_routes};
use shoal_plugin::{Directories, Plugins};
use shoal_proto::model::NodeDescription;
use shoal_spawn::boxed;
use shoal_worker::csi::CsiPlugins;
use shoal_worker::{Worker, WorkerConfig, WorkerError, WorkerHandle};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::backend::{Components, Daemon, serve_nodes, serve_users};
use crate::events::SwarmEvents;
use crate::host::HostFacts;
use crate::limits::DRAIN_TIMEOUT;
use crate::listeners::{self, Activation, ActivationError, ApiSockets};
use crate::logging::{LogError, LogLevel};
use crate::pidfile::{Pidfile, PidfileError};
use crate::plugins::{LoadedPlugins, ManagedPluginError};
use crate::roots::{RootError, Roots};
use crate::settings::{Settings, SettingsError};
use crate::swarm::{SwarmHandle, SwarmNode, SwarmNodeConfig};
use crate::systemd::{self, Notifier};
use crate::{allocator, docker_socket, doctor, metrics, panics, routes};

/// The daemon failed to start or to reload its configuration.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    #[error("root is required to manage containers and networks: run this command as root, for example with sudo")]
    NotRoot,
    /// The kernel is too old.
    #[error("{0}")]
    Kernel(String),
    /// The sockets from systemd cannot be used.
    #[error(transparent)]
    Activation(#[from] ActivationError),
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
    /// The managed plugins cannot be listed.
    #[error(transparent)]
    Plugins(#[from] ManagedPluginError),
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

/// Checks the settings and the files that they name, for `--validate`. It changes nothing.
///
/// # Errors
/// Fails with [`DaemonError::Tls`] if a certificate or the key cannot be used.
pub fn validate(settings: &Settings) -> Result<(), DaemonError> {
    log_warnings(settings);
    api_access(settings).map(drop)
}

/// Checks that the process runs as root.
///
/// # Errors
/// Fails with [`DaemonError::NotRoot`] otherwise.
pub fn require_root() -> Result<(), DaemonError> {
    if nix::unistd::geteuid().is_root() {
        Ok(())
    } else {
        Err(DaemonError::NotRoot)
    }
}

fn log_warnings(settings: &Settings) {
    for warning in settings.warnings.iter().chain(&settings.api.exposure_warnings()) {
        tracing::warn!("{warning}");
    }
}

/// Loads the files that control access to the API.
fn api_access(settings: &Settings) -> Result<ListenAccess, DaemonError> {
    let tls = settings.api.tls.as_ref().map(ServerTls::load).transpose()?;
    Ok(ListenAccess {
        tls,
        group: settings.api.socket_group,
    })
}

/// Runs the daemon until SIGTERM or SIGINT. Call it while the process has only one thread.
///
/// # Errors
/// Fails if a resource that the daemon needs is unavailable.
pub fn run(loaded: Settings, matches: &ArgMatches, level: &LogLevel) -> Result<(), DaemonError> {
    let failed = |what| move |source| DaemonError::Process { what, source };
    let (notifier, activated) = systemd::take_environment().map_err(failed("take the sockets that systemd passed"))?;
    if let Err(error) = allocator::disable_huge_pages() {
        tracing::warn!(%error, "failed to disable transparent huge pages; the daemon may use more memory");
    }
    require_root()?;
    doctor::check_kernel().map_err(DaemonError::Kernel)?;

    let activation = Activation::new(activated)?;
    let mut settings = loaded.clone();
    settings.api.hosts = activation.resolve(&loaded.api.hosts)?;
    let settings = Arc::new(settings);
    log_warnings(&settings);
    let access = api_access(&settings)?;

    let roots = Roots::lock(&settings.data_root, &settings.exec_root)?;
    let _pidfile = Pidfile::create(&settings.pidfile)?;
    raise_descriptor_limit();
    // Select the crypto provider explicitly. With two compiled in, rustls would panic on first use.
    drop(shoal_tls::provider().install_default());
    panics::abort_outside_requests();
    let main_runtime = panics::main_runtime().map_err(failed("start the async runtime's threads"))?;
    let request_runtime = panics::request_runtime().map_err(failed("start the async runtime's threads"))?;

    // Listen first, so that a conflict with another daemon stops this one before it opens a store or starts a keeper
    // (the container supervisor), and so that the socket paths exist before a container that mounts one starts.
    docker_socket::update(&settings.api.hosts);
    let ApiSockets {
        listeners,
        mountable,
        own: own_addresses,
    } = request_runtime.block_on(activation.listen(&settings, &access))?;
    // These two steps wait until every check has passed. They set space aside for a full disk, and record this
    // release's format version and the owner of the exec root.
    roots.open_reserve();
    roots.claim()?;

    let api = Api {
        listeners,
        mountable,
        request_runtime: request_runtime.handle().clone(),
        notifier,
    };
    let reloader = Reloader { loaded, matches, level };
    let outcome = main_runtime.block_on(serve(Arc::clone(&settings), roots.engine_id(), api, reloader));

    let deadline = Instant::now() + DRAIN_TIMEOUT;
    for runtime in [main_runtime, request_runtime] {
        runtime.shutdown_timeout(deadline.saturating_duration_since(Instant::now()));
    }
    listeners::remove_socket_files(&settings, &own_addresses);
    outcome
}

/// The API's sockets, and the runtime that its requests run on.
struct Api {
    listeners: Vec<Listener>,
    /// Duplicates of the Unix listeners with their paths, for containers that mount them.
    mountable: Vec<(PathBuf, OwnedFd)>,
    request_runtime: tokio::runtime::Handle,
    notifier: Notifier,
}

/// Starts the components, serves until a signal stops the daemon, and then stops them in order.
async fn serve(settings: Arc<Settings>, engine_id: &str, api: Api, reloader: Reloader<'_>) -> Result<(), DaemonError> {
    let Api {
        listeners,
        mountable,
        request_runtime,
        notifier,
    } = api;
    let mut signals = Signals::new()?;
    let description = describe_node(&settings);

    let worker_config = worker_config(&settings, description.clone());
    let peers = worker_config.peers.clone();
    // The plugins are registered before the worker starts, so that a container that needs one waits for it. They can
    // only be started afterwards, because they run under the worker's keeper.
    let plugins = LoadedPlugins::open(&settings.data_root, &settings.exec_root, worker_config.plugins.clone())?;
    let (runner, worker, worker_events) = Worker::start(worker_config).await?;
    let managed_plugins = plugins.start(worker.containers().keeper().clone());
    let worker_task = shoal_spawn::spawn(runner.run());
    worker.containers().set_api_sockets(mountable).await;

    let node_config = SwarmNodeConfig {
        directory: settings.data_root.join("swarm"),
        advertise_default: settings.advertise_default.clone(),
        description,
        peers: peers.clone(),
    };
    let (node, swarm) = SwarmNode::new(node_config, worker.clone(), worker_events);
    let node_task = shoal_spawn::spawn(node.run());
    let (event_publisher, events) = SwarmEvents::new(swarm.clone(), &settings.data_root, &settings.exec_root);
    let events_task = shoal_spawn::spawn(event_publisher.run());

    let components = Components {
        swarm: swarm.clone(),
        worker: worker.clone(),
        managed_plugins,
        events,
        peers,
    };
    let backend = Arc::new(Daemon::new(Arc::clone(&settings), engine_id.into(), components));
    let stopping = CancellationToken::new();
    // The image watch and the CSI controller use the backend as a client would, so they run as a caller of their own.
    let own_caller = Arc::new(Caller::host("(shoal)"));
    let image_watch = own_caller.clone().scope(Arc::clone(&backend).watch_images());
    let images_task = shoal_spawn::spawn(stopping.clone().run_until_cancelled_owned(image_watch));
    let csi_plugins = CsiPlugins::new(settings.csi_plugins.clone(), worker.plugins().clone());
    let volume_control = own_caller.scope(Arc::clone(&backend).control_volumes(csi_plugins));
    let volumes_task = shoal_spawn::spawn(stopping.clone().run_until_cancelled_owned(volume_control));
    let image_store = worker.images().clone();
    shoal_manager::set_outgoing_proxy(move |url| image_store.proxy_for(url));

    let clients = serve_clients(
        listeners,
        backend.api(),
        swarm.clone(),
        notifier.clone(),
        stopping.clone(),
    );
    let api_task = request_runtime.spawn(boxed(clients));
    request_runtime.spawn(boxed(serve_nodes(Arc::clone(&backend), stopping.clone())));
    spawn_until_stopping(&request_runtime, &stopping, serve_users(Arc::clone(&backend)));
    spawn_until_stopping(
        &request_runtime,
        &stopping,
        routes::maintain_certificates(swarm.clone()),
    );
    let notifications = send_notifications(swarm.clone(), Arc::clone(&settings));
    spawn_until_stopping(&request_runtime, &stopping, notifications);
    let metrics = metrics::serve(
        Arc::clone(&settings),
        swarm.clone(),
        worker.clone(),
        backend.image_checks(),
    );
    spawn_until_stopping(&request_runtime, &stopping, metrics);

    tracing::info!(version = env!("CARGO_PKG_VERSION"), "shoald started");
    while let SignalAction::Reload = signals.next().await {
        reloader.reload(&worker);
    }

    tracing::info!("shoald is stopping; containers keep running");
    notifier.send(&NotifyState::Stopping);
    stopping.cancel();
    let drain = async {
        // Tell the leader first that the containers keep running. This node's manager may be the leader, so it must not
        // have stopped yet.
        worker.announce_restart().await;
        backend.cancel_builds().await;
        drop(backend);
        swarm.stop().await;
        drop(node_task.await);
        drop(swarm);
        // The event publisher ends with the swarm actor. The next three tasks end because `stopping` is cancelled.
        drop(events_task.await);
        drop(images_task.await);
        drop(volumes_task.await);
        drop(api_task.await);
        // The worker comes last, because it runs until all of its handles are dropped, including those of the backend
        // and of the swarm actor.
        drop(worker);
        drop(worker_task.await);
    };
    if tokio::time::timeout(DRAIN_TIMEOUT, drain).await.is_err() {
        tracing::warn!("some components did not stop before the shutdown deadline");
    }
    Ok(())
}

/// Returns what this node reports about itself to the managers.
fn describe_node(settings: &Settings) -> NodeDescription {
    let facts = HostFacts::gather();
    NodeDescription {
        generic: settings.generic.clone(),
        bridge_capacity: Some(gateway_bridge_capacity(&settings.exec_root, &settings.bridges)),
        routes: host_routes(),
        ..facts.description(&settings.labels)
    }
}

/// Runs `work` in the background until `stopping` is cancelled.
fn spawn_until_stopping(
    runtime: &tokio::runtime::Handle,
    stopping: &CancellationToken,
    work: impl Future<Output = ()> + Send + 'static,
) {
    runtime.spawn(boxed(stopping.clone().run_until_cancelled_owned(work)));
}

/// Serves the API once the node has loaded its swarm state. Early clients wait, so that none is told that the node is
/// not in a swarm while it is rejoining one. The daemon is ready from then on, even if the swarm is locked or has no
/// quorum, because the commands that fix both need the API.
async fn serve_clients(
    listeners: Vec<Listener>,
    backend: Arc<Backend>,
    swarm: SwarmHandle,
    notifier: Notifier,
    stopping: CancellationToken,
) {
    if stopping.run_until_cancelled(swarm.wait_until_loaded()).await.is_some() {
        notifier.send(&NotifyState::Ready);
    }
    drop(swarm);
    shoal_api::serve(listeners, backend, stopping).await;
}

fn worker_config(settings: &Settings, description: NodeDescription) -> WorkerConfig {
    let directories = settings.plugin_dir.as_deref().map(Directories::only);
    let plugins = Plugins::new(directories.unwrap_or_default());
    let defaults = WorkerConfig::new(&settings.data_root, &settings.exec_root, runtime_binary());
    WorkerConfig {
        description,
        registries: settings.registries.clone(),
        image_gc_threshold: settings.image_gc_threshold,
        log_retention: settings.log_retention,
        dns: settings.dns.clone(),
        cgroup_parent: settings.cgroup_parent.clone(),
        serves_docker_socket: docker_socket::is_served(&settings.api.hosts),
        vip_translation: settings.vip_translation,
        mesh_forwarding: settings.mesh_forwarding,
        count_port_traffic: settings.metrics_addr.is_some(),
        bridges: settings.bridges.clone(),
        containers: settings.containers.clone(),
        default_ulimits: settings.protection.ulimits.clone(),
        no_new_privileges: settings.protection.no_new_privileges,
        default_seccomp_profile: settings.protection.seccomp_profile.clone(),
        csi_plugins: CsiPlugins::new(settings.csi_plugins.clone(), plugins.clone()),
        plugins,
        default_log_driver: Some(settings.log_driver.clone()),
        prefer_offline_image: std::env::var("DOCKER_SERVICE_PREFER_OFFLINE_IMAGE").is_ok_and(|value| value == "1"),
        tunnel_key_age: settings.tunnel_key_age.unwrap_or(defaults.tunnel_key_age),
        ..defaults
    }
}

/// Finds `shoal-runtime` next to shoald, where packages install it. Falls back to searching `PATH`.
pub(crate) fn runtime_binary() -> PathBuf {
    let sibling = std::env::current_exe()
        .ok()
        .and_then(|executable| executable.parent().map(|directory| directory.join("shoal-runtime")));
    sibling
        .filter(|path| path.is_file())
        .unwrap_or_else(|| PathBuf::from("shoal-runtime"))
}

/// Handles SIGHUP by reloading the log level and the registry settings, including proxies, from the configuration
/// file. Other settings need a restart.
struct Reloader<'a> {
    /// The settings at startup, before `fd://` was resolved.
    loaded: Settings,
    matches: &'a ArgMatches,
    level: &'a LogLevel,
}

impl Reloader<'_> {
    fn reload(&self, worker: &WorkerHandle) {
        match self.apply(worker) {
            Ok(()) => tracing::info!("configuration reloaded"),
            Err(error) => tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to reload the configuration; keeping the previous one"
            ),
        }
    }

    fn apply(&self, worker: &WorkerHandle) -> Result<(), DaemonError> {
        let fresh = Settings::load(self.matches)?;
        self.level.set(&fresh.log_level)?;
        worker
            .images()
            .reconfigure(&fresh.registries)
            .map_err(DaemonError::Images)?;
        // If the settings now in effect differ from the new ones, something changed that needs a restart.
        let applied = Settings {
            log_level: fresh.log_level.clone(),
            registries: fresh.registries.clone(),
            ..self.loaded.clone()
        };
        if applied != fresh {
            tracing::warn!(
                "only the log level and the registry settings were reloaded; restart shoald to apply the rest"
            );
        }
        Ok(())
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
        let watch = |kind| {
            signal(kind).map_err(|source| DaemonError::Process {
                what: "install signal handlers",
                source,
            })
        };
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

/// Sends notifications whenever this node is a manager, until the swarm actor stops.
async fn send_notifications(swarm: SwarmHandle, settings: Arc<Settings>) {
    let memory = &shoal_manager::alerts::Memory::open(&settings.data_root.join("swarm"));
    swarm
        .with_each_manager(|manager| async move { shoal_manager::alerts::maintain(&manager, memory).await })
        .await;
}
