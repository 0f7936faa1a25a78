//! A registry session for one repository: its endpoints in order, their tokens, and retries.

use std::{net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{
    HeaderMap, Response, StatusCode,
    body::Incoming,
    header::{ACCEPT, CONTENT_TYPE, HeaderValue},
};
use rand::Rng as _;
use tokio::sync::Mutex;

use super::{
    auth::{Authenticator, Authorization, Challenge},
    errors::{self, ErrorResponse},
    transport::{Endpoint, RegistryRequest, RequestError, Transport},
};
use crate::{
    config::{RegistryAuth, RegistryPolicy, host_of},
    digest::Digest,
    error::ImageError,
    limits,
    reference::Reference,
};

/// A registry session for one repository.
#[derive(Debug)]
pub(crate) struct Session {
    transport: Arc<Transport>,
    policy: Arc<RegistryPolicy>,
    repository: String,
    familiar: String,
    auth: Option<RegistryAuth>,
    /// Mirrors first, the registry last.
    pub(super) endpoints: Vec<(Endpoint, Mutex<Option<Authorization>>)>,
}

/// The raw bytes of a manifest or index, verified against its digest.
#[derive(Debug, Clone)]
pub(crate) struct ManifestContent {
    pub(crate) media_type: String,
    pub(crate) digest: Digest,
    pub(crate) bytes: Bytes,
}

/// Whether to retry after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    Never,
    /// Maximum total attempts, and the delay that the registry requested, if any.
    UpTo(u32, Option<Duration>),
}

/// An error and its retry policy.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) error: ImageError,
    pub(super) retry: Retry,
}

impl Failure {
    pub(super) fn permanent(error: ImageError) -> Self {
        Self { error, retry: Retry::Never }
    }

    pub(super) fn corrupt(error: ImageError) -> Self {
        Self { error, retry: Retry::UpTo(limits::CORRUPT_ATTEMPTS_MAX, None) }
    }

    pub(super) fn transient(error: ImageError) -> Self {
        Self { error, retry: Retry::UpTo(limits::ATTEMPTS_MAX, None) }
    }
}

impl From<ImageError> for RequestError {
    fn from(error: ImageError) -> Self {
        Self::other(error)
    }
}

impl From<RequestError> for Failure {
    fn from(failure: RequestError) -> Self {
        let attempts = if failure.at_connect { limits::CONNECT_ATTEMPTS_MAX } else { limits::ATTEMPTS_MAX };
        let is_transient = matches!(
            failure.error,
            ImageError::Unreachable { .. } | ImageError::Stalled { .. } | ImageError::RateLimited { .. }
        ) || matches!(failure.error, ImageError::UnexpectedStatus { status, .. } if status >= 500);
        Self { error: failure.error, retry: if is_transient { Retry::UpTo(attempts, None) } else { Retry::Never } }
    }
}

impl Session {
    /// Starts a session for the reference's repository.
    pub(crate) async fn new(
        transport: Arc<Transport>,
        policy: Arc<RegistryPolicy>,
        reference: &Reference,
        auth: Option<RegistryAuth>,
    ) -> Self {
        let registry = reference.registry();
        let addresses = if policy.needs_addresses() { resolve_addresses(registry).await } else { Vec::new() };
        let own = Endpoint::for_registry(registry, &policy, &addresses);
        let mirrors: Vec<Endpoint> =
            if registry == "docker.io" { Endpoint::for_mirrors(&policy).collect() } else { Vec::new() };
        let initial_authorization = auth.as_ref().and_then(|auth| {
            (!auth.registry_token.is_empty()).then(|| Authorization::bearer(&auth.registry_token)).flatten()
        });
        let mut endpoints: Vec<_> = mirrors.into_iter().map(|mirror| (mirror, Mutex::new(None))).collect();
        endpoints.push((own, Mutex::new(initial_authorization)));
        let (repository, familiar) = (reference.repository().to_owned(), reference.familiar_name());
        Self { transport, policy, repository, familiar, auth, endpoints }
    }

    /// Fetches the manifest or index for a tag or digest from the first endpoint that has it.
    pub(crate) async fn manifest(&self, reference: &Reference) -> Result<ManifestContent, ImageError> {
        let mut last = None;
        for endpoint_index in 0..self.endpoints.len() {
            match self.retrying(|| self.manifest_at(endpoint_index, reference)).await {
                Ok(content) => return Ok(content),
                Err(error) => self.record_error(endpoint_index, &error, &mut last),
            }
        }
        Err(last.unwrap_or(ImageError::Cancelled))
    }

