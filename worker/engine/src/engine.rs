//! The [`Engine`] handle. It builds the parts and passes each request to the one that handles it. It has no state of
//! its own.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::BoxStream;
use shoal_network::{AttachmentNetwork, EndpointConfig};
use shoal_proto::model::ContainerKey;
use shoal_runtime::client::Keeper;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::adopt::Adoption;
use crate::attach::Attachments;
use crate::background::Background;
use crate::base::Base;
use crate::build_steps::BuildSteps;
use crate::create::Creator;
use crate::events::LocalEventFeed;
use crate::exec::Execs;
use crate::files::Files;
use crate::freeze::Frozen;
use crate::health::run_command;
use crate::health::was_healthy;
use crate::lifecycle::Lifecycle;
use crate::limits::{EXIT_QUEUE, PLUGIN_SHUTDOWN_WAIT};
use crate::logs::read_log;
use crate::meter::Detail;
use crate::moves::Moves;
use crate::plan::cdi_device_names;
use crate::runtime_events::follow_keeper;
use crate::stop::Stopper;
use crate::subsystems::Subsystems;
use crate::{
    ContainerError, ContainerRecord, ContainerSpec, ContainerUsage, ContainerView, EngineParts, ExecRequest,
    ExecStreams, Health, KeptLayers, LogQuery, LogRecord, Notification, Process, RunState, StatsSample, Supervisor,
    WaitFor, threads,
};

/// The containers of this host. Clones are handles to the same engine.
///
/// Methods that take a `reference` accept a container's ID, its name or a unique prefix of its ID.
///
/// A container "has an owner" if a client, such as the agent, supervises it: see [`ContainerSpec::owner`]. A container
/// is "unreadable" if its files could not be parsed at startup.
#[derive(Debug, Clone)]
pub struct Engine {
    base: Arc<Base>,
    subsystems: Arc<Subsystems>,
    creator: Arc<Creator>,
    stopper: Arc<Stopper>,
    lifecycle: Arc<Lifecycle>,
    attachments: Arc<Attachments>,
    moves: Arc<Moves>,
}

impl Engine {
    /// Adopts the existing containers, removes leftovers and starts to follow the keeper's events. Blocks, and must be
    /// called inside a Tokio runtime. Lifecycle requests wait until the returned supervisor runs.
    pub fn open(parts: EngineParts) -> Result<(Self, Supervisor), ContainerError> {
        let base = Arc::new(Base::open(parts)?);
        let keeper_events = base.keeper.subscribe();
        let (exits, exited) = mpsc::channel(EXIT_QUEUE);
        let subsystems = Arc::new(Subsystems::new(&base, exits));
        let creator = Arc::new(Creator::new(&base, &subsystems));
        let stopper = Arc::new(Stopper::new(&base, &subsystems));
        let lifecycle = Arc::new(Lifecycle::new(&base, &subsystems, creator.clone(), stopper.clone()));
        let attachments = Arc::new(Attachments::new(&base, creator.clone()));
        let moves = Arc::new(Moves::new(
            &base,
            &subsystems,
            creator.clone(),
            stopper.clone(),
            lifecycle.clone(),
        ));
        let supervisor = Supervisor::new(
            &base,
            &subsystems,
            creator.clone(),
            stopper.clone(),
            lifecycle.clone(),
            exited,
        );

        Adoption::new(&base, &subsystems, moves.clone()).load()?;
        subsystems.mounts.publish_volume_changes();
        subsystems.sockets.adopt_dns_sockets();
        let follower = Arc::downgrade(&subsystems.keeper_events);
        thread::Builder::new()
            .name("containers".to_owned())
            .spawn(move || follow_keeper(&follower, &keeper_events))
            .map_err(|error| ContainerError::file("start the event thread for", &base.roots.data, error))?;
        for view in base.containers.list() {
            let id = &view.record.id;
            if view.state.is_running() {
                subsystems
                    .health
                    .spawn_monitor(id, was_healthy(&base.containers.dir(id)));
            }
            subsystems.shippers.spawn_shipper(id);
        }
        Ok((
            Self {
                base,
                subsystems,
                creator,
                stopper,
                lifecycle,
                attachments,
                moves,
            },
            supervisor,
        ))
    }

    #[must_use]
    pub fn execs(&self) -> &Arc<Execs> {
        &self.subsystems.execs
    }

    #[must_use]
    pub fn kept_layers(&self) -> &Arc<KeptLayers> {
        &self.subsystems.kept_layers
    }

    #[must_use]
    pub fn files(&self) -> &Arc<Files> {
        &self.subsystems.files
    }

    #[must_use]
    pub fn moves(&self) -> &Arc<Moves> {
        &self.moves
    }

