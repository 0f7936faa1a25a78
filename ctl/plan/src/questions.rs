//! Lists the facts that a plan needs from the nodes themselves: the records in the volumes that hold copies of the
//! project's paths, and which nodes have each new host path.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::copies::CopyVolume;
use crate::directory::Directory;
use crate::facts::Input;
use crate::held_binds::HeldBinds;
use crate::host_paths;
use crate::sent_paths::Deployment;
use crate::uses::Uses;

/// What the nodes must be asked before a plan is made.
#[derive(Debug, Default)]
pub struct Questions {
    /// The volumes whose records are needed, from each of their [nodes](CopyVolume::nodes).
    pub copies: Vec<CopyVolume>,
    /// The host paths to look for on all nodes.
    pub host_paths: Vec<PathBuf>,
}

impl Questions {
    /// Returns no questions if some node is too old to answer them.
    #[must_use]
    pub fn new(input: Input<'_>) -> Self {
        if !input.swarm.is_current() {
            return Self::default();
        }
        let deployment = Deployment::new(input);
        let held = HeldBinds::of(input.swarm);
        let uses = Uses::collect(input, &held, &deployment.refreshed);
        let new_paths = host_paths::new_host_paths(input, &uses, &held)
            .into_iter()
            .map(|mount| mount.path);
        let copies = existing_copies(input, &uses);
        Self {
            copies,
            host_paths: new_paths.collect::<BTreeSet<_>>().into_iter().collect(),
        }
    }
}

/// Returns the existing volumes that may have data for the mounted paths: those whose root is such a path, a directory
/// above one, or the project's directory.
pub(crate) fn existing_copies(input: Input<'_>, uses: &Uses<'_>) -> Vec<CopyVolume> {
    let directory = Directory::of(input.stack);
    let mut roots: BTreeSet<_> = uses.paths().into_iter().flat_map(|path| path.ancestors()).collect();
    if !roots.is_empty() {
        roots.insert(&directory.path);
    }
    let candidates = roots
        .into_iter()
        .flat_map(|root| CopyVolume::named_after(&directory, root));
    candidates.filter(|copy| copy.exists_in(input.swarm)).collect()
}
