//! Starts, adopts and stops the proxy's containers on the keeper, and owns their listening sockets.
//!
//! The *keeper* is the process that supervises all containers and outlives the daemon. It holds copies of the sockets
//! for the next daemon, and the daemon holds them for the next proxy, so the ports stay open when either is replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::net::{Shutdown, shutdown, sockopt};
use shoal_network::describe_holder;
use shoal_proto::model::{PortProtocol, ProxySettings};
use shoal_proxy::control::Channel;
use shoal_proxy::{PROGRAM, SHUTDOWN_TIME};
use shoal_runtime::client::Keeper;
use shoal_runtime::spec::{ContainerId, LogSpec};
use tokio::net::TcpSocket;

use super::AccessLogFiles;
use crate::helper_container::Helper;

/// The name of the proxy's directory in the exec root.
pub const PROXY_DIRECTORY: &str = "proxy";

/// The current proxy, its predecessors that are still finishing connections, and the listening sockets by port.
#[derive(Debug)]
pub(crate) struct Processes {
    helper: Helper,
    pub(super) log: AccessLogFiles,
    listeners: BTreeMap<u16, OwnedFd>,
    current: Option<Current>,
    /// The containers that must not be used again.
    retired: BTreeMap<ContainerId, Retirement>,
    /// Whether there may be containers besides the current one, including those of an earlier daemon.
    may_have_others: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Retirement {
    /// The proxy has yet to be told to stop.
    Pending,
    /// The proxy is finishing its connections.
    Stopping,
}

#[derive(Debug)]
struct Current {
    id: ContainerId,
    /// The HTTP port and the HTTPS port.
    ports: [u16; 2],
    log: LogSpec,
}

impl Processes {
    pub(crate) fn new(keeper: Keeper, exec_root: &Path, log: AccessLogFiles) -> Self {
        Self {
            log,
            helper: Helper::new(keeper, exec_root, PROXY_DIRECTORY, PROGRAM),
            // If the directory exists, an earlier daemon may have left a proxy running.
            may_have_others: exec_root.join(PROXY_DIRECTORY).exists(),
            listeners: BTreeMap::new(),
            current: None,
            retired: BTreeMap::new(),
        }
    }

    /// Returns whether the current proxy was started with these ports and log limits.
    pub(super) fn is_current(&self, settings: &ProxySettings) -> bool {
        let log = self.log.spec(settings.log_driver.as_ref());
        self.current
            .as_ref()
            .is_some_and(|current| current.ports == settings.ports() && current.log == log)
    }

    /// Returns whether there may be containers besides the current one.
    pub(super) fn has_others(&self) -> bool {
        self.may_have_others
    }

    /// Retires the current proxy. It keeps running until [`Self::stop_others`].
    pub(super) fn forget_current(&mut self) {
        if let Some(Current { id, .. }) = self.current.take() {
            self.retired.insert(id, Retirement::Pending);
            self.may_have_others = true;
        }
    }

    /// Connects to a proxy that runs this executable with these settings, and makes it the current one. Starts one if
    /// there is none.
    pub(super) async fn open(&mut self, settings: &ProxySettings) -> io::Result<Channel> {
        let ports = settings.ports();
        let log = self.log.spec(settings.log_driver.as_ref());
        // This call may replace the current proxy, or fail after starting one. Both leave a container to stop.
        self.may_have_others = true;
        let mut running = self.recover_from_keeper().await?;
        self.listen_on_missing(ports).await?;
        // The settings are part of the container's name, so only a proxy with the same settings is adopted.
        let [http_port, https_port] = ports;
        let log_bytes = log.max_size.unwrap_or_default();
        let settings_key = format!("{http_port}-{https_port}-{log_bytes:x}-{}", log.max_files);
        let name_prefix = self.helper.kind(&settings_key)?;
        running.retain(|id| !self.retired.contains_key(id));
        let (id, channel) = match self.helper.adopt(&running, &name_prefix).await {
            Some(found) => found,
            None => self.start(&name_prefix, &log).await?,
        };
        self.hand_over_listeners(&id, &channel, ports).await?;
        self.current = Some(Current { id, ports, log });
        Ok(channel)
    }

