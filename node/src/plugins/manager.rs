//! Runs the lifecycle of the installed plugins: the requests that change them, and the threads that keep the enabled
//! ones running. A plugin runs as a container of the keeper, the supervisor process that outlives the daemon.
//!
//! Each plugin has a lock, which is held while the plugin changes. The methods that only look plugins up never take
//! that lock, and do not block. All other methods block.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use shoal_api::types::PluginConfig;
use shoal_fs::chain;
use shoal_image::{Reference, StagedPlugin};
use shoal_plugin::Plugins;
use shoal_runtime::client::Keeper;
use shoal_runtime::state::{ContainerStatus, Event};

use super::backoff::RestartDelays;
use super::error::ManagedPluginError as Error;
use super::store::{Installed, Record, Store};
use super::{process, settings};

/// The installed plugins, before the keeper is available.
#[derive(Debug)]
pub struct LoadedPlugins {
    store: Store,
    registry: Plugins,
    plugins: Vec<Installed>,
}

/// The managed plugins of this host. Clones are handles to the same plugins.
#[derive(Debug, Clone)]
pub struct ManagedPlugins(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    store: Store,
    registry: Plugins,
    keeper: Keeper,
    /// By ID.
    slots: Mutex<BTreeMap<String, Slot>>,
    /// Held while a plugin is added, so that names stay unique.
    adding: Mutex<()>,
    is_shutting_down: AtomicBool,
}

#[derive(Debug, Clone)]
struct Slot {
    plugin: Installed,
    /// Held while the plugin changes. The value is true while a thread supervises the plugin.
    lock: Arc<Mutex<bool>>,
}

/// The next step of the thread that supervises a plugin.
enum Next {
    AwaitExit,
    /// Start the plugin again after a backoff. The value is how long it ran, which determines the backoff.
    Restart(Duration),
    End,
}

impl LoadedPlugins {
    /// Reads the plugins and adds them to `registry`, so that containers that need one wait for its socket.
    pub fn open(data_root: &Path, exec_root: &Path, registry: Plugins) -> Result<Self, Error> {
        let store = Store::open(data_root, exec_root)?;
        let plugins = store.load()?;
        for plugin in &plugins {
            registry.register(plugin.registration());
        }
        Ok(Self {
            store,
            registry,
            plugins,
        })
    }

    /// Adopts the running plugins and starts the other enabled ones, in the background.
    pub fn start(self, keeper: Keeper) -> ManagedPlugins {
        let Self {
            store,
            registry,
            plugins,
        } = self;
        let mut slots = BTreeMap::new();
        for plugin in &plugins {
            let is_supervised = true;
            let slot = Slot {
                plugin: plugin.clone(),
                lock: Arc::new(Mutex::new(is_supervised)),
            };
            slots.insert(plugin.id().to_owned(), slot);
        }
        let inner = Inner {
            store,
            registry,
            keeper,
            slots: Mutex::new(slots),
            adding: Mutex::new(()),
            is_shutting_down: false.into(),
        };
        let manager = ManagedPlugins(Arc::new(inner));
        // Every plugin gets a supervisor, even a disabled one: it still has a process if the daemon was killed while
        // enabling or disabling it, and the supervisor stops that process.
        for plugin in &plugins {
            manager.spawn_supervisor(plugin);
        }
        manager
    }
}

impl ManagedPlugins {
    /// Returns all plugins, sorted by name.
    pub(crate) fn list(&self) -> Vec<Installed> {
        let mut plugins: Vec<Installed> = lock(&self.0.slots).values().map(|slot| slot.plugin.clone()).collect();
        plugins.sort_by(|left, right| left.name().cmp(right.name()));
        plugins
    }

    /// Finds a plugin by its name or a prefix of its ID.
    pub(crate) fn find(&self, key: &str) -> Result<Installed, Error> {
        let name = Reference::parse(key).map(|name| name.familiar()).unwrap_or_default();
        let mut plugins = self.list();
        if let Some(index) = plugins.iter().rposition(|plugin| plugin.name() == name) {
            return Ok(plugins.swap_remove(index));
        }
        plugins.retain(|plugin| !key.is_empty() && plugin.id().starts_with(key));
        if plugins.len() > 1 {
            return Err(Error::Ambiguous(key.to_owned()));
        }
        plugins.pop().ok_or_else(|| Error::NotFound(key.to_owned()))
    }

