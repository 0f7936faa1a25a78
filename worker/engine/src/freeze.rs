//! Freezes the containers that write to a snapshot's directories.
//!
//! Unlike a pause, a freeze is invisible to clients. It holds the containers' locks, so their requests wait for it. The
//! keeper ends it at its limit, even if this process has died.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use shoal_proto::model::Timestamp;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::task::JoinHandle;

use crate::base::Base;
use crate::events::now;
use crate::keeper::runtime_id;
use crate::{ContainerError, ContainerRecord, RunState, threads};

/// Containers that are frozen. Dropping it thaws them.
#[derive(Debug)]
pub struct Frozen {
    release: oneshot::Sender<()>,
    outcome: JoinHandle<Result<Duration, ContainerError>>,
}

impl Frozen {
    /// Locks and freezes the running containers that `is_writer` selects. A background task holds the locks, and thaws
    /// the containers on request or after `limit`.
    pub(crate) async fn new(
        base: Arc<Base>,
        is_writer: impl Fn(&ContainerRecord) -> bool + Send + Sync + 'static,
        limit: Duration,
    ) -> Result<Self, ContainerError> {
        let writers = running_writers(&base, &is_writer);
        let mut locks = Vec::new();
        for id in &writers {
            locks.push(base.containers.lock(id).await);
        }
        // A paused container is frozen already, and must stay so after the thaw.
        let is_active = |id: &&String| {
            base.containers
                .get(id)
                .is_some_and(|view| view.state.is_running() && !view.paused)
        };
        let active: Vec<String> = writers.iter().filter(is_active).cloned().collect();
        let began = Instant::now();
        if let Err(error) = freeze_all(&base, &active, limit).await {
            let _not_all_frozen = thaw_all(&base, &active).await;
            return Err(if began.elapsed() >= limit {
                limit_error(limit)
            } else {
                error
            });
        }
        let (release, released) = oneshot::channel();
        let freeze = HeldFreeze {
            base,
            writers,
            active,
            locks,
            began,
            frozen_at: now(),
            limit,
        };
        let outcome = shoal_spawn::spawn(freeze.thaw_on_release(released, is_writer));
        Ok(Self { release, outcome })
    }

    /// Thaws the containers, and returns how long they were frozen.
    ///
    /// # Errors
    /// Fails if a writer may have run since the freeze began. One that has both started and been removed since then
    /// goes unnoticed.
    pub async fn thaw(self) -> Result<Duration, ContainerError> {
        let _has_reached_limit = self.release.send(());
        self.outcome
            .await
            .map_err(|error| ContainerError::Failed(error.to_string()))?
    }
}

/// The state of the background task behind a [`Frozen`].
struct HeldFreeze {
    base: Arc<Base>,
    /// The writers that were running at the beginning.
    writers: BTreeSet<String>,
    /// The writers that this freeze has stopped, which excludes paused ones.
    active: Vec<String>,
    locks: Vec<OwnedMutexGuard<()>>,
    began: Instant,
    /// The wall-clock time at which all of `active` were frozen.
    frozen_at: Timestamp,
    limit: Duration,
}

impl HeldFreeze {
    /// Waits for the release or the limit, thaws the containers, and returns the result of [`Frozen::thaw`].
    async fn thaw_on_release(
        self,
        released: oneshot::Receiver<()>,
        is_writer: impl Fn(&ContainerRecord) -> bool,
    ) -> Result<Duration, ContainerError> {
        // The limit applies only if there are writers.
        let is_in_time = if self.writers.is_empty() {
            let _released_or_dropped = released.await;
            true
        } else {
            let deadline = self.began + self.limit;
            tokio::time::timeout_at(deadline.into(), released).await.is_ok()
        };
        let has_new_writer = self.has_new_writer(&is_writer);
        let thawed = thaw_all(&self.base, &self.active).await;
        drop(self.locks);
        let elapsed = self.began.elapsed();
        let was_thawed_by_keeper = thawed.is_err() && elapsed >= self.limit;
        if !is_in_time || was_thawed_by_keeper {
            return Err(limit_error(self.limit));
        }
        if let Err(error) = thawed {
            return Err(ContainerError::Failed(format!(
                "could not thaw a container after the snapshot: {error}"
            )));
        }
        if has_new_writer {
            return Err(ContainerError::Failed(
                "a container started or stopped during the snapshot".to_owned(),
            ));
        }
        Ok(if self.active.is_empty() {
            Duration::ZERO
        } else {
            elapsed
        })
    }

