//! Downloads a blob to a file, verifying it while streaming and resuming after interruptions.

use std::path::Path;

use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Method, StatusCode,
    body::Incoming,
    header::{CONTENT_RANGE, HeaderValue, RANGE},
};
use shoal_syntax::human::byte_size;
use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _, BufWriter};

use super::{
    errors,
    retry::{Failure, retry_delay},
    session::Session,
};
use crate::{
    digest::{Digest, Hasher},
    error::ImageError,
    limits,
    record::Descriptor,
};

/// Download progress event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DownloadEvent {
    /// Bytes received so far.
    Bytes(u64),
    /// Retrying after this many seconds.
    Retrying(u64),
    /// The download is complete and its digest is being verified.
    Verifying,
}

/// A partly downloaded file and the running hash of its content.
struct Partial<'a> {
    path: &'a Path,
    file: BufWriter<tokio::fs::File>,
    hasher: Hasher,
    length: u64,
}

/// One blob that is being fetched.
struct Fetch<'a> {
    session: &'a Session,
    descriptor: &'a Descriptor,
    report: &'a (dyn Fn(DownloadEvent) + Sync),
}

impl Session {
    /// Downloads a blob into `file`, an empty file at `path`. The caller removes the file on failure or cancellation.
    pub(crate) async fn fetch(
        &self,
        descriptor: &Descriptor,
        file: tokio::fs::File,
        path: &Path,
        report: &(dyn Fn(DownloadEvent) + Sync),
    ) -> Result<(), ImageError> {
        if descriptor.size > limits::BLOB_BYTES_MAX {
            return Err(ImageError::TooLarge {
                what: "layer",
                limit: byte_size(limits::BLOB_BYTES_MAX),
            });
        }
        let mut partial = Partial::new(file, path, &descriptor.digest);
        let fetch = Fetch {
            session: self,
            descriptor,
            report,
        };
        let mut last_error = None;
        for endpoint_index in 0..self.endpoints.len() {
            match fetch.download_from(endpoint_index, &mut partial).await {
                Ok(()) => return Ok(()),
                // Trying another endpoint cannot fix a local disk error.
                Err(error @ (ImageError::DiskFull { .. } | ImageError::Storage { .. })) => return Err(error),
                Err(error) => self.record_error(endpoint_index, &error, &mut last_error),
            }
        }
        Err(last_error.unwrap_or(ImageError::Cancelled))
    }
}

