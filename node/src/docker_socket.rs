//! Makes `/var/run/docker.sock` a symbolic link to Shoal's socket on hosts without Docker, or where Shoal has replaced
//! it.
//!
//! Invariants: only a daemon that is configured to listen on `/var/run/docker.sock` or `/var/run/shoal.sock` touches
//! the link. A file that belongs to another program is never changed. The link stays when the daemon stops, so it
//! remains valid through a restart.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt as _, symlink};
use std::os::unix::net::UnixStream;
use std::path::Path;

use shoal_api::ListenAddress;
use shoal_engine::ContainerDefaults;

use crate::settings::{DEFAULT_EXEC_ROOT, DEFAULT_SOCKET, Settings};

const DOCKER_SOCKET: &str = "/var/run/docker.sock";
/// Relative, so that the link also works in a container that mounts the whole directory.
const LINK_TARGET: &str = "shoal.sock";
/// Where packages, snaps and Docker's static archives put dockerd.
const PROGRAM_DIRECTORIES: [&str; 6] = [
    "/usr/bin",
    "/usr/sbin",
    "/usr/local/bin",
    "/usr/local/sbin",
    "/snap/bin",
    "/opt/bin",
];

/// Creates or removes the link for a daemon that is about to serve `hosts`.
pub(crate) fn update(hosts: &[ListenAddress]) {
    // The marker file contains `host` if Shoal has replaced Docker on this host, even if dockerd is still installed.
    let is_replaced = fs::read_to_string(ContainerDefaults::SOCKET_MARKER).is_ok_and(|text| text.trim() == "host");
    let has_docker = !is_replaced
        && PROGRAM_DIRECTORIES
            .iter()
            .any(|directory| Path::new(directory).join("dockerd").exists());
    if let Err(error) = update_link(Path::new(DOCKER_SOCKET), hosts, has_docker) {
        tracing::warn!(%error, "failed to update the link {DOCKER_SOCKET}");
    }
}

/// Returns whether Docker's socket path leads to the daemon that listens on `hosts`.
pub(crate) fn is_served(hosts: &[ListenAddress]) -> bool {
    fs::canonicalize(DOCKER_SOCKET).is_ok_and(|socket| serves(hosts, &socket))
}

/// Removes the link, if a daemon with these settings may have created it.
///
/// # Errors
/// Fails if the link cannot be removed.
pub fn remove(settings: &Settings) -> io::Result<()> {
    let hosts = &settings.api.hosts;
    // The host's main daemon also serves the socket of its systemd unit, whatever its `hosts` are.
    if serves(hosts, Path::new(DEFAULT_SOCKET)) || settings.exec_root == Path::new(DEFAULT_EXEC_ROOT) {
        remove_link(Path::new(DOCKER_SOCKET))?;
    }
    Ok(())
}

fn update_link(link: &Path, hosts: &[ListenAddress], has_docker: bool) -> io::Result<()> {
    if serves(hosts, link) {
        // The daemon binds its own socket there.
        return remove_link(link);
    }
    if !serves(hosts, &link.with_file_name(LINK_TARGET)) {
        return Ok(());
    }
    if has_docker {
        remove_link(link)
    } else {
        create_link(link)
    }
}

fn serves(hosts: &[ListenAddress], path: &Path) -> bool {
    let address = ListenAddress::Unix(path.to_owned());
    hosts.iter().any(|host| host.is_same(&address))
}

fn create_link(link: &Path) -> io::Result<()> {
    // Removing Docker's package leaves its socket file until the next boot. Delete that file if nothing listens on it.
    let is_socket = fs::symlink_metadata(link).is_ok_and(|found| found.file_type().is_socket());
    if is_socket && UnixStream::connect(link).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
        fs::remove_file(link)?;
    }
    match symlink(LINK_TARGET, link) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        outcome => outcome,
    }
}

fn remove_link(link: &Path) -> io::Result<()> {
    if fs::read_link(link).is_ok_and(|target| target == Path::new(LINK_TARGET)) {
        fs::remove_file(link)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn link_exists_only_for_the_default_socket_on_a_host_without_docker() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("docker.sock");
        let is_linked_after = |names: &[&str], has_docker| {
            let hosts: Vec<_> = names
                .iter()
                .map(|name| ListenAddress::Unix(directory.path().join(name)))
                .collect();
            update_link(&link, &hosts, has_docker).unwrap();
            link.is_symlink()
        };
        assert!(!is_linked_after(&["other.sock"], false));
        assert!(!is_linked_after(&["shoal.sock"], true));
        assert!(is_linked_after(&["shoal.sock"], false));
        assert!(is_linked_after(&["shoal.sock"], false), "a restart keeps the link");
        assert!(
            is_linked_after(&["other.sock"], true),
            "another daemon leaves the link alone"
        );
        assert!(!is_linked_after(&["shoal.sock"], true), "Docker was installed later");
        assert!(is_linked_after(&["shoal.sock"], false));
        assert!(
            !is_linked_after(&["shoal.sock", "docker.sock"], false),
            "the daemon binds the path itself"
        );
        assert_eq!(
            Path::new(DOCKER_SOCKET).with_file_name(LINK_TARGET),
            Path::new(DEFAULT_SOCKET)
        );
    }

    #[test]
    fn files_of_other_programs_are_kept_but_a_stale_socket_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("docker.sock");
        symlink("podman/podman.sock", &link).unwrap();
        create_link(&link).unwrap();
        remove_link(&link).unwrap();
        assert_eq!(fs::read_link(&link).unwrap(), Path::new("podman/podman.sock"));

        fs::remove_file(&link).unwrap();
        let _listener = UnixListener::bind(&link).unwrap();
        create_link(&link).unwrap();
        assert!(!link.is_symlink());

        fs::remove_file(&link).unwrap();
        nix::sys::stat::mknod(&link, nix::sys::stat::SFlag::S_IFSOCK, nix::sys::stat::Mode::S_IRWXU, 0).unwrap();
        create_link(&link).unwrap();
        assert_eq!(fs::read_link(&link).unwrap(), Path::new(LINK_TARGET));
    }
}
