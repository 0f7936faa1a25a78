//! Reads the mounts of the process's mount namespace. It touches no mounted file system, so a server that does not
//! respond cannot block it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

pub const PATH: &str = "/proc/self/mountinfo";

/// One line of the table. See proc_pid_mountinfo(5).
#[derive(Debug)]
pub struct MountEntry {
    /// `major:minor`, which all mounts of one file system share.
    pub device: String,
    /// The directory of the file system that is mounted. It is `/` unless this is a bind mount of a part.
    pub root: PathBuf,
    pub point: PathBuf,
    /// The mount lacks the option `ro`. Its file system may still be read-only.
    pub is_writable: bool,
    /// The type, with any subtype: `ext4`, `fuse.rclone`.
    pub file_system: String,
    /// The comma-separated options of the file system, not those of this mount.
    pub super_options: String,
}

/// Returns all mounts, the last mounted first.
pub fn read() -> io::Result<Vec<MountEntry>> {
    Ok(parse(fs::read(PATH)?))
}

/// Parses the content of [`PATH`], the last line first. Paths need not be UTF-8.
pub fn parse(mountinfo: impl AsRef<[u8]>) -> Vec<MountEntry> {
    mountinfo
        .as_ref()
        .rsplit(|byte| *byte == b'\n')
        .filter_map(parse_line)
        .collect()
}

/// Parses a line of the form `ID PARENT DEVICE ROOT POINT OPTIONS [OPTIONAL...] - TYPE SOURCE SUPER_OPTIONS`.
fn parse_line(line: &[u8]) -> Option<MountEntry> {
    let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
    let mut fields = line.split(|byte| *byte == b' ');
    let device = text(fields.nth(2)?);
    let root = unescape(fields.next()?)?;
    let point = unescape(fields.next()?)?;
    let is_writable = fields.next()?.starts_with(b"rw");
    // A hyphen ends the optional fields.
    fields.find(|field| *field == b"-")?;
    let file_system = text(fields.next()?);
    let super_options = text(fields.nth(1).unwrap_or_default());
    Some(MountEntry {
        device,
        root,
        point,
        is_writable,
        file_system,
        super_options,
    })
}

/// Decodes a path, in which the kernel writes a space, tab, newline or backslash as a backslash and three octal digits.
fn unescape(field: &[u8]) -> Option<PathBuf> {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next()?.to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(3)?;
        let octal = str::from_utf8(digits).ok()?;
        let byte = u8::from_str_radix(octal, 8).ok()?;
        path.push(byte);
        path.extend(rest);
    }
    Some(OsString::from_vec(path).into())
}

/// Returns the mount points that the content of `/etc/fstab` mounts at boot, and that `mounts` lacks.
#[must_use]
pub fn missing_points(fstab: &str, mounts: &[MountEntry]) -> Vec<PathBuf> {
    let mut missing = Vec::new();
    for line in fstab.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [source, point, _file_system, options, ..] = fields[..] else {
            continue;
        };
        if source.starts_with('#') || options.split(',').any(|option| option == "noauto") {
            continue;
        }
        if let Some(point) = unescape(point.as_bytes())
            && point.is_absolute()
            && !mounts.iter().any(|mount| mount.point == point)
        {
            missing.push(point);
        }
    }
    missing
}

/// Returns the canonical paths of the mount points at or below a directory, which need not exist.
pub fn points_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let directory = match directory.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        resolved => resolved?,
    };
    Ok(read()?
        .into_iter()
        .map(|mount| mount.point)
        .filter(|point| point.starts_with(&directory))
        .collect())
}

/// Fails, and names the mount point, if anything is mounted at or below a directory.
pub fn check_unmounted(directory: &Path) -> io::Result<()> {
    match points_in(directory)?.first() {
        Some(point) => Err(mount_point_error(point)),
        None => Ok(()),
    }
}

/// The error of a copy or a removal that has reached a mount point.
#[must_use]
pub fn mount_point_error(point: &Path) -> io::Error {
    io::Error::new(
        io::ErrorKind::ResourceBusy,
        format!("{} is a mount point: unmount it first", point.display()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_keep_their_bytes() {
        let mounts = parse(b"1 0 0:1 / / rw - ext4 a rw\n2 1 0:2 /b /c\\040\\134040\xff rw shared:1 - tmpfs  ro,x\n");
        let [last, _first] = &mounts[..] else {
            panic!("{mounts:?}")
        };
        assert_eq!(last.point.as_os_str().as_encoded_bytes(), b"/c \\040\xff");
        assert_eq!(last.root, Path::new("/b"));
        assert_eq!(
            [&last.device, &last.file_system, &last.super_options],
            ["0:2", "tmpfs", "ro,x"]
        );
    }
}
