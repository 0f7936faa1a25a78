//! Owns the handle of the image store: opening it, crash recovery, in-memory queries, and the removal of unreferenced
//! content.
//!
//! Longer operations, such as `pull`, `push` and `removal`, have modules of their own. Two things protect data from
//! removal while an operation needs it: a *lease* protects a layer or blob from garbage collection, and a *claim*
//! protects an image from the automatic removal of unused images (`collection`).

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, PoisonError, RwLock},
};

use shoal_spawn::spawn_blocking;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    cache::{DirectoryUsers, StepCache},
    collection::Claims,
    config::{RegistryAuth, RegistryPolicy, RegistrySettings, StoreConfig},
    content::{LayerBlob, Referenced},
    digest::{Digest, ImageId},
    distribution::DistributionCache,
    error::ImageError,
    events::EventListener,
    files::{self, Paths},
    index::{Index, Snapshot, StoredLayer},
    layers,
    leases::{Lease, Leases},
    proxy::Proxies,
    pull::Pulls,
    record::ImageRecord,
    reference::Reference,
    registry::{RegistryState, Session},
    rootfs::ImageUsers,
};

/// The image store; clones are handles to the same store.
#[derive(Debug, Clone)]
pub struct ImageStore {
    pub(super) inner: Arc<Inner>,
}

#[derive(Debug)]
pub(super) struct Inner {
    pub(super) paths: Paths,
    pub(super) index: Index,
    pub(super) leases: Leases,
    pub(super) uses: ImageUsers,
    pub(super) claims: Claims,
    pub(super) layer_locks: layers::LayerLocks,
    pub(super) pulls: Pulls,
    pub(super) lookups: DistributionCache,
    pub(super) steps: StepCache,
    pub(super) directory_users: DirectoryUsers,
    pub(super) events: EventListener,
    pub(super) registries: Arc<RegistryState>,
    /// Running operations that write to the store. `stop` cancels them all.
    pub(super) jobs: TaskTracker,
    pub(super) stop: CancellationToken,
    policy: RwLock<Arc<RegistryPolicy>>,
}

