//! Defines the record of which files were last sent to a *copy*, the volume that stands in for a checkout's paths. The
//! record is a file in that volume, so it moves and is backed up with the data.
//!
//! A *checkout* is a project's directory on one machine. Several checkouts may send files to the same copy, and fetch
//! the files that services have written there.
//!
//! The record's JSON form is stored data: later releases must read it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shoal_api::types::{FileKind, FileState, Timestamp};

use crate::limits::FETCHING_CHECKOUTS_MAX;

/// The mode with which Docker creates the missing source of a bind mount.
const NEW_DIRECTORY_MODE: u32 = 0o755;

/// What checkouts have sent to a copy, and fetched from it. The keys of its maps are paths in the volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SentRecord {
    /// The paths that services have mounted. The copy has nothing outside them.
    pub paths: BTreeMap<String, MountedPath>,
    pub files: BTreeMap<String, FileRecord>,
    /// The checkouts that have had [versions of their own](FileRecord::own), the latest last. Only the last
    /// [`FETCHING_CHECKOUTS_MAX`] still have them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fetchers: Vec<String>,
    /// The checkouts that have been compared with the copy since its last restore or failover, the latest last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reconciled: Vec<Reconciled>,
    /// The stacks whose fetched data this copy started with, as after a project is renamed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub started_from: BTreeSet<String>,
    /// Of two copies that have started from each other's data, the one with the higher generation was chosen later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u32>,
    /// The volume's name, if it is from before format version 17. Services see the record of such a volume, and may
    /// copy it to another together with their data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
}

/// Says that a checkout has no changes left in a path from before a restore or a failover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reconciled {
    pub recovered_at: Timestamp,
    pub checkout: String,
    pub path: String,
}

/// A path of the copy that services have mounted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MountedPath {
    /// A service could write to it since it was last replaced, so it may differ from every checkout.
    pub is_written: bool,
    /// The local paths from which it was copied, the latest last. Each is a directory's identity, and the rest of the path below
    /// that directory. A checkout enters a directory twice: by its own identity, and then by the project's.
    pub origins: Vec<String>,
}

/// What a checkout is compared with, to find its edits of one path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileRecord {
    /// The last version that was sent and that has no data of a service. A checkout without a version of its own, such as
    /// a fresh one, is compared with it. `None` if a service has created the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent: Option<Version>,
    /// By checkout: the version that it fetched or restored, with its later edits. `None` if it fetched a deletion.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub own: BTreeMap<String, Option<Version>>,
    /// The first two checkouts that have had one of the versions in `own` without fetching it. Two are enough to show
    /// that the file is under version control.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub also_in: Vec<String>,
}

impl FileRecord {
    /// Returns whether the checkout has probably had a version that another has fetched.
    pub(crate) fn was_also_in(&self, checkout: &String) -> bool {
        self.is_under_version_control() || self.also_in.contains(checkout)
    }

    /// Returns whether two checkouts have had a version that another has fetched. One may be a mere duplicate of it.
    pub(crate) fn is_under_version_control(&self) -> bool {
        self.also_in.len() > 1
    }

    /// Marks the versions that differ from what a checkout has just `sent` as superseded, and clears that mark on the
    /// others.
    pub(crate) fn supersede(&mut self, sent: &FileState) {
        for version in self.sent.iter_mut().chain(self.own.values_mut().flatten()) {
            version.is_superseded = !version.state.has_same_content(sent);
        }
    }

    /// Makes the sent version the checkout's own, with the owner of the file that it was fetched from.
    pub(crate) fn mark_fetched(&mut self, checkout: &str, source: &FileState) {
        if let Some(mut version) = self.sent.take() {
            version.state.uid = source.uid;
            version.state.gid = source.gid;
            self.own.insert(checkout.to_owned(), Some(version));
        }
    }

    pub(crate) fn own_versions(&self) -> impl Iterator<Item = &Version> {
        self.own.values().flatten()
    }
}

/// A file as a checkout had it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Version {
    pub state: FileState,
    /// The identity of the last checkout that had it.
    pub checkout: String,
    /// Encodes the local file's inode, size and change time. While it is the same, the file need not be read.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stamp: String,
    /// Another checkout has since sent or committed other content, which this version must not overwrite unasked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_superseded: bool,
    /// The user has fetched or replaced this file by its own name, and so treats it apart from its directory's data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_independent: bool,
}

