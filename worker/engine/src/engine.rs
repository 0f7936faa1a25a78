//! The [`Engine`] handle: its shared state, adoption of existing containers at startup, lookups and notifications.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, DirBuilder, OpenOptions};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use std::{fmt, io, thread};

use shoal_image::ImageStore;
use shoal_network::HostNetworks;
use shoal_plugin::Plugins;
use shoal_proto::model::ContainerKey;
use shoal_runtime::client::Keeper;
use shoal_runtime::spec::ContainerId;
use shoal_runtime::state::ContainerState;
use shoal_volume::Volumes;
use tokio::sync::{Semaphore, mpsc, watch};

use crate::events::{LocalEvent, LocalEventFeed, LocalEventKind, LocalEvents, now};
use crate::exec::Execs;
use crate::files::OpenFiles;
use crate::health::{HealthStore, was_healthy};
use crate::index::Index;
use crate::limits::{CONCURRENT_STARTS, EXIT_QUEUE};
use crate::logs::Shippers;
use crate::memory_files::unmount_files;
use crate::moves::{Moves, move_of};
use crate::plan::ETC_FILES;
use crate::record::{RECORD_FILE, Roots};
use crate::runtime_events::{follow_keeper, state_of};
use crate::sampler::Sampler;
use crate::stored::{SPEC_FILE, StoredSpec};
use crate::threads::{self, Threads, Work};
use crate::unreadable::UnreadableContainers;
use crate::{
    ContainerDefaults, ContainerError, ContainerRecord, ContainerSpec, ContainerView, ExitInfo, Owner, RunState,
    Supervisor,
};

/// The containers of this host. Clones are handles to the same engine.
///
/// Methods that take a `reference` accept a container's ID, its name or a unique prefix of its ID.
#[derive(Debug, Clone)]
pub struct Engine {
    pub(crate) inner: Arc<Inner>,
}

/// The engine's dependencies and settings.
#[derive(Debug)]
pub struct EngineParts {
    pub data_root: PathBuf,
    pub exec_root: PathBuf,
    pub keeper: Keeper,
    pub images: ImageStore,
    pub volumes: Volumes,
    pub plugins: Plugins,
    pub networks: HostNetworks,
    pub events: LocalEvents,
    pub defaults: ContainerDefaults,
}

/// A change that is reported to a container's owner. Unlike events, notifications are never dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notification {
    /// Delivered before a stop request for the container returns.
    Exited(ExitInfo),
    Healthy,
    /// Carries the first line of the failed check's output.
    Unhealthy(String),
}

#[derive(Clone)]
struct Listener(Arc<dyn Fn(ContainerKey, Notification) + Send + Sync>);

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) roots: Roots,
    /// The lowest layer of every container. It holds the mount points, so that they need not be created in each,
    /// and the files that Docker adds to every container.
    pub(crate) mountpoints: PathBuf,
    pub(crate) keeper: Keeper,
    pub(crate) images: ImageStore,
    pub(crate) volumes: Volumes,
    pub(crate) plugins: Plugins,
    pub(crate) networks: HostNetworks,
    pub(crate) defaults: ContainerDefaults,
    pub(crate) index: Index,
    pub(crate) unreadable: UnreadableContainers,
    pub(crate) moves: Moves,
    pub(crate) execs: Execs,
    pub(crate) open_files: OpenFiles,
    pub(crate) health: HealthStore,
    pub(crate) shippers: Shippers,
    pub(crate) sampler: Sampler,
    pub(crate) start_permits: Semaphore,
    threads: Threads,
    /// The daemon's listening sockets, by the names under which the keeper holds them.
    pub(crate) api_sockets: OnceLock<HashMap<String, OwnedFd>>,
    /// The host is shutting down.
    pub(crate) shutting_down: AtomicBool,
    /// Sends the IDs of exited containers to the [`Supervisor`].
    pub(crate) exits: mpsc::Sender<String>,
    /// Becomes true when the supervisor has restored the network endpoints of adopted containers.
    pub(crate) restored: watch::Sender<bool>,
    pub(crate) events: LocalEvents,
    listener: Mutex<Option<Listener>>,
}

