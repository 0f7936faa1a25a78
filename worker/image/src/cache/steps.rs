//! Records of build steps: a cache key, the chain of layers that the step started from, and the layers that it added.
//!
//! A record keeps only its own layers from garbage collection, so removing a base image frees it. All records are in
//! `build-cache.json`, which a build rewrites once. Invariant: the file changes only under the index's write lock, and
//! refers only to synced content.

use std::{
    collections::BTreeMap,
    fs, io,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use serde::{Deserialize, Serialize};

use super::Usage;
use crate::{
    chain::LayerChain,
    content::Referenced,
    digest::Digest,
    error::ImageError,
    files::{self, Paths},
    index::{self, StoredLayer, VERSION, Writer},
    layers, limits,
    store::{ImageStore, Inner},
};

/// The result of a step that need not run again.
#[derive(Debug, Clone)]
pub struct CacheHit {
    pub chain: LayerChain,
    /// The step's time in the image's history, from [`NewCacheRecord::created`].
    pub created: String,
}

/// The result of a step that ran.
#[derive(Debug, Clone)]
pub struct NewCacheRecord {
    pub key: Digest,
    pub description: String,
    /// The step's time in the image's history. Reusing it gives a cached rebuild the same image ID.
    pub created: String,
    /// The chain before the step.
    pub base: LayerChain,
    /// The chain after the step.
    pub chain: LayerChain,
}

/// `build-cache.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StepsFile {
    version: u32,
    steps: Vec<Step>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) key: Digest,
    /// The chain ID before the step. `None` is the empty chain.
    pub(super) base: Option<Digest>,
    pub(super) layers: Vec<StoredLayer>,
    created: String,
    pub(super) usage: Usage,
}

/// The records in memory.
#[derive(Debug)]
pub(crate) struct StepCache(Mutex<Steps>);

#[derive(Debug)]
pub(super) struct Steps {
    pub(super) by_key: BTreeMap<Digest, Step>,
    /// When the oldest use that is not yet on disk happened.
    unsaved_since: Option<Instant>,
}

impl StepCache {
    /// Reads the records, except those whose layers are gone.
    pub(crate) fn open(paths: &Paths) -> Self {
        let path = paths.build_cache();
        let file = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error.to_string()),
            Ok(bytes) => index::parse::<StepsFile>(&bytes).map(|file| file.steps),
        };
        let mut steps = file.unwrap_or_else(|reason| {
            let is_kept = fs::rename(&path, path.with_extension("damaged")).is_ok();
            tracing::warn!(path = %path.display(), reason, is_kept, "the build cache is unreadable; starting with an empty one");
            Vec::new()
        });
        steps.retain(|step| {
            step.layers
                .iter()
                .all(|layer| layers::check(paths, &layer.chain_id).is_ok())
        });
        let by_key = steps.into_iter().map(|step| (step.key.clone(), step)).collect();
        Self(Mutex::new(Steps {
            by_key,
            unsaved_since: None,
        }))
    }

    pub(crate) fn add_references(&self, referenced: &mut Referenced) {
        for layer in self.lock().by_key.values().flat_map(|step| &step.layers) {
            layer.add_references(referenced);
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Steps> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ImageStore {
    /// Returns the result of the step with this key, if it ran on the same layers as `base`. Does no I/O.
    #[must_use]
    pub fn cached(&self, key: &Digest, base: &LayerChain) -> Option<CacheHit> {
        let ((layers, created), lease) = self.inner.leases.take_found(|| {
            let mut steps = self.inner.steps.lock();
            let step = steps
                .by_key
                .get_mut(key)
                .filter(|step| step.base.as_ref() == base.id())?;
            step.usage.touch();
            let layers = step.layers.clone();
            let created = step.created.clone();
            steps.unsaved_since.get_or_insert_with(Instant::now);
            let digests = layers.iter().flat_map(StoredLayer::digests).collect();
            Some(((layers, created), digests))
        })?;
        Some(CacheHit {
            chain: base.extended(layers, lease),
            created,
        })
    }

    /// Stores the steps that a build ran, replacing records with the same keys. Call it at the end of every build, even
    /// without records: it also saves the times of cache hits, once they have been unsaved for long enough.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub async fn save_cache(&self, records: Vec<NewCacheRecord>) -> Result<(), ImageError> {
        self.blocking(move |inner| {
            let unsaved_since = inner.steps.lock().unsaved_since;
            if records.is_empty() && unsaved_since.is_none_or(|since| since.elapsed() < limits::CACHE_USE_SAVE_DELAY) {
                return Ok(());
            }
            let new_steps: Vec<Step> = records.iter().map(Step::of).collect();
            let layers: Vec<StoredLayer> = new_steps.iter().flat_map(|step| step.layers.clone()).collect();
            if !inner.is_synced(&layers) {
                files::sync_filesystem(&inner.paths.layers())?;
            }
            let writer = inner.index.write();
            let mut steps = inner.steps.lock();
            steps
                .by_key
                .extend(new_steps.into_iter().map(|step| (step.key.clone(), step)));
            steps.evict_surplus();
            drop(steps);
            inner.write_steps(&writer)
        })
        .await
    }
}

impl Inner {
    /// Stores when the records were last used, if that has changed.
    pub(crate) fn save_cache_uses(&self) -> Result<(), ImageError> {
        let is_saved = self.steps.lock().unsaved_since.is_none();
        if is_saved {
            Ok(())
        } else {
            self.write_steps(&self.index.write())
        }
    }

    /// Writes the records. If that fails it removes the file, which may refer to layers that are about to be deleted.
    pub(super) fn write_steps(&self, _lock: &Writer<'_>) -> Result<(), ImageError> {
        let mut steps = self.steps.lock();
        let file = StepsFile {
            version: VERSION,
            steps: steps.by_key.values().cloned().collect(),
        };
        steps.unsaved_since = None;
        drop(steps);
        let path = self.paths.build_cache();
        let bytes =
            serde_json::to_vec(&file).map_err(|error| ImageError::malformed("build cache", error.to_string()))?;
        let written = files::replace(&path, &bytes, self.paths.temp_path("cache"));
        if written.is_err() {
            self.steps.lock().unsaved_since = Some(Instant::now());
            files::remove_file(&path)?;
            files::sync_parent_directory(&path)?;
        }
        written
    }
}

impl Step {
    fn of(record: &NewCacheRecord) -> Self {
        Self {
            key: record.key.clone(),
            base: record.base.id().cloned(),
            layers: record.chain.layers.iter().skip(record.base.len()).cloned().collect(),
            created: record.created.clone(),
            usage: Usage::new(&record.description),
        }
    }
}

impl Steps {
    /// Drops the least recently used records beyond the limit.
    fn evict_surplus(&mut self) {
        let mut by_age: Vec<_> = self
            .by_key
            .values()
            .map(|step| (step.usage.last_used, step.key.clone()))
            .collect();
        by_age.sort();
        let surplus = by_age.len().saturating_sub(limits::CACHE_STEPS_MAX);
        for (_, key) in &by_age[..surplus] {
            self.by_key.remove(key);
        }
    }
}
