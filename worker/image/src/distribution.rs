//! Looks up a reference's digest and platforms in its registry, without pulling the image, or in the store.
//!
//! Docker Hub counts each manifest download as a pull. The last result for each reference is therefore remembered, and
//! reused if a HEAD request with the caller's credentials returns the same digest.

use std::sync::{Mutex, MutexGuard, PoisonError};

use shoal_collections::SortedMap;

use super::{
    config::RegistryAuth,
    digest::Digest,
    error::ImageError,
    limits,
    manifest::Document,
    peer::wire::CONFIG_TYPE,
    platform::Platform,
    record::{ConfigDocument, Descriptor},
    reference::Reference,
    store::ImageStore,
};

/// Registry metadata for a reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Distribution {
    /// The manifest or index.
    pub descriptor: Descriptor,
    /// Supported platforms: one for a manifest, or those of all entries of an index.
    pub platforms: Vec<Platform>,
}

#[derive(Debug, Default)]
pub(super) struct DistributionCache {
    by_reference: Mutex<SortedMap<Reference, Distribution>>,
}

impl DistributionCache {
    fn get(&self, reference: &Reference) -> Option<Distribution> {
        self.lock().get(reference).cloned()
    }

    fn insert(&self, reference: &Reference, found: &Distribution) {
        let size = |platform: &Platform| size_of::<Platform>() + platform.to_string().len();
        if found.platforms.iter().map(size).sum::<usize>() + found.descriptor.media_type.len()
            > limits::LOOKUP_BYTES_MAX
        {
            return;
        }
        let mut by_reference = self.lock();
        if by_reference.len() >= limits::LOOKUPS_MAX && !by_reference.contains_key(reference) {
            by_reference.pop_first();
        }
        by_reference.insert(reference.clone(), found.clone());
    }

    fn lock(&self) -> MutexGuard<'_, SortedMap<Reference, Distribution>> {
        self.by_reference.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ImageStore {
    /// Describes a local image by one of its digests, as its registry would. The descriptor of an ID is that of the
    /// configuration. Returns `None` unless the image can be sent to other hosts under that digest.
    pub async fn local_distribution(&self, digest: &Digest) -> Option<Distribution> {
        let image = self.snapshot().sendable(digest).pop()?;
        let bytes = tokio::fs::read(self.inner.paths.blob(digest)).await.ok()?;
        let manifest = image.stored.manifests().find(|manifest| manifest.digest == *digest);
        let media_type = manifest.map_or(CONFIG_TYPE, |manifest| manifest.media_type.as_str()).to_owned();
        let platforms = match Document::parse(&bytes, &media_type) {
            Ok(Document::Index(entries)) => entries.into_iter().filter_map(|entry| entry.platform).collect(),
            _ => vec![image.document.platform.clone()],
        };
        let descriptor = Descriptor { media_type, digest: digest.clone(), size: bytes.len() as u64 };
        Some(Distribution { descriptor, platforms })
    }

    /// Fetches a reference's descriptor and platforms from the registry without pulling the image.
    pub async fn distribution(
        &self,
        reference: &Reference,
        auth: Option<RegistryAuth>,
    ) -> Result<Distribution, ImageError> {
        let session = self.session(reference, auth).await;
        if let Some(known) = self.inner.lookups.get(reference)
            && session.current_digest(reference).await?.as_ref() == Some(&known.descriptor.digest)
        {
            return Ok(known);
        }
        let content = session.manifest(reference).await?;
        let size = content.bytes.len() as u64;
        let platforms = match Document::parse(&content.bytes, &content.media_type)? {
            Document::Index(entries) => entries.into_iter().filter_map(|entry| entry.platform).collect(),
            Document::Manifest(manifest) => {
                let config =
                    session.small_blob("image configuration", &manifest.config.digest, manifest.config.size).await?;
                vec![ConfigDocument::parse(&config)?.platform]
            }
        };
        let descriptor = Descriptor { media_type: content.media_type, digest: content.digest, size };
        let found = Distribution { descriptor, platforms };
        self.inner.lookups.insert(reference, &found);
        Ok(found)
    }
}