impl Engine {
    /// Adopts the existing containers, removes leftovers and starts to follow the keeper's events. Blocks, and must be
    /// called inside a Tokio runtime. Lifecycle requests wait until the returned supervisor runs.
    pub fn open(parts: EngineParts) -> Result<(Self, Supervisor), ContainerError> {
        let EngineParts { data_root, exec_root, keeper, images, volumes, plugins, networks, events, defaults } = parts;
        let mountpoints = data_root.join("worker/mountpoints");
        create_mountpoints(&mountpoints).map_err(|error| ContainerError::file("create", &mountpoints, error))?;
        let roots = Roots { data: data_root, exec: exec_root };
        for parent in roots.parents() {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(&parent);
            created.map_err(|error| ContainerError::file("create", &parent, error))?;
        }
        let keeper_events = keeper.subscribe();
        let (exits, exited) = mpsc::channel(EXIT_QUEUE);
        let inner = Arc::new(Inner {
            roots,
            mountpoints,
            keeper,
            images,
            volumes,
            plugins,
            networks,
            defaults,
            index: Index::default(),
            unreadable: UnreadableContainers::default(),
            moves: Moves::default(),
            execs: Execs::default(),
            open_files: OpenFiles::default(),
            health: HealthStore::default(),
            shippers: Shippers::default(),
            sampler: Sampler::default(),
            start_permits: Semaphore::new(CONCURRENT_STARTS),
            threads: Threads::new(),
            api_sockets: OnceLock::new(),
            shutting_down: AtomicBool::new(false),
            exits,
            restored: watch::Sender::new(false),
            events,
            listener: Mutex::new(None),
        });
        inner.load()?;
        inner.publish_volume_changes();
        inner.adopt_dns_sockets();
        let weak = Arc::downgrade(&inner);
        thread::Builder::new()
            .name("containers".to_owned())
            .spawn(move || follow_keeper(&weak, &keeper_events))
            .map_err(|error| ContainerError::file("start the event thread for", &inner.roots.data, error))?;
        let engine = Self { inner };
        for view in engine.list() {
            let id = &view.record.id;
            if view.state.is_running() {
                engine.spawn_monitor(id, was_healthy(&engine.inner.roots.dir(id)));
            }
            engine.spawn_shipper(id);
        }
        Ok((engine.clone(), Supervisor::new(engine, exited)))
    }

    /// The keeper, which also runs the managed plugins. The engine ignores their containers.
    #[must_use]
    pub fn keeper(&self) -> &Keeper {
        &self.inner.keeper
    }

    /// All readable containers, newest first.
    #[must_use]
    pub fn list(&self) -> Vec<ContainerView> {
        let mut all = self.inner.index.all();
        all.sort_by_key(|view| std::cmp::Reverse(view.record.created_at));
        all
    }

    /// Finds a container. Fails if none or several match, or if its files are unreadable.
    pub fn inspect(&self, reference: &str) -> Result<ContainerView, ContainerError> {
        self.inner.index.find(reference).map_err(|error| self.inner.unreadable.explain(error))
    }

    /// A container's stored spec. A container with an owner has none.
    #[must_use]
    pub fn spec(&self, id: &str) -> Option<ContainerSpec> {
        self.inner.index.stored(id).map(|stored| stored.spec.clone())
    }

    /// Whether a container without an owner was started, and has not been stopped on request since.
    pub(crate) fn should_run(&self, id: &str) -> bool {
        self.inner.index.stored(id).is_some_and(|stored| stored.should_run)
    }

    /// Whether a container should run, or is still running after its stop signal.
    #[must_use]
    pub fn may_run(&self, id: &str) -> bool {
        self.should_run(id) || self.has_process(id)
    }

    /// The ID, key and state of each container that has an owner, including unreadable ones that were claimed.
    #[must_use]
    pub fn owned(&self) -> Vec<(String, ContainerKey, RunState)> {
        let readable = self.inner.index.all().into_iter().filter(|view| view.record.owner == Owner::Client);
        let readable = readable.map(|view| (view.record.id.clone(), view.record.key, view.state));
        readable.chain(self.inner.unreadable.claimed()).collect()
    }

    /// Sets the receiver of notifications about containers that have an owner. It is called on threads that may block.
    pub fn set_listener(&self, listener: impl Fn(ContainerKey, Notification) + Send + Sync + 'static) {
        *self.inner.listener.lock().unwrap_or_else(PoisonError::into_inner) = Some(Listener(Arc::new(listener)));
    }

    /// Returns recent and future events.
    #[must_use]
    pub fn events(&self) -> LocalEventFeed {
        self.inner.events.subscribe()
    }

    /// Makes the keeper kill all leased containers at `until` on `CLOCK_BOOTTIME`, unless this is called again first.
    pub async fn hold_lease(&self, until: Duration) -> Result<(), ContainerError> {
        let inner = Arc::clone(&self.inner);
        // A renewal must not queue behind other work.
        threads::unbounded(move || Ok(inner.keeper.hold_lease(until)?)).await
    }

    /// Runs `work` on one of a bounded number of threads that may block.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> Result<T, ContainerError> + Send + 'static,
    ) -> Result<T, ContainerError> {
        self.blocking_as(Work::General, work).await
    }

    pub(crate) async fn blocking_as<T: Send + 'static>(
        &self,
        kind: Work,
        work: impl FnOnce(&Inner) -> Result<T, ContainerError> + Send + 'static,
    ) -> Result<T, ContainerError> {
        let inner = Arc::clone(&self.inner);
        self.inner.threads.run(kind, move || work(&inner)).await
    }
}

