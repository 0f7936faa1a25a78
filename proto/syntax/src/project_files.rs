//! The name and the bounds of the one-layer images that carry the files of a stack's project.

/// The repository of every such image. No registry can have it, because the domain `invalid` never resolves (RFC 2606).
pub const REPOSITORY: &str = "shoal.invalid/project-files";

/// The size of one image's archive. Every node that runs the service stores it twice, and so does each revision that
/// changes it.
pub const BYTES_MAX: u64 = 512 << 20;

/// The files and directories in one image. Each takes an inode, however small it is.
pub const ENTRIES_MAX: usize = 200_000;

/// Returns whether an image reference names project files.
#[must_use]
pub fn is_reference(reference: &str) -> bool {
    reference.split_once('@').is_some_and(|(name, _)| name == REPOSITORY)
}
