//! Decides whether `down --project-files` may delete a copy: only if the given files name all of its data.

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
    /// The claims of the stack.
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
        // The same services are too weak a sign for a deletion.
        let checkout = Checkout {
            path: &self.directory.path,
            disk,
            stack: None,
        };
        let claims = Claims::new(&self.claims, checkout, Meaning::Compose);
        let is_own = |local: &Path| {
            let is_named = self.paths.iter().any(|named| local.starts_with(named));
            is_named && claims.namesake(local).is_none()
        };
        let Some(record) = record else {
            return is_own(&copy.root);
        };
        let mut written = record.paths.iter().filter(|(_, mounted)| mounted.is_written);
        written.all(|(inner, _)| is_own(&copy.local_path(inner)))
    }
}
