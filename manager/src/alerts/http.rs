//! Sends a message over HTTP, and interprets the receiver's response.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::RETRY_AFTER;
use hyper::{Request, Response};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;
use shoal_fs::chain;
use shoal_manager_core::alerts::{FailureScope, Message, SendError};
use shoal_proto::model::{AlertChannelSpec, ChannelKind};
use tokio::time::timeout;

use super::formats;
use super::secrets::secrets_of;
use crate::http::{http_connector, retry_after};
use crate::limits::{ALERT_RESPONSE_BYTES_MAX, ALERT_RESPONSE_TIMEOUT};
use crate::log_broker::now;
use crate::refusal;

pub(super) async fn send(message: &Message) -> Result<(), SendError> {
    let spec = &message.channel.spec;
    let request = formats::request(message, now())?;
    let response = exchange(request, &spec.ca_pem).await;
    let response = response.map_err(|error| SendError {
        message: format!("failed to reach {}: {}", spec.destination, error.message),
        ..error
    })?;
    interpret(spec, &response)
}

/// Sends a request without following redirects. A body that cannot be read is returned as empty.
pub(super) async fn exchange(request: Request<Full<Bytes>>, ca_pem: &str) -> Result<Response<Bytes>, SendError> {
    let connector = http_connector(ca_pem).await.map_err(|error| chain(&error))?;
    let client = Client::builder(TokioExecutor::new()).build(connector);
    let response = client.request(request).await.map_err(|error| SendError {
        message: chain(&error),
        retry_after: None,
        // A receiver that closes the connection may have failed on this request alone.
        scope: if error.is_connect() {
            FailureScope::Channel
        } else {
            FailureScope::Unclear
        },
    })?;
    let (head, body) = response.into_parts();
    let body = match timeout(
        ALERT_RESPONSE_TIMEOUT,
        Limited::new(body, ALERT_RESPONSE_BYTES_MAX).collect(),
    )
    .await
    {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(_)) | Err(_) => Bytes::new(),
    };
    Ok(Response::from_parts(head, body))
}

pub(super) fn interpret(spec: &AlertChannelSpec, response: &Response<Bytes>) -> Result<(), SendError> {
    let status = response.status();
    // Healthchecks.io returns 200 for a check that does not exist.
    let is_unknown_check = response.body().starts_with(b"OK (not found)");
    if status.is_success() && !is_unknown_check {
        return Ok(());
    }
    let mut message = format!("{} returned {status}", spec.destination);
    if is_unknown_check {
        message += " (not found): the check does not exist, so add the channel with the URL of one that does";
    } else if status.is_redirection() {
        message += ": redirects are not followed, so add the channel with the final URL";
    } else if let Some(reason) = refusal::reason(response.body(), &secrets_of(spec)) {
        message += &format!(": {reason}");
    } else if status.is_client_error() && status.as_u16() != 429 {
        message += ": check the channel's URL, password and kind";
    }
    let scope = match status.as_u16() {
        400 | 409 | 413 | 422 => FailureScope::Message,
        // A user's own program or its firewall may also answer one message with these.
        403 | 404 | 406 if spec.kind == ChannelKind::Webhook => FailureScope::Message,
        // A firewall may redirect one message to its error page, but the URL or the password may also be wrong.
        300..=399 | 401 if spec.kind == ChannelKind::Webhook => FailureScope::Unclear,
        // A filter in front of any receiver may refuse one message with these, but they also occur while it is down.
        403 | 406 | 408 | 415 | 424 | 451 | 500..=599 => FailureScope::Unclear,
        _ => FailureScope::Channel,
    };
    let json: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let telegram_pause = json["parameters"]["retry_after"].as_u64().map(Duration::from_secs);
    let pause = response.headers().get(RETRY_AFTER).and_then(retry_after);
    Err(SendError {
        message,
        retry_after: pause.or(telegram_pause),
        scope,
    })
}