impl ImageStore {
    /// Opens or creates the store under the data root and recovers from a crash: temporary files are removed, and
    /// unreadable images are kept and reported. Does blocking I/O, so call it before serving requests.
    ///
    /// # Errors
    /// Fails if an option is malformed or a disk operation fails.
    pub fn open(config: &StoreConfig) -> Result<Self, ImageError> {
        let policy = RegistryPolicy::parse(&config.registries)?;
        let paths = Paths::create(&config.root)?;
        for name in files::list_directory(&paths.ingest())? {
            files::discard(&paths.ingest().join(name));
        }
        let index = Index::open(&paths)?;
        let uses = ImageUsers::open(&paths)?;
        let inner = Inner {
            steps: StepCache::open(&paths),
            directory_users: DirectoryUsers::default(),
            events: EventListener::default(),
            paths,
            index,
            leases: Leases::default(),
            uses,
            claims: Claims::default(),
            layer_locks: layers::LayerLocks::default(),
            pulls: Pulls::default(),
            lookups: DistributionCache::default(),
            registries: Arc::default(),
            jobs: TaskTracker::new(),
            stop: CancellationToken::new(),
            policy: RwLock::new(Arc::new(policy)),
        };
        inner.collect_garbage()?;
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Applies new registry options (on SIGHUP). Running pulls keep the old ones.
    ///
    /// # Errors
    /// Fails if an option is malformed. The old options then stay in effect.
    pub fn reconfigure(&self, settings: &RegistrySettings) -> Result<(), ImageError> {
        let policy = Arc::new(RegistryPolicy::parse(settings)?);
        *self.inner.policy.write().unwrap_or_else(PoisonError::into_inner) = policy;
        Ok(())
    }

    /// Returns the environment variables that make another program use the same proxies. They may hold credentials.
    #[must_use]
    pub fn proxy_variables(&self) -> [(&'static str, String); 3] {
        let Proxies { http, https, no_proxy } = self.policy().proxies.clone();
        [("http_proxy", http), ("https_proxy", https), ("no_proxy", no_proxy)]
    }

    /// Returns the proxies in effect, with their credentials masked.
    #[must_use]
    pub fn proxies(&self) -> Proxies {
        self.policy().proxies.redacted()
    }

    /// Returns the proxy for a URL, with its credentials, or `None` for a direct connection.
    #[must_use]
    pub fn proxy_for(&self, url: &hyper::Uri) -> Option<hyper_util::client::proxy::matcher::Intercept> {
        self.policy().proxies.for_url(url)
    }

    /// Cancels all operations that write to the store, and waits for their cleanup. Later ones are rejected.
    pub async fn close(&self) {
        self.inner.stop.cancel();
        self.inner.jobs.close();
        self.inner.jobs.wait().await;
        if let Err(error) = self.blocking(Inner::save_cache_uses).await {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to save the build cache's last uses"
            );
        }
    }

    /// Returns the image with this name, ID or ID prefix.
    ///
    /// # Errors
    /// Fails if there is no such image, the prefix is ambiguous or the name is malformed.
    pub fn inspect(&self, name: &str) -> Result<ImageRecord, ImageError> {
        let snapshot = self.snapshot();
        let (id, _) = snapshot.resolve(name)?;
        snapshot.record(&id).ok_or_else(|| ImageError::NoSuchImage(name.into()))
    }

    /// One message for each unreadable image, with the file, the cause and the remedy.
    #[must_use]
    pub fn unreadable(&self) -> Vec<String> {
        self.snapshot().unreadable.values().cloned().collect()
    }

    /// Returns the total size of all layers in bytes. Shared layers count once.
    #[must_use]
    pub fn layers_size(&self) -> u64 {
        self.snapshot().layers_size()
    }

    /// Returns the local image for a reference without contacting a registry. Also claims the image, so that the
    /// current or next collection does not remove it before the caller has used it.
    #[must_use]
    pub fn resolve_local(&self, reference: &Reference) -> Option<ImageRecord> {
        let snapshot = self.snapshot();
        let id = snapshot.lookup(reference)?;
        if !self.inner.claim(id) {
            return None;
        }
        snapshot.record(id)
    }

    /// Returns an image's unpacked layers, top first, in overlayfs order. Fails if the image does not exist.
    pub fn layers(&self, id: &ImageId) -> Result<Vec<PathBuf>, ImageError> {
        let snapshot = self.snapshot();
        snapshot.check_readable(id)?;
        let image = snapshot
            .images
            .get(id)
            .ok_or_else(|| ImageError::NoSuchImage(id.to_string()))?;
        Ok(image
            .stored
            .layers
            .iter()
            .rev()
            .map(|layer| layers::diff(&self.inner.paths, &layer.chain_id))
            .collect())
    }

    /// Adds a name to an image, which is identified by name, ID or ID prefix.
    ///
    /// # Errors
    /// Fails if the image does not exist, the new name has a digest or a disk operation fails.
    pub async fn tag(&self, image: &str, name: &Reference) -> Result<(), ImageError> {
        if name.digest().is_some() {
            return Err(ImageError::TagIsDigest);
        }
        let image = image.to_owned();
        let name = name.clone();
        self.blocking(move |inner| {
            let mut writer = inner.index.write();
            let (id, _) = writer.snapshot().resolve(&image)?;
            writer.tag(&id, &name)?;
            inner.emit_tag(&id, &name);
            Ok(())
        })
        .await
    }

    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        self.inner.index.snapshot()
    }

    pub(super) async fn session(&self, reference: &Reference, auth: Option<RegistryAuth>) -> Session {
        let auth = auth.filter(|auth| !auth.is_empty());
        Session::new(Arc::clone(&self.inner.registries), self.policy(), reference, auth).await
    }

