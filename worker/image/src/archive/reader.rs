//! Streaming tar reader for ustar, GNU long names and pax headers with binary values.
//!
//! Layers need things that the `tar` crate's reader does not provide: xattr values that contain newlines, sub-second
//! timestamps, and errors for unknown entry types. All input is untrusted.

use std::{
    io::{self, Read},
    ops::Range,
};

use super::{
    entry::{Entry, EntryKind, display_path},
    error::TarError,
};
use crate::limits;

/// Reads entries from a stream; [`Read`] gives the current entry's data.
#[derive(Debug)]
pub struct TarReader<R> {
    source: R,
    /// Bytes of the current entry's data that were not read yet.
    data: u64,
    /// Zero bytes between that data and the next header.
    padding: u64,
    /// Bytes of the source that were read so far.
    position: u64,
    is_tar: bool,
}

/// Overrides from the pax and GNU headers that precede an entry.
#[derive(Debug, Default)]
struct Extension {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u64>,
    gid: Option<u64>,
    mtime: Option<(i64, u32)>,
    xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<R: Read> TarReader<R> {
    pub fn new(source: R) -> Self {
        Self {
            source,
            data: 0,
            padding: 0,
            position: 0,
            is_tar: false,
        }
    }

    /// Returns the offset in the source. Before any of an entry's data is read, this is where the data starts.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns whether any header so far had a valid checksum. If so, an error means a damaged archive, and not a file
    /// of another kind.
    pub fn is_tar(&self) -> bool {
        self.is_tar
    }

    /// The next entry; `None` at the end.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, TarError> {
        let mut extension = Extension::default();
        loop {
            self.skip_rest_of_entry()?;
            let Some(block) = self.read_header_block()? else {
                return Ok(None);
            };
            let header = tar::Header::from_byte_slice(&block);
            if !checksum_is_valid(&block) {
                return Err(malformed(&header.path_bytes(), "its header checksum is wrong"));
            }
            self.is_tar = true;
            let size =
                field(&block, SIZE_AT).ok_or_else(|| malformed(&header.path_bytes(), "its size is not a number"))?;
            match block[TYPE_AT] {
                // A pax header, which applies to the next entry.
                b'x' => {
                    // As in Docker, only the last header's attributes apply. That also bounds their size.
                    extension.xattrs.clear();
                    extension.read_pax(&self.read_extension_data(size, header)?)?;
                }
                // Global headers concern archives as a whole; Docker ignores them too.
                b'g' => drop(self.read_extension_data(size, header)?),
                // GNU's long name and long link target of the next entry.
                b'L' => extension.path = Some(until_nul(self.read_extension_data(size, header)?)),
                b'K' => extension.link = Some(until_nul(self.read_extension_data(size, header)?)),
                type_flag => {
                    let entry = extension.complete(header, type_flag, size)?;
                    self.begin_data(entry.size)?;
                    return Ok(Some(entry));
                }
            }
        }
    }

    /// Reads whatever follows the last entry, so that the source's digest covers all of it.
    pub fn drain(mut self) -> Result<R, TarError> {
        self.skip_rest_of_entry()?;
        io::copy(&mut self.source, &mut io::sink())?;
        Ok(self.source)
    }

    fn begin_data(&mut self, size: u64) -> Result<(), TarError> {
        if size > limits::LAYER_BYTES_MAX {
            return Err(malformed(b"", "its size exceeds the limit"));
        }
        self.data = size;
        self.padding = size.next_multiple_of(BLOCK as u64) - size;
        Ok(())
    }

    fn skip_rest_of_entry(&mut self) -> Result<(), TarError> {
        let data = self.data;
        let rest = self.data + self.padding;
        self.data = 0;
        self.padding = 0;
        let skipped = io::copy(&mut self.source.by_ref().take(rest), &mut io::sink())?;
        self.position += skipped;
        // Some builders end the stream directly after the last file's data, without padding, and Docker accepts that.
        let ends_after_data = skipped == data;
        if skipped < rest && !ends_after_data {
            Err(truncated())
        } else {
            Ok(())
        }
    }

