//! Tracks the secrets and configs sent to a worker: exactly those that its tasks refer to.
//!
//! Data from a secret driver is sent under a per-task ID once the driver has responded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    AssignmentDiff, NodeId, SecretOrConfig, SecretOrConfigAssignment, SecretOrConfigId, Task, TaskId,
};

use super::secret_driver::DriverRequests;
use crate::limits::SECRET_BYTES_PER_DIFF;
use crate::store::Tables;

/// The secrets and configs of one session.
#[derive(Debug, Default)]
pub(super) struct SessionSecrets {
    /// The tasks that refer to each one.
    users: BTreeMap<SecretOrConfigId, BTreeSet<TaskId>>,
    by_task: BTreeMap<TaskId, BTreeSet<SecretOrConfigId>>,
    sent: BTreeSet<SecretOrConfigId>,
    /// Those that were added or removed since the last diff.
    stale: BTreeSet<SecretOrConfigId>,
    /// Driver responses that have not been sent yet.
    driver_responses: BTreeMap<SecretOrConfigId, Arc<SecretOrConfigAssignment>>,
}

impl SessionSecrets {
    /// Updates a task's references, and queues requests for driver-backed secrets. A task that has exited or is not on
    /// this node refers to nothing.
    pub(super) fn update_references(
        &mut self,
        node: NodeId,
        id: TaskId,
        task: Option<&Task>,
        tables: &Tables,
        driver_requests: &mut DriverRequests,
    ) {
        let previous = self.by_task.remove(&id).unwrap_or_default();
        let mut wanted = BTreeSet::new();
        for object in task.into_iter().flat_map(needed) {
            let driver_backed = tables
                .secret_or_config(object)
                .filter(|object| object.spec.driver.is_some());
            let sent_as = if driver_backed.is_some() {
                object.for_task(id)
            } else {
                object
            };
            let is_new = !previous.contains(&sent_as);
            if is_new && let Some(secret) = driver_backed {
                driver_requests.begin(node, id, secret);
            }
            wanted.insert(sent_as);
        }
        for removed in previous.difference(&wanted) {
            if let Some(users) = self.users.get_mut(removed) {
                users.remove(&id);
                if users.is_empty() {
                    self.users.remove(removed);
                    self.stale.insert(*removed);
                    driver_requests.cancel(*removed);
                }
            }
        }
        for added in wanted.difference(&previous) {
            self.users.entry(*added).or_default().insert(id);
            self.stale.insert(*added);
        }
        if !wanted.is_empty() {
            self.by_task.insert(id, wanted);
        }
    }

    /// Records the result of a driver request.
    pub(super) fn on_driver_response(&mut self, id: SecretOrConfigId, response: SecretOrConfigAssignment) {
        self.driver_responses.insert(id, Arc::new(response));
        self.stale.insert(id);
    }

    /// Adds all removals to the diff, and additions up to a size limit. Returns whether more remain.
    pub(super) fn add_to_diff(&mut self, tables: &Tables, diff: &mut AssignmentDiff) -> bool {
        let (added, removed): (BTreeSet<SecretOrConfigId>, BTreeSet<SecretOrConfigId>) =
            std::mem::take(&mut self.stale)
                .into_iter()
                .partition(|id| self.users.contains_key(id));
        self.driver_responses.retain(|id, _| !removed.contains(id));
        for id in removed {
            let was_sent = self.sent.remove(&id);
            if was_sent {
                diff.secrets_and_configs.insert(id, None);
            }
        }
        let mut bytes = 0;
        for id in added {
            if bytes >= SECRET_BYTES_PER_DIFF {
                self.stale.insert(id);
                continue;
            }
            let stored = if self.sent.contains(&id) {
                None
            } else {
                tables.secret_or_config(id).map(|object| assignment(object))
            };
            if let Some(object) = self.driver_responses.remove(&id).or(stored) {
                self.sent.insert(id);
                bytes += object.data.len();
                diff.secrets_and_configs.insert(id, Some(object));
            }
        }
        !self.stale.is_empty()
    }
}

/// Returns what the task refers to. A terminal task never starts again, so it needs nothing.
fn needed(task: &Task) -> impl Iterator<Item = SecretOrConfigId> {
    let references = if task.status.state.is_terminal() {
        &[]
    } else {
        task.spec.container.secrets_and_configs.as_slice()
    };
    references.iter().map(|reference| reference.id)
}

fn assignment(object: &SecretOrConfig) -> Arc<SecretOrConfigAssignment> {
    let kind = object.kind;
    let data = object.spec.data.clone();
    let template = object.spec.template;
    Arc::new(SecretOrConfigAssignment {
        kind,
        data,
        template,
        unavailable_reason: None,
    })
}
