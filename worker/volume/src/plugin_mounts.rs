//! Mounts and unmounts the volumes of plugins. The mount ID that the plugin sees is the container's ID.
//!
//! Each mount of a volume for a container has a *link*: a symbolic link to the plugin's mount point (see
//! `plugin_records`).
//!
//! A link is written before `Mount` is sent, and removed after `Unmount` was answered, so every mount is undone, even
//! after a crash, a reboot or a timeout. Unmounting happens in the background: no container waits for it. A mount that
//! has stopped responding blocks every access to it, so the daemon touches it only on threads of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fs, io, thread};

use futures_util::future::join_all;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use shoal_fs::chain;
use shoal_plugin::{Plugin, PluginError};
use shoal_spawn::{boxed, spawn_blocking};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::hung_mounts::force_unmount;
use super::mounts::populate_mounted;
use super::plugin_records::{if_present, write_link};
use super::plugin_volumes::within;
use super::{MountSpec, PluginVolume, VolumeError, Volumes};
use crate::limits::{
    PLUGIN_ATTACH_TIMEOUT, PLUGIN_DETACH_TIMEOUT, PLUGIN_UNMOUNT_RETRY, STATFS_TIMEOUT, VOLUME_MOUNT_TIMEOUT,
};

/// Identifies the mount of one volume for one container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MountKey {
    pub(super) volume: String,
    /// The container's ID.
    pub(super) container: String,
}

/// The mounts that have users.
#[derive(Debug, Default)]
pub(super) struct PluginMounts(Mutex<BTreeMap<MountKey, Usage>>);

#[derive(Debug, Default)]
struct Usage {
    /// The container, and the daemon's own uses of its files, which are named `CONTAINER/ANYTHING`.
    users: BTreeSet<String>,
    is_mounted: bool,
}

/// The response to `Mount`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct MountResponse {
    mountpoint: PathBuf,
}

/// A guard that releases a user's mounts if mounting fails or is cancelled.
struct Attempt<'a> {
    volumes: &'a Volumes,
    user: String,
    has_succeeded: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if !self.has_succeeded {
            self.volumes.release(&self.user);
        }
    }
}

impl Volumes {
    /// Returns the path of a container's link to a plugin's volume. It leads to the volume while that is mounted for
    /// the container, and dangles or is missing otherwise.
    #[must_use]
    pub fn plugin_link(&self, volume: &str, container: &str) -> PathBuf {
        self.shared.records.mounts(volume).join(container)
    }

