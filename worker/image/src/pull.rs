//! Pulls images. Concurrent requests for the same image share one pull, and its layers download in parallel.
//!
//! Owns the steps of a pull and its progress messages. Each pull runs in its own task, which is cancelled when its last
//! caller drops it; [`Installer`] then cleans up. `registry` implements the protocol and `install` does the disk work.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use futures_util::future::try_join_all;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot, watch};
use tokio_util::sync::DropGuard;

use super::{
    config::{PullOptions, PullOrigin, RegistryAuth},
    content::LayerBlob,
    digest::{Digest, ImageId},
    error::ImageError,
    export::restore_archives,
    index::StoredLayer,
    install::{Blob, ImageSource, Installer, StagedImage, StagedLayer},
    layers,
    leases::Lease,
    limits,
    manifest::{self, Document, Manifest},
    platform::Platform,
    progress::{Counter, Progress, ProgressSender, Status},
    record::{ConfigDocument, Descriptor, ImageRecord},
    reference::Reference,
    registry::{DownloadEvent, ManifestContent, Session},
    store::ImageStore,
    writeback,
};

/// A pull's outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PulledImage {
    pub id: ImageId,
    /// Digest of the manifest or index that the reference resolved to.
    pub digest: Digest,
    /// The familiar name that was pulled.
    pub name: String,
    /// The image was already in the store.
    pub up_to_date: bool,
}

/// The pulls that are running.
#[derive(Debug)]
pub(super) struct Pulls {
    running: Mutex<HashMap<PullKey, Weak<RunningPull>>>,
    slots: Arc<Semaphore>,
}

impl Default for Pulls {
    fn default() -> Self {
        Self { running: Mutex::default(), slots: Arc::new(Semaphore::new(limits::CONCURRENT_PULLS_MAX)) }
    }
}

/// Key for deduplicating pulls. It includes the credentials so that no caller obtains an image with another caller's
/// access.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct PullKey {
    reference: Reference,
    options: PullOptions,
}

type Outcome = Option<Result<PulledImage, ImageError>>;

/// Shared handle to a running pull. Dropping the last reference cancels the pull.
#[derive(Debug)]
struct RunningPull {
    progress: ProgressSender,
    outcome: watch::Receiver<Outcome>,
    _cancel: DropGuard,
}

impl ImageStore {
    /// Pulls an image, or joins a pull of it that is already running. If all callers drop their futures, the pull stops
    /// and cleans up. A digest reference that is already in the store needs no registry. Progress is sent to
    /// `progress` until that channel closes.
    ///
    /// # Errors
    /// [`ImageError::is_unreachable`] indicates whether a local image may be used instead.
    pub async fn pull(
        &self,
        reference: &Reference,
        options: PullOptions,
        progress: Option<mpsc::Sender<Progress>>,
    ) -> Result<PulledImage, ImageError> {
        let running = self.join(PullKey { reference: reference.clone(), options });
        let mut outcome = running.outcome.clone();
        let finished = async { outcome.wait_for(Option::is_some).await.map(|outcome| outcome.clone()) };
        let outcome = running.progress.forward(progress, finished).await;
        // While callers hold the task, it ends without an outcome only if the runtime shuts down.
        outcome.ok().flatten().unwrap_or(Err(ImageError::Cancelled))
    }

    /// Pulls every tag of the reference's repository, one after the other, and stops at the first that fails.
    ///
    /// # Errors
    /// As for [`Self::pull`].
    pub async fn pull_all_tags(
        &self,
        repository: &Reference,
        options: PullOptions,
        progress: Option<mpsc::Sender<Progress>>,
    ) -> Result<(), ImageError> {
        let tags = self.session(repository, options.auth.clone()).await.tags().await?;
        if tags.is_empty() {
            return Err(ImageError::ManifestUnknown(repository.familiar_name()));
        }
        for tag in tags {
            self.pull(&repository.at_tag(&tag)?, options.clone(), progress.clone()).await?;
        }
        Ok(())
    }

