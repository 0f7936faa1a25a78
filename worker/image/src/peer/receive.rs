//! Receives an image from another host, by making that host the [`Source`] of an ordinary fetch.

use bytes::Bytes;
use shoal_boxed_async::boxed_async;
use shoal_syntax::human::byte_size;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    sync::{Mutex, mpsc},
};

use super::wire::{self, CONFIG_TYPE, PeerRequest, Reply};
use crate::{
    config::PullOrigin,
    content::LayerBlob,
    digest::{Digest, Hasher, ImageId},
    error::ImageError,
    fetch::{Fetch, ResolvedImage, Source, Target},
    install::Installer,
    limits,
    manifest::MEDIA_TYPES,
    platform::Platform,
    progress::{Progress, ProgressSender},
    record::{ConfigDocument, Descriptor},
    reference::Reference,
    registry::{DownloadEvent, ManifestContent},
    store::ImageStore,
};

/// The image to receive.
#[derive(Debug, Clone)]
pub struct WantedImage {
    /// The image's ID, or the digest of its manifest or of an index.
    pub digest: Digest,
    /// The image is named by its digest in this reference's repository. It gets no tag.
    pub repository: Option<Reference>,
    pub origin: PullOrigin,
}

impl ImageStore {
    /// Fetches an image from [`Self::send_image`] on another host, and returns the stream for further use. Only missing
    /// layers are transferred. Dropping the future cancels the transfer.
    ///
    /// # Errors
    /// Fails if the stream breaks or stalls, the other host lacks the image or sends other content, or a disk operation
    /// fails.
    pub async fn receive_image<S>(
        &self,
        stream: S,
        wanted: WantedImage,
        out: Option<mpsc::Sender<Progress>>,
    ) -> Result<(ImageId, S), ImageError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let sender = ProgressSender::default();
        let peer = Peer(Mutex::new(stream));
        let progress = sender.clone();
        sender
            .forward(
                out,
                self.run_job(move |installer| peer.receive(installer, progress, wanted)),
            )
            .await
    }
}

/// The stream to the sending host. Layers are fetched concurrently, so the lock is held from a request to the end of
/// its reply.
struct Peer<S>(Mutex<S>);

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Peer<S> {
    async fn receive(
        self,
        installer: Installer,
        progress: ProgressSender,
        wanted: WantedImage,
    ) -> Result<(ImageId, S), ImageError> {
        let fetch = Fetch {
            installer: &installer,
            progress: &progress,
            source: &self,
        };
        let outermost = self.document(&wanted.digest, limits::CONFIG_BYTES_MAX).await?;
        // An image that is requested by its ID starts at its configuration, and has no manifest.
        let mut resolved = if outermost.media_type == CONFIG_TYPE {
            let document = ConfigDocument::parse(&outermost.bytes)?;
            ResolvedImage {
                manifests: Vec::new(),
                layers: Vec::new(),
                config: outermost.bytes,
                document,
            }
        } else {
            fetch.resolve(outermost, &Platform::host()).await?
        };
        let (layers, in_registry) = self.layers(resolved.id()).await?;
        // The sender's archives may differ from those in the manifest, so its list replaces the manifest's.
        resolved.layers = layers;
        for (layer, diff_id) in resolved.layers.iter_mut().zip(&resolved.document.rootfs.diff_ids) {
            // `compress` marks an uncompressed tar, whose digest is the diff ID. The sender is not trusted to set it
            // correctly.
            layer.compress &= layer.digest == *diff_id;
        }
        // A name with a manifest's digest tells the store that a registry has the image, so it is given only if that is
        // true. A name with the image's ID implies nothing of the kind.
        let may_be_named = in_registry || resolved.manifests.is_empty();
        let name = match wanted.repository {
            Some(repository) if may_be_named => Some(repository.at_digest(wanted.digest)),
            Some(_) | None => None,
        };
        let id = fetch
            .install(resolved, Vec::from_iter(name.clone()), wanted.origin)
            .await?;
        if let Some(name) = &name {
            installer.store.inner.emit_transfer("pull", &id, name);
        }
        let mut stream = self.0.into_inner();
        wire::write(&mut stream, &PeerRequest::Done).await?;
        Ok((id, stream))
    }

    /// Returns the sender's layer archives, bottom first, and whether a registry has the image under the requested
    /// digest.
    async fn layers(&self, id: ImageId) -> Result<(Vec<LayerBlob>, bool), ImageError> {
        let mut stream = self.0.lock().await;
        wire::write(&mut *stream, &PeerRequest::Layers(id.clone())).await?;
        match wire::read(&mut *stream, limits::PEER_STALL_TIMEOUT).await? {
            Reply::Layers { layers, in_registry } => Ok((layers, in_registry)),
            _ => Err(missing(&id.0)),
        }
    }

    /// Fetches a manifest, index or configuration into memory.
    async fn document(&self, digest: &Digest, limit: u64) -> Result<ManifestContent, ImageError> {
        let mut stream = self.0.lock().await;
        let (mut media_type, size) = request_blob(&mut *stream, digest, limit).await?;
        // The digest does not cover the media type, so only known values are accepted.
        if media_type != CONFIG_TYPE && !MEDIA_TYPES.contains(&media_type.as_str()) {
            media_type.clear();
        }
        let mut bytes = vec![0; size as usize];
        wire::read_bytes(&mut *stream, &mut bytes).await?;
        let mut hasher = Hasher::new(digest.algorithm());
        hasher.update(&bytes);
        verify("manifest or configuration", digest, hasher)?;
        Ok(ManifestContent {
            media_type,
            digest: digest.clone(),
            bytes: bytes.into(),
        })
    }
}

