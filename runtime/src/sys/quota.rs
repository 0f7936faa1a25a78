//! Wrappers for project quotas: the `FS_IOC_FS*XATTR` ioctls and quotactl_fd(2).
#![expect(unsafe_code, reason = "raw system calls")]

use std::io;
use std::os::fd::{AsFd, AsRawFd};

/// struct fsxattr.
#[repr(C)]
#[derive(Default)]
struct FileAttributes {
    flags: u32,
    extent_fields: [u32; 2],
    project: u32,
    rest: [u32; 3],
}

/// struct fs_disk_quota. Sizes are in blocks of 512 bytes.
#[repr(C)]
#[derive(Default)]
struct DiskQuota {
    version: i8,
    flags: i8,
    field_mask: u16,
    id: u32,
    block_limits: [u64; 2],
    inode_limits: [u64; 2],
    blocks: u64,
    inodes: u64,
    rest: [u64; 7],
}

/// Returns whether the file system of `file` enforces project quotas.
pub(crate) fn enforces_project_quotas(file: impl AsFd) -> bool {
    // struct fs_quota_stat has at most 80 bytes. Its flags follow a version byte and padding.
    let mut status = [0u16; 64];
    // SAFETY: the buffer is larger than the struct and outlives the call.
    let outcome = unsafe { quotactl(file, Q_XGETQSTAT, 0, status.as_mut_ptr().cast()) };
    outcome.is_ok() && status[1] & FS_QUOTA_PDQ_ENFD != 0
}

/// Returns the number of files in a project on the file system of `file`.
pub(crate) fn project_files(file: impl AsFd, project: u32) -> io::Result<u64> {
    let mut quota = DiskQuota::default();
    // SAFETY: the struct has the layout that the command writes, and outlives the call.
    match unsafe { quotactl(file, Q_XGETQUOTA, project, (&raw mut quota).cast()) } {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        outcome => outcome.map(|()| quota.inodes),
    }
}

/// Limits the disk space of a project on the file system of `file`.
pub(crate) fn limit_project(file: impl AsFd, project: u32, bytes: u64) -> io::Result<()> {
    let mut quota = DiskQuota {
        version: 1,
        flags: FS_PROJ_QUOTA,
        field_mask: FS_DQ_BSOFT | FS_DQ_BHARD,
        id: project,
        block_limits: [bytes.div_ceil(512); 2],
        ..DiskQuota::default()
    };
    // SAFETY: the struct has the layout that the command reads, and outlives the call.
    unsafe { quotactl(file, Q_XSETQLIM, project, (&raw mut quota).cast()) }
}

/// Returns the project of a file.
pub(crate) fn project_of(file: impl AsFd) -> io::Result<u32> {
    attributes(file).map(|attributes| attributes.project)
}

/// Puts a directory, and the files that are created in it later, into a project.
pub(crate) fn set_project(directory: impl AsFd, project: u32) -> io::Result<()> {
    let current = attributes(&directory)?;
    let wanted = FileAttributes {
        flags: current.flags | FS_XFLAG_PROJINHERIT,
        project,
        ..current
    };
    // SAFETY: the struct has the size encoded in the request and outlives the call.
    let outcome = unsafe {
        libc::ioctl(
            directory.as_fd().as_raw_fd(),
            FS_IOC_FSSETXATTR as libc::Ioctl,
            &raw const wanted,
        )
    };
    if outcome == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

fn attributes(file: impl AsFd) -> io::Result<FileAttributes> {
    let mut attributes = FileAttributes::default();
    // SAFETY: as in `set_project`.
    let outcome = unsafe {
        libc::ioctl(
            file.as_fd().as_raw_fd(),
            FS_IOC_FSGETXATTR as libc::Ioctl,
            &raw mut attributes,
        )
    };
    if outcome == 0 {
        Ok(attributes)
    } else {
        Err(io::Error::last_os_error())
    }
}

/// # Safety
/// `data` must point to the struct that `command` reads or writes.
unsafe fn quotactl(file: impl AsFd, command: u32, project: u32, data: *mut libc::c_void) -> io::Result<()> {
    let command = command << 8 | PRJQUOTA;
    // SAFETY: the caller vouches for `data`.
    let outcome = unsafe { libc::syscall(SYS_QUOTACTL_FD, file.as_fd().as_raw_fd(), command, project, data) };
    if outcome == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

const _: () = assert!(size_of::<FileAttributes>() == 28 && size_of::<DiskQuota>() == 112);

/// The same on every architecture.
const SYS_QUOTACTL_FD: libc::c_long = 443;
const PRJQUOTA: u32 = 2;
const Q_XGETQUOTA: u32 = 0x5803;
const Q_XSETQLIM: u32 = 0x5804;
const Q_XGETQSTAT: u32 = 0x5805;
const FS_QUOTA_PDQ_ENFD: u16 = 1 << 5;
const FS_PROJ_QUOTA: i8 = 1 << 1;
const FS_DQ_BSOFT: u16 = 1 << 2;
const FS_DQ_BHARD: u16 = 1 << 3;
const FS_XFLAG_PROJINHERIT: u32 = 0x200;
const FS_IOC_FSGETXATTR: u32 = 0x801c_581f;
const FS_IOC_FSSETXATTR: u32 = 0x401c_5820;