    /// Checks credentials against the reference's registry.
    ///
    /// # Errors
    /// Fails if the registry rejects them or is unreachable.
    pub async fn log_in(&self, reference: &Reference, auth: Option<RegistryAuth>) -> Result<(), ImageError> {
        self.session(reference, auth).await.log_in().await
    }

    /// Returns the running pull for this key, or starts one.
    fn join(&self, key: PullKey) -> Arc<RunningPull> {
        let mut pulls = self.inner.pulls.lock();
        // Do not join a finished pull: a new caller must see the registry's current state.
        if let Some(running) = pulls.get(&key).and_then(Weak::upgrade)
            && running.outcome.borrow().is_none()
        {
            return running;
        }
        pulls.retain(|_, running| running.strong_count() > 0);
        let running = self.spawn(key.clone());
        pulls.insert(key, Arc::downgrade(&running));
        running
    }

    fn spawn(&self, key: PullKey) -> Arc<RunningPull> {
        let (progress_sender, cancel) = (ProgressSender::default(), self.inner.stop.child_token());
        let (sender, outcome) = watch::channel(None);
        let running =
            Arc::new(RunningPull { progress: progress_sender.clone(), outcome, _cancel: cancel.clone().drop_guard() });
        let store = self.clone();
        self.inner.jobs.spawn(async move {
            let job =
                Installer::run(store, cancel, |installer| Pull { installer, progress: progress_sender, key }.run());
            let result = job.await;
            sender.send_replace(Some(result));
        });
        running
    }
}

impl Pulls {
    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<PullKey, Weak<RunningPull>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One pull.
struct Pull {
    installer: Installer,
    progress: ProgressSender,
    key: PullKey,
}

/// An image as the registry describes it.
struct ResolvedImage {
    /// Digest of the manifest or index that the reference resolved to.
    top: Digest,
    manifest: ManifestContent,
    layers: Vec<Descriptor>,
    config: bytes::Bytes,
    document: ConfigDocument,
}

impl Pull {
    async fn run(self) -> Result<PulledImage, ImageError> {
        let (store, reference) = (&self.installer.store, &self.key.reference);
        // Content under a digest is immutable, so the registry is not asked for a manifest.
        if let Some(digest) = reference.digest()
            && let Some(id) = self.reuse(store.resolve_local(reference)).await?
        {
            if self.key.options.origin == PullOrigin::User {
                self.add_missing_archives(&id).await;
            }
            return Ok(self.done(id, digest.clone(), true));
        }
        let _slot = store.inner.pulls.slots.acquire().await.map_err(|_| ImageError::Cancelled)?;
        let session = store.session(reference, self.key.options.auth.clone()).await;
        // Docker Hub counts a manifest download as a pull, but not a HEAD request.
        if store.resolve_local(reference).is_some()
            && let Some(digest) = session.current_digest(reference).await?
            && let Some(id) = self.reuse(self.local_if_current(&digest)).await?
        {
            self.report_start();
            return Ok(self.done(id, digest, true));
        }
        let content = session.manifest(reference).await?;
        // Send no progress earlier, so that a failure up to here is reported as the request's own error.
        self.report_start();
        if let Some(id) = self.reuse(self.local_if_current(&content.digest)).await? {
            return Ok(self.done(id, content.digest, true));
        }
        let resolved = self.resolve_image(&session, content).await?;
        self.install(&session, resolved).await
    }

    /// Fetches the layer archives that an earlier release did not keep. The image runs without them, so a failure is
    /// only a warning.
    async fn add_missing_archives(&self, id: &ImageId) {
        let credentials = self.key.options.auth.clone().map(|auth| (self.key.reference.registry().to_owned(), auth));
        if let Err(error) = restore_archives(self.installer.clone(), id.clone(), credentials).await {
            let cause = shoal_fs::chain(&error);
            let note = format!("Warning: failed to fetch the layer archives that save and push need: {cause}");
            self.progress.overall(Status::Note(note));
        }
    }

    fn report_start(&self) {
        let reference = &self.key.reference;
        let id = reference.tag().or(reference.digest().map(Digest::as_str)).map(str::to_owned);
        self.progress.send(Progress { id, status: Status::PullingFrom(reference.repository().into()) });
    }