    /// Returns the [link](Self::plugin_link) with which a path begins, if any.
    #[must_use]
    pub fn plugin_link_of<'a>(&self, volume: &str, path: &'a Path) -> Option<&'a Path> {
        let mounts = self.shared.records.mounts(volume);
        path.ancestors().find(|ancestor| ancestor.parent() == Some(&mounts))
    }

    /// Adds `spec.container` as a user of the volume, and mounts and populates the volume if necessary.
    pub(super) async fn mount_in_plugin(&self, volume: PluginVolume, spec: MountSpec) -> Result<(), VolumeError> {
        // A user named `CONTAINER/ANYTHING` shares the mount of its container.
        let container = spec.container.split('/').next().unwrap_or_default();
        let key = MountKey {
            volume: volume.name.clone(),
            container: container.to_owned(),
        };
        let driver = volume.driver.clone();
        let link = self.plugin_link(&key.volume, &key.container);
        self.plugin_mounts()
            .entry(key.clone())
            .or_default()
            .users
            .insert(spec.container.clone());
        let mut attempt = Attempt {
            volumes: self,
            user: spec.container.clone(),
            has_succeeded: false,
        };
        // The call runs in a Tokio task of its own, which finishes it even if the caller stops waiting. An `Unmount`
        // therefore cannot overtake it.
        let volumes = self.clone();
        let mounting = shoal_spawn::spawn(async move { volumes.mount_once(&volume, &key).await });
        let mounted = async {
            mounting
                .await
                .map_err(|error| VolumeError::file("mount", &link, error.into()))?
        };
        let is_new_mount = within(PLUGIN_ATTACH_TIMEOUT, &driver, MOUNT, mounted).await?;
        if is_new_mount || spec.content.is_some() {
            self.read_and_populate(link, spec).await?;
        }
        attempt.has_succeeded = true;
        Ok(())
    }

    /// Sends `Mount`, unless the volume is mounted or has lost its users meanwhile. Returns whether it was sent.
    async fn mount_once(&self, volume: &PluginVolume, key: &MountKey) -> Result<bool, VolumeError> {
        let link = self.plugin_link(&key.volume, &key.container);
        let _lock = self.shared.records.lock(link.clone()).await;
        if self.plugin_mounts().get(key).is_none_or(|usage| usage.is_mounted) {
            return Ok(false);
        }
        let plugin = self.await_plugin(volume).await?;
        // Plugins refuse or double-count an ID that is still mounted from the container's last run.
        if link.is_symlink() {
            unmount(&plugin, key, &link).await?;
        }
        // Write a dangling link first, so that the mount is undone even if the daemon dies during the call.
        set_link(&link, None).await?;
        let failed = |source| VolumeError::plugin("error while mounting volume", &volume.name, source);
        let request = json!({ "Name": key.volume, "ID": key.container });
        let response = plugin
            .call::<MountResponse>(MOUNT, &request, PLUGIN_ATTACH_TIMEOUT)
            .await;
        match response {
            Ok(MountResponse { mountpoint }) if mountpoint.is_absolute() => {
                let target = checked_host_path(plugin, &mountpoint, &key.volume).await?;
                set_link(&link, Some(target)).await?;
                self.plugin_mounts()
                    .entry(key.clone())
                    .and_modify(|usage| usage.is_mounted = true);
                Ok(true)
            }
            Ok(_) => Err(failed(PluginError::InvalidResponse {
                name: volume.driver.clone(),
                method: MOUNT,
            })),
            Err(error) => {
                // The plugin has certainly not mounted the volume in these cases. After any other error it may have, so
                // the link stays and causes an `Unmount`.
                if error.is_absent() || matches!(error, PluginError::Rejected { .. }) {
                    remove_link(&link)?;
                }
                Err(failed(error))
            }
        }
    }

    /// Checks that a mounted volume responds, and populates it if it is empty. The thread that does so keeps the lock
    /// even after a timeout, so a volume that hangs costs one thread however often it is tried.
    async fn read_and_populate(&self, link: PathBuf, spec: MountSpec) -> Result<(), VolumeError> {
        let records = &self.shared.records;
        let name = spec.volume.clone();
        let read = async {
            let lock = records.lock(records.mounts(&name)).await;
            let data = link.clone();
            let work = move || {
                let _lock = lock;
                let read_only = false;
                populate_mounted(&data, &spec, read_only)
            };
            on_thread(work)
                .await
                .map_err(|error| VolumeError::file("read", &link, error))?
        };
        let outcome = timeout(VOLUME_MOUNT_TIMEOUT, read).await;
        outcome.unwrap_or_else(|_| Err(VolumeError::Unresponsive(name.clone())))
    }

    /// Removes a user from all mounts, and unmounts those that have no user left.
    pub(super) fn release_plugin_mounts(&self, user: &str) {
        let mut unused = Vec::new();
        self.plugin_mounts().retain(|key, usage| {
            usage.users.remove(user);
            let is_unused = usage.users.is_empty();
            if is_unused {
                unused.push(key.clone());
            }
            !is_unused
        });
        for key in unused {
            self.unmount_in_background(key);
        }
    }

    /// Keeps the mounts that a previous daemon made for a container, if `is_used` accepts their volume and container.
    pub(super) fn keep_plugin_mounts(&self, is_used: impl Fn(&MountKey) -> bool) {
        for key in self.mounts_on_disk().into_iter().filter(is_used) {
            self.plugin_mounts().insert(
                key.clone(),
                Usage {
                    users: [key.container].into(),
                    is_mounted: true,
                },
            );
        }
    }

    /// Unmounts the plugin volumes of containers that exited while no daemon was running.
    pub(super) fn release_unused_plugin_mounts(&self) {
        for key in self.mounts_on_disk() {
            self.unmount_in_background(key);
        }
    }

    /// Makes one attempt to unmount each volume of a plugin that no container uses, and waits for it.
    pub async fn finish_plugin_unmounts(&self) {
        join_all(self.mounts_on_disk().iter().map(|key| self.unmount_if_unused(key))).await;
    }

    /// Unmounts a volume unless it is in use. Retries until the plugin has answered, or the volume is used again or
    /// removed.
    fn unmount_in_background(&self, key: MountKey) {
        let Some(runtime) = &self.shared.runtime else {
            return;
        };
        let volumes = self.clone();
        runtime.spawn(boxed(async move {
            for attempt in 0_u64.. {
                let Err(error) = volumes.unmount_if_unused(&key).await else {
                    return;
                };
                if attempt == 0 {
                    tracing::warn!(
                        volume = key.volume,
                        error = chain(&error),
                        "failed to unmount a volume; retrying"
                    );
                }
                sleep(PLUGIN_UNMOUNT_RETRY).await;
            }
        }));
    }

    /// Unmounts a volume for one container, if it is mounted. Returns false, and does nothing, if the mount has a user.
    pub(super) async fn unmount_if_unused(&self, key: &MountKey) -> Result<bool, VolumeError> {
        let link = self.plugin_link(&key.volume, &key.container);
        let _lock = self.shared.records.lock(link.clone()).await;
        if self.plugin_mounts().contains_key(key) {
            return Ok(false);
        }
        if let Some(volume) = self.plugin_volume(&key.volume)?
            && link.is_symlink()
        {
            let plugin = self.lookup(&volume.driver).await?;
            unmount(&plugin, key, &link).await?;
        }
        Ok(true)
    }

    /// Aborts the requests to those of a container's plugin volumes that do not respond. A killed process cannot exit
    /// until its open files on a FUSE file system are flushed, and the kernel waits for that without a time limit.
    pub async fn abort_hung_mounts(&self, container: &str) {
        let keys: Vec<MountKey> = self
            .plugin_mounts()
            .keys()
            .filter(|key| key.container == container)
            .cloned()
            .collect();
        join_all(keys.iter().map(|key| self.abort_if_hung(key))).await;
    }

    async fn abort_if_hung(&self, key: &MountKey) {
        let Ok(mountpoint) = fs::read_link(self.plugin_link(&key.volume, &key.container)) else {
            return;
        };
        let probed = mountpoint.clone();
        let probe = on_thread(move || rustix::fs::statfs(probed).is_ok());
        let responds = timeout(STATFS_TIMEOUT, probe).await.is_ok();
        if responds {
            return;
        }
        tracing::warn!(
            volume = key.volume,
            container = key.container,
            "a volume does not respond; forcing it to unmount"
        );
        let unmount = on_thread(move || force_unmount(&mountpoint));
        // Nothing is known about an attempt that has timed out or whose thread has failed.
        let Ok(Ok(outcome)) = timeout(STATFS_TIMEOUT, unmount).await else {
            return;
        };
        if let Err(error) = outcome {
            tracing::warn!(volume = key.volume, %error, "the volume stays mounted");
        }
    }

    /// Lists the mounts that have a link on disk. Unreadable records are skipped.
    fn mounts_on_disk(&self) -> Vec<MountKey> {
        let records = &self.shared.records;
        let mut keys = Vec::new();
        for volume in records.all().into_iter().flatten() {
            for container in records.containers(&volume.name).unwrap_or_default() {
                keys.push(MountKey {
                    volume: volume.name.clone(),
                    container,
                });
            }
        }
        keys
    }

    fn plugin_mounts(&self) -> MutexGuard<'_, BTreeMap<MountKey, Usage>> {
        self.shared
            .plugin_mounts
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Translates a plugin's mount point to a path on the host, and checks that it does not lead out of the plugin.
async fn checked_host_path(plugin: Plugin, mountpoint: &Path, volume: &str) -> Result<PathBuf, VolumeError> {
    let path = plugin.host_path(mountpoint);
    let check = on_thread(move || plugin.check_confined(&path).map(|()| path));
    let checked = timeout(VOLUME_MOUNT_TIMEOUT, check)
        .await
        .map_err(|_| VolumeError::Unresponsive(volume.to_owned()))?;
    checked
        .and_then(|path| path)
        .map_err(|error| VolumeError::file("mount", mountpoint, error))
}

