//! Notices when something other than a client has replaced a volume's record of sent files.
//!
//! A client finds its edits by comparing a checkout with that record. In a volume from before format version 17,
//! services can see the record, so one that restores its directory from an archive brings back an earlier one. The
//! client would then repeat old edits and deletions on the restored data.
//!
//! The store therefore keeps the record's digest in `volume.json`, and treats a mismatch like a restore from a backup.
//! A crash between the two writes looks the same, which at worst makes the client refuse an edit.

use std::io;

use shoal_fs::state_file;
use shoal_syntax::project_files::SENT_RECORD_PATH;

use super::VolumeFiles;
use super::error::FilesError;
use super::state::{Depth, FileEdit};
use crate::VolumeError;
use crate::store::{METADATA_FILE, VolumeMetadata, now, read_metadata};

impl VolumeFiles {
    /// Sets [`Self::recovered_at`] to now if the record is not the one that a client has written last.
    ///
    /// # Errors
    /// Fails if the record cannot be read, or if a mismatch cannot be stored.
    pub fn check_record(&mut self) -> Result<(), FilesError> {
        if self.has_expected_record()? {
            return Ok(());
        }
        // An edit may be between its two writes.
        let _turn = self.volumes.shared.edit_turns.wait(&self.volume.name)?;
        if self.has_expected_record()? {
            return Ok(());
        }
        self.check_current()?;
        let digest = self.record_digest()?;
        let recovered_at = Some(now());
        self.update_metadata(|metadata| {
            metadata.record_digest = Some(digest);
            metadata.recovered_at = recovered_at;
        })?;
        self.volume.recovered_at = recovered_at;
        Ok(())
    }

    /// Stores the digest of the record, if the applied edits have written it.
    pub(super) fn remember_record(&self, edits: &[FileEdit]) -> Result<(), FilesError> {
        let Some(edit) = edits.iter().rfind(|edit| edit.path == SENT_RECORD_PATH) else {
            return Ok(());
        };
        let digest = edit.new.as_ref().map(|state| state.content.clone()).unwrap_or_default();
        self.update_metadata(|metadata| metadata.record_digest = Some(digest))
    }

    fn has_expected_record(&self) -> Result<bool, FilesError> {
        match self.volumes.inspect(&self.volume.name)?.record_digest {
            Some(expected) => Ok(expected == self.record_digest()?),
            None => Ok(true),
        }
    }

    /// Returns the digest of the record that the volume has now, which is empty if it has none.
    fn record_digest(&self) -> Result<String, FilesError> {
        let mut found = self.describe(&[SENT_RECORD_PATH.to_owned()], Depth::Itself)?;
        Ok(found
            .remove(SENT_RECORD_PATH)
            .map(|state| state.content)
            .unwrap_or_default())
    }

    fn update_metadata(&self, update: impl FnOnce(&mut VolumeMetadata)) -> Result<(), FilesError> {
        let _names_guard = self.volumes.lock_names();
        let directory = self.volumes.directory(&self.volume.name)?;
        let mut metadata = read_metadata(&self.volume.name, &directory)?;
        update(&mut metadata);
        let path = directory.join(METADATA_FILE);
        serde_json::to_vec(&metadata)
            .map_err(io::Error::from)
            .and_then(|bytes| state_file::replace_essential(&path, &bytes))
            .map_err(|error| VolumeError::file("write", &path, error).into())
    }
}
