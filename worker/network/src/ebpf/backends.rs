//! Models the numbered backend sets that the eBPF maps store, and orders the updates that replace one set with another.
//!
//! There are two maps. The first maps a key (a virtual IP or a published port) to a set number and a backend count. The
//! second maps a *slot*, which is a set number and an index, to one backend. Keys that get the same backends in one
//! update share a set, so a port range writes its backends once.
//!
//! Invariant: a reader that follows a key to its set and then to a backend sees a complete set at every step of an
//! update. New backends are written under a new number before the key points to it, and old ones are removed only
//! afterwards.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::net::IpAddr;

use super::layout::SlotKey;

/// Maps each key to its extra data and its backends. If the list is empty, connections are refused.
pub(crate) type DesiredSets<K, A, T = Vec<IpAddr>> = BTreeMap<K, (A, T)>;

/// The contents of the maps, with keys `K` and extra data `A` for each key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SetTables<K, A> {
    installed: BTreeMap<K, SetEntry<A>>,
    /// The backends of each set that a key refers to.
    backends: BTreeMap<u32, Vec<IpAddr>>,
    /// Slots that no key refers to, left behind by an interrupted plan.
    orphans: Vec<SlotKey>,
    /// The most recently used set number. The search for a free number continues after it.
    last_set: u32,
}

/// One change of a map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SetChange<K, A> {
    /// Writes one backend of a set.
    Slot {
        key: SlotKey,
        task: IpAddr,
    },
    SlotRemoved(SlotKey),
    /// Points a key to a set.
    Set {
        key: K,
        entry: SetEntry<A>,
    },
    /// Removes a key.
    Removed {
        key: K,
    },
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
        Self {
            installed: BTreeMap::new(),
            backends: BTreeMap::new(),
            orphans: Vec::new(),
            last_set: 0,
        }
    }
}

impl<K: Copy + Ord, A: Copy + PartialEq> SetTables<K, A> {
    /// Builds the state from the entries read from the maps.
    pub(crate) fn from_maps(entries: BTreeMap<K, SetEntry<A>>, mut slots: BTreeMap<SlotKey, IpAddr>) -> Self {
        let mut backends = BTreeMap::new();
        for &SetEntry { set, count, .. } in entries.values() {
            // Take the set's slots out of `slots`, so that only the orphans remain there.
            backends.entry(set).or_insert_with(|| {
                (0..count)
                    .map_while(|index| slots.remove(&SlotKey { set, index }))
                    .collect::<Vec<_>>()
            });
        }
        let last_set = slots
            .keys()
            .map(|key| key.set)
            .chain(backends.keys().copied())
            .max()
            .unwrap_or_default();
        Self {
            installed: entries,
            backends,
            orphans: slots.into_keys().collect(),
            last_set,
        }
    }

    /// Returns the changes that produce `desired`, and the resulting state.
    pub(crate) fn difference<T: AsRef<[IpAddr]>>(
        &self,
        desired: &DesiredSets<K, A, T>,
    ) -> (Vec<SetChange<K, A>>, Self) {
        let mut updated = Self {
            last_set: self.last_set,
            ..Self::default()
        };
        // Keys are removed first, to make room in a full map.
        let removed_keys = self.installed.keys().filter(|key| !desired.contains_key(*key));
        let mut changes: Vec<_> = removed_keys.map(|key| SetChange::Removed { key: *key }).collect();
        let mut new_sets: BTreeMap<&[IpAddr], u32> = BTreeMap::new();
        for (key, (info, tasks)) in desired {
            let tasks = tasks.as_ref();
            let info = *info;
            // A swarm has far fewer than 2^32 tasks.
            let count = tasks.len() as u32;
            let is_current =
                |known: &&SetEntry<A>| known.info == info && known.count == count && self.tasks(known) == tasks;
            let unchanged = self.installed.get(key).filter(is_current).copied();
            let entry = if let Some(unchanged) = unchanged {
                unchanged
            } else {
                let set = match new_sets.entry(tasks) {
                    Entry::Occupied(shared) => *shared.get(),
                    Entry::Vacant(unwritten) => {
                        let set = free_set(&mut updated.last_set, &self.backends);
                        changes.extend(slots(set, tasks).map(|(key, task)| SetChange::Slot { key, task }));
                        *unwritten.insert(set)
                    }
                };
                let entry = SetEntry { info, set, count };
                changes.push(SetChange::Set { key: *key, entry });
                entry
            };
            updated.backends.entry(entry.set).or_insert_with(|| tasks.to_vec());
            updated.installed.insert(*key, entry);
        }
        // No key points to the replaced sets any more, so their slots can go.
        for (set, tasks) in &self.backends {
            if !updated.backends.contains_key(set) {
                changes.extend(slots(*set, tasks).map(|(key, _)| SetChange::SlotRemoved(key)));
            }
        }
        changes.extend(self.orphans.iter().copied().map(SetChange::SlotRemoved));
        (changes, updated)
    }

    /// Returns the backends of each key.
    pub(crate) fn sets(&self) -> DesiredSets<K, A> {
        self.installed
            .iter()
            .map(|(key, entry)| (*key, (entry.info, self.tasks(entry).to_vec())))
            .collect()
    }

    fn tasks(&self, entry: &SetEntry<A>) -> &[IpAddr] {
        self.backends.get(&entry.set).map(Vec::as_slice).unwrap_or_default()
    }
}

/// Returns an unused set number. Numbers wrap around, so they are reused as late as possible.
fn free_set(last: &mut u32, in_use: &BTreeMap<u32, Vec<IpAddr>>) -> u32 {
    loop {
        *last = last.checked_add(1).unwrap_or(1);
        if !in_use.contains_key(last) {
            return *last;
        }
    }
}

fn slots(set: u32, tasks: &[IpAddr]) -> impl Iterator<Item = (SlotKey, IpAddr)> {
    (0..)
        .zip(tasks)
        .map(move |(index, task)| (SlotKey { set, index }, *task))
}

impl<A> SetEntry<A> {
    /// Packs the set number (high half) and the count (low half) into one word, so that they are updated atomically.
    pub(super) fn number(&self) -> u64 {
        u64::from(self.set) << 32 | u64::from(self.count)
    }

    pub(super) fn from_number(number: u64, info: A) -> Self {
        Self {
            info,
            set: (number >> 32) as u32,
            count: number as u32,
        }
    }
}

impl<K: fmt::Display, A: fmt::Display> fmt::Display for SetChange<K, A> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slot { key, task } => write!(out, "put {key} = {task}"),
            Self::SlotRemoved(key) => write!(out, "remove {key}"),
            Self::Set {
                key,
                entry: SetEntry { info, set, count },
            } => {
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
