//! Creates, finds, lists and removes the volumes of plugins, with Docker's `VolumeDriver` protocol.
//!
//! A name belongs to one driver. The plugin decides whether a volume exists, and may have volumes that this host has no
//! record of. Each operation has one time limit, and waits only for other operations on the same volume.
//!
//! Invariant: a timeout or a failure never counts as "no such volume". The one exception is `get_or_assume_missing`,
//! which reads a plugin's error response that way where it is safe.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{PoisonError, mpsc};
use std::time::Duration;

use futures_util::future::join_all;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use shoal_fs::chain;
use shoal_plugin::{Capability, Plugin, PluginError, short_name};
use shoal_proto::model::Labels;
use shoal_spawn::{boxed, spawn_blocking};
use tokio::time::timeout;

use super::plugin_mounts::MountKey;
use super::store::{ANONYMOUS_LABEL, now, random_name};
use super::{PluginVolume, VolumeError, Volumes};
use crate::limits::{
    PLUGIN_ATTACH_TIMEOUT, PLUGIN_DETACH_TIMEOUT, PLUGIN_INSPECT_TIMEOUT, PLUGIN_SEARCH_TIMEOUT, PLUGIN_SURVEY_TIMEOUT,
    PLUGIN_VOLUME_NAME_MAX,
};

/// A volume with what its plugin says about it now.
#[derive(Debug, Clone, Default)]
pub struct PluginVolumeView {
    pub volume: PluginVolume,
    /// The path on the host. Many plugins have one only while the volume is mounted.
    pub mountpoint: Option<PathBuf>,
    /// RFC 3339, if the plugin knows it.
    pub created_at: Option<String>,
    pub status: BTreeMap<String, Value>,
    /// The volume is the same on every host that runs the plugin.
    pub is_global: bool,
}

/// A volume in the responses to `Get` and `List`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Reported {
    name: String,
    mountpoint: Option<String>,
    created_at: Option<String>,
    status: Option<BTreeMap<String, Value>>,
}

/// The response to `Get`, `List` or `Capabilities`, each of which sets one field.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Response {
    volume: Option<Reported>,
    volumes: Option<Vec<Reported>>,
    capabilities: Capabilities,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Capabilities {
    scope: String,
}

impl Volumes {
    /// Returns the record of a plugin's volume, without calling the plugin.
    ///
    /// # Errors
    /// Fails if the record is unreadable.
    pub fn plugin_volume(&self, name: &str) -> Result<Option<PluginVolume>, VolumeError> {
        self.shared.records.get(name)
    }

