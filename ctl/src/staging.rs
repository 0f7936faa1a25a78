//! The staging directories, into which `compose fetch` downloads files or sets local ones aside.
//!
//! They are inside the user's project, so uploads of its files and build contexts must leave them out.

/// The start of the name of every staging directory.
pub(crate) const STAGING_PREFIX: &str = ".shoal-fetch-";
