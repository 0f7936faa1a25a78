//! The plugins of this host, by name: the managed ones that have been registered, and those found by their sockets.
//!
//! A managed plugin hides a socket plugin of the same name. `NAME` and `NAME:latest` are the same plugin. No lock is
//! held while a plugin is called.
//!
//! To *activate* a socket plugin is to call `Plugin.Activate`, to which it answers with the interfaces that it
//! implements.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::SystemTime;

use futures_util::future::join_all;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::discovery::Address;
use crate::limits::{ACTIVATE_TIMEOUT, CONNECT_RETRY, SCAN_INTERVAL, SOCKET_WAIT};
use crate::{Capability, Directories, Plugin, PluginError};

/// The plugin registry. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Plugins(Arc<Registry>);

/// An installed managed plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    pub id: String,
    /// The familiar name with its tag, such as `vieux/sshfs:latest`.
    pub name: String,
    pub enabled: bool,
    pub capabilities: Vec<Capability>,
    /// The path on the host.
    pub socket: PathBuf,
    /// The directory of the host that is the plugin's live root file system.
    pub rootfs: PathBuf,
    /// The path in the plugin, and on the host, below which the plugin's mounts are visible to both.
    pub propagated_mount: Option<(PathBuf, PathBuf)>,
}

/// The name of each available plugin, once for each of its capabilities.
pub type Drivers = BTreeSet<(Capability, String)>;

/// Marks a plugin as in use until it is dropped.
#[derive(Debug)]
pub struct Reference {
    _counted: Arc<()>,
}

#[derive(Debug, Default)]
struct Registry {
    directories: Directories,
    state: Mutex<State>,
    drivers: watch::Sender<Drivers>,
}

#[derive(Debug, Default)]
struct State {
    /// By ID.
    managed: BTreeMap<String, Registration>,
    /// The socket plugins that have been activated, by name.
    activated: BTreeMap<String, Activation>,
    /// The socket plugins that the last scan reached.
    scanned: Drivers,
    /// By short name. Each [`Reference`] holds a strong pointer, so the strong count is the number of the plugin's
    /// users.
    references: BTreeMap<String, Weak<()>>,
}

/// Identifies a run of a socket plugin, which creates a new socket when it restarts.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Instance {
    address: Address,
    socket_created: Option<SystemTime>,
}

/// What a run of a socket plugin answered when it was activated.
#[derive(Debug, Clone)]
struct Activation {
    instance: Instance,
    interfaces: Vec<String>,
}

/// The response to `Plugin.Activate`.
#[derive(Deserialize)]
struct Manifest {
    #[serde(rename = "Implements", alias = "implements")]
    implements: Option<Vec<String>>,
}

/// Removes the parts of a plugin's name that are defaults. Two names mean the same plugin if the results are equal.
#[must_use]
pub fn short_name(name: &str) -> &str {
    let name = name.strip_suffix(":latest").unwrap_or(name);
    name.strip_prefix("docker.io/")
        .map_or(name, |path| path.strip_prefix("library/").unwrap_or(path))
}

impl Plugins {
    #[must_use]
    pub fn new(directories: Directories) -> Self {
        Self(Arc::new(Registry {
            directories,
            ..Registry::default()
        }))
    }

    /// Adds a managed plugin, or replaces the one with the same ID.
    pub fn register(&self, plugin: Registration) {
        self.update(|state| drop(state.managed.insert(plugin.id.clone(), plugin)));
    }

    pub fn unregister(&self, id: &str) {
        self.update(|state| drop(state.managed.remove(id)));
    }

