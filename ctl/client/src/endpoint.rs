//! The selected daemon, with the other managers that may take its place.

use std::sync::Arc;

use shoal_console::error::{AddressOrigin, Error};

use crate::config::{ConfigDir, SwarmContext};
use crate::destination::Destination;
use crate::dialer::{Dialer, Stream};
use crate::host::{DaemonAddress, SshHost};
use crate::limits::{CONNECT_TIMEOUT, MANAGER_TIMEOUT};
use crate::managers::Managers;
use crate::ssh::RootShell;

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
