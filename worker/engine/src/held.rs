//! Keeps DNS and API sockets open across a restart of the daemon, by handing them to the keeper (the container
//! supervisor, which outlives the daemon). A failure is logged and never fails a request.
//!
//! A container's DNS queries wait in its resolver's sockets while no daemon runs. A container that bind-mounts the API
//! socket is tied to that one socket file, so the next daemon must accept on the same socket instead of binding a new
//! one. The keeper closes a container's descriptors when it exits.

use std::collections::HashMap;
use std::fs;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use shoal_network::HostNetworks;
use shoal_runtime::client::{Keeper, KeeperOptions};

use crate::base::Base;
use crate::containers::Containers;
use crate::etc_files::unsearched_domains;
use crate::keeper::runtime_id;
use crate::threads::Threads;
use crate::{ContainerDefaults, ContainerError, ContainerRecord};

/// The keeper's socket and records, below the exec root.
pub const KEEPER_DIRECTORY: &str = "keeper";

/// The names under which the keeper holds a container's DNS sockets. They must not change, because the next release
/// looks for them after an upgrade.
const DNS_UDP: &str = "dns-udp";
const DNS_TCP: &str = "dns-tcp";

/// Returns the listening socket that is bound at `path`, if the keeper holds it for a container. Blocks, and never
/// starts a keeper.
#[must_use]
pub fn held_api_socket(exec_root: &Path, path: &Path) -> Option<OwnedFd> {
    let wanted = api_socket_name(path)?;
    let keeper = Keeper::connect(KeeperOptions::in_directory("", exec_root.join(KEEPER_DIRECTORY)).socket).ok()?;
    let live = keeper
        .list()
        .ok()?
        .into_iter()
        .filter(|container| container.pid.is_some());
    let mut held = live.flat_map(|container| keeper.held(&container.id).unwrap_or_default());
    held.find(|(name, _)| *name == wanted).map(|(_, socket)| socket)
}

/// The name under which the keeper holds the socket at `path`. It is made of the device and the inode, so it is the
/// same for every symbolic link to the socket. The inode cannot be reused while the socket is open.
fn api_socket_name(path: &Path) -> Option<String> {
    fs::metadata(path)
        .ok()
        .map(|file| format!("api-{}-{}", file.dev(), file.ino()))
}

#[derive(Debug)]
pub(crate) struct HeldSockets {
    /// The daemon's listening sockets, by the names under which the keeper holds them.
    api_sockets: OnceLock<HashMap<String, OwnedFd>>,
    containers: Arc<Containers>,
    keeper: Keeper,
    networks: HostNetworks,
    defaults: Arc<ContainerDefaults>,
    threads: Threads,
}

impl HeldSockets {
    pub(crate) fn new(base: &Base) -> Self {
        Self {
            api_sockets: OnceLock::new(),
            containers: base.containers.clone(),
            keeper: base.keeper.clone(),
            networks: base.networks.clone(),
            defaults: base.defaults.clone(),
            threads: base.threads.clone(),
        }
    }

    /// Registers the daemon's listening sockets, and hands over those that containers mount. Later calls do nothing.
    pub(crate) async fn set_api_sockets(self: &Arc<Self>, sockets: Vec<(PathBuf, OwnedFd)>) {
        let named = sockets
            .into_iter()
            .filter_map(|(path, socket)| Some((api_socket_name(&path)?, socket)));
        if self.api_sockets.set(named.collect()).is_err() {
            return;
        }
        // Hand the sockets over in the background. That examines the containers' bind sources, and one on an
        // unreachable file server must not delay the daemon's start.
        let this = self.clone();
        shoal_spawn::spawn(async move {
            let hold = |this: &Arc<Self>| {
                this.for_each_live(Self::hold_api_sockets);
                Ok(())
            };
            this.threads.run(&this, hold).await
        });
    }

    /// Gives the resolver the sockets that an earlier daemon served. Containers for which the keeper holds none, as
    /// after an upgrade, get new ones.
    pub(crate) fn adopt_dns_sockets(&self) {
        self.for_each_live(Self::adopt_dns_sockets_of);
    }

