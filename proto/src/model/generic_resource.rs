//! Generic resources: operator-declared node resources other than CPU and memory, such as GPUs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// An amount of one kind of generic resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GenericAmount {
    /// A number of interchangeable units.
    Count(u64),
    /// Individually named units.
    Names(BTreeSet<String>),
}

/// The generic resources that a node has or a task was assigned, by kind.
pub type GenericResources = BTreeMap<String, GenericAmount>;

impl GenericAmount {
    /// Returns the number of units.
    #[must_use]
    pub fn count(&self) -> u64 {
        match self {
            Self::Count(count) => *count,
            Self::Names(names) => names.len() as u64,
        }
    }

    /// Subtracts `other`. Returns false and changes nothing unless all of `other` is available.
    pub fn take(&mut self, other: &Self) -> bool {
        match (self, other) {
            (Self::Count(all), Self::Count(taken)) if *taken <= *all => *all -= taken,
            (Self::Names(all), Self::Names(taken)) if taken.is_subset(all) => all.retain(|name| !taken.contains(name)),
            _ => return false,
        }
        true
    }

    /// Returns `count` units, choosing the first by name, or `None` if there are fewer.
    #[must_use]
    pub fn first_n(&self, count: u64) -> Option<Self> {
        if count > self.count() {
            return None;
        }
        Some(match self {
            Self::Count(_) => Self::Count(count),
            Self::Names(names) => Self::Names(
                names
                    .iter()
                    .take(usize::try_from(count).unwrap_or(usize::MAX))
                    .cloned()
                    .collect(),
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> GenericAmount {
        GenericAmount::Names(names.iter().map(|name| (*name).to_owned()).collect())
    }

    #[test]
    fn taken_units_are_no_longer_available() {
        let mut all = names(&["a", "b", "c"]);
        assert!(all.take(&names(&["b"])) && !all.take(&names(&["b", "c"])) && !all.take(&GenericAmount::Count(1)));
        assert_eq!((all.first_n(2), all.first_n(3)), (Some(names(&["a", "c"])), None));
        let mut four = GenericAmount::Count(4);
        assert!(four.take(&GenericAmount::Count(3)) && !four.take(&GenericAmount::Count(2)));
        assert_eq!(four.first_n(1), Some(GenericAmount::Count(1)));
    }
}
