//! The push side of the protocol: checks for blobs, mounts and uploads them, and stores manifests.
//!
//! A blob is sent in one streamed PATCH and confirmed with a PUT, so its digest need not be known beforehand. A failed
//! upload starts again from the beginning, because registries differ in whether they can resume one.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, OnceLock, atomic::Ordering},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryFutureExt as _, stream};
use hyper::{
    HeaderMap, Method, Response, StatusCode,
    body::Incoming,
    header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, LOCATION},
};

use super::{
    auth::query,
    retry::{Failure, retry_delay, retrying},
    session::Session,
    transport::{RegistryRequest, UploadBody},
    url::{self, Route},
};
use crate::{
    digest::{Algorithm, Digest, Hasher},
    error::ImageError,
};

/// A blob to upload.
pub(crate) struct BlobSource {
    /// The file that it is read from, for messages.
    pub(crate) path: PathBuf,
    /// `None` if it is not known before the upload.
    pub(crate) digest: Option<Digest>,
    pub(crate) open: UploadBody,
}

/// The digest and size of a body that was read to its end, or why it could not be read.
type Sent = Arc<OnceLock<Result<(Digest, u64), ImageError>>>;

/// A push has one endpoint, the registry itself.
const REGISTRY: usize = 0;

impl Session {
    /// Drops the mirrors, and asks for tokens that allow a push and a mount from the repository `source`.
    pub(crate) fn for_push(mut self, source: Option<&str>) -> Self {
        self.remove_mirrors();
        self.scopes.push(format!("repository:{}:pull,push", self.repository));
        self.scopes
            .extend(source.map(|source| format!("repository:{source}:pull")));
        self
    }

    /// Also asks for access to the repository as a plugin, which Docker Hub grants separately.
    pub(crate) fn for_plugin(mut self, actions: &str) -> Self {
        self.scopes
            .push(format!("repository(plugin):{}:{actions}", self.repository));
        self
    }

    /// Returns whether the repository has a blob. A refusal counts as no, because a HEAD response cannot say why. The
    /// upload that follows then fails with the registry's message.
    pub(crate) async fn has_blob(&self, digest: &Digest) -> Result<bool, ImageError> {
        let head = || async {
            let outcome = self
                .request(REGISTRY, Method::HEAD, self.blob_path(digest), HeaderMap::new(), None)
                .await;
            outcome.map_err(|failure| {
                // An outage is waited out only if the registry has answered before, so that a wrong address fails
                // quickly.
                if self.has_answered.load(Ordering::Relaxed) {
                    failure.during_transfer(None)
                } else {
                    failure
                }
            })
        };
        match retrying(head).await {
            Ok(_) => Ok(true),
            Err(error) if error.is_unreachable() => Err(error),
            Err(_) => Ok(false),
        }
    }

    /// Asks the registry to copy a blob from the repository `source`, and returns whether it did.
    pub(crate) async fn mount(&self, digest: &Digest, source: &str) -> bool {
        let path = format!(
            "{}?{}",
            self.uploads_path(),
            query(&[("mount", digest.as_str()), ("from", source)])
        );
        let Ok(response) = self.send(REGISTRY, &path, without_body(Method::POST, None), None).await else {
            return false;
        };
        if response.status() == StatusCode::CREATED {
            return true;
        }
        // The registry started an ordinary upload instead. If this does not cancel it, it expires.
        if let Ok(location) = self.upload_location(&response, NO_PARAMETERS) {
            let cancellation = without_body(Method::DELETE, Some(location));
            drop(self.send(REGISTRY, &path, cancellation, None).await);
        }
        false
    }

