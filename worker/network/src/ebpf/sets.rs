//! Numbered sets of tasks as maps hold them, and in which order one set takes another's place.
//!
//! A key leads to the number of a set and how many tasks it has, a slot of that number to each of its tasks. Invariant: a
//! reader that follows a key to its set and the set to a task finds a whole set at every moment of a plan: tasks are put
//! under a number of their own before the key names it, and taken away after it does not.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use super::layout::SlotKey;

/// Key -> what it says beside its tasks, and its tasks. None: connections are refused.
pub(crate) type WishedSets<K, A> = BTreeMap<K, (A, Vec<IpAddr>)>;

/// What the maps hold, under keys `K` that each say an `A`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SetTables<K, A> {
    placed: BTreeMap<K, PlacedSet<A>>,
    /// Slots that no key names: left by a plan that was cut off.
    orphans: Vec<SlotKey>,
    last_set: u32,
}

/// A set of tasks under its number.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PlacedSet<A> {
    says: A,
    set: u32,
    tasks: Vec<IpAddr>,
}

/// One change of a map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SetChange<K, A> {
    Slot { key: SlotKey, task: IpAddr },
    SlotRemoved(SlotKey),
    Led { key: K, entry: SetEntry<A> },
    Forgotten { key: K },
}

/// What a key leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SetEntry<A> {
    pub(crate) says: A,
    pub(crate) set: u32,
    /// Tasks of the set.
    pub(crate) count: u32,
}

impl<K, A> Default for SetTables<K, A> {
    fn default() -> Self {
        Self { placed: BTreeMap::new(), orphans: Vec::new(), last_set: 0 }
    }
}

impl<K: Copy + Ord, A: Copy + PartialEq> SetTables<K, A> {
    /// What was found in the maps.
    pub(crate) fn found(entries: BTreeMap<K, SetEntry<A>>, mut slots: BTreeMap<SlotKey, IpAddr>) -> Self {
        let mut tables = Self::default();
        for (key, SetEntry { says, set, count }) in entries {
            let tasks = (0..count).map_while(|index| slots.remove(&SlotKey { set, index })).collect();
            tables.last_set = tables.last_set.max(set);
            tables.placed.insert(key, PlacedSet { says, set, tasks });
        }
        tables.last_set = slots.keys().map(|key| key.set).fold(tables.last_set, u32::max);
        tables.orphans = slots.into_keys().collect();
        tables
    }

    /// What leads to `wished`, and what the maps hold then.
    pub(crate) fn difference(&self, wished: &WishedSets<K, A>) -> (Vec<SetChange<K, A>>, Self) {
        let mut newer = Self { placed: BTreeMap::new(), orphans: Vec::new(), last_set: self.last_set };
        let living: BTreeSet<u32> = self.placed.values().map(|placed| placed.set).collect();
        let (mut put, mut named) = (Vec::new(), Vec::new());
        for (key, (says, tasks)) in wished {
            let known = self.placed.get(key);
            if let Some(known) = known.filter(|known| known.says == *says && known.tasks == *tasks) {
                newer.placed.insert(*key, known.clone());
                continue;
            }
            let set = free_set(&mut newer.last_set, &living);
            let keys = (0..).map(|index| SlotKey { set, index });
            put.extend(keys.zip(tasks).map(|(key, task)| SetChange::Slot { key, task: *task }));
            let placed = PlacedSet { says: *says, set, tasks: tasks.clone() };
            named.push(SetChange::Led { key: *key, entry: placed.entry() });
            newer.placed.insert(*key, placed);
        }
        let gone = self.placed.keys().filter(|key| !wished.contains_key(*key));
        named.extend(gone.map(|key| SetChange::Forgotten { key: *key }));
        let replaced = self.placed.iter().filter(|(key, placed)| newer.placed.get(*key) != Some(*placed));
        let unnamed = replaced.flat_map(|(_, placed)| placed.keys()).chain(self.orphans.iter().copied());
        let taken = unnamed.map(SetChange::SlotRemoved).collect();
        ([put, named, taken].concat(), newer)
    }

    /// Which tasks each key leads to.
    pub(crate) fn sets(&self) -> WishedSets<K, A> {
        self.placed.iter().map(|(key, placed)| (*key, (placed.says, placed.tasks.clone()))).collect()
    }
}

/// A number that no set has: they go round, and come back late.
fn free_set(last: &mut u32, living: &BTreeSet<u32>) -> u32 {
    loop {
        *last = last.checked_add(1).unwrap_or(1);
        if !living.contains(last) {
            return *last;
        }
    }
}

impl<A: Copy> PlacedSet<A> {
    fn entry(&self) -> SetEntry<A> {
        // A swarm's tasks are far from four thousand million.
        SetEntry { says: self.says, set: self.set, count: self.tasks.len() as u32 }
    }

    fn keys(&self) -> impl Iterator<Item = SlotKey> {
        (0..self.tasks.len() as u32).map(|index| SlotKey { set: self.set, index })
    }
}

impl<A> SetEntry<A> {
    /// The number of the set, and below it how many tasks: one store, so that a reader sees both or neither.
    pub(super) fn number(&self) -> u64 {
        u64::from(self.set) << 32 | u64::from(self.count)
    }

    pub(super) fn of(number: u64, says: A) -> Self {
        Self { says, set: (number >> 32) as u32, count: number as u32 }
    }
}

impl<K: fmt::Display, A: fmt::Display> fmt::Display for SetChange<K, A> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slot { key, task } => write!(out, "put {key} = {task}"),
            Self::SlotRemoved(key) => write!(out, "take {key}"),
            Self::Led { key, entry: SetEntry { says, set, count } } => {
                write!(out, "lead {key} on {says} to set {set} of {count}")
            }
            Self::Forgotten { key } => write!(out, "forget {key}"),
        }
    }
}

impl fmt::Display for SlotKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "slot {}/{}", self.set, self.index)
    }
}
