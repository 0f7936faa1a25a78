//! Obtains the API's listening sockets: from the service manager, from the keeper (the container supervisor, which
//! outlives the daemon), or by binding them.
//!
//! A bind mount of a socket refers to the file, not to its path. The keeper therefore holds a socket that a container
//! mounts, and the next daemon serves that socket instead of binding a new one. A socket that systemd passes is called
//! *activated*. The file of an activated or held socket is never removed.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::PathBuf;

use shoal_api::{ListenAccess, ListenAddress, ListenError, Listener};
use shoal_engine::held_api_socket;

use crate::settings::Settings;
use crate::systemd::ActivatedSocket;

/// The activated sockets do not agree with the settings.
#[derive(Debug, thiserror::Error)]
pub enum ActivationError {
    #[error(
        "systemd passed no socket for --host {0}: start shoald through its socket unit, or use unix:// or tcp:// instead"
    )]
    Missing(ListenAddress),
    #[error(
        "systemd passed the socket {0}, which --host does not name: add fd:// or that address to --host, or remove it \
         from the socket unit"
    )]
    Unnamed(ListenAddress),
    #[error(transparent)]
    Socket(#[from] ListenError),
}

/// The sockets that the service manager passed.
#[derive(Debug)]
pub(crate) struct Activation(Vec<(ListenAddress, ActivatedSocket)>);

/// The API's sockets.
#[derive(Debug, Default)]
pub(crate) struct ApiSockets {
    pub(crate) listeners: Vec<Listener>,
    /// Duplicates of the Unix listeners, for containers that mount them.
    pub(crate) mountable: Vec<(PathBuf, OwnedFd)>,
    /// The addresses that do not belong to the service manager.
    pub(crate) own: Vec<ListenAddress>,
}

impl Activation {
    pub(crate) fn new(sockets: Vec<ActivatedSocket>) -> Result<Self, ActivationError> {
        let mut addressed = Vec::new();
        for activated in sockets {
            addressed.push((ListenAddress::of_socket(&activated.socket)?, activated));
        }
        Ok(Self(addressed))
    }

    /// Returns the addresses to serve: `hosts` with each `fd://` replaced, and every activated Unix socket, whose
    /// clients would otherwise wait forever. A TCP socket has no file permissions, so `hosts` must name it.
    pub(crate) fn resolve(&self, hosts: &[ListenAddress]) -> Result<Vec<ListenAddress>, ActivationError> {
        let mut addresses = Vec::new();
        for host in hosts {
            let ListenAddress::Activated(name) = host else {
                addresses.push(host);
                continue;
            };
            // `fd://` selects every activated socket, and `fd://NAME` those with that name.
            let mut has_match = false;
            for (address, socket) in &self.0 {
                if name.as_ref().is_none_or(|name| *name == socket.name) {
                    addresses.push(address);
                    has_match = true;
                }
            }
            if !has_match {
                return Err(ActivationError::Missing(host.clone()));
            }
        }
        for (address, _) in &self.0 {
            if matches!(address, ListenAddress::Tcp(_)) && !addresses.contains(&address) {
                return Err(ActivationError::Unnamed(address.clone()));
            }
            addresses.push(address);
        }
        // Remove duplicates.
        let mut resolved: Vec<ListenAddress> = Vec::new();
        for address in addresses {
            if !resolved.iter().any(|earlier| earlier.is_same(address)) {
                resolved.push(address.clone());
            }
        }
        Ok(resolved)
    }

