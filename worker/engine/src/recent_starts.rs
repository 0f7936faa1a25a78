//! Lets an inspect request wait for a start that is under way, as it does in Docker.
//!
//! cAdvisor inspects a container as soon as its cgroup appears, and leaves it without a name unless it is running. At
//! that moment a task's container is not in the container table yet, so there is no state to subscribe to.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::RunState;
use crate::containers::Containers;
use crate::limits::{INSPECT_POLL_INTERVAL, INSPECT_START_WAIT};

/// The starts that began within [`INSPECT_START_WAIT`], by container ID.
#[derive(Debug, Default)]
pub(crate) struct RecentStarts(Mutex<HashMap<String, RecentStart>>);

#[derive(Debug, Clone)]
struct RecentStart {
    began: Instant,
    previous: Option<RunState>,
}

impl RecentStarts {
    /// Records a start. Call it before the container's cgroup is created.
    pub(crate) fn begin(&self, containers: &Containers, id: &str) {
        let start = RecentStart {
            began: Instant::now(),
            previous: containers.get(id).map(|view| view.state),
        };
        let mut starts = self.lock();
        starts.retain(|_, start| start.began.elapsed() < INSPECT_START_WAIT);
        starts.insert(id.to_owned(), start);
    }

    pub(crate) async fn wait(&self, containers: &Containers, id: &str) {
        let start = self.lock().get(id).cloned();
        let Some(start) = start else { return };
        while start.began.elapsed() < INSPECT_START_WAIT {
            let current = containers.get(id).map(|view| view.state);
            if !is_starting(start.previous.as_ref(), current.as_ref()) {
                return;
            }
            tokio::time::sleep(INSPECT_POLL_INTERVAL).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, RecentStart>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// `None` stands for a container that is not in the table.
fn is_starting(previous: Option<&RunState>, current: Option<&RunState>) -> bool {
    current == previous || matches!(current, Some(RunState::Created { .. }))
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Timestamp;

    use super::*;

    #[test]
    fn a_start_lasts_until_the_container_runs_or_ends() {
        let created = RunState::Created { pid: 1 };
        let running = RunState::Running {
            pid: 1,
            started_at: Timestamp(1),
        };
        for previous in [None, Some(&RunState::Lost)] {
            assert!(is_starting(previous, previous));
            assert!(is_starting(previous, Some(&created)));
            assert!(!is_starting(previous, Some(&running)));
        }
        assert!(!is_starting(Some(&created), None));
    }
}
