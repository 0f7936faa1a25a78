//! Pulls images. Concurrent requests for the same image share one pull, and its layers download in parallel.
//!
//! Owns the steps of a pull and its progress messages. Each pull runs in its own task, which is cancelled when its last
//! caller drops it; [`Installer`] then cleans up. `registry` implements the protocol and `fetch` gets the content.
//!
//! When the disk fills up, unused images that only tasks pulled are collected. A pull that reuses a local image must
//! therefore protect it. A task's pull claims the image, which keeps it through the current or next collection. A
//! user's pull exempts it from collection for good.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use bytes::Bytes;
use shoal_boxed_async::boxed_async;
use shoal_spawn::boxed;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::DropGuard;

use super::{
    config::{PullOptions, PullOrigin, RegistryAuth},
    content::LayerBlob,
    digest::{Digest, ImageId},
    error::ImageError,
    export::restore_archives,
    fetch::{Fetch, Source, Target},
    index::StoredLayer,
    install::Installer,
    limits,
    platform::Platform,
    progress::{Progress, ProgressSender, Status},
    record::{Descriptor, ImageRecord},
    reference::Reference,
    registry::{ManifestContent, Session},
    store::ImageStore,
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
        Self {
            running: Mutex::default(),
            slots: Arc::new(Semaphore::new(limits::CONCURRENT_PULLS_MAX)),
        }
    }
}

/// Key for deduplicating pulls. It includes the credentials so that no caller obtains an image with another caller's
/// access.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct PullKey {
    reference: Reference,
    options: PullOptions,
}

/// The result of a pull, or `None` while it is running.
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
        let running = self.join(PullKey {
            reference: reference.clone(),
            options,
        });
        let mut receiver = running.outcome.clone();
        let finished = async { receiver.wait_for(Option::is_some).await.map(|outcome| outcome.clone()) };
        let received = running.progress.forward(progress, finished).await;
        match received {
            Ok(Some(result)) => result,
            // While callers hold the task, it ends without an outcome only if the runtime shuts down.
            Ok(None) | Err(_) => Err(ImageError::Cancelled),
        }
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
            self.pull(&repository.at_tag(&tag)?, options.clone(), progress.clone())
                .await?;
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
        let progress_sender = ProgressSender::default();
        let cancel = self.inner.stop.child_token();
        let (sender, outcome) = watch::channel(None);
        let running = Arc::new(RunningPull {
            progress: progress_sender.clone(),
            outcome,
            _cancel: cancel.clone().drop_guard(),
        });
        let store = self.clone();
        self.inner.jobs.spawn(boxed(async move {
            let job = Installer::run(store, cancel, |installer| {
                Pull {
                    installer,
                    progress: progress_sender,
                    key,
                }
                .run()
            });
            let result = job.await;
            sender.send_replace(Some(result));
        }));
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

impl Pull {
    /// Tries three ways to reuse a local image, the cheapest first, and otherwise downloads the image.
    async fn run(self) -> Result<PulledImage, ImageError> {
        let store = &self.installer.store;
        let reference = &self.key.reference;
        if let Some(pulled) = self.reuse_pinned_image().await? {
            return Ok(pulled);
        }
        let _slot = store
            .inner
            .pulls
            .slots
            .acquire()
            .await
            .map_err(|_| ImageError::Cancelled)?;
        let session = store.session(reference, self.key.options.auth.clone()).await;
        if let Some(pulled) = self.reuse_after_head_request(&session).await? {
            return Ok(pulled);
        }
        let content = session.manifest(reference).await?;
        // Send no progress earlier, so that a failure up to here is reported as the request's own error.
        self.report_start();
        // Not every registry answers a HEAD request with a digest, so the local image may still be current.
        if let Some(id) = self.reuse(self.local_if_current(&content.digest)).await? {
            return Ok(self.finish_up_to_date(id, content.digest));
        }
        self.install(&session, content).await
    }

    /// Completes the pull without asking for a manifest if the reference has a digest that is already in the store.
    /// Content under a digest is immutable, so that image cannot be outdated.
    async fn reuse_pinned_image(&self) -> Result<Option<PulledImage>, ImageError> {
        let reference = &self.key.reference;
        let Some(digest) = reference.digest() else {
            return Ok(None);
        };
        let local = self.installer.store.resolve_local(reference);
        let Some(id) = self.reuse(local).await? else {
            return Ok(None);
        };
        if self.key.options.origin == PullOrigin::User {
            self.add_missing_archives(&id).await;
        }
        Ok(Some(self.finish_up_to_date(id, digest.clone())))
    }

    /// Completes the pull if a HEAD request shows that the local image is current. This is tried before downloading the
    /// manifest, because Docker Hub counts such a download against its rate limit, but not a HEAD request.
    async fn reuse_after_head_request(&self, session: &Session) -> Result<Option<PulledImage>, ImageError> {
        let reference = &self.key.reference;
        if self.installer.store.resolve_local(reference).is_none() {
            return Ok(None);
        }
        let Some(digest) = session.current_digest(reference).await? else {
            return Ok(None);
        };
        let Some(id) = self.reuse(self.local_if_current(&digest)).await? else {
            return Ok(None);
        };
        self.report_start();
        Ok(Some(self.finish_up_to_date(id, digest)))
    }

    /// Ends a pull that reused a local image.
    fn finish_up_to_date(&self, id: ImageId, digest: Digest) -> PulledImage {
        let up_to_date = true;
        self.finish(id, digest, up_to_date)
    }

