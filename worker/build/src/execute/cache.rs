//! Finds the results of steps by key: in the build cache, in the histories of `--cache-from` images, and in the builds
//! that are running.
//!
//! Stages often begin alike, and Compose and bake build several targets of one Dockerfile at once. Such a step runs
//! once, so that the images share its layer and the next build finds the result that all of them used.

use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;
use shoal_image::{Digest, HistoryEntry, LayerChain, NewCacheRecord};
use tokio_util::sync::CancellationToken;

use crate::error::BuildError;
use crate::request::{BuildRequest, CacheMode};
use crate::resources::{BuildResources, Lock, NamedLocks, Outcome};

/// One build's view of the known results of steps.
pub(super) struct Cache {
    resources: Arc<BuildResources>,
    cancel: CancellationToken,
    /// Whether the build may use the build cache and the results of other builds.
    uses_records: bool,
    /// The history entries of the `--cache-from` images, each with the layers up to it.
    imported: Vec<(HistoryEntry, LayerChain)>,
    /// Takes the place of [`BuildResources::steps`] for the steps that must not use the results of other builds.
    private_steps: NamedLocks<Option<Outcome>>,
    /// The steps that ran. Their locks keep the results available until the records are saved.
    executed: Mutex<Vec<(NewCacheRecord, Lock<Option<Outcome>>)>>,
}

/// Hashes a step's inputs.
pub(super) fn key(inputs: &impl Serialize) -> Result<Digest, BuildError> {
    let json = serde_json::to_vec(&(KEY_VERSION, inputs)).map_err(std::io::Error::from);
    Ok(Digest::sha256(&json.map_err(BuildError::io("compute a cache key"))?))
}

/// Returns the comment by which `--cache-from` recognizes a step in an image's history. It covers the resulting layers
/// too, so that it stops matching if they are squashed or otherwise rewritten.
pub(super) fn history_comment(key: &Digest, result: &LayerChain) -> String {
    let chain_id = result.id().map_or("", Digest::as_str);
    let digest = Digest::sha256(format!("{key} {chain_id}").as_bytes());
    format!("{COMMENT_PREFIX}{}", &digest.hex()[..32])
}

impl Cache {
    pub(super) async fn open(
        resources: Arc<BuildResources>,
        request: &BuildRequest,
        cancel: CancellationToken,
    ) -> Result<Self, BuildError> {
        let images = &resources.images;
        let mut imported = Vec::new();
        for record in request.cache_from.iter().filter_map(|name| images.inspect(name).ok()) {
            let (chain, config) = images.open_image(&record.id).await?;
            let mut layers = 0;
            for entry in config.history {
                layers += usize::from(!entry.empty_layer);
                if entry.comment.starts_with(COMMENT_PREFIX) {
                    imported.push((entry, chain.prefix(layers)));
                }
            }
        }
        Ok(Self {
            resources,
            cancel,
            uses_records: request.cache == CacheMode::Use,
            imported,
            private_steps: NamedLocks::default(),
            executed: Mutex::default(),
        })
    }

    /// Returns the known result of a step on `base`, or awaits `work` and records its result under `description`.
    pub(super) async fn get_or_run(
        &self,
        key: &Digest,
        base: &LayerChain,
        description: &str,
        ignores_cache: bool,
        work: impl Future<Output = Result<Outcome, BuildError>>,
    ) -> Result<Outcome, BuildError> {
        let steps = if self.uses_records && !ignores_cache {
            &self.resources.steps
        } else {
            &self.private_steps
        };
        // While another stage or build runs the same step, this waits for the lock, and then finds the outcome in it.
        let lock = steps.get(key.as_str());
        let mut shared_outcome = self
            .cancel
            .run_until_cancelled(lock.lock())
            .await
            .ok_or_else(BuildError::cancelled)?;
        if !ignores_cache && let Some(outcome) = self.find(key, base) {
            return Ok(outcome);
        }
        if let Some(outcome) = shared_outcome.clone() {
            return Ok(Outcome {
                cached: true,
                ..outcome
            });
        }
        let outcome = work.await?;
        *shared_outcome = Some(outcome.clone());
        let record = NewCacheRecord {
            key: key.clone(),
            description: description.to_owned(),
            created: outcome.created.clone(),
            base: base.clone(),
            chain: outcome.chain.clone(),
        };
        self.executed
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((record, Arc::clone(&lock)));
        Ok(outcome)
    }

    /// Returns the records of the steps that ran. Imported results have none, because only this build trusts them.
    pub(super) fn records(&self) -> Vec<NewCacheRecord> {
        self.executed
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .map(|(record, _)| record.clone())
            .collect()
    }

    /// Looks for a step's result in the build cache, and then in the `--cache-from` images.
    fn find(&self, key: &Digest, base: &LayerChain) -> Option<Outcome> {
        if self.uses_records
            && let Some(hit) = self.resources.images.cached(key, base)
        {
            return Some(Outcome {
                chain: hit.chain,
                created: hit.created,
                cached: true,
            });
        }
        let (entry, chain) = self
            .imported
            .iter()
            .find(|(entry, chain)| entry.comment == history_comment(key, chain))?;
        // The imported result must consist of the base's layers and at most one more.
        let extends_base = chain.prefix(base.len()).id() == base.id() && chain.len() <= base.len() + 1;
        if !extends_base {
            return None;
        }
        Some(Outcome {
            chain: chain.clone(),
            created: entry.created.clone()?,
            cached: true,
        })
    }
}

/// Part of every cache key. Raise it when equal inputs begin to give different results, so that old records stop
/// matching.
const KEY_VERSION: u32 = 1;
const COMMENT_PREFIX: &str = "shoal.build ";
