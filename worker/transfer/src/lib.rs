//! Copies a directory tree to another host in passes, so that the last pass is short.
//!
//! A [`Sender`] remembers what it has sent, and each pass sends the difference: removed and new entries, and the
//! changed blocks of files. Live passes run while a container writes to the tree, so their result may be inconsistent.
//! The final pass runs after the writer has stopped. Every block is checked against its hash, and the final pass also
//! compares the two trees' listings as read from disk.
//!
//! A [`Snapshotter`] runs the passes around a short freeze of the writer instead, and a [`Replica`] journals them, so that
//! it always holds a complete snapshot.
//!
//! Owners, modes, times, extended attributes, hard links, holes and special files are kept. Overlayfs whiteouts are
//! character devices and extended attributes, so an upper directory can be copied too. A mount point in the tree
//! is an error.
//!
//! Neither the tree nor the sender is trusted: both sides resolve every path with `openat2` and follow no symlink. All
//! calls block. After an error, start again with a new sender and receiver.

mod blocks;
mod error;
mod limits;
mod listing;
mod local;
mod progress;
mod receiver;
mod replica;
mod root;
mod sender;
mod sink;
mod snapshot;
mod space;
mod wire;

pub use error::TransferError;
pub use limits::LIVE_PASSES_MAX;
pub use listing::{Size, measure};
pub use local::LocalCopy;
pub use progress::{Progress, Summary};
pub use receiver::Receiver;
pub use replica::Replica;
pub use sender::Sender;
pub use sink::Sink;
pub use snapshot::{Snapshotter, copy_tree};
pub use space::check_space;
pub use wire::Pass;

#[cfg(test)]
mod tests;