    #[must_use]
    pub fn build_steps(&self) -> &Arc<BuildSteps> {
        &self.subsystems.build_steps
    }

    #[must_use]
    pub fn background(&self) -> &Background {
        &self.base.background
    }

    /// The keeper, which also runs the managed plugins. The engine ignores their containers.
    #[must_use]
    pub fn keeper(&self) -> &Keeper {
        &self.base.keeper
    }

    /// Fails if a bind mount of Docker's data root could be redirected to Shoal's. Call it if the spec's author may
    /// mount only the paths that the spec names.
    pub fn refuse_redirects(&self, spec: &ContainerSpec) -> Result<(), ContainerError> {
        self.base.docker.refuse_redirects(&spec.mounts)
    }

    /// All readable containers, newest first.
    #[must_use]
    pub fn list(&self) -> Vec<ContainerView> {
        self.base.containers.list()
    }

    /// Waits briefly if the container with this full ID is just being started.
    pub async fn await_recent_start(&self, id: &str) {
        self.creator.await_recent_start(id).await;
    }

    /// Finds a container. Fails if none or several match, or if its files are unreadable.
    pub fn inspect(&self, reference: &str) -> Result<ContainerView, ContainerError> {
        self.base.containers.inspect(reference)
    }

    /// Returns a container's stored spec, or `None` if it has an owner, which keeps the spec itself.
    #[must_use]
    pub fn spec(&self, id: &str) -> Option<ContainerSpec> {
        self.base.containers.spec(id)
    }

    /// Whether a container should run, or is still running after its stop signal.
    #[must_use]
    pub fn may_run(&self, id: &str) -> bool {
        self.base.containers.may_run(id)
    }

    /// The ID, key and state of each container that has an owner, including unreadable ones that were claimed.
    #[must_use]
    pub fn owned(&self) -> Vec<(String, ContainerKey, RunState)> {
        self.base.containers.owned()
    }

    /// Whether a container that has not exited mounts anything below `directory`.
    #[must_use]
    pub fn uses_directory(&self, directory: &Path) -> bool {
        self.base.containers.uses_directory(directory)
    }

    /// Sets the receiver of notifications about containers that have an owner. It is called on threads that may block.
    pub fn set_listener(&self, listener: impl Fn(ContainerKey, Notification) + Send + Sync + 'static) {
        self.base.notifier.set_listener(listener);
    }

    /// Returns recent and future events.
    #[must_use]
    pub fn events(&self) -> LocalEventFeed {
        self.base.events.subscribe()
    }

    /// Makes the keeper kill all leased containers at `until` on `CLOCK_BOOTTIME`, unless this is called again first.
    pub async fn hold_lease(&self, until: Duration) -> Result<(), ContainerError> {
        let keeper = self.base.keeper.clone();
        // A renewal must not queue behind other work.
        threads::unbounded(move || Ok(keeper.hold_lease(until)?)).await
    }

    /// Makes the keeper hold each of these listening sockets, given with its file, for as long as a container
    /// bind-mounts that file. Only the first call has an effect.
    pub async fn set_api_sockets(&self, sockets: Vec<(PathBuf, OwnedFd)>) {
        self.subsystems.sockets.set_api_sockets(sockets).await;
    }

    /// Returns the qualified names of the host's CDI devices. Blocks while it reads the specifications.
    #[must_use]
    pub fn cdi_devices(&self) -> Vec<String> {
        cdi_device_names(&self.base.defaults.cdi_spec_dirs)
    }

    /// Creates a container without starting it, and returns its ID. A failure leaves no container behind.
    ///
    /// If the spec has an owner, the process is created immediately, and repeating the call has no effect. Otherwise the
    /// spec is stored, and the process and the network endpoint are created on the first attach or start.
    pub async fn create(&self, spec: ContainerSpec) -> Result<String, ContainerError> {
        self.creator.create(spec).await
    }

    /// Starts a container. When this returns, the container is reported as running or has already exited.
    ///
    /// Fails with [`ContainerError::Unchanged`] if it is running. After [`ContainerError::DataInUse`], a container with an
    /// owner can be started again. Any other failure releases its ports and addresses.
    pub async fn start(&self, reference: &str) -> Result<(), ContainerError> {
        self.lifecycle.start(reference).await
    }

    /// Ends a container that still waits after [`ContainerError::DataInUse`]. Those who wait for its exit get the error.
    pub async fn give_up_start(&self, reference: &str, error: &ContainerError) -> Result<(), ContainerError> {
        self.lifecycle.give_up_start(reference, error).await
    }

