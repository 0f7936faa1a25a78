//! Extracts the archive of one path in a container, whose content is untrusted.
//!
//! Invariant: nothing is written outside the copy. Each entry's first component is replaced with the copy's name, `..`
//! is refused, and the other components are opened one at a time without following symlinks. Device files are never
//! created, and the setuid and setgid bits are kept only together with the owner.

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid, chownat, linkat, mkdirat, openat, symlinkat, unlinkat};
use rustix::io::Errno;
use shoal_console::error::Error;
use shoal_console::streams::note;
use tar::{Archive, Entry, EntryType, Header};

/// Extracts an archive as `name` in `directory`. The name `.` merges its contents into the directory.
pub(crate) fn extract(archive: impl Read, directory: &Path, name: &str, keep_owners: bool) -> Result<(), Error> {
    let failed = Error::file("copy to", directory);
    let root = File::open(directory).map_err(failed)?;
    let mut extractor = Extractor {
        root,
        name: if name == "." { "" } else { name },
        keep_owners,
        unfinished: Vec::new(),
    };
    for entry in Archive::new(archive).entries().map_err(failed)? {
        let mut entry = entry.map_err(failed)?;
        let path = extractor.local_path(&entry.path_bytes()).map_err(failed)?;
        extractor
            .add(&path, &mut entry)
            .map_err(Error::file("extract", &directory.join(&path)))?;
    }
    // The open directories have relative paths, so none of them contains `/`, and this finishes them all.
    extractor.finish_directories(Path::new("/")).map_err(failed)
}

struct Extractor<'a> {
    /// The directory that receives the copy.
    root: File,
    /// The copy's name in `root`. Empty if the contents are merged into `root` itself.
    name: &'a str,
    keep_owners: bool,
    /// The ancestors of the last entry. A directory gets its mode and time after its contents are written.
    unfinished: Vec<OpenDirectory>,
}

struct OpenDirectory {
    path: PathBuf,
    file: File,
    header: Header,
}

impl Extractor<'_> {
    /// Converts a name in the archive to a path relative to the root. The copy's name replaces the first component.
    fn local_path(&self, name: &[u8]) -> io::Result<PathBuf> {
        let mut path = PathBuf::from(self.name);
        for component in name.split(|byte| *byte == b'/').skip(1) {
            match component {
                b"" | b"." => {}
                b".." => {
                    let name = String::from_utf8_lossy(name);
                    return Err(io::Error::other(format!(
                        "the archive entry {name:?} leaves the destination"
                    )));
                }
                _ => path.push(OsStr::from_bytes(component)),
            }
        }
        Ok(path)
    }

    fn add(&mut self, path: &Path, entry: &mut Entry<'_, impl Read>) -> io::Result<()> {
        self.finish_directories(path)?;
        // An empty path is the root itself, into which the contents are merged. It keeps its own mode, owner and time.
        let Some(name) = path.file_name() else { return Ok(()) };
        let parent = self.open_parent(path)?;
        let header = entry.header().clone();
        let link = entry.link_name_bytes().unwrap_or_default().into_owned();
        let remove_existing = || ignoring(Errno::NOENT, unlinkat(&parent, name, AtFlags::empty()));
        match header.entry_type() {
            EntryType::Directory => {
                ignoring(Errno::EXIST, mkdirat(&parent, name, Mode::RWXU))?;
                self.unfinished.push(OpenDirectory {
                    path: path.to_owned(),
                    file: open_directory(&parent, name)?,
                    header,
                });
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                remove_existing()?;
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let mut file = File::from(openat(&parent, name, flags, Mode::RUSR | Mode::WUSR)?);
                if io::copy(entry, &mut file)? < entry.size() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                self.set_metadata(&file, &header)?;
            }
            EntryType::Link => {
                let original = self.local_path(&link)?;
                let directory = self.open_parent(&original)?;
                remove_existing()?;
                linkat(
                    directory,
                    original.file_name().unwrap_or_default(),
                    &parent,
                    name,
                    AtFlags::empty(),
                )?;
            }
            EntryType::Symlink => {
                remove_existing()?;
                symlinkat(link, &parent, name)?;
                self.set_owner_at(&parent, name, &header)?;
            }
            #[cfg(target_os = "linux")]
            EntryType::Fifo => {
                remove_existing()?;
                let mode = Mode::from_raw_mode(header.mode()? & 0o777);
                rustix::fs::mknodat(&parent, name, rustix::fs::FileType::Fifo, mode, 0)?;
                self.set_owner_at(&parent, name, &header)?;
            }
            _ => note(&format!(
                "WARNING: skipped {path:?}, which is a device or another special file"
            )),
        }
        Ok(())
    }

    /// Opens the directory that contains `path`, one component at a time and without following symlinks.
    fn open_parent(&self, path: &Path) -> io::Result<File> {
        let mut directory = self.root.try_clone()?;
        let parent = path.parent().unwrap_or(Path::new(""));
        for name in parent {
            directory = open_directory(&directory, name)?;
        }
        Ok(directory)
    }

    /// Sets the metadata of the open directories that do not contain the entry `next`, and closes them.
    fn finish_directories(&mut self, next: &Path) -> io::Result<()> {
        while let Some(directory) = self.unfinished.pop_if(|directory| !next.starts_with(&directory.path)) {
            self.set_metadata(&directory.file, &directory.header)?;
        }
        Ok(())
    }

    fn set_metadata(&self, file: &File, header: &Header) -> io::Result<()> {
        if let Some((uid, gid)) = self.owner(header)? {
            fchown(file, Some(uid), Some(gid))?;
        }
        // The setuid and setgid bits are kept only together with the owner.
        let kept_bits = if self.keep_owners { 0o7777 } else { 0o1777 };
        file.set_permissions(Permissions::from_mode(header.mode()? & kept_bits))?;
        if let Some(time) = UNIX_EPOCH.checked_add(Duration::from_secs(header.mtime()?)) {
            file.set_modified(time)?;
        }
        Ok(())
    }

    fn set_owner_at(&self, parent: &File, name: &OsStr, header: &Header) -> io::Result<()> {
        if let Some((uid, gid)) = self.owner(header)? {
            chownat(
                parent,
                name,
                Some(Uid::from_raw(uid)),
                Some(Gid::from_raw(gid)),
                AtFlags::SYMLINK_NOFOLLOW,
            )?;
        }
        Ok(())
    }

    /// Returns the user and group IDs to set, or `None` if owners are not kept.
    fn owner(&self, header: &Header) -> io::Result<Option<(u32, u32)>> {
        if !self.keep_owners {
            return Ok(None);
        }
        let uid = checked_id(header.uid()?)?;
        let gid = checked_id(header.gid()?)?;
        Ok(Some((uid, gid)))
    }
}

