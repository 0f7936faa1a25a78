//! A copy-on-write ordered map. A clone is cheap, and shares all data that neither copy has changed since.
//!
//! Entries are kept in order in chunks of bounded length. A clone shares the chunks, and a write to a shared chunk
//! copies it first. A snapshot of a million tasks therefore takes milliseconds, and stays valid while it is being
//! written out.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits::CHUNK_ENTRIES;

/// A map ordered by key.
#[derive(Debug, Clone)]
pub(super) struct CowMap<K, V> {
    chunks: VecDeque<Chunk<K, V>>,
    len: usize,
    recent: RecentChunk,
}

/// The index of the chunk in which the last search ended, and in which the next one usually does. It is checked before
/// use, so it affects no result.
#[derive(Debug, Default)]
struct RecentChunk(AtomicUsize);

impl Clone for RecentChunk {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// A non-empty run of consecutive entries.
#[derive(Debug, Clone)]
struct Chunk<K, V> {
    /// A lower bound for this chunk's keys that exceeds all keys in earlier chunks.
    from: K,
    entries: Arc<Vec<(K, V)>>,
}

/// A chunk index and an offset within that chunk.
type Position = (usize, usize);

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        Self {
            chunks: VecDeque::new(),
            len: 0,
            recent: RecentChunk::default(),
        }
    }
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        let (chunk, offset) = self.find(key).ok()?;
        Some(&self.chunks[chunk].entries[offset].1)
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let at = self.find(key).ok()?;
        Some(self.value_mut(at))
    }

    pub(super) fn contains_key(&self, key: &K) -> bool {
        self.find(key).is_ok()
    }

    /// Inserts a value and returns the previous one.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(at) => Some(std::mem::replace(self.value_mut(at), value)),
            Err(at) => {
                self.insert_at(at, key, value);
                None
            }
        }
    }

    /// Returns the value for a key, inserting the default if there is none.
    pub(super) fn entry(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        let at = match self.find(&key) {
            Ok(occupied) => occupied,
            Err(vacant) => self.insert_at(vacant, key, V::default()),
        };
        self.value_mut(at)
    }

    /// Removes a key and returns its value.
    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let (chunk, offset) = self.find(key).ok()?;
        self.len -= 1;
        let entries = Arc::make_mut(&mut self.chunks[chunk].entries);
        let (_, value) = entries.remove(offset);
        let remaining = entries.len();
        // Merge the chunk into its predecessor if together they fill at most half a chunk.
        let can_merge = || chunk > 0 && self.chunks[chunk - 1].entries.len() + remaining <= CHUNK_ENTRIES / 2;
        if remaining == 0 {
            self.chunks.remove(chunk);
        } else if can_merge()
            && let Some(merged) = self.chunks.remove(chunk)
        {
            Arc::make_mut(&mut self.chunks[chunk - 1].entries).extend(Arc::unwrap_or_clone(merged.entries));
        }
        Some(value)
    }

    /// Removes the key only if it maps to `value`. Within one log entry, the object that takes a name may be applied
    /// before the one that gives it up.
    pub(super) fn release(&mut self, key: &K, value: &V)
    where
        V: PartialEq,
    {
        if self.get(key) == Some(value) {
            self.remove(key);
        }
    }

    /// Iterates over all entries in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks
            .iter()
            .flat_map(|chunk| chunk.entries.iter())
            .map(|(key, value)| (key, value))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Iterates in order over the entries from `key` onward.
    pub(super) fn iter_from(&self, key: K) -> impl Iterator<Item = (&K, &V)> {
        let (chunk, offset) = self.find(&key).unwrap_or_else(|missed| missed);
        let first_chunk = self
            .chunks
            .get(chunk)
            .into_iter()
            .flat_map(move |chunk| &chunk.entries[offset..]);
        let rest = self.chunks.range((chunk + 1).min(self.chunks.len())..);
        first_chunk
            .chain(rest.flat_map(|chunk| chunk.entries.iter()))
            .map(|(key, value)| (key, value))
    }

    /// Returns the index of the last chunk that starts at or before the key, or 0 if there is none.
    fn find_chunk(&self, key: &K) -> usize {
        let mut chunk = self.recent.0.load(Ordering::Relaxed);
        let starts_at_or_before_key = |chunk: &Chunk<K, V>| chunk.from.cmp(key).is_le();
        let is_in_recent_chunk = self.chunks.get(chunk).is_some_and(starts_at_or_before_key)
            && !self.chunks.get(chunk + 1).is_some_and(starts_at_or_before_key);
        if !is_in_recent_chunk {
            chunk = self.chunks.partition_point(starts_at_or_before_key).saturating_sub(1);
            self.recent.0.store(chunk, Ordering::Relaxed);
        }
        chunk
    }

    /// Returns the position of a key, or `Err` with the position where it belongs.
    fn find(&self, key: &K) -> Result<Position, Position> {
        let chunk = self.find_chunk(key);
        let Some(found) = self.chunks.get(chunk) else {
            return Err((0, 0));
        };
        // Skip whole blocks of `JUMP` smaller keys, and then scan one block. Such a jump search has no dependent memory
        // loads, so it takes half the time of a binary search.
        const JUMP: usize = CHUNK_ENTRIES.isqrt();
        let (blocks, _) = found.entries.as_chunks::<JUMP>();
        let skipped_blocks = blocks.iter().take_while(|block| block[JUMP - 1].0 < *key).count();
        let block_start = skipped_blocks * JUMP;
        let rest = &found.entries[block_start..];
        let offset = block_start + rest.iter().take_while(|(other, _)| other < key).count();
        let is_there = found.entries.get(offset).is_some_and(|(other, _)| other == key);
        if is_there {
            Ok((chunk, offset))
        } else {
            Err((chunk, offset))
        }
    }

    /// Returns the value at a position for writing, which copies its chunk if that is shared.
    fn value_mut(&mut self, (chunk, offset): Position) -> &mut V {
        &mut Arc::make_mut(&mut self.chunks[chunk].entries)[offset].1
    }

    /// Inserts an entry at the position that [`CowMap::find`] returned, and returns its final position.
    fn insert_at(&mut self, (mut chunk, mut offset): Position, key: K, value: V) -> Position {
        self.len += 1;
        let is_full = self
            .chunks
            .get(chunk)
            .is_none_or(|found| found.entries.len() >= CHUNK_ENTRIES);
        let is_after_full_last_chunk = is_full && chunk + 1 >= self.chunks.len() && offset == CHUNK_ENTRIES;
        if self.chunks.is_empty() || is_after_full_last_chunk {
            // Start a new chunk instead of splitting, so that sequential keys fill their chunks completely.
            self.chunks.push_back(Chunk {
                from: key.clone(),
                entries: Arc::new(vec![(key, value)]),
            });
            return (self.chunks.len() - 1, 0);
        }
        if is_full {
            let upper = Arc::make_mut(&mut self.chunks[chunk].entries).split_off(CHUNK_ENTRIES / 2);
            self.chunks.insert(
                chunk + 1,
                Chunk {
                    from: upper[0].0.clone(),
                    entries: Arc::new(upper),
                },
            );
            if offset > CHUNK_ENTRIES / 2 {
                chunk += 1;
                offset -= CHUNK_ENTRIES / 2;
            }
        }
        let found = &mut self.chunks[chunk];
        if key < found.from {
            found.from = key.clone();
        }
        Arc::make_mut(&mut found.entries).insert(offset, (key, value));
        (chunk, offset)
    }
}

