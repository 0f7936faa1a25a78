//! An HTTP/1.1 client for one daemon's API.
//!
//! It negotiates the API version and builds calls. Each call opens its own connection, so a stream or a hijacked
//! connection never blocks the next call. Only ssh connections are reused, because each one costs a login.

use std::sync::{Arc, Mutex, PoisonError};

use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use shoal_api::types::{SystemInfo, UserCredentials};
use shoal_console::error::Error;
use shoal_console::streams::note;

use super::call::{Call, RequestBody, header_text};
use super::endpoint::Endpoint;
use super::host::Host;
use crate::limits::{API_VERSION_MAX, API_VERSION_MIN, MANAGER_TIMEOUT, SSH_IDLE_WAIT};

/// The sending side of an HTTP connection.
pub(super) type Connection = SendRequest<RequestBody>;

/// A client with a negotiated API version. Clones share their idle connections.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    endpoint: Endpoint,
    version: (u16, u16),
    /// The daemon is a manager's port for users.
    is_user: bool,
    /// Idle ssh connections: at most as many as there were concurrent calls.
    idle: Arc<Mutex<Vec<Connection>>>,
}

impl Client {
    /// Connects to the endpoint, or else to another manager that its context names. They are tried in turn, because
    /// each `ssh` may prompt.
    pub(crate) async fn connect(endpoint: Endpoint) -> Result<Self, Error> {
        let outcome = Self::ping(endpoint.clone()).await;
        let (Err(_), Some(context)) = (&outcome, &endpoint.swarm) else { return outcome };
        for host in context.managers.iter().filter(|host| **host != endpoint.host) {
            let Ok(client) = Self::ping(Endpoint { host: host.clone(), ..endpoint.clone() }).await else { continue };
            let info: SystemInfo = client.get("/info", "identify the swarm").fetch().await.unwrap_or_default();
            // The host may have left, and manage another swarm by now.
            if info.swarm.cluster.is_some_and(|cluster| cluster.id == context.swarm) {
                note(&format!("WARNING: the manager at {} is unavailable; using {host}", endpoint.host));
                return Ok(client);
            }
        }
        outcome
    }

    /// Pings the daemon and negotiates the newest API version that both sides support.
    async fn ping(endpoint: Endpoint) -> Result<Self, Error> {
        let mut client = Self { endpoint, version: API_VERSION_MAX, is_user: false, idle: Arc::default() };
        let ping = match Call::unversioned(&client, Method::HEAD, "/_ping", "reach the daemon").buffered().await {
            // A failed ssh login, or a client certificate rejected under TLS 1.3, shows only in the first response.
            Err(Error::Transport { source, .. }) => {
                return Err(client.endpoint.handshake_error(&client.endpoint.host, &source));
            }
            result => result?,
        };
        if let Some(version) = header_text(&ping, "api-version").as_deref().and_then(parse_version) {
            if version < API_VERSION_MIN {
                return Err(Error::VersionTooOld { server: format!("{}.{}", version.0, version.1) });
            }
            client.version = version.min(API_VERSION_MAX);
        }
        if let Some(list) = header_text(&ping, UserCredentials::MANAGERS_HEADER) {
            client.is_user = true;
            client.endpoint.managers.iter().for_each(|managers| managers.learn(&list));
        }
        Ok(client)
    }

    /// A manager closes the connections of a user who was changed or removed, and cannot say so on them.
    pub(crate) async fn explain_lost_connection(&self, error: Error) -> Error {
        let (Error::Transport { action, .. } | Error::Body { action, .. }) = error else { return error };
        if !self.is_user {
            return error;
        }
        match tokio::time::timeout(MANAGER_TIMEOUT, self.get("/shoal/whoami", action).done()).await {
            Ok(Err(refusal @ Error::Api { status: 401, .. })) => refusal,
            Ok(Ok(())) => Error::Task {
                message: error.to_string(),
                hint: "your roles may have changed, or the manager may have stopped: run the command again".to_owned(),
            },
            Ok(Err(_)) | Err(_) => error,
        }
    }

    /// Returns whether the client has a user's certificate, whose roles may hide objects.
    pub(crate) fn is_user(&self) -> bool {
        self.is_user
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the negotiated API version.
    pub(crate) fn version(&self) -> String {
        format!("{}.{}", self.version.0, self.version.1)
    }

    /// Starts a call. `action` completes "failed to ..." in error messages. `path` must not include the version prefix.
    pub(crate) fn call(&self, method: Method, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        Call::unversioned(self, method, &format!("/v{}{}", self.version(), path.as_ref()), action)
    }

    pub(crate) fn get(&self, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        self.call(Method::GET, path, action)
    }

    pub(crate) fn post(&self, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        self.call(Method::POST, path, action)
    }

    pub(crate) fn delete(&self, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        self.call(Method::DELETE, path, action)
    }

    /// Sends one request. The connection stays open until the response is read, even if it is dropped.
    pub(super) async fn send(
        &self,
        request: Request<RequestBody>,
        action: &'static str,
    ) -> Result<(Response<Incoming>, Connection), Error> {
        let transport_error = |source| Error::Transport { action, source };
        if let Some(mut connection) = self.take_idle() {
            return Ok((connection.send_request(request).await.map_err(transport_error)?, connection));
        }
        let (mut connection, driver) =
            handshake(TokioIo::new(self.endpoint.dial().await?)).await.map_err(transport_error)?;
        // The request is queued before the driver starts, so that even an immediate failure reaches it with its cause.
        let response = connection.send_request(request);
        shoal_spawn::spawn(driver.with_upgrades());
        Ok((response.await.map_err(transport_error)?, connection))
    }

    /// Offers a connection for reuse after its response was read to the end.
    pub(super) async fn release(&self, mut connection: Connection) {
        if matches!(self.endpoint.host, Host::Ssh(_))
            && matches!(tokio::time::timeout(SSH_IDLE_WAIT, connection.ready()).await, Ok(Ok(())))
        {
            self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(connection);
        }
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(Connection::is_ready);
        idle.pop()
    }
}

fn parse_version(text: &str) -> Option<(u16, u16)> {
    let (major, minor) = text.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_by_their_numbers() {
        assert!(parse_version("1.9").unwrap() < parse_version("1.41").unwrap());
        assert_eq!(parse_version("nonsense"), None);
    }
}
