//! Fetches one image from a [`Source`], which is a registry or another host, and installs it.
//!
//! Only missing layers are downloaded, in parallel with unpacking. No source is trusted: manifests and the configuration
//! are verified against the digests that lead to them, and each unpacked layer against the configuration.
//!
//! A layer is stored twice: unpacked, under its chain ID, and as the archive that it came in, which push and save need.
//! A lease protects either from garbage collection until the image's record refers to it.

use std::{fs::File, path::Path, sync::Arc};

use bytes::Bytes;
use futures_util::future::try_join_all;
use shoal_boxed_async::boxed_async;
use tokio::sync::{Semaphore, oneshot};

use super::{
    config::PullOrigin,
    content::LayerBlob,
    digest::{Digest, ImageId},
    error::ImageError,
    files,
    index::StoredLayer,
    install::{Blob, ImageSource, Installer, StagedImage, StagedLayer},
    layers,
    leases::Lease,
    limits,
    manifest::{self, Document, Manifest},
    platform::Platform,
    progress::{Counter, ProgressSender, Status},
    record::{ConfigDocument, Descriptor},
    reference::Reference,
    registry::{DownloadEvent, ManifestContent},
    writeback,
};

/// Supplies content by digest. Each method fails unless the content has that digest.
#[boxed_async]
pub(super) trait Source: Sync {
    async fn manifest(&self, digest: &Digest) -> Result<ManifestContent, ImageError>;
    async fn config(&self, config: &Descriptor) -> Result<Bytes, ImageError>;
    async fn layer(&self, blob: &LayerBlob, target: Target<'_>) -> Result<(), ImageError>;
    /// Returns whether the source serves exactly the archives that the manifest lists. If so, they are fetched even if
    /// the store has other archives of the same layers, so that a push can reproduce the manifest.
    fn has_original_archives(&self) -> bool;
}

/// The empty file that receives a layer's archive.
pub(super) struct Target<'a> {
    pub(super) file: tokio::fs::File,
    pub(super) path: &'a Path,
    pub(super) report: &'a (dyn Fn(DownloadEvent) + Sync),
}

/// An image as its source describes it.
pub(super) struct ResolvedImage {
    /// Any indexes, outermost first, and then the manifest. Empty for an image that was requested by its ID.
    pub(super) manifests: Vec<ManifestContent>,
    /// Bottom layer first.
    pub(super) layers: Vec<LayerBlob>,
    pub(super) config: Bytes,
    pub(super) document: ConfigDocument,
}

impl ResolvedImage {
    pub(super) fn id(&self) -> ImageId {
        ImageId(Digest::sha256(&self.config))
    }
}

/// The fetch of one image.
#[derive(Clone, Copy)]
pub(super) struct Fetch<'a> {
    pub(super) installer: &'a Installer,
    pub(super) progress: &'a ProgressSender,
    pub(super) source: &'a dyn Source,
}

