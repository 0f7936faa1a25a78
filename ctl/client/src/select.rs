//! Selects the daemon and the TLS settings from the global flags, the environment and Docker's contexts.
//!
//! The first of these wins: `--host` or `--context`, `SHOAL_HOST`, `DOCKER_HOST`, `DOCKER_CONTEXT`, the current context
//! in `config.json`, the default socket.
//!
//! If the selected daemon is down, the client never falls back to a later entry of that list. It only tries other
//! managers of the same swarm, and only if `user create` or `swarm create` has made the context.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_console::error::{AddressOrigin, Error, HostError};
use shoal_console::streams::note;

use crate::config::{ConfigDir, DEFAULT_CONTEXT, SwarmContext, is_missing};
use crate::dialer::Dialer;
use crate::endpoint::Endpoint;
use crate::host::{DEFAULT_SOCKET, DaemonAddress};
use crate::limits::{CONNECT_TIMEOUT, MANAGER_TIMEOUT};
use crate::managers::Managers;
use crate::tls::{TlsSettings, identity_in};

/// The global flags that select a daemon. The environment supplies what they leave open.
#[derive(Debug)]
pub struct Selection {
    /// The directory of Docker's client configuration.
    pub config: Option<PathBuf>,
    pub context: Option<String>,
    pub host: Option<String>,
    pub tls: TlsSelection,
}

/// Docker's five TLS flags.
#[derive(Debug, Default, PartialEq)]
pub struct TlsSelection {
    pub is_enabled: Option<bool>,
    pub verifies: Option<bool>,
    pub ca: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

/// Where the client's certificate and its key are stored.
#[derive(Debug)]
pub struct IdentityFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// A context's name, and the setting that has selected it.
struct SelectedContext {
    name: String,
    selected_by: &'static str,
}

/// The selected daemon, before its address is parsed and its TLS files are loaded.
struct SelectedDaemon {
    address: String,
    origin: AddressOrigin,
    tls: Option<TlsSettings>,
    /// The other managers to try over TLS.
    managers: Option<Arc<Managers>>,
    swarm: Option<Arc<SwarmContext>>,
}

impl SelectedDaemon {
    /// Applies the TLS settings only to a TCP address.
    fn into_endpoint(self, config: ConfigDir) -> Result<Endpoint, Error> {
        let host = self.host()?;
        let tls = match self.tls {
            Some(settings) if matches!(host, DaemonAddress::Tcp(..)) => Some(settings.load()?),
            _ => None,
        };
        // An unreachable manager is given up sooner if another one can take its place.
        let has_other_managers = self.swarm.as_ref().is_some_and(|swarm| !swarm.fallbacks().is_empty());
        let ssh_timeout = if has_other_managers {
            MANAGER_TIMEOUT
        } else {
            CONNECT_TIMEOUT
        };
        let dialer = Dialer {
            origin: self.origin,
            tls,
            shell: None,
            ssh_timeout,
        };
        Ok(Endpoint {
            host,
            dialer,
            managers: self.managers,
            swarm: self.swarm,
            is_fallback: false,
            config,
        })
    }

    fn host(&self) -> Result<DaemonAddress, Error> {
        DaemonAddress::parse(&self.address).map_err(|source| invalid_address(&self.address, &self.origin, source))
    }

    /// Removes the client's certificate from the TLS settings. If the daemon is verified, returns where the certificate
    /// is, or where it belongs if there is none yet.
    fn take_identity(&mut self) -> Option<IdentityFiles> {
        let tls = self.tls.as_mut()?;
        let identity = tls.identity.take();
        if !tls.verify {
            return None;
        }
        if let Some((certificate, key)) = identity {
            return Some(IdentityFiles { certificate, key });
        }
        let ca = tls.ca.as_ref()?;
        Some(IdentityFiles {
            certificate: ca.with_file_name("cert.pem"),
            key: ca.with_file_name("key.pem"),
        })
    }
}

impl Selection {
    /// Returns the directory of Docker's client configuration.
    pub fn config_dir(&self) -> ConfigDir {
        ConfigDir(self.config.clone().unwrap_or_else(default_config_dir))
    }

    /// Returns the name of the selected context.
    pub fn context_name(&self) -> Result<String, Error> {
        let selected = self.selected_context(&self.config_dir())?;
        Ok(selected.map_or_else(|| DEFAULT_CONTEXT.to_owned(), |context| context.name))
    }

    /// Returns the address that the context `default` stands for.
    pub fn default_address(&self) -> Result<String, Error> {
        Ok(self.daemon_without_context()?.address)
    }

