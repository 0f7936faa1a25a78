//! A registry session for one repository: its endpoints in order, their tokens, and retries.
//!
//! An endpoint is the registry or one of its mirrors. A server that wants authentication sends a challenge, and the
//! session's answer to it, a grant, is reused for later requests to that endpoint.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use hyper::{
    HeaderMap, Method, Response, StatusCode, Uri,
    body::Incoming,
    header::{ACCEPT, CONTENT_TYPE, HeaderValue},
};
use shoal_syntax::human::byte_size;
use tokio::sync::Mutex;

use super::{
    auth::{Authenticator, Authorization, Challenge},
    errors::{self, ErrorResponse},
    rate_limit::Account,
    retry::{Failure, Retry, retrying},
    transport::{self, Endpoint, FinalResponse, RegistryRequest, RegistryState, RequestError, Transport},
    url::{is_https, is_same_server},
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
    pub(super) transport: Transport,
    pub(super) repository: String,
    /// The access that tokens are requested for, in addition to what a challenge names.
    pub(super) scopes: Vec<String>,
    /// The repository's short name, for messages.
    familiar: String,
    /// Whether a request has had a response other than a server error.
    pub(super) has_answered: AtomicBool,
    auth: Option<RegistryAuth>,
    /// Mirrors first, the registry last.
    pub(super) endpoints: Vec<SessionEndpoint>,
}

/// A registry or mirror, and the authorization that this session has for it.
#[derive(Debug)]
pub(super) struct SessionEndpoint {
    pub(super) endpoint: Endpoint,
    grant: Mutex<Option<Grant>>,
}

impl SessionEndpoint {
    fn new(endpoint: Endpoint, grant: Option<Grant>) -> Self {
        Self {
            endpoint,
            grant: Mutex::new(grant),
        }
    }
}

/// The answer to a challenge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Grant {
    authorization: Authorization,
    /// A URL of the server that issued the challenge, if the endpoint redirects to it.
    audience: Option<Uri>,
}

/// The raw bytes of a manifest or index, verified against its digest.
#[derive(Debug, Clone)]
pub(crate) struct ManifestContent {
    pub(crate) media_type: String,
    pub(crate) digest: Digest,
    pub(crate) bytes: Bytes,
}

impl Session {
    /// Starts a session for the reference's repository.
    pub(crate) async fn new(
        state: Arc<RegistryState>,
        policy: Arc<RegistryPolicy>,
        reference: &Reference,
        auth: Option<RegistryAuth>,
    ) -> Self {
        let registry = reference.registry();
        let addresses = if policy.needs_addresses() {
            resolve_addresses(registry).await
        } else {
            Vec::new()
        };
        let mut endpoints = Vec::new();
        if registry == "docker.io" {
            endpoints.extend(Endpoint::for_mirrors(&policy).map(|mirror| SessionEndpoint::new(mirror, None)));
        }
        let registry_endpoint = Endpoint::for_registry(registry, &policy, &addresses);
        endpoints.push(SessionEndpoint::new(
            registry_endpoint,
            auth.as_ref().and_then(initial_grant),
        ));
        Self {
            transport: Transport::new(state, policy),
            repository: reference.repository().to_owned(),
            scopes: Vec::new(),
            familiar: reference.familiar_name(),
            auth,
            endpoints,
            has_answered: AtomicBool::new(false),
        }
    }

    pub(super) fn endpoint(&self, endpoint_index: usize) -> &Endpoint {
        &self.endpoints[endpoint_index].endpoint
    }

    /// Leaves only the registry itself, as the first endpoint.
    pub(super) fn remove_mirrors(&mut self) {
        self.endpoints.retain(|entry| !entry.endpoint.is_mirror);
    }

    /// Fetches the manifest or index for a tag or digest from the first endpoint that has it.
    pub(crate) async fn manifest(&self, reference: &Reference) -> Result<ManifestContent, ImageError> {
        let mut last_error = None;
        for endpoint_index in 0..self.endpoints.len() {
            match retrying(|| self.fetch_manifest_from(endpoint_index, reference)).await {
                Ok(content) => return Ok(content),
                Err(error) => self.record_error(endpoint_index, &error, &mut last_error),
            }
        }
        Err(last_error.unwrap_or(ImageError::Cancelled))
    }

