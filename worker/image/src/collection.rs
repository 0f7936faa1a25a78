//! Deletes unused build cache, and unused images that tasks pulled, when the disk fills up.
//!
//! The caller decides when to run it and which images its tasks need. Invariant: an image is deleted only if its record
//! says that tasks alone pulled it. A user's pull, load or tag clears that mark durably before it returns.
//!
//! The caller's list of needed images misses a task that is assigned during a collection. Looking up or installing an
//! image therefore claims it: a claimed image is not deleted until the current or next collection has ended. By then,
//! the caller's list includes that task.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{
    cache::CachePrune,
    digest::ImageId,
    error::ImageError,
    index::{Snapshot, StoredImage},
    limits,
    removal::{Pruned, RemovalPlan},
    store::{ImageStore, Inner},
};

/// Decides whether a lookup or a deletion of an image came first. Its lock is never held during I/O.
#[derive(Debug, Default)]
pub(super) struct Claims(Mutex<ClaimState>);

#[derive(Debug, Default)]
struct ClaimState {
    /// Collectible images that were handed out since the last collection ended.
    claimed: BTreeSet<ImageId>,
    deleting: Option<ImageId>,
}

impl Claims {
    /// Returns false if the image is claimed. Otherwise it cannot be claimed until the deletion ends.
    fn begin_deletion(&self, id: &ImageId) -> bool {
        let mut state = self.lock();
        if state.claimed.contains(id) {
            state.deleting = None;
            return false;
        }
        state.deleting = Some(id.clone());
        true
    }

    fn lock(&self) -> MutexGuard<'_, ClaimState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ImageStore {
    /// If the disk is at least `threshold_percent` full, deletes unused build cache and then images that only tasks
    /// pulled, oldest first, until it is a few points below that. Keeps images that a container uses or that `keep` names by
    /// reference or by any digest. A threshold of 0 disables collection.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub async fn collect_unused(&self, threshold_percent: u8, keep: Vec<String>) -> Result<Pruned, ImageError> {
        self.blocking(move |inner| inner.collect_unused(threshold_percent, &keep, || Ok(inner.disk_space()?.percent())))
            .await
    }
}

impl Inner {
    /// Protects an image from the current or next collection. Returns false if it is gone or being deleted.
    pub(super) fn claim(&self, id: &ImageId) -> bool {
        let mut state = self.claims.lock();
        let snapshot = self.index.snapshot();
        if state.deleting.as_ref() == Some(id) {
            return false;
        }
        let Some(image) = snapshot.images.get(id) else {
            return false;
        };
        if image.stored.collectible {
            state.claimed.insert(id.clone());
        }
        true
    }

    /// Runs one collection, and then releases all claims. `used_percent` measures how full the disk is.
    pub(super) fn collect_unused(
        &self,
        threshold: u8,
        keep: &[String],
        used_percent: impl Fn() -> Result<u64, ImageError>,
    ) -> Result<Pruned, ImageError> {
        let outcome = self.delete_unused(threshold, keep, used_percent);
        *self.claims.lock() = ClaimState::default();
        outcome
    }

    fn delete_unused(
        &self,
        threshold: u8,
        keep: &[String],
        used_percent: impl Fn() -> Result<u64, ImageError>,
    ) -> Result<Pruned, ImageError> {
        let mut pruned = Pruned::default();
        let snapshot = self.index.snapshot();
        // While an image is unreadable no layer is deleted, so deleting images would free nothing.
        if threshold == 0 || !snapshot.unreadable.is_empty() || used_percent()? < u64::from(threshold) {
            return Ok(pruned);
        }
        let target = u64::from(threshold.saturating_sub(limits::COLLECTION_MARGIN_PERCENT));
        let has_pruned_cache = self.shrink_build_cache(target)?;
        if has_pruned_cache && used_percent()? < target {
            return Ok(pruned);
        }
        let keep = snapshot.find_all(keep);
        let images = snapshot.images.values().map(|image| &image.stored);
        let mut candidates: Vec<_> = images
            .filter(|image| image.collectible && !keep.contains(&image.id))
            .collect();
        candidates.sort_by_key(|image| image.last_tag_time);
        for candidate in candidates {
            let was_deleted = self.delete_if_unused(candidate, "the disk is filling up", &mut pruned)?;
            if was_deleted && used_percent()? < target {
                break;
            }
        }
        Ok(pruned)
    }