/// Converts a user or group ID from a header. `u32::MAX` is refused, because `chown` takes it to mean "unchanged".
fn checked_id(id: u64) -> Result<u32, Errno> {
    match u32::try_from(id) {
        Ok(id) if id != u32::MAX => Ok(id),
        _ => Err(Errno::INVAL),
    }
}

fn open_directory(parent: &File, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, name, flags, Mode::empty())?.into())
}

/// Treats the error `expected` as success.
fn ignoring(expected: Errno, result: Result<(), Errno>) -> Result<(), Errno> {
    if result == Err(expected) { Ok(()) } else { result }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    /// Extracts entries of a type, a name and a link target as `copy`, next to the file `outside`, which must survive.
    fn extracted(entries: &[(EntryType, &str, &str)]) -> (tempfile::TempDir, Result<(), Error>) {
        let mut builder = tar::Builder::new(Vec::new());
        for (kind, name, link) in entries {
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_link_name_literal(link).unwrap();
            header.set_entry_type(*kind);
            header.set_mode(0o4755);
            header.set_size(0);
            header.set_mtime(1000);
            header.set_cksum();
            builder.append(&header, io::empty()).unwrap();
        }
        let directory = tempfile::tempdir().unwrap();
        let outside = directory.path().join("outside");
        fs::write(&outside, "kept").unwrap();
        let result = extract(&builder.into_inner().unwrap()[..], directory.path(), "copy", false);
        assert_eq!(
            (
                fs::read_to_string(&outside).unwrap().as_str(),
                outside.metadata().unwrap().nlink()
            ),
            ("kept", 1)
        );
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
        (directory, result)
    }

    const TOP: (EntryType, &str, &str) = (EntryType::Directory, "top/", "");

    #[test]
    fn the_tree_is_renamed_and_loses_setuid_bits_and_devices() {
        let (directory, result) = extracted(&[
            TOP,
            (EntryType::Regular, "top/file", ""),
            (EntryType::Link, "top/twin", "top/file"),
            (EntryType::Symlink, "top/link", "../outside"),
            (EntryType::Char, "top/device", ""),
        ]);
        result.unwrap();
        let copy = directory.path().join("copy");
        let file = copy.join("twin").metadata().unwrap();
        assert_eq!((file.mode() & 0o7777, file.nlink(), file.mtime()), (0o755, 2, 1000));
        assert_eq!(copy.metadata().unwrap().mtime(), 1000);
        assert_eq!(fs::read_link(copy.join("link")).unwrap(), Path::new("../outside"));
        assert!(!copy.join("device").exists());
    }

    #[test]
    fn no_entry_reaches_outside_the_copy() {
        let up = (EntryType::Symlink, "top/up", "..");
        for entry in [
            (EntryType::Regular, "top/../outside", ""),
            (EntryType::Regular, "top/up/outside", ""),
            (EntryType::Directory, "top/up", ""),
            (EntryType::Link, "top/twin", "top/up/outside"),
            (EntryType::Link, "top/twin", "top/../outside"),
            (EntryType::Regular, "outside", ""),
        ] {
            assert!(extracted(&[TOP, up, entry]).1.is_err(), "{entry:?}");
        }
        assert!(
            extracted(&[
                (EntryType::Symlink, "top", "."),
                (EntryType::Regular, "top/outside", "")
            ])
            .1
            .is_err()
        );
        extracted(&[
            TOP,
            (EntryType::Symlink, "top/a", "../outside"),
            (EntryType::Regular, "top/a", ""),
        ])
        .1
        .unwrap();
    }
}
