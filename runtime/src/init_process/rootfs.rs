//! Mounts the root filesystem, an overlay of layers or a single directory, and makes it the process's root.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{chdir, chroot, fchdir, pivot_root};

use crate::failure::{Stage, StartFailure};
use crate::init_process::channel::{Channel, FromChild};
use crate::init_process::detached::{attach, clone_mount, clone_path, open_directory};
use crate::init_process::failure::AtStage;
use crate::init_process::overlay::Overlay;
use crate::init_process::root::Root;
use crate::init_process::user_namespace::Remap;
use crate::plan::StartPlan;
use crate::spec::Layers;
use crate::sys::{self, MountAttributes, Propagate, SingleThread};

// Whether an operation on a mount includes the mounts below it.
const WITH_SUBMOUNTS: bool = true;
const THIS_MOUNT_ONLY: bool = false;

/// Mounts the root on its mountpoint. With `remap`, it is ID-mapped for the container's user namespace.
pub(super) fn mount(plan: &StartPlan, remap: Option<Remap<'_>>) -> Result<Root, StartFailure> {
    let rootfs = &plan.rootfs;
    let mountpoint = &plan.rootfs.mountpoint;
    let detail = || format!("{} on {}", describe(&rootfs.layers), mountpoint.display());
    let target = open_directory(mountpoint).at(Stage::Rootfs, || format!("mountpoint {}", mountpoint.display()))?;
    let mount = match &rootfs.layers {
        Layers::Directory(path) => clone_directory(path, plan, remap).at(Stage::Rootfs, detail)?,
        Layers::Overlay { lower, upper, work } => {
            check_directories(lower.iter().chain([upper, work]))?;
            let overlay = Overlay {
                lower,
                upper,
                work,
                options: if rootfs.volatile { VOLATILE } else { &[] },
            };
            let Some(remap) = remap else {
                return overlay.mount(mountpoint).at(Stage::Rootfs, detail).map(Root::new);
            };
            let detail = || format!("{} with mapped IDs, which needs Linux 5.19", detail());
            overlay.open_remapped(mountpoint, remap).at(Stage::Rootfs, detail)?
        }
    };
    attach(&mount, &target).at(Stage::Rootfs, detail)?;
    Ok(Root::new(mount))
}

/// Returns the root as a detached mount, or `None` if it is not an overlay or cannot be created that way. The caller
/// then falls back to [`mount`], which reports any real error.
pub(super) fn open_detached(plan: &StartPlan) -> Option<Root> {
    let Layers::Overlay { lower, upper, work } = &plan.rootfs.layers else {
        return None;
    };
    // This path does not use the mountpoint. Check it anyway, so that a spec without one fails on every kernel.
    open_directory(&plan.rootfs.mountpoint).ok()?;
    let overlay = Overlay {
        lower,
        upper,
        work,
        options: if plan.rootfs.volatile { VOLATILE } else { &[] },
    };
    overlay.detached().ok().map(Root::new)
}

/// Returns a detached bind mount of a root directory. It is a slave, like all mounts of this namespace, unless the
/// plan makes it private.
fn clone_directory(path: &Path, plan: &StartPlan, remap: Option<Remap<'_>>) -> io::Result<OwnedFd> {
    let mount = clone_path(path, WITH_SUBMOUNTS)?;
    if plan.root.propagation.propagation == Some(Propagate::Private) {
        sys::set_attributes(&mount, plan.root.propagation)?;
    }
    if let Some(remap) = remap {
        sys::map_ids(&mount, remap.namespace, THIS_MOUNT_ONLY)?;
    }
    Ok(mount)
}

