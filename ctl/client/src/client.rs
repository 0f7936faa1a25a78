//! A client for one daemon's API. It negotiates the API version, and builds calls.

use hyper::Method;
use shoal_api::types::UserCredentials;
use shoal_console::error::Error;

use crate::api_version::ApiVersion;
use crate::call::{Call, header_text};
use crate::connections::Connections;
use crate::endpoint::Endpoint;
use crate::limits::{API_VERSION_MAX, API_VERSION_MIN, MANAGER_TIMEOUT};

/// A client with a negotiated API version. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    connections: Connections,
    version: ApiVersion,
    /// Whether the connection goes to the port on which a manager serves users, who sign in with certificates.
    is_user: bool,
}

impl Client {
    /// Pings the daemon and negotiates the newest API version that both sides support.
    pub(crate) async fn ping(endpoint: Endpoint) -> Result<Self, Error> {
        let mut client = Self {
            connections: Connections::new(endpoint),
            version: API_VERSION_MAX,
            is_user: false,
        };
        let call = Call::unversioned(&client.connections, Method::HEAD, "/_ping", "reach the daemon");
        let ping = match call.buffered().await {
            // A failed ssh login, or a client certificate rejected under TLS 1.3, shows only in the first response.
            Err(Error::Transport { source, .. }) => {
                let endpoint = client.endpoint();
                return Err(endpoint.dialer.handshake_error(&endpoint.host, &source));
            }
            result => result?,
        };
        if let Some(version) = header_text(&ping, "api-version").as_deref().and_then(ApiVersion::parse) {
            if version < API_VERSION_MIN {
                return Err(Error::VersionTooOld {
                    server: version.to_string(),
                });
            }
            client.version = version.min(API_VERSION_MAX);
        }
        // Only a manager's port for users sends this header, which lists the swarm's current managers.
        if let Some(list) = header_text(&ping, UserCredentials::MANAGERS_HEADER) {
            client.is_user = true;
            if let Some(managers) = &client.endpoint().managers {
                managers.learn(&list);
            }
        }
        Ok(client)
    }

    /// Replaces the error for a lost connection with its likely cause. When a user is changed or removed, the manager
    /// closes their connections without a message. So this sends a new request, which shows whether the manager still
    /// accepts the user. Other errors are returned unchanged.
    pub async fn explain_lost_connection(&self, error: Error) -> Error {
        let (Error::Transport { action, .. } | Error::Body { action, .. }) = error else {
            return error;
        };
        if !self.is_user {
            return error;
        }
        let whoami = self.get("/shoal/whoami", action).done();
        let Ok(response) = tokio::time::timeout(MANAGER_TIMEOUT, whoami).await else {
            return error;
        };
        match response {
            Ok(()) => Error::Task {
                message: error.to_string(),
                hint: "your roles may have changed, or the manager may have stopped: run the command again".to_owned(),
            },
            Err(refusal @ Error::Api { status: 401, .. }) => refusal,
            Err(_) => error,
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
        self.version.to_string()
    }

    /// Starts a call. `action` completes "failed to ..." in error messages. `path` must not include the version prefix.
    pub fn call(&self, method: Method, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        let path = format!("/v{}{}", self.version, path.as_ref());
        Call::unversioned(&self.connections, method, &path, action)
    }

    /// Like [`Self::call`], for a GET request.
    pub fn get(&self, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        self.call(Method::GET, path, action)
    }

    /// Like [`Self::call`], for a POST request.
    pub fn post(&self, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        self.call(Method::POST, path, action)
    }

    /// Like [`Self::call`], for a DELETE request.
    pub fn delete(&self, path: impl AsRef<str>, action: &'static str) -> Call<'_> {
        self.call(Method::DELETE, path, action)
    }
}
