//! Finds the results of steps by key: in this build, in the build cache, and in the histories of `--cache-from` images.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;
use shoal_image::{Digest, HistoryEntry, ImageStore, LayerChain, NewCacheRecord};
use tokio::sync::OnceCell;

use crate::error::BuildError;
use crate::request::{BuildRequest, CacheMode};

pub(super) struct Cache {
    images: ImageStore,
    uses_records: bool,
    /// The history entries of the `--cache-from` images, each with the layers up to it.
    imported: Vec<(HistoryEntry, LayerChain)>,
    /// Stages often begin alike. If each ran such a step, the next build would find only one of the results.
    in_build: Mutex<HashMap<Digest, OutcomeCell>>,
    records: Mutex<Vec<NewCacheRecord>>,
}

type OutcomeCell = Arc<OnceCell<Result<Outcome, BuildError>>>;

#[derive(Debug, Clone)]
pub(super) struct Outcome {
    pub(super) chain: LayerChain,
    /// When the step ran. It is part of the image, so a cached step keeps it.
    pub(super) created: String,
    pub(super) cached: bool,
}

/// Hashes a step's inputs.
pub(super) fn key(inputs: &impl Serialize) -> Result<Digest, BuildError> {
    let json = serde_json::to_vec(&(KEY_VERSION, inputs)).map_err(std::io::Error::from);
    Ok(Digest::sha256(&json.map_err(BuildError::io("compute a cache key"))?))
}

/// Returns the comment by which `--cache-from` recognizes a step in an image's history. It covers the resulting layers
/// too, so that it stops matching if they are squashed or otherwise rewritten.
pub(super) fn history_comment(key: &Digest, result: &LayerChain) -> String {
    let digest = Digest::sha256(format!("{key} {}", result.id().map_or("", Digest::as_str)).as_bytes());
    format!("{COMMENT_PREFIX}{}", &digest.hex()[..32])
}

impl Cache {
    pub(super) async fn open(images: &ImageStore, request: &BuildRequest) -> Result<Self, BuildError> {
        let mut imported = Vec::new();
        for record in request.cache_from.iter().filter_map(|name| images.inspect(name).ok()) {
            let ((chain, config), mut layers) = (images.open_image(&record.id).await?, 0);
            for entry in config.history {
                layers += usize::from(!entry.empty_layer);
                if entry.comment.starts_with(COMMENT_PREFIX) {
                    imported.push((entry, chain.prefix(layers)));
                }
            }
        }
        let (in_build, records) = Default::default();
        Ok(Self { images: images.clone(), uses_records: request.cache == CacheMode::Use, imported, in_build, records })
    }

    /// Returns the known result of a step on `base`, or awaits `work` and records its result under `description`.
    pub(super) async fn get_or_run(
        &self,
        key: &Digest,
        (base, description): (&LayerChain, &str),
        ignores_cache: bool,
        work: impl Future<Output = Result<Outcome, BuildError>>,
    ) -> Result<Outcome, BuildError> {
        let cell =
            Arc::clone(self.in_build.lock().unwrap_or_else(PoisonError::into_inner).entry(key.clone()).or_default());
        let find_or_run = || async {
            if !ignores_cache && let Some(outcome) = self.find(key, base) {
                return Ok(outcome);
            }
            let outcome = work.await?;
            self.records.lock().unwrap_or_else(PoisonError::into_inner).push(NewCacheRecord {
                key: key.clone(),
                description: description.to_owned(),
                created: outcome.created.clone(),
                base: base.clone(),
                chain: outcome.chain.clone(),
            });
            Ok(outcome)
        };
        cell.get_or_init(find_or_run).await.clone()
    }

    /// Returns the records of the steps that ran. Imported results have none, because only this build trusts them.
    pub(super) fn take_records(&self) -> Vec<NewCacheRecord> {
        std::mem::take(&mut self.records.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn find(&self, key: &Digest, base: &LayerChain) -> Option<Outcome> {
        if self.uses_records
            && let Some(hit) = self.images.cached(key, base)
        {
            return Some(Outcome { chain: hit.chain, created: hit.created, cached: true });
        }
        let (entry, chain) =
            self.imported.iter().find(|(entry, chain)| entry.comment == history_comment(key, chain))?;
        let extends_base = chain.prefix(base.len()).id() == base.id() && chain.len() <= base.len() + 1;
        extends_base.then_some(Outcome { chain: chain.clone(), created: entry.created.clone()?, cached: true })
    }
}

/// Raise it when equal inputs begin to give different results.
const KEY_VERSION: u32 = 1;
const COMMENT_PREFIX: &str = "shoal.build ";
