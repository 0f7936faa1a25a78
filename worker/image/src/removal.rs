//! Removes images and their names, following Docker's rules and messages.
//!
//! Removing one of several names only untags the image; removing the last name deletes it. An image in use can be
//! removed only with `force`, which removes just its names. Its layers remain until the containers are gone and it is
//! removed again.

use std::collections::BTreeSet;

use super::{
    digest::ImageId,
    error::ImageError,
    index::{Snapshot, Writer},
    record::ImageRecord,
    reference::Reference,
    store::{ImageStore, Inner},
};

/// One effect of a removal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Removed {
    /// A name was removed. Holds its familiar form.
    Untagged(String),
    /// The image was deleted.
    Deleted(ImageId),
}

impl ImageStore {
    /// Removes a name, and the image too if that was its last name. Given an ID or ID prefix, removes the image and all
    /// its names.
    ///
    /// # Errors
    /// Fails if the image does not exist. Without `force`, also fails if it is in use or has names in several
    /// repositories.
    pub async fn remove(&self, image: &str, force: bool) -> Result<Vec<Removed>, ImageError> {
        self.remove_except(image, force, BTreeSet::new()).await
    }

    /// Like [`Self::remove`], but deletes an image in `spare_copies` only with `force`. Those are the images that this
    /// node keeps for the rest of the swarm.
    pub async fn remove_except(
        &self,
        image: &str,
        force: bool,
        spare_copies: BTreeSet<ImageId>,
    ) -> Result<Vec<Removed>, ImageError> {
        let image = image.to_owned();
        self.blocking(move |inner| {
            let removed = inner.remove(&mut inner.index.write(), &image, force, &spare_copies)?;
            inner.finish_removal(&removed)?;
            Ok(removed)
        })
        .await
    }
}

/// Result of [`ImageStore::prune`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// For each image, its names followed by the image itself.
    pub removed: Vec<Removed>,
    /// Bytes of layer data reclaimed.
    pub bytes: u64,
}

impl ImageStore {
    /// Removes every unused image that matches the predicate, with all its names. A matching image that is in use
    /// loses all but one of its tags.
    pub async fn prune(
        &self,
        should_remove: impl Fn(&ImageRecord) -> bool + Send + 'static,
    ) -> Result<Pruned, ImageError> {
        self.blocking(move |inner| {
            let mut writer = inner.index.write();
            let size_before = writer.snapshot().layers_size();
            // Hold the lock throughout so that no container starts using one of these images.
            let uses = inner.uses.lock();
            let used: BTreeSet<&ImageId> = uses.values().flatten().collect();
            let records: Vec<ImageRecord> = writer.snapshot().records().collect();
            let mut removed = Vec::new();
            for ImageRecord { id, .. } in records.into_iter().filter(|record| should_remove(record)) {
                let names: Vec<Reference> = writer.snapshot().names_of(&id).cloned().collect();
                let removal = if used.contains(&id) {
                    RemovalPlan {
                        names: surplus_names(&names),
                        image: false,
                    }
                } else {
                    RemovalPlan { names, image: true }
                };
                removed.extend(inner.apply_removal(&mut writer, &id, &removal)?);
            }
            let bytes = size_before - writer.snapshot().layers_size();
            drop(uses);
            drop(writer);
            inner.finish_removal(&removed)?;
            Ok(Pruned { removed, bytes })
        })
        .await
    }
}

impl Inner {
    /// Resolves the name or ID in `text`, plans the removal and applies it.
    fn remove(
        &self,
        writer: &mut Writer<'_>,
        text: &str,
        force: bool,
        spare_copies: &BTreeSet<ImageId>,
    ) -> Result<Vec<Removed>, ImageError> {
        // Hold the lock throughout so that no container starts using the image.
        let uses = self.uses.lock();
        let (id, name) = writer.snapshot().resolve_any(text)?;
        let using_container = uses
            .iter()
            .filter(|(_, images)| images.contains(&id))
            .map(|(container, _)| container.as_str())
            .min();
        let removal = match &name {
            Some(name) => plan_by_name(writer.snapshot(), &id, name, force, using_container)?,
            None => plan_by_id(writer.snapshot(), &id, force, using_container)?,
        };
        if removal.image && !force && spare_copies.contains(&id) {
            return Err(ImageError::SpareCopy(id.0.short().to_owned()));
        }
        self.apply_removal(writer, &id, &removal)
    }