    /// Returns the local image if the reference already points to the same digest as in the registry.
    fn local_if_current(&self, top: &Digest) -> Option<ImageRecord> {
        let snapshot = self.installer.store.snapshot();
        let id = snapshot.names.get(&self.key.reference.at_digest(top.clone()))?;
        let is_named = self.key.reference.digest().is_some() || snapshot.names.get(&self.key.reference) == Some(id);
        // A user's pull also fetches the layer archives that an earlier release did not keep.
        let paths = &self.installer.store.inner.paths;
        let has_archive = |layer: &StoredLayer| layer.blob.as_ref().is_some_and(|blob| blob.is_present(paths));
        let is_complete = self.key.options.origin == PullOrigin::Task
            || snapshot.images.get(id)?.stored.layers.iter().all(has_archive);
        snapshot.record(id).filter(|_| is_named && is_complete)
    }

    /// Returns the ID of a local image if it satisfies this pull. A user's pull exempts it from collection.
    async fn reuse(&self, local: Option<ImageRecord>) -> Result<Option<ImageId>, ImageError> {
        let Some(ImageRecord { id, .. }) = local.filter(|record| self.matches_platform(&record.platform)) else {
            return Ok(None);
        };
        if self.key.options.origin == PullOrigin::Task {
            return Ok(self.installer.store.inner.claim(&id).then_some(id));
        }
        self.installer
            .blocking(move |inner| {
                let mut writer = inner.index.write();
                writer.exempt_from_collection(&id)?;
                // The image may have been collected since it was looked up.
                Ok(writer.snapshot().contains(&id).then_some(id))
            })
            .await
    }

    fn matches_platform(&self, platform: &Platform) -> bool {
        self.key.options.platform.as_ref().is_none_or(|wanted| wanted.rank(platform).is_some())
    }

    fn done(&self, id: ImageId, digest: Digest, up_to_date: bool) -> PulledImage {
        let name = self.key.reference.familiar();
        self.progress.overall(Status::Digest(digest.clone()));
        self.progress.overall(if up_to_date {
            Status::UpToDate(name.clone())
        } else {
            Status::Downloaded(name.clone())
        });
        if !up_to_date || self.key.options.origin == PullOrigin::User {
            self.installer.store.inner.emit_transfer("pull", &id, &self.key.reference);
        }
        PulledImage { id, digest, name, up_to_date }
    }

    /// Fetches the platform's manifest and configuration. `content` is the manifest or index that the reference
    /// resolved to.
    async fn resolve_image(&self, session: &Session, content: ManifestContent) -> Result<ResolvedImage, ImageError> {
        let reference = &self.key.reference;
        let wanted = self.key.options.platform.clone();
        let top = content.digest.clone();
        let (content, manifest) = self.platform_manifest(session, content).await?;
        let Manifest { config, layers } = manifest;
        let bytes = session.small_blob("image configuration", &config.digest, config.size).await?;
        let document = ConfigDocument::parse(&bytes)?;
        if document.rootfs.diff_ids.len() != layers.len() {
            let reason = format!(
                "it has {} layers but its configuration lists {}",
                layers.len(),
                document.rootfs.diff_ids.len()
            );
            return Err(ImageError::malformed("manifest", reason));
        }
        if let Some(wanted) = wanted.filter(|wanted| wanted.rank(&document.platform).is_none()) {
            let (wanted, actual) = (Box::new(wanted), Box::new(document.platform));
            return Err(ImageError::PlatformMismatch { reference: reference.familiar(), wanted, actual });
        }
        Ok(ResolvedImage { top, manifest: content, layers, config: bytes, document })
    }

