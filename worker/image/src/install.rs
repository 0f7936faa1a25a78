//! Installs layers and images from content on disk. Shared by pull, load, import and commit.
//!
//! Owns the lifecycle of an install job: disk work runs on blocking threads that stop when the job is cancelled, and a
//! failed or dropped job leaves nothing behind. Callers supply the content.
//!
//! A layer is first staged, which means unpacked in a temporary directory, and then committed, which moves it to its
//! final path. A document is a manifest, an index or a configuration. A lease protects content from garbage collection.

use std::{
    fs::{self, File},
    io::{self, Read, Seek as _, SeekFrom},
    path::PathBuf,
    sync::Arc,
};

use shoal_fs::{Durability, state_file};
use shoal_spawn::{boxed, spawn_blocking_in};
use shoal_syntax::human::byte_size;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufWriter},
    sync::oneshot,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    archive,
    config::PullOrigin,
    content::{self, LayerBlob},
    digest::{Algorithm, Digest, ImageId},
    error::ImageError,
    files::{self, TempPath},
    index::{Image, Snapshot, StoredImage, StoredLayer, VERSION},
    layers::{self, LayerFile},
    limits,
    record::{ConfigDocument, Descriptor},
    reference::Reference,
    store::{ImageStore, Inner},
    unpack::{self, Unpacked},
};

/// An upload or a layer's archive, which may be compressed: a whole temporary file or a byte range of one.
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
    /// Any indexes and then the manifest, for images that have one.
    pub(super) manifests: Vec<(Descriptor, Vec<u8>)>,
    pub(super) names: Vec<Reference>,
    pub(super) source: ImageSource,
}

/// Where an image comes from.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ImageSource {
    /// Pulled from a registry or another host. If the store has the image, the new manifest and layer archives replace
    /// the stored ones.
    Registry(PullOrigin),
    /// Loaded or created on this host. If the image is already stored, only its missing parts are added.
    Local { parent: Option<ImageId> },
}

/// Runs the disk operations of one job.
#[derive(Debug, Clone)]
pub(super) struct Installer {
    pub(super) store: ImageStore,
    threads: TaskTracker,
    pub(super) cancel: CancellationToken,
}

/// Callback that receives unpack progress in compressed bytes.
pub(super) type ProgressFn = Arc<dyn Fn(u64) + Send + Sync>;

impl ImageStore {
    /// Runs a job in its own task. Dropping the future cancels the job, which then cleans up.
    pub(super) async fn run_job<T: Send + 'static, F: Future<Output = Result<T, ImageError>> + Send + 'static>(
        &self,
        job: impl FnOnce(Installer) -> F + Send + 'static,
    ) -> Result<T, ImageError> {
        let cancel = self.inner.stop.child_token();
        let _guard = cancel.clone().drop_guard();
        let task = self.inner.jobs.spawn(boxed(Installer::run(self.clone(), cancel, job)));
        match task.await {
            Ok(outcome) => outcome,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(ImageError::Cancelled),
        }
    }
}

impl StagedLayer {
    pub(super) fn diff_id(&self) -> &Digest {
        &self.unpacked.diff_id
    }

    pub(super) fn entries(&self) -> u64 {
        self.unpacked.entries
    }
}

