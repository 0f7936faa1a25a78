//! An ordered map of which a copy costs little: the two share what neither has changed since.
//!
//! Entries lie in order on shelves of bounded length. A copy takes over the shelves themselves, and whoever changes one that
//! is shared copies that one first. So a snapshot of a million tasks is taken in milliseconds, and holds for as long as it
//! takes to write it down.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::limits::SHELF_ENTRIES;

/// A map in the order of its keys.
#[derive(Debug, Clone)]
pub(super) struct SharedMap<K, V> {
    shelves: VecDeque<Shelf<K, V>>,
    len: usize,
}

/// Consecutive entries, never none.
#[derive(Debug, Clone)]
struct Shelf<K, V> {
    /// No key on it is less, all before it are.
    from: K,
    entries: Arc<Vec<(K, V)>>,
}

/// A shelf, and a place on it.
type At = (usize, usize);

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { shelves: VecDeque::new(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        let (shelf, place) = self.find(key).ok()?;
        Some(&self.shelves[shelf].entries[place].1)
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let at = self.find(key).ok()?;
        Some(self.at(at))
    }

    pub(super) fn contains_key(&self, key: &K) -> bool {
        self.find(key).is_ok()
    }

    /// Answers what was there before.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(at) => Some(std::mem::replace(self.at(at), value)),
            Err(at) => {
                self.add(at, key, value);
                None
            }
        }
    }

    /// The value under a key, made if there is none.
    pub(super) fn entry(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        let at = self.find(&key).unwrap_or_else(|at| self.add(at, key, V::default()));
        self.at(at)
    }

    /// Answers what was there.
    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let (shelf, place) = self.find(key).ok()?;
        self.len -= 1;
        let entries = Arc::make_mut(&mut self.shelves[shelf].entries);
        let (_, value) = entries.remove(place);
        let left = entries.len();
        let joins = || shelf > 0 && self.shelves[shelf - 1].entries.len() + left <= SHELF_ENTRIES / 2;
        if (left == 0 || joins())
            && let Some(gone) = self.shelves.remove(shelf)
            && left > 0
        {
            Arc::make_mut(&mut self.shelves[shelf - 1].entries).extend(Arc::unwrap_or_clone(gone.entries));
        }
        Some(value)
    }

    /// Removes the key where it stands for `value`. Of two objects that an entry changes, the one that takes a name may come
    /// before the one that leaves it.
    pub(super) fn release(&mut self, key: &K, value: &V)
    where
        V: PartialEq,
    {
        if self.get(key) == Some(value) {
            self.remove(key);
        }
    }

    /// All entries, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.shelves.iter().flat_map(|shelf| shelf.entries.iter()).map(|(key, value)| (key, value))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The entries from a key on, in order.
    pub(super) fn iter_from(&self, key: K) -> impl Iterator<Item = (&K, &V)> {
        let (shelf, place) = self.find(&key).unwrap_or_else(|missed| missed);
        let begun = self.shelves.get(shelf).into_iter().flat_map(move |shelf| &shelf.entries[place..]);
        let rest = self.shelves.range((shelf + 1).min(self.shelves.len())..);
        begun.chain(rest.flat_map(|shelf| shelf.entries.iter())).map(|(key, value)| (key, value))
    }

    /// Where a key is, or where it belongs.
    fn find(&self, key: &K) -> Result<At, At> {
        let shelf = self.shelves.partition_point(|shelf| shelf.from.cmp(key).is_le()).saturating_sub(1);
        let Some(found) = self.shelves.get(shelf) else { return Err((0, 0)) };
        // A jump search: its reads of memory do not wait for each other, so it takes half the time of a binary one.
        const JUMP: usize = SHELF_ENTRIES.isqrt();
        let passed = found.entries.chunks_exact(JUMP).take_while(|part| part[JUMP - 1].0 < *key).count() * JUMP;
        let place = passed + found.entries[passed..].iter().take_while(|(other, _)| other < key).count();
        let is_there = found.entries.get(place).is_some_and(|(other, _)| other == key);
        if is_there { Ok((shelf, place)) } else { Err((shelf, place)) }
    }

    fn at(&mut self, (shelf, place): At) -> &mut V {
        &mut Arc::make_mut(&mut self.shelves[shelf].entries)[place].1
    }

    /// Puts a new entry where [`SharedMap::find`] missed it; answers where it lies.
    fn add(&mut self, (mut shelf, mut place): At, key: K, value: V) -> At {
        self.len += 1;
        let is_full = self.shelves.get(shelf).is_none_or(|found| found.entries.len() >= SHELF_ENTRIES);
        if is_full && shelf + 1 >= self.shelves.len() && (place == SHELF_ENTRIES || self.shelves.is_empty()) {
            // Keys that come in order fill their shelves.
            self.shelves.push_back(Shelf { from: key.clone(), entries: Arc::new(vec![(key, value)]) });
            return (self.shelves.len() - 1, 0);
        }
        if is_full {
            let upper = Arc::make_mut(&mut self.shelves[shelf].entries).split_off(SHELF_ENTRIES / 2);
            self.shelves.insert(shelf + 1, Shelf { from: upper[0].0.clone(), entries: Arc::new(upper) });
            if place > SHELF_ENTRIES / 2 {
                (shelf, place) = (shelf + 1, place - SHELF_ENTRIES / 2);
            }
        }
        let found = &mut self.shelves[shelf];
        if key < found.from {
            found.from = key.clone();
        }
        Arc::make_mut(&mut found.entries).insert(place, (key, value));
        (shelf, place)
    }
}

/// Sooner than by inserting one after the other. Of entries with one key the last counts.
impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut entries: Vec<(K, V)> = entries.into_iter().collect();
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        entries.dedup_by(|later, kept| {
            let is_same = later.0 == kept.0;
            if is_same {
                std::mem::swap(later, kept);
            }
            is_same
        });
        let (len, mut rest) = (entries.len(), entries.into_iter());
        let shelves = std::iter::from_fn(|| {
            let entries: Vec<(K, V)> = rest.by_ref().take(SHELF_ENTRIES).collect();
            let from = entries.first()?.0.clone();
            Some(Shelf { from, entries: Arc::new(entries) })
        });
        Self { shelves: shelves.collect(), len }
    }
}

/// Two are equal when their entries are, wherever these lie.
#[cfg(test)]
impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn is_equal(map: &SharedMap<u16, u32>, model: &BTreeMap<u16, u32>) -> bool {
        map.len() == model.len() && map.iter().eq(model.iter())
    }

    proptest! {
        #[test]
        fn is_a_map_and_copies_stay(
            steps in prop::collection::vec((0u8..5, 0u16..900, any::<u32>()), 0..3000),
            from in 0u16..900,
        ) {
            let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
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
        fn is_made_of_entries_in_any_order(entries in prop::collection::vec((0u16..900, any::<u32>()), 0..2000)) {
            let map: SharedMap<u16, u32> = entries.iter().copied().collect();
            prop_assert!(is_equal(&map, &entries.into_iter().collect()));
        }
    }

    #[test]
    fn keys_in_order_fill_their_shelves() {
        let mut map = SharedMap::default();
        (0..SHELF_ENTRIES * 10).for_each(|key| assert!(map.insert(key, ()).is_none()));
        assert_eq!(map.shelves.len(), 10);
        (0..SHELF_ENTRIES * 10).for_each(|key| assert!(map.remove(&key).is_some()));
        assert!(map.shelves.is_empty());
    }
}