    /// Descends through indexes to the manifest for the wanted platform.
    async fn platform_manifest(
        &self,
        session: &Session,
        mut content: ManifestContent,
    ) -> Result<(ManifestContent, Manifest), ImageError> {
        let wanted = self.key.options.platform.clone().unwrap_or_else(Platform::host);
        for _ in 0..=limits::INDEX_DEPTH_MAX {
            let entries = match Document::parse(&content.bytes, &content.media_type)? {
                Document::Manifest(manifest) => return Ok((content, manifest)),
                Document::Index(entries) => entries,
            };
            let digest = manifest::choose(&entries, &wanted)?.descriptor.digest.clone();
            content = session.manifest(&self.key.reference.at_digest(digest)).await?;
        }
        Err(ImageError::TooLarge { what: "manifest list", limit: format!("{} levels", limits::INDEX_DEPTH_MAX) })
    }

    async fn install(&self, session: &Session, resolved: ResolvedImage) -> Result<PulledImage, ImageError> {
        let store = &self.installer.store;
        let reference = &self.key.reference;
        let chain = layers::chain_ids(&resolved.document.rootfs.diff_ids);
        let id = ImageId(Digest::sha256(&resolved.config));
        let leased = chain.iter().chain(resolved.layers.iter().map(|layer| &layer.digest)).cloned();
        // Take the lease before any lookup so that none of this content can be garbage-collected.
        let _lease = store.inner.leases.take(leased);
        let mut names = vec![reference.at_digest(resolved.top.clone())];
        if reference.digest().is_none() {
            names.push(reference.clone());
        }
        let up_to_date = names.iter().all(|name| store.snapshot().names.get(name) == Some(&id));
        let (layers, _leases): (Vec<_>, Vec<_>) = self.layers(session, &resolved, &chain).await?.into_iter().unzip();
        let manifest = resolved.manifest;
        let descriptor =
            Descriptor { media_type: manifest.media_type, digest: manifest.digest, size: manifest.bytes.len() as u64 };
        let staged = StagedImage {
            config: resolved.config.to_vec(),
            document: resolved.document,
            layers,
            manifest: Some((descriptor, manifest.bytes.to_vec())),
            names,
            source: ImageSource::Registry(self.key.options.origin),
        };
        let id = self.installer.finish(staged).await?;
        Ok(self.done(id, resolved.top, up_to_date))
    }

    /// Downloads and unpacks all layers concurrently, then commits them from the bottom up.
    async fn layers(
        &self,
        session: &Session,
        resolved: &ResolvedImage,
        chain: &[Digest],
    ) -> Result<Vec<(StoredLayer, Option<Lease>)>, ImageError> {
        let slots = Semaphore::new(limits::CONCURRENT_LAYERS_MAX);
        let mut below = None;
        let mut jobs = Vec::with_capacity(chain.len());
        for (at, descriptor) in resolved.layers.iter().enumerate() {
            let (done, next) = oneshot::channel();
            let diff_id = &resolved.document.rootfs.diff_ids[at];
            let job = Layer { pull: self, session, descriptor, diff_id, chain: &chain[..=at], slots: &slots };
            self.progress.layer(descriptor.digest.short(), Status::PullingFsLayer);
            jobs.push(job.install(below.replace(next), done));
        }
        try_join_all(jobs).await
    }
}

/// One layer of a pull.
struct Layer<'a> {
    pull: &'a Pull,
    session: &'a Session,
    descriptor: &'a Descriptor,
    diff_id: &'a Digest,
    /// Chain IDs from the bottom layer up to and including this one.
    chain: &'a [Digest],
    slots: &'a Semaphore,
}

