//! The proxy's container on the keeper, and its listening sockets.
//!
//! The container has the host's network, this program and the host's libraries, and nothing else: no capabilities and no
//! files of the host. The keeper holds the sockets for the next daemon, and the daemon holds them for the next proxy.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use rustix::net::{Shutdown, shutdown, sockopt};
use shoal_collections::{SortedMap, SortedSet};
use shoal_network::describe_holder;
use shoal_proto::model::PortProtocol;
use shoal_proxy::control::Channel;
use shoal_proxy::{PROGRAM, SHUTDOWN_TIME};
use shoal_runtime::capability::{Capabilities, CapabilitySet};
use shoal_runtime::client::{Keeper, KeeperError};
use shoal_runtime::spec::{
    BindMount, ContainerId, ContainerSpec, Layers, LogSpec, Mount, MountKind, ProcessSpec, RootFs,
};
use shoal_runtime::state::ContainerState;
use shoal_spawn::spawn_blocking;
use tokio::net::{TcpSocket, UnixStream};
use tokio::time::{Instant, sleep, sleep_until};

use crate::limits::{PROXY_LOG_BYTES, PROXY_POLL, PROXY_RETRY, PROXY_TIMEOUT};

/// Below the exec root.
pub const PROXY_DIRECTORY: &str = "proxy";

/// The engine leaves the containers of plugins alone, so the proxy's is named like one.
const PREFIX: &str = "proxy-";

/// No account has this ID by convention.
const USER: u32 = 65_533;

#[derive(Debug)]
pub(crate) struct Processes {
    keeper: Keeper,
    directory: PathBuf,
    program: PathBuf,
    listeners: SortedMap<u16, OwnedFd>,
    current: Option<(ContainerId, [u16; 2])>,
    /// The containers that must not be used again, and those of them that were told to stop.
    retired: SortedMap<ContainerId, bool>,
    has_others: bool,
    next_start: Instant,
}

impl Processes {
    pub(crate) fn new(keeper: Keeper, exec_root: &Path) -> Self {
        let directory = exec_root.join(PROXY_DIRECTORY);
        Self {
            keeper,
            has_others: directory.exists(),
            directory,
            program: std::env::current_exe().unwrap_or_default(),
            listeners: SortedMap::new(),
            current: None,
            retired: SortedMap::new(),
            next_start: Instant::now(),
        }
    }

    pub(super) fn ports(&self) -> Option<[u16; 2]> {
        self.current.as_ref().map(|(_, ports)| *ports)
    }

    /// Returns whether there may be containers besides the current one.
    pub(super) fn has_others(&self) -> bool {
        self.has_others
    }

    pub(super) fn forget_current(&mut self) {
        if let Some((id, _)) = self.current.take() {
            self.retired.insert(id, false);
            self.has_others = true;
        }
    }

    /// Connects to a proxy of this program for these ports, and starts one if there is none.
    pub(super) async fn open(&mut self, ports: [u16; 2]) -> io::Result<Channel> {
        self.has_others = true;
        let running = self.running().await?;
        let missing = ports.into_iter().filter(|port| !self.listeners.contains_key(port));
        let bound = listen_on_all(missing.collect());
        // A keeper that has crashed has lost the sockets, and only their proxies' exit frees the ports.
        if bound.is_err() && self.listeners.is_empty() {
            self.stop_others().await?;
        }
        self.listeners.extend(bound?);
        let file = self.program.metadata()?;
        let kind = format!("{PREFIX}{:x}-{:x}-{}-{}-", file.ino(), file.mtime(), ports[0], ports[1]);
        let mut found = None;
        for state in
            running.iter().filter(|state| state.id.as_str().contains(&kind) && !self.retired.contains_key(&state.id))
        {
            found = found.or(self.connect(state).await.ok());
        }
        let (id, channel) = match found {
            Some(found) => found,
            None => self.start(&kind).await?,
        };
        for port in ports {
            let listener = self.listeners[&port].try_clone()?;
            self.on_keeper(&id, move |keeper, id| keeper.hold(id, &port.to_string(), listener.as_fd())).await?;
        }
        channel.send_listeners(ports.map(|port| self.listeners[&port].as_fd())).await?;
        self.current = Some((id, ports));
        Ok(channel)
    }

    /// Lets every proxy but the current one finish its connections, and closes the ports that only they had.
    pub(super) async fn stop_others(&mut self) -> io::Result<()> {
        if !self.has_others {
            return Ok(());
        }
        let mut others: SortedSet<ContainerId> = self.running().await?.into_iter().map(|state| state.id).collect();
        others.retain(|id| self.current.as_ref().is_none_or(|(current, _)| current != id));
        self.retired.retain(|id, _| others.contains(id));
        for id in &others {
            if self.retired.get(id) != Some(&true) {
                self.on_keeper(id, |keeper, id| keeper.stop(id, None, Some(SHUTDOWN_TIME))).await?;
                self.retired.insert(id.clone(), true);
            }
        }
        let ports = self.ports().unwrap_or_default();
        // Closing would not do, because the keeper has a copy.
        for (_, listener) in self.listeners.extract(|port, _| !ports.contains(port)) {
            shutdown(listener, Shutdown::Both)?;
        }
        self.has_others = !others.is_empty();
        Ok(())
    }

