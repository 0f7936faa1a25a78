//! Cuts off a plugin's FUSE mount that has stopped responding.
//!
//! The path comes from the plugin, and may be a directory of the administrator's. A forced unmount fails the requests of
//! every mount of the file system, so it is used only on a FUSE file system that was first mounted at that very path.

use std::io;
use std::path::Path;

use rustix::mount::UnmountFlags;
use shoal_fs::mount_table::{self, MountEntry};

/// Aborts the mount's requests. That happens even if the unmount then fails because the mount is busy. May block.
pub(super) fn force_unmount(mountpoint: &Path) -> io::Result<()> {
    // The mount point itself cannot be resolved, because it does not respond.
    let (parent, name) = mountpoint
        .parent()
        .zip(mountpoint.file_name())
        .ok_or(io::ErrorKind::InvalidInput)?;
    let point = parent.canonicalize()?.join(name);
    if !is_original_fuse_mount(&mount_table::read()?, &point) {
        return Err(io::Error::other(format!(
            "{} is not a FUSE mount of the plugin's own",
            point.display()
        )));
    }
    Ok(rustix::mount::unmount(
        &point,
        UnmountFlags::FORCE | UnmountFlags::NOFOLLOW,
    )?)
}

/// Returns whether the visible mount at `point` is a whole FUSE file system that was not mounted anywhere else before.
/// `mounts` is ordered from the newest mount to the oldest.
fn is_original_fuse_mount(mounts: &[MountEntry], point: &Path) -> bool {
    let Some(index) = mounts.iter().position(|mount| mount.point == point) else {
        return false;
    };
    let visible = &mounts[index];
    let is_fuse = matches!(visible.file_system.split('.').next(), Some("fuse" | "fuseblk"));
    let is_first = mounts[index + 1..]
        .iter()
        .all(|earlier| earlier.device != visible.device);
    is_fuse && is_first && visible.root == Path::new("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_mount_of_a_fuse_file_system_is_the_plugins_own() {
        let mountinfo = "\
            1 0 0:1 / /nfs rw - nfs4 server:/ rw\n\
            2 0 0:2 / /gluster rw - fuse.glusterfs server:/ rw\n\
            3 0 0:2 /a /plugin/part rw - fuse.glusterfs server:/ rw\n\
            4 0 0:2 / /plugin/whole rw - fuse.glusterfs server:/ rw\n\
            5 0 0:3 / /plugin/my\\040own rw shared:1 - fuse.rclone remote: rw\n\
            6 0 0:3 / /peer/my\\040own rw shared:1 - fuse.rclone remote: rw\n";
        let mounts = mount_table::parse(mountinfo);
        assert!(is_original_fuse_mount(&mounts, Path::new("/plugin/my own")));
        for other in ["/nfs", "/gluster/a", "/plugin/part", "/plugin/whole", "/plugin"] {
            assert!(!is_original_fuse_mount(&mounts, Path::new(other)), "{other}");
        }
    }
}
