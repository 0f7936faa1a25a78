//! Freezes the containers that write to a snapshot's directories.
//!
//! Unlike a pause, a freeze is invisible to clients. It holds the containers' locks, so their requests wait for it. The
//! keeper ends it at its limit, even if this process has died.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::task::JoinHandle;

use crate::base::Base;
use crate::keeper::runtime_id;
use crate::{ContainerError, ContainerRecord, threads};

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
            limit,
        };
        let outcome = shoal_spawn::spawn(freeze.thaw_on_release(released, is_writer));
        Ok(Self { release, outcome })
    }

    /// Thaws the containers, and returns how long they were frozen.
    ///
    /// # Errors
    /// Fails if a writer may have run since the freeze began.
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
        let has_new_writer = !running_writers(&self.base, &is_writer).is_subset(&self.writers);
        let thawed = thaw_all(&self.base, &self.active).await;
        drop(self.locks);
        let elapsed = self.began.elapsed();
        let was_thawed_by_keeper = thawed.is_err() && elapsed >= self.limit;
        if !is_in_time || was_thawed_by_keeper {
            return Err(limit_error(self.limit));
        }
        if has_new_writer || thawed.is_err() {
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