/// Faster than inserting one by one. For duplicate keys, the last entry wins.
impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for CowMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut entries: Vec<(K, V)> = entries.into_iter().collect();
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        // `dedup_by` keeps the first of equal entries, so swap the later one into its place.
        entries.dedup_by(|later, kept| {
            let is_same = later.0 == kept.0;
            if is_same {
                std::mem::swap(later, kept);
            }
            is_same
        });
        let len = entries.len();
        let mut rest = entries.into_iter();
        let chunks = std::iter::from_fn(|| {
            let entries: Vec<(K, V)> = rest.by_ref().take(CHUNK_ENTRIES).collect();
            let from = entries.first()?.0.clone();
            Some(Chunk {
                from,
                entries: Arc::new(entries),
            })
        });
        Self {
            chunks: chunks.collect(),
            len,
            recent: RecentChunk::default(),
        }
    }
}

/// Compares the entries, regardless of how they are chunked.
#[cfg(test)]
impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for CowMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {

    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn is_equal(map: &CowMap<u16, u32>, model: &BTreeMap<u16, u32>) -> bool {
        map.len() == model.len() && map.iter().eq(model.iter())
    }

    proptest! {
            #[test]
            fn matches_btree_map_and_clones_are_isolated(
                steps in prop::collection::vec((0u8..5, 0u16..900, any::<u32>()), 0..3000),
                from in 0u16..900,
            ) {
    let mut map = CowMap::default();
    let mut model = BTreeMap::new();
                let mut copies = Vec::new();
                for (kind, key, value) in steps {
                    match kind {
                        0 | 1 => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                        2 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                        3 => {
                            *map.entry(key) ^= value;
                            *model.entry(key).or_default() ^= value;
                        }
                        _ if key < 10 => copies.push((map.clone(), model.clone())),
                        _ => prop_assert_eq!(map.get(&key), model.get(&key)),
                    }
                }
                prop_assert!(map.iter_from(from).eq(model.range(from..)));
                copies.push((map, model));
                prop_assert!(copies.iter().all(|(map, model)| is_equal(map, model)));
            }
        }

    proptest! {
        #[test]
        fn collects_entries_in_any_order(entries in prop::collection::vec((0u16..900, any::<u32>()), 0..2000)) {
            let map: CowMap<u16, u32> = entries.iter().copied().collect();
            prop_assert!(is_equal(&map, &entries.into_iter().collect()));
        }
    }

    #[test]
    fn sequential_keys_fill_their_chunks() {
        let mut map = CowMap::default();
        for key in 0..CHUNK_ENTRIES * 10 {
            assert!(map.insert(key, ()).is_none());
        }
        assert_eq!(map.chunks.len(), 10);
        for key in 0..CHUNK_ENTRIES * 10 {
            assert!(map.remove(&key).is_some());
        }
        assert!(map.chunks.is_empty());
    }
}
