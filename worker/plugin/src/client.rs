//! The client of Docker's plugin protocol: one HTTP POST with a JSON body per connection.
//!
//! Every call has a time limit, and a connection of its own, because a plugin may restart at any time. No error contains
//! a response's data, which may be a secret.

use std::error::Error;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_syntax::go_json::decode_reply;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, sleep, timeout_at};

use crate::discovery::Address;
use crate::limits::{CONNECT_RETRY, ERROR_CHARS_MAX, MANAGED_SOCKET_WAIT, RESPONSE_BYTES_MAX};
use crate::{PluginError, Registration};

/// A plugin that has been found.
#[derive(Debug, Clone)]
pub struct Plugin {
    pub(crate) name: String,
    pub(crate) address: Address,
    /// `None` for a socket plugin.
    pub(crate) managed: Option<Registration>,
}

pub(crate) trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Connection for S {}

impl Plugin {
    /// The name under which the plugin is listed. That of a managed plugin has a tag.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Translates a path in the plugin's file system to the host's.
    #[must_use]
    pub fn host_path(&self, path: &Path) -> PathBuf {
        match &self.managed {
            Some(managed) => managed.host_path(path),
            None => path.to_owned(),
        }
    }

    /// Like [`Registration::check_confined`]. A socket plugin may use any path.
    pub fn check_confined(&self, host_path: &Path) -> io::Result<()> {
        match &self.managed {
            Some(managed) => managed.check_confined(host_path),
            None => Ok(()),
        }
    }

    /// Calls a method such as `VolumeDriver.Mount`. Use [`serde::de::IgnoredAny`] for a response without data.
    ///
    /// # Errors
    /// Fails if the plugin is unreachable, does not respond within `limit`, or responds with an error.
    pub async fn call<T: DeserializeOwned>(
        &self,
        method: &'static str,
        request: &impl Serialize,
        limit: Duration,
    ) -> Result<T, PluginError> {
        let failed = |source| PluginError::Http {
            name: self.name.clone(),
            method,
            source,
        };
        let body = serde_json::to_vec(request).map_err(|error| failed(error.into()))?;
        let deadline = Instant::now() + limit;
        let connection = self.connect(deadline).await?;
        let response = timeout_at(deadline, post(connection, self.address.authority(), method, body)).await;
        let Ok(response) = response else {
            let name = self.name.clone();
            return Err(PluginError::TimedOut { name, method, limit });
        };
        let (status, reply) = response.map_err(failed)?;
        if let Some(reason) = rejection(status, &reply) {
            return Err(PluginError::Rejected { method, reason });
        }
        // Some plugins send no body if they have nothing to say.
        let json: &[u8] = if reply.trim_ascii().is_empty() { b"{}" } else { &reply };
        decode_reply(json).map_err(|_| PluginError::InvalidResponse {
            name: self.name.clone(),
            method,
        })
    }

    /// Connects to the plugin. A managed plugin may be starting or restarting, so it is retried for a while. A socket
    /// plugin gets one attempt.
    pub(crate) async fn connect(&self, deadline: Instant) -> Result<Box<dyn Connection>, PluginError> {
        let last_attempt = deadline.min(Instant::now() + MANAGED_SOCKET_WAIT);
        loop {
            let attempt = timeout_at(deadline, connect(&self.address))
                .await
                .unwrap_or_else(|late| Err(late.into()));
            match attempt {
                Ok(connection) => return Ok(connection),
                Err(_) if self.managed.is_some() && Instant::now() + CONNECT_RETRY < last_attempt => {}
                Err(source) => {
                    let name = self.name.clone();
                    let address = self.address.to_string();
                    return Err(PluginError::Unreachable { name, address, source });
                }
            }
            sleep(CONNECT_RETRY).await;
        }
    }
}

impl Registration {
    /// Translates a path in the plugin's file system to the host's. `..` cannot lead above the plugin's root.
    #[must_use]
    pub fn host_path(&self, path: &Path) -> PathBuf {
        let path = below_root(path);
        if let Some((mount_in_plugin, mount_on_host)) = &self.propagated_mount
            && let Ok(below_mount) = path.strip_prefix(below_root(mount_in_plugin))
        {
            return mount_on_host.components().chain(below_mount.components()).collect();
        }
        self.rootfs.components().chain(path.components()).collect()
    }

    /// Checks a result of [`Self::host_path`], which need not exist. Blocks while a mount on the path does not respond.
    ///
    /// # Errors
    /// Fails if a symbolic link leads out of the plugin's directories, to a part of the host that it was not granted.
    pub fn check_confined(&self, host_path: &Path) -> io::Result<()> {
        // Resolve the longest part of the path that exists.
        let resolved = host_path
            .ancestors()
            .find_map(|path| path.canonicalize().ok())
            .unwrap_or_default();
        let is_in_propagated_mount = self
            .propagated_mount
            .as_ref()
            .is_some_and(|(_, mount_on_host)| resolved.starts_with(mount_on_host));
        if is_in_propagated_mount || resolved.starts_with(&self.rootfs) {
            return Ok(());
        }
        let path = host_path.display().to_string();
        let name = &self.name;
        Err(io::Error::other(format!(
            "{path:?} leads out of plugin {name}: replace the symbolic link with a directory"
        )))
    }
}

/// Resolves `.` and `..`, and returns the path relative to the root.
fn below_root(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => drop(clean.pop()),
            _ => {}
        }
    }
    clean
}

async fn connect(address: &Address) -> io::Result<Box<dyn Connection>> {
    Ok(match address {
        Address::Socket(path) => Box::new(UnixStream::connect(path).await?),
        Address::Host(host) => Box::new(TcpStream::connect(host).await?),
    })
}

/// Sends one request, and returns the status and the body of the response.
async fn post(
    connection: Box<dyn Connection>,
    authority: &str,
    method: &str,
    body: Vec<u8>,
) -> Result<(u16, Bytes), Box<dyn Error + Send + Sync>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(connection)).await?;
    let request = Request::post(format!("/{method}"))
        .header(HOST, authority)
        .header(ACCEPT, "application/vnd.docker.plugins.v1.2+json")
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(body)))?;
    let exchange = async {
        let response = sender.send_request(request).await?;
        let status = response.status().as_u16();
        let reply = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await?;
        Ok((status, reply.to_bytes()))
    };
    tokio::pin!(exchange);
    // Drive the connection here, and drop it once the response has arrived.
    tokio::select! {
        response = &mut exchange => response,
        ended = connection => match ended {
            Ok(()) => exchange.await,
            Err(error) => Err(error.into()),
        },
    }
}

/// Returns the reason if a response is an error: its `Err` field or, if it is not JSON, the start of its body.
fn rejection(status: u16, body: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Outcome {
        #[serde(rename = "Err")]
        error: Option<String>,
    }
    let reason = match decode_reply::<Outcome>(body) {
        Ok(Outcome { error: Some(reason) }) if !reason.is_empty() => reason,
        _ if status == 200 => return None,
        Err(_) if !body.trim_ascii().starts_with(b"{") => {
            format!("status {status}: {}", String::from_utf8_lossy(body).trim())
        }
        _ => format!("status {status}, and no reason given: check the plugin's log"),
    };
    let printable = reason
        .chars()
        .map(|letter| if letter.is_control() { ' ' } else { letter });
    Some(printable.take(ERROR_CHARS_MAX).collect())
}
