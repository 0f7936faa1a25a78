//! Unpacks layers into directories that overlayfs can stack.
//!
//! Converts whiteouts and ensures that no entry escapes its directory. `archive` parses the stream and creates the
//! files. Callers download and verify the compressed bytes and commit the result. All functions block.
//!
//! Invariants: every path is opened with openat2 beneath the layer's directory, and the kernel never follows a symlink.
//! The layer's own symlinks are resolved beforehand, with the layer as the root. Files are always newly created; an
//! existing file is never opened for writing. Entry counts and sizes are bounded.

mod apply;
mod parent_dirs;
mod pipeline;

pub(super) use apply::{Unpacked, unpack};
pub(super) use parent_dirs::inherit_metadata;

#[cfg(test)]
mod tests;
