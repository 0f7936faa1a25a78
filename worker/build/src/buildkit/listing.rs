//! Converts between the entries of a directory transfer and archive entries. A client's listing is untrusted.

use sha2::{Digest as _, Sha256};
use shoal_image::archive::{Entry, EntryKind, clean_path};
use shoal_syntax::human::byte_size;

use super::limits::{LISTING_BYTES_MAX, LISTING_ENTRY_BYTES};
use super::wire::session::{Stat, Xattr};
use crate::error::BuildError;
use crate::limits::CONTEXT_BYTES_MAX;

/// Go's `fs.FileMode` bits for each type of file.
const TYPE_BITS: [(EntryKind, u32); 6] = [
    (EntryKind::File, 0),
    (EntryKind::Directory, 1 << 31),
    (EntryKind::Symlink, 1 << 27),
    (EntryKind::BlockDevice, 1 << 26),
    (EntryKind::CharDevice, 1 << 26 | 1 << 21),
    (EntryKind::Fifo, 1 << 25),
];
/// All of Go's type bits: those in `TYPE_BITS`, and those for sockets (24) and for files of an unknown type (19).
const TYPE_MASK: u32 = 1 << 31 | 1 << 27 | 1 << 26 | 1 << 25 | 1 << 24 | 1 << 21 | 1 << 19;
/// The setuid, setgid and sticky bits, in Unix and in Go.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// An entry of a client's directory, and its offset in the pack file, which holds all transferred content.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) entry: Entry,
    pub(super) offset: u64,
    /// The SHA-256 of a file's content, once that is in the pack file.
    pub(super) digest: Option<[u8; 32]>,
}

impl Listed {
    pub(super) fn needs_content(&self) -> bool {
        self.entry.kind == EntryKind::File && self.digest.is_none()
    }
}

/// The entries that a client has listed so far. An entry's index is its ID in the transfer.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) entries: Vec<Listed>,
    memory_bytes: usize,
    content_bytes: u64,
}

impl Listing {
    /// Adds an entry. Fails if it is invalid or exceeds a limit.
    pub(super) fn push(&mut self, stat: &Stat) -> Result<(), BuildError> {
        let entry = to_entry(stat).map_err(|reason| {
            BuildError::invalid(format!(
                "invalid entry {:?} in the build context: {reason}",
                String::from_utf8_lossy(&stat.path)
            ))
        })?;
        self.memory_bytes += LISTING_ENTRY_BYTES + prost::Message::encoded_len(stat);
        self.content_bytes += entry.size;
        if self.memory_bytes > LISTING_BYTES_MAX || self.content_bytes > CONTEXT_BYTES_MAX {
            return Err(BuildError::invalid(format!(
                "the build context is too large after {} entries and {}: exclude files in .dockerignore",
                self.entries.len() + 1,
                byte_size(self.content_bytes)
            )));
        }
        // An empty file gets its digest at once, so that it is never requested.
        let digest = (entry.kind == EntryKind::File && entry.size == 0).then(|| Sha256::digest(b"").into());
        self.entries.push(Listed {
            entry,
            offset: 0,
            digest,
        });
        Ok(())
    }
}

/// Validates an entry of a client's listing and converts it. Hard links become separate files, because a step may
/// select any one of their names.
fn to_entry(stat: &Stat) -> Result<Entry, &'static str> {
    if stat.path.is_empty() || !clean_path(&stat.path).is_ok_and(|clean| clean == stat.path) {
        return Err("the path is not a clean relative path");
    }
    let found = TYPE_BITS.iter().find(|(_, bits)| *bits == stat.mode & TYPE_MASK);
    let (kind, _) = found.ok_or("the file type is not supported")?;
    let mut entry = Entry::new(*kind, stat.path.to_vec());
    entry.mode = stat.mode & 0o777;
    for (unix_bit, go_bit) in SPECIAL_BITS {
        if stat.mode & go_bit != 0 {
            entry.mode |= unix_bit;
        }
    }
    entry.mtime = (
        stat.mtime_nanos.div_euclid(NANOS_PER_SECOND),
        stat.mtime_nanos.rem_euclid(NANOS_PER_SECOND) as u32,
    );
    match entry.kind {
        EntryKind::File => entry.size = u64::try_from(stat.size).map_err(|_| "the size is negative")?,
        EntryKind::Symlink if stat.link.is_empty() || stat.link.contains(&0) => return Err("the link is invalid"),
        EntryKind::Symlink => entry.link = stat.link.to_vec(),
        EntryKind::BlockDevice | EntryKind::CharDevice => {
            let number = |number: i64| u32::try_from(number).map_err(|_| "the device number is out of range");
            entry.device = (number(stat.device_major)?, number(stat.device_minor)?);
        }
        _ => {}
    }
    // Keep only user attributes and file capabilities. Others, such as SELinux labels, describe the client's machine.
    let kept = stat
        .xattrs
        .iter()
        .filter(|xattr| xattr.name.starts_with(b"user.") || xattr.name == "security.capability");
    entry.xattrs = kept.map(|xattr| (xattr.name.to_vec(), xattr.value.to_vec())).collect();
    // The attributes arrive in random order. They are part of cache keys, so they are sorted.
    entry.xattrs.sort();
    Ok(entry)
}

