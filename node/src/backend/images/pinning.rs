//! Chooses the digest to which a service's image is pinned: the registry's, or that of this manager's own copy.
//!
//! An image that is in no registry is pinned by its ID, and the nodes fetch it from each other. Invariant: while a tag
//! points to the same image, neither a push nor an outage of the registry changes the digest that its services use.

use std::collections::BTreeSet;

use shoal_api::types::AuthConfig;
use shoal_image::{Digest, Distribution, ImageError, ImageRecord, Reference, RegistryAuth};
use shoal_manager::image_chosen_at;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{ContainerSpec, MountKind, NodeView, Service, ServiceView, Timestamp};

use super::{Images, registry_auth};

/// The digests of the local image that a reference names.
#[derive(Debug)]
struct LocalDigests {
    id: Digest,
    /// The digests with which the image was pulled from or pushed to the reference's repository.
    in_registry: Vec<Digest>,
}

impl LocalDigests {
    fn new(reference: &Reference, image: &ImageRecord) -> Self {
        let names = image.repo_digests.iter().filter_map(|name| Reference::parse(name).ok());
        let digests = names
            .filter(|name| name.name() == reference.name())
            .filter_map(|name| name.digest().cloned());
        Self {
            id: image.id.0.clone(),
            in_registry: digests.filter(|digest| *digest != image.id.0).collect(),
        }
    }

    /// Returns the digest to use when the registry does not answer, or `None` if the local image must not be used.
    /// `pinned` has the digests that services already use for the tag, and one of those is preferred.
    fn fallback(&self, pinned: &BTreeSet<Digest>) -> Option<&Digest> {
        let in_use = self
            .in_registry
            .iter()
            .chain([&self.id])
            .find(|digest| pinned.contains(*digest));
        if in_use.is_some() {
            return in_use;
        }
        match self.in_registry.first() {
            None => Some(&self.id),
            Some(digest) if pinned.is_empty() => Some(digest),
            // Services use another digest. A task's pull does not move local tags, so this copy may be older than the
            // image that they run.
            Some(_) => None,
        }
    }

    /// Returns whether the registry's digest is that of this image, which services still know only by its ID.
    fn is_pinned_by_id(&self, registry_digest: &Digest, pinned: &BTreeSet<Digest>) -> bool {
        self.in_registry.contains(registry_digest) && pinned.contains(&self.id) && !pinned.contains(registry_digest)
    }
}

/// Returns whether a node predates format version 5, since which nodes fetch images from each other.
fn cannot_fetch_from_peers(view: &NodeView) -> bool {
    let description = &view.node.description;
    // A node without a hostname is still joining.
    let has_reported_version = !description.hostname.is_empty();
    has_reported_version && description.format_version < FormatVersion::V5
}

/// Returns the digests that services already use for the name and tag of `reference`.
fn pinned_digests(services: &[ServiceView], reference: &Reference) -> BTreeSet<Digest> {
    let mut pinned = BTreeSet::new();
    for view in services {
        for name in view.service.spec.task.container.images() {
            let Ok(used) = Reference::parse(name) else { continue };
            if used.name() == reference.name() && used.tag() == reference.tag() {
                pinned.extend(used.digest().cloned());
            }
        }
    }
    pinned
}

impl Images {
    /// Describes the image for a service. Fails with the registry's error if there is no usable local image either.
    pub(super) async fn find_pin(
        &self,
        reference: &Reference,
        auth: Option<RegistryAuth>,
    ) -> Result<Distribution, ImageError> {
        let found = self.worker.images().distribution(reference, auth).await;
        match self.local_pin(reference, found.as_ref().ok()).await {
            Some(local) => Ok(local),
            None => found,
        }
    }

    /// Returns the local image's description if a service should use it instead of the registry's.
    /// `from_registry` is `None` if the lookup there has failed.
    async fn local_pin(&self, reference: &Reference, from_registry: Option<&Distribution>) -> Option<Distribution> {
        let image = self.worker.images().resolve_local(reference)?;
        // An image that was pulled has a manifest.
        let is_built_here = image.manifest.is_none();
        let prefers_registry = !is_built_here || reference.digest().is_some();
        if from_registry.is_some() && prefers_registry {
            return None;
        }
        let control = self.swarm.control().ok()?;
        let nodes = control.nodes().await.ok()?;
        if nodes.iter().any(cannot_fetch_from_peers) {
            return None;
        }
        let services = control.services().await.ok()?;
        let pinned = pinned_digests(&services, reference);
        let local = LocalDigests::new(reference, &image);
        let digest = match (from_registry, reference.digest()) {
            // The image has been pushed since services were pinned to its ID. They keep that pin.
            (Some(pushed), _) if local.is_pinned_by_id(&pushed.descriptor.digest, &pinned) => &local.id,
            (Some(_), _) => return None,
            (None, Some(requested)) => requested,
            (None, None) => local.fallback(&pinned)?,
        };
        self.worker.images().local_distribution(digest).await
    }

