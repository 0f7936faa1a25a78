//! Pushes images: the blobs that the repository lacks, then the manifest.
//!
//! Owns the steps of a push and its progress messages; `registry` implements the protocol. A pulled layer is sent as it
//! was pulled. A layer that was made here is compressed while it is sent. Dropping the future cancels the push.
//!
//! To mount a blob is to have the registry copy it from another of its repositories, which saves the upload.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join_all};
use shoal_fs::Durability;
use tokio::sync::{Semaphore, mpsc};

use super::{
    archive::Compression,
    config::RegistryAuth,
    digest::{Digest, ImageId},
    error::ImageError,
    export::{DOCKER_LAYER, Export, ExportLayer, SentLayer},
    gzip,
    index::Image,
    layers, limits,
    platform::Platform,
    progress::{Counter, Progress, ProgressSender, Status},
    record::Descriptor,
    reference::Reference,
    registry::{BlobSource, Session},
    store::ImageStore,
};

/// Options for one push.
#[derive(Debug, Clone, Default)]
pub struct PushOptions {
    pub auth: Option<RegistryAuth>,
    /// Push every local tag of the repository, in place of the reference's tag.
    pub all_tags: bool,
    /// Fail unless the image is for this platform.
    pub platform: Option<Platform>,
}

impl ImageStore {
    /// Pushes a tag to its registry, never to a mirror, and adds the manifest's digest to the image's names.
    ///
    /// # Errors
    /// Fails if the tag does not exist, the registry refuses the push or is unreachable, or a disk operation fails.
    pub async fn push(
        &self,
        reference: &Reference,
        options: PushOptions,
        out: Option<mpsc::Sender<Progress>>,
    ) -> Result<(), ImageError> {
        if reference.digest().is_some() {
            return Err(ImageError::PushDigest);
        }
        let session = self.session(reference, options.auth.clone()).await.for_push(None);
        let slots = Semaphore::new(limits::CONCURRENT_LAYERS_MAX);
        let push = Push {
            store: self,
            reference,
            options,
            session,
            slots,
            progress: ProgressSender::default(),
        };
        push.progress
            .forward(out, push.run())
            .await
            .map_err(|error| match error {
                ImageError::AccessDenied { detail, .. } => ImageError::PushDenied {
                    name: reference.familiar_name(),
                    detail,
                },
                error => error,
            })
    }
}

struct Push<'a> {
    store: &'a ImageStore,
    reference: &'a Reference,
    options: PushOptions,
    session: Session,
    /// Limits how many layers are pushed at once.
    slots: Semaphore,
    progress: ProgressSender,
}

