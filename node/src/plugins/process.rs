//! Starts and stops a plugin's container on the keeper, and manages the host's side of its propagated mount.
//!
//! The *propagated mount* is a host directory that is a shared mount, so that the host sees what the plugin mounts
//! there. Every function blocks, and the caller must hold the plugin's lock.

use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statfs::statfs;
use shoal_fs::mount_table::{self, MountEntry};
use shoal_runtime::client::Keeper;
use shoal_runtime::state::ContainerStatus;

use super::error::ManagedPluginError as Error;
use super::spec::container_spec;
use super::store::{DATA_DIRECTORY, Installed, PROPAGATED_MOUNT, create_private, discard};
use crate::limits::{PLUGIN_OUTPUT_CHARS_MAX, PLUGIN_POLL_INTERVAL, PLUGIN_STOP_TIMEOUT};

/// Returns `None` if the keeper has no container for the plugin.
pub(super) fn status(keeper: &Keeper, plugin: &Installed) -> Result<Option<ContainerStatus>, Error> {
    Ok(keeper
        .list()?
        .into_iter()
        .find(|state| state.id == plugin.container)
        .map(|state| state.status))
}

/// Starts a plugin that has no container.
pub(super) fn start(keeper: &Keeper, plugin: &Installed) -> Result<(), Error> {
    let spec = container_spec(plugin)?;
    // Start with an empty socket directory, because many plugins fail if their socket already exists.
    discard(&plugin.socket_directory);
    create_private(&plugin.socket_directory)?;
    create_private(&plugin.mountpoint())?;
    if let Some((_, directory)) = plugin.propagated_mount() {
        share(&directory)?;
    }
    keeper.run(&spec)?;
    Ok(())
}

/// Waits until a started plugin accepts connections. Fails if it exits first.
pub(super) fn await_socket(keeper: &Keeper, plugin: &Installed, timeout: Duration) -> Result<(), Error> {
    let socket = plugin.socket();
    let started = Instant::now();
    let reason = loop {
        let is_socket = fs::symlink_metadata(&socket).is_ok_and(|file| file.file_type().is_socket());
        if is_socket && UnixStream::connect(&socket).is_ok() {
            return Ok(());
        }
        if let Some(ContainerStatus::Exited(exit)) = status(keeper, plugin)? {
            break format!("exited with code {} before it listened on its socket", exit.code());
        }
        if started.elapsed() >= timeout {
            break format!("did not listen on {} within {} s", socket.display(), timeout.as_secs());
        }
        thread::sleep(PLUGIN_POLL_INTERVAL);
    };
    let log = plugin.log();
    let output = match last_output(&log) {
        Some(line) => format!("its output in {} ends with {line:?}", log.display()),
        None => "it wrote no output".to_owned(),
    };
    Err(Error::NotListening {
        name: plugin.name().to_owned(),
        reason,
        output,
    })
}

/// A line of the plugin's log file, which has Docker's `json-file` format.
#[derive(serde::Deserialize)]
struct LogLine {
    log: String,
}

/// Returns the last line that the plugin wrote.
pub(super) fn last_output(log: &Path) -> Option<String> {
    let text = fs::read_to_string(log).ok()?;
    let entry: LogLine = serde_json::from_str(text.lines().next_back()?).ok()?;
    Some(entry.log.trim_end().chars().take(PLUGIN_OUTPUT_CHARS_MAX).collect())
}

/// Stops the plugin if it runs, deletes its container and detaches its mounts from the host.
pub(super) fn stop(keeper: &Keeper, plugin: &Installed) -> Result<(), Error> {
    if status(keeper, plugin)?.is_some() {
        keeper.stop(&plugin.container, None, Some(PLUGIN_STOP_TIMEOUT))?;
        let signalled = Instant::now();
        while signalled.elapsed() < PLUGIN_STOP_TIMEOUT
            && matches!(status(keeper, plugin)?, Some(ContainerStatus::Running { .. }))
        {
            thread::sleep(PLUGIN_POLL_INTERVAL);
        }
        keeper.delete(&plugin.container)?;
    }
    if let Some((_, directory)) = plugin.propagated_mount() {
        unshare(&directory)?;
    }
    Ok(())
}

/// Detaches the mounts of all plugins in a data root, after their processes have ended.
pub(crate) fn release_mounts(data_root: &Path) -> Result<(), Error> {
    let Ok(plugins) = data_root.join(DATA_DIRECTORY).canonicalize() else {
        return Ok(());
    };
    for entry in fs::read_dir(&plugins).map_err(Error::file("list", &plugins))?.flatten() {
        unshare(&entry.path().join(PROPAGATED_MOUNT))?;
    }
    Ok(())
}

/// Makes the directory a shared mount, whether or not the mount that contains it is shared. If it already is one, only
/// the FUSE mounts that died with the previous process are detached, so that the plugin can mount there again.
fn share(directory: &Path) -> Result<(), Error> {
    let mounts = mounts_in(directory)?;
    for entry in mounts.iter().filter(|entry| entry.file_system.starts_with("fuse")) {
        if statfs(&entry.point).err() == Some(Errno::ENOTCONN) {
            detach(&entry.point)?;
        }
    }
    if !mounts.iter().any(|entry| entry.point == directory) {
        fs::create_dir_all(directory).map_err(Error::file("create", directory))?;
        let bound = mount(Some(directory), directory, None::<&str>, MsFlags::MS_BIND, None::<&str>);
        bound.map_err(Error::file("mount", directory))?;
        // The new mount may be a peer of the mount that contains it, which would then repeat each of the plugin's
        // mounts. Making it private first gives it a peer group of its own.
        set_propagation(directory, MsFlags::MS_PRIVATE)?;
    }
    set_propagation(directory, MsFlags::MS_SHARED)
}

/// Detaches every mount that is stacked on the directory.
fn unshare(directory: &Path) -> Result<(), Error> {
    for _ in mounts_in(directory)?.iter().filter(|entry| entry.point == directory) {
        // The plugin may have bound a host directory here. Make the mounts private first, so that detaching them does
        // not propagate and unmount that directory's own submounts.
        set_propagation(directory, MsFlags::MS_PRIVATE | MsFlags::MS_REC)?;
        detach(directory)?;
    }
    Ok(())
}

fn mounts_in(directory: &Path) -> Result<Vec<MountEntry>, Error> {
    let all = mount_table::read().map_err(Error::file("read", Path::new(mount_table::PATH)))?;
    Ok(all
        .into_iter()
        .filter(|entry| entry.point.starts_with(directory))
        .collect())
}

fn set_propagation(point: &Path, flags: MsFlags) -> Result<(), Error> {
    mount(None::<&str>, point, None::<&str>, flags, None::<&str>).map_err(Error::file("set the propagation of", point))
}

fn detach(point: &Path) -> Result<(), Error> {
    umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).map_err(Error::file("unmount", point))
}
