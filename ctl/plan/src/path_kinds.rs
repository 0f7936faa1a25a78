//! Tells the kinds of a host's paths apart: system paths, sockets and devices, and paths that may hold a user's data.

use std::path::Path;

use crate::disk::{Disk, Found};

/// Paths that every host has, with what is below them. A service that mounts one wants that of the host it runs on.
const SYSTEM_PATHS: &[&str] = &[
    "/proc",
    "/sys",
    "/boot",
    "/lib/modules",
    "/usr/lib/modules",
    "/usr/src",
    "/etc/localtime",
    "/etc/timezone",
    "/usr/share/zoneinfo",
    "/etc/machine-id",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/resolv.conf",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/group",
    "/etc/ssl/certs",
    "/etc/ca-certificates",
    "/usr/share/ca-certificates",
    "/etc/pki/ca-trust",
    "/usr/share/fonts",
    "/run/udev",
    "/dev/null",
    "/dev/zero",
    "/dev/random",
    "/dev/urandom",
    "/dev/log",
    "/dev/kmsg",
];

/// Returns whether every host has the path. `/` and `/dev/shm` count only by themselves, because the paths below them
/// may be a user's.
pub(crate) fn is_system_path(path: &Path) -> bool {
    path == Path::new("/")
        || path == Path::new("/dev/shm")
        || is_docker_directory(path)
        || SYSTEM_PATHS.iter().any(|system| path.starts_with(system))
}

/// Returns whether the path shows a node's containers or volumes. It need not exist, because the engine redirects it
/// to Shoal's. The paths below it may be a user's.
pub(crate) fn is_docker_directory(path: &Path) -> bool {
    [
        "/var/lib/docker",
        "/var/lib/docker/containers",
        "/var/lib/docker/volumes",
    ]
    .into_iter()
    .any(|directory| path == Path::new(directory))
}

/// Returns whether the path is a socket or a device. Its name counts too, because it may exist only on the nodes.
pub(crate) fn is_socket_or_device(path: &Path, disk: &dyn Disk) -> bool {
    let is_device = path.starts_with("/dev") && !path.starts_with("/dev/shm");
    let is_named_as_socket = path
        .extension()
        .is_some_and(|extension| extension == "sock" || extension == "socket");
    is_device || is_named_as_socket || disk.find(path) == Found::Socket
}

/// Returns whether losing the path could lose data. Temporary directories do not count, because a reboot empties them.
pub(crate) fn may_hold_data(path: &Path, disk: &dyn Disk) -> bool {
    let is_in_temporary = ["/run", "/var/run", "/tmp", "/dev/shm"]
        .into_iter()
        .any(|base| path.starts_with(base));
    // Desktops mount removable disks under /run/media.
    let is_temporary = is_in_temporary && !path.starts_with("/run/media");
    !is_system_path(path) && !is_socket_or_device(path, disk) && !is_temporary
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_directories_are_system_paths_but_not_what_is_in_them() {
        for (relative, expected) in [
            ("", true),
            ("containers/", true),
            ("volumes", true),
            ("volumes/db/_data", false),
            ("wiki", false),
        ] {
            let path = Path::new("/var/lib/docker").join(relative);
            assert_eq!(is_system_path(&path), expected, "{relative}");
        }
    }
}
