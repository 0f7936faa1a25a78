//! What is kept on disk: written beside, synced, renamed, and the folder synced.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_fs::state_file::{self, Durability};

use super::PersonsError;

/// Puts a value in a file's place; after a crash there is the old one or the new one.
pub(super) fn save(path: &Path, value: &impl Serialize) -> Result<(), PersonsError> {
    let write = || -> io::Result<()> {
        let bytes = serde_json::to_vec(value)?;
        fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
        state_file::replace(path, &bytes, Durability::Synced)
    };
    write().map_err(|source| PersonsError::File { action: "write", path: path.to_owned(), source })
}

/// Reads a file; `None` if it does not exist.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}
