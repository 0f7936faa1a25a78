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

    /// Like [`Self::remove`], but deletes one of the swarm's `spare_copies` only with `force`.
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
            let before = writer.snapshot().layers_size();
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
            let bytes = before - writer.snapshot().layers_size();
            drop((uses, writer));
            inner.finish_removal(&removed)?;
            Ok(Pruned { removed, bytes })
        })
        .await
    }
}

impl Inner {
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
        let user = uses
            .iter()
            .filter(|(_, images)| images.contains(&id))
            .map(|(container, _)| container)
            .min();
        let removal = plan(writer.snapshot(), &id, name.as_ref(), force, user.map(String::as_str))?;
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

/// Decides what to remove. `name` is the caller's reference, or `None` for an ID. `user` is a container that uses the
/// image.
fn plan(
    snapshot: &Snapshot,
    id: &ImageId,
    name: Option<&Reference>,
    force: bool,
    user: Option<&str>,
) -> Result<RemovalPlan, ImageError> {
    let all: Vec<Reference> = snapshot.names_of(id).cloned().collect();
    let image = id.0.short().to_owned();
    if let Some(name) = name {
        // A reference with both a tag and a digest is stored under its digest.
        let name = name
            .digest()
            .map_or_else(|| name.clone(), |digest| name.at_digest(digest.clone()));
        let rest: Vec<&Reference> = all.iter().filter(|other| **other != name).collect();
        // Digest references that a pull added alongside the tag do not count as other names.
        let only_digests = rest
            .iter()
            .all(|other| other.digest().is_some() && other.name() == name.name());
        if !only_digests {
            // A repository's digests go with its last tag.
            let siblings = || {
                rest.iter()
                    .filter(|other| other.name() == name.name())
                    .map(|other| Reference::clone(other))
            };
            let is_last_tag = name.digest().is_none() && siblings().all(|other| other.digest().is_some());
            let digests = siblings().filter(|_| is_last_tag);
            return Ok(RemovalPlan {
                names: [name.clone()].into_iter().chain(digests).collect(),
                image: false,
            });
        }
        if let (Some(container), false) = (user, force) {
            let reference = name.familiar();
            let container = short(container);
            return Err(ImageError::NameInUse {
                reference,
                container,
                image,
            });
        }
        return Ok(RemovalPlan {
            names: all,
            image: user.is_none(),
        });
    }
    let repositories: BTreeSet<String> = all.iter().map(Reference::name).collect();
    let tags = all.iter().filter(|name| name.digest().is_none()).count();
    if !force && (repositories.len() > 1 || tags > 1) {
        return Err(ImageError::MultipleReferences(image));
    }
    if let (Some(container), false) = (user, force) {
        return Err(ImageError::InUse {
            image,
            container: short(container),
        });
    }
    Ok(RemovalPlan {
        names: all,
        image: user.is_none(),
    })
}

fn short(container: &str) -> String {
    container.chars().take(12).collect()
}
