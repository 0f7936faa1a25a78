//! The images that this host can serve, and the bounded selection of them that the leader is told about.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{AssignmentSet, HeldImage, ImageDigest, Platform, REPORTED_IMAGES_MAX};

/// The image store's contents, as last reported by the shell.
#[derive(Debug, Clone, Default)]
pub(crate) struct Holdings {
    /// Newest first.
    images: Vec<(ImageDigest, HeldImage)>,
    /// Images that local tasks can use but that cannot be served to peers. They are not reported to the leader.
    pub(crate) unservable: BTreeSet<ImageDigest>,
    /// The selection that was last sent in this session.
    reported: Option<BTreeMap<ImageDigest, HeldImage>>,
    /// Whether the selection may have changed since it was last computed.
    is_stale: bool,
}

impl Holdings {
    pub(crate) fn set(&mut self, images: Vec<(ImageDigest, HeldImage)>) {
        self.images = images;
        self.is_stale = true;
    }

    /// Records an image that has just arrived, in case the shell has not listed it yet. Otherwise the leader would see
    /// neither a download nor a copy, and send another node to the registry.
    pub(crate) fn add(&mut self, digest: ImageDigest, image: HeldImage) {
        if !self.unservable.contains(&digest) && self.images.iter().all(|(held, _)| *held != digest) {
            self.images.insert(0, (digest, image));
            self.is_stale = true;
        }
    }

    pub(crate) fn has(&self, digest: ImageDigest, platform: &Platform) -> bool {
        self.unservable.contains(&digest)
            || self
                .images
                .iter()
                .any(|(held, image)| *held == digest && image.serves(platform))
    }

    pub(crate) fn reset_session(&mut self) {
        self.reported = None;
    }

    /// Notes that the assignments have changed. The selection prefers their images, so it may change too, but only if
    /// there are more images than a report can hold.
    pub(crate) fn assignments_changed(&mut self) {
        self.is_stale |= self.images.len() > REPORTED_IMAGES_MAX;
    }

    /// Returns the selection if the leader does not have it: the images in the assignments, then the newest others.
    pub(crate) fn take_report(&mut self, assignments: &AssignmentSet) -> Option<BTreeMap<ImageDigest, HeldImage>> {
        let was_stale = std::mem::take(&mut self.is_stale);
        if !was_stale && self.reported.is_some() {
            return None;
        }
        let of_tasks = assignments.tasks.values().flat_map(|assigned| assigned.images());
        let used: BTreeSet<ImageDigest> = of_tasks
            .chain(&assignments.kept_images)
            .filter_map(|image| ImageDigest::of_reference(image))
            .collect();
        let mut ranked: Vec<_> = self.images.iter().collect();
        // The used images come first. The sort is stable, so each group stays newest first.
        ranked.sort_by_key(|(digest, _)| !used.contains(digest));
        let selection: BTreeMap<_, _> = ranked.into_iter().take(REPORTED_IMAGES_MAX).cloned().collect();
        if self.reported.as_ref() == Some(&selection) {
            return None;
        }
        self.reported = Some(selection.clone());
        Some(selection)
    }
}