impl Fetch<'_> {
    /// Descends from a manifest or index to the configuration for a platform.
    pub(super) async fn resolve(
        &self,
        outermost: ManifestContent,
        wanted: &Platform,
    ) -> Result<ResolvedImage, ImageError> {
        let mut content = outermost;
        let mut manifests = Vec::new();
        while manifests.len() <= limits::INDEX_DEPTH_MAX {
            let parsed = Document::parse(&content.bytes, &content.media_type)?;
            manifests.push(content);
            match parsed {
                Document::Index(entries) => {
                    let chosen = manifest::choose(&entries, wanted)?;
                    content = self.source.manifest(&chosen.descriptor.digest).await?;
                }
                Document::Manifest(Manifest { config, layers }) => {
                    if config.media_type == "application/vnd.docker.plugin.v1+json" {
                        return Err(ImageError::IsPlugin);
                    }
                    let config = self.source.config(&config).await?;
                    let blob = |layer: Descriptor| LayerBlob {
                        digest: layer.digest,
                        size: layer.size,
                        compress: false,
                    };
                    let layers = layers.into_iter().map(blob).collect();
                    return Ok(ResolvedImage {
                        manifests,
                        layers,
                        document: ConfigDocument::parse(&config)?,
                        config,
                    });
                }
            }
        }
        Err(ImageError::TooLarge {
            what: "manifest list",
            limit: format!("{} levels", limits::INDEX_DEPTH_MAX),
        })
    }

    pub(super) async fn install(
        &self,
        resolved: ResolvedImage,
        names: Vec<Reference>,
        origin: PullOrigin,
    ) -> Result<ImageId, ImageError> {
        let chain = layers::chain_ids(&resolved.document.rootfs.diff_ids);
        if chain.len() != resolved.layers.len() {
            let reason = format!(
                "it has {} layers but its configuration lists {}",
                resolved.layers.len(),
                chain.len()
            );
            return Err(ImageError::malformed("manifest", reason));
        }
        let archives: Vec<Digest> = resolved.layers.iter().map(|layer| layer.digest.clone()).collect();
        // Take the lease before any lookup so that none of this content can be garbage-collected.
        let _lease = self
            .installer
            .store
            .inner
            .leases
            .take([chain.clone(), archives].concat());
        let (layers, _leases): (Vec<_>, Vec<_>) = self.install_layers(&resolved, &chain).await?.into_iter().unzip();
        let with_descriptor = |content: ManifestContent| {
            let descriptor = Descriptor {
                media_type: content.media_type,
                digest: content.digest,
                size: content.bytes.len() as u64,
            };
            (descriptor, content.bytes.to_vec())
        };
        let staged = StagedImage {
            config: resolved.config.to_vec(),
            document: resolved.document,
            layers,
            manifests: resolved.manifests.into_iter().map(with_descriptor).collect(),
            names,
            source: ImageSource::Registry(origin),
        };
        self.installer.finish(staged).await
    }

    /// Downloads and unpacks all layers concurrently, then commits them from the bottom up.
    async fn install_layers(
        &self,
        resolved: &ResolvedImage,
        chain: &[Digest],
    ) -> Result<Vec<(StoredLayer, Option<Lease>)>, ImageError> {
        let downloads = Semaphore::new(limits::CONCURRENT_LAYERS_MAX);
        let unpacks = Semaphore::new(limits::CONCURRENT_UNPACKS_MAX);
        // Each layer signals on a channel when it is committed, and the layer above it waits for that signal.
        let mut below = None;
        let mut jobs = Vec::with_capacity(chain.len());
        for (at, blob) in resolved.layers.iter().enumerate() {
            let (done, committed) = oneshot::channel();
            let diff_id = &resolved.document.rootfs.diff_ids[at];
            let job = Layer {
                fetch: *self,
                blob,
                diff_id,
                chain: &chain[..=at],
                downloads: &downloads,
                unpacks: &unpacks,
            };
            self.progress.layer(blob.digest.short(), Status::PullingFsLayer);
            jobs.push(job.install(below, done));
            below = Some(committed);
        }
        try_join_all(jobs).await
    }
}

/// One layer of a fetch.
struct Layer<'a> {
    fetch: Fetch<'a>,
    blob: &'a LayerBlob,
    diff_id: &'a Digest,
    /// Chain IDs from the bottom layer up to and including this one.
    chain: &'a [Digest],
    downloads: &'a Semaphore,
    unpacks: &'a Semaphore,
}

/// Where a layer's unpacked files are.
enum UnpackedLayer {
    /// The store already had them.
    Stored(StoredLayer),
    /// They are in a temporary directory, and have yet to be committed to the store.
    Staged(StagedLayer),
}

