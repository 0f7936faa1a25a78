//! The file that records which Raft member of which swarm a data directory belongs to.
//!
//! It is written before the member starts, so that two logs never share a Raft ID.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_fs::{Durability, write_atomic};
use shoal_proto::model::{ClusterId, NodeId};

const NAME: &str = "member.json";

/// The identity of a Raft member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberFile {
    pub(crate) raft_id: u64,
    pub(crate) node: NodeId,
    pub(crate) cluster: ClusterId,
    /// Set while a recovery is in progress (see `manager::recover`). No control plane has run with this Raft ID yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) recovering: bool,
}

/// An error reading or writing the member file.
#[derive(Debug, thiserror::Error)]
pub enum MemberFileError {
    #[error("failed to {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "failed to read {path}: it is damaged; restore it, or remove this manager from the swarm and join it again"
    )]
    Damaged {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
}

impl MemberFile {
    /// Loads the file. Returns `None` if the directory does not belong to a member yet.
    pub(crate) fn load(directory: &Path) -> Result<Option<Self>, MemberFileError> {
        let path = directory.join(NAME);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => {
                return Err(MemberFileError::Io {
                    action: "read",
                    path,
                    source,
                });
            }
        };
        serde_json::from_slice(&text)
            .map(Some)
            .map_err(|source| MemberFileError::Damaged { path, source })
    }

    /// Writes the file atomically.
    pub(crate) fn save(&self, directory: &Path) -> Result<(), MemberFileError> {
        let path = directory.join(NAME);
        let temporary = directory.join("member.json.tmp");
        let failed = |action| {
            let path = path.clone();
            move |source| MemberFileError::Io { action, path, source }
        };
        let text = serde_json::to_vec(self)
            .map_err(io::Error::other)
            .map_err(failed("write"))?;
        fs::create_dir_all(directory).map_err(failed("create the directory of"))?;
        write_atomic(&temporary, &path, &text, 0o666, Durability::Synced).map_err(failed("write"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_proto::model::Id;

    #[test]
    fn reads_what_it_writes() {
        let directory = tempfile::TempDir::new().unwrap();
        assert_eq!(MemberFile::load(directory.path()).unwrap(), None);
        let node = NodeId::from_random(1);
        let cluster = ClusterId::from_random(2);
        let file = MemberFile {
            raft_id: u64::MAX,
            node,
            cluster,
            recovering: true,
        };
        file.save(directory.path()).unwrap();
        assert_eq!(MemberFile::load(directory.path()).unwrap(), Some(file));
        fs::write(directory.path().join(NAME), b"{\"raft_id\":").unwrap();
        assert!(matches!(
            MemberFile::load(directory.path()),
            Err(MemberFileError::Damaged { .. })
        ));
    }
}