impl Installer {
    /// Runs a job until it completes or is cancelled. If it fails, its leftovers are removed before this returns.
    pub(super) async fn run<T, F: Future<Output = Result<T, ImageError>>>(
        store: ImageStore,
        cancel: CancellationToken,
        job: impl FnOnce(Self) -> F,
    ) -> Result<T, ImageError> {
        let threads = TaskTracker::new();
        let installer = Self {
            store: store.clone(),
            threads: threads.clone(),
            cancel: cancel.clone(),
        };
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
        let thread = spawn_blocking_in(&self.threads, move || drop(reply.send(work(&inner))));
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
            let file = files::create_private(temp.path())
                .map_err(|error| ImageError::storage("create", temp.path(), error))?;
            Ok((temp, file.into()))
        })
        .await
    }

    /// Writes an upload to a temporary file.
    pub(super) async fn receive(&self, mut upload: impl AsyncRead + Unpin) -> Result<Blob, ImageError> {
        let (temp, file) = self.create("archive").await?;
        let failed = |error| ImageError::storage("write", temp.path(), error);
        let mut file = BufWriter::with_capacity(limits::WRITE_BUFFER_BYTES, file);
        let mut buffer = vec![0; limits::WRITE_BUFFER_BYTES];
        let mut length = 0;
        loop {
            let count = upload.read(&mut buffer).await;
            let count = count.map_err(|error| ImageError::Archive(format!("the upload was interrupted: {error}")))?;
            if count == 0 {
                break;
            }
            file.write_all(&buffer[..count]).await.map_err(failed)?;
            length += count as u64;
        }
        file.flush().await.map_err(failed)?;
        Ok(Blob::whole(temp, length))
    }

    /// Removes the compression from a whole file, if it has any.
    pub(super) async fn decompress(&self, blob: Blob) -> Result<Blob, ImageError> {
        let cancel = self.cancel.clone();
        self.blocking(move |inner| {
            if blob.compression()? == archive::Compression::Plain {
                return Ok(blob);
            }
            let broken = |error: io::Error| ImageError::Archive(format!("it cannot be decompressed: {error}"));
            let temp = TempPath::new(inner.paths.temp_path("archive"));
            let failed = |error| ImageError::storage("write", temp.path(), error);
            let mut stream = archive::decoder(open(&blob)?).map_err(broken)?;
            let mut out = files::create_private(temp.path()).map_err(failed)?;
            let mut buffer = vec![0; limits::WRITE_BUFFER_BYTES];
            let mut length = 0;
            while !cancel.is_cancelled() {
                let count = stream.read(&mut buffer).map_err(broken)?;
                if count == 0 {
                    return Ok(Blob::whole(temp, length));
                }
                length += count as u64;
                if length > limits::LAYER_BYTES_MAX {
                    let limit = byte_size(limits::LAYER_BYTES_MAX);
                    return Err(ImageError::TooLarge { what: "archive", limit });
                }
                io::Write::write_all(&mut out, &buffer[..count]).map_err(failed)?;
            }
            Err(ImageError::Cancelled)
        })
        .await
    }

    /// Fails unless the file at `path` is an archive of the layer with this diff ID.
    pub(super) async fn verify(&self, path: PathBuf, diff_id: &Digest) -> Result<(), ImageError> {
        let cancel = self.cancel.clone();
        let diff_id = diff_id.clone();
        self.blocking(move |_| {
            let stream = File::open(&path).map_err(|error| ImageError::storage("open", &path, error))?;
            let no_progress: ProgressFn = Arc::new(|_| ());
            let reader = ProgressReader::new(stream, no_progress, cancel);
            content::verify(reader, &diff_id)
        })
        .await
    }

    /// Keeps a whole, verified file as a layer's archive. The caller holds a lease on its digest.
    pub(super) async fn commit_blob(&self, blob: LayerBlob, source: Blob) -> Result<LayerBlob, ImageError> {
        self.blocking(move |inner| blob.commit(&inner.paths, source.file.path()).map(|()| blob))
            .await
    }

    /// Unpacks a layer and verifies it against its diff ID, if that is known.
    pub(super) async fn unpack(
        &self,
        blob: Blob,
        diff_id: Option<Digest>,
        report: ProgressFn,
    ) -> Result<StagedLayer, ImageError> {
        let cancel = self.cancel.clone();
        self.blocking(move |inner| {
            let directory = TempPath::new(inner.paths.temp_path("layer"));
            let target = directory.path().join("diff");
            fs::create_dir_all(&target).map_err(|error| ImageError::storage("create", &target, error))?;
            let source = ProgressReader::new(open(&blob)?, report, cancel.clone());
            let algorithm = diff_id.as_ref().map_or(Algorithm::Sha256, Digest::algorithm);
            let stream = archive::decoder(source).map_err(malformed_layer);
            let outcome = stream.and_then(|stream| unpack::unpack(stream, &target, algorithm));
            // A cancellation makes the reader fail, which must not be reported as a malformed layer.
            if outcome.is_err() && cancel.is_cancelled() {
                return Err(ImageError::Cancelled);
            }
            let unpacked = outcome?;
            if let Some(expected) = diff_id {
                content::check_diff_id(&expected, &unpacked.diff_id)?;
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
            let Some((chain_id, below)) = chain.split_last() else {
                return Err(ImageError::Cancelled);
            };
            let below: Vec<PathBuf> = below.iter().rev().map(|id| layers::diff(&inner.paths, id)).collect();
            unpack::inherit_metadata(
                &staged.directory.path().join("diff"),
                &staged.unpacked.implicit_directories,
                &below,
            )?;
            let Unpacked { diff_id, size, .. } = staged.unpacked;
            let file = LayerFile {
                chain_id: chain_id.clone(),
                diff_id,
                size,
            };
            layers::commit(&inner.paths, staged.directory, &file)?;
            Ok(file.into())
        })
        .await
    }

    /// Returns the layer if it is in the store.
    pub(super) async fn find(&self, chain_id: &Digest) -> Result<Option<StoredLayer>, ImageError> {
        let chain_id = chain_id.clone();
        self.blocking(move |inner| Ok(layers::find(&inner.paths, &chain_id)?.map(StoredLayer::from)))
            .await
    }

    /// Adds an image to the index under its names. Its layers and their archives must already be committed.
    pub(super) async fn finish(&self, image: StagedImage) -> Result<ImageId, ImageError> {
        self.blocking(move |inner| {
            let id = ImageId(Digest::sha256(&image.config));
            let manifests = image
                .manifests
                .iter()
                .map(|(descriptor, bytes)| (&descriptor.digest, bytes.as_slice()));
            let documents: Vec<_> = manifests.chain([(&id.0, image.config.as_slice())]).collect();
            // This thread takes its own lease. It runs to its end even if the job is cancelled, which ends the
            // caller's lease.
            let document_digests = documents.iter().map(|(digest, _)| Digest::clone(digest));
            let layer_digests = image.layers.iter().flat_map(StoredLayer::digests);
            let _lease = inner.leases.take(document_digests.chain(layer_digests));
            for layer in &image.layers {
                layers::check(&inner.paths, &layer.chain_id)?;
            }
            inner.write_documents_and_sync(&documents, &image.layers)?;
            let mut writer = inner.index.write();
            let mut stored = inner.merged_record(writer.snapshot(), &id, &image);
            // The record keeps the manifests that it had, and gains the new ones.
            if let Some(known) = writer.snapshot().images.get(&id) {
                for manifest in known.stored.manifests() {
                    stored.add_manifest(manifest);
                }
            }
            for (manifest, _) in &image.manifests {
                stored.add_manifest(manifest);
            }
            writer.add(Image::new(stored, image.document), &image.names)?;
            // Protect the image from a collection of unused images that began before it was installed.
            inner.claim(&id);
            Ok(id)
        })
        .await
    }
}