    /// Returns the proxies that run, and takes over their sockets. Deletes those that have exited.
    async fn running(&mut self) -> io::Result<Vec<ContainerState>> {
        let keeper = self.keeper.clone();
        let mut all = spawn_blocking(move || keeper.list()).await?.map_err(io::Error::other)?;
        all.retain(|state| state.id.plugin().is_some_and(|name| name.starts_with(PREFIX)));
        for state in &all {
            if state.pid.is_none() {
                self.delete(&state.id).await?;
                continue;
            }
            // It may have just exited.
            for (name, listener) in self.on_keeper(&state.id, Keeper::held).await.unwrap_or_default() {
                if let (Ok(port), Ok(true)) = (name.parse(), sockopt::socket_acceptconn(&listener)) {
                    self.listeners.entry(port).or_insert(listener);
                }
            }
        }
        all.retain(|state| state.pid.is_some());
        Ok(all)
    }

    async fn delete(&self, id: &ContainerId) -> io::Result<()> {
        self.on_keeper(id, Keeper::delete).await?;
        shoal_fs::remove_tree(&self.directory.join(id.as_str()))
    }

    async fn start(&mut self, kind: &str) -> io::Result<(ContainerId, Channel)> {
        sleep_until(self.next_start).await;
        self.next_start = Instant::now() + PROXY_RETRY;
        let id = ContainerId::for_plugin(&format!("{kind}{:08x}", rand::random::<u32>())).map_err(io::Error::other)?;
        let spec = self.prepare(&id)?;
        if let Err(error) = self.on_keeper(&id, move |keeper, _| keeper.run(&spec)).await {
            shoal_fs::remove_tree(&self.directory.join(id.as_str()))?;
            return Err(error);
        }
        let deadline = Instant::now() + PROXY_TIMEOUT;
        while let Some(state) = self.running().await?.into_iter().find(|state| state.id == id) {
            match self.connect(&state).await {
                Ok(connected) => return Ok(connected),
                Err(_) if Instant::now() < deadline => sleep(PROXY_POLL).await,
                Err(_) => self.delete(&id).await?,
            }
        }
        Err(io::Error::other(format!("the proxy did not start: see {}", self.directory.join("output.log").display())))
    }

    async fn connect(&self, state: &ContainerState) -> io::Result<(ContainerId, Channel)> {
        // The whole path may be too long for a socket's address.
        let directory = fs::File::open(self.directory.join(state.id.as_str()).join("run"))?;
        let stream = UnixStream::connect(format!("/proc/self/fd/{}/control", directory.as_raw_fd())).await?;
        // The proxy owns the directory, and could have put a link there.
        if stream.peer_cred()?.uid() != USER {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok((state.id.clone(), Channel(stream)))
    }

    fn prepare(&self, id: &ContainerId) -> io::Result<ContainerSpec> {
        let [root, mountpoint, run] =
            ["root", "mountpoint", "run"].map(|name| self.directory.join(id.as_str()).join(name));
        for directory in [&root, &mountpoint, &run] {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        fs::set_permissions(&root, Permissions::from_mode(0o755))?;
        chown(&run, Some(USER), Some(USER))?;
        let mut process = ProcessSpec::new(vec![PROGRAM.to_owned(), "/run/control".to_owned()]);
        process.user = format!("{USER}:{USER}");
        process.capabilities = Capabilities::same(CapabilitySet::EMPTY);
        process.no_new_privileges = true;
        let mut spec = ContainerSpec::new(
            id.clone(),
            RootFs { read_only: true, ..RootFs::new(Layers::Directory(root), mountpoint) },
            process,
        );
        let bind = |source: &Path, target: &str, read_only| Mount {
            target: target.into(),
            kind: MountKind::Bind(BindMount::new(source, read_only)),
        };
        let libraries = ["/lib", "/lib64", "/usr/lib", "/usr/lib64", "/etc/ld.so.cache"]
            .into_iter()
            .filter(|path| Path::new(path).exists());
        spec.mounts = libraries
            .map(|path| bind(path.as_ref(), path, true))
            .chain([bind(&self.program, PROGRAM, true), bind(&run, "/run", false)])
            .collect();
        spec.log = Some(LogSpec {
            path: self.directory.join("output.log"),
            max_size: Some(PROXY_LOG_BYTES),
            max_files: 2,
            attributes: SortedMap::new(),
        });
        Ok(spec)
    }

    async fn on_keeper<T: Send + 'static>(
        &self,
        id: &ContainerId,
        call: impl FnOnce(&Keeper, &ContainerId) -> Result<T, KeeperError> + Send + 'static,
    ) -> io::Result<T> {
        let keeper = self.keeper.clone();
        let id = id.clone();
        spawn_blocking(move || call(&keeper, &id)).await?.map_err(io::Error::other)
    }
}

/// Binds every port before it listens on any, so that a node that cannot serve accepts no connection.
fn listen_on_all(ports: Vec<u16>) -> io::Result<Vec<(u16, OwnedFd)>> {
    let mut sockets = Vec::new();
    for port in ports {
        sockets.push((port, bind(port).map_err(|error| name_holder(port, error))?));
    }
    let mut listeners = Vec::new();
    for (port, socket) in sockets {
        let listener = socket.listen(u16::MAX.into()).map_err(|error| name_holder(port, error))?;
        listeners.push((port, listener.into_std()?.into()));
    }
    Ok(listeners)
}

/// Binds on IPv4, and on IPv6 if the kernel has it.
fn bind(port: u16) -> io::Result<TcpSocket> {
    let (socket, address) = match TcpSocket::new_v6() {
        Ok(socket) => {
            sockopt::set_ipv6_v6only(&socket, false)?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
        }
        Err(_) => (TcpSocket::new_v4()?, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

fn name_holder(port: u16, error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::AddrInUse {
        return error;
    }
    io::Error::other(format!(
        "port {port} is taken by {}: stop that, or leave this node out with `shoal swarm update --proxy-nodes`",
        describe_holder(PortProtocol::Tcp, port)
    ))
}