    /// Selects the daemon and loads its TLS files. Does not connect.
    pub fn endpoint(&self) -> Result<Endpoint, Error> {
        let config = self.config_dir();
        self.select_daemon(&config)?.into_endpoint(config)
    }

    /// Like [`Self::endpoint`], without the client's certificate, which may have expired. Also returns where a new one
    /// belongs. Fails unless the daemon is reached over verified TLS.
    pub fn anonymous_endpoint(&self) -> Result<(Endpoint, IdentityFiles), Error> {
        let config = self.config_dir();
        let mut daemon = self.select_daemon(&config)?;
        let identity = daemon.take_identity();
        let endpoint = daemon.into_endpoint(config)?;
        match identity {
            Some(files) if endpoint.dialer.tls.is_some() => Ok((endpoint, files)),
            _ => Err(Error::usage(
                "a token is sent only over verified TLS",
                "select the context that shoal user create wrote",
            )),
        }
    }

    fn select_daemon(&self, config: &ConfigDir) -> Result<SelectedDaemon, Error> {
        match self.selected_context(config)? {
            Some(context) if context.name != DEFAULT_CONTEXT => self.daemon_of_context(config, context),
            _ => self.daemon_without_context(),
        }
    }

    fn daemon_of_context(&self, config: &ConfigDir, selected: SelectedContext) -> Result<SelectedDaemon, Error> {
        let SelectedContext { name, selected_by } = selected;
        let Some(context) = config.context(&name)? else {
            return Err(Error::NoContext { name, selected_by });
        };
        if self.has_tls_flags() {
            return Err(Error::usage(
                format!("conflicting options: TLS flags do not apply to context {name:?}"),
                "a context has its own TLS settings: remove the flags, or name the daemon with --host",
            ));
        }
        let swarm = context.of_swarm(&name).map(Arc::new);
        let tls = TlsSettings {
            verify: !context.skip_tls_verify,
            ca: Some(context.tls_dir.join("ca.pem")).filter(|path| !is_missing(path)),
            identity: identity_in(&context.tls_dir),
        };
        // Only the context's own CA can prove that another manager belongs to the same swarm.
        let verifies_with_own_ca = tls.verify && tls.ca.is_some() && context.host.starts_with("tcp://");
        let managers = if verifies_with_own_ca {
            Some(Arc::new(Managers::new(context.managers, context.managers_file)))
        } else {
            None
        };
        let uses_tls = context.skip_tls_verify || tls.ca.is_some() || tls.identity.is_some();
        Ok(SelectedDaemon {
            address: context.host,
            origin: AddressOrigin::Context { name, selected_by },
            tls: uses_tls.then_some(tls),
            managers,
            swarm,
        })
    }

    fn daemon_without_context(&self) -> Result<SelectedDaemon, Error> {
        let tls = self.tls.settings()?;
        // TLS flags without an address select Docker's TLS port on this host. The TLS variables alone do not.
        let has_tls_by_flag = tls.is_some() && self.has_tls_flags();
        let (origin, address) = match self.given_address() {
            Some(given) => given,
            None if has_tls_by_flag => (AddressOrigin::Default, "tcp://localhost:2376".to_owned()),
            None => (AddressOrigin::Default, local_socket().to_owned()),
        };
        Ok(SelectedDaemon {
            address,
            origin,
            tls,
            managers: None,
            swarm: None,
        })
    }

    fn has_tls_flags(&self) -> bool {
        self.tls != TlsSelection::default()
    }

    /// Returns `None` if no context is selected, or if an address overrides it.
    fn selected_context(&self, config: &ConfigDir) -> Result<Option<SelectedContext>, Error> {
        if let Some(name) = self.context.clone().filter(|name| !name.is_empty()) {
            if self.host.is_some() {
                return Err(Error::usage(
                    "conflicting options: cannot specify both --host and --context",
                    "remove one of them",
                ));
            }
            return Ok(Some(SelectedContext {
                name,
                selected_by: "--context",
            }));
        }
        let context_variable = variable("DOCKER_CONTEXT");
        if let Some((origin, _address)) = self.given_address() {
            if matches!(origin, AddressOrigin::DockerHost)
                && let Some(name) = context_variable
                && name != DEFAULT_CONTEXT
            {
                note(&format!(
                    "WARNING: DOCKER_HOST overrides DOCKER_CONTEXT; not using context {name:?}"
                ));
            }
            return Ok(None);
        }
        if let Some(name) = context_variable {
            return Ok(Some(SelectedContext {
                name,
                selected_by: "DOCKER_CONTEXT",
            }));
        }
        Ok(config.current_context()?.map(|name| SelectedContext {
            name,
            selected_by: "`docker context use`",
        }))
    }