    /// Reads the next header. Returns `None` at the end-of-archive marker or at EOF.
    fn read_header_block(&mut self) -> Result<Option<[u8; BLOCK]>, TarError> {
        let mut block = [0; BLOCK];
        let mut filled = 0;
        while filled < BLOCK {
            match self.source.read(&mut block[filled..]) {
                Ok(0) if filled == 0 => return Ok(None),
                Ok(0) => return Err(truncated()),
                Ok(count) => {
                    filled += count;
                    self.position += count as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        let is_end_marker = block.iter().all(|&byte| byte == 0);
        Ok(if is_end_marker { None } else { Some(block) })
    }

    fn read_extension_data(&mut self, size: u64, header: &tar::Header) -> Result<Vec<u8>, TarError> {
        if size > limits::TAR_EXTENSION_BYTES_MAX {
            return Err(malformed(&header.path_bytes(), "its extended header is too large"));
        }
        self.begin_data(size)?;
        let mut bytes = Vec::new();
        self.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

impl<R: Read> Read for TarReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = usize::try_from(self.data).unwrap_or(usize::MAX).min(buffer.len());
        if wanted == 0 {
            return Ok(0);
        }
        let count = self.source.read(&mut buffer[..wanted])?;
        if count == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, TRUNCATED));
        }
        self.data -= count as u64;
        self.position += count as u64;
        Ok(count)
    }
}

/// One record of a pax header: `length key=value\n`.
struct PaxRecord<'a> {
    key: &'a [u8],
    value: &'a [u8],
    /// Covers the whole record, so the value may contain any byte.
    length: usize,
}

impl<'a> PaxRecord<'a> {
    /// Parses the record at the start of `bytes`.
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let space = bytes.iter().position(|&byte| byte == b' ')?;
        let length = usize::try_from(number(&bytes[..space])?).ok()?;
        let line = bytes.get(space + 1..length)?;
        let pair = line.strip_suffix(b"\n")?;
        let equals = pair.iter().position(|&byte| byte == b'=')?;
        Some(Self {
            key: &pair[..equals],
            value: &pair[equals + 1..],
            length,
        })
    }
}

impl Extension {
    /// Takes the overrides from the records of a pax header.
    fn read_pax(&mut self, mut bytes: &[u8]) -> Result<(), TarError> {
        let broken = || malformed(b"", "its pax header is malformed");
        while !bytes.is_empty() {
            let PaxRecord { key, value, length } = PaxRecord::parse(bytes).ok_or_else(broken)?;
            bytes = &bytes[length..];
            if key.starts_with(b"GNU.sparse.") {
                return Err(malformed(
                    b"",
                    "sparse files are not supported; create the archive without --sparse",
                ));
            }
            match key {
                b"path" => self.path = Some(value.to_vec()),
                b"linkpath" => self.link = Some(value.to_vec()),
                b"size" => self.size = Some(number(value).ok_or_else(broken)?),
                b"uid" => self.uid = Some(number(value).ok_or_else(broken)?),
                b"gid" => self.gid = Some(number(value).ok_or_else(broken)?),
                b"mtime" => self.mtime = Some(decimal_time(value).ok_or_else(broken)?),
                _ => {
                    if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
                        self.xattrs.push((name.to_vec(), value.to_vec()));
                    }
                }
            }
        }
        Ok(())
    }

    /// Builds an entry from its ustar header and these overrides, which are used up.
    fn complete(&mut self, header: &tar::Header, type_flag: u8, size: u64) -> Result<Entry, TarError> {
        let extension = std::mem::take(self);
        let path = extension.path.unwrap_or_else(|| header.path_bytes().into_owned());
        let fields = NumericFields { header, path: &path };
        let kind = kind_of(type_flag, &path)?;
        // Only regular files have data, regardless of the size field.
        let size = if kind == EntryKind::File {
            extension.size.unwrap_or(size)
        } else {
            0
        };
        let link = extension
            .link
            .or_else(|| header.link_name_bytes().map(|link| link.into_owned()));
        let device = match kind {
            EntryKind::CharDevice | EntryKind::BlockDevice => {
                device_of(header).ok_or_else(|| malformed(&path, "it has no device number"))?
            }
            _ => (0, 0),
        };
        let mtime = match extension.mtime {
            Some(mtime) => mtime,
            None => {
                let seconds = field(header.as_bytes(), MTIME_AT).and_then(|seconds| i64::try_from(seconds).ok());
                (seconds.unwrap_or(0), 0)
            }
        };
        Ok(Entry {
            kind,
            mode: (fields.number(MODE_AT, "mode")? & 0o7777) as u32,
            uid: fields.owner_id(extension.uid, UID_AT, "uid")?,
            gid: fields.owner_id(extension.gid, GID_AT, "gid")?,
            size,
            mtime,
            device,
            xattrs: extension.xattrs,
            link: link.unwrap_or_default(),
            path,
        })
    }
}