    /// Asks for the digest of a reference with a HEAD request. Returns `None` if the caller must download the manifest
    /// instead: the registry does not support HEAD or names no digest, or it failed and only the body of a GET response
    /// would say why.
    pub(crate) async fn current_digest(&self, reference: &Reference) -> Result<Option<Digest>, ImageError> {
        let mut last_error = None;
        for endpoint_index in 0..self.endpoints.len() {
            match retrying(|| self.request_manifest(endpoint_index, Method::HEAD, reference)).await {
                Ok(response) => return Ok(content_digest(response.headers())),
                Err(ImageError::UnexpectedStatus { status: 405 | 501, .. }) => return Ok(None),
                Err(error) => self.record_error(endpoint_index, &error, &mut last_error),
            }
        }
        match last_error {
            Some(error) if error.is_unreachable() || matches!(error, ImageError::Unauthorized { .. }) => Err(error),
            _ => Ok(None),
        }
    }

    /// Authenticates against the registry's `/v2/` endpoint, without a repository scope.
    pub(crate) async fn log_in(mut self) -> Result<(), ImageError> {
        self.repository.clear();
        let registry_index = self.endpoints.len() - 1;
        retrying(|| self.request(registry_index, Method::GET, "/v2/".to_owned(), HeaderMap::new(), None)).await?;
        Ok(())
    }

    /// Requests a manifest, unless the endpoint is rate limiting. Every pull and lookup starts with a manifest, so this
    /// holds back new work and lets running downloads finish.
    async fn request_manifest(
        &self,
        endpoint_index: usize,
        method: Method,
        reference: &Reference,
    ) -> Result<Response<Incoming>, Failure> {
        if let Some(failure) = self.rate_limit_failure(endpoint_index) {
            return Err(failure);
        }
        let tag_or_digest = match (reference.digest(), reference.tag()) {
            (Some(digest), _) => digest.as_str(),
            (None, Some(tag)) => tag,
            (None, None) => "latest",
        };
        let mut headers = HeaderMap::new();
        for media_type in super::super::manifest::MEDIA_TYPES {
            headers.append(ACCEPT, HeaderValue::from_static(media_type));
        }
        let path = format!("/v2/{}/manifests/{tag_or_digest}", self.repository);
        let familiar = reference.familiar();
        let outcome = self
            .request(endpoint_index, method, path, headers, Some(&familiar))
            .await;
        // A 429 response has just paused the requests. Return the failure that also says when they resume.
        if let Err(failure) = &outcome
            && matches!(failure.error, ImageError::RateLimited { .. })
            && let Some(paused) = self.rate_limit_failure(endpoint_index)
        {
            return Err(paused);
        }
        outcome
    }

    /// Returns a failure that says when requests resume, if they are paused after a 429 response.
    fn rate_limit_failure(&self, endpoint_index: usize) -> Option<Failure> {
        let account = self.rate_limit_account(endpoint_index);
        let (pause, detail) = self.transport.state.rate_limits.remaining(&account, Instant::now())?;
        let detail = format!("{detail} (requests resume in {:.0} s)", pause.as_secs_f64().ceil());
        let is_short = pause <= limits::RATE_LIMIT_WAIT_MAX;
        let retry = if is_short {
            Retry::UpTo {
                attempts: limits::ATTEMPTS_MAX,
                retry_after: Some(pause),
            }
        } else {
            Retry::Never
        };
        Some(Failure {
            error: ImageError::RateLimited {
                registry: account.registry,
                detail,
            },
            retry,
        })
    }

    /// Returns the key under which the endpoint's rate limit is tracked.
    fn rate_limit_account(&self, endpoint_index: usize) -> Account {
        let endpoint = self.endpoint(endpoint_index);
        // A mirror gets no credentials.
        let auth = if endpoint.is_mirror { None } else { self.auth.as_ref() };
        Account {
            registry: endpoint.authority.clone(),
            username: auth.map(|auth| auth.username.clone()),
        }
    }

