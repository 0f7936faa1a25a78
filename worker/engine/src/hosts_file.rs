//! Changes `/etc/hosts` of a container that has a process.
//!
//! The file is bind-mounted, so it is rewritten in place. It is in the exec root and is regenerated for each run.
//! Lines that the container added are kept.

use std::fs::OpenOptions;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, PoisonError};

use crate::ContainerError;
use crate::engine::Inner;
use crate::etc_files::replace_entries;
use crate::limits::HOSTS_FILE_BYTES_MAX;

/// A container's start edits the files of other containers, whose locks it does not hold.
static EDITING: Mutex<()> = Mutex::new(());

impl Inner {
    /// Removes the entries for whose address and names `is_old` is true, and appends the lines in `new`.
    pub(crate) fn edit_hosts(
        &self,
        id: &str,
        is_old: impl Fn(&str, &str) -> bool,
        new: &str,
    ) -> Result<(), ContainerError> {
        let path = self.roots.dir(id).exec.join("hosts");
        let _editing = EDITING.lock().unwrap_or_else(PoisonError::into_inner);
        let edit = || -> io::Result<()> {
            let (file, mut bytes) = (OpenOptions::new().read(true).write(true).open(&path)?, Vec::new());
            if (&file).take(HOSTS_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > HOSTS_FILE_BYTES_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            let text = replace_entries(&String::from_utf8_lossy(&bytes), &is_old, new);
            file.write_all_at(text.as_bytes(), 0)?;
            file.set_len(text.len() as u64)
        };
        edit().map_err(|error| ContainerError::file("update", &path, error))
    }
}
