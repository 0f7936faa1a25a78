//! User namespaces and their ID mappings.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A user namespace that containers share, so that they can also share their other namespaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserNamespace {
    /// The file at which the keeper bind-mounts the namespace when it creates the first network namespace in it.
    pub path: PathBuf,
    pub mappings: IdMappings,
}

/// The host's IDs for those of a user namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct IdMappings {
    pub uids: Vec<IdRange>,
    pub gids: Vec<IdRange>,
}

/// Maps `size` consecutive IDs, as one line of `uid_map` does; see user_namespaces(7).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    pub container: u32,
    pub host: u32,
    pub size: u32,
}

impl IdMappings {
    /// Returns the host's UID and GID for those in the namespace, or `None` if either is not mapped.
    pub fn to_host(&self, uid: u32, gid: u32) -> Option<(u32, u32)> {
        let map = |ranges: &[IdRange], id: u32| {
            ranges.iter().find_map(|range| {
                range
                    .host
                    .checked_add(id.checked_sub(range.container).filter(|offset| *offset < range.size)?)
            })
        };
        map(&self.uids, uid).zip(map(&self.gids, gid))
    }
}
