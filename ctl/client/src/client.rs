//! A client for one daemon's API. It negotiates the API version, and builds calls.

use crate::limits::{API_VERSION_MAX, API_VERSION_MIN, MANAGER_TIMEOUT};
use hyper::Method;
use shoal_api::types::{SystemInfo, UserCredentials};
use shoal_console::error::Error;
use shoal_console::streams::note;

use crate::call::{Call, header_text};
use crate::connections::Connections;
use crate::endpoint::Endpoint;

/// A client with a negotiated API version. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    connections: Connections,
    version: (u16, u16),
    /// The daemon is a manager's port for users.
    is_user: bool,
}

impl Client {
    /// Connects to the endpoint, or else to another manager that its context names. They are tried in turn, because
    /// each `ssh` may prompt.
    pub async fn connect(endpoint: Endpoint) -> Result<Self, Error> {
        let outcome = Self::ping(endpoint.clone()).await;
        let (Err(_), Some(context)) = (&outcome, &endpoint.swarm) else {
            return outcome;
        };
        for host in context.managers.iter().filter(|host| **host != endpoint.host) {
            let Ok(client) = Self::ping(Endpoint {
                host: host.clone(),
                ..endpoint.clone()
            })
            .await
            else {
                continue;
            };
            let info: SystemInfo = client
                .get("/info", "identify the swarm")
                .fetch()
                .await
                .unwrap_or_default();
            // The host may have left, and manage another swarm by now.
            if info.swarm.cluster.is_some_and(|cluster| cluster.id == context.swarm) {
                note(&format!(
                    "WARNING: the manager at {} is unavailable; using {host}",
                    endpoint.host
                ));
                return Ok(client);
            }
        }
        outcome
    }

    /// Pings the daemon and negotiates the newest API version that both sides support.
    async fn ping(endpoint: Endpoint) -> Result<Self, Error> {
        let mut client = Self {
            connections: Connections::new(endpoint),
            version: API_VERSION_MAX,
            is_user: false,
        };
        let ping = match Call::unversioned(&client.connections, Method::HEAD, "/_ping", "reach the daemon")
            .buffered()
            .await
        {
            // A failed ssh login, or a client certificate rejected under TLS 1.3, shows only in the first response.
            Err(Error::Transport { source, .. }) => {
                return Err(client
                    .endpoint()
                    .dialer
                    .handshake_error(&client.endpoint().host, &source));
            }
            result => result?,
        };
        if let Some(version) = header_text(&ping, "api-version").as_deref().and_then(parse_version) {
            if version < API_VERSION_MIN {
                return Err(Error::VersionTooOld {
                    server: format!("{}.{}", version.0, version.1),
                });
            }
            client.version = version.min(API_VERSION_MAX);
        }
        if let Some(list) = header_text(&ping, UserCredentials::MANAGERS_HEADER) {
            client.is_user = true;
            client
                .endpoint()
                .managers
                .iter()
                .for_each(|managers| managers.learn(&list));
        }
        Ok(client)
    }

    /// A manager closes the connections of a user who was changed or removed, and cannot say so on them.
    pub async fn explain_lost_connection(&self, error: Error) -> Error {
        let (Error::Transport { action, .. } | Error::Body { action, .. }) = error else {
            return error;
        };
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
    pub fn is_user(&self) -> bool {
        self.is_user
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.connections.endpoint
    }

    /// Returns the negotiated API version.
    pub fn version(&self) -> String {
        format!("{}.{}", self.version.0, self.version.1)
    }

    /// Starts a call. `action` completes "failed to ..." in error messages. `path` must not include the version prefix.
    pub fn call(&self, method: Method, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        Call::unversioned(
            &self.connections,
            method,
            &format!("/v{}{}", self.version(), path.as_ref()),
            action,
        )
    }

    pub fn get(&self, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        self.call(Method::GET, path, action)
    }

    pub fn post(&self, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        self.call(Method::POST, path, action)
    }

    pub fn delete(&self, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        self.call(Method::DELETE, path, action)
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