    /// Listens on the ports that have no socket yet. Call it after [`Self::recover_from_keeper`], because a port that
    /// the keeper holds cannot be bound again.
    async fn listen_on_missing(&mut self, ports: [u16; 2]) -> io::Result<()> {
        let missing = ports.into_iter().filter(|port| !self.listeners.contains_key(port));
        let bound = listen_on_all(missing.collect());
        // If the keeper has crashed, it has lost the sockets, but old proxies may still hold the ports. Stop those
        // proxies, so that the next attempt can bind.
        if bound.is_err() && self.listeners.is_empty() {
            self.stop_others().await?;
        }
        self.listeners.extend(bound?);
        Ok(())
    }

    /// Starts a new proxy, and connects to it.
    async fn start(&mut self, name_prefix: &str, log: &LogSpec) -> io::Result<(ContainerId, Channel)> {
        let access_log = match self.log.create() {
            Ok(()) => Some(log.clone()),
            Err(error) => {
                tracing::error!(%error, "failed to create the access log; the proxy starts without it");
                None
            }
        };
        self.helper.start(name_prefix, access_log).await
    }

    /// Gives the keeper a copy of each socket for the next daemon, and then passes the sockets to the proxy.
    async fn hand_over_listeners(&self, id: &ContainerId, channel: &Channel, ports: [u16; 2]) -> io::Result<()> {
        for port in ports {
            let listener = self.listeners[&port].try_clone()?;
            self.helper
                .on_keeper(id, move |keeper, id| {
                    keeper.hold(id, &port.to_string(), listener.as_fd())
                })
                .await?;
        }
        channel
            .send_descriptors(&ports.map(|port| self.listeners[&port].as_fd()))
            .await?;
        Ok(())
    }

    /// Lets every proxy but the current one finish its connections, and closes the ports that only they had.
    pub(super) async fn stop_others(&mut self) -> io::Result<()> {
        if !self.may_have_others {
            return Ok(());
        }
        let mut others = self.recover_from_keeper().await?;
        others.retain(|id| self.current.as_ref().is_none_or(|current| current.id != *id));
        self.retired.retain(|id, _| others.contains(id));
        for id in &others {
            if self.retired.get(id) != Some(&Retirement::Stopping) {
                self.helper
                    .on_keeper(id, |keeper, id| keeper.stop(id, None, Some(SHUTDOWN_TIME)))
                    .await?;
                self.retired.insert(id.clone(), Retirement::Stopping);
            }
        }
        let ports_in_use: &[u16] = match &self.current {
            Some(current) => &current.ports,
            None => &[],
        };
        // Shut the unused sockets down. Closing them would not free the ports, because the keeper has copies.
        for (_, listener) in self.listeners.extract_if(.., |port, _| !ports_in_use.contains(port)) {
            shutdown(listener, Shutdown::Both)?;
        }
        self.may_have_others = !others.is_empty();
        Ok(())
    }

    /// Adds the sockets that the keeper holds for running proxies to `self.listeners`, and returns those proxies.
    async fn recover_from_keeper(&mut self) -> io::Result<BTreeSet<ContainerId>> {
        let running = self.helper.running().await?;
        for id in &running {
            // An error is ignored, because the proxy may have just exited. The keeper names each socket by its port.
            for (name, listener) in self.helper.on_keeper(id, Keeper::held).await.unwrap_or_default() {
                let is_listening = sockopt::socket_acceptconn(&listener).unwrap_or(false);
                if is_listening && let Ok(port) = name.parse() {
                    self.listeners.entry(port).or_insert(listener);
                }
            }
        }
        Ok(running)
    }
}

/// Binds every port before it listens on any, so that a node that cannot serve accepts no connection.
fn listen_on_all(ports: Vec<u16>) -> io::Result<Vec<(u16, OwnedFd)>> {
    let mut sockets = Vec::new();
    for port in ports {
        sockets.push((port, bind(port).map_err(|error| explain_port_conflict(port, error))?));
    }
    let mut listeners = Vec::new();
    for (port, socket) in sockets {
        let listener = socket
            .listen(u16::MAX.into())
            .map_err(|error| explain_port_conflict(port, error))?;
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

/// Replaces an "address in use" error with one that names what holds the port.
fn explain_port_conflict(port: u16, error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::AddrInUse {
        return error;
    }
    io::Error::other(format!(
        "port {port} is taken by {}: stop that, or leave this node out with `shoal swarm update --proxy-nodes CONSTRAINT`",
        describe_holder(PortProtocol::Tcp, port)
    ))
}