/// Reads the numbers in an entry's header. An error names the entry's `path` and the field.
struct NumericFields<'a> {
    header: &'a tar::Header,
    path: &'a [u8],
}

impl NumericFields<'_> {
    fn number(&self, at: Range<usize>, name: &str) -> Result<u64, TarError> {
        field(self.header.as_bytes(), at).ok_or_else(|| malformed(self.path, &format!("its {name} is not a number")))
    }

    /// Returns a user or group ID. One from a pax header overrides the field.
    fn owner_id(&self, from_pax: Option<u64>, at: Range<usize>, name: &str) -> Result<u32, TarError> {
        let id = match from_pax {
            Some(id) => id,
            None => self.number(at, name)?,
        };
        match u32::try_from(id) {
            // `u32::MAX` is refused too, because chown treats it as "leave unchanged".
            Ok(u32::MAX) | Err(_) => Err(malformed(self.path, &format!("its {name} {id} is out of range"))),
            Ok(id) => Ok(id),
        }
    }
}

fn kind_of(type_flag: u8, path: &[u8]) -> Result<EntryKind, TarError> {
    Ok(match type_flag {
        // Before POSIX, a directory was a file entry whose name ends with a slash.
        0 | b'0' | b'7' if path.ends_with(b"/") => EntryKind::Directory,
        0 | b'0' | b'7' => EntryKind::File,
        b'1' => EntryKind::HardLink,
        b'2' => EntryKind::Symlink,
        b'3' => EntryKind::CharDevice,
        b'4' => EntryKind::BlockDevice,
        b'5' => EntryKind::Directory,
        b'6' => EntryKind::Fifo,
        b'S' => {
            return Err(malformed(
                path,
                "sparse files are not supported; create the archive without --sparse",
            ));
        }
        other => return Err(malformed(path, &format!("unknown type {:?}", char::from(other)))),
    })
}

fn device_of(header: &tar::Header) -> Option<(u32, u32)> {
    let major = header.device_major().ok().flatten()?;
    let minor = header.device_minor().ok().flatten()?;
    Some((major, minor))
}

fn checksum_is_valid(block: &[u8; BLOCK]) -> bool {
    let Ok(stated) = tar::Header::from_byte_slice(block).cksum() else {
        return false;
    };
    // The checksum's own field counts as spaces.
    let blanked = |(at, &byte): (usize, &u8)| if CHECKSUM_AT.contains(&at) { b' ' } else { byte };
    let sum: u32 = block.iter().enumerate().map(blanked).map(u32::from).sum();
    sum == stated
}