    /// Fetches the layer archives that an earlier release did not keep. The image runs without them, so a failure is
    /// only a warning.
    async fn add_missing_archives(&self, id: &ImageId) {
        let credentials = self
            .key
            .options
            .auth
            .clone()
            .map(|auth| (self.key.reference.registry().to_owned(), auth));
        if let Err(error) = restore_archives(self.installer.clone(), id.clone(), credentials).await {
            let cause = shoal_fs::chain(&error);
            let note = format!("Warning: failed to fetch the layer archives that save and push need: {cause}");
            self.progress.overall(Status::Note(note));
        }
    }

    fn report_start(&self) {
        let reference = &self.key.reference;
        let id = reference
            .tag()
            .or(reference.digest().map(Digest::as_str))
            .map(str::to_owned);
        self.progress.send(Progress {
            id,
            status: Status::PullingFrom(reference.repository().into()),
        });
    }

    /// Returns the local image if the reference already points to the same digest as in the registry.
    fn local_if_current(&self, registry_digest: &Digest) -> Option<ImageRecord> {
        let snapshot = self.installer.store.snapshot();
        let id = snapshot
            .names
            .get(&self.key.reference.at_digest(registry_digest.clone()))?;
        let is_pinned = self.key.reference.digest().is_some();
        let tag_is_current = snapshot.names.get(&self.key.reference) == Some(id);
        if !is_pinned && !tag_is_current {
            return None;
        }
        // A user's pull also fetches the layer archives that an earlier release did not keep, so it cannot reuse an
        // image that lacks any. A task only runs the image, which needs no archives.
        if self.key.options.origin == PullOrigin::User {
            let paths = &self.installer.store.inner.paths;
            let has_archive = |layer: &StoredLayer| layer.blob.as_ref().is_some_and(|blob| blob.is_present(paths));
            let image = snapshot.images.get(id)?;
            if !image.stored.layers.iter().all(has_archive) {
                return None;
            }
        }
        snapshot.record(id)
    }

    /// Returns the ID of a local image if it satisfies this pull, and protects that image from collection.
    async fn reuse(&self, local: Option<ImageRecord>) -> Result<Option<ImageId>, ImageError> {
        // Local images are found by name. An unnamed pull, such as a build's pull for another platform, must not use
        // the image that has the name.
        if self.key.options.is_unnamed {
            return Ok(None);
        }
        let Some(ImageRecord { id, .. }) = local.filter(|record| self.matches_platform(&record.platform)) else {
            return Ok(None);
        };
        if self.key.options.origin == PullOrigin::Task {
            let still_exists = self.installer.store.inner.claim(&id);
            return Ok(if still_exists { Some(id) } else { None });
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
        self.key
            .options
            .platform
            .as_ref()
            .is_none_or(|wanted| wanted.rank(platform).is_some())
    }

    /// Reports the end of a successful pull as progress and as an event, and returns its outcome.
    fn finish(&self, id: ImageId, digest: Digest, up_to_date: bool) -> PulledImage {
        let name = self.key.reference.familiar();
        self.progress.overall(Status::Digest(digest.clone()));
        self.progress.overall(if up_to_date {
            Status::UpToDate(name.clone())
        } else {
            Status::Downloaded(name.clone())
        });
        if !up_to_date || self.key.options.origin == PullOrigin::User {
            self.installer
                .store
                .inner
                .emit_transfer("pull", &id, &self.key.reference);
        }
        PulledImage {
            id,
            digest,
            name,
            up_to_date,
        }
    }

    /// Downloads and stores the image that `content`, a manifest or an index, leads to.
    async fn install(&self, session: &Session, content: ManifestContent) -> Result<PulledImage, ImageError> {
        let reference = &self.key.reference;
        let options = &self.key.options;
        let source = RegistrySource { session, reference };
        let registry_digest = content.digest.clone();
        let fetch = Fetch {
            installer: &self.installer,
            progress: &self.progress,
            source: &source,
        };
        let resolved = fetch
            .resolve(content, &options.platform.clone().unwrap_or_else(Platform::host))
            .await?;
        if let Some(wanted) = options.platform.clone()
            && !self.matches_platform(&resolved.document.platform)
        {
            let wanted = Box::new(wanted);
            let actual = Box::new(resolved.document.platform);
            return Err(ImageError::PlatformMismatch {
                reference: reference.familiar(),
                wanted,
                actual,
            });
        }
        let mut names = vec![reference.at_digest(registry_digest.clone())];
        if reference.digest().is_none() {
            names.push(reference.clone());
        }
        let id = resolved.id();
        let up_to_date = names
            .iter()
            .all(|name| self.installer.store.snapshot().names.get(name) == Some(&id));
        if options.is_unnamed {
            names.clear();
        }
        fetch.install(resolved, names, options.origin).await?;
        Ok(self.finish(id, registry_digest, up_to_date))
    }
}

struct RegistrySource<'a> {
    session: &'a Session,
    reference: &'a Reference,
}

#[boxed_async]
impl Source for RegistrySource<'_> {
    async fn manifest(&self, digest: &Digest) -> Result<ManifestContent, ImageError> {
        self.session.manifest(&self.reference.at_digest(digest.clone())).await
    }

    async fn config(&self, config: &Descriptor) -> Result<Bytes, ImageError> {
        self.session
            .small_blob("image configuration", &config.digest, config.size)
            .await
    }

    async fn layer(&self, blob: &LayerBlob, target: Target<'_>) -> Result<(), ImageError> {
        let descriptor = Descriptor {
            media_type: String::new(),
            digest: blob.digest.clone(),
            size: blob.size,
        };
        self.session
            .fetch(&descriptor, target.file, target.path, target.report)
            .await
    }

    fn has_original_archives(&self) -> bool {
        true
    }
}