    /// Returns whether a writer outside this freeze has run during it.
    fn has_new_writer(&self, is_writer: &impl Fn(&ContainerRecord) -> bool) -> bool {
        let views = self.base.containers.all();
        let until = now();
        views.into_iter().any(|view| {
            let is_new = !self.writers.contains(&view.record.id);
            is_new && has_run_between(&view.state, self.frozen_at, until) && is_writer(&view.record)
        })
    }
}

/// Returns whether a container is running, or its process exited in this period.
fn has_run_between(state: &RunState, since: Timestamp, until: Timestamp) -> bool {
    let RunState::Exited(exit) = state else {
        return state.is_running();
    };
    // A failed start has no start time, and a failed restart has no duration.
    let has_run = exit.started_at != Timestamp::default() && exit.started_at != exit.finished_at;
    has_run && (since..=until).contains(&exit.finished_at)
}

/// Returns the IDs of the running containers that `is_writer` selects. They are sorted, so that two freezes take their
/// locks in the same order.
fn running_writers(base: &Base, is_writer: &impl Fn(&ContainerRecord) -> bool) -> BTreeSet<String> {
    let writers = base
        .containers
        .all()
        .into_iter()
        .filter(|view| view.state.is_running() && is_writer(&view.record));
    writers.map(|view| view.record.id.clone()).collect()
}

/// Freezes the containers for at most `limit`.
async fn freeze_all(base: &Arc<Base>, ids: &[String], limit: Duration) -> Result<(), ContainerError> {
    change_all(base, ids, FreezerChange::Freeze(limit)).await
}

/// Thaws the containers. Fails if the keeper has already ended the freeze of one, for example at the limit or to kill it.
async fn thaw_all(base: &Arc<Base>, ids: &[String]) -> Result<(), ContainerError> {
    change_all(base, ids, FreezerChange::Thaw).await
}

#[derive(Clone, Copy)]
enum FreezerChange {
    Freeze(Duration),
    Thaw,
}

/// Asks the keeper to change each container. A failure does not skip the others.
async fn change_all(base: &Arc<Base>, ids: &[String], change: FreezerChange) -> Result<(), ContainerError> {
    let base = Arc::clone(base);
    let ids = ids.to_vec();
    threads::unbounded(move || {
        let mut outcome = Ok(());
        for id in &ids {
            // A failed health check is ignored if this count changed while it ran. It may overlap either end of a freeze.
            base.containers.count_freeze(id);
            let id = runtime_id(id)?;
            let changed = match change {
                FreezerChange::Freeze(limit) => base.keeper.freeze(&id, limit),
                FreezerChange::Thaw => base.keeper.thaw(&id),
            };
            outcome = outcome.and(changed);
        }
        Ok(outcome?)
    })
    .await
}

fn limit_error(limit: Duration) -> ContainerError {
    ContainerError::Failed(format!(
        "the freeze reached its limit of {limit:?}: raise shoal.snapshot.max-freeze, or keep the data on XFS or btrfs"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ExitInfo;

    #[test]
    fn a_run_that_ends_during_the_freeze_counts_but_a_failed_start_does_not() {
        for (started, finished, expected) in [
            (12, 15, true),
            (5, 15, true),
            (5, 8, false),
            (0, 15, false),
            (15, 15, false),
        ] {
            let state = RunState::Exited(ExitInfo {
                started_at: Timestamp(started),
                finished_at: Timestamp(finished),
                ..ExitInfo::unobserved("")
            });
            assert_eq!(
                has_run_between(&state, Timestamp(10), Timestamp(20)),
                expected,
                "{state:?}"
            );
        }
    }
}