/// Describes an entry for a transfer to the client. The owner is left out, because the client makes itself the owner.
pub(super) fn to_stat(entry: Entry) -> Stat {
    let type_bits = TYPE_BITS
        .iter()
        .find(|(kind, _)| *kind == entry.kind)
        .map_or(0, |(_, bits)| *bits);
    let mut mode = type_bits | (entry.mode & 0o777);
    for (unix_bit, go_bit) in SPECIAL_BITS {
        if entry.mode & unix_bit != 0 {
            mode |= go_bit;
        }
    }
    let xattr = |(name, value): (Vec<u8>, Vec<u8>)| Xattr {
        name: name.into(),
        value: value.into(),
    };
    let (seconds, nanos) = entry.mtime;
    let (device_major, device_minor) = entry.device;
    Stat {
        mode,
        path: entry.path.into(),
        size: entry.size.cast_signed(),
        mtime_nanos: seconds.saturating_mul(NANOS_PER_SECOND).saturating_add(nanos.into()),
        link: entry.link.into(),
        device_major: device_major.into(),
        device_minor: device_minor.into(),
        xattrs: entry.xattrs.into_iter().map(xattr).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(path: &'static str, mode: u32) -> Stat {
        Stat {
            path: path.into(),
            mode,
            ..Stat::default()
        }
    }

    #[test]
    fn modes_are_translated_in_both_directions() {
        for (stat, kind, mode) in [
            (
                Stat {
                    size: 3,
                    mtime_nanos: -1,
                    ..stat("file", 0x0080_01ed)
                },
                EntryKind::File,
                0o4755,
            ),
            (stat("a/tmp", 0x8010_01ff), EntryKind::Directory, 0o1777),
            (
                Stat {
                    link: "../b".into(),
                    ..stat("link", 0x0800_01ff)
                },
                EntryKind::Symlink,
                0o777,
            ),
            (
                Stat {
                    device_major: 1,
                    device_minor: 3,
                    ..stat("null", 0x0420_01b6)
                },
                EntryKind::CharDevice,
                0o666,
            ),
            (stat("pipe", 0x0240_0180), EntryKind::Fifo, 0o2600),
        ] {
            let entry = to_entry(&stat).unwrap();
            assert_eq!((entry.kind, entry.mode), (kind, mode));
            assert_eq!(to_stat(entry), stat);
        }
    }

    #[test]
    fn invalid_entries_are_refused() {
        let paths = [
            "",
            ".",
            "..",
            "../a",
            "a/../../b",
            "/etc/passwd",
            "a//b",
            "a/",
            "./a",
            "a\0b",
        ];
        let others = [
            stat("link", 1 << 27),
            stat("both", 1 << 31 | 1 << 27),
            Stat {
                size: -1,
                ..stat("negative", 0)
            },
            Stat {
                size: i64::MAX,
                ..stat("huge", 0)
            },
        ];
        for stat in paths.map(|path| stat(path, 0o644)).iter().chain(&others) {
            assert!(Listing::default().push(stat).is_err(), "{stat:?}");
        }
    }

    #[test]
    fn only_portable_attributes_are_kept() {
        let names = [
            "user.b",
            "trusted.overlay.opaque",
            "security.selinux",
            "security.capability",
        ];
        let xattrs = names
            .map(|name| Xattr {
                name: name.into(),
                value: "y".into(),
            })
            .to_vec();
        let entry = to_entry(&Stat {
            xattrs,
            ..stat("file", 0)
        })
        .unwrap();
        let kept: Vec<&[u8]> = entry.xattrs.iter().map(|(name, _)| name.as_slice()).collect();
        assert_eq!(kept, [&b"security.capability"[..], b"user.b"]);
    }
}
