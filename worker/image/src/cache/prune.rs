//! Lists the build cache and prunes it, least recently used first, with BuildKit's rules for how much to keep.

use std::collections::{BTreeMap, BTreeSet};

use shoal_fs::disk::directory_size;

use super::{
    CacheKind, Usage,
    directories::{DATA, DirectoryRecord},
};
use crate::{
    error::ImageError,
    files,
    index::StoredLayer,
    store::{ImageStore, Inner},
};

/// One entry of the build cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheEntry {
    pub id: String,
    /// The entry of the layer below.
    pub parent: Option<String>,
    pub kind: CacheKind,
    pub description: String,
    /// A running build uses it.
    pub in_use: bool,
    /// An image has the same layer, so pruning the entry frees nothing.
    pub shared: bool,
    /// Bytes on disk. A layer counts with its archive.
    pub size: u64,
    /// Unix nanoseconds.
    pub created: i64,
    /// Unix nanoseconds.
    pub last_used: i64,
    pub usage_count: u64,
}

/// How much of the build cache to prune. Sizes are in bytes, and 0 means no limit. Without limits, everything that is
/// not in use and not shared goes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CachePrune {
    /// Also prune entries that are shared with images.
    pub all: bool,
    /// Keep entries that were used after this time, in Unix nanoseconds.
    pub unused_since: Option<i64>,
    /// Stop when the cache is this small, whatever the other limits say.
    pub reserved_space: u64,
    /// Prune until the cache is this small.
    pub max_used_space: u64,
    /// Prune until the disk has this much free space.
    pub min_free_space: u64,
}

/// A cache entry, with the name under which the store keeps it.
struct Item {
    entry: CacheEntry,
    /// The hex digits of a step's key, or a directory's name.
    name: String,
    /// Steps that added no layer are pruned like the others, but are not reported.
    is_listed: bool,
}

impl CacheEntry {
    /// Applies one of Docker's filters. An unknown field matches nothing.
    #[must_use]
    pub fn matches(&self, field: &str, value: &str) -> bool {
        let wanted = !matches!(value, "false" | "0");
        match field {
            "id" => self.id.contains(value),
            "parent" | "parents" => self.parent.as_deref() == Some(value),
            "type" => self.kind.as_str() == value,
            "description" => self.description == value,
            "inuse" => self.in_use == wanted,
            "shared" => self.shared == wanted,
            "private" => self.shared != wanted,
            _ => false,
        }
    }

    /// Returns the bytes that pruning the entry frees.
    #[must_use]
    pub fn reclaimable(&self) -> u64 {
        if self.shared { 0 } else { self.size }
    }

    fn new(name: &str, kind: CacheKind, usage: &Usage) -> Self {
        Self {
            id: short_id(name),
            parent: None,
            kind,
            description: usage.description.clone(),
            in_use: false,
            shared: false,
            size: 0,
            created: usage.created,
            last_used: usage.last_used,
            usage_count: usage.count,
        }
    }
}

impl CachePrune {
    /// Returns how many bytes to free from a cache of `used` bytes, or `None` for as many as possible.
    fn excess(&self, used: u64, free: u64) -> Option<u64> {
        let above_reserve = used.saturating_sub(self.reserved_space);
        if self.max_used_space == 0 && self.min_free_space == 0 {
            // The reserve is the only limit. Without it, everything may be pruned.
            return if self.reserved_space > 0 {
                Some(above_reserve)
            } else {
                None
            };
        }
        let above_maximum = if self.max_used_space > 0 {
            used.saturating_sub(self.max_used_space)
        } else {
            0
        };
        let missing_free_space = self.min_free_space.saturating_sub(free);
        let needed = above_maximum.max(missing_free_space);
        Some(needed.min(above_reserve))
    }

    fn allows(&self, entry: &CacheEntry) -> bool {
        !entry.in_use && (self.all || !entry.shared) && self.unused_since.is_none_or(|since| entry.last_used <= since)
    }
}

impl ImageStore {
    /// Lists the build cache, most recently used first. Measures every cache directory.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub async fn cache_entries(&self) -> Result<Vec<CacheEntry>, ImageError> {
        self.blocking(|inner| Ok(listed(inner.cache_items()?.into_iter().rev())))
            .await
    }

    /// Prunes the entries that match, and returns them. It needs no free space.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub async fn prune_cache(
        &self,
        options: CachePrune,
        matches: impl Fn(&CacheEntry) -> bool + Send + 'static,
    ) -> Result<Vec<CacheEntry>, ImageError> {
        self.blocking(move |inner| inner.prune_cache(options, matches)).await
    }
}