    pub(super) fn policy(&self) -> Arc<RegistryPolicy> {
        Arc::clone(&self.inner.policy.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Runs disk work on a blocking thread.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> Result<T, ImageError> + Send + 'static,
    ) -> Result<T, ImageError> {
        let inner = Arc::clone(&self.inner);
        match spawn_blocking(move || work(&inner)).await {
            Ok(outcome) => outcome,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(ImageError::Cancelled),
        }
    }
}

impl Inner {
    /// Returns whether these layers and their archives are known to be synced to disk. That is so if an image or the
    /// build cache already refers to all of them.
    pub(super) fn is_synced(&self, layers: &[StoredLayer]) -> bool {
        let known = self.referenced();
        layers.iter().all(|layer| {
            let has_known_archive = layer
                .blob
                .as_ref()
                .is_none_or(|blob| known.blobs.contains(&blob.digest));
            known.layers.contains(&layer.chain_id) && has_known_archive
        })
    }

    /// Finds and leases a stored archive of the layer with this diff ID, from any image. Considers only the archives
    /// for which `accepts` returns true.
    pub(super) fn known_blob(
        &self,
        diff_id: &Digest,
        accepts: impl Fn(&LayerBlob) -> bool,
    ) -> Option<(LayerBlob, Lease)> {
        self.leases.take_found(|| {
            let snapshot = self.index.snapshot();
            let mut blobs = snapshot
                .layers_with(diff_id)
                .filter_map(|(_, _, layer)| layer.blob.as_ref());
            let blob = blobs.find(|blob| accepts(blob) && blob.is_present(&self.paths))?;
            Some((blob.clone(), vec![blob.digest.clone()]))
        })
    }

    /// Returns the layers and blobs that images and the build cache refer to.
    fn referenced(&self) -> Referenced {
        let mut referenced = self.index.snapshot().referenced();
        self.steps.add_references(&mut referenced);
        referenced
    }

    /// Removes every layer and blob that no record references and no operation leases.
    pub(super) fn collect_garbage(&self) -> Result<(), ImageError> {
        let writer = self.index.write();
        if !writer.snapshot().unreadable.is_empty() {
            // Any layer or blob may belong to an unreadable image.
            return Ok(());
        }
        let needed = self.referenced();
        let mut trash = Vec::new();
        {
            // Hold the lease lock while moving content away so that no operation starts to depend on it.
            let leased = self.leases.lock();
            let layers: BTreeSet<String> = needed
                .layers
                .iter()
                .chain(leased.keys())
                .map(layers::short_name)
                .collect();
            let blobs: BTreeSet<&str> = needed.blobs.iter().chain(leased.keys()).map(Digest::as_str).collect();
            for name in files::list_directory(&self.paths.layers())? {
                if !layers.contains(&name) {
                    trash.push(self.move_to_trash(self.paths.layers().join(name))?);
                }
            }
            for algorithm in ["sha256", "sha512"] {
                let directory = self.paths.content().join(algorithm);
                for name in files::list_directory(&directory)? {
                    if !blobs.contains(format!("{algorithm}:{name}").as_str()) {
                        trash.push(self.move_to_trash(directory.join(name))?);
                    }
                }
            }
        }
        drop(writer);
        // This deletes the files, which is slow, so it happens after both locks are released.
        drop(trash);
        Ok(())
    }

    /// Renames a file or tree to a temporary path, which is deleted when the returned value is dropped.
    pub(super) fn move_to_trash(&self, path: PathBuf) -> Result<files::TempPath, ImageError> {
        let trash_path = self.paths.temp_path("trash");
        shoal_fs::disk::reserve::retry(|| std::fs::rename(&path, &trash_path))
            .map_err(|error| ImageError::storage("remove", path, error))?;
        Ok(files::TempPath::new(trash_path))
    }
}
