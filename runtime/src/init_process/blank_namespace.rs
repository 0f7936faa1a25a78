//! A mount namespace that has only `/dev`, `/proc` and `/sys`, which a child copies instead of the host's.
//!
//! The host has a mount for each container's network namespace and secrets. Copying and detaching all of them for every
//! new container would take quadratic time. A child in the copy returns to the host's namespace to open a path there.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};
use rustix::process::{fchdir, pivot_root};

use crate::failure::{Stage, StartFailure};
use crate::init_process::detached::{attach, clone_path, new_mount, open_directory};
use crate::init_process::failure::AtStage;
use crate::init_process::namespaces::Namespaces;
use crate::init_process::root::Root;
use crate::init_process::rootfs;
use crate::init_process::user_namespace::with_helper;
use crate::sys::{self, SingleThread};

/// Creates the namespace, which exists as long as the descriptor is open.
pub(crate) fn create_blank_namespace(single: &SingleThread) -> io::Result<OwnedFd> {
    let enter_new_namespace = || {
        sys::unshare_namespaces(single, libc::CLONE_NEWNS)?;
        mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
        let trees = ["/dev", "/proc", "/sys"].map(|path| (Path::new(path), clone_path(path, true)));
        let root = Root::new(new_mount("tmpfs", &[("mode", "700")], 0)?);
        // The new root needs a mount point before pivot_root. Any directory will do.
        attach(&root, open_directory("/proc")?)?;
        root.directory(Path::new(MOUNTPOINT))?;
        for (path, tree) in trees {
            attach(tree?, root.directory(path)?)?;
        }
        fchdir(&root)?;
        pivot_root(".", ".")?;
        Ok(unmount(".", UnmountFlags::DETACH)?)
    };
    // A forked helper runs `enter_new_namespace`. This process stays in its own namespace, and opens the helper's.
    with_helper(single, enter_new_namespace, |proc_directory| {
        Ok(File::open(proc_directory.join("ns/mnt"))?.into())
    })
}

/// Joins `namespaces` with a copy of `blank` as the mount namespace, and attaches the detached `root` in it.
pub(super) fn enter_copy(
    single: &SingleThread,
    blank: &OwnedFd,
    namespaces: &Namespaces<'_>,
    root: &Root,
) -> Result<(), StartFailure> {
    let detail = || "the blank mount namespace".to_owned();
    sys::join_namespaces(single, blank, libc::CLONE_NEWNS).at(Stage::Namespace, detail)?;
    // Unsharing makes the copy. Mount nothing before it, because all children share `blank`.
    namespaces.join_and_unshare_mounts()?;
    attach(root, open_directory(MOUNTPOINT).at(Stage::Rootfs, detail)?).at(Stage::Rootfs, detail)
}

/// The mount namespace and the root directory in which a child began. The directory is kept too, because it is not the
/// namespace's root if the keeper runs in a chroot.
#[derive(Debug)]
pub(super) struct HostMounts {
    namespace: File,
    root: OwnedFd,
}

impl HostMounts {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self {
            namespace: File::open("/proc/self/ns/mnt")?,
            root: open_directory("/")?,
        })
    }

    /// Calls `open` in the host's mount namespace and root, and returns to the current mount namespace.
    pub(super) fn visit(
        &self,
        single: &SingleThread,
        open: impl FnOnce() -> Result<OwnedFd, StartFailure>,
    ) -> Result<OwnedFd, StartFailure> {
        let detail = || "mount".to_owned();
        let original_namespace = File::open("/proc/self/ns/mnt").at(Stage::Namespace, detail)?;
        sys::join_namespaces(single, &self.namespace, libc::CLONE_NEWNS).at(Stage::Namespace, detail)?;
        rootfs::enter(&self.root).at(Stage::Namespace, detail)?;
        let opened = open();
        sys::join_namespaces(single, &original_namespace, libc::CLONE_NEWNS).at(Stage::Namespace, detail)?;
        opened
    }
}

/// Where the container's root is attached.
const MOUNTPOINT: &str = "/root";