    /// Pins the images that a spec mounts, which clients leave as they are. If a lookup fails, the mount keeps the digest
    /// that it has in the `current` spec. Returns a warning for each image that stays unpinned.
    pub(in crate::backend) async fn pin_mounts(
        &self,
        spec: &mut ContainerSpec,
        current: Option<&ContainerSpec>,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut mounts = std::mem::take(&mut spec.mounts);
        for mount in &mut mounts {
            let MountKind::Image { source, .. } = &mut mount.kind else {
                continue;
            };
            let Ok(reference) = Reference::parse(source) else {
                continue;
            };
            if reference.digest().is_some() {
                continue;
            }
            let auth = spec
                .credentials_for(source)
                .and_then(|stored| RegistryAuth::decode(&stored.registry_auth.0));
            let prefix = format!("{source}@");
            let earlier = current.and_then(|current| current.images().find(|image| image.starts_with(&prefix)));
            match (self.find_pin(&reference, auth).await, earlier) {
                (Ok(found), _) => *source = format!("{prefix}{}", found.descriptor.digest),
                (Err(_), Some(earlier)) => source.clone_from(earlier),
                (Err(error), None) => warnings.push(format!(
                    "the mounted image {source} has no digest, so each node pulls it on its own: {error}"
                )),
            }
        }
        spec.mounts = mounts;
        warnings
    }

    /// Returns whether the tag of the service's image names another image here, and was set before the service got its
    /// own. If the store cannot be read, it assumes so.
    pub(in crate::backend) async fn has_outdated_tag(&self, service: &Service) -> bool {
        let Some(tagged) = self.other_image_with_tag(&service.spec.task.container.image) else {
            return false;
        };
        let Ok(control) = self.swarm.control() else { return true };
        let Ok(tables) = control.tables().await else {
            return true;
        };
        // A tag's time has only whole seconds.
        let tagged_before = Timestamp((tagged.last_tag_time + 1).saturating_mul(1_000_000_000));
        tagged_before <= image_chosen_at(&tables, service)
    }

    /// Returns the local image that has the tag of a pinned reference, unless that is the pinned image itself.
    fn other_image_with_tag(&self, pinned: &str) -> Option<ImageRecord> {
        let reference = Reference::parse(pinned).ok()?;
        let tag = reference.at_tag(reference.tag()?).ok()?;
        let image = self.worker.images().resolve_local(&tag)?;
        (reference.digest() != Some(&image.id.0)).then_some(image)
    }

    /// Returns whether a service's image has a tag and is pinned to an image that is in no registry.
    pub(in crate::backend) async fn is_pinned_locally(&self, image: &str, auth: AuthConfig) -> bool {
        let Ok(reference) = Reference::parse(image) else {
            return false;
        };
        let (Some(tag), Some(digest)) = (reference.tag(), reference.digest()) else {
            return false;
        };
        if let Some(id) = self.worker.images().find_by_digest(digest) {
            // The pin is local if it is the image's ID rather than the digest of a manifest.
            return id.0 == *digest;
        }
        // This manager lacks the pinned image. That matters only if it has built another one under the tag.
        let tagged = reference
            .at_tag(tag)
            .ok()
            .and_then(|tagged| self.worker.images().resolve_local(&tagged));
        let has_local_build = tagged.is_some_and(|image| LocalDigests::new(&reference, &image).in_registry.is_empty());
        if !has_local_build {
            return false;
        }
        // The pin is local if the registry does not deliver it. An unreachable registry proves nothing, except for
        // Docker Hub: every name without a registry stands for it, and an isolated swarm never reaches it.
        let found = self.worker.images().distribution(&reference, registry_auth(auth)).await;
        found.is_err_and(|error| !error.is_unreachable() || reference.registry() == "docker.io")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(name: &str) -> Digest {
        Digest::sha256(name.as_bytes())
    }

    fn digests<T: FromIterator<Digest>>(names: &str) -> T {
        names.split_whitespace().map(digest).collect()
    }

    #[test]
    fn without_the_registry_a_service_keeps_its_digest_unless_the_image_was_rebuilt() {
        for (in_registry, pinned, expected) in [
            ("", "", Some("id")),
            ("", "older", Some("id")),
            ("manifest", "", Some("manifest")),
            ("manifest", "id", Some("id")),
            ("index manifest", "manifest other", Some("manifest")),
            ("manifest", "newer", None),
        ] {
            let local = LocalDigests {
                id: digest("id"),
                in_registry: digests(in_registry),
            };
            assert_eq!(
                local.fallback(&digests(pinned)),
                expected.map(digest).as_ref(),
                "{in_registry}; {pinned}"
            );
        }
    }

    #[test]
    fn a_push_does_not_change_the_digest_of_a_service() {
        let local = LocalDigests {
            id: digest("id"),
            in_registry: digests("manifest"),
        };
        assert!(local.is_pinned_by_id(&digest("manifest"), &digests("id")));
        for (found, pinned) in [("manifest", ""), ("manifest", "id manifest"), ("newer", "id")] {
            assert!(
                !local.is_pinned_by_id(&digest(found), &digests(pinned)),
                "{found}; {pinned}"
            );
        }
    }
}