    /// Marks a plugin as in use until the result is dropped. The plugin need not exist.
    #[must_use]
    pub fn acquire(&self, name: &str) -> Reference {
        let mut state = self.state();
        state.references.retain(|_, counted| counted.strong_count() > 0);
        let known = state.references.entry(short_name(name).to_owned()).or_default();
        // Share the pointer of the plugin's other users, or create one for its first user.
        let counted = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&counted);
        Reference { _counted: counted }
    }

    /// Returns the number of volumes and log streams that use a plugin.
    #[must_use]
    pub fn references(&self, name: &str) -> usize {
        self.state()
            .references
            .get(short_name(name))
            .map_or(0, Weak::strong_count)
    }

    /// Returns whether a socket or a spec file has this name.
    #[must_use]
    pub fn is_socket_plugin(&self, name: &str) -> bool {
        self.0.directories.find(short_name(name)).is_ok()
    }

    /// Watches the enabled managed plugins and, while [`Self::run`] runs, the socket plugins that accept connections.
    #[must_use]
    pub fn drivers(&self) -> watch::Receiver<Drivers> {
        self.0.drivers.subscribe()
    }

    /// Returns the names of the plugins that may have a capability now, without calling any.
    #[must_use]
    pub fn candidates(&self, capability: Capability) -> BTreeSet<String> {
        let mut names = self.0.directories.names();
        let state = self.state();
        names.retain(|name| {
            let is_hidden = state.find(name).is_some();
            let activation = state.activated.get(name);
            let may_have_it = activation.is_none_or(|known| capabilities(&known.interfaces).contains(&capability));
            !is_hidden && may_have_it
        });
        let managed = state
            .managed
            .values()
            .filter(|plugin| plugin.enabled && plugin.capabilities.contains(&capability));
        names.extend(managed.map(|plugin| plugin.name.clone()));
        names
    }

    /// Finds a managed plugin by name or ID. Returns `None` if there is none.
    ///
    /// # Errors
    /// Fails if the plugin is disabled or lacks the capability.
    pub fn managed(&self, name: &str, wanted: Capability) -> Result<Option<Registration>, PluginError> {
        match self.state().find(name).cloned() {
            Some(plugin) if !plugin.capabilities.contains(&wanted) => Err(PluginError::WrongKind {
                name: plugin.name,
                wanted,
            }),
            Some(plugin) if !plugin.enabled => Err(PluginError::Disabled(plugin.name)),
            found => Ok(found),
        }
    }

    /// Finds a plugin. A socket plugin is activated on its first use.
    ///
    /// # Errors
    /// Fails if the plugin is missing or disabled, cannot be activated, or lacks the capability.
    pub async fn get(&self, name: &str, wanted: Capability) -> Result<Plugin, PluginError> {
        if let Some(managed) = self.managed(name, wanted)? {
            return Ok(Plugin {
                name: managed.name.clone(),
                address: Address::Socket(managed.socket.clone()),
                managed: Some(managed),
            });
        }
        let (plugin, interfaces) = self.activate(name).await?;
        if capabilities(&interfaces).contains(&wanted) {
            return Ok(plugin);
        }
        // If the plugin has an interface that Shoal does not support, report that, because it explains more than
        // `WrongKind`.
        for interface in &interfaces {
            Capability::parse(interface)?;
        }
        Err(PluginError::WrongKind {
            name: plugin.name,
            wanted,
        })
    }

    /// Like [`Self::get`], but waits for a socket plugin that is not running. After a boot it may start later than
    /// the containers that need it.
    pub async fn wait_for(&self, name: &str, wanted: Capability) -> Result<Plugin, PluginError> {
        let deadline = Instant::now() + SOCKET_WAIT;
        loop {
            match self.get(name, wanted).await {
                Err(PluginError::NotFound { .. } | PluginError::Unreachable { .. }) if Instant::now() < deadline => {}
                outcome => return outcome,
            }
            sleep(CONNECT_RETRY).await;
        }
    }

    /// Keeps [`Self::drivers`] up to date with the socket plugins, until the future is dropped.
    pub async fn run(&self) {
        loop {
            self.scan().await;
            sleep(SCAN_INTERVAL).await;
        }
    }

    /// Activates every socket plugin in the directories, and publishes those that answer.
    pub(crate) async fn scan(&self) {
        let names = self.0.directories.names();
        let activations = join_all(names.iter().map(|name| self.activate(name))).await;
        let mut drivers = Drivers::new();
        for (plugin, interfaces) in activations.into_iter().flatten() {
            for capability in capabilities(&interfaces) {
                drivers.insert((capability, plugin.name.clone()));
            }
        }
        self.update(|state| {
            state.scanned = drivers;
            state.activated.retain(|name, _| self.0.directories.find(name).is_ok());
        });
    }

    /// Returns a socket plugin that accepts connections, and its interfaces. Each run of a plugin is activated once;
    /// later calls only check that it accepts a connection.
    async fn activate(&self, name: &str) -> Result<(Plugin, Vec<String>), PluginError> {
        let name = if self.0.directories.find(name).is_ok() {
            name
        } else {
            short_name(name)
        };
        let plugin = Plugin {
            name: name.to_owned(),
            address: self.0.directories.find(name)?,
            managed: None,
        };
        let created = match &plugin.address {
            Address::Socket(path) => path.metadata().and_then(|socket| socket.modified()).ok(),
            Address::Host(_) => None,
        };
        let instance = Instance {
            address: plugin.address.clone(),
            socket_created: created,
        };
        let known = self.state().activated.get(name).cloned();
        if let Some(known) = known
            && known.instance == instance
        {
            plugin.connect(Instant::now() + ACTIVATE_TIMEOUT).await?;
            return Ok((plugin, known.interfaces));
        }
        let manifest: Manifest = plugin
            .call("Plugin.Activate", &serde_json::json!({}), ACTIVATE_TIMEOUT)
            .await?;
        let interfaces = manifest.implements.unwrap_or_default();
        for error in interfaces.iter().filter_map(|name| Capability::parse(name).err()) {
            tracing::warn!(plugin = name, "{error}");
        }
        let activation = Activation {
            instance,
            interfaces: interfaces.clone(),
        };
        self.state().activated.insert(name.to_owned(), activation);
        Ok((plugin, interfaces))
    }

    /// Changes the state, and publishes the drivers if they differ.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        let mut drivers = Drivers::new();
        for plugin in state.managed.values().filter(|plugin| plugin.enabled) {
            for capability in &plugin.capabilities {
                drivers.insert((*capability, plugin.name.clone()));
            }
        }
        let visible = state.scanned.iter().filter(|(_, name)| state.find(name).is_none());
        drivers.extend(visible.cloned());
        self.0.drivers.send_if_modified(|known| {
            let has_changed = *known != drivers;
            *known = drivers;
            has_changed
        });
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Finds a managed plugin by ID or name.
    fn find(&self, name: &str) -> Option<&Registration> {
        self.managed
            .values()
            .find(|plugin| plugin.id == name || short_name(&plugin.name) == short_name(name))
    }
}

fn capabilities(interfaces: &[String]) -> Vec<Capability> {
    interfaces
        .iter()
        .filter_map(|name| Capability::parse(name).ok())
        .collect()
}

#[cfg(test)]
mod tests;
