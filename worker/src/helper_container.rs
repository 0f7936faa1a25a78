//! Runs a helper process: the HTTP proxy or the WireGuard tunnel. A helper is this program under another name. It runs
//! in a container of the keeper (the container supervisor), so it outlives the daemon.
//!
//! The container has the host's network, this program and the host's libraries, and nothing else: no capabilities and no
//! files of the host. It listens on a Unix socket, over which the daemon passes it descriptors and its configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use shoal_proxy::control::Channel;
use shoal_runtime::capability::{Capabilities, CapabilitySet};
use shoal_runtime::client::{Keeper, KeeperError};
use shoal_runtime::spec::{
    BindMount, ContainerId, ContainerSpec, Layers, LogSpec, Mount, MountKind, ProcessSpec, RootFs,
};
use shoal_spawn::spawn_blocking;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, sleep_until};

use crate::limits::{HELPER_LOG_BYTES, HELPER_POLL, HELPER_RETRY, HELPER_TIMEOUT};

/// The user and group ID of a helper. By convention, no account has it.
const USER: u32 = 65_533;

/// What the dynamic linker may need of the host.
const LIBRARY_PATHS: [&str; 5] = ["/lib", "/lib64", "/usr/lib", "/usr/lib64", "/etc/ld.so.cache"];

/// The containers of one helper.
#[derive(Debug, Clone)]
pub(crate) struct Helper {
    keeper: Keeper,
    /// The name of its directory in the exec root, and the beginning of its containers' names.
    name: &'static str,
    /// The program's path in the container. `shoald` runs as the proxy or the tunnel depending on this name.
    command: &'static str,
    directory: PathBuf,
    /// The path of this daemon's executable on the host.
    program: PathBuf,
    /// The earliest time for the next start, so that a helper that crashes is not restarted in a tight loop.
    next_start: Instant,
}

impl Helper {
    pub(crate) fn new(keeper: Keeper, exec_root: &Path, name: &'static str, command: &'static str) -> Self {
        let program = std::env::current_exe().unwrap_or_default();
        Self {
            keeper,
            name,
            command,
            directory: exec_root.join(name),
            program,
            next_start: Instant::now(),
        }
    }

    /// Returns the kind of the containers that run this program file with these settings. A kind is the prefix of their
    /// names, by which a restarted daemon recognizes a container that it can adopt.
    pub(crate) fn kind(&self, settings: &str) -> io::Result<String> {
        let file = self.program.metadata()?;
        Ok(format!("{}-{:x}-{:x}-{settings}-", self.name, file.ino(), file.mtime()))
    }

    /// Returns the containers that run. Deletes those that have exited.
    pub(crate) async fn running(&self) -> io::Result<BTreeSet<ContainerId>> {
        let keeper = self.keeper.clone();
        let mut containers = spawn_blocking(move || keeper.list()).await?.map_err(io::Error::other)?;
        containers.retain(|state| state.id.plugin().is_some_and(|name| name.starts_with(self.name)));
        let mut running = BTreeSet::new();
        for state in containers {
            if state.pid.is_some() {
                running.insert(state.id);
            } else {
                self.delete(&state.id).await?;
            }
        }
        Ok(running)
    }

    /// Kills the container if it runs.
    pub(crate) async fn delete(&self, id: &ContainerId) -> io::Result<()> {
        self.on_keeper(id, Keeper::delete).await?;
        shoal_fs::remove_tree(&self.directory.join(id.as_str()))
    }

    /// Connects to one of these containers that is of this kind.
    pub(crate) async fn adopt(&self, running: &BTreeSet<ContainerId>, kind: &str) -> Option<(ContainerId, Channel)> {
        for id in running.iter().filter(|id| id.as_str().contains(kind)) {
            if let Ok(connected) = self.connect(id).await {
                return Some(connected);
            }
        }
        None
    }

