//! Loads images from `docker save` archives and OCI layouts, optionally compressed.
//!
//! The whole archive is spooled to disk first, because layers may come before or after the manifests that reference
//! them. `layout` finds the images in it. Each layer is then copied out, unpacked, and kept as it was.

use std::{io, sync::Arc};

use tokio::{io::AsyncRead, sync::mpsc};

use super::{
    archive::Compression,
    content::{HashingWriter, LayerBlob},
    digest::{Algorithm, Digest, ImageId},
    error::ImageError,
    files::{self, Paths, TempPath},
    index::StoredLayer,
    install::{self, Blob, ImageSource, Installer, StagedImage},
    layers,
    layout::{self, ArchiveImage},
    leases::Lease,
    limits,
    platform::Platform,
    progress::{Counter, Progress, ProgressSender, Status},
    record::ConfigDocument,
    reference::Reference,
    store::ImageStore,
};

/// An image loaded from an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedImage {
    pub id: ImageId,
    /// Its names from the archive; empty when it had none.
    pub names: Vec<Reference>,
}

impl ImageStore {
    /// Loads the images in an archive (`docker save` or OCI layout; plain or compressed). Dropping the future cancels
    /// the load. On failure, incomplete images are removed.
    ///
    /// # Errors
    /// Fails if the archive is malformed or a disk operation fails.
    pub async fn load(&self, archive: impl AsyncRead + Send + Unpin + 'static) -> Result<Vec<LoadedImage>, ImageError> {
        self.load_with(archive, None, None).await
    }

    /// Like [`Self::load`], but loads only the images for `platform`, and reports progress.
    pub async fn load_with(
        &self,
        archive: impl AsyncRead + Send + Unpin + 'static,
        platform: Option<Platform>,
        out: Option<mpsc::Sender<Progress>>,
    ) -> Result<Vec<LoadedImage>, ImageError> {
        let sender = ProgressSender::default();
        let progress = sender.clone();
        let load = self.run_job(move |installer| Load { installer, progress }.run(archive, platform));
        sender.forward(out, load).await
    }
}

struct Load {
    installer: Installer,
    progress: ProgressSender,
}

impl Load {
    async fn run(
        self,
        archive: impl AsyncRead + Unpin,
        platform: Option<Platform>,
    ) -> Result<Vec<LoadedImage>, ImageError> {
        let received = self.installer.receive(archive).await?;
        let file = self.installer.decompress(received).await?;
        let found = self
            .installer
            .blocking(move |_| layout::read_images(&file, platform.as_ref()))
            .await?;
        let mut loaded = Vec::new();
        for image in found {
            loaded.push(self.install(image).await?);
        }
        Ok(loaded)
    }

    async fn install(&self, image: ArchiveImage) -> Result<LoadedImage, ImageError> {
        let ArchiveImage {
            config,
            layers: members,
            manifest,
            names,
        } = image;
        let document = ConfigDocument::parse(&config)?;
        let diff_ids = document.rootfs.diff_ids.clone();
        if diff_ids.len() != members.len() {
            let reason = format!(
                "an image has {} layers but its configuration lists {}",
                members.len(),
                diff_ids.len()
            );
            return Err(ImageError::Archive(reason));
        }
        let chain = layers::chain_ids(&diff_ids);
        let mut leases = vec![self.installer.store.inner.leases.take(chain.clone())];
        let mut layers = Vec::with_capacity(chain.len());
        for (at, (member, diff_id)) in members.into_iter().zip(diff_ids).enumerate() {
            let (layer, lease) = self.layer(member, diff_id, &chain[..=at]).await?;
            layers.push(layer);
            leases.push(lease);
        }
        let source = ImageSource::Local { parent: None };
        let manifests = Vec::from_iter(manifest);
        let staged = StagedImage {
            config,
            document,
            layers,
            manifests,
            names: names.clone(),
            source,
        };
        let id = self.installer.finish(staged).await?;
        self.installer.store.inner.emit("load", &id);
        Ok(LoadedImage { id, names })
    }

    /// Installs one layer from its member of the archive. `chain` lists the chain IDs from the bottom layer up to this
    /// one. Returns the layer, and a lease that protects its archive from garbage collection.
    async fn layer(&self, member: Blob, diff_id: Digest, chain: &[Digest]) -> Result<(StoredLayer, Lease), ImageError> {
        let installer = &self.installer;
        let inner = &self.installer.store.inner;
        let Some(chain_id) = chain.last() else {
            return Err(ImageError::Cancelled);
        };
        let _layer_lock = inner.layer_locks.acquire(chain_id).await;
        let found = installer.find(chain_id).await?;
        let expected = diff_id.clone();
        let (file, blob) = installer
            .blocking(move |inner| copy_member(&inner.paths, &member, &expected))
            .await?;
        let lease = inner.leases.take([blob.digest.clone()]);
        let layer = match found {
            Some(layer) => {
                // As in Docker, an archive may leave out the content of layers that the host already has. A member that
                // is not the layer is therefore no error: the layer keeps the archive that the store has for it, if
                // any.
                if installer.verify(file.file.path().into(), &diff_id).await.is_err() {
                    let (blob, lease) = match inner.known_blob(&diff_id, |_| true) {
                        Some((known, known_lease)) => (Some(known), known_lease),
                        None => (None, lease),
                    };
                    return Ok((StoredLayer { blob, ..layer }, lease));
                }
                layer
            }
            None => {
                let progress = self.progress.clone();
                let id = diff_id.short().to_owned();
                let total = file.length;
                let report = move |current| progress.layer(&id, Status::LoadingLayer(Counter { current, total }));
                let staged = installer.unpack(file.clone(), Some(diff_id), Arc::new(report)).await?;
                installer.commit_layer(staged, chain).await?
            }
        };
        let blob = Some(installer.commit_blob(blob, file).await?);
        Ok((StoredLayer { blob, ..layer }, lease))
    }
}

/// Copies a layer out of the archive. An uncompressed one is not hashed, because unpacking verifies it against `diff_id`.
fn copy_member(paths: &Paths, member: &Blob, diff_id: &Digest) -> Result<(Blob, LayerBlob), ImageError> {
    let temp = TempPath::new(paths.temp_path("blob"));
    let failed = |error| ImageError::storage("write", temp.path(), error);
    let mut source = install::open(member)?;
    let mut file = files::create_private(temp.path()).map_err(failed)?;
    let blob = if member.compression()? == Compression::Plain {
        LayerBlob::plain(diff_id, io::copy(&mut source, &mut file).map_err(failed)?)
    } else {
        let mut out = HashingWriter::new(file, Algorithm::Sha256);
        io::copy(
            &mut io::BufReader::with_capacity(limits::WRITE_BUFFER_BYTES, source),
            &mut out,
        )
        .map_err(failed)?;
        let (digest, size) = out.finish();
        LayerBlob {
            digest,
            size,
            compress: false,
        }
    };
    Ok((Blob::whole(temp, blob.size), blob))
}