    /// Opens a listener for each host of `settings`, which must be resolved. Call it with the roots locked, in the
    /// context of the runtime that serves the API.
    pub(crate) async fn listen(
        mut self,
        settings: &Settings,
        access: &ListenAccess,
    ) -> Result<ApiSockets, ListenError> {
        let mut sockets = ApiSockets::default();
        for host in &settings.api.hosts {
            let activated = self.0.iter().position(|(address, _)| address.is_same(host));
            let listener = if let Some(index) = activated {
                // The socket unit decides who may connect, unless the daemon's settings name a group.
                if settings.api.has_explicit_group {
                    host.set_socket_access(access.group)?;
                }
                let (_, activated) = self.0.swap_remove(index);
                host.adopt(activated.socket, access)?
            } else {
                sockets.own.push(host.clone());
                match held_socket(settings, host) {
                    Some(socket) => {
                        host.set_socket_access(access.group)?;
                        host.adopt(socket, access)?
                    }
                    None => host.bind(access).await?,
                }
            };
            if let ListenAddress::Unix(path) = host {
                sockets.mountable.push((path.clone(), listener.duplicate()?));
            }
            sockets.listeners.push(listener);
        }
        if let Err(error) = listen_for_tasks(settings, &mut sockets).await {
            tracing::warn!(
                error = shoal_fs::chain(&*error),
                "failed to open the read-only socket; tasks with the label shoal.api cannot start"
            );
        }
        Ok(sockets)
    }
}

/// Opens the read-only socket for tasks. Any user of a container may connect. The directory keeps the host's users out.
async fn listen_for_tasks(settings: &Settings, sockets: &mut ApiSockets) -> Result<(), Box<dyn std::error::Error>> {
    let path = shoal_worker::task_socket(&settings.exec_root);
    let directory = path.with_file_name("");
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let host = ListenAddress::Unix(path.clone());
    let access = ListenAccess { tls: None, group: None };
    let listener = match held_socket(settings, &host) {
        Some(socket) => host.adopt(socket, &access)?,
        None => host.bind(&access).await?,
    };
    fs::set_permissions(&path, fs::Permissions::from_mode(0o666))?;
    sockets.mountable.push((path, listener.duplicate()?));
    sockets.own.push(host);
    if let Listener::Unix(listener) = listener {
        sockets.listeners.push(Listener::Tasks(listener));
    }
    Ok(())
}

/// Removes the files of a stopped daemon's own sockets, except those that containers mount.
pub(crate) fn remove_socket_files(settings: &Settings, own: &[ListenAddress]) {
    for host in own {
        if held_socket(settings, host).is_none() {
            host.remove_socket_file();
        }
    }
}

/// Returns the socket that the keeper holds for `host` because a container mounts it, if there is one.
fn held_socket(settings: &Settings, host: &ListenAddress) -> Option<OwnedFd> {
    match host {
        ListenAddress::Unix(path) if path.exists() => held_api_socket(&settings.exec_root, path),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};
    use std::os::unix::net::UnixListener;

    use super::*;

    fn activated(name: &str, socket: impl Into<OwnedFd>) -> ActivatedSocket {
        ActivatedSocket {
            name: name.to_owned(),
            socket: socket.into(),
        }
    }

    #[test]
    fn unix_sockets_are_always_served_and_tcp_sockets_only_if_named() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("api.sock");
        std::os::unix::fs::symlink(".", directory.path().join("link")).unwrap();
        let remote = TcpListener::bind("127.0.0.1:0").unwrap();
        let unix = format!("unix://{}", path.display());
        let tcp = format!("tcp://{}", remote.local_addr().unwrap());
        let sockets = vec![
            activated("local", UnixListener::bind(&path).unwrap()),
            activated("remote", remote),
        ];
        let activation = Activation::new(sockets).unwrap();
        let resolve = |hosts: &[&str]| {
            let hosts: Vec<ListenAddress> = hosts.iter().map(|host| host.parse().unwrap()).collect();
            activation
                .resolve(&hosts)
                .map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(resolve(&["fd://"]).unwrap(), format!("{unix} {tcp}"));
        assert_eq!(resolve(&["fd://remote"]).unwrap(), format!("{tcp} {unix}"));
        let alias = format!("unix://{}/link/api.sock", directory.path().display());
        assert_eq!(resolve(&[&alias, &tcp]).unwrap(), format!("{alias} {tcp}"));
        assert!(matches!(resolve(&["fd://local"]), Err(ActivationError::Unnamed(_))));
        assert!(matches!(
            resolve(&["fd://", "fd://other"]),
            Err(ActivationError::Missing(_))
        ));
    }

    #[test]
    fn only_listening_stream_sockets_are_accepted() {
        let error = Activation::new(vec![activated("", UdpSocket::bind("127.0.0.1:0").unwrap())]).unwrap_err();
        assert!(error.to_string().contains("ListenStream"), "{error}");
    }
}
