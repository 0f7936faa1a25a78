//! Lists a tree: every entry with its type and attributes, but without file data.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{FileType, OFlags};
use rustix::io::Errno;
use shoal_fs::descriptor_path;

use crate::error::AtPath;
use crate::limits::ENTRIES_MAX;
use crate::root::Root;
use crate::wire::{Attributes, Hash, Kind, Time, hash};
use crate::{Pass, TransferError};

/// Extended attributes that describe the host rather than the file. The kernel sets them again where it needs them.
const HOST_SPECIFIC: [&str; 3] = ["security.selinux", "trusted.overlay.origin", "trusted.overlay.uuid"];

/// The entries of a tree, sorted by path, so a directory precedes its contents. A map would take half as much memory again.
pub(crate) type Listing = Vec<Entry>;

#[derive(Debug)]
pub(crate) struct Entry {
    /// Relative to the root.
    pub(crate) path: Box<Path>,
    pub(crate) kind: Kind,
    pub(crate) attributes: Attributes,
    /// The device and inode numbers.
    pub(crate) inode: (u64, u64),
    /// The time of the last change to the data or the attributes (ctime).
    pub(crate) changed: Time,
    /// Zero unless this is a regular file.
    pub(crate) size: u64,
    /// The disk space in bytes.
    pub(crate) allocated: u64,
    /// Whether the file has further hard links.
    has_other_names: bool,
}

/// The inode of an entry that is known only from the receiver's index, which is its description of the tree that it
/// already has.
pub(crate) const UNKNOWN_INODE: (u64, u64) = (0, 0);

impl Entry {
    /// Returns an entry from the receiver's index, which has no attributes. The entry gets an impossible mode, so that
    /// the next pass finds its attributes changed and sends them.
    pub(crate) fn indexed(path: &[u8], kind: Kind) -> Self {
        Self {
            path: Path::new(OsStr::from_bytes(path)).into(),
            kind,
            attributes: Attributes {
                mode: u32::MAX,
                ..Attributes::default()
            },
            inode: UNKNOWN_INODE,
            changed: Time::default(),
            size: 0,
            allocated: 0,
            has_other_names: false,
        }
    }
}

/// The size of a tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// Disk space, in which a file with several names counts once.
    pub bytes: u64,
    pub entries: u64,
}

impl std::iter::Sum for Size {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), |sum, size| Self {
            bytes: sum.bytes + size.bytes,
            entries: sum.entries + size.entries,
        })
    }
}

/// Returns the size of a tree that may be changing.
///
/// # Errors
/// Fails if the tree cannot be read, or has too many entries to be copied.
pub fn measure(root: &Path) -> io::Result<Size> {
    let root = Root::open(root)?;
    let listing = list(&root, Pass::Live, 0)?;
    Ok(size(&listing))
}

pub(crate) fn size(listing: &[Entry]) -> Size {
    Size {
        bytes: listing.iter().map(|entry| entry.allocated).sum(),
        entries: listing.len() as u64,
    }
}

pub(crate) fn position(listing: &[Entry], path: &Path) -> Option<usize> {
    listing.binary_search_by(|entry| (*entry.path).cmp(path)).ok()
}

/// Lists a tree of about `expected` entries. A live pass skips entries that are removed or replaced meanwhile.
pub(crate) fn list(root: &Root, pass: Pass, expected: usize) -> Result<Listing, TransferError> {
    let root_path = Path::new("");
    let handle = root.resolve(root_path, OFlags::PATH).at(root_path)?;
    // Reserve generously: pages that are never touched take no memory, whereas growing the vector would copy it.
    let mut listing = Listing::with_capacity(expected.saturating_mul(2).min(ENTRIES_MAX));
    listing.push(read_entry(&handle, OsStr::new("."), root_path).at(root_path)?);
    // These are indexes into `listing`, whose first entry is the root.
    let mut unlisted_directories = vec![0];
    while let Some(index) = unlisted_directories.pop() {
        let directory = listing[index].path.clone();
        let handle = match root.resolve(&directory, OFlags::PATH | OFlags::DIRECTORY) {
            Err(error) if pass == Pass::Live && was_replaced(&error) => continue,
            result => result.at(&directory)?,
        };
        for name in read_names(&handle).at(&directory)? {
            let path = directory.join(&name);
            let entry = match read_entry(&handle, &name, &path) {
                Err(error) if pass == Pass::Live && was_replaced(&error) => continue,
                result => result.at(&path)?,
            };
            if listing.len() == ENTRIES_MAX {
                return Err(io::Error::other(format!(
                    "more than {ENTRIES_MAX} files and directories"
                )))
                .at(root_path);
            }
            if entry.kind == Kind::Directory {
                unlisted_directories.push(listing.len());
            }
            listing.push(entry);
        }
    }
    listing.sort_unstable_by(|left, right| left.path.cmp(&right.path));
    mark_hard_links(&mut listing);
    Ok(listing)
}