/// Parses a numeric header field: octal, or big-endian binary if its first byte is 0x80. An empty field is zero.
fn field(block: &[u8; BLOCK], at: Range<usize>) -> Option<u64> {
    let bytes = &block[at];
    if bytes[0] == 0x80 {
        let wide = bytes[1..]
            .iter()
            .try_fold(0u64, |sum, &byte| sum.checked_mul(256)?.checked_add(byte.into()));
        return wide;
    }
    let text = std::str::from_utf8(bytes).ok()?.trim_matches([' ', '\0']);
    if text.is_empty() {
        Some(0)
    } else {
        u64::from_str_radix(text, 8).ok()
    }
}

/// Parses a decimal number of a pax record. Unlike `str::parse`, it accepts no sign.
fn number(text: &[u8]) -> Option<u64> {
    if text.is_empty() || !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Parses a pax time, `seconds[.fraction]`, into seconds and nanoseconds. The nanoseconds always count forward, so
/// `-1.25` becomes -2 seconds and 750,000,000 nanoseconds.
fn decimal_time(text: &[u8]) -> Option<(i64, u32)> {
    let text = std::str::from_utf8(text).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = whole.parse().ok()?;
    if !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let padded = format!("{fraction:0<9}");
    let nanoseconds: u32 = padded[..9].parse().ok()?;
    if whole.starts_with('-') && nanoseconds > 0 {
        return Some((seconds.checked_sub(1)?, 1_000_000_000 - nanoseconds));
    }
    Some((seconds, nanoseconds))
}

fn until_nul(mut bytes: Vec<u8>) -> Vec<u8> {
    if let Some(end) = bytes.iter().position(|&b| b == 0) {
        bytes.truncate(end);
    }
    bytes
}

fn malformed(path: &[u8], reason: &str) -> TarError {
    TarError::Malformed {
        entry: display_path(path),
        reason: reason.into(),
    }
}

fn truncated() -> TarError {
    TarError::Read(io::Error::new(io::ErrorKind::UnexpectedEof, TRUNCATED))
}

pub(super) const BLOCK: usize = 512;
const TYPE_AT: usize = 156;
const MODE_AT: Range<usize> = 100..108;
const UID_AT: Range<usize> = 108..116;
const GID_AT: Range<usize> = 116..124;
const SIZE_AT: Range<usize> = 124..136;
const MTIME_AT: Range<usize> = 136..148;
const CHECKSUM_AT: Range<usize> = 148..156;
const TRUNCATED: &str = "the tar stream is truncated";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entries(bytes: &[u8]) -> Result<Vec<(Entry, Vec<u8>)>, TarError> {
        let mut reader = TarReader::new(bytes);
        let mut found = Vec::new();
        while let Some(entry) = reader.next_entry()? {
            let mut data = Vec::new();
            reader.read_to_end(&mut data)?;
            found.push((entry, data));
        }
        Ok(found)
    }

    fn header(kind: tar::EntryType, size: u64) -> tar::Header {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_mode(0o4755);
        header.set_uid(7);
        header.set_gid(8);
        header.set_mtime(9);
        header
    }

    #[test]
    fn pax_values_may_contain_any_bytes() {
        let mut builder = tar::Builder::new(Vec::new());
        let value: &[u8] = b"\x01\0\n=\n 12 path=evil\n\0";
        builder
            .append_pax_extensions([
                ("SCHILY.xattr.security.capability", value),
                ("mtime", b"-1.25"),
                ("uid", b"70000"),
                ("path", b"long/name"),
            ])
            .unwrap();
        builder
            .append_data(&mut header(tar::EntryType::Regular, 3), "x", &b"abc"[..])
            .unwrap();
        let found = entries(&builder.into_inner().unwrap()).unwrap();
        let (entry, data) = &found[0];
        assert_eq!(
            (entry.path.as_slice(), data.as_slice()),
            (&b"long/name"[..], &b"abc"[..])
        );
        assert_eq!(entry.xattrs, [(b"security.capability".to_vec(), value.to_vec())]);
        assert_eq!(
            (entry.uid, entry.gid, entry.mode, entry.mtime),
            (70000, 8, 0o4755, (-2, 750_000_000))
        );
    }

    #[test]
    fn long_gnu_names_are_read_in_full() {
        let name = format!("{}/f", "d".repeat(300));
        let target = "t".repeat(200);
        let mut builder = tar::Builder::new(Vec::new());
        let mut link = tar::Header::new_gnu();
        link.set_entry_type(tar::EntryType::Symlink);
        link.set_size(0);
        builder.append_link(&mut link, &name, &target).unwrap();
        let found = entries(&builder.into_inner().unwrap()).unwrap();
        assert_eq!(
            (found[0].0.path.as_slice(), found[0].0.link.as_slice()),
            (name.as_bytes(), target.as_bytes())
        );
    }

    #[test]
    fn unsupported_or_corrupt_entries_are_rejected() {
        let mut builder = tar::Builder::new(Vec::new());
        builder
            .append_pax_extensions([("GNU.sparse.major", &b"1"[..])])
            .unwrap();
        builder
            .append_data(&mut header(tar::EntryType::Regular, 0), "x", &b""[..])
            .unwrap();
        assert!(
            entries(&builder.into_inner().unwrap())
                .unwrap_err()
                .to_string()
                .contains("sparse")
        );

        let mut builder = tar::Builder::new(Vec::new());
        builder
            .append_data(&mut header(tar::EntryType::Regular, 600), "x", &[1; 600][..])
            .unwrap();
        let mut bytes = builder.into_inner().unwrap();
        assert_eq!(entries(&bytes).unwrap()[0].1.len(), 600);
        assert_eq!(entries(&bytes[..BLOCK + 600]).unwrap()[0].1.len(), 600, "no padding");
        assert!(entries(&bytes[..900]).is_err(), "truncated");
        assert!(entries(&bytes[..100]).is_err(), "truncated in the header");
        bytes[0] ^= 1;
        assert!(entries(&bytes).unwrap_err().to_string().contains("checksum"));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..2048), fix_checksum in any::<bool>()) {
            if fix_checksum && bytes.len() >= BLOCK {
                bytes[CHECKSUM_AT].fill(b' ');
                let sum: u32 = bytes[..BLOCK].iter().map(|&b| u32::from(b)).sum();
                bytes[CHECKSUM_AT].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
            }
            let _ = entries(&bytes);
        }

        #[test]
        fn arbitrary_pax_records_never_panic(text in "[0-9]{0,3} ?[a-zA-Z.]{0,12}=?[ -~]{0,20}\n?") {
            let _ = Extension::default().read_pax(text.as_bytes());
        }

        #[test]
        fn tar_builder_output_round_trips(files in proptest::collection::vec(("[a-z/]{1,200}[a-z]", proptest::collection::vec(any::<u8>(), 0..1500)), 0..6)) {
            let mut builder = tar::Builder::new(Vec::new());
            for (name, data) in &files {
                let name = name.trim_start_matches('/');
                builder.append_data(&mut tar::Header::new_gnu().clone_with(data.len() as u64), name, data.as_slice()).unwrap();
            }
            let found = entries(&builder.into_inner().unwrap()).unwrap();
            prop_assert_eq!(found.len(), files.len());
            for ((entry, data), (name, expected)) in found.iter().zip(&files) {
                let plain = |path: &str| path.split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect::<Vec<_>>();
                prop_assert_eq!(plain(std::str::from_utf8(&entry.path).unwrap()), plain(name));
                prop_assert_eq!(data, expected);
            }
        }
    }

    trait WithSize {
        fn clone_with(&self, size: u64) -> tar::Header;
    }

    impl WithSize for tar::Header {
        fn clone_with(&self, size: u64) -> tar::Header {
            let mut header = self.clone();
            header.set_size(size);
            header
        }
    }
}