    /// Returns the address from `--host`, `SHOAL_HOST` or `DOCKER_HOST`, in that order.
    fn given_address(&self) -> Option<(AddressOrigin, String)> {
        let sources = [
            (AddressOrigin::Flag, self.host.clone()),
            (AddressOrigin::ShoalHost, variable("SHOAL_HOST")),
            (AddressOrigin::DockerHost, variable("DOCKER_HOST")),
        ];
        for (origin, address) in sources {
            if let Some(address) = address {
                return Some((origin, address));
            }
        }
        None
    }
}

/// Returns Shoal's own socket, or Docker's if `shoald` listens there instead. A dockerd is never selected this way.
fn local_socket() -> &'static str {
    const DOCKER_SOCKET: &str = "/var/run/docker.sock";
    let is_shoald = || server_name(DOCKER_SOCKET).is_some_and(|name| name.trim_end() == "shoald");
    if is_missing(Path::new(DEFAULT_SOCKET)) && is_shoald() {
        DOCKER_SOCKET
    } else {
        DEFAULT_SOCKET
    }
}

/// Returns the name of the process that listens on a Unix socket. Sends no request.
#[cfg(target_os = "linux")]
fn server_name(socket: &str) -> Option<String> {
    let connection = std::os::unix::net::UnixStream::connect(socket).ok()?;
    let server = rustix::net::sockopt::socket_peercred(&connection).ok()?.pid;
    std::fs::read_to_string(format!("/proc/{}/comm", server.as_raw_nonzero())).ok()
}

#[cfg(not(target_os = "linux"))]
fn server_name(_socket: &str) -> Option<String> {
    None
}

impl TlsSelection {
    /// Returns `None` if TLS is off. As in `docker`, even `--tlsverify=false` turns TLS on.
    fn settings(&self) -> Result<Option<TlsSettings>, Error> {
        let verify = self.verifies.unwrap_or_else(|| variable("DOCKER_TLS_VERIFY").is_some());
        let enabled =
            verify || self.verifies.is_some() || self.is_enabled.unwrap_or_else(|| variable("DOCKER_TLS").is_some());
        let has_identity = self.certificate.is_some() || self.key.is_some();
        if !enabled {
            if has_identity || self.ca.is_some() {
                return Err(Error::usage(
                    "--tlscacert, --tlscert and --tlskey require TLS",
                    "add --tlsverify",
                ));
            }
            return Ok(None);
        }
        if !verify && self.ca.is_some() {
            note("WARNING: --tlscacert has no effect without --tlsverify; the daemon's certificate is not verified");
        }
        // As in `docker`, --config does not change where the TLS files are looked for.
        let dir = match variable("DOCKER_CERT_PATH") {
            Some(directory) => PathBuf::from(directory),
            None => default_config_dir(),
        };
        let file = |flag: &Option<PathBuf>, name: &str| flag.clone().unwrap_or_else(|| dir.join(name));
        let identity = if has_identity {
            Some((file(&self.certificate, "cert.pem"), file(&self.key, "key.pem")))
        } else {
            identity_in(&dir)
        };
        Ok(Some(TlsSettings {
            verify,
            ca: Some(file(&self.ca, "ca.pem")),
            identity,
        }))
    }
}

/// Reads an environment variable. An empty value counts as unset.
fn variable(name: &str) -> Option<String> {
    std::env::var_os(name)
        .filter(|value| !value.is_empty())
        .map(|value| value.to_string_lossy().into_owned())
}

fn default_config_dir() -> PathBuf {
    if let Some(directory) = variable("DOCKER_CONFIG") {
        return PathBuf::from(directory);
    }
    let home = std::env::home_dir().unwrap_or_else(|| PathBuf::from("/"));
    home.join(".docker")
}

/// Returns the error for an address that cannot be parsed. It hides a password in the address.
fn invalid_address(address: &str, origin: &AddressOrigin, source: HostError) -> Error {
    let value = match (&source, address.rsplit_once('@')) {
        (HostError::SshPassword, Some((_, host))) => format!("ssh://***@{host}"),
        _ => address.to_owned(),
    };
    Error::Host {
        value,
        origin: origin.clone(),
        source,
    }
}
