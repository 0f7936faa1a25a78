//! What is kept on disk: written beside, synced, renamed, and the folder synced.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_fs::state_file::{self, Durability, unreadable};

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

/// Like [`read`], for a file without which the daemon must not start.
pub(super) fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, PersonsError> {
    read(path).map_err(|error| {
        let source = unreadable(error, "delete it and create the networks that it listed again");
        PersonsError::File { action: "read", path: path.to_owned(), source }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_file_is_kept_and_named_in_the_error() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("deep/kept.json");
        assert_eq!(load::<Vec<u8>>(&path).unwrap(), None);
        save(&path, &vec![1, 2]).unwrap();
        save(&path, &vec![3]).unwrap();
        assert_eq!(load::<Vec<u8>>(&path).unwrap(), Some(vec![3]));
        fs::write(&path, b"[3").unwrap();
        assert!(load::<Vec<u8>>(&path).unwrap_err().to_string().contains(path.to_str().unwrap()));
        assert_eq!(fs::read(&path).unwrap(), b"[3");
    }
}