impl Inner {
    /// Stores a manifest, index or configuration. The caller holds a lease on the digest.
    pub(super) fn write_document(
        &self,
        digest: &Digest,
        bytes: &[u8],
        durability: Durability,
    ) -> Result<(), ImageError> {
        let path = self.paths.blob(digest);
        let temp = TempPath::new(self.paths.temp_path("blob"));
        if fs::read(&path).is_ok_and(|stored| stored == bytes) {
            return Ok(());
        }
        state_file::replace_via(temp.path(), &path, bytes, durability)
            .map_err(|error| ImageError::storage("write", path, error))
    }

    /// Writes an image's documents, and makes them and its layers durable. Only then may a record refer to them.
    fn write_documents_and_sync(
        &self,
        documents: &[(&Digest, &[u8])],
        image_layers: &[StoredLayer],
    ) -> Result<(), ImageError> {
        let is_synced = self.is_synced(image_layers);
        // Another job may find a document and refer to it at once, so its content is always synced. The directory
        // entry can be left to the syncfs below, if that runs.
        let durability = if is_synced {
            Durability::Synced
        } else {
            Durability::ContentSynced
        };
        for &(digest, bytes) in documents {
            self.write_document(digest, bytes, durability)?;
        }
        if !is_synced {
            // One syncfs call covers all files of the new layers.
            files::sync_filesystem(&self.paths.layers())?;
        }
        Ok(())
    }