/// Reads no more names than it takes to exceed the limit of a listing.
fn read_names(directory: &OwnedFd) -> io::Result<Vec<OsString>> {
    let children = std::fs::read_dir(descriptor_path(directory))?.take(ENTRIES_MAX);
    let mut names = children
        .map(|child| Ok(child?.file_name()))
        .collect::<io::Result<Vec<_>>>()?;
    // A changing directory can return a name twice.
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

/// Returns whether an error means that an entry or its directory was removed, or replaced by one of another type.
pub(crate) fn was_replaced(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::INVAL)
    )
}

fn read_entry(directory: &OwnedFd, name: &OsStr, relative_path: &Path) -> io::Result<Entry> {
    let path = descriptor_path(directory).join(name);
    let status = path.symlink_metadata()?;
    let kind = match FileType::from_raw_mode(status.mode()) {
        FileType::Directory => Kind::Directory,
        FileType::RegularFile => Kind::File,
        FileType::Symlink => Kind::Symlink {
            target: path.read_link()?.into_os_string().into_vec(),
        },
        other => Kind::Special {
            file_type: other.as_raw_mode(),
            device: status.rdev(),
        },
    };
    let mut extended = Vec::new();
    for name in extended_names(xattr::list(&path))? {
        if let Some(value) = xattr::get(&path, &name)? {
            extended.push((name.into_vec(), value));
        }
    }
    extended.sort();
    Ok(Entry {
        path: relative_path.into(),
        attributes: Attributes {
            uid: status.uid(),
            gid: status.gid(),
            mode: status.mode() & 0o7777,
            accessed: (status.atime(), status.atime_nsec()),
            modified: (status.mtime(), status.mtime_nsec()),
            extended,
        },
        inode: (status.dev(), status.ino()),
        changed: (status.ctime(), status.ctime_nsec()),
        size: if kind == Kind::File { status.size() } else { 0 },
        allocated: status.blocks() * 512,
        has_other_names: kind != Kind::Directory && status.nlink() > 1,
        kind,
    })
}

/// Selects the extended attributes that are copied from a list of names.
pub(crate) fn extended_names(names: io::Result<xattr::XAttrs>) -> io::Result<Vec<OsString>> {
    match names {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(Vec::new()),
        names => Ok(names?
            .filter(|name| !HOST_SPECIFIC.iter().any(|specific| name == specific))
            .collect()),
    }
}

/// Turns every name of a file but the first into a link to the first.
fn mark_hard_links(listing: &mut [Entry]) {
    let mut first_names = BTreeMap::new();
    for entry in listing.iter_mut().filter(|entry| entry.has_other_names) {
        let first = *first_names.entry(entry.inode).or_insert(&entry.path);
        if *first != entry.path {
            entry.kind = Kind::HardLink {
                target: first.as_os_str().as_bytes().to_vec(),
            };
            entry.size = 0;
            entry.allocated = 0;
        }
    }
}

/// Returns a hash of everything in a listing that a copy must share with its original. File systems differ in the
/// precision of their times, so only whole seconds count.
pub(crate) fn fingerprint(listing: &[Entry]) -> Hash {
    let mut hasher = blake3::Hasher::new();
    for entry in listing {
        let Entry {
            path,
            kind,
            attributes,
            size,
            ..
        } = entry;
        let Attributes {
            uid,
            gid,
            mode,
            modified,
            extended,
            ..
        } = attributes;
        let (modified_seconds, _) = *modified;
        let fields = (
            path.as_os_str().as_bytes(),
            kind,
            size,
            uid,
            gid,
            mode,
            modified_seconds,
            extended,
        );
        hasher.update(&rmp_serde::to_vec(&fields).unwrap_or_default());
    }
    hash(hasher.finalize().as_bytes())
}
