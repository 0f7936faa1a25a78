//! The swarm state that a node persists across restarts, in `<data-root>/swarm/state.json`. The file is replaced
//! atomically.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_fs::{Durability, finish_removal, remove_directory, write_atomic};

use super::address::{self, AddressError, AddressFlags, InterfaceAddress};

/// A node's persisted swarm state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwarmState {
    /// The address on which this node accepts connections from other nodes.
    pub listen: SocketAddr,
    /// The address that other nodes connect to.
    pub advertise: SocketAddr,
    /// The address to which other nodes send overlay traffic.
    pub data_path: IpAddr,
    /// host:port of the managers, as last reported.
    pub managers: Vec<String>,
    /// The host interface on which each of the addresses above was last seen.
    #[serde(default)]
    pub interfaces: BTreeMap<IpAddr, String>,
}

impl SwarmState {
    /// Resolves `flags` on this host, for a node that knows no managers yet.
    ///
    /// # Errors
    /// Fails if an address flag cannot be resolved.
    pub fn on_host(
        flags: &AddressFlags,
        advertise_default: Option<&str>,
        host: &[InterfaceAddress],
    ) -> Result<Self, AddressError> {
        let listen = address::listen(&flags.listen, host)?;
        let advertise = address::advertise(&flags.advertise, advertise_default, listen, host)?;
        let data_path = address::data_path(&flags.data_path, advertise, host)?;
        let listen = address::reachable(listen, advertise);
        let state = Self {
            listen,
            advertise,
            data_path,
            managers: Vec::new(),
            interfaces: BTreeMap::new(),
        };
        Ok(state.with_host_addresses(host))
    }

    /// Returns this state with each address that the host has lost changed to its replacement. An address that the host
    /// never had is assumed to be forwarded here (NAT), and is kept.
    #[must_use]
    pub fn with_host_addresses(&self, host: &[InterfaceAddress]) -> Self {
        let mut next = self.clone();
        next.listen.set_ip(self.current_address(self.listen.ip(), host));
        next.advertise.set_ip(self.current_address(self.advertise.ip(), host));
        next.data_path = self.current_address(self.data_path, host);
        next.interfaces.clear();
        for address in [next.listen.ip(), next.advertise.ip(), next.data_path] {
            // A lost address keeps its last interface, so that a replacement can be found there later.
            if let Some(interface) = interface_of(address, host).or_else(|| self.interfaces.get(&address)) {
                next.interfaces.insert(address, interface.clone());
            }
        }
        // If this node is a manager, the list has its old address.
        let old_address = self.advertise.to_string();
        for manager in &mut next.managers {
            if *manager == old_address {
                *manager = next.advertise.to_string();
            }
        }
        next
    }

    /// Returns the replacement of `address` if the host has lost it and there is one, and otherwise `address` itself.
    fn current_address(&self, address: IpAddr, host: &[InterfaceAddress]) -> IpAddr {
        match self.interfaces.get(&address) {
            Some(last_interface) if interface_of(address, host).is_none() => {
                address::replacement_address(address, last_interface, host).unwrap_or(address)
            }
            _ => address,
        }
    }
}

/// Returns the name of the interface that has `address` now.
fn interface_of(address: IpAddr, host: &[InterfaceAddress]) -> Option<&String> {
    host.iter()
        .find(|entry| entry.address == address)
        .map(|entry| &entry.interface)
}

/// The state file cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// A file system operation failed.
    #[error("failed to {action} {path}")]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The file is not valid swarm state.
    #[error("failed to parse {path}: the file is corrupt or was modified; restore it, or leave the swarm with --force")]
    Parse {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
}

/// Reads and writes the state file.
#[derive(Debug, Clone)]
pub struct StateFile {
    directory: PathBuf,
}

impl StateFile {
    /// Uses `state.json` in the daemon's swarm directory.
    #[must_use]
    pub fn new(swarm_directory: &Path) -> Self {
        Self {
            directory: swarm_directory.to_owned(),
        }
    }

    /// Loads the state. Returns `None` if this node is in no swarm.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read or parsed.
    pub fn load(&self) -> Result<Option<SwarmState>, StateError> {
        if let Err(error) = finish_removal(&self.directory) {
            tracing::warn!(path = %self.directory.display(), %error, "failed to delete the files of a previous swarm");
        }
        let path = self.path();
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(|source| StateError::Parse { path, source }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(StateError::Io {
                action: "read",
                path,
                source,
            }),
        }
    }

