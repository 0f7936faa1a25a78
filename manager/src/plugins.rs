//! Fetches secret values from secret driver plugins on this host, using Docker's plugin protocol.
//!
//! The control plane decides what to request and when to retry; this module only performs the calls. Every request
//! completes within a bounded time, with a value or with an error that names the fix. Values are never stored.

mod discovery;
mod protocol;

use std::io;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use shoal_manager_core::{DriverRequest, Input};
use shoal_proto::model::SensitiveBytes;
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::driver::{Mailbox, Message};
use crate::grpc::error_chain;
use crate::http::Post;
use crate::limits::{PLUGIN_CALLS, PLUGIN_RESPONSE_BYTES, PLUGIN_TIMEOUT};
use discovery::PluginAddress;
use protocol::{Manifest, SecretRequest, SecretResponse, error_message};

pub(crate) use discovery::PluginDirectories;

/// Queues secret driver requests without blocking.
#[derive(Debug)]
pub(crate) struct Plugins(mpsc::Sender<DriverRequest>);

/// Executes queued requests until the sender is dropped.
#[derive(Debug)]
pub(crate) struct PluginCalls {
    directories: PluginDirectories,
    requests: mpsc::Receiver<DriverRequest>,
    mailbox: Mailbox,
}

/// A plugin call failed. The messages appear in a task's status, so they end with the fix.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PluginError {
    #[error("there is no such plugin: start it on every manager, with its socket at {0}")]
    Missing(String),
    #[error("{0} contains no valid plugin address: write unix:///PATH or tcp://HOST:PORT into it")]
    Spec(String),
    #[error("cannot read {0}: check its owner and permissions")]
    Unreadable(String, #[source] io::Error),
    #[error("cannot connect to the plugin at {0}: check that it is running")]
    Unreachable(PluginAddress, #[source] io::Error),
    #[error("the plugin at {0} did not respond within {PLUGIN_TIMEOUT:?}: check its log")]
    TimedOut(PluginAddress),
    #[error("the request to the plugin at {0} failed: check its log")]
    Http(PluginAddress, #[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the plugin at {0} is not a secret driver: it must implement secretprovider, but it implements '{1}'")]
    WrongKind(PluginAddress, String),
    #[error("the plugin responded with status {0}: {1}")]
    Status(u16, String),
    // The parser's error is omitted, because it may contain part of the secret.
    #[error("the plugin's response to {0} is invalid: check that it implements Docker's plugin protocol")]
    InvalidResponse(&'static str),
    #[error("the plugin's Value is not valid base64: try another version of the plugin")]
    Encoding,
    #[error("the plugin returned an error: {0}")]
    Rejected(String),
}

impl Plugins {
    pub(crate) fn new(directories: PluginDirectories, mailbox: Mailbox) -> (Self, PluginCalls) {
        let (sender, requests) = mpsc::channel(PLUGIN_CALLS);
        (Self(sender), PluginCalls { directories, requests, mailbox })
    }

    /// Queues a request. If the queue is full, returns the input that fails the request immediately.
    pub(crate) fn submit(&self, request: DriverRequest) -> Option<Input> {
        let rejected = self.0.try_send(request).err()?.into_inner();
        let reason =
            format!("too many plugin requests in progress (limit {PLUGIN_CALLS}): check which plugin is hanging");
        Some(Input::DriverAnswered { id: rejected.id, answer: Err(reason) })
    }
}

impl PluginCalls {
    pub(crate) async fn run(mut self) {
        let mut calls = FuturesUnordered::new();
        loop {
            tokio::select! {
                request = self.requests.recv(), if calls.len() < PLUGIN_CALLS => match request {
                    Some(request) => calls.push(execute(&self.directories, request)),
                    None => return,
                },
                Some(completed) = calls.next() => {
                    if self.mailbox.send(Message::Inputs(vec![completed])).await.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

async fn execute(directories: &PluginDirectories, request: DriverRequest) -> Input {
    let answer = fetch_secret(directories, &request, PLUGIN_TIMEOUT).await.map_err(|error| error_chain(&error));
    Input::DriverAnswered { id: request.id, answer }
}

async fn fetch_secret(
    directories: &PluginDirectories,
    request: &DriverRequest,
    time_limit: Duration,
) -> Result<SensitiveBytes, PluginError> {
    let address = directories.find(&request.driver)?;
    let exchange = async {
        let manifest: Manifest = call(&address, "/Plugin.Activate", Vec::new()).await?;
        if !manifest.is_secret_provider() {
            return Err(PluginError::WrongKind(address.clone(), manifest.implements.join(", ")));
        }
        let body = SecretRequest::new(request);
        let body = serde_json::to_vec(&body).map_err(|error| PluginError::Http(address.clone(), error.into()))?;
        call::<SecretResponse>(&address, "/SecretProvider.GetSecret", body).await?.value()
    };
    timeout(time_limit, exchange).await.unwrap_or_else(|_| Err(PluginError::TimedOut(address.clone())))
}

async fn call<T: serde::de::DeserializeOwned>(
    address: &PluginAddress,
    path: &'static str,
    body: Vec<u8>,
) -> Result<T, PluginError> {
    let unreachable = |source| PluginError::Unreachable(address.clone(), source);
    let accept = "application/vnd.docker.plugins.v1.2+json";
    let post = |authority| Post { authority, path, accept, body, response_max: PLUGIN_RESPONSE_BYTES };
    let sent = match address {
        PluginAddress::Socket(path) => {
            post("localhost").send(UnixStream::connect(path).await.map_err(unreachable)?).await
        }
        PluginAddress::Host(host) => post(host).send(TcpStream::connect(host).await.map_err(unreachable)?).await,
    };
    let (status, body) = sent.map_err(|source| PluginError::Http(address.clone(), source))?;
    if status != 200 {
        return Err(PluginError::Status(status, error_message(&body)));
    }
    serde_json::from_slice(&body).map_err(|_| PluginError::InvalidResponse(path))
}

#[cfg(test)]
mod tests;