impl Inner {
    /// Builds the index from the container directories and the keeper's list.
    fn load(&self) -> Result<(), ContainerError> {
        let mut live: HashMap<String, ContainerState> =
            self.keeper.list()?.into_iter().map(|state| (state.id.as_str().to_owned(), state)).collect();
        live.retain(|_, state| state.id.plugin().is_none());
        self.remove_build_steps(&mut live)?;
        let mut ids = names_in(&self.roots.parents())?;
        let moves: Vec<_> = ids.iter().filter_map(|name| move_of(name)).collect();
        ids.retain(|name| move_of(name).is_none());
        ids.extend(live.keys().cloned());
        for id in ids {
            let (dir, live) = (self.roots.dir(&id), live.remove(&id));
            let (file, reason) = match dir.load() {
                Ok(Some((record, exit))) if record.id == id => match StoredSpec::load(&dir.file(SPEC_FILE)) {
                    Ok(stored) => {
                        self.adopt(record, stored, exit.as_ref(), live)?;
                        continue;
                    }
                    Err(error) => (SPEC_FILE, error.to_string()),
                },
                Ok(None) if live.is_none() && dir.is_leftover() => {
                    if let Err(error) = self.delete_files(&id) {
                        tracing::warn!(error = shoal_fs::chain(&error), "failed to finish removing a container");
                    }
                    continue;
                }
                Ok(None) => (RECORD_FILE, "the file is missing".to_owned()),
                Ok(Some((record, _))) => (RECORD_FILE, format!("it describes container {}", record.id)),
                Err(error) => (RECORD_FILE, error.to_string()),
            };
            let state = state_of(live, None);
            if state.is_finished() {
                self.release_mounts(&id);
            } else {
                // It may use any volume.
                self.volumes.hold_all_mounted(&id)?;
            }
            self.add_unreadable(&id, &dir.file(file), reason, state);
        }
        self.load_moves(moves)?;
        self.adopt_volumes()
    }

    fn adopt(
        &self,
        mut record: ContainerRecord,
        mut stored: Option<StoredSpec>,
        saved_exit: Option<&ExitInfo>,
        live: Option<ContainerState>,
    ) -> Result<(), ContainerError> {
        let (id, paused) = (record.id.clone(), live.as_ref().is_some_and(|live| live.paused));
        let dir = self.roots.dir(&id);
        let state = match (state_of(live, saved_exit), record.owner) {
            (RunState::Lost, Owner::User { prepared: false }) => RunState::Created { pid: 0 },
            (RunState::Lost, Owner::User { prepared: true }) => {
                RunState::Exited(ExitInfo::unobserved("the host restarted while the container was running"))
            }
            (state, _) => state,
        };
        if let (RunState::Exited(exit), None) = (&state, saved_exit) {
            self.save_exit(&id, exit);
        }
        if state.is_finished() {
            unmount_files(&dir.memory_files())?;
        }
        if let Some(stored) = &mut stored {
            // A rename writes the record first, so the spec has the old name if a crash interrupted it.
            stored.spec.name.clone_from(&record.name);
            // An update writes the spec first.
            record.resources.clone_from(&stored.spec.resources);
        }
        self.index.insert(record, state, stored);
        self.index.with_entry(&id, |entry| entry.paused = paused);
        self.end_temporary_pause(&id)
    }

    /// Calls the listener, which may block.
    pub(crate) fn notify(&self, key: ContainerKey, notification: Notification) {
        let listener = self.listener.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(Listener(listener)) = listener {
            listener(key, notification);
        }
    }

    pub(crate) fn publish(&self, id: &str, action: &str, attributes: BTreeMap<String, String>) {
        if let Some(view) = self.index.get(id) {
            self.publish_for(&view.record, action, attributes);
        }
    }

    pub(crate) fn publish_for(&self, record: &ContainerRecord, action: &str, mut attributes: BTreeMap<String, String>) {
        attributes.extend(record.config.labels.clone());
        attributes.insert("image".to_owned(), record.image.clone());
        attributes.insert("name".to_owned(), record.name.clone());
        self.events.publish(LocalEvent {
            time: now(),
            kind: LocalEventKind::Container,
            action: action.to_owned(),
            id: record.id.clone(),
            attributes,
        });
    }
}

/// The host's current name, which can change while the daemon runs.
pub(crate) fn host_name() -> String {
    nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
}

impl fmt::Debug for Listener {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Listener")
    }
}

fn names_in(directories: &[PathBuf]) -> Result<BTreeSet<String>, ContainerError> {
    let mut names = BTreeSet::new();
    for directory in directories {
        let entries = fs::read_dir(directory).map_err(|error| ContainerError::file("list", directory, error))?;
        names.extend(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()));
    }
    Ok(names)
}

fn create_mountpoints(layer: &Path) -> io::Result<()> {
    for name in ["dev", "proc", "sys", "etc"] {
        DirBuilder::new().recursive(true).mode(0o755).create(layer.join(name))?;
    }
    // Many programs look for `/.dockerenv` to learn that they run in a container.
    for file in ETC_FILES.map(|name| format!("etc/{name}")).into_iter().chain([".dockerenv".to_owned()]) {
        OpenOptions::new().create(true).append(true).open(layer.join(file))?;
    }
    match symlink("/proc/mounts", layer.join("etc/mtab")) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Converts a container ID to the runtime's type.
pub(crate) fn runtime_id(id: &str) -> Result<ContainerId, ContainerError> {
    ContainerId::new(id).map_err(|error| ContainerError::NotFound(error.value))
}
