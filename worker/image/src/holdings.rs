//! Finds images by any of their digests, and lists those that this host can send to another.
//!
//! An image's digests are its ID and those of the manifests and indexes that lead to it. The ID is the only digest of an
//! image that was never in a registry, and no push or tag changes it. No I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;

use super::{
    digest::{Digest, ImageId},
    index::{Image, Snapshot},
    manifest::{DOCKER_MANIFEST, OCI_MANIFEST},
    platform::Platform,
    store::ImageStore,
};

/// One digest under which an image can be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldImage {
    pub digest: Digest,
    /// The image's platform if the digest is that of an index, which may list other images too.
    pub platform: Option<Platform>,
    /// The image was pulled or pushed with this digest.
    pub in_registry: bool,
}

impl ImageStore {
    /// Lists the images that can be sent, once for each digest. The most recently stored or tagged come first.
    #[must_use]
    pub fn held(&self) -> Vec<HeldImage> {
        let snapshot = self.snapshot();
        let mut images: Vec<_> = snapshot.images.values().filter(|image| image.has_archives()).collect();
        images.sort_by_key(|image| std::cmp::Reverse(image.stored.last_tag_time));
        let mut held = Vec::new();
        let in_registry = snapshot.registry_digests();
        for image in images {
            for digest in image.stored.documents() {
                let platform = image.is_in_index(&digest).then(|| image.document.platform.clone());
                held.push(HeldImage {
                    platform,
                    in_registry: in_registry.contains(&digest),
                    digest,
                });
            }
        }
        held
    }

    /// Returns the digests under which an image can be run but not sent, because an earlier release stored it without
    /// its layer archives or its index.
    #[must_use]
    pub fn unsendable(&self) -> BTreeSet<Digest> {
        let snapshot = self.snapshot();
        let (complete, incomplete): (Vec<_>, Vec<_>) = snapshot.images.values().partition(|image| image.has_archives());
        let sendable: BTreeSet<Digest> = complete.iter().flat_map(|image| image.stored.documents()).collect();
        // A damaged image keeps its names, but cannot be run.
        let readable = snapshot.names.iter().filter(|(_, id)| snapshot.images.contains_key(id));
        let named = readable.filter_map(|(name, _)| name.digest().cloned());
        let all = incomplete
            .iter()
            .flat_map(|image| image.stored.documents())
            .chain(named);
        all.filter(|digest| !sendable.contains(digest)).collect()
    }

    /// Returns a receiver that is notified when an image or a name is added or removed.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.inner.index.changes()
    }

    /// Returns the image with this digest, in any repository, and protects it from the current or next collection of
    /// unused images.
    #[must_use]
    pub fn find_by_digest(&self, digest: &Digest) -> Option<ImageId> {
        let id = self.snapshot().with_digest(digest)?;
        let still_exists = self.inner.claim(&id);
        still_exists.then_some(id)
    }

    /// Returns false if no image has this digest, or if it was stored without its layer archives or its index.
    #[must_use]
    pub fn can_send(&self, digest: &Digest) -> bool {
        !self.snapshot().sendable(digest).is_empty()
    }
}

impl Snapshot {
    /// Returns the image that has this digest among its documents or in one of its names. An index can lead to several
    /// images. The best match for this host's platform is then returned, or `None` if the host can run none of them.
    pub(super) fn with_digest(&self, digest: &Digest) -> Option<ImageId> {
        let named = self.names.iter().filter(|(name, _)| name.digest() == Some(digest));
        let named = named.filter_map(|(_, id)| self.images.get(id));
        let host = Platform::host();
        let rank = |image: &Image| {
            if image.is_in_index(digest) {
                host.rank(&image.document.platform)
            } else {
                Some(0)
            }
        };
        let found = self
            .images
            .values()
            .filter(|image| image.has_document(digest))
            .chain(named);
        found
            .filter_map(|image| Some((rank(image)?, image.stored.id.clone())))
            .min()
            .map(|(_, id)| id)
    }

    /// Returns the digests that images were pulled or pushed with.
    pub(super) fn registry_digests(&self) -> BTreeSet<&Digest> {
        self.names
            .iter()
            // A name whose digest is the image's own ID does not come from a registry.
            .filter_map(|(name, id)| name.digest().filter(|digest| **digest != id.0))
            .collect()
    }

    /// Returns the images that can be sent under a digest. An index may have several.
    pub(super) fn sendable(&self, digest: &Digest) -> Vec<Arc<Image>> {
        self.images
            .values()
            .filter(|image| image.has_document(digest) && image.has_archives())
            .cloned()
            .collect()
    }
}

impl Image {
    /// Returns whether the digest is that of the image's configuration, or of one of its stored manifests or indexes.
    fn has_document(&self, digest: &Digest) -> bool {
        self.stored.documents().any(|known| known == *digest)
    }

    /// Returns whether `digest`, which is one of the image's, is that of an index.
    fn is_in_index(&self, digest: &Digest) -> bool {
        let stored = &self.stored;
        if stored.id.0 == *digest {
            return false;
        }
        // An index is recognized by exclusion, because the image may have its digest only in a name.
        let mut manifests = stored
            .other_manifests
            .iter()
            .filter(|other| [OCI_MANIFEST, DOCKER_MANIFEST].contains(&other.media_type.as_str()))
            .chain(&stored.manifest);
        !manifests.any(|manifest| manifest.digest == *digest)
    }

    fn has_archives(&self) -> bool {
        self.stored.layers.iter().all(|layer| layer.blob.is_some())
    }
}
