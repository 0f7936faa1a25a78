//! Runs the image store's collection of unused images that tasks pulled, and tells it which images to keep.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_image::ImageStore;
use shoal_proto::model::{AssignmentSet, KEPT_IMAGES_MAX};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::executor::chain;
use crate::limits::IMAGE_COLLECTION_INTERVAL;

/// Collects images periodically and after each download, while the node is in a swarm.
#[derive(Debug)]
pub(crate) struct ImageCollector {
    pub(crate) store: ImageStore,
    /// The disk usage, in percent, above which images are deleted.
    pub(crate) threshold: u8,
    pub(crate) assignments: watch::Receiver<Arc<AssignmentSet>>,
    pub(crate) downloaded: Arc<Notify>,
}

impl ImageCollector {
    /// Runs until the future is dropped.
    pub(crate) async fn run(self) {
        loop {
            let _elapsed = timeout(IMAGE_COLLECTION_INTERVAL, self.downloaded.notified()).await;
            let keep = images_to_keep(&self.assignments.borrow());
            // The leader's list of images to keep has a maximum length. A full list may omit project files that a
            // revision still needs, so none are deleted then.
            let knows_all_uses = self.assignments.borrow().kept_images.len() < KEPT_IMAGES_MAX;
            if knows_all_uses && let Err(error) = self.store.expire_project_files(keep.clone()).await {
                tracing::warn!(error = chain(&error), "failed to delete unused project files");
            }
            if let Err(error) = self.store.collect_unused(self.threshold, keep).await {
                tracing::warn!(error = chain(&error), "failed to delete unused images");
            }
        }
    }
}

/// Returns the images of the assigned tasks, those that a rollback would need, and the copies that the leader relies on.
pub(crate) fn images_to_keep(set: &AssignmentSet) -> Vec<String> {
    let of_tasks = set.tasks.values().flat_map(|assigned| assigned.images());
    let distinct: BTreeSet<&String> = of_tasks.chain(&set.kept_images).collect();
    distinct.into_iter().cloned().collect()
}
