//! The name and the bounds of the one-layer images that carry the files of a stack's project.

/// The path, in a volume with a project's files, of the record of what clients have sent to it.
pub const SENT_RECORD_PATH: &str = ".shoal-sent.json";

/// The repository of every such image. No registry can have it, because the domain `invalid` never resolves (RFC 2606).
pub const REPOSITORY: &str = "shoal.invalid/project-files";

/// The maximum size of one image's archive. It is bounded because every node that runs the service stores the files
/// twice, as an archive and unpacked, and each revision that changes them adds another image.
pub const BYTES_MAX: u64 = 512 << 20;

/// The maximum number of files and directories in one image. Each takes an inode, however small it is.
pub const ENTRIES_MAX: usize = 200_000;

/// Returns whether an image reference names project files.
#[must_use]
pub fn is_reference(reference: &str) -> bool {
    reference.split_once('@').is_some_and(|(name, _)| name == REPOSITORY)
}