impl Layer<'_> {
    /// Gets the layer, waits until the layer `below` is committed, commits this layer, and signals `done` to the layer
    /// above. Returns the layer, and a lease on its archive if an archive from the store was reused.
    async fn install(
        self,
        below: Option<oneshot::Receiver<()>>,
        done: oneshot::Sender<()>,
    ) -> Result<(StoredLayer, Option<Lease>), ImageError> {
        let installer = self.fetch.installer;
        let Some(chain_id) = self.chain.last() else {
            return Err(ImageError::Cancelled);
        };
        let _layer_lock = installer.store.inner.layer_locks.acquire(chain_id).await;
        let stored_layer = installer.find(chain_id).await?;
        let (unpacked, blob, lease) = match (stored_layer, self.lease_stored_archive(chain_id)) {
            (Some(stored), Some((blob, lease))) => (UnpackedLayer::Stored(stored), blob, Some(lease)),
            (Some(stored), None) => (UnpackedLayer::Stored(stored), self.add_archive().await?, None),
            (None, _) => {
                let staged = self.download_and_unpack().await?;
                (UnpackedLayer::Staged(staged), self.blob.clone(), None)
            }
        };
        // A commit reads the metadata of directories from the lower layers, so those must be committed first.
        if let Some(below) = below {
            below.await.map_err(|_| ImageError::Cancelled)?;
        }
        let (stored, status) = match unpacked {
            UnpackedLayer::Stored(stored) => (stored, Status::AlreadyExists),
            UnpackedLayer::Staged(staged) => (installer.commit_layer(staged, self.chain).await?, Status::PullComplete),
        };
        self.report_status(status);
        // The top layer has no receiver.
        let _ = done.send(());
        let layer = StoredLayer {
            blob: Some(blob),
            ..stored
        };
        Ok((layer, lease))
    }

    /// Leases an archive in the store that makes the download unnecessary. If the source has the original archives, it
    /// must match the one in the manifest. Otherwise any archive of the layer will do.
    fn lease_stored_archive(&self, chain_id: &Digest) -> Option<(LayerBlob, Lease)> {
        let inner = &self.fetch.installer.store.inner;
        if !self.fetch.source.has_original_archives() {
            return inner.known_blob(self.diff_id, |_| true);
        }
        let wanted = self.blob.clone();
        let is_wanted = |blob: &LayerBlob| blob.digest == wanted.digest && blob.size == wanted.size;
        let same_archive = inner.known_blob(self.diff_id, is_wanted);
        if let Some((_, lease)) = same_archive {
            return Some((wanted, lease));
        }
        // A layer that was made here is stored as a plain tar, which a push compresses. That tar matches too if an
        // earlier push of it produced the wanted digest.
        let pushed = layers::compressed(&inner.paths, chain_id)?;
        if pushed.digest != wanted.digest {
            return None;
        }
        inner.known_blob(self.diff_id, |blob| blob.compress)
    }

    /// Gets the archive of a layer that is already unpacked.
    async fn add_archive(&self) -> Result<LayerBlob, ImageError> {
        let installer = self.fetch.installer;
        let blob = self.blob.clone();
        let paths = &installer.store.inner.paths;
        if blob.is_present(paths) {
            return installer
                .verify(paths.blob(&blob.digest), self.diff_id)
                .await
                .map(|()| blob);
        }
        let file = self.download().await?;
        let _slot = self.unpacks.acquire().await.map_err(|_| ImageError::Cancelled)?;
        installer.verify(file.file.path().into(), self.diff_id).await?;
        installer.commit_blob(blob, file).await
    }

    /// Downloads and unpacks the layer, and keeps its archive.
    async fn download_and_unpack(&self) -> Result<StagedLayer, ImageError> {
        let installer = self.fetch.installer;
        let file = self.download().await?;
        let slot = self.unpacks.acquire().await.map_err(|_| ImageError::Cancelled)?;
        let progress_sender = self.fetch.progress.clone();
        let id = self.blob.digest.short().to_owned();
        let total = file.length;
        let path = file.file.path().to_owned();
        let report =
            Arc::new(move |current| progress_sender.layer(&id, Status::Extracting(Counter { current, total })));
        // The archive reaches the disk while it is unpacked, so it adds nothing to the sync at the end of the pull.
        let write_back = installer.blocking(move |_| {
            let archive = File::open(&path).map_err(|error| ImageError::storage("open", &path, error))?;
            writeback::start(&archive);
            Ok(())
        });
        let (staged, ()) = tokio::try_join!(
            installer.unpack(file.clone(), Some(self.diff_id.clone()), report),
            write_back
        )?;
        installer.commit_blob(self.blob.clone(), file).await?;
        drop(slot);
        if staged.entries() >= limits::EARLY_SYNC_ENTRIES_MIN && self.others_are_running() {
            // Sync while other layers keep the CPUs busy. Otherwise this layer's small files, and other programs' data,
            // would all be written by the final sync, during which nothing else runs.
            installer
                .blocking(|inner| files::sync_filesystem(&inner.paths.layers()))
                .await?;
        }
        Ok(staged)
    }

    /// Returns whether a layer of this fetch is being downloaded or unpacked.
    fn others_are_running(&self) -> bool {
        self.downloads.available_permits() < limits::CONCURRENT_LAYERS_MAX
            || self.unpacks.available_permits() < limits::CONCURRENT_UNPACKS_MAX
    }

    async fn download(&self) -> Result<Blob, ImageError> {
        let _slot = match self.downloads.try_acquire() {
            Ok(slot) => slot,
            Err(_) => {
                self.report_status(Status::Waiting);
                self.downloads.acquire().await.map_err(|_| ImageError::Cancelled)?
            }
        };
        let installer = self.fetch.installer;
        let total = self.blob.size;
        let (temp, file) = installer.create("blob").await?;
        let report = |step: DownloadEvent| {
            self.report_status(match step {
                DownloadEvent::Bytes(current) => Status::Downloading(Counter { current, total }),
                DownloadEvent::Retrying(seconds) => Status::Retrying { seconds },
                DownloadEvent::Verifying => Status::VerifyingChecksum,
            });
        };
        let target = Target {
            file,
            path: temp.path(),
            report: &report,
        };
        self.fetch.source.layer(self.blob, target).await?;
        self.report_status(Status::DownloadComplete);
        Ok(Blob::whole(temp, total))
    }

    fn report_status(&self, status: Status) {
        self.fetch.progress.layer(self.blob.digest.short(), status);
    }
}
