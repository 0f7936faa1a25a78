//! Finds the parts of a stack's copies that `shoal compose fetch PATH` and `shoal compose replace PATH` work on.
//!
//! A *copy* is a volume that replaces bind mounts of the project's files. Its *root* is the local path that it mirrors.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::copies::CopyVolume;
use crate::directory::{normalize, overlap};
use crate::facts::{Input, SwarmFacts};
use crate::sent_record::MountedPath;
use crate::transfers::CopyUpdate;

/// Returns one update for each of the `volumes` that has mounted paths at, above or below the local `path`. The update
/// lists the parts of the volume that are at or below `path`.
#[must_use]
pub fn parts_of(input: Input<'_>, volumes: &[CopyVolume], path: &Path) -> Vec<CopyUpdate> {
    let mut updates = Vec::new();
    for volume in volumes {
        let left_out = nested_roots(volume, volumes);
        let mut paths = BTreeMap::new();
        for part in mounted_parts(volume, input.swarm, path) {
            let is_in_nested_volume = left_out.iter().any(|root| part.starts_with(root));
            if !is_in_nested_volume {
                let is_written = may_have_writer(input, volume, &part);
                paths.insert(
                    part,
                    MountedPath {
                        is_written,
                        ..MountedPath::default()
                    },
                );
            }
        }
        if !paths.is_empty() {
            updates.push(CopyUpdate {
                left_out,
                ..CopyUpdate::new(input, volume, paths)
            });
        }
    }
    updates
}

/// Returns the roots of the other volumes that are below this one's. Those paths live in their own volumes.
fn nested_roots(volume: &CopyVolume, volumes: &[CopyVolume]) -> Vec<PathBuf> {
    let roots = volumes.iter().map(|other| &other.root);
    roots
        .filter(|root| **root != volume.root && root.starts_with(&volume.root))
        .cloned()
        .collect()
}

/// Returns `path` itself if it is inside a path that services have mounted from the volume, and otherwise the mounted
/// paths below it.
fn mounted_parts(volume: &CopyVolume, swarm: &SwarmFacts, path: &Path) -> Vec<PathBuf> {
    let mut mounted_paths: Vec<PathBuf> = match volume.record(swarm) {
        Some(record) => record.paths.keys().map(|inner| volume.local_path(inner)).collect(),
        None => vec![volume.root.clone()],
    };
    if mounted_paths.iter().any(|mounted| path.starts_with(mounted)) {
        return vec![path.to_owned()];
    }
    mounted_paths.retain(|mounted| mounted.starts_with(path));
    mounted_paths
}

/// Returns `false` only if the deployed services show that the local path has become read-only, and the Compose files
/// agree. After `down`, the path has no mount, but its writer will return.
fn may_have_writer(input: Input<'_>, volume: &CopyVolume, path: &Path) -> bool {
    let deployed: Vec<_> = volume
        .deployed_mounts(input.swarm)
        .filter(|mount| overlap(path, &volume.mounted_path(mount)))
        .collect();
    let mut declared = input.stack.binds.iter();
    let is_declared_writable = declared.any(|bind| bind.is_writable && overlap(path, &normalize(&bind.source)));
    is_declared_writable || deployed.is_empty() || deployed.iter().any(|mount| !mount.read_only)
}
