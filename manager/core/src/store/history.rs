//! Retains recent changes so that a watcher can resume from a log index.

use std::collections::VecDeque;

use super::services::most_ports;
use crate::limits::{HISTORY_CHANGES, HISTORY_ENTRIES, HISTORY_SECRETS_AND_CONFIGS, PORTS_PER_HISTORY_CHANGE};
use crate::{Change, ChangeSet};

/// Change sets in log order, without gaps.
#[derive(Debug, Default)]
pub struct History {
    sets: VecDeque<ChangeSet>,
    changes: usize,
    /// All changes after this index are retained.
    since: u64,
}

impl History {
    /// Creates an empty history that starts after `index`.
    #[must_use]
    pub fn since(index: u64) -> Self {
        Self { since: index, ..Self::default() }
    }

    /// Appends a change set, evicting the oldest ones beyond the limits.
    pub fn push(&mut self, set: &ChangeSet) {
        if set.resynced {
            *self = Self::since(set.index);
            return;
        }
        self.changes += weight(set);
        self.sets.push_back(set.clone());
        while self.sets.len() > HISTORY_ENTRIES || self.changes > HISTORY_CHANGES {
            let Some(oldest) = self.sets.pop_front() else { break };
            self.changes -= weight(&oldest);
            self.since = oldest.index;
        }
    }

    /// Returns the sets after `index`, in order. Returns `None` if some were evicted; the watcher must then reread the
    /// store.
    #[must_use]
    pub fn after(&self, index: u64) -> Option<Vec<ChangeSet>> {
        let is_retained = index >= self.since;
        is_retained.then(|| self.sets.iter().filter(|set| set.index > index).cloned().collect())
    }
}

/// Returns how much a set counts toward `HISTORY_CHANGES`.
fn weight(set: &ChangeSet) -> usize {
    let change_weight = |change: &Change| match change {
        Change::SecretOrConfig(_) => HISTORY_CHANGES / HISTORY_SECRETS_AND_CONFIGS,
        Change::Service(service) => {
            let versions = service.before.iter().chain(&service.after);
            1 + versions.map(|service| most_ports(service)).sum::<usize>() / PORTS_PER_HISTORY_CHANGE
        }
        _ => 1,
    };
    set.changes.iter().map(change_weight).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(index: u64) -> ChangeSet {
        ChangeSet { index, resynced: false, authors: Vec::new(), changes: Vec::new() }
    }

    #[test]
    fn resumes_only_from_retained_indexes() {
        let mut history = History::since(5);
        let total = HISTORY_ENTRIES as u64 + 10;
        (6..6 + total).for_each(|index| history.push(&set(index)));
        assert_eq!(history.after(5), None);
        assert_eq!(history.after(14), None);
        assert_eq!(history.after(15).map(|sets| sets.len()), Some(HISTORY_ENTRIES));
        assert_eq!(history.after(5 + total).map(|sets| sets.len()), Some(0));
        history.push(&ChangeSet { resynced: true, ..set(9000) });
        assert_eq!(history.after(5 + total), None);
        assert_eq!(history.after(9000), Some(Vec::new()));
    }
}
