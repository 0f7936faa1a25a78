//! Walks a directory tree that may change meanwhile.
//!
//! Each entry is pinned with an `O_PATH` descriptor, and its metadata, link target and content are all read through that
//! descriptor. Replacing the entry or one of its parents therefore cannot redirect the walk.

use std::{
    collections::HashMap,
    fs::File,
    io,
    os::fd::{AsFd, OwnedFd},
    sync::Arc,
    vec,
};

use rustix::{
    fs::{Dir, FileType, Mode, OFlags, Stat},
    io::Errno,
};
use shoal_fs::descriptor_path;

use super::{
    create::is_allowed_xattr,
    directory::open_handle,
    entry::{Entry, EntryKind, Xattrs, join},
    error::ArchiveError,
};
use crate::limits::PATH_DEPTH_MAX;

/// A depth-first walk in the order of the names' bytes. It skips sockets, and entries that vanish.
#[derive(Debug)]
pub struct Walk {
    /// The first entry, until it has been returned.
    start: Option<OwnedFd>,
    /// The directory that was returned last, and its path. The next step enters it, unless the caller skips it.
    next_directory: Option<(Arc<OwnedFd>, Vec<u8>)>,
    levels: Vec<Level>,
}

/// A directory that the walk has entered, and the names in it that remain to be visited.
#[derive(Debug)]
struct Level {
    directory: Arc<OwnedFd>,
    path: Vec<u8>,
    names: vec::IntoIter<Vec<u8>>,
}

/// An entry of a [`Walk`].
#[derive(Debug)]
pub struct Found {
    /// The path is relative to the start of the walk, whose own path is empty. The kind is never `HardLink`.
    pub entry: Entry,
    handle: Arc<OwnedFd>,
    /// Device and inode number, if the file has several names.
    shared_inode: Option<(u64, u64)>,
}

/// The first path under which each file with several names was copied.
#[derive(Debug, Default)]
pub(super) struct HardLinks(HashMap<(u64, u64), Vec<u8>>);

impl Walk {
    pub(super) fn new(start: OwnedFd) -> Self {
        Self {
            start: Some(start),
            next_directory: None,
            levels: Vec::new(),
        }
    }

    /// Returns the next entry, or `None` at the end.
    pub fn next_entry(&mut self) -> Result<Option<Found>, ArchiveError> {
        while let Some((handle, path)) = self.next_handle()? {
            let found = Found::new(handle, path.clone()).map_err(|error| ArchiveError::file(&path, error))?;
            let Some(found) = found else {
                continue;
            };
            if found.entry.kind == EntryKind::Directory {
                self.next_directory = Some((Arc::clone(&found.handle), path));
            }
            return Ok(Some(found));
        }
        Ok(None)
    }

    /// Skips the content of the directory that was returned last.
    pub fn skip_directory(&mut self) {
        self.next_directory = None;
    }

    fn next_handle(&mut self) -> Result<Option<(OwnedFd, Vec<u8>)>, ArchiveError> {
        if let Some(start) = self.start.take() {
            return Ok(Some((start, Vec::new())));
        }
        if let Some((directory, path)) = self.next_directory.take() {
            if self.levels.len() >= PATH_DEPTH_MAX {
                return Err(ArchiveError::file(&path, Errno::NAMETOOLONG));
            }
            let names = list(&*directory)
                .map_err(|error| ArchiveError::file(&path, error))?
                .into_iter();
            self.levels.push(Level { directory, path, names });
        }
        while let Some(level) = self.levels.last_mut() {
            let Some(name) = level.names.next() else {
                self.levels.pop();
                continue;
            };
            let path = join(&level.path, &name);
            match open_handle(&*level.directory, &name) {
                Ok(handle) => return Ok(Some((handle, path))),
                Err(Errno::NOENT) => {}
                Err(error) => return Err(ArchiveError::file(&path, error)),
            }
        }
        Ok(None)
    }
}