impl Layer<'_> {
    /// Returns the layer, and a lease on its archive if that is not the manifest's.
    async fn install(
        self,
        below: Option<oneshot::Receiver<()>>,
        done: oneshot::Sender<()>,
    ) -> Result<(StoredLayer, Option<Lease>), ImageError> {
        let installer = &self.pull.installer;
        let Some(chain_id) = self.chain.last() else { return Err(ImageError::Cancelled) };
        let _layer_lock = installer.store.inner.layer_locks.acquire(chain_id).await;
        let found = installer.find(chain_id).await?;
        let (blob, lease, staged) = match (&found, self.stored_blob(chain_id)) {
            (Some(_), Some((blob, lease))) => (blob, Some(lease), None),
            (Some(_), None) => (self.add_archive().await?, None, None),
            (None, _) => (self.blob(), None, Some(self.fetch().await?)),
        };
        if let Some(below) = below {
            below.await.map_err(|_| ImageError::Cancelled)?;
        }
        let (stored, status) = match (found, staged) {
            (Some(stored), _) => (stored, Status::AlreadyExists),
            (None, Some(staged)) => (installer.commit_layer(staged, self.chain).await?, Status::PullComplete),
            (None, None) => return Err(ImageError::Cancelled),
        };
        self.report_status(status);
        // The top layer has no receiver.
        let _ = done.send(());
        Ok((StoredLayer { blob: Some(blob), ..stored }, lease))
    }

    fn blob(&self) -> LayerBlob {
        LayerBlob { digest: self.descriptor.digest.clone(), size: self.descriptor.size, compress: false }
    }

    /// Returns the archive if an image already has it for this layer, or has the tar that a push compressed to it.
    fn stored_blob(&self, chain_id: &Digest) -> Option<(LayerBlob, Lease)> {
        let inner = &self.pull.installer.store.inner;
        let wanted = self.blob();
        if let Some((_, lease)) =
            inner.known_blob(self.diff_id, |blob| (&blob.digest, blob.size) == (&wanted.digest, wanted.size))
        {
            return Some((wanted, lease));
        }
        layers::compressed(&inner.paths, chain_id).filter(|compressed| compressed.digest == wanted.digest)?;
        inner.known_blob(self.diff_id, |blob| blob.compress)
    }

    /// Gets the archive of a layer that is already unpacked.
    async fn add_archive(&self) -> Result<LayerBlob, ImageError> {
        let (installer, blob) = (&self.pull.installer, self.blob());
        let paths = &installer.store.inner.paths;
        if blob.is_present(paths) {
            return installer.verify(paths.blob(&blob.digest), self.diff_id).await.map(|()| blob);
        }
        let (file, _slot) = self.download().await?;
        installer.verify(file.file.path().into(), self.diff_id).await?;
        installer.commit_blob(blob, file).await
    }

    /// Downloads and unpacks the layer, and keeps its archive.
    async fn fetch(&self) -> Result<StagedLayer, ImageError> {
        let installer = &self.pull.installer;
        let (file, _slot) = self.download().await?;
        let (progress_sender, id) = (self.pull.progress.clone(), self.descriptor.digest.short().to_owned());
        let (total, path) = (file.length, file.file.path().to_owned());
        let report =
            Arc::new(move |current| progress_sender.layer(&id, Status::Extracting(Counter { current, total })));
        // The archive reaches the disk while it is unpacked, so it adds nothing to the sync at the end of the pull.
        let write_back = installer.blocking(move |_| {
            writeback::start(&path);
            Ok(())
        });
        let (staged, ()) =
            tokio::try_join!(installer.unpack(file.clone(), Some(self.diff_id.clone()), report), write_back)?;
        installer.commit_blob(self.blob(), file).await?;
        Ok(staged)
    }

    async fn download(&self) -> Result<(Blob, SemaphorePermit<'_>), ImageError> {
        let slot = match self.slots.try_acquire() {
            Ok(slot) => slot,
            Err(_) => {
                self.report_status(Status::Waiting);
                self.slots.acquire().await.map_err(|_| ImageError::Cancelled)?
            }
        };
        let installer = &self.pull.installer;
        let total = self.descriptor.size;
        let (temp, file) = installer.create("blob").await?;
        let report = |step: DownloadEvent| {
            self.report_status(match step {
                DownloadEvent::Bytes(current) => Status::Downloading(Counter { current, total }),
                DownloadEvent::Retrying(seconds) => Status::Retrying { seconds },
                DownloadEvent::Verifying => Status::VerifyingChecksum,
            });
        };
        self.session.fetch(self.descriptor, file, temp.path(), &report).await?;
        self.report_status(Status::DownloadComplete);
        Ok((Blob::whole(temp, total), slot))
    }

    fn report_status(&self, status: Status) {
        self.pull.progress.layer(self.descriptor.digest.short(), status);
    }
}
