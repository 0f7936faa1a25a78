//! Locates `shoald`, for the commands that run it instead of calling a daemon.

use std::path::PathBuf;

use shoal_console::error::Error;

/// Returns the `shoald` in this program's directory, or else the one on the PATH.
pub(crate) fn program() -> Result<PathBuf, Error> {
    if !cfg!(target_os = "linux") {
        return Err(Error::usage(
            "this command needs shoald, which runs only on Linux",
            "run it on a Linux host",
        ));
    }
    if let Ok(this_program) = std::env::current_exe() {
        let sibling = this_program.with_file_name(SHOALD);
        if sibling.exists() {
            return Ok(sibling);
        }
    }
    Ok(PathBuf::from(SHOALD))
}

const SHOALD: &str = "shoald";
