//! What the builds of one daemon share: the engine, the image store, limits, locks and background tasks.

use std::collections::HashMap;
use std::fs::File;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use shoal_engine::Engine;
use shoal_image::{Digest, Downloaded, ImageStore, LayerChain};
use shoal_spawn::spawn_blocking;
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::error::BuildError;
use crate::limits::CONCURRENT_STEPS_MAX;

#[derive(Debug)]
pub(crate) struct BuildResources {
    pub(crate) engine: Engine,
    pub(crate) images: ImageStore,
    pub(crate) step_permits: Semaphore,
    /// The locks of exclusive cache mounts, by ID.
    pub(crate) cache_locks: NamedLocks<()>,
    /// The steps of the running builds, by cache key. A step's lock is held while it runs, and then holds its outcome
    /// for other builds with the same step.
    pub(crate) steps: NamedLocks<Option<Outcome>>,
    /// The remembered digests of `COPY --from` sources. The key is a hash of the source's layers and of the query that
    /// selects its files.
    pub(crate) source_digests: Mutex<HashMap<Digest, [u8; 32]>>,
    pub(crate) tasks: TaskTracker,
}

/// The result of a step.
#[derive(Debug, Clone)]
pub(crate) struct Outcome {
    pub(crate) chain: LayerChain,
    /// When the step ran. It is part of the image, so a cached step keeps it.
    pub(crate) created: String,
    pub(crate) cached: bool,
}

pub(crate) type Lock<T> = Arc<tokio::sync::Mutex<T>>;

/// Locks by name. Each exists, with its value, as long as it is referenced.
#[derive(Debug, Default)]
pub(crate) struct NamedLocks<T>(Mutex<HashMap<String, Weak<tokio::sync::Mutex<T>>>>);

impl<T: Default> NamedLocks<T> {
    pub(crate) fn get(&self, name: &str) -> Lock<T> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock: Lock<T> = locks.get(name).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(name.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

impl BuildResources {
    pub(crate) fn new(engine: Engine, images: ImageStore) -> Self {
        Self {
            engine,
            images,
            step_permits: Semaphore::new(CONCURRENT_STEPS_MAX),
            cache_locks: NamedLocks::default(),
            steps: NamedLocks::default(),
            source_digests: Mutex::default(),
            tasks: TaskTracker::new(),
        }
    }

    /// Creates an unlinked file on the store's file system.
    pub(crate) fn temp_file(&self) -> Result<File, BuildError> {
        let directory = self.images.temp_dir()?;
        File::create_new(directory.path().join("file")).map_err(BuildError::io("create a temporary file"))
    }

    /// Downloads to an unlinked file.
    pub(crate) async fn download(&self, url: &str) -> Result<(File, Downloaded), BuildError> {
        let directory = self.images.temp_dir()?;
        let path = directory.path().join("file");
        let downloaded = self.images.download(url, &path).await?;
        Ok((
            File::open(path).map_err(BuildError::io("open a downloaded file"))?,
            downloaded,
        ))
    }
}

/// Runs `work` on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BuildError> + Send + 'static,
) -> Result<T, BuildError> {
    joined(spawn_blocking(work).await)
}

/// Returns the result of a task. A panic in the task continues in the caller.
pub(crate) fn joined<T>(outcome: Result<Result<T, BuildError>, tokio::task::JoinError>) -> Result<T, BuildError> {
    let error = match outcome {
        Ok(result) => return result,
        Err(error) => error,
    };
    match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        // The task was cancelled, because the runtime is shutting down.
        Err(_) => Err(BuildError::cancelled()),
    }
}
