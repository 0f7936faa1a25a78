//! The record of what was last sent to a copy. It is a file in the copy's volume, so it moves and is backed up with the
//! data.
//!
//! Its JSON form is stored data: later releases must read it.

use serde::{Deserialize, Serialize};
use shoal_api::types::FileState;
use shoal_collections::SortedMap;

/// The record's path in the volume.
pub const RECORD_PATH: &str = ".shoal-sent.json";

/// All keys are paths in the volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SentRecord {
    /// The paths that services have mounted. The copy has nothing outside them.
    pub paths: SortedMap<String, MountedPath>,
    pub files: SortedMap<String, FileRecord>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MountedPath {
    /// A service could write to it since it was last replaced, so it may differ from every checkout.
    pub is_written: bool,
    /// The local path that it stands for: a directory's identity, and the rest of the path below that directory.
    pub origin: String,
}

/// What a checkout is compared with, to find its edits of one path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileRecord {
    /// `None` if a service has created the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent: Option<Version>,
    /// What a checkout has fetched since, if that differs from `sent`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fetched: Option<Version>,
}

/// A file as a checkout had it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Version {
    pub state: FileState,
    /// The identity of the last checkout that had it.
    pub checkout: String,
    /// Stands for the local file's size and times. While it is the same, the file need not be read.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stamp: String,
}

impl SentRecord {
    /// Returns the state of a local file that still has a recorded stamp.
    #[must_use]
    pub fn state_with_stamp(&self, path: &str, stamp: &str) -> Option<&FileState> {
        let record = self.files.get(path)?;
        let mut versions = record.sent.iter().chain(&record.fetched);
        versions.find(|version| !stamp.is_empty() && version.stamp == stamp).map(|version| &version.state)
    }
}
