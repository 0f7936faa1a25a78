//! Freezes the containers that write to a snapshot's directories.
//!
//! Unlike a pause, a freeze is invisible to clients. It holds the containers' locks, so their requests wait for it. The
//! keeper ends it at its limit, even if this process has died.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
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
        if let Err(error) = set_frozen(&base, &active, Some(limit)).await {
            let _not_all_frozen = set_frozen(&base, &active, None).await;
            return Err(if began.elapsed() >= limit {
                limit_error(limit)
            } else {
                error
            });
        }
        let (release, released) = oneshot::channel();
        let outcome = shoal_spawn::spawn(async move {
            // Wait for the thaw. The limit applies only if there are writers.
            let is_in_time = if writers.is_empty() {
                released.await.is_ok()
            } else {
                tokio::time::timeout_at((began + limit).into(), released).await.is_ok()
            };
            let has_new_writer = !running_writers(&base, &is_writer).is_subset(&writers);
            let thawed = set_frozen(&base, &active, None).await;
            drop(locks);
            let was_thawed_by_keeper = thawed.is_err() && began.elapsed() >= limit;
            if !is_in_time || was_thawed_by_keeper {
                return Err(limit_error(limit));
            }
            if has_new_writer || thawed.is_err() {
                return Err(ContainerError::Failed(
                    "a container started or stopped during the snapshot".to_owned(),
                ));
            }
            Ok(if active.is_empty() {
                Duration::ZERO
            } else {
                began.elapsed()
            })
        });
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

/// Freezes the containers for at most `limit`, or thaws them if that is `None`. A failure does not skip the others.
async fn set_frozen(base: &Arc<Base>, ids: &[String], limit: Option<Duration>) -> Result<(), ContainerError> {
    let base = Arc::clone(base);
    let ids = ids.to_vec();
    threads::unbounded(move || {
        let mut outcome = Ok(());
        for id in &ids {
            base.containers.count_freeze(id);
            let id = runtime_id(id)?;
            let changed = match limit {
                Some(limit) => base.keeper.freeze(&id, limit),
                None => base.keeper.thaw(&id),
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
