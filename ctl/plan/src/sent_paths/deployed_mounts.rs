//! Traces the mounts of deployed services back to the paths of the *checkout*, the project's local directory.
//!
//! A *copy* is a volume that stands in for such paths. A node *fills* it from an image when it creates the volume.
//!
//! Whoever may update a service can change its mounts, and must not choose which of this user's files are sent. A path
//! in a copy is therefore sent only if the Compose files mount it too.

use std::path::{Path, PathBuf};

use shoal_api::types::{Mount, MountType, ServiceSpec};
use shoal_syntax::label::{FILL_FROM, STOPPED};

use crate::copies::{CopyVolume, TOP, stack_of_copy};
use crate::directory::{Directory, normalize};
use crate::facts::{Input, claims_of};
use crate::marks::Likeness;
use crate::sent_label::{SentPath, SentPaths};
use crate::spec::{mounts, subpath, volume_label};

/// Returns whether the mount is a part of a volume that holds the project's paths.
pub(super) fn is_of_copy(mount: &Mount) -> bool {
    let is_named_like_copy = stack_of_copy(&mount.source).is_some() && Path::new(subpath(mount)).starts_with(TOP);
    mount.kind == Some(MountType::Volume) && (is_named_like_copy || volume_label(mount, FILL_FROM).is_some())
}

/// Finds a mount's volume among those that could hold the paths in the Compose files.
fn copy_of(input: Input<'_>, mount: &Mount) -> Option<CopyVolume> {
    let directory = Directory::of(input.stack);
    input.stack.binds.iter().find_map(|bind| {
        let spelled = normalize(&bind.source);
        let resolved = input.disk.resolve(&spelled);
        let roots = spelled.ancestors().chain(resolved.ancestors());
        CopyVolume::with_name(&directory, &mount.source, roots)
    })
}

/// Returns whether the Compose files mount the path, in any spelling.
pub(super) fn is_declared(input: Input<'_>, path: &Path) -> bool {
    let resolved = input.disk.resolve(path);
    let mut binds = input.stack.binds.iter();
    binds.any(|bind| input.disk.resolve(&normalize(&bind.source)) == resolved)
}

/// Returns the local path that a mount of a copy stands for.
pub(super) fn copied_path(input: Input<'_>, mount: &Mount) -> Option<PathBuf> {
    copy_of(input, mount).map(|volume| volume.mounted_path(mount))
}

/// Returns whether this very directory has released the stack's paths. A clone of it does not count.
pub(super) fn is_claimed_here(input: Input<'_>) -> bool {
    let directory = Directory::of(input.stack);
    let claims = claims_of(input, &directory);
    claims
        .own()
        .is_some_and(|own| claims.checkout.likeness(&own.marks) == Likeness::SameDirectory)
}

/// Returns a stopped service's paths in copies that no node has yet, as after `create`. Their edits can only travel in a
/// new fill image. Only the `path` of each entry is set.
pub(super) fn unfilled_paths(input: Input<'_>, deployed: &ServiceSpec) -> SentPaths {
    let swarm = input.swarm;
    let mut paths = SentPaths::new();
    // Older nodes are not asked for their copies.
    if !deployed.labels.contains_key(STOPPED) || !swarm.is_current() || !is_claimed_here(input) {
        return paths;
    }
    for mount in mounts(deployed).filter(|mount| is_of_copy(mount)) {
        let Some(volume) = copy_of(input, mount) else { continue };
        let is_on_no_node = volume.on_nodes(swarm).next().is_none();
        // The new image would lack any path that these files do not mount.
        let can_fill_all = volume
            .deployed_mounts(swarm)
            .all(|other| is_declared(input, &volume.mounted_path(other)));
        if is_on_no_node && can_fill_all {
            let entry = SentPath {
                path: Directory::of(input.stack).relative(&volume.mounted_path(mount)),
                ..SentPath::default()
            };
            paths.insert(mount.target.clone(), entry);
        }
    }
    paths
}
