//! The sorted map: a list of short, sorted arrays.
//!
//! A lookup is a binary search for the array, then one inside it. An insertion or removal moves at most one array's
//! entries. The code uses plain loops and slices, because each iterator adapter would be compiled for every entry type.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::mem;
use std::ops::{Bound, RangeBounds};

use crate::iter::{Iter, IterMut, Keys, Range, Values, ValuesMut};

/// A map that iterates in the order of its keys.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// No chunk is empty, and each chunk's keys are less than the next one's.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The place of an entry, or the place where a new one belongs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    chunk: usize,
    offset: usize,
}

impl<K, V> SortedMap<K, V> {
    /// The most entries in a chunk. Large entries get shorter chunks, so that an insertion moves few bytes.
    const CHUNK_LEN: usize = match size_of::<(K, V)>() {
        0..=32 => 128,
        33..=128 => 64,
        _ => 16,
    };

    #[must_use]
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    #[must_use]
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { range: Range::over(&self.chunks), left: self.len }
    }

    #[must_use]
    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys { range: Range::over(&self.chunks), left: self.len }
    }

    #[must_use]
    pub fn values(&self) -> Values<'_, K, V> {
        Values { range: Range::over(&self.chunks), left: self.len }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        self.chunks.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    pub fn values_mut(&mut self) -> ValuesMut<'_, K, V> {
        self.chunks.iter_mut().flatten().map(|(_, value)| value)
    }

    pub fn into_keys(self) -> impl DoubleEndedIterator<Item = K> + ExactSizeIterator {
        self.into_vec().into_iter().map(|(key, _)| key)
    }

    pub fn into_values(self) -> impl DoubleEndedIterator<Item = V> + ExactSizeIterator {
        self.into_vec().into_iter().map(|(_, value)| value)
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() { None } else { Some(self.remove_at(Position::default())) }
    }

    pub fn pop_last(&mut self) -> Option<(K, V)> {
        let end = self.end();
        if self.is_empty() { None } else { Some(self.remove_at(Position { offset: end.offset - 1, ..end })) }
    }

    /// Removes the entries for which `keep` returns false. It sees them in order.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.retain_dyn(&mut keep);
    }

    fn retain_dyn(&mut self, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
        let len = &mut self.len;
        self.chunks.retain_mut(|chunk| {
            let before = chunk.len();
            chunk.retain_mut(|(key, value)| keep(key, value));
            *len -= before - chunk.len();
            release_spare_capacity(chunk);
            !chunk.is_empty()
        });
    }

    /// Removes the entries for which `select` returns true, and returns them in order.
    pub fn extract(&mut self, mut select: impl FnMut(&K, &mut V) -> bool) -> Vec<(K, V)> {
        let mut extracted = Vec::new();
        self.chunks.retain_mut(|chunk| {
            extracted.extend(chunk.extract_if(.., |(key, value)| select(key, value)));
            release_spare_capacity(chunk);
            !chunk.is_empty()
        });
        self.len -= extracted.len();
        extracted
    }

    pub(crate) fn into_vec(mut self) -> Vec<(K, V)> {
        let [first, rest @ ..] = self.chunks.as_mut_slice() else { return Vec::new() };
        let mut entries = mem::take(first);
        entries.reserve(self.len - entries.len());
        for chunk in rest {
            entries.append(chunk);
        }
        entries
    }

    /// Returns the position after the last entry.
    fn end(&self) -> Position {
        match self.chunks.as_slice() {
            [] => Position::default(),
            [earlier @ .., last] => Position { chunk: earlier.len(), offset: last.len() },
        }
    }

    pub(crate) fn at(&self, position: Position) -> &(K, V) {
        &self.chunks.as_slice()[position.chunk].as_slice()[position.offset]
    }

    pub(crate) fn value_at(&mut self, position: Position) -> &mut V {
        &mut self.chunks.as_mut_slice()[position.chunk].as_mut_slice()[position.offset].1
    }

    /// Inserts an entry at the position that a search returned for its key.
    pub(crate) fn insert_at(&mut self, mut position: Position, key: K, value: V) -> &mut V {
        if self.is_empty() {
            self.chunks.reserve_exact(1);
            self.chunks.insert(0, Vec::new());
        }
        let is_appended = position == self.end();
        let chunk = &mut self.chunks.as_mut_slice()[position.chunk];
        if chunk.len() == Self::CHUNK_LEN {
            // Ascending keys leave full chunks behind.
            let kept = if is_appended { Self::CHUNK_LEN } else { Self::CHUNK_LEN / 2 };
            let tail = chunk.split_off(kept);
            self.chunks.insert(position.chunk + 1, tail);
            if position.offset >= kept {
                position = Position { chunk: position.chunk + 1, offset: position.offset - kept };
            }
        }
        self.chunks.as_mut_slice()[position.chunk].insert(position.offset, (key, value));
        self.len += 1;
        self.value_at(position)
    }

    pub(crate) fn remove_at(&mut self, position: Position) -> (K, V) {
        let chunk = &mut self.chunks.as_mut_slice()[position.chunk];
        let entry = chunk.remove(position.offset);
        if chunk.is_empty() {
            self.chunks.remove(position.chunk);
        } else {
            release_spare_capacity(chunk);
        }
        self.len -= 1;
        entry
    }
}

