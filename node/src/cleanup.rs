//! `shoald cleanup`: stops the containers and their supervisor, the keeper, and undoes Shoal's changes to the kernel.
//!
//! The host ends up as after a reboot without Shoal. Nothing in the data root is deleted. Every step is idempotent, so
//! an interrupted cleanup can be repeated.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nix::mount::{MntFlags, umount2};
use shoal_api::ListenAddress;
use shoal_fs::mount_table::{self, MountEntry};
use shoal_fs::{chain, remove_tree};

use crate::plugins;
use crate::roots::Roots;
use crate::settings::Settings;

/// What Shoal creates in the exec root. Anything else there is left alone.
const EXEC_ROOT_DIRECTORIES: &[&str] = &[
    "api",
    "bpf",
    "container",
    "csi",
    "events",
    "keeper",
    "local",
    "netns",
    "network",
    "payloads",
    plugins::EXEC_DIRECTORY,
    shoal_worker::PROXY_DIRECTORY,
    shoal_worker::TUNNEL_DIRECTORY,
    shoal_engine::USERNS_DIRECTORY,
    "worker",
];
const EXEC_ROOT_FILES: &[&str] = &["data-root", "format-version", "shoald.lock"];

/// Cleans up after the daemon that has these settings, which must not be running.
pub fn cleanup(settings: &Settings) -> ExitCode {
    match run(settings) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("shoald: {message}");
            ExitCode::FAILURE
        }
    }
}

fn run(settings: &Settings) -> Result<(), String> {
    let _roots = Roots::lock(&settings.data_root, &settings.exec_root).map_err(|error| match error {
        crate::roots::RootError::InUse { flag, path } => {
            format!(
                "shoald is running with the {flag} {}: stop it before the cleanup",
                path.display()
            )
        }
        other => chain(&other),
    })?;
    let keeper = settings.exec_root.join("keeper");
    let stopped =
        shoal_runtime::keeper::cleanup(&keeper, settings.cgroup_parent.as_deref()).map_err(|error| chain(&error))?;
    shoal_engine::Background::remove_cgroups(settings.cgroup_parent.as_deref());
    println!("containers stopped: {stopped}");

    let network = shoal_network::clean_up(&settings.exec_root);
    for removed in &network.removed {
        println!("removed {removed}");
    }
    if !network.failed.is_empty() {
        return Err(network.failed.join("\nshoald: "));
    }

    let data_root = fs::canonicalize(&settings.data_root).map_err(failed("resolve", &settings.data_root))?;
    let exec_root = fs::canonicalize(&settings.exec_root).map_err(failed("resolve", &settings.exec_root))?;
    plugins::release_mounts(&data_root).map_err(|error| chain(&error))?;
    let mounts = mount_table::read().map_err(failed("read", Path::new(mount_table::PATH)))?;
    for mount in own_mounts(mounts, &data_root, &exec_root) {
        umount2(&mount, MntFlags::MNT_DETACH)
            .map_err(io::Error::from)
            .map_err(failed("unmount", &mount))?;
    }
    remove_sockets(settings)?;
    // If the roots are the same directory, these names also hold persistent data.
    if exec_root != data_root {
        empty_exec_root(&exec_root, &data_root)?;
    }
    Ok(())
}

/// Returns the mount points of containers and volumes, the last mounted first. An administrator's mounts, such as a
/// disk for all volumes, are not included.
fn own_mounts(mounts: Vec<MountEntry>, data_root: &Path, exec_root: &Path) -> Vec<PathBuf> {
    let is_below =
        |mount: &Path, directory: PathBuf| mount.parent().is_some_and(|parent| parent.starts_with(directory));
    let is_own = |mount: &PathBuf| {
        let is_in_exec_root = EXEC_ROOT_DIRECTORIES
            .iter()
            .any(|name| mount.starts_with(exec_root.join(name)));
        let is_of_container = is_below(mount, data_root.join("container"));
        let is_of_volume = is_below(mount, data_root.join("volumes")) && mount.ends_with("_data");
        is_in_exec_root || is_of_container || is_of_volume
    };
    mounts.into_iter().map(|mount| mount.point).filter(is_own).collect()
}

/// Removes the API's socket files, unless something else, such as systemd, listens on them.
fn remove_sockets(settings: &Settings) -> Result<(), String> {
    for host in &settings.api.hosts {
        if let ListenAddress::Unix(path) = host
            && UnixStream::connect(path).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
        {
            fs::remove_file(path).map_err(failed("remove", path))?;
        }
    }
    crate::docker_socket::remove(settings).map_err(|error| format!("failed to remove the link docker.sock: {error}"))
}

/// Removes what Shoal has created in the exec root, except for a directory that contains the data root.
fn empty_exec_root(exec_root: &Path, data_root: &Path) -> Result<(), String> {
    for name in EXEC_ROOT_DIRECTORIES.iter().chain(EXEC_ROOT_FILES) {
        let path = exec_root.join(name);
        if *name == "csi" {
            // A plugin may still mount a volume on csi/ID/NAME, so nothing there is removed recursively.
            remove_empty_directories(&path, 2);
        } else if !data_root.starts_with(&path) {
            remove_tree(&path).map_err(failed("remove", &path))?;
        }
    }
    // The directory stays if it holds other files or is a mount point.
    drop(fs::remove_dir(exec_root));
    Ok(())
}

/// Removes `path` and the directories up to `depth` levels below it, as far as they are empty. Errors are ignored.
fn remove_empty_directories(path: &Path, depth: u8) {
    if depth > 0
        && let Ok(entries) = fs::read_dir(path)
    {
        for entry in entries.flatten() {
            remove_empty_directories(&entry.path(), depth - 1);
        }
    }
    drop(fs::remove_dir(path));
}

fn failed(action: &str, path: &Path) -> impl FnOnce(io::Error) -> String {
    let context = format!("failed to {action} {}", path.display());
    move |error| format!("{context}: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaves_an_administrators_mounts_alone() {
        let points = [
            "/run",
            "/run/user/0",
            "/run/payloads",
            "/my\\040data",
            "/my\\040data/container",
            "/my\\040data/container/1/root",
            "/my\\040data/volumes",
            "/my\\040data/volumes/share/_data",
        ];
        let mountinfo = points
            .map(|point| format!("1 1 0:1 / {point} rw - tmpfs none rw"))
            .join("\n");
        assert_eq!(
            own_mounts(mount_table::parse(mountinfo), Path::new("/my data"), Path::new("/run")),
            [
                "/my data/volumes/share/_data",
                "/my data/container/1/root",
                "/run/payloads"
            ]
            .map(PathBuf::from)
        );
    }
}
