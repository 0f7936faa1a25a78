//! Finds the project's paths whose data is in a bind mount on a node, and that the given Compose files do not mount.
//!
//! For example, a stack that was deployed on a node writes to `./data` there. A Compose file for backups is then run
//! from a laptop, and mounts `./data/db` or `.`. Its service must get the node's files, and not the laptop's.

use std::path::{Path, PathBuf};

use crate::directory::{Directory, normalize};
use crate::facts::{Input, claims_of};
use crate::held_binds::{HeldBind, HeldBinds};
use crate::spec::{binds, source_path};
use crate::uses::Uses;

/// A written path of the project that is bound on another machine than the client's.
pub(super) struct NodeData {
    /// The path in this checkout.
    pub(super) path: PathBuf,
    /// The path on the node.
    pub(super) place: PathBuf,
    pub(super) node: String,
}

/// Returns those paths. `held` has the bind mounts of the stack's earlier releases.
///
/// The candidates come from this directory's *claim*, the managers' list of the paths whose data belongs to it. So an
/// unrelated host path is never taken for the project's.
pub(super) fn find(input: Input<'_>, uses: &Uses<'_>, held: &HeldBinds) -> Vec<NodeData> {
    let directory = Directory::of(input.stack);
    let claims = claims_of(input, &directory);
    let Some(claim) = claims.own() else {
        return Vec::new();
    };
    let mounted = uses.paths();
    let mut found = Vec::new();
    for relative in &claim.paths {
        let path = normalize(&directory.path.join(relative));
        let Some(holder) = held.holder(&directory, &path, is_writable_bind_of) else {
            continue;
        };
        let Some(node) = holder.bind.node.clone() else { continue };
        let is_elsewhere = holder.bind.node != input.swarm.client_node;
        // If no service goes on writing to the path and the client has files in it, it may be just source code, as when
        // a mount changes from `.` to `./src`.
        let is_data = keeps_writer(input, holder.bind) || input.disk.find(&path).is_lacking();
        if is_elsewhere && is_data && !mounted.contains(path.as_path()) {
            found.push(NodeData {
                path,
                place: holder.place,
                node,
            });
        }
    }
    found
}

fn is_writable_bind_of(place: &Path, bind: &HeldBind) -> bool {
    bind.is_writable && place == bind.path
}

/// Returns whether a deployed service that the command leaves as it is can write to the bind.
fn keeps_writer(input: Input<'_>, bind: &HeldBind) -> bool {
    input.swarm.deployed_services().any(|service| {
        let can_write = binds(&service.spec).any(|mount| !mount.read_only && source_path(mount) == bind.path);
        can_write && !input.is_selected(&service.spec.name)
    })
}
