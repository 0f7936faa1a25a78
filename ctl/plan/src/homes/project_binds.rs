//! Tells the managers which bind mounts are a project's data, so that `shoal backup enable` covers them. The managers
//! know neither the project's directory, nor whether a path is a file.

use std::collections::BTreeSet;
use std::path::Path;

use shoal_api::types::ServiceSpec;
use shoal_syntax::label::{self, HOME_PATHS_ON};

use crate::directory::{Directory, normalize};
use crate::disk::Found;
use crate::facts::{Input, claims_of};
use crate::path_kinds::is_socket_or_device;
use crate::spec::{binds, source_path};

/// The managers read it in `volumes::default_backups`.
const PROJECT_BINDS_LABEL: &str = "shoal-project-binds";

/// Lists the directories below the project's that the service writes to.
pub(super) fn set_label(spec: &mut ServiceSpec, input: Input<'_>) {
    let Some(node) = spec.labels.get(HOME_PATHS_ON) else {
        return;
    };
    let is_on_node = input.swarm.client_node.as_ref() == Some(node);
    let project = input.disk.resolve(&Directory::of(input.stack).path);
    let deployed = input.swarm.deployed(&spec.name);
    let mut sources = BTreeSet::new();
    for mount in binds(spec).filter(|mount| !mount.read_only && !mount.source.contains(',')) {
        let path = input.disk.resolve(&source_path(mount));
        let is_data = if is_on_node && path.starts_with(&project) {
            // A restore replaces the directory, which must not happen to the whole checkout.
            path != project && is_directory(&path, input)
        } else if let Some(deployed) = deployed
            && binds(deployed).any(|earlier| earlier.source == mount.source && !earlier.read_only)
        {
            // The path may be in another checkout, which this client cannot examine.
            label::entries(&deployed.labels, PROJECT_BINDS_LABEL).contains(&mount.source.as_str())
        } else {
            is_claimed_directory(&source_path(mount), input)
        };
        if is_data {
            sources.insert(mount.source.as_str());
        }
    }
    let list = sources.into_iter().collect::<Vec<_>>().join(",");
    if !list.is_empty() {
        spec.labels.insert(PROJECT_BINDS_LABEL.to_owned(), list);
    }
}

/// Returns whether `source` lies in a path of the project that an earlier release has bound. After `down`, only the
/// claim remembers that, and this checkout shows whether the path is a directory.
fn is_claimed_directory(source: &Path, input: Input<'_>) -> bool {
    let directory = Directory::of(input.stack);
    let Some(claim) = claims_of(input, &directory).own() else {
        return false;
    };
    claim.bound.iter().any(|(claimed, bound)| {
        let Ok(rest) = source.strip_prefix(bound) else {
            return false;
        };
        let path = normalize(&directory.path.join(claimed).join(rest));
        let is_below_project = path.starts_with(&directory.path) && path != directory.path;
        is_below_project && is_directory(&path, input)
    })
}

/// A missing path counts, because it is created as a directory.
fn is_directory(path: &Path, input: Input<'_>) -> bool {
    let found = input.disk.find(path);
    (found == Found::Directory || found.is_lacking()) && !is_socket_or_device(path, input.disk)
}
