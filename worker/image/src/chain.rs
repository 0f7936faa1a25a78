//! Layer chains: stacks of layers that builds and commits extend before any image refers to them.
//!
//! Invariant: a chain holds a lease, so its layers and their archives stay in the store while any clone of it exists.
//!
//! As in the OCI image specification, a diff ID is the digest of one uncompressed layer, and a chain ID identifies a
//! layer together with all layers below it. A lease protects content from garbage collection.

use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    digest::{Digest, ImageId},
    error::ImageError,
    files::{Paths, TempPath},
    image_config::ImageConfig,
    index::{Image, StoredLayer},
    layers,
    leases::Lease,
    limits,
    store::{ImageStore, Inner},
};

/// A stack of layers in the store. Clones share its leases.
#[derive(Debug, Clone)]
pub struct LayerChain {
    /// Bottom layer first. Shared, because a build keeps clones for each of its steps.
    pub(super) layers: Arc<[StoredLayer]>,
    paths: Paths,
    leases: Arc<[Arc<Lease>]>,
}

/// A directory on the store's file system. It is removed on drop, which blocks, or else when the store next opens.
#[derive(Debug)]
pub struct TempDir(TempPath);

impl TempDir {
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl LayerChain {
    pub(super) fn new(inner: &Inner, layers: Vec<StoredLayer>, lease: Lease) -> Self {
        Self {
            layers: layers.into(),
            paths: inner.paths.clone(),
            leases: [Arc::new(lease)].into(),
        }
    }

    /// Returns the OCI chain ID, or `None` for the empty chain.
    #[must_use]
    pub fn id(&self) -> Option<&Digest> {
        self.layers.last().map(|layer| &layer.chain_id)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.layers.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.layers.is_empty()
    }

    /// Returns the unpacked size of all layers in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.layers.iter().map(|layer| layer.size).sum()
    }

    /// Returns the digests of the uncompressed layers, bottom first.
    #[must_use]
    pub fn diff_ids(&self) -> Vec<Digest> {
        self.layers.iter().map(|layer| layer.diff_id.clone()).collect()
    }

    /// Returns the lower directories for overlayfs, top first. The empty chain has one empty directory.
    #[must_use]
    pub fn lower_dirs(&self) -> Vec<PathBuf> {
        if self.is_empty() {
            return vec![self.paths.empty_layer()];
        }
        self.layers
            .iter()
            .rev()
            .map(|layer| layers::diff(&self.paths, &layer.chain_id))
            .collect()
    }

    /// Returns the chain of the bottom `layers` layers.
    #[must_use]
    pub fn prefix(&self, layers: usize) -> Self {
        Self {
            layers: self.layers.iter().take(layers).cloned().collect(),
            ..self.clone()
        }
    }

    /// Returns the chain IDs, bottom first, that this chain has with one more layer.
    pub(super) fn ids_with(&self, diff_id: &Digest) -> Result<Vec<Digest>, ImageError> {
        if self.len() >= limits::LAYERS_MAX {
            return Err(ImageError::TooLarge {
                what: "image",
                limit: format!("{} layers", limits::LAYERS_MAX),
            });
        }
        let below = self.layers.iter().map(|layer| layer.chain_id.clone());
        Ok(below.chain([layers::chain_id(self.id(), diff_id)]).collect())
    }

    /// Returns this chain with one more layer, on which the caller holds a lease.
    pub(super) fn with(&self, inner: &Inner, layer: StoredLayer) -> Self {
        let lease = inner.leases.take(layer.digests());
        self.extended(vec![layer], lease)
    }

    /// Returns this chain with more layers, which `lease` covers.
    pub(super) fn extended(&self, layers: Vec<StoredLayer>, lease: Lease) -> Self {
        Self {
            layers: self.layers.iter().cloned().chain(layers).collect(),
            paths: self.paths.clone(),
            leases: self.leases.iter().cloned().chain([Arc::new(lease)]).collect(),
        }
    }
}

impl ImageStore {
    /// Returns the chain without layers, the base of `FROM scratch`.
    #[must_use]
    pub fn empty_chain(&self) -> LayerChain {
        LayerChain::new(&self.inner, Vec::new(), self.inner.leases.take([]))
    }

    /// Returns an image's layers and its configuration, as the base of a new image.
    ///
    /// # Errors
    /// Fails if the image does not exist or cannot be read.
    pub async fn open_image(&self, id: &ImageId) -> Result<(LayerChain, ImageConfig), ImageError> {
        let id = id.clone();
        self.blocking(move |inner| {
            let (_, chain) = inner.lease_image(&id)?;
            let path = inner.paths.blob(&id.0);
            let bytes = fs::read(&path).map_err(|error| ImageError::storage("read", path, error))?;
            Ok((chain, ImageConfig::parse(&bytes)?))
        })
        .await
    }

    /// Returns the directory in which new layers and temporary files are written.
    #[must_use]
    pub fn ingest_directory(&self) -> PathBuf {
        self.inner.paths.ingest()
    }

    /// Creates a temporary directory with mode 0700. Blocks briefly.
    ///
    /// # Errors
    /// Fails if the disk operation fails.
    pub fn temp_dir(&self) -> Result<TempDir, ImageError> {
        let path = self.inner.paths.temp_path("directory");
        DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .map_err(|error| ImageError::storage("create", &path, error))?;
        Ok(TempDir(TempPath::new(path)))
    }

    /// Deletes the layers and blobs that no image, cache record or chain refers to.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub async fn collect_garbage(&self) -> Result<(), ImageError> {
        self.blocking(Inner::collect_garbage).await
    }
}

impl Inner {
    /// Returns an image and its chain, whose lease also covers the configuration and the manifest.
    pub(super) fn lease_image(&self, id: &ImageId) -> Result<(Arc<Image>, LayerChain), ImageError> {
        self.index.snapshot().check_readable(id)?;
        let found = self.leases.take_found(|| {
            let image = Arc::clone(self.index.snapshot().images.get(id)?);
            let layers = image.stored.layers.iter().flat_map(StoredLayer::digests);
            let digests = layers.chain(image.stored.documents()).collect();
            Some((image, digests))
        });
        let (image, lease) = found.ok_or_else(|| ImageError::NoSuchImage(id.to_string()))?;
        let chain = LayerChain::new(self, image.stored.layers.clone(), lease);
        Ok((image, chain))
    }
}
