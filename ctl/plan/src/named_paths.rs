//! Decides whether `down --project-files` may delete a *copy*, a volume that replaces bind mounts of the project's
//! files. It may only if the command's Compose files mount every path in the volume that services could write to.

use std::path::{Path, PathBuf};

use crate::claims::{Claim, Claims};
use crate::copies::CopyVolume;
use crate::directory::Directory;
use crate::disk::Disk;
use crate::intent::Meaning;
use crate::marks::Checkout;
use crate::sent_record::SentRecord;

/// The paths that some Compose files mount, in any profile.
#[derive(Clone, Debug)]
pub struct NamedPaths {
    pub directory: Directory,
    /// The sources of the mounts, with their symlinks resolved.
    pub paths: Vec<PathBuf>,
    /// Which project directory owns each of the stack's paths.
    pub claims: Vec<Claim>,
}

impl NamedPaths {
    /// Returns whether these paths include all that services may have written to a volume. They may not, because other
    /// Compose files can share the volume.
    #[must_use]
    pub fn cover(&self, disk: &dyn Disk, volume: &str, record: Option<&SentRecord>) -> bool {
        // A volume's name follows from its root, so look for the root among these paths and the directories above them.
        let roots = self.paths.iter().flat_map(|path| path.ancestors());
        let mut candidates = roots.flat_map(|root| CopyVolume::named_after(&self.directory, root));
        let Some(copy) = candidates.find(|copy| copy.name == volume) else {
            return false;
        };
        // With `stack: None`, this directory cannot match a claim just by having the same services. That would be too
        // little evidence for deleting data.
        let checkout = Checkout {
            path: &self.directory.path,
            disk,
            stack: None,
        };
        let claims = Claims::new(&self.claims, checkout, Meaning::Compose);
        let may_delete = |local: &Path| {
            let is_named = self.paths.iter().any(|named| local.starts_with(named));
            is_named && claims.namesake(local).is_none()
        };
        let Some(record) = record else {
            return may_delete(&copy.root);
        };
        let mut written = record.paths.iter().filter(|(_, mounted)| mounted.is_written);
        written.all(|(inner, _)| may_delete(&copy.local_path(inner)))
    }
}