    /// Deletes an image, unless it has been used since `candidate` was read. Returns whether it did.
    pub(super) fn delete_if_unused(
        &self,
        candidate: &StoredImage,
        reason: &str,
        pruned: &mut Pruned,
    ) -> Result<bool, ImageError> {
        let mut writer = self.index.write();
        // Hold the lock so that no container starts using the image.
        let uses = self.uses.lock();
        // The record differs if the image was pulled again or claimed by a user meanwhile.
        let is_unchanged = writer
            .snapshot()
            .images
            .get(&candidate.id)
            .is_some_and(|now| now.stored == *candidate);
        if !is_unchanged || uses.values().any(|used| used.contains(&candidate.id)) {
            return Ok(false);
        }
        let may_delete = self.claims.begin_deletion(&candidate.id);
        if !may_delete {
            return Ok(false);
        }
        let size_before = writer.snapshot().layers_size();
        let names: Vec<_> = writer.snapshot().names_of(&candidate.id).cloned().collect();
        let name = names.first().map(|name| name.familiar()).unwrap_or_default();
        let removed = self.apply_removal(&mut writer, &candidate.id, &RemovalPlan { names, image: true });
        self.claims.lock().deleting = None;
        let removed = removed?;
        let bytes = size_before - writer.snapshot().layers_size();
        pruned.bytes += bytes;
        drop((uses, writer));
        self.finish_removal(&removed)?;
        pruned.removed.extend(removed);
        tracing::info!(image = %candidate.id, name, bytes, "deleted an unused image because {reason}");
        Ok(true)
    }

    /// Prunes the build cache until the disk is less than `percent` full. Returns whether it pruned anything.
    fn shrink_build_cache(&self, percent: u64) -> Result<bool, ImageError> {
        let disk = self.disk_space()?;
        // The extra percent takes the usage below `percent`, not just down to it.
        let free_percent = 101_u64.saturating_sub(percent);
        let disk_size = disk.used.saturating_add(disk.free);
        // Zero would mean no limit, which prunes the whole cache.
        let min_free_space = (disk_size / 100 * free_percent).max(1);
        let pruned = self.prune_cache(
            CachePrune {
                min_free_space,
                ..CachePrune::default()
            },
            |_| true,
        )?;
        if !pruned.is_empty() {
            let bytes: u64 = pruned.iter().map(|entry| entry.reclaimable()).sum();
            tracing::info!(
                entries = pruned.len(),
                bytes,
                "pruned the build cache because the disk is filling up"
            );
        }
        Ok(!pruned.is_empty())
    }

    pub(super) fn disk_space(&self) -> Result<DiskSpace, ImageError> {
        let root = &self.paths.root;
        let disk = rustix::fs::statvfs(root).map_err(|error| ImageError::storage("measure", root, error.into()))?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Ok(DiskSpace {
            used: bytes(disk.f_blocks.saturating_sub(disk.f_bfree)),
            free: bytes(disk.f_bavail),
        })
    }
}

impl Snapshot {
    /// Returns the images that these references or digests name.
    pub(super) fn find_all(&self, names: &[String]) -> BTreeSet<ImageId> {
        names
            .iter()
            .filter_map(|name| self.find_by_name_or_digest(name))
            .collect()
    }

    fn find_by_name_or_digest(&self, name: &str) -> Option<ImageId> {
        if let Ok((id, _)) = self.resolve(name) {
            return Some(id);
        }
        let digest = name.rsplit('@').next()?;
        self.with_digest(&digest.parse().ok()?)
    }
}

/// The bytes of the store's filesystem. Like `df`, it leaves out the blocks that are reserved for root.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskSpace {
    used: u64,
    pub(super) free: u64,
}

impl DiskSpace {
    fn percent(self) -> u64 {
        self.used
            .saturating_mul(100)
            .checked_div(self.used.saturating_add(self.free))
            .unwrap_or(0)
    }
}