    /// Authenticates against the registry's `/v2/` endpoint, without a repository scope.
    pub(crate) async fn log_in(mut self) -> Result<(), ImageError> {
        self.repository.clear();
        self.retrying(|| self.request(self.endpoints.len() - 1, "/v2/".to_owned(), HeaderMap::new(), None))
            .await
            .map(drop)
    }

    async fn manifest_at(&self, endpoint_index: usize, reference: &Reference) -> Result<ManifestContent, Failure> {
        let registry = self.endpoints[endpoint_index].0.authority.as_str();
        let wanted = match (reference.digest(), reference.tag()) {
            (Some(digest), _) => digest.as_str(),
            (None, Some(tag)) => tag,
            (None, None) => "latest",
        };
        let mut headers = HeaderMap::new();
        for media_type in super::super::manifest::MEDIA_TYPES {
            headers.append(ACCEPT, HeaderValue::from_static(media_type));
        }
        let path = format!("/v2/{}/manifests/{wanted}", self.repository);
        let familiar = reference.familiar();
        let response = self.request(endpoint_index, path, headers, Some(&familiar)).await?;
        let header_digest = response
            .headers()
            .get("docker-content-digest")
            .and_then(|value| value.to_str().ok()?.parse::<Digest>().ok());
        let media_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let media_type = media_type.split(';').next().unwrap_or_default().trim().to_owned();
        let bytes = errors::read_body(registry, "manifest", response.into_body(), limits::MANIFEST_BYTES_MAX).await;
        let bytes = bytes.map_err(|error| Failure::from(RequestError::from(error)))?;
        let digest = match reference.digest().cloned().or(header_digest) {
            Some(expected) if !expected.verifies(&bytes) => {
                let actual = Digest::sha256(&bytes).to_string();
                return Err(Failure::corrupt(ImageError::DigestMismatch {
                    what: "manifest",
                    expected: expected.to_string(),
                    actual,
                }));
            }
            Some(expected) => expected,
            None => Digest::sha256(&bytes),
        };
        Ok(ManifestContent { media_type, digest, bytes })
    }

