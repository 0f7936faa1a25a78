//! Checks and saves the context through which a new swarm is used.

use shoal_client::host::{DEFAULT_SOCKET, DaemonAddress, SshHost};
use shoal_client::{Client, ConfigDir, SwarmContext};
use shoal_console::error::Error;

use crate::ssh::Destination;

/// Names the socket, so that `docker` does not reach a dockerd on the same host.
pub(crate) fn address(destination: &Destination) -> DaemonAddress {
    DaemonAddress::Ssh(SshHost {
        socket: Some(DEFAULT_SOCKET.to_owned()),
        ..destination.0.clone()
    })
}

/// Fails if the name belongs to another context. One that was made for these same hosts may be replaced.
pub(crate) fn check_free(config: &ConfigDir, name: &str, swarm: &str, hosts: &[Destination]) -> Result<(), Error> {
    let is_given = |manager: &DaemonAddress| hosts.iter().any(|host| address(host) == *manager);
    match config.swarm_context(name)? {
        Some(context) if context.swarm == swarm || context.managers.iter().all(is_given) => Ok(()),
        None if !config.has_context(name) => Ok(()),
        _ => Err(Error::usage(
            format!("the context {name:?} exists"),
            "choose another name with --context",
        )),
    }
}

/// Changes the managers of the context that `client` uses, if `swarm create` made it. Returns whether it did.
pub(crate) fn change_managers(client: &Client, change: impl FnOnce(&mut Vec<DaemonAddress>)) -> Result<bool, Error> {
    let Some(before) = client.endpoint().swarm_context() else {
        return Ok(false);
    };
    let mut context = SwarmContext::clone(before);
    change(&mut context.managers);
    if context.managers != before.managers {
        client.endpoint().config.save_swarm_context(&context)?;
    }
    Ok(true)
}