    /// Sends the stop signal, and SIGKILL after `timeout`. Both default to the container's settings. Returns when the
    /// container has exited and released its ports. A restarting container stays stopped.
    ///
    /// Fails with [`ContainerError::Unchanged`] if it is not running. An unreadable container can be stopped by its ID.
    pub async fn stop(
        &self,
        reference: &str,
        signal: Option<String>,
        timeout: Option<Duration>,
    ) -> Result<(), ContainerError> {
        self.stopper.stop(reference, signal, timeout).await
    }

    /// Stops the container if it is running, then starts it. The exit in between triggers neither auto-removal nor the
    /// restart policy. The stop is not stored, so if the daemon or the host goes down first, the policy still applies.
    pub async fn restart(
        &self,
        reference: &str,
        signal: Option<String>,
        timeout: Option<Duration>,
    ) -> Result<(), ContainerError> {
        self.lifecycle.restart(reference, signal, timeout).await
    }

    /// Sends a signal. After SIGKILL, returns when the container has exited and released its ports, as Docker does.
    /// SIGKILL and a stop signal that the container or its image sets suspend the restart policy, like a stop.
    pub async fn kill(&self, reference: &str, signal: &str) -> Result<(), ContainerError> {
        self.stopper.kill(reference, signal).await
    }

    /// Freezes all processes of a running container. Its health check is suspended.
    pub async fn pause(&self, reference: &str) -> Result<(), ContainerError> {
        self.subsystems.freezer.pause(reference).await
    }

    /// Resumes the processes of a paused container.
    pub async fn unpause(&self, reference: &str) -> Result<(), ContainerError> {
        self.subsystems.freezer.unpause(reference).await
    }

    /// Freezes the selected running containers for a snapshot, for no longer than `limit`.
    pub async fn freeze(
        &self,
        is_writer: impl Fn(&ContainerRecord) -> bool + Send + Sync + 'static,
        limit: Duration,
    ) -> Result<Frozen, ContainerError> {
        Frozen::new(Arc::clone(&self.base), is_writer, limit).await
    }

    /// Runs a command in a container, and returns its exit code and the start of its output.
    pub async fn run_command(
        &self,
        id: &str,
        command: ExecRequest,
        timeout: Duration,
    ) -> Result<(i32, String), ContainerError> {
        run_command(&self.subsystems.execs, id, command, timeout, "command").await
    }

    /// Renames a container. The new name resolves on its networks immediately.
    pub async fn rename(&self, reference: &str, name: &str) -> Result<(), ContainerError> {
        self.lifecycle.rename(reference, name).await
    }

    /// Replaces the spec with the one that `change` derives from it, which may differ only in resource limits and the
    /// restart policy. They take effect immediately.
    pub async fn update(
        &self,
        reference: &str,
        change: impl FnOnce(&ContainerSpec) -> Result<ContainerSpec, ContainerError>,
    ) -> Result<(), ContainerError> {
        self.lifecycle.update(reference, change).await
    }

