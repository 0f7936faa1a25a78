//! Downloads a URL to a file through the proxies and CAs that registries use, for `ADD` and `import`.
//!
//! The server is not a registry, so its certificate is always verified, and it gets only the credentials in the URL.

use std::{path::Path, sync::Arc};

use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Uri,
    body::Incoming,
    header::{CONTENT_DISPOSITION, CONTENT_TYPE, LAST_MODIFIED},
};
use percent_encoding::percent_decode_str;
use shoal_syntax::human::byte_size;
use time::{OffsetDateTime, format_description::well_known::Rfc2822};
use tokio::io::{AsyncWriteExt as _, BufWriter};

use super::{
    auth::Authorization,
    retry::{Failure, retrying},
    transport::{Endpoint, RegistryRequest, Scheme, Transport},
    url::{self, authority_of},
};
use crate::{
    config::RegistryAuth,
    digest::{Algorithm, Digest, Hasher},
    error::ImageError,
    files, limits,
    store::ImageStore,
};

/// A downloaded file, and the metadata from its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Downloaded {
    pub digest: Digest,
    pub size: u64,
    /// Unix seconds.
    pub last_modified: Option<i64>,
    /// The name from Content-Disposition, without any directory.
    pub file_name: Option<String>,
    pub content_type: String,
}

struct Download<'a> {
    transport: Transport,
    endpoint: Endpoint,
    url: Uri,
    request: RegistryRequest,
    to: &'a Path,
}

impl ImageStore {
    /// Downloads an HTTP or HTTPS URL to the file `to`, which gets mode 0600. The caller removes it after a failure.
    ///
    /// # Errors
    /// Fails if the URL is malformed, the server fails or is unreachable, or a disk operation fails.
    pub async fn download(&self, url: &str, to: &Path) -> Result<Downloaded, ImageError> {
        let without_fragment = url.split('#').next().unwrap_or_default();
        let (text, auth) = match split_credentials(without_fragment) {
            Some((text, auth)) => (text, Some(auth)),
            None => (without_fragment.to_owned(), None),
        };
        let url = url::parse(&text, "").map_err(|_| failed(&text, "it is not a valid HTTP or HTTPS URL"))?;
        let mut transport = Transport::new(Arc::clone(&self.inner.registries), self.policy());
        transport.verifies_all = true;
        let endpoint = Endpoint {
            authority: authority_of(&url).to_owned(),
            prefix: String::new(),
            scheme: Scheme::Https,
            insecure: false,
            is_mirror: false,
        };
        let mut request = RegistryRequest::default();
        if let Some(authorization) = auth.as_ref().and_then(Authorization::basic) {
            authorization.apply(&mut request.headers);
        }
        let download = Download {
            transport,
            endpoint,
            url,
            request,
            to,
        };
        retrying(|| download.attempt()).await.map_err(|error| match error {
            ImageError::Unreachable { source, .. } => failed(&text, &shoal_fs::chain(&*source)),
            ImageError::Protocol { reason, .. } => failed(&text, &reason),
            ImageError::Stalled { seconds, .. } => failed(&text, &format!("the server sent nothing for {seconds} s")),
            error => error,
        })
    }
}

impl Download<'_> {
    async fn attempt(&self) -> Result<Downloaded, Failure> {
        let (head, body) = self
            .transport
            .follow(&self.endpoint, self.url.clone(), &self.request)
            .await?
            .response
            .into_parts();
        if !head.status.is_success() {
            let mut error = self.failed(&format!("the server returned status {}", head.status));
            if let ImageError::Download { is_missing, .. } = &mut error {
                *is_missing = head.status == 404;
            }
            return Err(if head.status.is_server_error() {
                Failure::transient(error)
            } else {
                Failure::permanent(error)
            });
        }
        let (digest, size) = self.receive(body).await?;
        let text = |name| {
            head.headers
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
        };
        Ok(Downloaded {
            digest,
            size,
            last_modified: OffsetDateTime::parse(text(LAST_MODIFIED), &Rfc2822)
                .ok()
                .map(OffsetDateTime::unix_timestamp),
            file_name: file_name(&head.headers),
            content_type: text(CONTENT_TYPE).to_owned(),
        })
    }

    async fn receive(&self, mut body: Incoming) -> Result<(Digest, u64), Failure> {
        let unwritable = |error| Failure::permanent(ImageError::storage("write", self.to, error));
        // The file is created on this task, so that none appears after the download is cancelled.
        files::remove_file(self.to).map_err(Failure::permanent)?;
        let file = tokio::fs::File::from(files::create_private(self.to).map_err(unwritable)?);
        let mut file = BufWriter::with_capacity(limits::WRITE_BUFFER_BYTES, file);
        let mut hasher = Hasher::new(Algorithm::Sha256);
        let mut size = 0;
        loop {
            let frame = tokio::time::timeout(limits::STALL_TIMEOUT, body.frame()).await;
            let frame = frame.map_err(|_| Failure::transient(self.failed("the server stopped sending")))?;
            let Some(frame) = frame else { break };
            let frame = frame.map_err(|error| Failure::transient(self.failed(&shoal_fs::chain(&error))))?;
            let Ok(bytes) = frame.into_data() else { continue };
            size += bytes.len() as u64;
            if size > limits::BLOB_BYTES_MAX {
                let limit = byte_size(limits::BLOB_BYTES_MAX);
                return Err(Failure::permanent(ImageError::TooLarge {
                    what: "download",
                    limit,
                }));
            }
            hasher.update(&bytes);
            file.write_all(&bytes).await.map_err(unwritable)?;
        }
        file.flush().await.map_err(unwritable)?;
        Ok((hasher.finish(), size))
    }

    fn failed(&self, reason: &str) -> ImageError {
        failed(&self.url.to_string(), reason)
    }
}

/// Returns the error for a failed download. The URL's query is left out, because it often holds a signature.
fn failed(url: &str, reason: &str) -> ImageError {
    ImageError::Download {
        url: url.split('?').next().unwrap_or_default().to_owned(),
        reason: reason.to_owned(),
        is_missing: false,
    }
}

/// Separates `user:password@` from a URL. Returns `None` if it has no such part.
fn split_credentials(url: &str) -> Option<(String, RegistryAuth)> {
    let (scheme, rest) = url.split_once("://")?;
    let authority = rest.split(['/', '?']).next()?;
    let (user_info, _) = authority.rsplit_once('@')?;
    let from_host = &rest[user_info.len() + 1..];
    let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
    let auth = RegistryAuth::basic(
        percent_decode_str(user).decode_utf8_lossy(),
        percent_decode_str(password).decode_utf8_lossy(),
    );
    Some((format!("{scheme}://{from_host}"), auth))
}

fn file_name(headers: &HeaderMap) -> Option<String> {
    let disposition = headers.get(CONTENT_DISPOSITION)?.to_str().ok()?;
    let quoted = disposition
        .split(';')
        .find_map(|parameter| parameter.trim().strip_prefix("filename="))?;
    let name = Path::new(quoted.trim_matches('"')).file_name()?;
    name.to_str().map(str::to_owned)
}