#[boxed_async]
impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Source for Peer<S> {
    async fn manifest(&self, digest: &Digest) -> Result<ManifestContent, ImageError> {
        self.document(digest, limits::MANIFEST_BYTES_MAX).await
    }

    async fn config(&self, config: &Descriptor) -> Result<Bytes, ImageError> {
        Ok(self.document(&config.digest, limits::CONFIG_BYTES_MAX).await?.bytes)
    }

    async fn layer(&self, blob: &LayerBlob, target: Target<'_>) -> Result<(), ImageError> {
        let Target { mut file, path, report } = target;
        let mut stream = self.0.lock().await;
        let (_, size) = request_blob(&mut *stream, &blob.digest, limits::BLOB_BYTES_MAX).await?;
        if size != blob.size {
            return Err(ImageError::SizeMismatch {
                what: "layer",
                expected: blob.size,
                actual: size,
            });
        }
        let mut hasher = Hasher::new(blob.digest.algorithm());
        let mut buffer = vec![0; limits::WRITE_BUFFER_BYTES];
        let mut received = 0;
        while received < size {
            let block_bytes = (size - received).min(limits::WRITE_BUFFER_BYTES as u64) as usize;
            let block = &mut buffer[..block_bytes];
            wire::read_bytes(&mut *stream, block).await?;
            file.write_all(block)
                .await
                .map_err(|error| ImageError::storage("write", path, error))?;
            hasher.update(block);
            received += block.len() as u64;
            report(DownloadEvent::Bytes(received));
        }
        file.flush()
            .await
            .map_err(|error| ImageError::storage("write", path, error))?;
        verify("layer", &blob.digest, hasher)
    }

    fn has_original_archives(&self) -> bool {
        false
    }
}

/// Returns the media type and the size of the blob, whose content is next on the stream.
async fn request_blob<S>(stream: &mut S, digest: &Digest, limit: u64) -> Result<(String, u64), ImageError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    wire::write(stream, &PeerRequest::Blob(digest.clone())).await?;
    match wire::read(stream, limits::PEER_STALL_TIMEOUT).await? {
        Reply::Blob { media_type, size } if size <= limit => Ok((media_type, size)),
        Reply::Blob { .. } => Err(ImageError::TooLarge {
            what: "blob",
            limit: byte_size(limit),
        }),
        Reply::Layers { .. } | Reply::Missing => Err(missing(digest)),
    }
}

fn verify(what: &'static str, expected: &Digest, hasher: Hasher) -> Result<(), ImageError> {
    let actual = hasher.finish();
    if actual == *expected {
        return Ok(());
    }
    Err(ImageError::DigestMismatch {
        what,
        expected: expected.to_string(),
        actual: actual.to_string(),
    })
}

fn missing(digest: &Digest) -> ImageError {
    ImageError::Peer(format!("the other node does not have {digest}"))
}
