//! A bounded map that forgets its oldest entries, for the results of execs.

use std::collections::{BTreeMap, VecDeque};

#[derive(Debug)]
pub(crate) struct History<T> {
    entries: BTreeMap<String, T>,
    /// Oldest first.
    order: VecDeque<String>,
    capacity: usize,
    /// An entry that is in use is never forgotten, even if the map then exceeds its capacity.
    is_in_use: fn(&T) -> bool,
}

impl<T> History<T> {
    pub(crate) fn new(capacity: usize, is_in_use: fn(&T) -> bool) -> Self {
        Self {
            entries: BTreeMap::new(),
            order: VecDeque::new(),
            capacity,
            is_in_use,
        }
    }

    pub(crate) fn insert(&mut self, key: String, value: T) {
        if self.order.len() >= self.capacity {
            let is_unused = |key: &&String| !self.entries.get(*key).is_some_and(self.is_in_use);
            let unused: Vec<&String> = self.order.iter().filter(is_unused).collect();
            // Only unused entries count against the capacity. Make room for one more.
            let excess = (unused.len() + 1).saturating_sub(self.capacity);
            let oldest: Vec<String> = unused.into_iter().take(excess).cloned().collect();
            self.order.retain(|key| !oldest.contains(key));
            for key in &oldest {
                self.entries.remove(key);
            }
        }
        self.order.push_back(key.clone());
        self.entries.insert(key, value);
    }

    /// Makes an entry the newest, and returns it.
    pub(crate) fn renew(&mut self, key: &str) -> Option<&mut T> {
        let position = self.order.iter().rposition(|known| known == key)?;
        let key = self.order.remove(position)?;
        let entry = self.entries.get_mut(&key);
        self.order.push_back(key);
        entry
    }

    /// Forgets the entries that are obsolete and not in use.
    pub(crate) fn forget(&mut self, is_obsolete: impl Fn(&T) -> bool) {
        self.order.retain(|key| {
            let is_kept = self
                .entries
                .get(key)
                .is_some_and(|entry| (self.is_in_use)(entry) || !is_obsolete(entry));
            if !is_kept {
                self.entries.remove(key);
            }
            is_kept
        });
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut T> {
        self.entries.get_mut(key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &T)> {
        self.entries.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_in_use_outlasts_newer_ones() {
        let keys = |history: &History<bool>| history.iter().map(|(key, _)| key.as_str()).collect::<String>();
        let mut history = History::new(2, |in_use: &bool| *in_use);
        for key in ["a", "b", "c", "d"] {
            history.insert(key.into(), key == "a");
        }
        assert_eq!(keys(&history), "acd");
        *history.renew("a").unwrap() = false;
        history.insert("e".into(), false);
        assert_eq!(keys(&history), "ae");
    }

    #[test]
    fn forgotten_entries_make_room() {
        let mut history = History::new(3, |number: &u8| *number == 1);
        for number in 1..=3 {
            history.insert(number.to_string(), number);
        }
        history.forget(|number| *number != 2);
        history.insert("4".into(), 4);
        assert_eq!(history.iter().map(|(_, number)| *number).collect::<Vec<_>>(), [1, 2, 4]);
    }
}