    /// Returns the plugin that has a volume, or `None` if the volume is local or unknown. For a name that this host does
    /// not know, it asks all plugins.
    ///
    /// # Errors
    /// Fails if no plugin reports the volume and some plugin did not answer. That plugin may have the volume, and a new
    /// local volume would hide it.
    pub async fn find_plugin(&self, name: &str) -> Result<Option<String>, VolumeError> {
        if let Some(known) = self.plugin_volume(name)? {
            return Ok(Some(known.driver));
        }
        if name.is_empty() || self.is_local(name)? {
            return Ok(None);
        }
        let drivers = self.shared.plugins.candidates(Capability::Volume);
        let searches = drivers.into_iter().map(|driver| self.search_plugin(driver, name));
        let mut outcome = Ok(None);
        for answer in join_all(searches).await {
            match answer {
                Ok(None) => {}
                Ok(Some(driver)) => return Ok(Some(driver)),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Asks one plugin for a volume. Returns `driver` if the plugin has it.
    async fn search_plugin(&self, driver: String, name: &str) -> Result<Option<String>, VolumeError> {
        let asked = async { get_or_confirm_missing(&self.lookup(&driver).await?, name).await };
        let answer = within(PLUGIN_SEARCH_TIMEOUT, &driver, GET, asked).await;
        match answer {
            Ok(found) => Ok(found.map(|_| driver)),
            Err(error) if is_not_a_volume_plugin(&error) => Ok(None),
            Err(error) => Err(VolumeError::Undecided {
                name: name.to_owned(),
                driver,
                source: Box::new(error),
            }),
        }
    }

    /// Creates a volume in a plugin, unless the plugin has it, and records it. An empty name is replaced by a random one.
    ///
    /// # Errors
    /// Fails if the name belongs to another driver, the volume has other options, or the plugin fails.
    pub async fn create_in_plugin(
        &self,
        name: &str,
        driver: &str,
        labels: &Labels,
        options: &Labels,
    ) -> Result<PluginVolumeView, VolumeError> {
        let labels = labels.clone();
        let options = options.clone();
        let mut wanted = PluginVolume {
            name: name.to_owned(),
            driver: driver.to_owned(),
            labels,
            options,
            created_at: now(),
        };
        if name.is_empty() {
            wanted.name = random_name();
            wanted.labels.entry(ANONYMOUS_LABEL.to_owned()).or_default();
        } else if !is_valid_name(name) {
            return Err(VolumeError::PluginVolumeName(name.to_owned()));
        }
        within(PLUGIN_ATTACH_TIMEOUT, driver, CREATE, self.create_and_record(wanted)).await
    }

    /// Does the work of [`Self::create_in_plugin`], without a time limit. If this host has a record of the volume, the
    /// record's labels and options are kept.
    async fn create_and_record(&self, mut wanted: PluginVolume) -> Result<PluginVolumeView, VolumeError> {
        let name = &wanted.name.clone();
        let _lock = self.shared.records.lock(self.shared.records.directory(name)).await;
        let mut host_record = self.plugin_volume(name)?;
        let plugin = self.plugin_for_create(&wanted, host_record.as_ref()).await?;
        plugin.name().clone_into(&mut wanted.driver);
        self.check_not_local(name)?;
        let in_plugin = get_or_assume_missing(&plugin, name).await?;

        if let Some(record) = &host_record {
            if in_plugin.is_none() && is_record_obsolete(&plugin, record, &wanted).await? {
                host_record = None;
            } else {
                check_same(record, &wanted)?;
            }
        }
        let needs_record = host_record.is_none();
        let volume = host_record.unwrap_or(wanted);

        let details = match in_plugin {
            Some(details) => details,
            None => create(&plugin, name, &volume.options).await?,
        };
        if needs_record {
            self.record(volume.clone()).await?;
            self.notify(name, "create");
        }
        let is_global = self.is_global(&plugin).await;
        Ok(view(&plugin, volume, details, is_global))
    }

    /// Finds the plugin of `wanted`. Waits for one that is installed or that the volume's record names, because it may
    /// still be starting. Does not wait for an unknown name, which is more likely a typo.
    async fn plugin_for_create(
        &self,
        wanted: &PluginVolume,
        recorded: Option<&PluginVolume>,
    ) -> Result<Plugin, VolumeError> {
        if let Some(recorded) = recorded
            && short_name(&recorded.driver) == short_name(&wanted.driver)
        {
            return self.await_plugin(recorded).await;
        }
        match self.lookup(&wanted.driver).await {
            Err(VolumeError::Driver { source, .. }) if matches!(*source, PluginError::Unreachable { .. }) => {
                self.await_plugin(wanted).await
            }
            outcome => outcome,
        }
    }

    /// Asks the plugin about a volume. Returns `None` if no plugin has it.
    pub async fn inspect_in_plugin(&self, name: &str) -> Result<Option<PluginVolumeView>, VolumeError> {
        let Some(driver) = self.find_plugin(name).await? else {
            return Ok(None);
        };
        let inspect = async {
            let plugin = self.lookup(&driver).await?;
            let Some(found) = get_or_confirm_missing(&plugin, name).await? else {
                return Ok(None);
            };
            let volume = self.plugin_volume(name)?.unwrap_or_else(|| unrecorded(name, &driver));
            Ok(Some(view(&plugin, volume, found, self.is_global(&plugin).await)))
        };
        within(PLUGIN_INSPECT_TIMEOUT, &driver, GET, inspect).await
    }

    /// Lists the volumes of all plugins. A plugin that fails contributes its recorded volumes and a warning. The record
    /// of a volume that its plugin no longer has is deleted, unless the volume is `used`.
    pub async fn list_in_plugins(&self, used: &BTreeSet<String>) -> (Vec<PluginVolumeView>, Vec<String>) {
        let mut drivers: BTreeMap<String, Vec<PluginVolume>> = BTreeMap::new();
        for driver in self.shared.plugins.candidates(Capability::Volume) {
            drivers.entry(short_name(&driver).to_owned()).or_default();
        }
        for volume in self.shared.records.all().into_iter().flatten() {
            drivers
                .entry(short_name(&volume.driver).to_owned())
                .or_default()
                .push(volume);
        }
        let listings = drivers
            .into_iter()
            .map(|(driver, recorded)| self.list_or_warn(driver, recorded, used));
        let mut all_views = Vec::new();
        let mut warnings = Vec::new();
        for (views, warning) in join_all(listings).await {
            all_views.extend(views);
            if let Some(warning) = warning {
                warnings.push(warning);
            }
        }
        (all_views, warnings)
    }

    /// Lists one plugin's volumes within a time limit. If that fails, returns its `recorded` volumes and a warning.
    async fn list_or_warn(
        &self,
        driver: String,
        recorded: Vec<PluginVolume>,
        used: &BTreeSet<String>,
    ) -> (Vec<PluginVolumeView>, Option<String>) {
        let listing = self.list_one(&driver, &recorded, used);
        let answer = within(PLUGIN_SURVEY_TIMEOUT, &driver, LIST, listing).await;
        match answer {
            Ok(views) => (views, None),
            Err(error) if recorded.is_empty() && is_not_a_volume_plugin(&error) => (Vec::new(), None),
            Err(error) => {
                let warning = format!("the volumes of plugin {driver} may be incomplete: {}", chain(&error));
                (recorded.into_iter().map(recorded_view).collect(), Some(warning))
            }
        }
    }

    /// Lists one plugin's volumes. A recorded volume that the plugin omits is forgotten if it is unused and `Get` does
    /// not find it either. Otherwise it is listed from its record.
    async fn list_one(
        &self,
        driver: &str,
        recorded: &[PluginVolume],
        used: &BTreeSet<String>,
    ) -> Result<Vec<PluginVolumeView>, VolumeError> {
        let plugin = self.lookup(driver).await?;
        let listed = list(&plugin).await?;
        let mut missing: BTreeMap<&str, &PluginVolume> =
            recorded.iter().map(|volume| (volume.name.as_str(), volume)).collect();
        let mut views = Vec::new();
        let is_global = self.is_global(&plugin).await;
        for found in listed.into_iter().filter(|found| is_valid_name(&found.name)) {
            let volume = missing.remove(found.name.as_str()).cloned();
            let volume = volume.unwrap_or_else(|| unrecorded(&found.name, plugin.name()));
            views.push(view(&plugin, volume, Reported { status: None, ..found }, is_global));
        }
        for (name, volume) in missing {
            let _lock = self.shared.records.lock(self.shared.records.directory(name)).await;
            let is_unused = !used.contains(name) && self.shared.records.containers(name)?.is_empty();
            if is_unused && get_or_assume_missing(&plugin, name).await?.is_none() {
                self.forget(name).await?;
            } else {
                views.push(PluginVolumeView {
                    is_global,
                    ..recorded_view(volume.clone())
                });
            }
        }
        Ok(views)
    }

    /// Removes a volume from its plugin. The caller must check that no container has it. With `force`, this host forgets
    /// the volume if its plugin is not running, or can neither remove it nor say whether it exists.
    pub async fn remove_from_plugin(&self, name: &str, driver: &str, force: bool) -> Result<(), VolumeError> {
        let remove = async {
            let _lock = self.shared.records.lock(self.shared.records.directory(name)).await;
            // The `destroy` event takes the driver from the record, so one must exist until the event is sent.
            if self.plugin_volume(name)?.is_none() {
                self.record(unrecorded(name, driver)).await?;
            }
            if let Err(error) = self.unmount_and_remove(name, driver, force).await {
                let may_forget = force && is_plugin_absent(&error);
                if !may_forget {
                    return Err(error);
                }
            }
            self.notify(name, "destroy");
            self.forget(name).await
        };
        within(PLUGIN_DETACH_TIMEOUT, driver, REMOVE, remove).await
    }

    /// Unmounts the volume and sends `Remove`. A refusal counts as success if the plugin no longer has the volume or,
    /// with `force`, cannot say whether it has.
    async fn unmount_and_remove(&self, name: &str, driver: &str, force: bool) -> Result<(), VolumeError> {
        for container in self.shared.records.containers(name)? {
            let key = MountKey {
                volume: name.to_owned(),
                container,
            };
            if !self.unmount_if_unused(&key).await? {
                return Err(VolumeError::InUse(name.to_owned()));
            }
        }
        let plugin = self.lookup(driver).await?;
        let request = json!({ "Name": name });
        let Err(error) = plugin.call::<IgnoredAny>(REMOVE, &request, PLUGIN_DETACH_TIMEOUT).await else {
            return Ok(());
        };
        if matches!(error, PluginError::Rejected { .. }) {
            match get_or_confirm_missing(&plugin, name).await {
                Ok(None) => return Ok(()),
                Err(_) if force => return Ok(()),
                Ok(Some(_)) | Err(_) => {}
            }
        }
        Err(VolumeError::plugin("remove", name, error))
    }

    /// Removes a volume from its plugin, if it has one, and logs a failure. Blocks only briefly: a slow removal continues
    /// in the background, so that a container's removal does not depend on a plugin.
    pub fn discard_plugin_volume(&self, name: &str) {
        let (Ok(Some(volume)), Some(runtime)) = (self.plugin_volume(name), &self.shared.runtime) else {
            return;
        };
        let volumes = self.clone();
        // Nothing is sent: the channel closes when the removal has ended.
        let (done, finished) = mpsc::sync_channel::<()>(0);
        runtime.spawn(boxed(async move {
            let force = false;
            if let Err(error) = volumes.remove_from_plugin(&volume.name, &volume.driver, force).await {
                tracing::warn!(
                    volume = volume.name,
                    error = chain(&error),
                    "keeping an anonymous volume"
                );
            }
            drop(done);
        }));
        let _finished_or_slow = finished.recv_timeout(PLUGIN_SURVEY_TIMEOUT);
    }

    /// Saves this host's record of a volume. Fails if a local volume has the name.
    async fn record(&self, volume: PluginVolume) -> Result<(), VolumeError> {
        let volumes = self.clone();
        let directory = self.shared.records.directory(&volume.name);
        let saved = spawn_blocking(move || {
            let _names = volumes.lock_names();
            volumes.check_not_local(&volume.name)?;
            volumes.shared.records.save(&volume)
        });
        saved
            .await
            .map_err(|error| VolumeError::file("create volume", directory, io::Error::from(error)))?
    }

    /// Deletes this host's record of a volume, without calling the plugin.
    async fn forget(&self, name: &str) -> Result<(), VolumeError> {
        let volumes = self.clone();
        let owned_name = name.to_owned();
        let deleted = spawn_blocking(move || volumes.shared.records.delete(&owned_name)).await;
        deleted.map_err(|error| VolumeError::file("remove", self.shared.records.directory(name), error.into()))?
    }

    /// Returns whether a plugin's volumes have global scope, and caches the answer. A plugin need not implement the
    /// call, so a failure means local scope, and is not cached. If the call hangs, the time limit of the whole
    /// operation ends it.
    async fn is_global(&self, plugin: &Plugin) -> bool {
        let scopes = || {
            self.shared
                .global_plugins
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        if let Some(known) = scopes().get(plugin.name()) {
            return *known;
        }
        let Ok(response) = plugin
            .call::<Response>("VolumeDriver.Capabilities", &json!({}), PLUGIN_ATTACH_TIMEOUT)
            .await
        else {
            return false;
        };
        let is_global = response.capabilities.scope.eq_ignore_ascii_case("global");
        scopes().insert(plugin.name().to_owned(), is_global);
        is_global
    }

    fn is_local(&self, name: &str) -> Result<bool, VolumeError> {
        match self.inspect(name) {
            Ok(_) | Err(VolumeError::Unreadable { .. }) => Ok(true),
            Err(VolumeError::NotFound(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn check_not_local(&self, name: &str) -> Result<(), VolumeError> {
        let taken = || VolumeError::OtherDriver {
            name: name.to_owned(),
            driver: "local".to_owned(),
        };
        if self.is_local(name)? { Err(taken()) } else { Ok(()) }
    }

    pub(super) async fn lookup(&self, driver: &str) -> Result<Plugin, VolumeError> {
        self.shared
            .plugins
            .get(driver, Capability::Volume)
            .await
            .map_err(|error| VolumeError::driver(driver, error))
    }

    /// Finds the plugin of a known volume. It may still be starting.
    pub(super) async fn await_plugin(&self, volume: &PluginVolume) -> Result<Plugin, VolumeError> {
        let found = self.shared.plugins.wait_for(&volume.driver, Capability::Volume).await;
        found.map_err(|error| VolumeError::driver(&volume.driver, error))
    }
}

/// Gives an operation one time limit for all of its calls and locks. `method` is its main call.
pub(super) async fn within<T>(
    limit: Duration,
    driver: &str,
    method: &'static str,
    operation: impl Future<Output = Result<T, VolumeError>>,
) -> Result<T, VolumeError> {
    let timed_out = |_| {
        VolumeError::TimedOut(Box::new(PluginError::TimedOut {
            name: driver.to_owned(),
            method,
            limit,
        }))
    };
    timeout(limit, operation).await.map_err(timed_out)?
}

/// Looks a volume up in its plugin. Returns `None` only if it is certain that the plugin lacks the volume. The protocol
/// has no status for that, so an error from `Get` counts only if `List` succeeds and omits the volume.
async fn get_or_confirm_missing(plugin: &Plugin, name: &str) -> Result<Option<Reported>, VolumeError> {
    let request = json!({ "Name": name });
    let error = match plugin.call::<Response>(GET, &request, PLUGIN_ATTACH_TIMEOUT).await {
        Ok(response) => return Ok(response.volume),
        Err(error) => error,
    };
    if matches!(error, PluginError::Rejected { .. }) && list(plugin).await?.iter().all(|listed| listed.name != name) {
        return Ok(None);
    }
    Err(VolumeError::plugin("get", name, error))
}

/// Returns whether a recorded volume was deleted directly in its plugin, and is now wanted with other options.
async fn is_record_obsolete(
    plugin: &Plugin,
    record: &PluginVolume,
    wanted: &PluginVolume,
) -> Result<bool, VolumeError> {
    let has_same_driver = short_name(&record.driver) == short_name(&wanted.driver);
    let wants_other_options = !wanted.options.is_empty() && record.options != wanted.options;
    if !has_same_driver || !wants_other_options {
        return Ok(false);
    }
    // A record may be dropped only if it is certain that the volume is gone.
    Ok(get_or_confirm_missing(plugin, &wanted.name).await?.is_none())
}

/// Sends `Create`, and returns what the plugin then says about the volume.
async fn create(plugin: &Plugin, name: &str, options: &Labels) -> Result<Reported, VolumeError> {
    let request = json!({ "Name": name, "Opts": options });
    let created = plugin.call::<IgnoredAny>(CREATE, &request, PLUGIN_ATTACH_TIMEOUT).await;
    created.map_err(|source| VolumeError::plugin("create", name, source))?;
    match get_or_assume_missing(plugin, name).await {
        Ok(Some(details)) => Ok(details),
        // The volume exists now, so a failed `Get` only loses its details.
        Ok(None) | Err(_) => Ok(Reported::default()),
    }
}

async fn list(plugin: &Plugin) -> Result<Vec<Reported>, VolumeError> {
    match plugin.call::<Response>(LIST, &json!({}), PLUGIN_ATTACH_TIMEOUT).await {
        Ok(response) => Ok(response.volumes.unwrap_or_default()),
        Err(error) => Err(VolumeError::plugin("list", plugin.name(), error)),
    }
}

/// Returns whether the error says that the plugin is not installed or not running.
fn is_plugin_absent(error: &VolumeError) -> bool {
    let (VolumeError::Driver { source, .. } | VolumeError::Plugin { source, .. }) = error else {
        return false;
    };
    source.is_absent()
}

/// Returns whether the error says that the plugin is of another kind, or has just been removed or disabled.
fn is_not_a_volume_plugin(error: &VolumeError) -> bool {
    let VolumeError::Driver { source, .. } = error else {
        return false;
    };
    matches!(
        **source,
        PluginError::NotFound { .. }
            | PluginError::Disabled(_)
            | PluginError::WrongKind { .. }
            | PluginError::Unsupported(_)
    )
}

/// Looks a volume up in its plugin, and treats any error response as a missing volume. That is safe before `Create`,
/// which the plugin can refuse, and after a `List` that omitted the volume.
async fn get_or_assume_missing(plugin: &Plugin, name: &str) -> Result<Option<Reported>, VolumeError> {
    let request = json!({ "Name": name });
    match plugin.call::<Response>(GET, &request, PLUGIN_ATTACH_TIMEOUT).await {
        Ok(response) => Ok(response.volume),
        Err(PluginError::Rejected { .. }) => Ok(None),
        Err(error) => Err(VolumeError::plugin("get", name, error)),
    }
}

fn is_valid_name(name: &str) -> bool {
    (1..=PLUGIN_VOLUME_NAME_MAX).contains(&name.len()) && !name.contains(char::is_control)
}

/// Fails if the recorded volume has another driver or other options than the wanted one. Empty options on either side
/// match any, because a volume that was discovered in its plugin has no recorded options.
fn check_same(known: &PluginVolume, wanted: &PluginVolume) -> Result<(), VolumeError> {
    if short_name(&known.driver) != short_name(&wanted.driver) {
        return Err(VolumeError::OtherDriver {
            name: known.name.clone(),
            driver: known.driver.clone(),
        });
    }
    if !known.options.is_empty() && !wanted.options.is_empty() && known.options != wanted.options {
        return Err(VolumeError::OtherPluginOptions(known.name.clone()));
    }
    Ok(())
}

/// Describes a volume that a plugin has and this host has no record of.
fn unrecorded(name: &str, driver: &str) -> PluginVolume {
    PluginVolume {
        name: name.to_owned(),
        driver: driver.to_owned(),
        ..PluginVolume::default()
    }
}

fn recorded_view(volume: PluginVolume) -> PluginVolumeView {
    PluginVolumeView {
        volume,
        ..PluginVolumeView::default()
    }
}

fn view(plugin: &Plugin, volume: PluginVolume, found: Reported, is_global: bool) -> PluginVolumeView {
    PluginVolumeView {
        volume,
        mountpoint: found
            .mountpoint
            .filter(|path| !path.is_empty())
            .map(|path| plugin.host_path(path.as_ref())),
        // Go writes an unset time as the year 1.
        created_at: found
            .created_at
            .filter(|time| !time.is_empty() && !time.starts_with("0001-")),
        status: found.status.unwrap_or_default(),
        is_global,
    }
}

const CREATE: &str = "VolumeDriver.Create";
const GET: &str = "VolumeDriver.Get";
const LIST: &str = "VolumeDriver.List";
const REMOVE: &str = "VolumeDriver.Remove";
