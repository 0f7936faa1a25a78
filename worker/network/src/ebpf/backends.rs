//! Numbered backend sets as the eBPF maps store them, and the order of updates that replaces one set with another.
//!
//! A key maps to a set number and a backend count. A set number and an index (a slot) map to one backend. Invariant: a
//! reader that follows a key to its set and then to a backend sees a complete set at every step of a plan. New backends
//! are written under a new number before the key points to it, and old ones are removed only afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use super::layout::SlotKey;

/// Maps each key to its extra data and its backends. If the list is empty, connections are refused.
pub(crate) type DesiredSets<K, A> = BTreeMap<K, (A, Vec<IpAddr>)>;

/// The contents of the maps, with keys `K` and extra data `A` for each key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SetTables<K, A> {
    installed: BTreeMap<K, InstalledSet<A>>,
    /// Slots that no key refers to, left behind by an interrupted plan.
    orphans: Vec<SlotKey>,
    last_set: u32,
}

/// A backend set and its number.
#[derive(Debug, Clone, PartialEq, Eq)]
struct InstalledSet<A> {
    info: A,
    set: u32,
    tasks: Vec<IpAddr>,
}

/// One change of a map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SetChange<K, A> {
    Slot { key: SlotKey, task: IpAddr },
    SlotRemoved(SlotKey),
    Set { key: K, entry: SetEntry<A> },
    Removed { key: K },
}

/// The value stored under a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SetEntry<A> {
    pub(crate) info: A,
    pub(crate) set: u32,
    /// The number of backends in the set.
    pub(crate) count: u32,
}

impl<K, A> Default for SetTables<K, A> {
    fn default() -> Self {
        Self { installed: BTreeMap::new(), orphans: Vec::new(), last_set: 0 }
    }
}

impl<K: Copy + Ord, A: Copy + PartialEq> SetTables<K, A> {
    /// Builds the state from the entries read from the maps.
    pub(crate) fn from_maps(entries: BTreeMap<K, SetEntry<A>>, mut slots: BTreeMap<SlotKey, IpAddr>) -> Self {
        let mut tables = Self::default();
        for (key, SetEntry { info, set, count }) in entries {
            let tasks = (0..count).map_while(|index| slots.remove(&SlotKey { set, index })).collect();
            tables.last_set = tables.last_set.max(set);
            tables.installed.insert(key, InstalledSet { info, set, tasks });
        }
        tables.last_set = slots.keys().map(|key| key.set).fold(tables.last_set, u32::max);
        tables.orphans = slots.into_keys().collect();
        tables
    }

    /// Returns the changes that produce `desired`, and the resulting state.
    pub(crate) fn difference(&self, desired: &DesiredSets<K, A>) -> (Vec<SetChange<K, A>>, Self) {
        let mut updated = Self { installed: BTreeMap::new(), orphans: Vec::new(), last_set: self.last_set };
        let in_use: BTreeSet<u32> = self.installed.values().map(|installed| installed.set).collect();
        let (mut added, mut key_changes) = (Vec::new(), Vec::new());
        for (key, (info, tasks)) in desired {
            let known = self.installed.get(key);
            if let Some(known) = known.filter(|known| known.info == *info && known.tasks == *tasks) {
                updated.installed.insert(*key, known.clone());
                continue;
            }
            let set = free_set(&mut updated.last_set, &in_use);
            let keys = (0..).map(|index| SlotKey { set, index });
            added.extend(keys.zip(tasks).map(|(key, task)| SetChange::Slot { key, task: *task }));
            let installed = InstalledSet { info: *info, set, tasks: tasks.clone() };
            key_changes.push(SetChange::Set { key: *key, entry: installed.entry() });
            updated.installed.insert(*key, installed);
        }
        let removed_keys = self.installed.keys().filter(|key| !desired.contains_key(*key));
        key_changes.extend(removed_keys.map(|key| SetChange::Removed { key: *key }));
        let replaced = self.installed.iter().filter(|(key, installed)| updated.installed.get(*key) != Some(*installed));
        let unreferenced = replaced.flat_map(|(_, installed)| installed.keys()).chain(self.orphans.iter().copied());
        let removed = unreferenced.map(SetChange::SlotRemoved).collect();
        ([added, key_changes, removed].concat(), updated)
    }

    /// Returns the backends of each key.
    pub(crate) fn sets(&self) -> DesiredSets<K, A> {
        self.installed.iter().map(|(key, installed)| (*key, (installed.info, installed.tasks.clone()))).collect()
    }
}

/// Returns an unused set number. Numbers wrap around, so they are reused as late as possible.
fn free_set(last: &mut u32, in_use: &BTreeSet<u32>) -> u32 {
    loop {
        *last = last.checked_add(1).unwrap_or(1);
        if !in_use.contains(last) {
            return *last;
        }
    }
}

impl<A: Copy> InstalledSet<A> {
    fn entry(&self) -> SetEntry<A> {
        // A swarm has far fewer than 2^32 tasks.
        SetEntry { info: self.info, set: self.set, count: self.tasks.len() as u32 }
    }

    fn keys(&self) -> impl Iterator<Item = SlotKey> {
        (0..self.tasks.len() as u32).map(|index| SlotKey { set: self.set, index })
    }
}

impl<A> SetEntry<A> {
    /// Packs the set number (high half) and the count (low half) into one word, so that they are updated atomically.
    pub(super) fn number(&self) -> u64 {
        u64::from(self.set) << 32 | u64::from(self.count)
    }

    pub(super) fn from_number(number: u64, info: A) -> Self {
        Self { info, set: (number >> 32) as u32, count: number as u32 }
    }
}

impl<K: fmt::Display, A: fmt::Display> fmt::Display for SetChange<K, A> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slot { key, task } => write!(out, "put {key} = {task}"),
            Self::SlotRemoved(key) => write!(out, "remove {key}"),
            Self::Set { key, entry: SetEntry { info, set, count } } => {
                write!(out, "point {key} on {info} to set {set} of {count}")
            }
            Self::Removed { key } => write!(out, "remove {key}"),
        }
    }
}

impl fmt::Display for SlotKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "slot {}/{}", self.set, self.index)
    }
}