impl Inner {
    pub(crate) fn prune_cache(
        &self,
        options: CachePrune,
        matches: impl Fn(&CacheEntry) -> bool,
    ) -> Result<Vec<CacheEntry>, ImageError> {
        let items = self.cache_items()?;
        let used = items.iter().map(|item| item.entry.reclaimable()).sum();
        let mut excess = options.excess(used, self.disk_space()?.free);
        let mut pruned = Vec::new();
        let mut step_keys = BTreeSet::new();
        for item in items {
            if !options.allows(&item.entry) || !matches(&item.entry) {
                continue;
            }
            if excess == Some(0) {
                break;
            }
            if item.entry.kind == CacheKind::Step {
                step_keys.insert(item.name.clone());
            } else {
                let was_removed = self.detach_cache_directory(&item.name)?.is_some();
                if !was_removed {
                    continue;
                }
            }
            excess = excess.map(|bytes| bytes.saturating_sub(item.entry.reclaimable()));
            pruned.push(item);
        }
        if !step_keys.is_empty() {
            let writer = self.index.write();
            self.steps.lock().by_key.retain(|key, _| !step_keys.contains(key.hex()));
            let written = self.write_steps(&writer);
            drop(writer);
            self.collect_garbage()?;
            // On a full disk, the first write fails. It is repeated now that the layers are gone.
            written.or_else(|_| self.write_steps(&self.index.write()))?;
        }
        Ok(listed(pruned.into_iter()))
    }

    /// Returns all entries, least recently used first.
    fn cache_items(&self) -> Result<Vec<Item>, ImageError> {
        let mut items = self.step_items();
        for name in files::list_directory(&self.paths.cache())? {
            let record = DirectoryRecord::read(&self.paths, &name);
            // A directory without a readable record counts as a cache mount that was never used, so it is pruned first.
            let record = record.unwrap_or(DirectoryRecord {
                kind: CacheKind::Mount,
                usage: Usage::default(),
            });
            let entry = CacheEntry {
                in_use: self.directory_users.with(|users| users.contains_key(&name)),
                size: directory_size(&self.paths.cache().join(&name).join(DATA)).unwrap_or_default(),
                ..CacheEntry::new(&name, record.kind, &record.usage)
            };
            items.push(Item {
                entry,
                name,
                is_listed: true,
            });
        }
        items.sort_by_key(|item| item.entry.last_used);
        Ok(items)
    }

    /// Returns the entries of the cached build steps.
    fn step_items(&self) -> Vec<Item> {
        let in_images = self.index.snapshot().referenced().layers;
        let leased = self.leases.lock();
        let steps = self.steps.lock();
        let keys_by_top_layer: BTreeMap<_, _> = steps
            .by_key
            .values()
            .filter_map(|step| Some((&step.layers.last()?.chain_id, &step.key)))
            .collect();
        let size = |layer: &StoredLayer| layer.size + layer.blob.as_ref().map_or(0, |blob| blob.size);
        let items = steps.by_key.values().map(|step| {
            let top_layer = step.layers.last().map(|layer| &layer.chain_id).or(step.base.as_ref());
            let parent_key = step.base.as_ref().and_then(|base| keys_by_top_layer.get(base));
            let entry = CacheEntry {
                parent: parent_key.map(|key| short_id(key.hex())),
                in_use: top_layer.is_some_and(|top_layer| leased.contains_key(top_layer)),
                shared: top_layer.is_some_and(|top_layer| in_images.contains(top_layer)),
                size: step.layers.iter().map(size).sum(),
                ..CacheEntry::new(step.key.hex(), CacheKind::Step, &step.usage)
            };
            Item {
                entry,
                name: step.key.hex().to_owned(),
                is_listed: !step.layers.is_empty(),
            }
        });
        items.collect()
    }
}

fn listed(items: impl Iterator<Item = Item>) -> Vec<CacheEntry> {
    items.filter(|item| item.is_listed).map(|item| item.entry).collect()
}

/// Shortens a name to the length of BuildKit's IDs.
fn short_id(name: &str) -> String {
    name.chars().take(25).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_decide_how_much_to_free() {
        // The cache has 100 bytes, and the disk has 50 free.
        for (reserved_space, max_used_space, min_free_space, expected) in [
            (0, 0, 0, None),
            (30, 0, 0, Some(70)),
            (200, 0, 0, Some(0)),
            (0, 60, 0, Some(40)),
            (80, 60, 0, Some(20)),
            (0, 0, 40, Some(0)),
            (0, 90, 80, Some(30)),
            (10, 0, 500, Some(90)),
        ] {
            let options = CachePrune {
                reserved_space,
                max_used_space,
                min_free_space,
                ..CachePrune::default()
            };
            assert_eq!(options.excess(100, 50), expected, "{options:?}");
        }
    }
}