    /// Carries out a plan. Deleting an image needs no free space, and must be followed by [`Self::finish_removal`].
    pub(super) fn apply_removal(
        &self,
        writer: &mut Writer<'_>,
        id: &ImageId,
        removal: &RemovalPlan,
    ) -> Result<Vec<Removed>, ImageError> {
        let mut removed: Vec<Removed> = removal
            .names
            .iter()
            .map(|name| Removed::Untagged(name.familiar()))
            .collect();
        if removal.image {
            writer.remove(id)?;
            removed.push(Removed::Deleted(id.clone()));
        } else if !removal.names.is_empty() {
            writer.remove_names(&removal.names)?;
        }
        self.emit_removed(id, &removed);
        Ok(removed)
    }

    /// Frees the content of deleted images, and only then rewrites the names, because that needs free space.
    pub(super) fn finish_removal(&self, removed: &[Removed]) -> Result<(), ImageError> {
        self.collect_garbage()?;
        if !removed.iter().any(|effect| matches!(effect, Removed::Deleted(_))) {
            return Ok(());
        }
        self.index.write().write_names()
    }
}

/// The names to remove, and whether to delete the image.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RemovalPlan {
    pub(super) names: Vec<Reference>,
    /// Whether the image itself is deleted too.
    pub(super) image: bool,
}

/// Returns the names that pruning takes from an image in use. As in Docker, its last tag stays, with the digests of
/// that repository.
fn surplus_names(names: &[Reference]) -> Vec<Reference> {
    let Some(kept) = names.iter().rfind(|name| name.digest().is_none()) else {
        return Vec::new();
    };
    let is_kept = |name: &Reference| name == kept || (name.digest().is_some() && name.name() == kept.name());
    names.iter().filter(|name| !is_kept(name)).cloned().collect()
}

/// Decides what to remove if the caller gave one of the image's names. `using_container` is any container that uses the
/// image.
fn plan_by_name(
    snapshot: &Snapshot,
    id: &ImageId,
    name: &Reference,
    force: bool,
    using_container: Option<&str>,
) -> Result<RemovalPlan, ImageError> {
    let all_names: Vec<Reference> = snapshot.names_of(id).cloned().collect();
    // A reference with both a tag and a digest is stored under its digest.
    let name = match name.digest() {
        Some(digest) => name.at_digest(digest.clone()),
        None => name.clone(),
    };
    let other_names: Vec<&Reference> = all_names.iter().filter(|other| **other != name).collect();
    // Digest references that a pull added alongside the tag do not keep the image.
    let is_last_name = other_names
        .iter()
        .all(|other| other.digest().is_some() && other.name() == name.name());
    if !is_last_name {
        return Ok(RemovalPlan {
            names: names_to_untag(&name, &other_names),
            image: false,
        });
    }
    if !force && let Some(container) = using_container {
        return Err(ImageError::NameInUse {
            reference: name.familiar(),
            container: short_container_id(container),
            image: id.0.short().to_owned(),
        });
    }
    Ok(RemovalPlan {
        names: all_names,
        image: using_container.is_none(),
    })
}

/// Returns `name`. If that is the image's last tag in its repository, also returns the repository's digest references.
fn names_to_untag(name: &Reference, other_names: &[&Reference]) -> Vec<Reference> {
    let mut same_repository = Vec::new();
    for &other in other_names {
        if other.name() == name.name() {
            same_repository.push(other.clone());
        }
    }
    let is_last_tag = name.digest().is_none() && same_repository.iter().all(|other| other.digest().is_some());
    let mut names = vec![name.clone()];
    if is_last_tag {
        names.extend(same_repository);
    }
    names
}

/// Decides what to remove if the caller gave the image's ID. `using_container` is any container that uses the image.
fn plan_by_id(
    snapshot: &Snapshot,
    id: &ImageId,
    force: bool,
    using_container: Option<&str>,
) -> Result<RemovalPlan, ImageError> {
    let all_names: Vec<Reference> = snapshot.names_of(id).cloned().collect();
    let image = id.0.short().to_owned();
    let repositories: BTreeSet<String> = all_names.iter().map(Reference::name).collect();
    let tag_count = all_names.iter().filter(|name| name.digest().is_none()).count();
    if !force && (repositories.len() > 1 || tag_count > 1) {
        return Err(ImageError::MultipleReferences(image));
    }
    if !force && let Some(container) = using_container {
        return Err(ImageError::InUse {
            image,
            container: short_container_id(container),
        });
    }
    Ok(RemovalPlan {
        names: all_names,
        image: using_container.is_none(),
    })
}

/// Returns the first 12 characters, as Docker prints a container ID.
fn short_container_id(container: &str) -> String {
    container.chars().take(12).collect()
}