impl Version {
    /// Returns the version of the directory that a copy gets for a mounted path which the checkout lacks.
    pub(crate) fn placeholder() -> Self {
        let state = FileState {
            kind: FileKind::Directory,
            mode: NEW_DIRECTORY_MODE,
            ..FileState::default()
        };
        Self {
            state,
            ..Self::default()
        }
    }

    /// Returns the version of a file that may have been sent, and whose content is unknown.
    pub(crate) fn unknown() -> Self {
        Self::default()
    }
}

impl SentRecord {
    /// Enters the checkout as the latest fetcher, and drops the own versions of all but the last
    /// [`FETCHING_CHECKOUTS_MAX`] fetchers.
    pub(crate) fn add_fetcher(&mut self, checkout: &str) {
        self.fetchers.retain(|known| known != checkout);
        self.fetchers.push(checkout.to_owned());
        let first_kept = self.fetchers.len().saturating_sub(FETCHING_CHECKOUTS_MAX);
        let kept = &self.fetchers[first_kept..];
        for file in self.files.values_mut() {
            file.own.retain(|owner, _| kept.contains(owner));
        }
        self.drop_empty_files();
    }

    /// Marks the files that the checkout has fetched from an `earlier` copy as fetched in this new one too. After a
    /// project is renamed, deleting or resetting such a download must still not cost the service's data.
    pub fn keep_fetched(&mut self, earlier: &Self, earlier_stack: &str, checkout: &str) {
        let mut has_fetched = false;
        for (path, file) in &mut self.files {
            if let Some(known) = earlier.files.get(path)
                && let Some(Some(fetched)) = known.own.get(checkout)
            {
                // After a second rename, two earlier copies know the file. Marking it twice would lose its version.
                if !file.own.contains_key(checkout) {
                    file.mark_fetched(checkout, &fetched.state);
                    file.sent.clone_from(&known.sent);
                }
                has_fetched = true;
            }
        }
        if has_fetched {
            self.succeed(earlier, earlier_stack);
            self.add_fetcher(checkout);
        }
    }

    /// Returns whether the record describes the volume in which it was found.
    #[must_use]
    pub fn belongs_to(&self, volume: &str) -> bool {
        self.volume.as_ref().is_none_or(|own| own == volume)
    }

    /// Records that this copy is now preferred to the one that another stack has of the same data.
    pub fn succeed(&mut self, earlier: &Self, earlier_stack: &str) {
        self.started_from.insert(earlier_stack.to_owned());
        let next = earlier.generation.unwrap_or(0).saturating_add(1);
        self.generation = Some(next.max(self.generation.unwrap_or(0)));
    }

    /// Returns whether this copy has succeeded the other one, and has not been succeeded by it since.
    #[must_use]
    pub fn is_successor_of(&self, earlier: &Self, earlier_stack: &str) -> bool {
        self.started_from.contains(earlier_stack) && self.generation.unwrap_or(0) > earlier.generation.unwrap_or(0)
    }

    /// Returns a file as the checkout has fetched it, with the owner that it had in the swarm.
    #[must_use]
    pub fn fetched_state(&self, path: &str, checkout: &str) -> Option<&FileState> {
        let version = self.files.get(path)?.own.get(checkout)?.as_ref()?;
        Some(&version.state)
    }

    /// Returns whether the checkout has fetched files that are no longer on record, and would look like its edits.
    pub(crate) fn has_forgotten(&self, checkout: &str) -> bool {
        self.fetchers
            .iter()
            .rev()
            .skip(FETCHING_CHECKOUTS_MAX)
            .any(|known| known == checkout)
    }

    /// Drops the entries of files that have no version left.
    pub(crate) fn drop_empty_files(&mut self) {
        self.files.retain(|_, file| file.sent.is_some() || !file.own.is_empty());
    }

    /// Returns the recorded state of a local file whose stamp has not changed, so that the file need not be read. An
    /// empty stamp means that the file has no reliable one, and matches nothing.
    #[must_use]
    pub fn state_with_stamp(&self, path: &str, stamp: &str) -> Option<&FileState> {
        let record = self.files.get(path)?;
        let mut versions = record.sent.iter().chain(record.own_versions());
        versions
            .find(|version| !stamp.is_empty() && version.stamp == stamp)
            .map(|version| &version.state)
    }
}
