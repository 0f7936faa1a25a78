//! Keeps `shoal compose run` in a second checkout from changing the files of the deployed services.
//!
//! In Compose, only the one-off container would see that checkout's files. Here, it shares a volume with the services.

use shoal_api::types::FileEdit;
use shoal_values::refusal::Refusal;

use super::Plan;
use crate::directory::Directory;
use crate::transfers::CopyUpdate;

impl Plan<'_> {
    /// Checks the edits that the command would send to one volume.
    ///
    /// # Errors
    /// Fails if they are for a one-off task, and change a path that another checkout has sent.
    pub fn check_one_off_edits(&self, update: &CopyUpdate, edits: &[FileEdit]) -> Result<(), Refusal> {
        let Some(edit) = edits.iter().find(|edit| update.is_borrowed(&edit.path)) else {
            return Ok(());
        };
        let file = update.volume.local_path(&edit.path);
        Err(Refusal::new(
            format!(
                "the services have the files of another checkout, and this command would change {} for them too",
                Directory::of(self.input.stack).relative(&file).display()
            ),
            "for separate data, use another --project-name; to give the services this checkout's files, add \
             --use-checkout",
        ))
    }
}
