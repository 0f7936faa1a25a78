//! Decides which part of Docker's data a host path leads to, with its symbolic links resolved. Does no I/O.

use std::path::{Path, PathBuf};

use crate::inventory::{DockerHost, has_data};

/// Docker's default data root. shoald redirects or refuses some mounts of it.
pub(crate) const DEFAULT_DOCKER_ROOT: &str = "/var/lib/docker";

/// The directories in that root whose mounts shoald refuses, as in `shoal_engine`'s `docker_paths`.
const INTERNAL: [&str; 11] = [
    "btrfs",
    "buildkit",
    "containerd",
    "image",
    "network",
    "overlay2",
    "rootfs",
    "runtimes",
    "swarm",
    "vfs",
    "zfs",
];

/// A part of Docker's data.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DockerPath<'a> {
    /// The data of this volume. `below` is relative to its `_data`.
    InVolume { name: &'a str, below: PathBuf },
    /// The directory that has a volume's `_data`.
    AroundVolume,
    /// Below the directory `volumes`, but not in a volume's data. Nothing copies such a path.
    BesideVolumes,
    /// The data root, or anything else in it.
    InDataRoot,
}

/// Returns the path without symbolic links. One that `disk` has not resolved stays as it is.
pub(crate) fn real_path<'a>(host: &'a DockerHost, path: &'a str) -> &'a Path {
    Path::new(host.real_paths.get(path).map_or(path, String::as_str))
}

/// Returns the directory of Docker's volumes, as Docker names it.
pub(crate) fn volumes_directory(host: &DockerHost) -> String {
    format!("{}/volumes", host.info.docker_root_dir)
}

/// Returns whether shoald mounts its own directory for this bind source.
pub(crate) fn is_redirected(source: &str) -> bool {
    let below = Path::new(source).strip_prefix(DEFAULT_DOCKER_ROOT);
    below.is_ok_and(|below| ["", "volumes", "containers"].map(Path::new).contains(&below))
}

/// Returns whether shoald refuses this bind source, whatever files it has.
pub(crate) fn is_refused(source: &str, is_writable: bool) -> bool {
    let Ok(below) = Path::new(source).strip_prefix(DEFAULT_DOCKER_ROOT) else {
        return false;
    };
    let is_root = below == Path::new("");
    let is_of_one_container = below.starts_with("containers") && below != Path::new("containers");
    (is_root && is_writable) || is_of_one_container || INTERNAL.iter().any(|name| below.starts_with(name))
}

/// Returns `None` for a path outside of Docker's data.
pub(crate) fn locate<'a>(host: &'a DockerHost, path: &str) -> Option<DockerPath<'a>> {
    let root = &host.info.docker_root_dir;
    if root.is_empty() {
        return None;
    }
    let path = real_path(host, path);
    for volume in host.volumes.values().filter(|volume| has_data(volume)) {
        if let Ok(below) = path.strip_prefix(real_path(host, &volume.mountpoint)) {
            return Some(DockerPath::InVolume {
                name: &volume.name,
                below: below.to_owned(),
            });
        }
    }
    let volumes = volumes_directory(host);
    let volumes = real_path(host, &volumes);
    if host.volumes.keys().any(|name| path == volumes.join(name)) {
        Some(DockerPath::AroundVolume)
    } else if path != volumes && path.starts_with(volumes) {
        Some(DockerPath::BesideVolumes)
    } else if path == volumes || path.starts_with(real_path(host, root)) {
        Some(DockerPath::InDataRoot)
    } else {
        None
    }
}
