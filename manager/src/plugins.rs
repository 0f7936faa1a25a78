//! Fetches secret values from secret driver plugins on this host, using Docker's plugin protocol.
//!
//! The control plane decides what to request and when to retry; this module only performs the calls. Every request
//! completes within a bounded time, with a value or with an error that names the fix. Values are never stored.

mod protocol;

use std::path::PathBuf;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use shoal_manager_core::{DriverRequest, Input};
use shoal_plugin::{Capability, PluginError, Plugins as Registry};
use shoal_proto::model::SensitiveBytes;
use tokio::sync::mpsc;

use crate::driver::{Mailbox, Message};
use crate::limits::{PLUGIN_CALLS, PLUGIN_RESPONSE_BYTES, PLUGIN_TIMEOUT};
use protocol::{SecretRequest, SecretResponse};

/// Queues secret driver requests without blocking.
#[derive(Debug)]
pub(crate) struct Plugins(mpsc::Sender<DriverRequest>);

/// Executes queued requests until the sender is dropped.
#[derive(Debug)]
pub(crate) struct PluginCalls {
    registry: Registry,
    requests: mpsc::Receiver<DriverRequest>,
    mailbox: Mailbox,
}

/// A plugin call failed. The messages appear in a task's status, so they end with the fix.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretError {
    #[error("there is no such plugin: install it on every manager, or start it there with its socket at {}", .0.display())]
    Missing(PathBuf),
    #[error(transparent)]
    Plugin(#[from] PluginError),
    #[error("the plugin's Value is not valid base64: try another version of the plugin")]
    Encoding,
    #[error("the plugin's Value is longer than {PLUGIN_RESPONSE_BYTES} bytes: store a smaller secret")]
    TooLarge,
}

impl Plugins {
    pub(crate) fn new(registry: Registry, mailbox: Mailbox) -> (Self, PluginCalls) {
        let (sender, requests) = mpsc::channel(PLUGIN_CALLS);
        let calls = PluginCalls {
            registry,
            requests,
            mailbox,
        };
        (Self(sender), calls)
    }

    /// Queues a request. If the queue is full, returns the input that fails the request immediately.
    pub(crate) fn submit(&self, request: DriverRequest) -> Option<Input> {
        let rejected = match self.0.try_send(request) {
            Ok(()) => return None,
            Err(error) => error.into_inner(),
        };
        let reason =
            format!("too many plugin requests in progress (limit {PLUGIN_CALLS}): check which plugin is hanging");
        Some(Input::DriverAnswered {
            id: rejected.id,
            answer: Err(reason),
        })
    }
}

impl PluginCalls {
    pub(crate) async fn run(mut self) {
        let mut calls = FuturesUnordered::new();
        loop {
            tokio::select! {
                request = self.requests.recv(), if calls.len() < PLUGIN_CALLS => match request {
                    Some(request) => calls.push(execute(&self.registry, request)),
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

async fn execute(registry: &Registry, request: DriverRequest) -> Input {
    let answer = fetch_secret(registry, &request, PLUGIN_TIMEOUT)
        .await
        .map_err(|error| shoal_fs::chain(&error));
    Input::DriverAnswered { id: request.id, answer }
}

async fn fetch_secret(
    registry: &Registry,
    request: &DriverRequest,
    time_limit: Duration,
) -> Result<SensitiveBytes, SecretError> {
    let plugin = registry
        .get(&request.driver, Capability::Secret)
        .await
        .map_err(|error| match error {
            PluginError::NotFound { socket, .. } => SecretError::Missing(socket),
            error => error.into(),
        })?;
    plugin
        .call::<SecretResponse>("SecretProvider.GetSecret", &SecretRequest::new(request), time_limit)
        .await?
        .value()
}

#[cfg(test)]
mod tests;
