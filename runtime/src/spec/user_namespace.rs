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
        Some((host_id(&self.uids, uid)?, host_id(&self.gids, gid)?))
    }
}

/// Returns the host's ID for `id` in the namespace, or `None` if no range maps it.
fn host_id(ranges: &[IdRange], id: u32) -> Option<u32> {
    ranges.iter().find_map(|range| {
        let offset = id.checked_sub(range.container)?;
        if offset < range.size {
            range.host.checked_add(offset)
        } else {
            None
        }
    })
}
