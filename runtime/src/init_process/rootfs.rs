//! Mounts the root filesystem, an overlay of layers or a single directory, in the container's mount namespace.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, open};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, OpenTreeFlags, fsconfig_create, fsconfig_set_string,
    fsmount, fsopen, open_tree,
};

use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::AtStage;
use crate::init_process::mounts::attach;
use crate::init_process::root::Root;
use crate::spec::{Layers, RootFs};
use crate::sys::{self, MountAttributes, Propagate};

/// Mounts the root on its mountpoint.
pub(super) fn mount(rootfs: &RootFs) -> Result<Root, StartFailure> {
    let mountpoint = &rootfs.mountpoint;
    let detail = || format!("{} on {}", describe(&rootfs.layers), mountpoint.display());
    let target = open(mountpoint, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
        .at(Stage::Rootfs, || format!("mountpoint {}", mountpoint.display()))?;
    let mount = match &rootfs.layers {
        Layers::Directory(path) => {
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
            let mount = open_tree(CWD, path, flags).at(Stage::Rootfs, || path.display().to_string())?;
            let private =
                MountAttributes { propagation: Some(Propagate::Private), recursive: true, ..Default::default() };
            sys::set_attributes(&mount, private).at(Stage::Rootfs, detail)?;
            mount
        }
        Layers::Overlay { lower, upper, work } => {
            check_directories(lower.iter().chain([upper, work]))?;
            match overlay(lower, upper, work) {
                // `lowerdir+` needs a recent kernel, so fall back to mount(2).
                Err(Errno::INVAL | Errno::NOSYS) => {
                    return legacy_overlay(lower, upper, work, mountpoint).at(Stage::Rootfs, detail).map(Root::new);
                }
                outcome => outcome.at(Stage::Rootfs, detail)?,
            }
        }
    };
    attach(&mount, &target).at(Stage::Rootfs, detail)?;
    Ok(Root::new(mount))
}

/// Makes the root mount read-only. Mounts below it keep their own flags.
pub(super) fn make_read_only(root: &Root) -> Result<(), StartFailure> {
    let change = MountAttributes { set: sys::ATTR_RDONLY, ..MountAttributes::default() };
    sys::set_attributes(root, change).at(Stage::Rootfs, || "making it read-only".to_owned())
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

fn overlay(lower: &[PathBuf], upper: &Path, work: &Path) -> rustix::io::Result<OwnedFd> {
    // Before Linux 6.5, each failed attempt would also write an error to the kernel's log.
    let names = nix::sys::utsname::uname().map_err(|_| Errno::NOSYS)?;
    let release = names.release().to_string_lossy();
    if release.split(['.', '-']).map_while(|number| number.parse::<u32>().ok()).lt([6, 5]) {
        return Err(Errno::NOSYS);
    }
    let fs = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&fs, "source", "overlay")?;
    // fsconfig rejects strings over 255 bytes, so pass long paths as descriptors. They stay open until the mount
    // exists.
    let mut held = Vec::new();
    let mut set = |key: &str, path: &Path| -> rustix::io::Result<()> {
        if path.as_os_str().len() < FSCONFIG_BYTES_MAX {
            return fsconfig_set_string(&fs, key, path);
        }
        let directory = open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let name = descriptor_name(&directory);
        held.push(directory);
        fsconfig_set_string(&fs, key, name)
    };
    for layer in lower {
        set("lowerdir+", layer)?;
    }
    set("upperdir", upper)?;
    set("workdir", work)?;
    fsconfig_create(&fs)?;
    fsmount(&fs, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
}

fn legacy_overlay(lower: &[PathBuf], upper: &Path, work: &Path, mountpoint: &Path) -> io::Result<OwnedFd> {
    // Mount options must fit in one page. Descriptor paths are short enough for overlayfs's maximum number of layers
    // and contain no colons or commas.
    let mut held = Vec::new();
    let mut short = |path: &Path| -> io::Result<String> {
        held.push(open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?);
        Ok(held.last().map(descriptor_name).unwrap_or_default())
    };
    let layers = lower.iter().map(|layer| short(layer)).collect::<io::Result<Vec<_>>>()?.join(":");
    let options = format!("lowerdir={layers},upperdir={},workdir={}\0", short(upper)?, short(work)?);
    let options = std::ffi::CString::from_vec_with_nul(options.into_bytes()).map_err(io::Error::other)?;
    rustix::mount::mount("overlay", mountpoint, "overlay", MountFlags::empty(), Some(options.as_c_str()))?;
    Ok(open(mountpoint, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
}

fn descriptor_name(descriptor: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", descriptor.as_fd().as_raw_fd())
}

fn describe(layers: &Layers) -> String {
    match layers {
        Layers::Directory(path) => path.display().to_string(),
        Layers::Overlay { lower, upper, .. } => format!("overlay of {} layers under {}", lower.len(), upper.display()),
    }
}

/// The kernel's limit for an fsconfig string, including the trailing NUL.
const FSCONFIG_BYTES_MAX: usize = 256;
