//! Finds the data that a stack keeps in a node's checkout, and that the given Compose files do not mount by its name.
//!
//! A backup's Compose file may mount only a part of that data, or a directory above it. On another machine, it must
//! still get the node's files.

use std::path::PathBuf;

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

/// Looks only at the paths that this directory has claimed, so that no host path is taken for the project's.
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
        let Some(holder) = held.holder(&directory, &path, |place, bind| bind.is_writable && place == bind.path) else {
            continue;
        };
        let Some(node) = holder.bind.node.clone() else { continue };
        let is_elsewhere = holder.bind.node != input.swarm.client_node;
        // A path that has lost its writer, and that has files here, may be source code whose mount was narrowed.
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

/// Returns whether a deployed service that the command leaves as it is can write to the bind.
fn keeps_writer(input: Input<'_>, bind: &HeldBind) -> bool {
    input.swarm.deployed_services().any(|service| {
        let can_write = binds(&service.spec).any(|mount| !mount.read_only && source_path(mount) == bind.path);
        can_write && !input.is_selected(&service.spec.name)
    })
}
