//! Lists the *local* images, which are in use and in no registry, and names the manager that backs them up.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{ImageDigest, LocalImage, NodeId};
use shoal_syntax::label::BACKUP_SERVICES_TO;
use shoal_syntax::project_files;

use super::records::{Image, Nodes};
use crate::ObjectKey;
use crate::store::Tables;

/// Returns the manager that backs up the swarm's state, if those backups include images.
pub(super) fn backup_node(tables: &Tables) -> Option<NodeId> {
    if !tables.cluster()?.spec.labels.contains_key(BACKUP_SERVICES_TO) {
        return None;
    }
    tables.backup_record_of("", 0)?.home
}

/// Returns the local images. Those that only a rollback needs come last.
pub(super) fn list(images: &BTreeMap<ImageDigest, Image>, nodes: &Nodes, tables: &Tables) -> Vec<LocalImage> {
    let last_backup = tables.backup_record_of("", 0).and_then(|record| record.backup.as_ref());
    let saved: BTreeSet<&ImageDigest> = last_backup.iter().flat_map(|point| &point.images).collect();
    let mut listed = Vec::new();
    for (digest, image) in images {
        let Some(mut reference) = image.services.values().next() else {
            continue;
        };
        let is_held = !image.holders.is_empty();
        let is_saved = saved.contains(digest);
        // Only a holder knows where an image came from. One without a holder has usually never been pulled.
        let is_local = if is_held {
            !image.is_in_registry(*digest, nodes)
        } else {
            is_saved || project_files::is_reference(reference)
        };
        if !is_local {
            continue;
        }
        let mut users = Vec::new();
        for (key, named) in &image.services {
            if let ObjectKey::Service(id) = key
                && let Some(service) = tables.service(*id)
                && service.spec.task.container.images().any(|used| used == named)
            {
                users.push((service.spec.name.clone(), named));
            }
        }
        users.sort();
        // Services may know one image by different names, and messages name the image with its first service.
        if let Some(&(_, named)) = users.first() {
            reference = named;
        }
        listed.push(LocalImage {
            reference: reference.clone(),
            services: users.into_iter().map(|(name, _)| name).collect(),
            is_held,
            is_saved,
        });
    }
    listed.sort_by_key(|image| image.services.is_empty());
    listed
}