impl Found {
    /// Returns `None` for a socket.
    fn new(handle: OwnedFd, path: Vec<u8>) -> Result<Option<Self>, Errno> {
        let stat = rustix::fs::fstat(&handle)?;
        if FileType::from_raw_mode(stat.st_mode) == FileType::Socket {
            return Ok(None);
        }
        let entry = describe(&handle, &stat, path)?;
        let shared_inode =
            (stat.st_nlink > 1 && entry.kind != EntryKind::Directory).then_some((stat.st_dev, stat.st_ino));
        Ok(Some(Self {
            entry,
            handle: Arc::new(handle),
            shared_inode,
        }))
    }

    /// Opens a regular file for reading.
    pub fn open(&self) -> io::Result<File> {
        open_regular(&*self.handle)
    }

    /// Opens the file if the entry has data.
    pub(super) fn data(&self) -> Result<Option<File>, ArchiveError> {
        if self.entry.size == 0 {
            return Ok(None);
        }
        self.open()
            .map(Some)
            .map_err(|error| ArchiveError::file(&self.entry.path, error))
    }

    /// Reads one of overlayfs's own attributes, which the entry omits.
    pub(super) fn overlay_xattr(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ArchiveError> {
        xattr(&*self.handle, key).map_err(|error| ArchiveError::file(&self.entry.path, error))
    }
}

impl HardLinks {
    /// Turns the entry into a hard link if its file was seen before.
    pub(super) fn apply(&mut self, found: &mut Found) {
        let Some(inode) = found.shared_inode else { return };
        let entry = &mut found.entry;
        let first_path = self.0.entry(inode).or_insert_with(|| entry.path.clone());
        if *first_path != entry.path {
            entry.kind = EntryKind::HardLink;
            entry.link = first_path.clone();
            entry.size = 0;
        }
    }
}

/// Describes the file behind a descriptor. Fails for a socket, which an archive cannot hold.
pub(crate) fn describe(handle: impl AsFd, stat: &Stat, path: Vec<u8>) -> Result<Entry, Errno> {
    let kind = match FileType::from_raw_mode(stat.st_mode) {
        FileType::RegularFile => EntryKind::File,
        FileType::Directory => EntryKind::Directory,
        FileType::Symlink => EntryKind::Symlink,
        FileType::CharacterDevice => EntryKind::CharDevice,
        FileType::BlockDevice => EntryKind::BlockDevice,
        FileType::Fifo => EntryKind::Fifo,
        FileType::Socket | FileType::Unknown => return Err(Errno::NXIO),
    };
    let mut entry = Entry {
        mode: stat.st_mode & 0o7777,
        uid: stat.st_uid,
        gid: stat.st_gid,
        mtime: (stat.st_mtime, stat.st_mtime_nsec.try_into().unwrap_or(0)),
        device: (rustix::fs::major(stat.st_rdev), rustix::fs::minor(stat.st_rdev)),
        ..Entry::new(kind, path)
    };
    match kind {
        EntryKind::Symlink => entry.link = rustix::fs::readlinkat(&handle, "", Vec::new())?.into_bytes(),
        EntryKind::Directory => entry.xattrs = portable_xattrs(&handle)?,
        EntryKind::File => {
            entry.size = stat.st_size.cast_unsigned();
            entry.xattrs = portable_xattrs(&handle)?;
        }
        EntryKind::HardLink | EntryKind::CharDevice | EntryKind::BlockDevice | EntryKind::Fifo => {}
    }
    Ok(entry)
}

/// Reads the attributes that mean the same on another host, sorted. Security labels, for example, do not.
fn portable_xattrs(handle: impl AsFd) -> Result<Xattrs, Errno> {
    let path = descriptor_path(&handle);
    let names = match read_sized(|buffer| rustix::fs::listxattr(&path, buffer)) {
        // Some FUSE file systems, such as rclone's, answer this way because they have no attributes.
        Err(Errno::IO) if rustix::fs::fstatfs(&handle)?.f_type == FUSE_SUPER_MAGIC => Vec::new(),
        names => names?.unwrap_or_default(),
    };
    let prefixes: [&[u8]; 3] = [b"security.capability", b"system.posix_acl_", b"user."];
    let is_portable = |key: &&[u8]| is_allowed_xattr(key) && prefixes.iter().any(|prefix| key.starts_with(prefix));
    let mut xattrs = Vec::new();
    for key in names.split(|&byte| byte == 0).filter(is_portable) {
        if let Some(value) = xattr(&handle, key)? {
            xattrs.push((key.to_vec(), value));
        }
    }
    xattrs.sort();
    Ok(xattrs)
}

fn xattr(handle: impl AsFd, key: &[u8]) -> Result<Option<Vec<u8>>, Errno> {
    let path = descriptor_path(&handle);
    read_sized(|buffer| rustix::fs::getxattr(&path, key, buffer))
}

/// Calls listxattr or getxattr. Most results are small, so the largest buffer is allocated only when it is needed.
fn read_sized(read: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Option<Vec<u8>>, Errno> {
    let read_into = |buffer: &mut [u8]| read(buffer).map(|length| buffer[..length].to_vec());
    let outcome = match read_into(&mut [0; 256]) {
        Err(Errno::RANGE) => read_into(&mut vec![0; XATTR_BYTES_MAX]),
        outcome => outcome,
    };
    match outcome {
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Opens the file behind an `O_PATH` descriptor, unless opening it could block or act on a device.
pub(super) fn open_regular(handle: impl AsFd) -> io::Result<File> {
    match FileType::from_raw_mode(rustix::fs::fstat(&handle)?.st_mode) {
        FileType::RegularFile => File::open(descriptor_path(&handle)),
        FileType::Directory => Err(Errno::ISDIR.into()),
        _ => Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")),
    }
}

/// Returns the sorted names in a directory. A directory of a kernel file system has none.
pub(super) fn list(directory: impl AsFd) -> Result<Vec<Vec<u8>>, Errno> {
    if is_kernel_file_system(&directory)? {
        return Ok(Vec::new());
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let opened = match rustix::fs::openat(directory, ".", flags, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(Vec::new()),
        opened => opened?,
    };
    let names = Dir::new(opened)?.map(|entry| entry.map(|entry| entry.file_name().to_bytes().to_vec()));
    let mut names = names.collect::<Result<Vec<_>, _>>()?;
    names.retain(|name| name != b"." && name != b"..");
    names.sort();
    Ok(names)
}

/// Returns whether a file is in /proc, /sys or a similar file system. Such files must not be copied: the kernel
/// generates their content for the reader, and the daemon may see more than the container.
pub(super) fn is_kernel_file_system(handle: impl AsFd) -> Result<bool, Errno> {
    Ok(KERNEL_FILE_SYSTEMS.contains(&rustix::fs::fstatfs(handle)?.f_type))
}

/// The magic numbers of the file systems whose files the kernel generates. See statfs(2).
const KERNEL_FILE_SYSTEMS: [rustix::fs::FsWord; 8] = [
    libc::PROC_SUPER_MAGIC,
    libc::SYSFS_MAGIC,
    libc::CGROUP_SUPER_MAGIC,
    libc::CGROUP2_SUPER_MAGIC,
    libc::DEBUGFS_MAGIC,
    libc::TRACEFS_MAGIC,
    libc::SECURITYFS_MAGIC,
    libc::BPF_FS_MAGIC,
];

/// The kernel's size limit for a list of attribute names and for one value.
const XATTR_BYTES_MAX: usize = 64 << 10;
/// See statfs(2).
const FUSE_SUPER_MAGIC: rustix::fs::FsWord = 0x6573_5546;
