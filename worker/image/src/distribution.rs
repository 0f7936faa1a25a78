//! Looks up a reference's digest and platforms in its registry, without pulling the image, or in the store.
//!
//! Docker Hub counts each manifest download as a pull. The last result for each reference is therefore remembered, and
//! reused if a HEAD request with the caller's credentials returns the same digest.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{
    config::RegistryAuth,
    digest::Digest,
    error::ImageError,
    limits,
    manifest::{self, Document},
    peer::wire::CONFIG_TYPE,
    platform::Platform,
    record::{ConfigDocument, Descriptor},
    reference::Reference,
    registry::Session,
    store::ImageStore,
};

/// Registry metadata for a reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Distribution {
    /// The manifest or index.
    pub descriptor: Descriptor,
    /// Supported platforms: one for a manifest, or those of all entries of an index.
    pub platforms: Vec<Platform>,
    /// The image's `VOLUME`s as it spells them, if its configuration has been read.
    volumes: Option<Vec<String>>,
}

impl Distribution {
    /// Estimates the bytes of the fields whose size the registry controls.
    fn size_in_memory(&self) -> usize {
        let mut bytes = self.descriptor.media_type.len();
        for platform in &self.platforms {
            bytes += size_of::<Platform>() + platform.to_string().len();
        }
        for path in self.volumes.as_deref().unwrap_or_default() {
            bytes += size_of::<String>() + path.len();
        }
        bytes
    }
}

/// The result of the last lookup of each reference.
#[derive(Debug, Default)]
pub(super) struct DistributionCache {
    by_reference: Mutex<BTreeMap<Reference, Distribution>>,
}

impl DistributionCache {
    fn get(&self, reference: &Reference) -> Option<Distribution> {
        self.lock().get(reference).cloned()
    }

    /// Remembers a lookup, unless it is too large. If the cache is full, the first reference in sort order makes room.
    fn insert(&self, reference: &Reference, found: &Distribution) {
        if found.size_in_memory() > limits::LOOKUP_BYTES_MAX {
            return;
        }
        let mut by_reference = self.lock();
        if by_reference.len() >= limits::LOOKUPS_MAX && !by_reference.contains_key(reference) {
            by_reference.pop_first();
        }
        by_reference.insert(reference.clone(), found.clone());
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Reference, Distribution>> {
        self.by_reference.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ImageStore {
    /// Describes a local image by one of its digests, as its registry would. If the digest is the image's ID, the
    /// descriptor is that of the configuration. Returns `None` unless the image can be sent to other hosts under that
    /// digest.
    pub async fn local_distribution(&self, digest: &Digest) -> Option<Distribution> {
        let image = self.snapshot().sendable(digest).pop()?;
        let bytes = tokio::fs::read(self.inner.paths.blob(digest)).await.ok()?;
        let manifest = image.stored.manifests().find(|manifest| manifest.digest == *digest);
        let media_type = manifest
            .map_or(CONFIG_TYPE, |manifest| manifest.media_type.as_str())
            .to_owned();
        let platforms = match Document::parse(&bytes, &media_type) {
            Ok(Document::Index(entries)) => entries.into_iter().filter_map(|entry| entry.platform).collect(),
            _ => vec![image.document.platform.clone()],
        };
        let descriptor = Descriptor {
            media_type,
            digest: digest.clone(),
            size: bytes.len() as u64,
        };
        Some(Distribution {
            descriptor,
            platforms,
            volumes: None,
        })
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
        let mut volumes = None;
        let platforms = match Document::parse(&content.bytes, &content.media_type)? {
            Document::Index(entries) => entries.into_iter().filter_map(|entry| entry.platform).collect(),
            Document::Manifest(manifest) => {
                let document = read_config(&session, &manifest.config).await?;
                volumes = Some(document.config.volumes);
                vec![document.platform]
            }
        };
        let descriptor = Descriptor {
            media_type: content.media_type,
            digest: content.digest,
            size,
        };
        let found = Distribution {
            descriptor,
            platforms,
            volumes,
        };
        self.inner.lookups.insert(reference, &found);
        Ok(found)
    }

    /// Returns the `VOLUME`s of the image with this digest, which a lookup of `reference` has found. If the digest is
    /// that of an index, it reads the image for this host's platform, or else the first image in the index.
    ///
    /// # Errors
    /// Fails if the image is neither in the store nor in the registry.
    pub async fn declared_volumes(
        &self,
        reference: &Reference,
        digest: &Digest,
        auth: Option<RegistryAuth>,
    ) -> Result<Vec<String>, ImageError> {
        if let Some(id) = self.find_by_digest(digest) {
            return Ok(self.inspect(id.as_str())?.config.volumes);
        }
        let known = self
            .inner
            .lookups
            .get(reference)
            .filter(|known| known.descriptor.digest == *digest);
        if let Some(volumes) = known.as_ref().and_then(|known| known.volumes.clone()) {
            return Ok(volumes);
        }
        let session = self.session(reference, auth).await;
        let host = Platform::host();
        let mut digest = digest.clone();
        for _ in 0..=limits::INDEX_DEPTH_MAX {
            let content = session.manifest(&reference.at_digest(digest)).await?;
            match Document::parse(&content.bytes, &content.media_type)? {
                Document::Index(entries) => {
                    let entry = match manifest::choose(&entries, &host) {
                        Ok(entry) => entry,
                        Err(no_match) => entries.iter().find(|entry| entry.is_image()).ok_or(no_match)?,
                    };
                    digest = entry.descriptor.digest.clone();
                }
                Document::Manifest(manifest) => {
                    let volumes = read_config(&session, &manifest.config).await?.config.volumes;
                    if let Some(mut known) = known {
                        known.volumes = Some(volumes.clone());
                        self.inner.lookups.insert(reference, &known);
                    }
                    return Ok(volumes);
                }
            }
        }
        Err(ImageError::TooLarge {
            what: "manifest list",
            limit: format!("{} levels", limits::INDEX_DEPTH_MAX),
        })
    }
}

async fn read_config(session: &Session, config: &Descriptor) -> Result<ConfigDocument, ImageError> {
    let bytes = session
        .small_blob("image configuration", &config.digest, config.size)
        .await?;
    ConfigDocument::parse(&bytes)
}
