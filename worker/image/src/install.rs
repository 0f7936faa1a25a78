//! Installs layers and images from content on disk. Shared by pull and load.
//!
//! Owns the lifecycle of an install job: disk work runs on blocking threads that stop when the job is cancelled, and a
//! failed or dropped job leaves nothing behind. Callers supply the content.

use std::{
    fs::{self, File},
    io::{self, Read, Seek as _, SeekFrom},
    path::PathBuf,
    sync::Arc,
};

use tokio::sync::oneshot;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    config::PullOrigin,
    digest::{Digest, ImageId},
    error::ImageError,
    files::{self, TempPath},
    index::{Image, StoredImage, StoredLayer, VERSION},
    layers::{self, LayerFile},
    limits,
    record::{ConfigDocument, Descriptor},
    reference::Reference,
    store::{ImageStore, Inner},
    unpack::{self, Unpacked},
};

/// A compressed layer on disk: a whole file or a byte range of an archive.
#[derive(Debug, Clone)]
pub(super) struct Blob {
    pub(super) file: Arc<TempPath>,
    pub(super) offset: u64,
    pub(super) length: u64,
}

/// An unpacked, verified layer that has not been committed to the store yet.
#[derive(Debug)]
pub(super) struct StagedLayer {
    directory: TempPath,
    unpacked: Unpacked,
}

/// An image whose layers are all committed, ready to be added to the index.
#[derive(Debug)]
pub(super) struct StagedImage {
    pub(super) config: Vec<u8>,
    pub(super) document: ConfigDocument,
    pub(super) layers: Vec<StoredLayer>,
    /// The manifest, for images that have one.
    pub(super) manifest: Option<(Descriptor, Vec<u8>)>,
    pub(super) names: Vec<Reference>,
    pub(super) origin: PullOrigin,
}

/// Runs the disk operations of one pull or load job.
#[derive(Debug, Clone)]
pub(super) struct Installer {
    pub(super) store: ImageStore,
    threads: TaskTracker,
    cancel: CancellationToken,
}

/// Callback that receives unpack progress in compressed bytes.
pub(super) type ProgressFn = Arc<dyn Fn(u64) + Send + Sync>;

