//! Copies an untrusted directory tree into a new tmpfs (the mount option `tmpcopyup`). No symlink is followed.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid, chownat, fchmod, fchown, fstat, mkdirat, mknodat, openat,
    readlinkat, statat, symlinkat,
};
use rustix::io::Errno;

use crate::limits::COPY_UP_DEPTH_MAX;

/// Copies the entries of `from` with their owners and modes.
pub(super) fn copy_up(from: impl AsFd, to: impl AsFd) -> io::Result<()> {
    copy_entries(&open(from.as_fd(), c".", OFlags::DIRECTORY)?, to.as_fd(), 0)
}

fn copy_entries(from: &OwnedFd, to: BorrowedFd<'_>, depth: usize) -> io::Result<()> {
    if depth > COPY_UP_DEPTH_MAX {
        return Err(Errno::NAMETOOLONG.into());
    }
    for entry in Dir::read_from(from)? {
        let entry = entry?;
        if ![c".", c".."].contains(&entry.file_name()) {
            copy_entry(from.as_fd(), to, entry.file_name(), depth)?;
        }
    }
    Ok(())
}

fn copy_entry(from: BorrowedFd<'_>, to: BorrowedFd<'_>, name: &CStr, depth: usize) -> io::Result<()> {
    let stat = statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let uid = Some(Uid::from_raw(stat.st_uid));
    let gid = Some(Gid::from_raw(stat.st_gid));
    let mode = Mode::from_raw_mode(stat.st_mode);
    let copy = match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => {
            mkdirat(to, name, Mode::RWXU)?;
            let copy = open(to, name, OFlags::DIRECTORY)?;
            copy_entries(&open(from, name, OFlags::DIRECTORY)?, copy.as_fd(), depth + 1)?;
            copy
        }
        FileType::RegularFile => {
            // The entry may have been replaced since `statat`, for example by a FIFO. So open it without blocking, and
            // check its type again.
            let original = open(from, name, OFlags::NONBLOCK | OFlags::NOCTTY)?;
            if !FileType::from_raw_mode(fstat(&original)?.st_mode).is_file() {
                return Err(Errno::STALE.into());
            }
            let mut copy = File::from(open(to, name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?);
            io::copy(&mut File::from(original), &mut copy)?;
            copy.into()
        }
        kind => {
            match kind {
                FileType::Symlink => symlinkat(readlinkat(from, name, Vec::new())?.as_c_str(), to, name)?,
                _ => mknodat(to, name, kind, mode, stat.st_rdev)?,
            }
            return ignore_unmapped(chownat(to, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW));
        }
    };
    // In this order, because a change of owner clears the set-ID bits.
    ignore_unmapped(fchown(&copy, uid, gid))?;
    Ok(fchmod(&copy, mode)?)
}

/// Ignores the error of a chown to an owner that the user namespace does not map. The copy then belongs to the
/// container's root.
fn ignore_unmapped(outcome: rustix::io::Result<()>) -> io::Result<()> {
    if outcome == Err(Errno::INVAL) {
        Ok(())
    } else {
        Ok(outcome?)
    }
}

fn open(directory: BorrowedFd<'_>, name: &CStr, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    openat(
        directory,
        name,
        flags | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )
}