    /// Atomically replaces the state.
    ///
    /// # Errors
    /// On failure, the previous state remains on disk.
    pub fn store(&self, state: &SwarmState) -> Result<(), StateError> {
        let path = self.path();
        self.write(&path, state).map_err(|source| StateError::Io {
            action: "write",
            path,
            source,
        })
    }

    fn write(&self, path: &Path, state: &SwarmState) -> io::Result<()> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        shoal_fs::sync_parent(&self.directory)?;
        let temporary = path.with_extension("new");
        let json = serde_json::to_vec_pretty(state)?;
        write_atomic(&temporary, path, &json, 0o600, Durability::Synced)
    }

    /// Removes the swarm directory. After a crash, the node has either all of its swarm state or none.
    pub fn remove(&self) -> Result<(), StateError> {
        let failed = |source| StateError::Io {
            action: "remove",
            path: self.directory.clone(),
            source,
        };
        remove_directory(&self.directory).map_err(failed)
    }

    fn path(&self) -> PathBuf {
        self.directory.join("state.json")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_loads_and_removes_state() {
        let root = tempfile::tempdir().unwrap();
        let file = StateFile::new(&root.path().join("swarm"));
        assert_eq!(file.load().unwrap(), None);
        let state = SwarmState {
            listen: "0.0.0.0:2377".parse().unwrap(),
            advertise: "10.0.0.1:2377".parse().unwrap(),
            data_path: "10.0.0.1".parse().unwrap(),
            managers: vec!["10.0.0.1:2377".to_owned()],
            interfaces: BTreeMap::new(),
        };
        file.store(&state).unwrap();
        assert_eq!(file.load().unwrap(), Some(state));
        file.remove().unwrap();
        file.remove().unwrap();
        assert_eq!(file.load().unwrap(), None);
    }

    fn host(addresses: &[(&str, &str)]) -> Vec<InterfaceAddress> {
        let one = |(interface, address): &(&str, &str)| InterfaceAddress {
            interface: (*interface).to_owned(),
            address: address.parse().unwrap(),
            usable: true,
        };
        addresses.iter().map(one).collect()
    }

    #[test]
    fn follows_a_changed_host_address() {
        let first = host(&[("eth0", "10.0.0.1"), ("eth1", "192.0.2.1")]);
        for advertise in ["10.0.0.1", "eth0"] {
            let flags = AddressFlags {
                advertise: advertise.to_owned(),
                ..AddressFlags::default()
            };
            let mut before = SwarmState::on_host(&flags, None, &first).unwrap();
            before.managers = vec!["10.0.0.1:2377".to_owned(), "10.0.0.2:2377".to_owned()];
            assert_eq!(before.with_host_addresses(&first), before);
            assert_eq!(
                before.with_host_addresses(&host(&[("eth1", "192.0.2.1"), ("eth0", "fe80::1")])),
                before,
                "the address may come back"
            );
            let after = before.with_host_addresses(&host(&[("eth0", "10.1.0.1"), ("eth1", "192.0.2.1")]));
            assert_eq!(after.advertise.to_string(), "10.1.0.1:2377");
            assert_eq!((after.data_path, after.listen), (after.advertise.ip(), before.listen));
            assert_eq!(after.managers, ["10.1.0.1:2377", "10.0.0.2:2377"]);
            assert_eq!(
                after
                    .with_host_addresses(&host(&[("ens3", "10.2.0.1")]))
                    .advertise
                    .to_string(),
                "10.2.0.1:2377"
            );
        }
    }

    #[test]
    fn keeps_an_address_that_the_host_never_had() {
        let flags = AddressFlags {
            advertise: "192.0.2.1".to_owned(),
            ..AddressFlags::default()
        };
        let named = SwarmState::on_host(&flags, None, &host(&[("eth0", "10.0.0.1")])).unwrap();
        assert_eq!(
            named.with_host_addresses(&host(&[("eth0", "10.1.0.1")])),
            named,
            "the address is forwarded here by NAT"
        );
    }
}