/// Chunks are never merged, so one that has lost most of its entries returns their memory.
fn release_spare_capacity<T>(chunk: &mut Vec<T>) {
    if chunk.capacity() > 4 * chunk.len() + 4 {
        chunk.shrink_to_fit();
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// Returns the key's position, or as the error the position where it belongs.
    pub(crate) fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let chunks = self.chunks.as_slice();
        if self.len == 0 {
            return Err(Position { chunk: 0, offset: 0 });
        }
        // Find the last chunk that does not start after the key.
        let mut chunk = 0;
        let mut end = chunks.len();
        while end - chunk > 1 {
            let middle = (chunk + end) / 2;
            match chunks[middle].as_slice()[0].0.borrow().cmp(key) {
                Ordering::Greater => end = middle,
                Ordering::Less | Ordering::Equal => chunk = middle,
            }
        }
        let entries = chunks[chunk].as_slice();
        let mut offset = 0;
        let mut end = entries.len();
        while offset < end {
            let middle = (offset + end) / 2;
            match entries[middle].0.borrow().cmp(key) {
                Ordering::Less => offset = middle + 1,
                Ordering::Equal => return Ok(Position { chunk, offset: middle }),
                Ordering::Greater => end = middle,
            }
        }
        Err(Position { chunk, offset })
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let Ok(position) = self.search(key) else { return None };
        Some(&self.at(position).1)
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let (key, value) = self.at(self.search(key).ok()?);
        Some((key, value))
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let Ok(position) = self.search(key) else { return None };
        Some(self.value_at(position))
    }

    /// Sets a key's value, and returns the previous one. An equal key that is already in the map stays.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(position) => Some(mem::replace(self.value_at(position), value)),
            Err(position) => {
                self.insert_at(position, key, value);
                None
            }
        }
    }

    /// Inserts without a search if the key is the greatest, as it is when the entries come from another sorted map.
    pub(crate) fn push(&mut self, key: K, value: V) {
        let end = self.end();
        if self.is_empty() || self.at(Position { offset: end.offset - 1, ..end }).0.cmp(&key).is_lt() {
            self.insert_at(end, key, value);
        } else {
            self.insert(key, value);
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let Ok(position) = self.search(key) else { return None };
        Some(self.remove_at(position).1)
    }

    /// Moves all entries of `other` into this map. Its values replace those of equal keys.
    pub fn append(&mut self, other: &mut Self) {
        self.extend(mem::take(other));
    }

    /// Removes and returns the entries from `key` onwards.
    #[must_use]
    pub fn split_off<Q: Ord + ?Sized>(&mut self, key: &Q) -> Self
    where
        K: Borrow<Q>,
    {
        if self.is_empty() {
            return Self::new();
        }
        let (Ok(position) | Err(position)) = self.search(key);
        let mut chunks = self.chunks.split_off(position.chunk);
        let tail = chunks[0].split_off(position.offset);
        let head = mem::replace(&mut chunks[0], tail);
        if !head.is_empty() {
            self.chunks.push(head);
        }
        if chunks[0].is_empty() {
            chunks.remove(0);
        }
        let len = chunks.iter().map(Vec::len).sum();
        self.len -= len;
        Self { chunks, len }
    }

    /// Iterates over the entries whose keys are in a range. A range that ends before it starts is empty.
    pub fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let before = |key| self.search(key).unwrap_or_else(|position| position);
        let after = |key| match self.search(key) {
            Ok(position) => Position { offset: position.offset + 1, ..position },
            Err(position) => position,
        };
        let start = match range.start_bound() {
            Bound::Included(key) => before(key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => Position::default(),
        };
        let end = match range.end_bound() {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => before(key),
            Bound::Unbounded => self.end(),
        };
        if start >= end {
            return Range::over(&[]);
        }
        let first = self.chunks[start.chunk].as_slice();
        if start.chunk == end.chunk {
            return Range { front: &first[start.offset..end.offset], middle: &[], back: &[] };
        }
        Range {
            front: &first[start.offset..],
            middle: &self.chunks[start.chunk + 1..end.chunk],
            back: &self.chunks[end.chunk][..end.offset],
        }
    }
}
