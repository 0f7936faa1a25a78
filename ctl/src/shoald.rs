//! Locates `shoald`, for the commands that run it instead of calling a daemon.

use std::path::PathBuf;

/// Returns the `shoald` in this program's directory, or else the one on the PATH.
pub(crate) fn program() -> PathBuf {
    let sibling = std::env::current_exe().ok().map(|own| own.with_file_name(SHOALD));
    sibling.filter(|path| path.exists()).unwrap_or_else(|| PathBuf::from(SHOALD))
}

const SHOALD: &str = "shoald";
