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
        let image = image.to_owned();
        self.blocking(move |inner| {
            let mut writer = inner.index.write();
            let removed = inner.remove(&mut writer, &image, force)?;
            drop(writer);
            inner.collect_garbage()?;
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
    /// Removes every unused image that matches the predicate, with all its names.
    pub async fn prune(
        &self,
        should_remove: impl Fn(&ImageRecord) -> bool + Send + 'static,
    ) -> Result<Pruned, ImageError> {
        self.blocking(move |inner| {
            let mut writer = inner.index.write();
            let before = writer.snapshot().layers_size();
            // Hold the lock throughout so that no container starts using one of these images.
            let uses = inner.uses.lock();
            let used: BTreeSet<&ImageId> = uses.values().collect();
            let records: Vec<ImageRecord> = writer.snapshot().records().collect();
            let mut removed = Vec::new();
            for record in records.into_iter().filter(|record| !used.contains(&record.id) && should_remove(record)) {
                let names: Vec<Reference> = writer.snapshot().names_of(&record.id).cloned().collect();
                removed.extend(untag(&mut writer, &names)?);
                writer.remove(&record.id)?;
                removed.push(Removed::Deleted(record.id));
            }
            let bytes = before - writer.snapshot().layers_size();
            drop((uses, writer));
            inner.collect_garbage()?;
            Ok(Pruned { removed, bytes })
        })
        .await
    }
}

fn untag(writer: &mut Writer<'_>, names: &[Reference]) -> Result<Vec<Removed>, ImageError> {
    if !names.is_empty() {
        writer.remove_names(names)?;
    }
    Ok(names.iter().map(|name| Removed::Untagged(name.familiar())).collect())
}

impl Inner {
    fn remove(&self, writer: &mut Writer<'_>, text: &str, force: bool) -> Result<Vec<Removed>, ImageError> {
        // Hold the lock throughout so that no container starts using the image.
        let uses = self.uses.lock();
        let (id, name) = writer.snapshot().resolve_any(text)?;
        let user = uses.iter().filter(|(_, image)| **image == id).map(|(container, _)| container).min();
        let removal = plan(writer.snapshot(), &id, name.as_ref(), force, user.map(String::as_str))?;
        let mut removed = untag(writer, &removal.names)?;
        if removal.image {
            writer.remove(&id)?;
            removed.push(Removed::Deleted(id));
        }
        Ok(removed)
    }
}

/// The names to remove, and whether to delete the image.
#[derive(Debug, PartialEq, Eq)]
struct RemovalPlan {
    names: Vec<Reference>,
    image: bool,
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
        let name = name.digest().map_or_else(|| name.clone(), |digest| name.at_digest(digest.clone()));
        let rest: Vec<&Reference> = all.iter().filter(|other| **other != name).collect();
        // Digest references that a pull added alongside the tag do not count as other names.
        let only_digests = rest.iter().all(|other| other.digest().is_some() && other.name() == name.name());
        if !only_digests {
            return Ok(RemovalPlan { names: vec![name], image: false });
        }
        if let (Some(container), false) = (user, force) {
            let (reference, container) = (name.familiar(), short(container));
            return Err(ImageError::NameInUse { reference, container, image });
        }
        return Ok(RemovalPlan { names: all, image: user.is_none() });
    }
    let repositories: BTreeSet<String> = all.iter().map(Reference::name).collect();
    let tags = all.iter().filter(|name| name.digest().is_none()).count();
    if !force && (repositories.len() > 1 || tags > 1) {
        return Err(ImageError::MultipleReferences(image));
    }
    if let (Some(container), false) = (user, force) {
        return Err(ImageError::InUse { image, container: short(container) });
    }
    Ok(RemovalPlan { names: all, image: user.is_none() })
}

fn short(container: &str) -> String {
    container.chars().take(12).collect()
}