    /// Uploads a blob, and returns its digest and size. `report_retry` receives the seconds until the next attempt.
    pub(crate) async fn upload(
        &self,
        source: &BlobSource,
        report_retry: &(dyn Fn(u64) + Sync),
    ) -> Result<(Digest, u64), ImageError> {
        let mut attempt = 1;
        loop {
            let failure = match self.attempt_upload(source).await {
                Ok(sent) => return Ok(sent),
                Err(failure) => failure.during_transfer(None),
            };
            let Some(pause) = retry_delay(attempt, failure.retry) else {
                return Err(failure.error);
            };
            tracing::debug!(
                attempt,
                error = &failure.error as &dyn std::error::Error,
                "restarting an upload"
            );
            report_retry(pause.as_secs().max(1));
            tokio::time::sleep(pause).await;
            attempt += 1;
        }
    }

    pub(crate) async fn put_manifest(&self, tag: &str, media_type: &str, bytes: Bytes) -> Result<(), ImageError> {
        let path = format!("/v2/{}/manifests/{tag}", self.repository);
        let put = || {
            self.send(REGISTRY, &path, put_request(media_type, bytes.clone(), None), None)
                .map_err(|failure| failure.during_transfer(None))
        };
        retrying(put).await.map(drop)
    }

    async fn attempt_upload(&self, source: &BlobSource) -> Result<(Digest, u64), Failure> {
        let path = self.uploads_path();
        let started = self
            .send(REGISTRY, &path, without_body(Method::POST, None), None)
            .await?;
        let sent = Sent::default();
        let patch = RegistryRequest {
            method: Method::PATCH,
            headers: HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(OCTET_STREAM))]),
            upload: Some(hashed(source, &sent)),
            location: Some(self.upload_location(&started, NO_PARAMETERS)?),
            ..RegistryRequest::default()
        };
        let response = self.send(REGISTRY, &path, patch, None).await;
        // A local read error also breaks the connection. It is checked first, so that it is not blamed on the registry.
        let sent = sent.get().cloned().transpose().map_err(Failure::permanent)?;
        let response = response?;
        let (digest, size) = sent.ok_or_else(|| self.violation("it confirmed an upload before its end"))?;
        let location = self.upload_location(&response, &query(&[("digest", digest.as_str())]))?;
        self.send(
            REGISTRY,
            &path,
            put_request(OCTET_STREAM, Bytes::new(), Some(location)),
            None,
        )
        .await?;
        Ok((digest, size))
    }

    fn uploads_path(&self) -> String {
        format!("/v2/{}/blobs/uploads/", self.repository)
    }

    /// Returns where an upload continues, with `parameters` added to the query.
    fn upload_location(&self, response: &Response<Incoming>, parameters: &str) -> Result<Route, Failure> {
        let target = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
        let target = target.ok_or_else(|| self.violation("it named no location for an upload"))?;
        let separator = if target.contains('?') { "&" } else { "?" };
        let target = if parameters.is_empty() {
            target.to_owned()
        } else {
            format!("{target}{separator}{parameters}")
        };
        self.locate(REGISTRY, response, &target)
    }

    /// Resolves a URL that a response names. As for a redirect, it may not lead from HTTPS to plain HTTP.
    pub(super) fn locate(
        &self,
        endpoint_index: usize,
        response: &Response<Incoming>,
        target: &str,
    ) -> Result<Route, Failure> {
        let endpoint = self.endpoint(endpoint_index);
        let route = response
            .extensions()
            .get::<Route>()
            .ok_or(Failure::permanent(ImageError::Cancelled))?;
        let next = url::parse(&url::resolve(&route.url, target), &endpoint.authority).map_err(Failure::permanent)?;
        if url::is_https(&route.url) && !url::is_https(&next) && !self.transport.is_insecure(endpoint, &route.url) {
            let reason = "it names a plain HTTP location; if it is behind a proxy, set X-Forwarded-Proto there";
            return Err(Failure::permanent(url::protocol(&endpoint.authority, reason)));
        }
        Ok(Route {
            origin: route.origin.clone(),
            url: next,
        })
    }

    fn violation(&self, reason: &str) -> Failure {
        Failure::permanent(url::protocol(&self.endpoint(REGISTRY).authority, reason))
    }
}

fn without_body(method: Method, location: Option<Route>) -> RegistryRequest {
    let headers = HeaderMap::from_iter([(CONTENT_LENGTH, HeaderValue::from(0))]);
    RegistryRequest {
        method,
        headers,
        location,
        ..RegistryRequest::default()
    }
}