    /// Fails if a plugin already has this name.
    pub(crate) fn check_unused(&self, name: &str) -> Result<(), Error> {
        let is_used = lock(&self.0.slots).values().any(|slot| slot.plugin.name() == name);
        if is_used {
            Err(Error::Exists(name.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Finds a plugin that can be upgraded.
    pub(crate) fn find_for_upgrade(&self, key: &str) -> Result<Installed, Error> {
        let plugin = self.find(key)?;
        require_disabled(&plugin, Error::UpgradeEnabled)?;
        Ok(plugin)
    }

    /// Returns where the content of a new plugin may be prepared.
    pub(crate) fn staging_path(&self) -> PathBuf {
        self.0.store.staging_path()
    }

    /// Adds a disabled plugin.
    pub(crate) fn add(
        &self,
        name: &str,
        reference: &str,
        config: PluginConfig,
        content: StagedPlugin,
    ) -> Result<Installed, Error> {
        let _adding = lock(&self.0.adding);
        self.check_unused(name)?;
        let plugin = self.0.store.locate(Record::new(name, reference), config)?;
        self.0.store.add(&plugin, content)?;
        self.publish(&plugin);
        Ok(plugin)
    }

    /// Replaces a plugin's content. Returns the names of the user's settings that the new version does not have.
    pub(crate) fn upgrade(
        &self,
        key: &str,
        reference: &str,
        config: PluginConfig,
        content: StagedPlugin,
    ) -> Result<Vec<String>, Error> {
        self.change(key, |plugin, _| {
            require_disabled(plugin, Error::UpgradeEnabled)?;
            process::stop(&self.0.keeper, plugin)?;
            let is_kept = |name: &str| settings::survives_upgrade(&plugin.config, &config, name);
            let dropped = plugin.record.settings.extract_if(.., |name, _| !is_kept(name));
            let dropped = dropped.map(|(name, _)| name).collect();
            plugin.config = config;
            plugin.record.reference = reference.to_owned();
            plugin.save_with(content)?;
            self.publish(plugin);
            Ok(dropped)
        })
    }

    /// Changes the settings of a disabled plugin, for `docker plugin set`. Applies all assignments or none.
    pub(crate) fn set(&self, key: &str, assignments: &[String]) -> Result<(), Error> {
        self.change(key, |plugin, _| {
            require_disabled(plugin, Error::SetEnabled)?;
            for text in assignments {
                let (name, value) = settings::parse_assignment(&plugin.config, text)?;
                plugin.record.settings.insert(name, value);
            }
            self.save(plugin)
        })
    }

    /// Starts a plugin. It stays disabled unless it listens on its socket within `timeout`.
    pub(crate) fn enable(&self, key: &str, timeout: Duration) -> Result<Installed, Error> {
        let keeper = &self.0.keeper;
        self.change(key, |plugin, is_supervised| {
            require_disabled(plugin, Error::AlreadyEnabled)?;
            if self.0.is_shutting_down.load(Ordering::SeqCst) {
                return Err(Error::ShuttingDown);
            }
            process::stop(keeper, plugin)?;
            // Delete the old log, so that an error does not quote the output of an earlier run.
            drop(std::fs::remove_file(plugin.log()));
            plugin.record.enabled = true;
            let started = process::start(keeper, plugin)
                .and_then(|()| process::await_socket(keeper, plugin, timeout))
                .and_then(|()| self.save(plugin));
            if let Err(error) = started {
                self.stop_or_warn(plugin);
                return Err(error);
            }
            if !*is_supervised {
                *is_supervised = true;
                self.spawn_supervisor(plugin);
            }
            Ok(plugin.clone())
        })
    }

    pub(crate) fn disable(&self, key: &str, force: bool) -> Result<Installed, Error> {
        self.change(key, |plugin, _| {
            self.check_not_in_use(plugin, force)?;
            if !plugin.record.enabled {
                return Err(Error::AlreadyDisabled(plugin.name().to_owned()));
            }
            self.deactivate(plugin).map(|()| plugin.clone())
        })
    }

    /// Removes a plugin with the data in its root file system and its propagated mount.
    pub(crate) fn remove(&self, key: &str, force: bool) -> Result<Installed, Error> {
        self.change(key, |plugin, _| {
            self.check_not_in_use(plugin, force)?;
            if !force {
                require_disabled(plugin, Error::RemoveEnabled)?;
            }
            self.deactivate(plugin)?;
            self.0.store.remove(plugin)?;
            self.0.registry.unregister(plugin.id());
            lock(&self.0.slots).remove(plugin.id());
            Ok(plugin.clone())
        })
    }

    /// Stops all plugins for a host shutdown. They stay enabled, so the next daemon starts them.
    pub(crate) fn shut_down(&self) {
        self.0.is_shutting_down.store(true, Ordering::SeqCst);
        thread::scope(|scope| {
            for plugin in self.list() {
                scope.spawn(move || {
                    self.change(plugin.id(), |plugin, _| {
                        self.stop_or_warn(plugin);
                        Ok(())
                    })
                });
            }
        });
    }

    /// Locks the plugin that `key` names, and runs `work` on a copy of it. Changes to the copy last only if `work`
    /// saves them. The second argument of `work` says whether a thread supervises the plugin.
    fn change<T>(
        &self,
        key: &str,
        work: impl FnOnce(&mut Installed, &mut bool) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let id = self.find(key)?.record.id;
        let current_slot = || {
            lock(&self.0.slots)
                .get(&id)
                .cloned()
                .ok_or_else(|| Error::NotFound(key.to_owned()))
        };
        let slot = current_slot()?;
        let mut is_supervised = lock(&slot.lock);
        // Read the plugin again, because the previous holder of the lock may have changed or removed it.
        work(&mut current_slot()?.plugin, &mut is_supervised)
    }

    fn check_not_in_use(&self, plugin: &Installed, force: bool) -> Result<(), Error> {
        let is_in_use = !force && self.0.registry.references(plugin.name()) > 0;
        if is_in_use {
            Err(Error::InUse(plugin.name().to_owned()))
        } else {
            Ok(())
        }
    }

    /// Saves the plugin as disabled, and stops its process.
    fn deactivate(&self, plugin: &mut Installed) -> Result<(), Error> {
        if plugin.record.enabled {
            plugin.record.enabled = false;
            self.save(plugin)?;
        }
        process::stop(&self.0.keeper, plugin)
    }

    fn stop_or_warn(&self, plugin: &Installed) {
        if let Err(error) = process::stop(&self.0.keeper, plugin) {
            tracing::warn!(plugin = plugin.name(), error = chain(&error), "failed to stop a plugin");
        }
    }

    fn save(&self, plugin: &Installed) -> Result<(), Error> {
        plugin.save()?;
        self.publish(plugin);
        Ok(())
    }

    /// Makes a saved plugin visible to requests and to the plugin's users.
    fn publish(&self, plugin: &Installed) {
        self.0.registry.register(plugin.registration());
        let mut slots = lock(&self.0.slots);
        // Keep the existing lock, which the caller may be holding.
        let plugin_lock = slots
            .get(plugin.id())
            .map(|slot| Arc::clone(&slot.lock))
            .unwrap_or_default();
        slots.insert(
            plugin.id().to_owned(),
            Slot {
                plugin: plugin.clone(),
                lock: plugin_lock,
            },
        );
    }

    fn spawn_supervisor(&self, plugin: &Installed) {
        let manager = self.clone();
        let supervised = plugin.clone();
        if let Err(error) = thread::Builder::new()
            .name("plugin".to_owned())
            .spawn(move || manager.supervise(&supervised))
        {
            tracing::error!(plugin = plugin.name(), %error, "failed to start the thread that restarts a plugin");
        }
    }

    /// Keeps a plugin running until it is disabled.
    fn supervise(&self, plugin: &Installed) {
        let events = self.0.keeper.subscribe();
        let mut backoff = RestartDelays::new();
        let may_be_exit = |event: &Event| {
            matches!(event, Event::Exited { id, .. } if *id == plugin.container) || matches!(event, Event::Lagged)
        };
        loop {
            let next = self.change(plugin.id(), |plugin, is_supervised| {
                self.converge(plugin, is_supervised)
            });
            match next {
                Ok(Next::AwaitExit) => {
                    let exit = std::iter::from_fn(|| events.next()).find(may_be_exit);
                    if exit.is_none() {
                        // The keeper's events have ended.
                        return;
                    }
                }
                Ok(Next::Restart(uptime)) => thread::sleep(backoff.after(uptime)),
                Ok(Next::End) | Err(Error::NotFound(_)) => return,
                Err(error) => {
                    tracing::error!(
                        plugin = plugin.name(),
                        error = chain(&error),
                        "failed to start a plugin; retrying"
                    );
                    thread::sleep(backoff.after(Duration::ZERO));
                }
            }
        }
    }

    /// Takes one step to make the plugin's container match its record: stops a disabled plugin, starts a missing
    /// container, or deletes one that is not running so that the next step starts it again.
    fn converge(&self, plugin: &Installed, is_supervised: &mut bool) -> Result<Next, Error> {
        let keeper = &self.0.keeper;
        if !plugin.record.enabled || self.0.is_shutting_down.load(Ordering::SeqCst) {
            self.stop_or_warn(plugin);
            *is_supervised = false;
            return Ok(Next::End);
        }
        let uptime_nanos = match process::status(keeper, plugin)? {
            None => return process::start(keeper, plugin).map(|()| Next::AwaitExit),
            Some(ContainerStatus::Running { .. }) => return Ok(Next::AwaitExit),
            Some(ContainerStatus::Created) => 0,
            Some(ContainerStatus::Exited(exit)) => {
                let output = process::last_output(&plugin.log()).unwrap_or_default();
                tracing::warn!(
                    plugin = plugin.name(),
                    code = exit.code(),
                    ?output,
                    "a plugin exited; restarting it"
                );
                exit.started_at
                    .map_or(0, |start| exit.finished_at.as_nanos().saturating_sub(start.as_nanos()))
            }
        };
        keeper.delete(&plugin.container)?;
        Ok(Next::Restart(Duration::from_nanos(
            uptime_nanos.try_into().unwrap_or_default(),
        )))
    }
}

fn require_disabled(plugin: &Installed, error: fn(String) -> Error) -> Result<(), Error> {
    if plugin.record.enabled {
        Err(error(plugin.name().to_owned()))
    } else {
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