    fn adopt_dns_sockets_of(&self, record: &ContainerRecord) -> Result<(), ContainerError> {
        let Some(namespace) = &record.network.namespace else {
            return Ok(());
        };
        let mut held = self.keeper.held(&runtime_id(&record.id)?)?;
        let mut take = |wanted| {
            let index = held.iter().position(|(name, _)| name == wanted)?;
            let (_, socket) = held.swap_remove(index);
            Some(socket)
        };
        if let (Some(udp), Some(tcp)) = (take(DNS_UDP), take(DNS_TCP)) {
            let inherited = self.networks.dns_sockets().inherit(&record.id, namespace, udp, tcp);
            inherited.map_err(|error| ContainerError::file("reuse the DNS sockets in", namespace, error))?;
        }
        self.hold_dns_sockets(record)
    }

    /// Hands the sockets of all containers over again, because a keeper that has crashed has lost them.
    pub(crate) fn hold_all_sockets(&self) {
        self.for_each_live(Self::hold_sockets);
    }

    /// Hands over the sockets of a container whose process has just been created.
    pub(crate) fn hold_new_sockets(&self, record: &ContainerRecord) {
        warn_on_failure(record, self.hold_sockets(record));
    }

    fn hold_sockets(&self, record: &ContainerRecord) -> Result<(), ContainerError> {
        self.hold_api_sockets(record)?;
        self.hold_dns_sockets(record)
    }

    fn hold_dns_sockets(&self, record: &ContainerRecord) -> Result<(), ContainerError> {
        let Some(namespace) = &record.network.namespace else {
            return Ok(());
        };
        let sockets = self.networks.dns_sockets().open(&record.id, namespace);
        let sockets = sockets.map_err(|error| ContainerError::file("open the DNS sockets in", namespace, error))?;
        sockets.set_search_domains(self.search_domains(record));
        for (name, socket) in [(DNS_UDP, sockets.udp.as_fd()), (DNS_TCP, sockets.tcp.as_fd())] {
            self.keeper.hold(&runtime_id(&record.id)?, name, socket)?;
        }
        Ok(())
    }

    /// Returns the search domains that the resolver must try for the container. They are derived from the settings,
    /// because the container can write to its own resolv.conf.
    fn search_domains(&self, record: &ContainerRecord) -> Vec<String> {
        let host = fs::read("/etc/resolv.conf").unwrap_or_default();
        unsearched_domains(&String::from_utf8_lossy(&host), &record.options.dns, &self.defaults.dns)
    }

    fn hold_api_sockets(&self, record: &ContainerRecord) -> Result<(), ContainerError> {
        let Some(sockets) = self.api_sockets.get() else {
            return Ok(());
        };
        let binds = record.mounts.iter().filter(|mount| mount.kind == "bind");
        for name in binds.filter_map(|mount| api_socket_name(&mount.source)) {
            if let Some(socket) = sockets.get(&name) {
                self.keeper.hold(&runtime_id(&record.id)?, &name, socket.as_fd())?;
            }
        }
        Ok(())
    }

    fn for_each_live(&self, work: impl Fn(&Self, &ContainerRecord) -> Result<(), ContainerError>) {
        for view in self.containers.all() {
            if view.state.has_process() {
                warn_on_failure(&view.record, work(self, &view.record));
            }
        }
    }
}

/// A failure does not affect the container until the daemon restarts, so it is not an error of the request.
fn warn_on_failure(record: &ContainerRecord, outcome: Result<(), ContainerError>) {
    if let Err(error) = outcome {
        let error = &error as &dyn std::error::Error;
        tracing::warn!(
            container = record.name,
            error,
            "the container's sockets will not survive a restart of shoald"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_socket_has_one_name_through_links_and_a_new_socket_has_another() {
        let directory = tempfile::tempdir().unwrap();
        let [path, link] = ["shoal.sock", "docker.sock"].map(|name| directory.path().join(name));
        let _held = UnixListener::bind(&path).unwrap();
        std::os::unix::fs::symlink("shoal.sock", &link).unwrap();
        let name = api_socket_name(&path).unwrap();
        assert_eq!(api_socket_name(&link).unwrap(), name);
        assert!(held_api_socket(directory.path(), &path).is_none(), "no keeper runs");

        fs::remove_file(&path).unwrap();
        assert_eq!(api_socket_name(&link), None);
        let _new = UnixListener::bind(&path).unwrap();
        assert_ne!(api_socket_name(&link).unwrap(), name);
    }
}
