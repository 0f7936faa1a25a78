//! A container's log settings.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A log in Docker's json-file format, with one object per line: `{"log":"...\n","stream":"stdout","time":"..."}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSpec {
    /// The current file, whose directory must exist. Rotated files are `<path>.1` (the newest), `<path>.2` and so on.
    pub path: PathBuf,
    /// The size in bytes at which the file is rotated. If unset, it is never rotated.
    #[serde(default)]
    pub max_size: Option<u64>,
    /// How many files to keep, including the current one; at least 1.
    #[serde(default = "one")]
    pub max_files: u32,
    /// The labels and environment variables that the user chose to log. If not empty, they are written on every line as
    /// `"attrs"`.
    #[serde(default)]
    pub attributes: BTreeMap<String, String>,
}

fn one() -> u32 {
    1
}

impl LogSpec {
    /// The extended attribute that a rotation sets on the old file. Its eight bytes equal the new file's
    /// [`Self::START_ATTRIBUTE`], so a reader that finds different values knows that a file between the two is missing.
    pub const END_ATTRIBUTE: &str = "user.shoal.end";
    /// The extended attribute that a rotation sets on the new file.
    pub const START_ATTRIBUTE: &str = "user.shoal.start";
}
