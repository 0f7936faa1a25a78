//! Makes layers from directories and tar streams, and images from layer chains, for build, commit and import.
//!
//! Adding a layer syncs nothing. After a host crash it is unreferenced, so it is removed when the store opens. The one
//! sync comes before the first image or cache record that refers to it.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::PathBuf,
    sync::Arc,
};

use shoal_syntax::human::byte_size;
use tokio_util::sync::CancellationToken;

use super::{
    archive::{self, ArchiveError},
    chain::LayerChain,
    content::{HashingWriter, LayerBlob},
    digest::{Algorithm, ImageId},
    error::ImageError,
    files::{self, TempPath},
    image_config::ImageConfig,
    index::StoredLayer,
    install::{Blob, ImageSource, Installer, StagedImage},
    layers::{self, LayerFile},
    limits,
    record::ConfigDocument,
    reference::Reference,
    store::{ImageStore, Inner},
};

/// An image to create.
#[derive(Debug, Clone)]
pub struct NewImage {
    pub chain: LayerChain,
    pub config: ImageConfig,
    /// The image that it was derived from. It is only reported, and does not keep that image.
    pub parent: Option<ImageId>,
    pub names: Vec<Reference>,
}

impl ImageStore {
    /// Adds a layer by moving an unmounted overlayfs upper directory, which must be on the store's file system, into the
    /// store. The directory stays where it is if the store already has that layer. Dropping the future cancels it.
    ///
    /// # Errors
    /// Fails if the chain would be too long or a disk operation fails.
    pub async fn commit_upper(&self, base: &LayerChain, upper: PathBuf) -> Result<LayerChain, ImageError> {
        let base = base.clone();
        self.run_job(move |installer| commit_upper(installer, base, upper))
            .await
    }

    /// Adds a layer from the uncompressed tar that `write` produces on a blocking thread. Dropping the future cancels it.
    ///
    /// # Errors
    /// Fails if `write` fails, the tar is not a valid layer, the chain would be too long or a disk operation fails.
    pub async fn commit_tar(
        &self,
        base: &LayerChain,
        write: impl FnOnce(&mut dyn Write) -> Result<(), ArchiveError> + Send + 'static,
    ) -> Result<LayerChain, ImageError> {
        let base = base.clone();
        self.run_job(move |installer| async move {
            let cancel = installer.cancel.clone();
            let (tar, ()) = installer.blocking(move |inner| write_tar(inner, cancel, write)).await?;
            installer.add_tar(&base, tar).await
        })
        .await
    }

    /// Creates an image, or adds the names to it if it exists. It is durable when this returns.
    ///
    /// # Errors
    /// Fails if a name has a digest, the configuration is too large or a disk operation fails.
    pub async fn create_image(&self, image: NewImage) -> Result<ImageId, ImageError> {
        self.run_job(move |installer| async move { installer.create_image(image, "create").await })
            .await
    }
}

impl Installer {
    /// Unpacks an uncompressed tar as one more layer of `base`, and keeps the tar as that layer's archive.
    pub(super) async fn add_tar(&self, base: &LayerChain, tar: Blob) -> Result<LayerChain, ImageError> {
        let inner = &self.store.inner;
        let staged = self.unpack(tar.clone(), None, Arc::new(|_| ())).await?;
        let blob = LayerBlob::plain(staged.diff_id(), tar.length);
        let chain = base.ids_with(&blob.digest)?;
        let chain_id = &chain[base.len()];
        let _lease = inner.leases.take([chain_id.clone(), blob.digest.clone()]);
        let _layer_lock = inner.layer_locks.acquire(chain_id).await;
        let layer = match self.find(chain_id).await? {
            Some(layer) => {
                // The store already has the layer. Dropping the unpacked copy deletes its files, which blocks.
                let discard = self.blocking(move |_| {
                    drop(staged);
                    Ok(())
                });
                discard.await?;
                layer
            }
            None => self.commit_layer(staged, &chain).await?,
        };
        let blob = Some(self.commit_blob(blob, tar).await?);
        Ok(base.with(inner, StoredLayer { blob, ..layer }))
    }