    /// Starts to watch a container. The future returns its exit code when `condition` is met or it is removed.
    pub fn wait(&self, reference: &str, condition: WaitFor) -> Result<BoxFuture<'static, i32>, ContainerError> {
        self.lifecycle.wait(reference, condition)
    }

    /// Removes a container, and its anonymous volumes if `volumes` is set. An active container requires `force`.
    pub async fn remove(&self, reference: &str, force: bool, volumes: bool) -> Result<(), ContainerError> {
        self.lifecycle.remove(reference, force, volumes).await
    }

    /// Returns whether the container has a terminal, and its streams from now on. Without `stream`, they are empty.
    ///
    /// If the container is not running, its process is created first, so that no output is missed. If that fails, the
    /// streams are empty: clients attach before they start a container, and the start reports the same failure.
    pub async fn attach(
        &self,
        reference: &str,
        stream: bool,
        stdin: bool,
    ) -> Result<(bool, ExecStreams), ContainerError> {
        self.attachments.attach(reference, stream, stdin).await
    }

    /// Publishes the event for a client that has typed its detach keys.
    pub fn report_detach(&self, id: &str) {
        self.attachments.report_detach(id);
    }

    /// Sets the size of the container's terminal.
    pub async fn resize(&self, reference: &str, rows: u16, columns: u16) -> Result<(), ContainerError> {
        self.attachments.resize(reference, rows, columns).await
    }

    /// Returns whether the container has a terminal, and its log lines. Fails if its log driver is `none`.
    pub async fn logs(
        &self,
        name: &str,
        query: LogQuery,
    ) -> Result<(bool, BoxStream<'static, Result<LogRecord, ContainerError>>), ContainerError> {
        read_log(&self.base.containers, name, query).await
    }

    /// Returns a container's health status and latest results.
    pub fn health(&self, name: &str) -> Result<Health, ContainerError> {
        self.subsystems.health.health(name)
    }

    /// Samples a container, which must be running.
    pub async fn stats(&self, name: &str) -> Result<StatsSample, ContainerError> {
        self.subsystems.statistics.stats(name).await
    }

    /// Samples the selected running and paused containers, in the order of their IDs. One that exits meanwhile is
    /// omitted.
    pub async fn usage(
        &self,
        is_selected: impl Fn(&ContainerRecord) -> bool + Send + 'static,
    ) -> Result<Vec<ContainerUsage>, ContainerError> {
        self.subsystems.statistics.usage(Detail::All, is_selected).await
    }

    /// Samples the CPU time, throttling, memory, OOM kills and block I/O of all containers. It needs fewer open files
    /// than [`Self::usage`].
    pub async fn main_usage(&self) -> Result<Vec<ContainerUsage>, ContainerError> {
        self.subsystems.statistics.usage(Detail::Main, |_| true).await
    }

    /// Lists the processes of a running container, ordered by PID.
    pub async fn processes(&self, name: &str) -> Result<Vec<Process>, ContainerError> {
        self.subsystems.statistics.processes(name).await
    }

    /// Connects a container to a network: immediately if it is running, otherwise when it starts. If it is not running
    /// and already names the network, its settings for that network are replaced.
    pub async fn connect(&self, reference: &str, config: EndpointConfig) -> Result<(), ContainerError> {
        self.subsystems.networking.connect(reference, config).await
    }

    /// Disconnects a container from a network.
    pub async fn disconnect(&self, reference: &str, network: AttachmentNetwork) -> Result<(), ContainerError> {
        self.subsystems.networking.disconnect(reference, network).await
    }

    /// Disconnects the running containers from overlay networks, before the node leaves its swarm.
    pub async fn disconnect_overlay_networks(&self) {
        self.subsystems.networking.disconnect_overlay_networks().await;
    }

    /// Removes the link that a container knows as `alias`. A running process keeps its environment variables.
    pub async fn remove_link(&self, reference: &str, alias: &str) -> Result<(), ContainerError> {
        self.subsystems.networking.remove_link(reference, alias).await
    }

    /// One message for each unreadable container, with the file, the cause and the remedy.
    #[must_use]
    pub fn unreadable(&self) -> Vec<String> {
        self.base.containers.unreadable().messages()
    }

    /// The IDs of the unreadable containers that have not exited.
    #[must_use]
    pub fn live_unreadable(&self) -> Vec<String> {
        self.base.containers.unreadable().live()
    }

    /// Declares that the containers with these keys have an owner. For an unreadable container, the engine cannot learn
    /// that from the record.
    pub fn claim_unreadable(&self, keys: impl IntoIterator<Item = ContainerKey>) {
        self.base.containers.unreadable().claim(keys);
    }

    /// Kills and deletes an unreadable container. Its anonymous volumes stay, because only the record lists them.
    /// Returns false if the reference is not to an unreadable container.
    pub async fn remove_unreadable(&self, reference: &str) -> Result<bool, ContainerError> {
        self.lifecycle.remove_unreadable(reference).await
    }

    /// From now on, every start fails with [`ContainerError::ShuttingDown`], and no restart policy applies.
    pub fn begin_shutdown(&self) {
        self.base.gate.begin_shutdown();
    }

    /// Begins the shutdown, and stops the containers without an owner in parallel, each with its own signal and timeout.
    /// Returns when they have exited.
    pub async fn stop_standalone_containers(&self) {
        self.stopper.stop_standalone_containers().await;
    }

    /// Like [`Self::stop_standalone_containers`], but also for unreadable containers and those that their owner has not
    /// stopped.
    pub async fn stop_all_containers(&self) {
        self.stopper.stop_all_containers().await;
    }

    /// Returns the ID of one running container whose log does not reach its collector, and the reason.
    #[must_use]
    pub fn shipping_failure(&self) -> Option<(String, String)> {
        self.subsystems.shippers.first_failure()
    }

    /// Waits, with a timeout, until the plugins have received the logs and unmounted the volumes of the containers that
    /// have exited. A host shutdown calls this before it stops the plugins.
    pub async fn finish_plugin_calls(&self) {
        let shippers = self.subsystems.shippers.take_plugin_shippers();
        let calls = async { tokio::join!(join_all(shippers), self.base.volumes.finish_plugin_unmounts()) };
        if timeout(PLUGIN_SHUTDOWN_WAIT, calls).await.is_err() {
            tracing::warn!("timed out waiting for the log and volume plugins");
        }
    }
}
