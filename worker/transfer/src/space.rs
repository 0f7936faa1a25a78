//! Keeps snapshots and journals from filling a disk that containers write to.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use crate::Size;
use crate::limits::{BUFFER_BYTES, SPACE_CHECK_BYTES, SPACE_MARGIN};

/// Fails unless the file system of `path` has room for `size`, and a margin.
pub fn check_space(path: &Path, size: Size) -> io::Result<()> {
    let disk = rustix::fs::statvfs(path)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let needed = size.bytes.saturating_add(SPACE_MARGIN);
    // Some file systems have no fixed number of inodes, and report zero.
    let lacks_inodes = disk.f_files > 0 && size.entries > disk.f_favail;
    let shortage = if needed > free {
        format!(
            "{} MiB are needed, and {} MiB are free",
            needed.div_ceil(1 << 20),
            free >> 20
        )
    } else if lacks_inodes {
        format!("{} inodes are needed, and {} are free", size.entries, disk.f_favail)
    } else {
        return Ok(());
    };
    Err(io::Error::new(
        io::ErrorKind::StorageFull,
        format!("not enough disk space: {shortage}"),
    ))
}

/// Checks the margin while data is written to a file system.
#[derive(Debug)]
pub(crate) struct Margin {
    path: PathBuf,
    /// The bytes written since the free space was last checked.
    unchecked: u64,
}

impl Margin {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, unchecked: 0 }
    }

    pub(crate) fn before_write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.unchecked += bytes.len() as u64;
        if self.unchecked >= SPACE_CHECK_BYTES {
            check_space(&self.path, Size::default())?;
            self.unchecked = 0;
        }
        Ok(())
    }
}

/// A new file whose size is not known in advance. Writes fail before they use up the margin.
#[derive(Debug)]
pub(crate) struct SpoolFile {
    file: File,
    margin: Margin,
}

impl SpoolFile {
    pub(crate) fn create(path: PathBuf) -> io::Result<BufWriter<Self>> {
        Ok(BufWriter::with_capacity(
            BUFFER_BYTES,
            Self {
                file: File::create(&path)?,
                margin: Margin::new(path),
            },
        ))
    }
}

impl Write for SpoolFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.margin.before_write(bytes)?;
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
