//! The sending side of an image transfer. It serves nothing but the blobs of one image, which it leases meanwhile.

use std::pin::pin;

use futures_util::TryStreamExt as _;
use tokio::io::{AsyncRead, AsyncWrite};

use super::wire::{self, CONFIG_TYPE, PeerRequest, Reply};
use crate::{digest::Digest, error::ImageError, gzip, index::StoredImage, limits, store::ImageStore};

impl ImageStore {
    /// Serves the image with this digest to [`Self::receive_image`] on another host, until that has installed it.
    ///
    /// # Errors
    /// Fails if the stream breaks or stalls, a blob cannot be read, or the receiver asks for anything that is not part
    /// of the image.
    pub async fn send_image<S>(&self, stream: &mut S, digest: &Digest) -> Result<(), ImageError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let mut images = Vec::new();
        let mut leases = Vec::new();
        for image in self.snapshot().sendable(digest) {
            // The image may have been removed since it was listed.
            if let Ok((image, lease)) = self.inner.lease_image(&image.stored.id) {
                images.push(image.stored.clone());
                leases.push(lease);
            }
        }
        // Serve requests until the receiver is done, or asks for a digest that is not part of the image.
        let missing = loop {
            match wire::read(stream, limits::PEER_IDLE_TIMEOUT).await? {
                PeerRequest::Done => return Ok(()),
                PeerRequest::Layers(id) => {
                    let Some(image) = images.iter().find(|image| image.id == id) else {
                        break id.0;
                    };
                    let layers = image.layers.iter().filter_map(|layer| layer.blob.clone()).collect();
                    let in_registry = self.snapshot().registry_digests().contains(digest);
                    wire::write(stream, &Reply::Layers { layers, in_registry }).await?;
                }
                PeerRequest::Blob(wanted) => {
                    let Some(media_type) = images.iter().find_map(|image| media_type(image, &wanted)) else {
                        break wanted;
                    };
                    self.send_blob(stream, &wanted, media_type).await?;
                }
            }
        };
        wire::write(stream, &Reply::Missing).await?;
        Err(ImageError::Peer(format!(
            "this node has no blob {missing} of image {digest}"
        )))
    }

    async fn send_blob<S>(&self, stream: &mut S, digest: &Digest, media_type: String) -> Result<(), ImageError>
    where
        S: AsyncWrite + Unpin + Send,
    {
        let path = self.inner.paths.blob(digest);
        let failed = |error| ImageError::storage("read", &path, error);
        let size = tokio::fs::metadata(&path).await.map_err(failed)?.len();
        wire::write(stream, &Reply::Blob { media_type, size }).await?;
        let mut blocks = pin!(gzip::blocks(path.clone(), size, false));
        while let Some((block, _)) = blocks.try_next().await.map_err(failed)? {
            wire::write_bytes(stream, &block).await?;
        }
        Ok(())
    }
}

/// Returns the media type of one of the image's blobs, which is empty for a layer's archive. Returns `None` if the blob
/// is not part of the image.
fn media_type(image: &StoredImage, digest: &Digest) -> Option<String> {
    if image.id.0 == *digest {
        return Some(CONFIG_TYPE.to_owned());
    }
    if let Some(manifest) = image.manifests().find(|manifest| manifest.digest == *digest) {
        return Some(manifest.media_type.clone());
    }
    let is_layer = image
        .layers
        .iter()
        .filter_map(|layer| layer.blob.as_ref())
        .any(|blob| blob.digest == *digest);
    if is_layer { Some(String::new()) } else { None }
}
