//! Tar archives and directory trees: reading, writing and extracting them, and turning an overlay's upper directory into
//! a layer. `cp`, `export`, `commit`, `import` and the builder's `COPY` and `ADD` all use it. Everything blocks.
//!
//! Invariants: neither archives nor trees are trusted, and a container may change a tree while it is in use. The kernel
//! resolves every path inside a [`Root`], and everything after that uses descriptors and single names. Only regular
//! files and directories are opened, and existing files are never opened for writing. The same tree always gives the
//! same archive.

mod changes;
mod compression;
pub(crate) mod create;
pub(crate) mod directory;
pub(crate) mod entry;
mod error;
mod extract;
pub(crate) mod layer;
mod reader;
mod root;
pub(crate) mod walk;
mod writer;

pub use changes::{Change, changes};
pub use compression::{Compression, decoder};
pub use entry::{Entry, EntryKind};
pub use error::{ArchiveError, TarError};
pub use extract::{ExtractOptions, Extractor, clean_path, extract};
pub use layer::write_layer;
pub use reader::TarReader;
pub use root::Root;
pub use shoal_fs::overlay::Upper;
pub use walk::{Found, Walk};
pub use writer::TarWriter;

#[cfg(test)]
mod tests;
