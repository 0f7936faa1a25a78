//! Writes tar archives: ustar headers, with pax records for long names and xattrs.
//!
//! As in Docker, times are whole seconds and there are no user names, access times or change times. Numbers that are too
//! large for octal use GNU's base-256 form.

use std::{
    fmt,
    io::{self, Read, Write},
};

use tar::{EntryType, Header};

use super::{
    create::COPY_BUFFER,
    entry::{Entry, EntryKind},
    error::ArchiveError,
    reader::BLOCK,
    walk::{Found, HardLinks},
};

/// Writes entries to a stream, which should be buffered.
pub struct TarWriter<W> {
    out: W,
    links: HardLinks,
    buffer: Vec<u8>,
    data_bytes: u64,
}

impl<W: Write> TarWriter<W> {
    pub fn new(out: W) -> Self {
        Self {
            out,
            links: HardLinks::default(),
            buffer: vec![0; COPY_BUFFER],
            data_bytes: 0,
        }
    }

    /// Writes an entry and exactly `entry.size` bytes of `data`. Fails if there are fewer.
    pub fn append(&mut self, entry: &Entry, mut data: impl Read) -> Result<(), ArchiveError> {
        let size = if entry.kind == EntryKind::File { entry.size } else { 0 };
        self.write_headers(entry, size).map_err(ArchiveError::Write)?;
        let mut left = size;
        while left > 0 {
            let chunk_bytes = left.min(COPY_BUFFER as u64) as usize;
            let chunk = &mut self.buffer[..chunk_bytes];
            data.read_exact(chunk)
                .map_err(|error| ArchiveError::file(&entry.path, error))?;
            self.out.write_all(chunk).map_err(ArchiveError::Write)?;
            left -= chunk.len() as u64;
        }
        self.data_bytes += size;
        self.pad(size).map_err(ArchiveError::Write)
    }

    /// Writes an entry of a walk. Files that are hard links to each other stay so. A file that shrinks meanwhile is
    /// padded with zeros, because its size has already been written.
    pub fn append_found(&mut self, mut found: Found) -> Result<(), ArchiveError> {
        self.links.apply(&mut found);
        match found.data()? {
            Some(file) => self.append(&found.entry, file.chain(io::repeat(0))),
            None => self.append(&found.entry, io::empty()),
        }
    }

    /// Ends the archive and flushes the stream.
    pub fn finish(mut self) -> Result<W, ArchiveError> {
        self.out
            .write_all(&[0; 2 * BLOCK])
            .and_then(|()| self.out.flush())
            .map_err(ArchiveError::Write)?;
        Ok(self.out)
    }

    /// The total size of the files so far.
    pub(super) fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    fn write_headers(&mut self, entry: &Entry, size: u64) -> io::Result<()> {
        let mut path = entry.path.clone();
        if entry.kind == EntryKind::Directory && !path.ends_with(b"/") {
            path.push(b'/');
        }
        let mut records = Vec::new();
        for (key, value) in [("path", &path), ("linkpath", &entry.link)] {
            if value.len() > NAME_BYTES {
                records.extend(pax_record(key.as_bytes(), value));
            }
        }
        // A pax key ends at the first equals sign, so an attribute with one in its name cannot be stored.
        for (key, value) in entry.xattrs.iter().filter(|(key, _)| !key.contains(&b'=')) {
            records.extend(pax_record(&[b"SCHILY.xattr.", key.as_slice()].concat(), value));
        }
        if !records.is_empty() {
            let pax = Entry::new(EntryKind::File, "");
            let length = records.len() as u64;
            self.out
                .write_all(header(&pax, b"PaxHeader", EntryType::XHeader, length)?.as_bytes())?;
            self.out.write_all(&records)?;
            self.pad(length)?;
        }
        let kind = match entry.kind {
            EntryKind::File => EntryType::Regular,
            EntryKind::HardLink => EntryType::Link,
            EntryKind::Symlink => EntryType::Symlink,
            EntryKind::CharDevice => EntryType::Char,
            EntryKind::BlockDevice => EntryType::Block,
            EntryKind::Directory => EntryType::Directory,
            EntryKind::Fifo => EntryType::Fifo,
        };
        self.out.write_all(header(entry, &path, kind, size)?.as_bytes())
    }

    /// Writes the zeros that fill up the last block after `size` bytes of data.
    fn pad(&mut self, size: u64) -> io::Result<()> {
        let bytes_in_last_block = (size % BLOCK as u64) as usize;
        let padding = (BLOCK - bytes_in_last_block) % BLOCK;
        self.out.write_all(&[0; BLOCK][..padding])
    }
}

impl<W> fmt::Debug for TarWriter<W> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("TarWriter")
            .field("data_bytes", &self.data_bytes)
            .finish_non_exhaustive()
    }
}

fn header(entry: &Entry, path: &[u8], kind: EntryType, size: u64) -> io::Result<Header> {
    let mut header = Header::new_ustar();
    // Copied directly, because the crate's setters normalize or refuse some paths.
    let fields = header.as_old_mut();
    for (field, value) in [(&mut fields.name, path), (&mut fields.linkname, entry.link.as_slice())] {
        let length = value.len().min(NAME_BYTES);
        field[..length].copy_from_slice(&value[..length]);
    }
    header.set_entry_type(kind);
    header.set_mode(entry.mode);
    header.set_uid(entry.uid.into());
    header.set_gid(entry.gid.into());
    header.set_size(size);
    header.set_mtime(entry.mtime.0.try_into().unwrap_or(0));
    header.set_device_major(entry.device.0)?;
    header.set_device_minor(entry.device.1)?;
    header.set_cksum();
    Ok(header)
}

/// `length key=value\n`, where the length includes its own digits.
fn pax_record(key: &[u8], value: &[u8]) -> Vec<u8> {
    // The three extra bytes are the space, the equals sign and the newline.
    let rest = key.len() + value.len() + 3;
    let digits = |number: usize| number.to_string().len();
    // Adding the digits can make the length one digit longer, as from 98 to 101, so they are counted twice.
    let length = rest + digits(rest + digits(rest));
    [format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat()
}

/// The size of the name and link fields of a header.
const NAME_BYTES: usize = 100;