/// Sends `Unmount` and removes the link.
///
/// If the plugin answers with an error, the link is removed anyway and the call is not retried. The error usually means
/// that the plugin has restarted and does not know the ID. Many plugins count the calls and ignore the ID, so a retry
/// could unmount the volume under another container.
async fn unmount(plugin: &Plugin, key: &MountKey, link: &Path) -> Result<(), VolumeError> {
    let MountKey { volume, container } = key;
    let request = json!({ "Name": volume, "ID": container });
    match plugin
        .call::<IgnoredAny>("VolumeDriver.Unmount", &request, PLUGIN_DETACH_TIMEOUT)
        .await
    {
        Ok(_) => {}
        Err(error @ PluginError::Rejected { .. }) => {
            tracing::warn!(volume, container, %error, "a plugin refused to unmount")
        }
        Err(error) => return Err(VolumeError::plugin("unmount", volume, error)),
    }
    remove_link(link)
}

/// Points a link at `target`. `None` writes a dangling link.
async fn set_link(link: &Path, target: Option<PathBuf>) -> Result<(), VolumeError> {
    let path = link.to_owned();
    let written = async { spawn_blocking(move || write_link(&path, target.as_deref())).await? };
    written
        .await
        .map_err(|error: io::Error| VolumeError::file("write", link, error))
}

fn remove_link(link: &Path) -> Result<(), VolumeError> {
    if_present(fs::remove_file(link)).map_err(|error| VolumeError::file("remove", link, error))
}

/// Runs work that may never return on a thread outside of any pool.
async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (reply, outcome) = oneshot::channel();
    thread::Builder::new()
        .name("volume".to_owned())
        .spawn(move || drop(reply.send(work())))?;
    outcome.await.map_err(|_| io::ErrorKind::Interrupted.into())
}

const MOUNT: &str = "VolumeDriver.Mount";