    async fn fetch_manifest_from(
        &self,
        endpoint_index: usize,
        reference: &Reference,
    ) -> Result<ManifestContent, Failure> {
        let registry = self.endpoint(endpoint_index).authority.as_str();
        let response = self.request_manifest(endpoint_index, Method::GET, reference).await?;
        self.transport
            .state
            .rate_limits
            .reset(&self.rate_limit_account(endpoint_index), Instant::now());
        let header_digest = content_digest(response.headers());
        let media_type = response
            .headers()
            .get(CONTENT_TYPE)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default();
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
        Ok(ManifestContent {
            media_type,
            digest,
            bytes,
        })
    }

    /// Fetches a blob into memory. Used for image configurations.
    pub(crate) async fn small_blob(&self, what: &'static str, digest: &Digest, size: u64) -> Result<Bytes, ImageError> {
        if size > limits::CONFIG_BYTES_MAX {
            return Err(ImageError::TooLarge {
                what,
                limit: byte_size(limits::CONFIG_BYTES_MAX),
            });
        }
        let mut last_error = None;
        for endpoint_index in 0..self.endpoints.len() {
            let with_transfer_retries = |failure| self.download_failure(endpoint_index, failure);
            let attempt = || {
                self.fetch_small_blob_from(endpoint_index, what, digest)
                    .map_err(with_transfer_retries)
            };
            match retrying(attempt).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => self.record_error(endpoint_index, &error, &mut last_error),
            }
        }
        Err(last_error.unwrap_or(ImageError::Cancelled))
    }

    async fn fetch_small_blob_from(
        &self,
        endpoint_index: usize,
        what: &'static str,
        digest: &Digest,
    ) -> Result<Bytes, Failure> {
        let response = self
            .request(
                endpoint_index,
                Method::GET,
                self.blob_path(digest),
                HeaderMap::new(),
                None,
            )
            .await?;
        let registry = &self.endpoint(endpoint_index).authority;
        let bytes = errors::read_body(registry, what, response.into_body(), limits::CONFIG_BYTES_MAX).await;
        let bytes = bytes.map_err(|error| Failure::from(RequestError::from(error)))?;
        if !digest.verifies(&bytes) {
            let expected = digest.to_string();
            let actual = Digest::sha256(&bytes).to_string();
            return Err(Failure::corrupt(ImageError::DigestMismatch { what, expected, actual }));
        }
        Ok(bytes)
    }

    /// Sets the retry policy for a failed blob download. An outage of the registry is waited out, but that of a mirror
    /// is not, because the next endpoint has the blob too.
    pub(super) fn download_failure(&self, endpoint_index: usize, failure: Failure) -> Failure {
        if self.endpoint(endpoint_index).is_mirror {
            return failure;
        }
        failure.during_transfer(self.transport.policy.download_attempts)
    }

    pub(super) fn blob_path(&self, digest: &Digest) -> String {
        format!("/v2/{}/blobs/{digest}", self.repository)
    }

    /// Records an endpoint's error. The registry is tried last, so its error replaces those of mirrors.
    pub(super) fn record_error(&self, endpoint_index: usize, error: &ImageError, last_error: &mut Option<ImageError>) {
        let endpoint = self.endpoint(endpoint_index);
        if endpoint.is_mirror {
            tracing::warn!(
                mirror = endpoint.authority,
                error = error as &dyn std::error::Error,
                "mirror failed; trying the next endpoint"
            );
        }
        *last_error = Some(error.clone());
    }

    /// Sends an authorized request to one endpoint, and records a 429 response. `image_name` is used in errors.
    pub(super) async fn request(
        &self,
        endpoint_index: usize,
        method: Method,
        path: String,
        headers: HeaderMap,
        image_name: Option<&str>,
    ) -> Result<Response<Incoming>, Failure> {
        let is_blob = method == Method::GET && path.rsplit('/').nth(1) == Some("blobs");
        let request = RegistryRequest {
            method,
            headers,
            is_blob,
            ..RegistryRequest::default()
        };
        self.send(endpoint_index, &path, request, image_name).await
    }

    /// Like [`Self::request`], for any request. If `request.location` is set, `path` is only used in messages.
    pub(super) async fn send(
        &self,
        endpoint_index: usize,
        path: &str,
        request: RegistryRequest,
        image_name: Option<&str>,
    ) -> Result<Response<Incoming>, Failure> {
        let outcome = self.authorized_request(endpoint_index, path, request, image_name).await;
        if let Err(Failure {
            error: ImageError::RateLimited { detail, .. },
            retry: Retry::UpTo { retry_after, .. },
        }) = &outcome
        {
            self.transport.state.rate_limits.record(
                self.rate_limit_account(endpoint_index),
                detail,
                *retry_after,
                Instant::now(),
            );
        }
        outcome
    }

    /// Sends a request with the endpoint's current grant. If the server challenges it, this answers the challenge and
    /// repeats the request, at most once.
    async fn authorized_request(
        &self,
        endpoint_index: usize,
        path: &str,
        mut request: RegistryRequest,
        image_name: Option<&str>,
    ) -> Result<Response<Incoming>, Failure> {
        let SessionEndpoint {
            endpoint,
            grant: shared_grant,
        } = &self.endpoints[endpoint_index];
        let mut used_grant = shared_grant.lock().await.clone();
        // A server that the registry merely points to gets no credentials, whatever it asks for.
        let is_for_other_server = request
            .location
            .as_ref()
            .is_some_and(|location| !location.is_on_registry());
        let mut may_answer_challenge = !is_for_other_server;
        loop {
            if let Some(grant) = &used_grant {
                grant.authorization.apply(&mut request.headers);
                request.audience.clone_from(&grant.audience);
            }
            let FinalResponse {
                response,
                redirected_to,
            } = self.transport.send(endpoint, path, &request).await?;
            if !response.status().is_server_error() {
                self.has_answered.store(true, Ordering::Relaxed);
            }
            if response.status().is_success() {
                return Ok(response);
            }
            let is_unauthorized = response.status() == StatusCode::UNAUTHORIZED;
            let mut challenge = if is_unauthorized {
                Challenge::from_headers(response.headers())
            } else {
                None
            };
            let error_response = ErrorResponse::read(&endpoint.authority, response).await;
            // Some registries hide private repositories from anonymous requests, and challenge only at their root.
            let may_be_hidden = matches!(error_response.status.as_u16(), 401 | 403 | 404)
                && challenge.is_none()
                && redirected_to.is_none();
            let has_unused_credentials = used_grant.is_none() && self.auth.is_some() && !endpoint.is_mirror;
            if may_be_hidden && may_answer_challenge && has_unused_credentials {
                challenge = self.root_challenge(endpoint).await?;
            }
            if may_answer_challenge && let Some(challenge) = challenge {
                may_answer_challenge = false;
                used_grant = self
                    .answer_challenge(endpoint_index, &challenge, redirected_to.clone(), used_grant)
                    .await?;
                if used_grant.is_some() {
                    continue;
                }
            }
            if is_unauthorized
                && let Some(target) = redirected_to
                && !shares_credentials(endpoint, &target)
            {
                return Err(transport::withheld_credentials(&endpoint.authority, &target).into());
            }
            let request_line = format!("{} {path}", request.method);
            return Err(self.response_failure(endpoint, &error_response, &request_line, image_name));
        }
    }

    /// Returns the challenge of the registry's `/v2/` endpoint, without its scope. A redirect counts as no challenge.
    async fn root_challenge(&self, endpoint: &Endpoint) -> Result<Option<Challenge>, Failure> {
        let root = self
            .transport
            .send(endpoint, "/v2/", &RegistryRequest::default())
            .await?;
        if root.redirected_to.is_some() {
            return Ok(None);
        }
        let mut challenge = Challenge::from_headers(root.response.headers());
        if let Some(Challenge::Bearer { scope, .. }) = &mut challenge {
            scope.clear();
        }
        Ok(challenge)
    }

    /// Replaces `used_grant`, which the challenged request had, and returns the new grant. Concurrent requests that
    /// receive the same challenge share one token request.
    ///
    /// `audience` is the server that sent the challenge, if the endpoint redirected to it. Its challenge is answered
    /// only if the whole registry has moved there, and anonymously if it is another host.
    async fn answer_challenge(
        &self,
        endpoint_index: usize,
        challenge: &Challenge,
        audience: Option<Uri>,
        used_grant: Option<Grant>,
    ) -> Result<Option<Grant>, Failure> {
        let SessionEndpoint {
            endpoint,
            grant: shared_grant,
        } = &self.endpoints[endpoint_index];
        let mut current = shared_grant.lock().await;
        if *current != used_grant {
            // Another request has obtained a new grant meanwhile.
            return Ok(current.clone());
        }
        if let Some(target) = &audience
            && !self.has_moved_to(endpoint, target).await?
        {
            return Err(transport::withheld_credentials(&endpoint.authority, target).into());
        }
        let gets_credentials =
            !endpoint.is_mirror && audience.as_ref().is_none_or(|url| shares_credentials(endpoint, url));
        let authenticator = Authenticator {
            transport: &self.transport,
            endpoint,
            repository: &self.repository,
            scopes: &self.scopes,
            auth: if gets_credentials { self.auth.as_ref() } else { None },
        };
        let outcome = authenticator.authorize(challenge).await;
        // If an anonymous request after a redirect is denied, tell the user why no credentials were sent.
        if let Err(failure) = &outcome
            && matches!(failure.error, ImageError::AccessDenied { .. })
            && let Some(target) = &audience
            && !gets_credentials
        {
            return Err(transport::withheld_credentials(&endpoint.authority, target).into());
        }
        *current = outcome?.map(|authorization| Grant {
            authorization,
            audience,
        });
        Ok(current.clone())
    }

    /// Returns whether the whole registry has moved to the server of `target`: its `/v2/` root redirects there too.
    async fn has_moved_to(&self, endpoint: &Endpoint, target: &Uri) -> Result<bool, Failure> {
        let root = self
            .transport
            .send(endpoint, "/v2/", &RegistryRequest::default())
            .await?;
        Ok(root.redirected_to.is_some_and(|url| is_same_server(&url, target)))
    }

    fn response_failure(
        &self,
        endpoint: &Endpoint,
        response: &ErrorResponse,
        request: &str,
        image_name: Option<&str>,
    ) -> Failure {
        let error = match response.status.as_u16() {
            401 if self.auth.is_some() && !endpoint.is_mirror => ImageError::Unauthorized {
                registry: endpoint.authority.clone(),
                detail: response.detail.clone(),
            },
            _ => response.error(&endpoint.authority, &self.familiar, request, image_name),
        };
        let retry = if response.is_transient() {
            Retry::UpTo {
                attempts: limits::ATTEMPTS_MAX,
                retry_after: response.retry_after,
            }
        } else {
            Retry::Never
        };
        Failure { error, retry }
    }
}

/// Returns the grant for a bearer token that the user has supplied, which needs no challenge.
fn initial_grant(auth: &RegistryAuth) -> Option<Grant> {
    if auth.registry_token.is_empty() {
        return None;
    }
    Some(Grant {
        authorization: Authorization::bearer(&auth.registry_token)?,
        audience: None,
    })
}

/// Returns whether a registry that has moved to `url` still gets its credentials.
fn shares_credentials(endpoint: &Endpoint, url: &Uri) -> bool {
    endpoint.has_host_of(url) && (endpoint.insecure || is_https(url))
}

fn content_digest(headers: &HeaderMap) -> Option<Digest> {
    let value = headers.get("docker-content-digest")?;
    value.to_str().ok()?.parse().ok()
}

async fn resolve_addresses(registry: &str) -> Vec<IpAddr> {
    let host = host_of(registry);
    match tokio::time::timeout(limits::CONNECT_TIMEOUT, tokio::net::lookup_host((host, 0))).await {
        Ok(Ok(addresses)) => addresses.map(|address| address.ip()).collect(),
        _ => Vec::new(),
    }
}