    /// Fetches a blob into memory. Used for image configurations.
    pub(crate) async fn small_blob(&self, what: &'static str, digest: &Digest, size: u64) -> Result<Bytes, ImageError> {
        if size > limits::CONFIG_BYTES_MAX {
            return Err(ImageError::TooLarge { what, limit: format!("{} bytes", limits::CONFIG_BYTES_MAX) });
        }
        let mut last = None;
        for endpoint_index in 0..self.endpoints.len() {
            match self.retrying(|| self.small_blob_at(endpoint_index, what, digest)).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => self.record_error(endpoint_index, &error, &mut last),
            }
        }
        Err(last.unwrap_or(ImageError::Cancelled))
    }

    async fn small_blob_at(
        &self,
        endpoint_index: usize,
        what: &'static str,
        digest: &Digest,
    ) -> Result<Bytes, Failure> {
        let response = self.request(endpoint_index, self.blob_path(digest), HeaderMap::new(), None).await?;
        let registry = &self.endpoints[endpoint_index].0.authority;
        let bytes = errors::read_body(registry, what, response.into_body(), limits::CONFIG_BYTES_MAX).await;
        let bytes = bytes.map_err(|error| Failure::from(RequestError::from(error)))?;
        if !digest.verifies(&bytes) {
            let (expected, actual) = (digest.to_string(), Digest::sha256(&bytes).to_string());
            return Err(Failure::corrupt(ImageError::DigestMismatch { what, expected, actual }));
        }
        Ok(bytes)
    }

    pub(super) fn blob_path(&self, digest: &Digest) -> String {
        format!("/v2/{}/blobs/{digest}", self.repository)
    }

    /// Records an endpoint's error. The registry is tried last, so its error replaces those of mirrors.
    pub(super) fn record_error(&self, endpoint_index: usize, error: &ImageError, last: &mut Option<ImageError>) {
        let endpoint = &self.endpoints[endpoint_index].0;
        if endpoint.is_mirror {
            tracing::warn!(
                mirror = endpoint.authority,
                error = error as &dyn std::error::Error,
                "mirror failed; trying the next endpoint"
            );
        }
        *last = Some(error.clone());
    }

    /// Sends an authorized request to one endpoint. After a 401, it reauthenticates once and retries.
    pub(super) async fn request(
        &self,
        endpoint_index: usize,
        path: String,
        headers: HeaderMap,
        wanted: Option<&str>,
    ) -> Result<Response<Incoming>, Failure> {
        let (endpoint, slot) = &self.endpoints[endpoint_index];
        let mut used = slot.lock().await.clone();
        let mut request = RegistryRequest { path, headers };
        let mut answered = false;
        loop {
            if let Some(authorization) = &used {
                authorization.apply(&mut request.headers);
            }
            let response = self.transport.send(endpoint, &self.policy, &request).await?;
            if response.status().is_success() {
                return Ok(response);
            }
            let challenge = Challenge::from_headers(response.headers());
            let error_response = ErrorResponse::read(&endpoint.authority, response).await;
            if let (StatusCode::UNAUTHORIZED, Some(challenge), false) = (error_response.status, challenge, answered) {
                answered = true;
                used = self.authorize(endpoint_index, &challenge, used).await?;
                if used.is_some() {
                    continue;
                }
            }
            return Err(self.response_failure(endpoint, &error_response, &request, wanted));
        }
    }

    /// Answers a challenge. Concurrent requests that receive the same challenge share one token request.
    async fn authorize(
        &self,
        endpoint_index: usize,
        challenge: &Challenge,
        used: Option<Authorization>,
    ) -> Result<Option<Authorization>, Failure> {
        let (endpoint, slot) = &self.endpoints[endpoint_index];
        let mut current = slot.lock().await;
        if *current != used {
            return Ok(current.clone());
        }
        let authenticator = Authenticator {
            transport: &self.transport,
            policy: &self.policy,
            registry: &endpoint.authority,
            repository: &self.repository,
            auth: self.auth.as_ref().filter(|_| !endpoint.is_mirror),
        };
        *current = authenticator.authorize(challenge).await?;
        Ok(current.clone())
    }

    fn response_failure(
        &self,
        endpoint: &Endpoint,
        response: &ErrorResponse,
        sent: &RegistryRequest,
        wanted: Option<&str>,
    ) -> Failure {
        let request = format!("GET {}", sent.path);
        let error = match response.status.as_u16() {
            401 if self.auth.is_some() && !endpoint.is_mirror => {
                ImageError::Unauthorized { registry: endpoint.authority.clone(), detail: response.detail.clone() }
            }
            _ => response.error(&endpoint.authority, &self.familiar, &request, wanted),
        };
        let retry = if response.is_transient() {
            Retry::UpTo(limits::ATTEMPTS_MAX, response.retry_after)
        } else {
            Retry::Never
        };
        Failure { error, retry }
    }

    /// Retries an operation while it fails with transient errors.
    pub(super) async fn retrying<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        operation: impl Fn() -> F,
    ) -> Result<T, ImageError> {
        let mut attempt = 1;
        loop {
            let failure = match operation().await {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            match retry_delay(attempt, failure.retry) {
                Some(pause) => {
                    tracing::debug!(
                        attempt,
                        ?pause,
                        error = &failure.error as &dyn std::error::Error,
                        "retrying registry request"
                    );
                    tokio::time::sleep(pause).await;
                }
                None => return Err(failure.error),
            }
            attempt += 1;
        }
    }
}

/// Returns the delay after the given failed attempt, or `None` if no attempts remain.
pub(super) fn retry_delay(attempt: u32, retry: Retry) -> Option<Duration> {
    match retry {
        Retry::UpTo(attempts, retry_after) if attempt < attempts => {
            let doubled = limits::BACKOFF_FIRST.saturating_mul(1 << (attempt - 1).min(16)).min(limits::BACKOFF_MAX);
            // Add jitter so that workers that failed together do not retry together.
            let jittered = doubled.mul_f64(rand::rng().random_range(0.75..1.25));
            Some(retry_after.unwrap_or(jittered))
        }
        _ => None,
    }
}

async fn resolve_addresses(registry: &str) -> Vec<IpAddr> {
    let host = host_of(registry);
    match tokio::time::timeout(limits::CONNECT_TIMEOUT, tokio::net::lookup_host((host, 0))).await {
        Ok(Ok(addresses)) => addresses.map(|address| address.ip()).collect(),
        _ => Vec::new(),
    }
}
