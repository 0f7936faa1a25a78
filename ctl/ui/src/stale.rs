//! The set of objects that the dashboard's model has to refetch. Its size is bounded: too many IDs become "all".

use std::collections::BTreeSet;

use shoal_client::Filters;

use crate::limits::REFETCH_IDS_MAX;

/// Some or all objects of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    Ids(BTreeSet<String>),
    All,
}

impl Default for Selection {
    fn default() -> Self {
        Self::Ids(BTreeSet::new())
    }
}

impl Selection {
    pub(crate) fn insert(&mut self, id: &str) {
        let Self::Ids(ids) = self else { return };
        ids.insert(id.to_owned());
        if ids.len() > REFETCH_IDS_MAX {
            *self = Self::All;
        }
    }

    pub(crate) fn contains(&self, id: &str) -> bool {
        match self {
            Self::Ids(ids) => ids.contains(id),
            Self::All => true,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Ids(ids) if ids.is_empty())
    }

    /// Returns a filter on `key` that lists these objects. An empty selection must not be listed, because the daemon
    /// ignores a filter without values and returns all objects.
    pub(crate) fn filter(&self, key: &str) -> Filters {
        match self {
            Self::Ids(ids) => Filters::from([(key.to_owned(), ids.iter().map(|id| (id.clone(), true)).collect())]),
            Self::All => Filters::new(),
        }
    }
}

/// The tasks that match both selections. If a flood of events turns `ids` into "all", `services` still limits the list
/// to the tasks of the affected services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TaskSelection {
    pub(crate) ids: Selection,
    pub(crate) services: Selection,
}

impl TaskSelection {
    pub(crate) fn insert(&mut self, id: &str, service: &str) {
        self.ids.insert(id);
        self.services.insert(service);
    }

    pub(crate) fn filters(&self) -> Filters {
        self.ids
            .filter("id")
            .into_iter()
            .chain(self.services.filter("service"))
            .collect()
    }
}

/// The objects to refetch, by kind.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Stale {
    pub(crate) nodes: Selection,
    pub(crate) services: Selection,
    pub(crate) tasks: TaskSelection,
}

impl Stale {
    pub(crate) const ALL: Self = Self {
        nodes: Selection::All,
        services: Selection::All,
        tasks: TaskSelection {
            ids: Selection::All,
            services: Selection::All,
        },
    };
}