impl Push<'_> {
    async fn run(&self) -> Result<(), ImageError> {
        self.progress.overall(Status::PushingTo(self.reference.name()));
        let mut tags = self.store.snapshot().tags_of(self.reference);
        if tags.is_empty() {
            return Err(ImageError::NothingToPush(self.reference.familiar_name()));
        }
        tags.retain(|(name, _)| self.options.all_tags || name == self.reference);
        if tags.is_empty() {
            return Err(ImageError::NoSuchTag(self.reference.familiar()));
        }
        for (name, id) in tags {
            self.push_tag(name, &id).await?;
        }
        Ok(())
    }

    async fn push_tag(&self, name: Reference, id: &ImageId) -> Result<(), ImageError> {
        self.store
            .check_platform(&name.familiar(), id, self.options.platform.as_ref())?;
        let credentials = self.options.auth.clone().map(|auth| (name.registry().to_owned(), auth));
        let export = self.store.export(id, credentials).await?;
        if let Some(reason) = &export.copy_reason {
            let note = format!(
                "Warning: {} is pushed with the new ID {}: {reason}",
                name.familiar(),
                export.id
            );
            self.progress.overall(Status::Note(note));
        }
        let (layers, ()) = tokio::try_join!(self.push_layers(&export), self.push_config(&export))?;
        let prefers_docker_format = true;
        let (manifest, bytes) = export.manifest(&layers, prefers_docker_format);
        let tag = name.tag().unwrap_or_default().to_owned();
        self.session
            .put_manifest(&tag, &manifest.media_type, bytes.clone().into())
            .await?;
        self.store_manifest(export.id.clone(), &name, manifest.clone(), bytes)
            .await?;
        self.store.inner.emit_transfer("push", &export.id, &name);
        self.progress.overall(Status::PushedTag {
            tag,
            digest: manifest.digest,
            size: manifest.size,
        });
        Ok(())
    }

    /// Stores a pushed manifest, and names the image by its digest, as a pull of it would have.
    async fn store_manifest(
        &self,
        id: ImageId,
        name: &Reference,
        manifest: Descriptor,
        bytes: Vec<u8>,
    ) -> Result<(), ImageError> {
        let pinned = name.at_digest(manifest.digest.clone());
        let write = self.store.blocking(move |inner| {
            // Garbage collection needs this lock too, so the manifest needs no lease.
            let mut writer = inner.index.write();
            // The image may have been removed during the push.
            let Some(image) = writer.snapshot().images.get(&id).cloned() else {
                return Ok(());
            };
            inner.write_document(&manifest.digest, &bytes, Durability::Synced)?;
            let mut stored = image.stored.clone();
            stored.add_manifest(&manifest);
            writer.add(Image::new(stored, image.document.clone()), &[pinned])
        });
        write.await
    }

    async fn push_config(&self, export: &Export) -> Result<(), ImageError> {
        if !self.session.has_blob(&export.id.0).await? {
            let compress = false;
            let source = self.source(&export.id.0, export.config_size, compress, |_| ());
            self.session.upload(&source, &|_| ()).await?;
        }
        Ok(())
    }

    /// Pushes each distinct layer once, the top one first, and returns all layers as the manifest lists them.
    async fn push_layers(&self, export: &Export) -> Result<Vec<SentLayer>, ImageError> {
        let mut distinct: Vec<&ExportLayer> = Vec::new();
        for layer in export.layers.iter().rev() {
            if !distinct.iter().any(|known| known.blob == layer.blob) {
                self.progress.layer(layer.diff_id.short(), Status::Preparing);
                distinct.push(layer);
            }
        }
        let mut jobs = Vec::new();
        for layer in &distinct {
            jobs.push(self.push_layer(layer));
        }
        let sent = try_join_all(jobs).await?;
        let key = |layer: &ExportLayer| (layer.blob.digest.clone(), layer.blob.compress);
        let sent_by_blob: BTreeMap<_, _> = distinct.into_iter().map(key).zip(sent).collect();
        Ok(export
            .layers
            .iter()
            .filter_map(|layer| sent_by_blob.get(&key(layer)).cloned())
            .collect())
    }

    async fn push_layer(&self, layer: &ExportLayer) -> Result<SentLayer, ImageError> {
        let report = |status| self.progress.layer(layer.diff_id.short(), status);
        if self.slots.available_permits() == 0 {
            report(Status::Waiting);
        }
        let _slot = self.slots.acquire().await.map_err(|_| ImageError::Cancelled)?;
        let paths = &self.store.inner.paths;
        let gzipped = |digest, size| SentLayer {
            digest,
            size,
            compression: Compression::Gzip,
        };
        // The registry can be asked for a blob only by its digest. For a layer that is compressed while it is sent,
        // that is known only from an earlier push.
        let expected = if layer.blob.compress {
            layers::compressed(paths, &layer.chain_id).map(|known| gzipped(known.digest, known.size))
        } else {
            Some(layer.as_stored())
        };
        if let Some(expected) = expected
            && let Some(status) = self.find_in_registry(layer, &expected.digest).await?
        {
            report(status);
            return Ok(expected);
        }
        let progress = self.progress.clone();
        let id = layer.diff_id.short().to_owned();
        let total = layer.blob.size;
        let count = move |current| progress.layer(&id, Status::Pushing(Counter { current, total }));
        let source = self.source(&layer.blob.digest, total, layer.blob.compress, count);
        let (digest, size) = self
            .session
            .upload(&source, &|seconds| report(Status::Retrying { seconds }))
            .await?;
        report(Status::Pushed);
        if !layer.blob.compress {
            return Ok(layer.as_stored());
        }
        let descriptor = Descriptor {
            media_type: DOCKER_LAYER.into(),
            digest,
            size,
        };
        layers::remember_compressed(paths, &layer.chain_id, &descriptor);
        Ok(gzipped(descriptor.digest, size))
    }

    /// Checks whether the repository has the blob, and otherwise tries to mount it. Returns the status to report, or
    /// `None` if the blob must be uploaded.
    async fn find_in_registry(&self, layer: &ExportLayer, digest: &Digest) -> Result<Option<Status>, ImageError> {
        if self.session.has_blob(digest).await? {
            return Ok(Some(Status::LayerAlreadyExists));
        }
        for source in self.mount_sources(&layer.diff_id) {
            // Some token services refuse a whole request if one of its scopes is denied, so each mount has its own token.
            let session = self
                .store
                .session(self.reference, self.options.auth.clone())
                .await
                .for_push(Some(&source));
            if session.mount(digest, &source).await {
                return Ok(Some(Status::MountedFrom(source)));
            }
        }
        Ok(None)
    }

    /// Returns the other repositories of this registry that an image with the layer was pulled from or pushed to.
    fn mount_sources(&self, diff_id: &Digest) -> Vec<String> {
        let snapshot = self.store.snapshot();
        let mut sources: Vec<String> = Vec::new();
        let layers = snapshot.layers_with(diff_id);
        for name in layers.flat_map(|(image, ..)| snapshot.names_of(&image.id)) {
            let is_sibling = name.registry() == self.reference.registry() && name.name() != self.reference.name();
            // A name with a digest shows that the image was pulled from that repository or pushed to it.
            if is_sibling && name.digest().is_some() && !sources.iter().any(|known| known == name.repository()) {
                sources.push(name.repository().to_owned());
            }
        }
        sources.truncate(limits::LAYER_SOURCES_MAX);
        sources
    }

    /// Returns a stored blob as the body of an upload, compressed if `compress` is set. `count` receives the bytes of
    /// the stored blob that were sent so far.
    fn source(
        &self,
        digest: &Digest,
        size: u64,
        compress: bool,
        count: impl Fn(u64) + Send + Sync + 'static,
    ) -> BlobSource {
        let path = self.store.inner.paths.blob(digest);
        let count = Arc::new(count);
        let file = path.clone();
        let open = move || {
            let count = Arc::clone(&count);
            let counted = gzip::blocks(file.clone(), size, compress).map_ok(move |(bytes, read)| {
                count(read);
                bytes
            });
            counted.boxed()
        };
        BlobSource {
            path,
            digest: (!compress).then(|| digest.clone()),
            open: Arc::new(open),
        }
    }
}
