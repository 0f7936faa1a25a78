//! A container's files: `cp` in both directions, `diff`, `export` and `commit`, whether it is running or not.
//!
//! `view` opens the container's root, `access` coordinates that with the lifecycle, and `stream` connects the blocking
//! archive code to the client. Every path is resolved by [`shoal_image::archive::Root`], so a container that changes its
//! files during a copy cannot redirect it to the host.

mod access;
mod commit;
mod copy;
mod path;
mod remapped;
mod stream;
mod view;

pub(crate) use access::OpenFiles;
pub use commit::CommitOptions;
pub use copy::{CopyOptions, PathStat};
pub use stream::ArchiveStream;
