//! Finds the parts of a stack's copies that `shoal compose fetch PATH` and `shoal compose replace PATH` work on.
//!
//! A *copy* is a volume that replaces bind mounts of the project's files. Its *root* is the local path that it mirrors.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::copies::CopyVolume;
use crate::directory::overlap;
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
                let is_written = has_writable_mount(volume, input.swarm, &part);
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

/// Returns whether a deployed service can write to the local path in the volume, or to something below it.
fn has_writable_mount(volume: &CopyVolume, swarm: &SwarmFacts, path: &Path) -> bool {
    volume
        .deployed_mounts(swarm)
        .any(|mount| !mount.read_only && overlap(path, &volume.mounted_path(mount)))
}