impl Installer {
    /// Runs a job until it completes or is cancelled. If it fails, its leftovers are removed before this returns.
    pub(super) async fn run<T, F: Future<Output = Result<T, ImageError>>>(
        store: ImageStore,
        cancel: CancellationToken,
        job: impl FnOnce(Self) -> F,
    ) -> Result<T, ImageError> {
        let threads = TaskTracker::new();
        let installer = Self { store: store.clone(), threads: threads.clone(), cancel: cancel.clone() };
        let outcome = tokio::select! {
            biased;
            () = cancel.cancelled() => Err(ImageError::Cancelled),
            outcome = job(installer) => outcome,
        };
        cancel.cancel();
        threads.close();
        threads.wait().await;
        if outcome.is_err()
            && let Err(error) = store.blocking(|inner| inner.collect_garbage()).await
        {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to clean up after a failed image operation; cleanup will run at the next start"
            );
        }
        outcome
    }

    /// Runs disk work on a blocking thread that the job waits for.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> Result<T, ImageError> + Send + 'static,
    ) -> Result<T, ImageError> {
        let inner = Arc::clone(&self.store.inner);
        let (reply, result) = oneshot::channel();
        // If the receiver is gone, the result and its temporary files are dropped on the thread, before it counts as
        // finished.
        let thread = self.threads.spawn_blocking(move || drop(reply.send(work(&inner))));
        match thread.await {
            Ok(()) => result.await.unwrap_or(Err(ImageError::Cancelled)),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(ImageError::Cancelled),
        }
    }

    /// Creates a temporary file. This runs on a thread that the job waits for, so cancellation cannot leak the file.
    pub(super) async fn create(&self, kind: &'static str) -> Result<(TempPath, tokio::fs::File), ImageError> {
        self.blocking(move |inner| {
            let temp = TempPath::new(inner.paths.temp_path(kind));
            let file = files::create_private(temp.path()).map_err(|e| ImageError::storage("create", temp.path(), e))?;
            Ok((temp, file.into()))
        })
        .await
    }

    /// Unpacks a layer and verifies it against its diff ID.
    pub(super) async fn unpack(
        &self,
        blob: Blob,
        diff_id: Digest,
        report: ProgressFn,
    ) -> Result<StagedLayer, ImageError> {
        let cancel = self.cancel.clone();
        self.blocking(move |inner| {
            let directory = TempPath::new(inner.paths.temp_path("layer"));
            let target = directory.path().join("diff");
            fs::create_dir_all(&target).map_err(|e| ImageError::storage("create", &target, e))?;
            let source = ProgressReader { stream: open(&blob)?, read: 0, reported: 0, report, cancel: cancel.clone() };
            let unpack = || -> Result<Unpacked, ImageError> {
                let stream = unpack::decoder(source).map_err(malformed_layer)?;
                unpack::unpack(stream, &target, diff_id.algorithm())
            };
            let unpacked =
                unpack().map_err(|error| if cancel.is_cancelled() { ImageError::Cancelled } else { error })?;
            if unpacked.diff_id != diff_id {
                let (expected, actual) = (diff_id.to_string(), unpacked.diff_id.to_string());
                return Err(ImageError::DigestMismatch { what: "unpacked layer", expected, actual });
            }
            Ok(StagedLayer { directory, unpacked })
        })
        .await
    }

    /// Commits a layer to the store. `chain` lists the chain IDs from the bottom layer up to and including this one.
    /// The lower layers must already be committed.
    pub(super) async fn commit_layer(&self, staged: StagedLayer, chain: &[Digest]) -> Result<StoredLayer, ImageError> {
        let chain = chain.to_vec();
        self.blocking(move |inner| {
            let Some((chain_id, below)) = chain.split_last() else { return Err(ImageError::Cancelled) };
            let below: Vec<PathBuf> = below.iter().rev().map(|id| layers::diff(&inner.paths, id)).collect();
            unpack::inherit_metadata(
                &staged.directory.path().join("diff"),
                &staged.unpacked.implicit_directories,
                &below,
            )?;
            let Unpacked { diff_id, size, .. } = staged.unpacked;
            let file = LayerFile { chain_id: chain_id.clone(), diff_id, size };
            layers::commit(&inner.paths, staged.directory, &file)?;
            Ok(StoredLayer { chain_id: file.chain_id, diff_id: file.diff_id, size })
        })
        .await
    }

    /// Returns the layer if it is in the store.
    pub(super) async fn find(&self, chain_id: &Digest) -> Result<Option<StoredLayer>, ImageError> {
        let chain_id = chain_id.clone();
        self.blocking(move |inner| {
            let found = layers::find(&inner.paths, &chain_id)?;
            Ok(found.map(|file| StoredLayer { chain_id: file.chain_id, diff_id: file.diff_id, size: file.size }))
        })
        .await
    }

    /// Adds an image to the index under its names. Its layers must already be committed.
    pub(super) async fn finish(&self, image: StagedImage) -> Result<ImageId, ImageError> {
        self.blocking(move |inner| {
            let id = ImageId(Digest::sha256(&image.config));
            let write_blob = |digest: &Digest, bytes: &[u8]| {
                let path = inner.paths.blob(digest);
                if fs::read(&path).is_ok_and(|stored| stored == bytes) {
                    Ok(())
                } else {
                    files::replace(&path, bytes, inner.paths.temp_path("blob"))
                }
            };
            write_blob(&id.0, &image.config)?;
            let mut manifest = None;
            if let Some((descriptor, bytes)) = image.manifest {
                write_blob(&descriptor.digest, &bytes)?;
                manifest = Some(descriptor);
            }
            image.layers.iter().try_for_each(|layer| layers::check(&inner.paths, &layer.chain_id))?;
            // Layers that an image already references are synced. One syncfs call covers all files of the new layers.
            let known = inner.index.snapshot().referenced_digests();
            if image.layers.iter().any(|layer| !known.contains(&layer.chain_id)) {
                files::sync_filesystem(&inner.paths.layers())?;
            }
            let last_tag_time = time::OffsetDateTime::now_utc().unix_timestamp();
            let mut writer = inner.index.write();
            let was_collectible = writer.snapshot().images.get(&id).is_some_and(|known| known.stored.collectible);
            let collectible = image.origin == PullOrigin::Task && (was_collectible || !writer.snapshot().contains(&id));
            let stored = StoredImage {
                version: VERSION,
                id: id.clone(),
                manifest,
                layers: image.layers,
                last_tag_time,
                collectible,
            };
            writer.add(Image::new(stored, image.document), &image.names)?;
            inner.claim(&id);
            Ok(id)
        })
        .await
    }
}

impl Blob {
    /// Creates a blob that spans a whole file.
    pub(super) fn whole(file: TempPath, length: u64) -> Self {
        Self { file: Arc::new(file), offset: 0, length }
    }
}

pub(super) fn open(blob: &Blob) -> Result<impl Read + Send + use<>, ImageError> {
    let path = blob.file.path();
    let open = || -> io::Result<File> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(blob.offset))?;
        Ok(file)
    };
    Ok(open().map_err(|e| ImageError::storage("open", path, e))?.take(blob.length))
}

fn malformed_layer(error: io::Error) -> ImageError {
    ImageError::malformed("layer", error.to_string())
}

/// Reader that reports how many compressed bytes were read and fails once the job is cancelled.
struct ProgressReader<R> {
    stream: R,
    read: u64,
    reported: u64,
    report: ProgressFn,
    cancel: CancellationToken,
}

impl<R: Read> Read for ProgressReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.cancel.is_cancelled() {
            return Err(io::Error::other("cancelled"));
        }
        let count = self.stream.read(buffer)?;
        self.read += count as u64;
        let at_end = count == 0 && self.read > self.reported;
        if at_end || self.read - self.reported >= limits::PROGRESS_STEP_BYTES {
            self.reported = self.read;
            (self.report)(self.read);
        }
        Ok(count)
    }
}