fn put_request(media_type: &str, bytes: Bytes, location: Option<Route>) -> RegistryRequest {
    let mut headers = HeaderMap::from_iter([(CONTENT_LENGTH, HeaderValue::from(bytes.len()))]);
    if let Ok(value) = HeaderValue::from_str(media_type) {
        headers.insert(CONTENT_TYPE, value);
    }
    let upload: UploadBody = Arc::new(move || stream::iter([Ok(bytes.clone())]).boxed());
    RegistryRequest {
        method: Method::PUT,
        headers,
        upload: Some(upload),
        location,
        ..RegistryRequest::default()
    }
}

/// Wraps a blob's body so that it is hashed while it is sent. At its end, the digest and size are stored in `sent`. If
/// the blob cannot be read or has changed on disk, `sent` gets the error instead, and the body fails.
fn hashed(source: &BlobSource, sent: &Sent) -> UploadBody {
    let open = Arc::clone(&source.open);
    let sent = Arc::clone(sent);
    let path = source.path.clone();
    let expected = source.digest.clone();
    Arc::new(move || {
        let mut body = BodyHasher {
            path: path.clone(),
            expected: expected.clone(),
            hasher: Hasher::new(expected.as_ref().map_or(Algorithm::Sha256, Digest::algorithm)),
            size: 0,
            sent: Arc::clone(&sent),
        };
        // A final `None` is appended to the blocks, so that the hasher learns when the body has ended.
        let blocks = open().map(Some).chain(stream::iter([None]));
        blocks
            .filter_map(move |block| std::future::ready(body.observe(block)))
            .boxed()
    })
}

/// Hashes one transmission of a blob: see [`hashed`].
struct BodyHasher {
    path: PathBuf,
    expected: Option<Digest>,
    hasher: Hasher,
    size: u64,
    sent: Sent,
}

impl BodyHasher {
    /// Takes the blob's next block, or `None` at its end, and returns what the request's body yields for it.
    fn observe(&mut self, block: Option<io::Result<Bytes>>) -> Option<io::Result<Bytes>> {
        let outcome = match block {
            Some(Ok(bytes)) => {
                self.hasher.update(&bytes);
                self.size += bytes.len() as u64;
                return Some(Ok(bytes));
            }
            Some(Err(error)) => Err(ImageError::storage("read", &self.path, error)),
            None => self.verified_digest().map(|digest| (digest, self.size)),
        };
        let has_failed = self.sent.get_or_init(|| outcome).is_err();
        has_failed.then(|| Err(io::Error::other("failed to read the blob")))
    }

    fn verified_digest(&self) -> Result<Digest, ImageError> {
        let digest = self.hasher.clone().finish();
        if self.expected.as_ref().is_some_and(|expected| *expected != digest) {
            return Err(ImageError::Damaged {
                path: self.path.clone(),
                reason: "it does not match its digest".into(),
            });
        }
        Ok(digest)
    }
}

const NO_PARAMETERS: &str = "";
const OCTET_STREAM: &str = "application/octet-stream";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        config::{RegistryPolicy, RegistrySettings},
        reference::Reference,
    };

    #[tokio::test]
    async fn a_push_has_no_mirror_among_its_endpoints() {
        let settings = RegistrySettings {
            mirrors: vec!["https://mirror.test".into()],
            ..RegistrySettings::default()
        };
        let policy = Arc::new(RegistryPolicy::parse(&settings).unwrap());
        let session = Session::new(Arc::default(), policy, &Reference::parse("team/app").unwrap(), None).await;
        assert!(session.endpoint(0).is_mirror);
        let session = session.for_push(Some("team/base"));
        assert!(session.endpoints.len() == 1 && !session.endpoint(REGISTRY).is_mirror);
        assert_eq!(
            session.scopes,
            ["repository:team/app:pull,push", "repository:team/base:pull"]
        );
    }
}