    /// Stores an image and emits its events. `action` names the event that is emitted if the image is new.
    pub(super) async fn create_image(&self, image: NewImage, action: &'static str) -> Result<ImageId, ImageError> {
        let NewImage {
            chain,
            config,
            parent,
            names,
        } = image;
        if names.iter().any(|name| name.digest().is_some()) {
            return Err(ImageError::TagIsDigest);
        }
        let config = config.into_json(&chain.diff_ids());
        if config.len() as u64 > limits::CONFIG_BYTES_MAX {
            let limit = byte_size(limits::CONFIG_BYTES_MAX);
            return Err(ImageError::TooLarge {
                what: "image configuration",
                limit,
            });
        }
        let snapshot_before = self.store.snapshot();
        let staged = StagedImage {
            document: ConfigDocument::parse(&config)?,
            config,
            layers: chain.layers.to_vec(),
            manifests: Vec::new(),
            names: names.clone(),
            source: ImageSource::Local { parent },
        };
        let id = self.finish(staged).await?;
        if !snapshot_before.contains(&id) {
            self.store.inner.emit(action, &id);
        }
        for name in names.iter() {
            self.store.inner.emit_tag(&id, name);
        }
        Ok(id)
    }
}

/// Writes `upper` as a tar, which gives the layer's diff ID and its archive. Then it moves the directory itself into
/// the store, so that nothing has to be unpacked.
async fn commit_upper(installer: Installer, base: LayerChain, upper: PathBuf) -> Result<LayerChain, ImageError> {
    let inner = &installer.store.inner;
    let cancel = installer.cancel.clone();
    let directory = upper.clone();
    let write = move |out: &mut dyn Write| {
        let mut hashing = HashingWriter::new(out, Algorithm::Sha256);
        let size = archive::write_layer(&directory, None, &mut hashing)?;
        Ok((hashing.finish().0, size))
    };
    let (tar, (diff_id, size)) = installer.blocking(move |inner| write_tar(inner, cancel, write)).await?;
    let chain_id = base.ids_with(&diff_id)?.swap_remove(base.len());
    let _lease = inner.leases.take([chain_id.clone(), diff_id.clone()]);
    let _layer_lock = inner.layer_locks.acquire(&chain_id).await;
    let layer = installer.blocking(move |inner| {
        let blob = LayerBlob::plain(&diff_id, tar.length);
        blob.commit(&inner.paths, tar.file.path())?;
        let file = LayerFile {
            chain_id,
            diff_id,
            size,
        };
        if layers::find(&inner.paths, &file.chain_id)?.is_none() {
            let tree = TempPath::new(inner.paths.temp_path("layer"));
            let moved = fs::create_dir(tree.path()).and_then(|()| fs::rename(&upper, tree.path().join("diff")));
            moved.map_err(|error| ImageError::storage("move", &upper, error))?;
            layers::commit(&inner.paths, tree, &file)?;
        }
        Ok(StoredLayer {
            blob: Some(blob),
            ..file.into()
        })
    });
    Ok(base.with(inner, layer.await?))
}

/// Runs `write` on a new temporary file, and returns that file with the result of `write`.
fn write_tar<T>(
    inner: &Inner,
    cancel: CancellationToken,
    write: impl FnOnce(&mut dyn Write) -> Result<T, ArchiveError>,
) -> Result<(Blob, T), ImageError> {
    let temp = TempPath::new(inner.paths.temp_path("tar"));
    let failed = |error| ImageError::storage("write", temp.path(), error);
    let file = files::create_private(temp.path()).map_err(failed)?;
    let mut out = BufWriter::with_capacity(
        limits::WRITE_BUFFER_BYTES,
        TarFile {
            file,
            length: 0,
            cancel,
        },
    );
    let value = write(&mut out).map_err(|error| match error {
        ArchiveError::Write(error) => failed(error),
        error => error.into(),
    })?;
    out.flush().map_err(failed)?;
    let length = out.get_ref().length;
    Ok((Blob::whole(temp, length), value))
}

/// A file that refuses further writes once its job is cancelled or it exceeds the size of a layer.
struct TarFile {
    file: File,
    length: u64,
    cancel: CancellationToken,
}

impl Write for TarFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.cancel.is_cancelled() {
            return Err(io::Error::other("cancelled"));
        }
        if self.length > limits::LAYER_BYTES_MAX {
            return Err(io::Error::other(format!(
                "layer exceeds the limit of {}",
                byte_size(limits::LAYER_BYTES_MAX)
            )));
        }
        let count = self.file.write(bytes)?;
        self.length += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