    /// Builds an image's record, and merges it with the one that the store may already have: see [`ImageSource`]. The
    /// caller fills in `other_manifests`.
    fn merged_record(&self, snapshot: &Snapshot, id: &ImageId, image: &StagedImage) -> StoredImage {
        let known = snapshot.images.get(id).map(|known| &known.stored);
        let manifest = image.manifests.last().map(|(descriptor, _)| descriptor.clone());
        let is_pulled_by_task = image.source == ImageSource::Registry(PullOrigin::Task);
        let is_wanted_by_user = match known {
            Some(known) => !known.collectible,
            // If the image exists but is unreadable, it may have been a user's, so it is not made collectible.
            None => snapshot.contains(id),
        };
        let mut stored = StoredImage {
            version: VERSION,
            id: id.clone(),
            manifest: manifest.or_else(|| known?.manifest.clone()),
            other_manifests: Vec::new(),
            layers: image.layers.clone(),
            last_tag_time: time::OffsetDateTime::now_utc().unix_timestamp(),
            collectible: is_pulled_by_task && !is_wanted_by_user,
            parent: known.and_then(|known| known.parent.clone()),
        };
        let ImageSource::Local { parent } = &image.source else {
            return stored;
        };
        // A local image only fills the gaps of an existing record: the stored parent, manifest and archives win.
        stored.parent = stored.parent.or(parent.clone()).filter(|parent| parent != id);
        let Some(known) = known else { return stored };
        stored.manifest = known.manifest.clone().or(stored.manifest);
        for (layer, known_layer) in stored.layers.iter_mut().zip(&known.layers) {
            if let Some(blob) = &known_layer.blob
                && blob.is_present(&self.paths)
            {
                layer.blob = Some(blob.clone());
            }
        }
        let has_all_names = image.names.iter().all(|name| snapshot.names.get(name) == Some(id));
        if has_all_names {
            // An unchanged record is not written, so a fully cached build syncs nothing.
            stored.last_tag_time = known.last_tag_time;
        }
        stored
    }
}

impl Blob {
    pub(super) fn compression(&self) -> Result<archive::Compression, ImageError> {
        content::compression_of(open(self)?).map_err(|error| ImageError::storage("read", self.file.path(), error))
    }

    /// Creates a blob that spans a whole file.
    pub(super) fn whole(file: TempPath, length: u64) -> Self {
        Self {
            file: Arc::new(file),
            offset: 0,
            length,
        }
    }
}

pub(super) fn open(blob: &Blob) -> Result<io::Take<File>, ImageError> {
    let path = blob.file.path();
    let failed = |error: io::Error| ImageError::storage("open", path, error);
    let mut file = File::open(path).map_err(failed)?;
    file.seek(SeekFrom::Start(blob.offset)).map_err(failed)?;
    Ok(Read::take(file, blob.length))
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

impl<R> ProgressReader<R> {
    fn new(stream: R, report: ProgressFn, cancel: CancellationToken) -> Self {
        Self {
            stream,
            read: 0,
            reported: 0,
            report,
            cancel,
        }
    }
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