    /// Starts a container of this kind, and connects to it. Without `log`, its output goes to a small file in the exec
    /// root.
    pub(crate) async fn start(&mut self, kind: &str, log: Option<LogSpec>) -> io::Result<(ContainerId, Channel)> {
        sleep_until(self.next_start).await;
        self.next_start = Instant::now() + HELPER_RETRY;
        // The engine leaves the containers of plugins alone, so a helper's is named like one.
        let id = ContainerId::for_plugin(&format!("{kind}{:08x}", rand::random::<u32>())).map_err(io::Error::other)?;
        let log = log.unwrap_or_else(|| LogSpec {
            path: self.directory.join("output.log"),
            max_size: Some(HELPER_LOG_BYTES),
            max_files: 2,
            attributes: BTreeMap::new(),
        });
        let failure_message = format!("the {} did not start: see {}", self.name, log.path.display());
        let mut spec = self.prepare(&id)?;
        spec.log = Some(log);
        if let Err(error) = self.on_keeper(&id, move |keeper, _| keeper.run(&spec)).await {
            shoal_fs::remove_tree(&self.directory.join(id.as_str()))?;
            return Err(error);
        }
        let deadline = Instant::now() + HELPER_TIMEOUT;
        // Try to connect until the helper listens or exits. After the deadline it is killed, which ends the loop too.
        while self.running().await?.contains(&id) {
            match self.connect(&id).await {
                Ok(connected) => return Ok(connected),
                Err(_) if Instant::now() < deadline => sleep(HELPER_POLL).await,
                Err(_) => self.delete(&id).await?,
            }
        }
        Err(io::Error::other(failure_message))
    }

    async fn connect(&self, id: &ContainerId) -> io::Result<(ContainerId, Channel)> {
        // Connect through a descriptor of the directory, because the whole path may be too long for a socket address.
        let directory = fs::File::open(self.directory.join(id.as_str()).join("run"))?;
        let stream = UnixStream::connect(format!("/proc/self/fd/{}/control", directory.as_raw_fd())).await?;
        // The helper owns the directory, and could have put a link to another socket there. Check who is listening.
        if stream.peer_cred()?.uid() != USER {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok((id.clone(), Channel(stream)))
    }

    /// Creates the container's directories, and returns its spec.
    fn prepare(&self, id: &ContainerId) -> io::Result<ContainerSpec> {
        let [root, mountpoint, run] =
            ["root", "mountpoint", "run"].map(|name| self.directory.join(id.as_str()).join(name));
        for directory in [&root, &mountpoint, &run] {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        fs::set_permissions(&root, Permissions::from_mode(0o755))?;
        chown(&run, Some(USER), Some(USER))?;
        let mut process = ProcessSpec::new(vec![self.command.to_owned(), "/run/control".to_owned()]);
        process.user = format!("{USER}:{USER}");
        process.capabilities = Capabilities::same(CapabilitySet::EMPTY);
        process.no_new_privileges = true;
        let root_fs = RootFs {
            read_only: true,
            ..RootFs::new(Layers::Directory(root), mountpoint)
        };
        let mut spec = ContainerSpec::new(id.clone(), root_fs, process);
        let read_only = |source: &Path, target: &str| bind_mount(BindMount::new(source, true), target);
        let libraries = LIBRARY_PATHS.into_iter().filter(|path| Path::new(path).exists());
        spec.mounts = libraries.map(|path| read_only(path.as_ref(), path)).collect();
        spec.mounts.push(read_only(&self.program, self.command));
        spec.mounts
            .push(bind_mount(BindMount::new(run.as_path(), false), "/run"));
        Ok(spec)
    }

    /// Makes a call to the keeper about one container, on a thread that may block.
    pub(crate) async fn on_keeper<T: Send + 'static>(
        &self,
        id: &ContainerId,
        call: impl FnOnce(&Keeper, &ContainerId) -> Result<T, KeeperError> + Send + 'static,
    ) -> io::Result<T> {
        let keeper = self.keeper.clone();
        let id = id.clone();
        spawn_blocking(move || call(&keeper, &id))
            .await?
            .map_err(io::Error::other)
    }
}

fn bind_mount(bind: BindMount, target: &str) -> Mount {
    Mount {
        target: target.into(),
        kind: MountKind::Bind(bind),
    }
}
