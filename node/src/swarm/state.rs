//! What a node remembers of its swarm between runs: `<data-root>/swarm/state.json`, replaced whole.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_fs::{Durability, finish_removal, remove_directory, write_atomic};

use super::address::{self, AddressError, AddressFlags, InterfaceAddress};

/// What a node remembers of its swarm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwarmState {
    /// Where its manager listens.
    pub listen: SocketAddr,
    /// Where others reach it.
    pub advertise: SocketAddr,
    /// Where others send it overlay traffic.
    pub data_path: IpAddr,
    /// host:port of the managers, as last heard.
    pub managers: Vec<String>,
    /// Which interfaces of this host had the addresses above, when they were there last.
    #[serde(default)]
    pub interfaces: BTreeMap<IpAddr, String>,
}

impl SwarmState {
    /// What `flags` mean on this host, for a node that knows no managers yet.
    ///
    /// # Errors
    /// [`AddressError`] when they mean nothing here.
    pub fn on_host(
        flags: &AddressFlags,
        advertise_default: Option<&str>,
        host: &[InterfaceAddress],
    ) -> Result<Self, AddressError> {
        let listen = address::listen(&flags.listen, host)?;
        let advertise = address::advertise(&flags.advertise, advertise_default, listen, host)?;
        let data_path = address::data_path(&flags.data_path, advertise, host)?;
        let listen = address::reachable(listen, advertise);
        let state = Self { listen, advertise, data_path, managers: Vec::new(), interfaces: BTreeMap::new() };
        Ok(state.followed(host))
    }

    /// The same with what took the place of addresses that the host has lost. One that it never had leads here from
    /// elsewhere, and stays.
    #[must_use]
    pub fn followed(&self, host: &[InterfaceAddress]) -> Self {
        let interface_of = |address: IpAddr| host.iter().find(|one| one.address == address).map(|one| &one.interface);
        let follow = |address: IpAddr| match self.interfaces.get(&address) {
            Some(interface) if interface_of(address).is_none() => {
                address::successor(address, interface, host).unwrap_or(address)
            }
            _ => address,
        };
        let mut next = self.clone();
        next.listen.set_ip(follow(self.listen.ip()));
        next.advertise.set_ip(follow(self.advertise.ip()));
        next.data_path = follow(self.data_path);
        let used = [next.listen.ip(), next.advertise.ip(), next.data_path];
        let seen = |address| Some((address, interface_of(address).or_else(|| self.interfaces.get(&address))?.clone()));
        next.interfaces = used.into_iter().filter_map(seen).collect();
        let (before, now) = (self.advertise.to_string(), next.advertise.to_string());
        next.managers.iter_mut().filter(|manager| **manager == before).for_each(|manager| manager.clone_from(&now));
        next
    }
}

/// The state can't be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The file system refused.
    #[error("failed to {action} {path}")]
    Io {
        /// What was being done.
        action: &'static str,
        /// With what.
        path: PathBuf,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The file is none of ours.
    #[error("failed to parse {path}: it is not what shoald wrote; restore it, or leave the swarm with --force")]
    Parse {
        /// Which.
        path: PathBuf,
        /// Where and why.
        #[source]
        source: serde_json::Error,
    },
}

/// The file itself.
#[derive(Debug, Clone)]
pub struct StateFile {
    directory: PathBuf,
}

impl StateFile {
    /// In the daemon's swarm directory.
    #[must_use]
    pub fn new(swarm_directory: &Path) -> Self {
        Self { directory: swarm_directory.to_owned() }
    }

    /// What was remembered; `None` when this node is in no swarm.
    ///
    /// # Errors
    /// [`StateError`] when a file is there and can't be used.
    pub fn load(&self) -> Result<Option<SwarmState>, StateError> {
        if let Err(error) = finish_removal(&self.directory) {
            tracing::warn!(path = %self.directory.display(), %error, "failed to delete the files of a previous swarm");
        }
        let path = self.path();
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|source| StateError::Parse { path, source }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(StateError::Io { action: "read", path, source }),
        }
    }

    /// Replaces what was remembered.
    ///
    /// # Errors
    /// [`StateError::Io`]; what was there before still is.
    pub fn store(&self, state: &SwarmState) -> Result<(), StateError> {
        let path = self.path();
        let fresh = path.with_extension("new");
        let attempt = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            write_atomic(&fresh, &path, &serde_json::to_vec_pretty(state)?, 0o600, Durability::Synced)
        };
        attempt().map_err(|source| StateError::Io { action: "write", path: path.clone(), source })
    }

    /// Removes the swarm directory. After a crash, the node has either all of its swarm state or none.
    ///
    /// # Errors
    /// [`StateError::Io`].
    pub fn forget(&self) -> Result<(), StateError> {
        let failed = |source| StateError::Io { action: "remove", path: self.directory.clone(), source };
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
    fn remembers_and_forgets() {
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
        file.forget().unwrap();
        file.forget().unwrap();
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
    fn a_host_s_new_address_is_followed() {
        let first = host(&[("eth0", "10.0.0.1"), ("eth1", "192.0.2.1")]);
        for advertise in ["10.0.0.1", "eth0"] {
            let flags = AddressFlags { advertise: advertise.to_owned(), ..AddressFlags::default() };
            let mut before = SwarmState::on_host(&flags, None, &first).unwrap();
            before.managers = vec!["10.0.0.1:2377".to_owned(), "10.0.0.2:2377".to_owned()];
            assert_eq!(before.followed(&first), before);
            assert_eq!(
                before.followed(&host(&[("eth1", "192.0.2.1"), ("eth0", "fe80::1")])),
                before,
                "it may come back"
            );
            let after = before.followed(&host(&[("eth0", "10.1.0.1"), ("eth1", "192.0.2.1")]));
            assert_eq!(after.advertise.to_string(), "10.1.0.1:2377");
            assert_eq!((after.data_path, after.listen), (after.advertise.ip(), before.listen));
            assert_eq!(after.managers, ["10.1.0.1:2377", "10.0.0.2:2377"]);
            assert_eq!(after.followed(&host(&[("ens3", "10.2.0.1")])).advertise.to_string(), "10.2.0.1:2377");
        }
    }

    #[test]
    fn an_address_of_elsewhere_stays() {
        let flags = AddressFlags { advertise: "192.0.2.1".to_owned(), ..AddressFlags::default() };
        let named = SwarmState::on_host(&flags, None, &host(&[("eth0", "10.0.0.1")])).unwrap();
        assert_eq!(named.followed(&host(&[("eth0", "10.1.0.1")])), named, "a router leads it here");
    }
}
