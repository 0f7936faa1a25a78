//! Shares one pull among all tasks that need the same image.
//!
//! Tracks which tasks wait for which pull. The tasks handle the result.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{PullCredentials, TaskId};

use crate::{Action, PullId};

/// The pulls in progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct Images {
    pulls: BTreeMap<PullId, Pull>,
    last: u64,
}

#[derive(Debug, Clone)]
struct Pull {
    image: String,
    credentials: Option<PullCredentials>,
    waiting: BTreeSet<TaskId>,
}

impl Images {
    /// Makes a task wait for an image, by joining the pull in progress or starting one.
    pub(crate) fn want(
        &mut self,
        task: TaskId,
        image: &str,
        credentials: Option<&PullCredentials>,
    ) -> (PullId, Option<Action>) {
        let existing =
            self.pulls.iter_mut().find(|(_, pull)| pull.image == image && pull.credentials.as_ref() == credentials);
        if let Some((id, pull)) = existing {
            pull.waiting.insert(task);
            return (*id, None);
        }
        self.last += 1;
        let (id, image, credentials) = (PullId(self.last), image.to_owned(), credentials.cloned());
        let pull = Pull { image: image.clone(), credentials: credentials.clone(), waiting: BTreeSet::from([task]) };
        self.pulls.insert(id, pull);
        (id, Some(Action::Pull { pull: id, image, credentials }))
    }

    /// Removes a task from a pull, and cancels the pull if no task is left.
    pub(crate) fn leave(&mut self, task: TaskId, id: PullId) -> Option<Action> {
        let pull = self.pulls.get_mut(&id)?;
        pull.waiting.remove(&task);
        if !pull.waiting.is_empty() {
            return None;
        }
        self.pulls.remove(&id);
        Some(Action::CancelPull { pull: id })
    }

    /// Returns the tasks that wait for a pull.
    pub(crate) fn waiting(&self, id: PullId) -> BTreeSet<TaskId> {
        self.pulls.get(&id).map(|pull| pull.waiting.clone()).unwrap_or_default()
    }

    /// Removes a pull that has succeeded or failed, and returns the tasks that waited for it.
    pub(crate) fn finish(&mut self, id: PullId) -> BTreeSet<TaskId> {
        self.pulls.remove(&id).map(|pull| pull.waiting).unwrap_or_default()
    }
}
