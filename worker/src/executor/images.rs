//! Implements the executor's trait for images, with the image store and the peer service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_boxed_async::boxed_async;
use shoal_image::{
    ImageError, ImageId, ImageStore, Progress, PullOptions, PullOrigin, PullTotals, Reference, RegistryAuth,
};
use shoal_proto::model::{HeldImage, ImageDigest, ImageGrant, ImagePeer, Platform, PullCredentials};
use shoal_syntax::project_files;
use shoal_worker_core::{Failure, Input};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, interval_at};

use super::failure::{fatal, temporary};
use super::traits::Images;
use crate::limits::{PULL_PROGRESS_QUEUE_CAPACITY, PULL_REPORT_INTERVAL};
use crate::peer_images::{FetchError, PeerImages};

/// The image store, with the pull policy of services.
#[derive(Debug, Clone)]
pub(crate) struct StoreImages {
    pub(crate) store: ImageStore,
    pub(crate) peers: PeerImages,
    /// Use a local image without contacting the registry.
    pub(crate) prefer_offline: bool,
    /// Wakes the image collector after a download.
    pub(crate) downloaded: Arc<Notify>,
}

#[boxed_async]
impl Images for StoreImages {
    async fn ensure(
        &self,
        image: &str,
        credentials: Option<&PullCredentials>,
        report: &(dyn Fn(String) + Send + Sync),
    ) -> Result<String, Failure> {
        let reference = Reference::parse(image).map_err(|error| fatal(&error))?;
        let local_copy = || find_local(&self.store, &reference).map(|id| id.to_string());
        // A digest is immutable, so a local copy is always current.
        let is_local_copy_enough = self.prefer_offline || reference.digest().is_some();
        if is_local_copy_enough && let Some(id) = local_copy() {
            return Ok(id);
        }
        // No registry has an image of project files. It can only arrive from a client or another node.
        if project_files::is_reference(image) {
            return Err(temporary(&ImageError::NoSuchImage(image.to_owned())));
        }
        let auth = credentials.and_then(|credentials| RegistryAuth::decode(&credentials.registry_auth.0));
        let (progress, updates) = mpsc::channel(PULL_PROGRESS_QUEUE_CAPACITY);
        let pull = self.store.pull(
            &reference,
            PullOptions {
                auth,
                origin: PullOrigin::Task,
                ..PullOptions::default()
            },
            Some(progress),
        );
        let (pulled, ()) = tokio::join!(pull, report_progress(updates, report));
        match pulled {
            Ok(pulled) => {
                if !pulled.up_to_date {
                    self.downloaded.notify_one();
                }
                Ok(pulled.id.to_string())
            }
            Err(error) => match local_copy() {
                Some(id) => {
                    let reason = super::chain(&error);
                    tracing::warn!(image, %reason, "failed to pull the image; using the local copy");
                    Ok(id)
                }
                None => {
                    let mut failure = pull_failure(&error);
                    // The store does not know under which names such an image would be found.
                    if !self.store.unreadable().is_empty() {
                        failure.message += "; this node has a damaged image, which may be this one";
                    }
                    Err(failure)
                }
            },
        }
    }

    async fn fetch(
        &self,
        image: &str,
        peer: &ImagePeer,
        report: &(dyn Fn(String) + Send + Sync),
    ) -> Result<String, FetchError> {
        let (progress, updates) = mpsc::channel(PULL_PROGRESS_QUEUE_CAPACITY);
        let (fetched, ()) = tokio::join!(
            self.peers.fetch(image, peer, progress),
            report_progress(updates, report)
        );
        self.downloaded.notify_one();
        fetched.map(|id| id.to_string())
    }

    fn set_grants(&self, grants: BTreeSet<ImageGrant>) {
        self.peers.set_grants(grants);
    }

    fn held(&self) -> Vec<Input> {
        let unservable = self
            .store
            .unsendable()
            .iter()
            .filter_map(|digest| digest.as_str().parse().ok())
            .collect();
        vec![
            Input::ImagesHeld(by_digest(self.store.held())),
            Input::ImagesUnservable(unservable),
        ]
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.store.changes()
    }
}

/// Finds an image by its name, or by its digest under any name.
pub(super) fn find_local(store: &ImageStore, reference: &Reference) -> Option<ImageId> {
    let by_name = store.resolve_local(reference).map(|record| record.id);
    by_name.or_else(|| store.find_by_digest(reference.digest()?))
}

/// Classifies a failed pull. Only an unreachable registry is retried. A host name that does not resolve is usually a
/// mistake, and retrying would only delay the report.
fn pull_failure(error: &ImageError) -> Failure {
    if error.is_unreachable() && !error.is_unresolvable() {
        temporary(error)
    } else {
        fatal(error)
    }
}

/// Reports a pull's progress periodically until it ends.
async fn report_progress(mut updates: mpsc::Receiver<Progress>, report: &(dyn Fn(String) + Send + Sync)) {
    let mut totals = PullTotals::default();
    let mut due = interval_at(Instant::now() + PULL_REPORT_INTERVAL, PULL_REPORT_INTERVAL);
    loop {
        tokio::select! {
            progress = updates.recv() => match progress {
                Some(progress) => totals.record(progress),
                None => return,
            },
            _ = due.tick() => report(totals.sample(PULL_REPORT_INTERVAL).to_string()),
        }
    }
}

/// Groups the images by digest, so that the platforms of one multi-platform index become one entry. Keeps the order.
fn by_digest(images: Vec<shoal_image::HeldImage>) -> Vec<(ImageDigest, HeldImage)> {
    let mut merged: Vec<(ImageDigest, HeldImage)> = Vec::new();
    let mut positions = BTreeMap::new();
    for image in images {
        let Ok(digest) = image.digest.as_str().parse::<ImageDigest>() else {
            continue;
        };
        let position = *positions.entry(digest).or_insert(merged.len());
        let is_new_digest = position == merged.len();
        if is_new_digest {
            let held = HeldImage {
                platforms: Vec::new(),
                in_registry: image.in_registry,
            };
            merged.push((digest, held));
        }
        if let Some(platform) = image.platform {
            let (_, held) = &mut merged[position];
            held.platforms.push(Platform {
                architecture: platform.architecture,
                os: platform.os,
            });
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use shoal_worker_core::FailureKind;

    use super::*;

    #[test]
    fn a_pull_is_not_retried_if_the_name_of_the_registry_does_not_resolve() {
        let kind = |cause: &str| {
            let (registry, url) = ("registry.example".to_owned(), "https://registry.example/v2/".to_owned());
            let source = Arc::new(std::io::Error::other(cause));
            pull_failure(&ImageError::Unreachable {
                registry,
                url,
                hint: "",
                source,
            })
            .kind
        };
        assert_eq!(
            kind("dns error: failed to lookup address information"),
            FailureKind::Fatal
        );
        assert_eq!(kind("tcp connect error: Connection refused"), FailureKind::Temporary);
    }
}
