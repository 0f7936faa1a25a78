//! The selected daemon, with the other managers that may take its place.

use std::sync::Arc;

use shoal_console::error::{AddressOrigin, Error, daemon_text};
use shoal_syntax::reason::ErrorCode;

use crate::config::{ConfigDir, SwarmContext};
use crate::destination::Destination;
use crate::dialer::{Dialer, Stream};
use crate::host::{DaemonAddress, SshHost};
use crate::limits::{CONNECT_TIMEOUT, MANAGER_TIMEOUT};
use crate::managers::Managers;
use crate::ssh::{DOCKER, RootShell};

/// A daemon and the settings for talking to it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub(crate) host: DaemonAddress,
    pub(crate) dialer: Dialer,
    /// The managers to fall back to over TLS. Set only for a context that verifies the daemon with its own CA, such as
    /// one that `user create` has written.
    pub(crate) managers: Option<Arc<Managers>>,
    /// The managers to fall back to over SSH. Set only for a context that `swarm create` has made.
    pub(crate) swarm: Option<Arc<SwarmContext>>,
    /// Whether `host` is another manager of `swarm` than the context's own.
    pub(crate) is_fallback: bool,
    pub config: ConfigDir,
}

impl Endpoint {
    /// Returns the daemon on the shell's host.
    pub fn through(shell: RootShell, config: ConfigDir) -> Self {
        let host = DaemonAddress::Ssh(shell.host.clone());
        let dialer = Dialer {
            origin: AddressOrigin::Flag,
            tls: None,
            shell: Some(Arc::new(shell)),
            ssh_timeout: CONNECT_TIMEOUT,
        };
        Self {
            host,
            dialer,
            managers: None,
            swarm: None,
            is_fallback: false,
            config,
        }
    }

    /// Returns the daemon at an SSH destination, as the user who logs in.
    pub fn over_ssh(destination: &Destination, config: ConfigDir) -> Self {
        let dialer = Dialer {
            origin: AddressOrigin::Flag,
            tls: None,
            shell: None,
            ssh_timeout: MANAGER_TIMEOUT,
        };
        Self {
            host: destination.daemon(),
            dialer,
            managers: None,
            swarm: None,
            is_fallback: false,
            config,
        }
    }

    /// Returns the daemon's host, if it is reached over SSH.
    pub fn ssh_host(&self) -> Option<&SshHost> {
        if let DaemonAddress::Ssh(host) = &self.host {
            Some(host)
        } else {
            None
        }
    }

    /// Returns the SSH destinations of the daemon, and of the other managers that its context names.
    pub fn ssh_destinations(&self) -> Vec<Destination> {
        let addresses = match &self.swarm {
            Some(context) => context.managers.as_slice(),
            None => std::slice::from_ref(&self.host),
        };
        let mut destinations = Vec::new();
        for address in addresses {
            if let DaemonAddress::Ssh(host) = address {
                let host = SshHost {
                    socket: None,
                    ..host.clone()
                };
                destinations.push(Destination { host });
            }
        }
        destinations
    }

    /// Returns the selected context, if `swarm create` has made it.
    pub fn swarm_context(&self) -> Option<&SwarmContext> {
        self.swarm.as_deref()
    }

    /// Replaces the advice to create a swarm, if the context names a swarm that its host has left.
    pub fn explain_lost_swarm(&self, error: Error) -> Error {
        let Some(context) = &self.swarm else { return error };
        match error {
            Error::Api { action, message, .. } if daemon_text::is_not_manager(&message) => Error::Task {
                message: format!("failed to {action}: {} is not a swarm manager any more", self.host),
                hint: context.reconnect_hint(),
            },
            Error::Several(errors) => {
                Error::Several(errors.into_iter().map(|error| self.explain_lost_swarm(error)).collect())
            }
            other => other,
        }
    }

    /// Replaces the advice to recover Shoal's swarm, if this is the dockerd of a migration. The error stays transient.
    pub(crate) fn explain_dockers_lost_leader(&self, mut error: Error) -> Error {
        let is_docker = self.dialer.shell.as_ref().is_some_and(|shell| shell.relay == DOCKER);
        if is_docker
            && let Error::Api { code, message, .. } = &mut error
            && matches!(code, Some(ErrorCode::NoLeader))
        {
            *code = None;
            *message = "Docker's swarm has no leader; start dockerd on its managers until `docker node ls` works, \
                        and run this command again"
                .to_owned();
        }
        error
    }

    pub fn is_unix_socket(&self) -> bool {
        matches!(self.host, DaemonAddress::Unix(_))
    }

    /// Returns the daemon's address, such as `unix:///var/run/shoal.sock`.
    pub fn address(&self) -> String {
        self.host.to_string()
    }

    /// Returns the manager that stands in for the context's own host, if that host is unavailable.
    pub(crate) fn substitute(&self) -> Option<DaemonAddress> {
        if self.is_fallback {
            return Some(self.host.clone());
        }
        self.managers.as_ref()?.chosen().filter(|chosen| *chosen != self.host)
    }

    /// Opens a byte stream to the daemon. A user's context falls back to the swarm's other managers.
    pub async fn dial(&self) -> Result<Box<dyn Stream>, Error> {
        match &self.managers {
            Some(managers) => managers.dial(&self.dialer, &self.host).await,
            None => self.dialer.dial(&self.host).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_whose_host_has_left_says_how_to_reconnect() {
        let refusal = || Error::Api {
            action: "list the nodes",
            status: 503,
            code: None,
            message: "This node is not a swarm manager.".to_owned(),
        };
        let destination: Destination = "host1".parse().unwrap();
        let mut endpoint = Endpoint::over_ssh(&destination, ConfigDir("unused".into()));
        assert!(endpoint.explain_lost_swarm(refusal()).report().contains("swarm init"));

        let context = SwarmContext::new("prod".to_owned(), "id".to_owned(), Vec::new());
        endpoint.swarm = Some(Arc::new(context));
        let report = endpoint.explain_lost_swarm(refusal()).report();
        assert!(report.contains("context connect --name prod"), "{report}");
        assert!(!report.contains("swarm init"), "{report}");
    }
}