impl Fetch<'_> {
    async fn download_from(&self, endpoint_index: usize, partial: &mut Partial<'_>) -> Result<(), ImageError> {
        let mut attempt = 1;
        loop {
            let length_before = partial.length;
            let failure = match self.attempt_download(endpoint_index, partial).await {
                Ok(()) => return Ok(()),
                Err(failure) => self.session.download_failure(endpoint_index, failure),
            };
            // Reset the attempt count after real progress, so a connection that drops every few megabytes still
            // finishes.
            if partial.length >= length_before.saturating_add(RETRY_RESET_BYTES) {
                attempt = 1;
            }
            let Some(pause) = retry_delay(attempt, failure.retry) else {
                return Err(failure.error);
            };
            tracing::debug!(
                attempt,
                at = partial.length,
                error = &failure.error as &dyn std::error::Error,
                "resuming a layer download"
            );
            if pause.as_secs() > 0 {
                (self.report)(DownloadEvent::Retrying(pause.as_secs()));
            }
            tokio::time::sleep(pause).await;
            attempt += 1;
        }
    }

    /// Makes one request for the rest of the blob, starting where the previous one stopped.
    async fn attempt_download(&self, endpoint_index: usize, partial: &mut Partial<'_>) -> Result<(), Failure> {
        if partial.length < self.descriptor.size {
            let body = self.request_rest(endpoint_index, partial).await?;
            self.receive(endpoint_index, body, partial).await?;
        }
        (self.report)(DownloadEvent::Verifying);
        partial
            .file
            .flush()
            .await
            .map_err(|error| Failure::permanent(ImageError::storage("write", partial.path, error)))?;
        let actual = partial.hasher.clone().finish();
        if actual == self.descriptor.digest {
            return Ok(());
        }
        partial
            .restart(&self.descriptor.digest)
            .await
            .map_err(Failure::permanent)?;
        let expected = self.descriptor.digest.to_string();
        let actual = actual.to_string();
        Err(Failure::corrupt(ImageError::DigestMismatch {
            what: "layer",
            expected,
            actual,
        }))
    }

    /// Requests the bytes that `partial` lacks. Empties `partial` if the registry cannot continue there.
    async fn request_rest(&self, endpoint_index: usize, partial: &mut Partial<'_>) -> Result<Incoming, Failure> {
        let digest = &self.descriptor.digest;
        let offset = partial.length;
        let mut headers = HeaderMap::new();
        if offset > 0
            && let Ok(range) = HeaderValue::from_str(&format!("bytes={offset}-"))
        {
            headers.insert(RANGE, range);
        }
        let path = self.session.blob_path(digest);
        let outcome = self
            .session
            .request(endpoint_index, Method::GET, path, headers, None)
            .await;
        if let Err(failure) = &outcome
            && matches!(failure.error, ImageError::UnexpectedStatus { status: 416, .. })
        {
            // The registry rejected the range, so restart from the beginning.
            partial.restart(digest).await.map_err(Failure::permanent)?;
            return Err(Failure::transient(self.truncated(endpoint_index, offset)));
        }
        let response = outcome?;
        let range = response
            .headers()
            .get(CONTENT_RANGE)
            .and_then(|value| value.to_str().ok());
        let continues = response.status() == StatusCode::PARTIAL_CONTENT
            && range.is_some_and(|range| range.starts_with(&format!("bytes {offset}-")));
        if offset > 0 && !continues {
            partial.restart(digest).await.map_err(Failure::permanent)?;
        }
        Ok(response.into_body())
    }

    async fn receive(
        &self,
        endpoint_index: usize,
        mut body: Incoming,
        partial: &mut Partial<'_>,
    ) -> Result<(), Failure> {
        let registry = &self.session.endpoint(endpoint_index).authority;
        let mut reported = partial.length;
        loop {
            let frame = match tokio::time::timeout(limits::STALL_TIMEOUT, body.frame()).await {
                Ok(Some(Ok(frame))) => frame,
                Ok(None) => break,
                Ok(Some(Err(error))) => {
                    let url = self.session.blob_path(&self.descriptor.digest);
                    return Err(Failure::transient(errors::connection_lost(
                        registry,
                        &url,
                        std::sync::Arc::new(error),
                    )));
                }
                Err(_) => {
                    let seconds = limits::STALL_TIMEOUT.as_secs();
                    let error = ImageError::Stalled {
                        registry: registry.clone(),
                        action: "sending a layer",
                        seconds,
                    };
                    return Err(Failure::transient(error));
                }
            };
            let Ok(bytes) = frame.into_data() else { continue };
            if partial.length + bytes.len() as u64 > self.descriptor.size {
                let actual = partial.length + bytes.len() as u64;
                return Err(Failure::permanent(ImageError::SizeMismatch {
                    what: "layer",
                    expected: self.descriptor.size,
                    actual,
                }));
            }
            partial.append(&bytes).await.map_err(Failure::permanent)?;
            if partial.length - reported >= limits::PROGRESS_STEP_BYTES {
                reported = partial.length;
                (self.report)(DownloadEvent::Bytes(reported));
            }
        }
        (self.report)(DownloadEvent::Bytes(partial.length));
        if partial.length < self.descriptor.size {
            return Err(Failure::transient(self.truncated(endpoint_index, partial.length)));
        }
        Ok(())
    }

    fn truncated(&self, endpoint_index: usize, actual: u64) -> ImageError {
        tracing::debug!(registry = self.session.endpoint(endpoint_index).authority, digest = %self.descriptor.digest, actual, "layer download was truncated");
        ImageError::SizeMismatch {
            what: "layer",
            expected: self.descriptor.size,
            actual,
        }
    }
}

impl<'a> Partial<'a> {
    fn new(file: tokio::fs::File, path: &'a Path, digest: &Digest) -> Self {
        let file = BufWriter::with_capacity(limits::WRITE_BUFFER_BYTES, file);
        Self {
            path,
            file,
            hasher: Hasher::new(digest.algorithm()),
            length: 0,
        }
    }

    async fn append(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        self.file
            .write_all(bytes)
            .await
            .map_err(|error| ImageError::storage("write", self.path, error))?;
        self.hasher.update(bytes);
        self.length += bytes.len() as u64;
        Ok(())
    }

    async fn restart(&mut self, digest: &Digest) -> Result<(), ImageError> {
        self.hasher = Hasher::new(digest.algorithm());
        self.length = 0;
        let rewind = async {
            self.file.flush().await?;
            self.file.get_mut().rewind().await?;
            self.file.get_mut().set_len(0).await
        };
        rewind
            .await
            .map_err(|error| ImageError::storage("write", self.path, error))
    }
}

/// Bytes that an attempt must download to reset the retry count.
const RETRY_RESET_BYTES: u64 = 1 << 20;