/// Makes `root` the process's root, and returns it. `namespace` is an existing mount namespace to join, or `None` if
/// the container has its own.
pub(super) fn change_root(
    single: &SingleThread,
    channel: &Channel,
    plan: &StartPlan,
    root: Root,
    namespace: Option<&OwnedFd>,
) -> Result<Root, StartFailure> {
    if plan.rootfs.read_only {
        // Mounts below it keep their own flags.
        let change = MountAttributes {
            set: sys::ATTR_RDONLY,
            ..MountAttributes::default()
        };
        sys::set_attributes(&root, change).at(Stage::Rootfs, || "making it read-only".to_owned())?;
    }
    if let Some(namespace) = namespace {
        return chroot_in_existing_namespace(single, channel, root, namespace);
    }
    if plan.root.no_pivot {
        move_over_host_root(&root).at(Stage::Rootfs, || "moving the root".to_owned())?;
    } else {
        pivot_into(&root)?;
    }
    // These two kinds of propagation are set last, because pivot_root refuses a shared root, and read-only paths cannot
    // be bound from an unbindable one.
    if matches!(
        plan.root.propagation.propagation,
        Some(Propagate::Shared | Propagate::Unbindable)
    ) {
        sys::set_attributes(&root, plan.root.propagation).at(Stage::Rootfs, || "setting its propagation".to_owned())?;
    }
    Ok(root)
}

/// Joins a mount namespace, and enters a detached copy of the root with chroot. Returns that copy.
///
/// Other processes use the namespace, so nothing may be mounted in it. A detached mount is invisible there, and cannot
/// be left behind.
fn chroot_in_existing_namespace(
    single: &SingleThread,
    channel: &Channel,
    mut root: Root,
    namespace: &OwnedFd,
) -> Result<Root, StartFailure> {
    root = Root::new(clone_mount(&root, WITH_SUBMOUNTS).at(Stage::Rootfs, || "detaching the root".to_owned())?);
    // The copy's submounts exist only while its descriptor is open, so ask the parent to keep it open after the exec.
    channel
        .report(&FromChild::HoldRoot, Some(root.as_fd()))
        .at(Stage::Protocol, || "reporting".to_owned())?;
    sys::join_namespaces(single, namespace, libc::CLONE_NEWNS)
        .at(Stage::Namespace, || "joining the mnt namespace".to_owned())?;
    enter(&root).at(Stage::Rootfs, || "chroot".to_owned())?;
    Ok(root)
}

/// Changes the root with pivot_root, and unmounts the host's.
fn pivot_into(root: &Root) -> Result<(), StartFailure> {
    fchdir(root).at(Stage::Rootfs, || "entering the root".to_owned())?;
    // With identical arguments, the old root ends up mounted over the new one and can be unmounted from there.
    pivot_root(".", ".").at(Stage::Rootfs, || "pivot_root".to_owned())?;
    unmount(".", UnmountFlags::DETACH).at(Stage::Rootfs, || "detaching the host's root".to_owned())
}

/// Changes the root without pivot_root, by mounting it over `/` and calling chroot.
fn move_over_host_root(root: &Root) -> io::Result<()> {
    for path in ["/proc", "/sys"] {
        // While the host's /proc and /sys stay mounted, the kernel lets a nested user namespace mount a procfs or sysfs
        // without the masks. The unmount fails if the container has a user namespace itself, which locks these mounts.
        let _locked = unmount(path, UnmountFlags::DETACH);
    }
    attach(root, open_directory("/")?)?;
    Ok(enter(root)?)
}

/// Changes the root with chroot(2).
pub(super) fn enter(root: impl AsFd) -> rustix::io::Result<()> {
    fchdir(root)?;
    chroot(".")?;
    chdir("/")
}

/// Checks the directories first, because overlayfs errors do not name the offending one.
fn check_directories<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Result<(), StartFailure> {
    for path in paths {
        let metadata = std::fs::metadata(path).at(Stage::Rootfs, || format!("layer {}", path.display()))?;
        if !metadata.is_dir() {
            let error = io::Error::from_raw_os_error(libc::ENOTDIR);
            return Err(error).at(Stage::Rootfs, || format!("layer {}", path.display()));
        }
    }
    Ok(())
}

fn describe(layers: &Layers) -> String {
    match layers {
        Layers::Directory(path) => path.display().to_string(),
        Layers::Overlay { lower, upper, .. } => format!("overlay of {} layers under {}", lower.len(), upper.display()),
    }
}

/// The overlay options of a volatile root. `volatile` skips every sync, and the others keep the upper directory usable
/// as a layer.
const VOLATILE: &[(&str, Option<&str>)] = &[
    ("volatile", None),
    ("index", Some("off")),
    ("metacopy", Some("off")),
    ("redirect_dir", Some("off")),
];
