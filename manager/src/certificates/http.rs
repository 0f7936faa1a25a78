//! The HTTPS client for an ACME server. It bounds each request, and notes when the server asks for a pause.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::header::{HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{Method, Request, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};

use shoal_manager_core::routes::certificates::Failure;

use super::job::JobError;
use crate::http::{Connector, https_connector, retry_after};
use crate::limits::{ACME_PAUSE, ACME_PAUSE_MAX, ACME_REQUEST_TIMEOUT, ACME_RESPONSE_BYTES_MAX};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone)]
pub(super) struct Http {
    client: Client<Connector, BodyWrapper<Bytes>>,
    /// The first pause that the server has asked for, through a rate limit or an overload. Clones share it.
    pause: Arc<OnceLock<Duration>>,
}

impl Http {
    pub(super) async fn new(extra_roots: &str) -> Result<Self, JobError> {
        let connector = https_connector(extra_roots).await?;
        Ok(Self {
            client: Client::builder(TokioExecutor::new()).build(connector),
            pause: Arc::default(),
        })
    }

    /// Decides whether an error is a request to pause, a refusal by the CA, or an outage.
    pub(super) fn classify(&self, error: Error) -> JobError {
        let failure = match (self.pause.get(), &error) {
            (Some(pause), _) => Failure::Throttled(*pause),
            (None, Error::Api(problem)) if is_refusal(problem) => Failure::Refusal,
            (None, _) => Failure::Outage,
        };
        JobError {
            failure,
            ..error.into()
        }
    }

    async fn send(self, mut request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, BoxError> {
        request.headers_mut().insert(
            USER_AGENT,
            HeaderValue::from_static(concat!("shoal/", env!("CARGO_PKG_VERSION"))),
        );
        let url = request.uri().clone();
        let is_post = request.method() == Method::POST;
        let response = self.client.request(request).await;
        let (parts, body) = response.map_err(with_trust_advice)?.into_parts();
        let requested_pause = parts.headers.get(RETRY_AFTER).and_then(retry_after);
        let is_overloaded = parts.status.is_server_error() && requested_pause.is_some();
        if parts.status == StatusCode::TOO_MANY_REQUESTS || is_overloaded {
            self.pause
                .get_or_init(|| requested_pause.unwrap_or(ACME_PAUSE).min(ACME_PAUSE_MAX));
        }
        let body = Limited::new(body, ACME_RESPONSE_BYTES_MAX).collect().await?.to_bytes();
        // Of the error responses, pass on only ACME problem documents. `instant_acme` would report any other body as
        // invalid JSON, and hide the status.
        let is_problem = is_post && serde_json::from_slice::<Problem>(&body).is_ok();
        if !parts.status.is_success() && !is_problem {
            return Err(format!("{url} returned {}", parts.status).into());
        }
        Ok(BytesResponse {
            parts,
            body: Box::new(body),
        })
    }
}

/// Adds the remedy to an error about the certificate of the ACME server itself.
fn with_trust_advice(error: impl std::error::Error + Send + Sync + 'static) -> BoxError {
    let text = shoal_fs::chain(&error);
    if !text.contains("invalid peer certificate") {
        return error.into();
    }
    format!("{text}; set the root certificate of a private CA with shoal swarm update --acme-ca FILE").into()
}

/// Returns whether the CA objects to the request itself. A server error or a stale nonce may pass with a retry.
fn is_refusal(problem: &Problem) -> bool {
    let is_server_error = problem.status.is_some_and(|status| status >= 500);
    let is_bad_nonce = problem.r#type.as_ref().is_some_and(|kind| kind.ends_with("badNonce"));
    !is_server_error && !is_bad_nonce
}

impl HttpClient for Http {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let sending = tokio::time::timeout(ACME_REQUEST_TIMEOUT, self.clone().send(request));
        Box::pin(async {
            sending
                .await
                .unwrap_or_else(|_| Err("the ACME server did not respond in time".into()))
                .map_err(Error::Other)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_untrusted_server_names_the_flag_for_its_root() {
        let untrusted = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        assert!(with_trust_advice(untrusted).to_string().contains("--acme-ca FILE"));
        assert!(
            !with_trust_advice(rustls::Error::DecryptError)
                .to_string()
                .contains("--acme-ca")
        );
    }
}
