//! Mounts the root filesystem, an overlay of layers or a single directory, in the container's mount namespace.

use std::io;
use std::path::PathBuf;

use rustix::fs::CWD;
use rustix::mount::{OpenTreeFlags, open_tree};

use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::AtStage;
use crate::init_process::mounts::attach;
use crate::init_process::overlay::{Overlay, open_directory};
use crate::init_process::root::Root;
use crate::spec::{Layers, RootFs};
use crate::sys::{self, MountAttributes, Propagate};

/// Mounts the root on its mountpoint.
pub(super) fn mount(rootfs: &RootFs) -> Result<Root, StartFailure> {
    let mountpoint = &rootfs.mountpoint;
    let detail = || format!("{} on {}", describe(&rootfs.layers), mountpoint.display());
    let target = open_directory(mountpoint).at(Stage::Rootfs, || format!("mountpoint {}", mountpoint.display()))?;
    let mount = match &rootfs.layers {
        Layers::Directory(path) => {
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
            let mount = open_tree(CWD, path, flags).at(Stage::Rootfs, || path.display().to_string())?;
            let private =
                MountAttributes { propagation: Some(Propagate::Private), recursive: true, ..Default::default() };
            sys::set_attributes(&mount, private).at(Stage::Rootfs, detail)?;
            attach(&mount, &target).at(Stage::Rootfs, detail)?;
            mount
        }
        Layers::Overlay { lower, upper, work } => {
            check_directories(lower.iter().chain([upper, work]))?;
            let options = if rootfs.volatile { VOLATILE } else { &[] };
            Overlay { lower, upper, work, options }.mount(mountpoint).at(Stage::Rootfs, detail)?
        }
    };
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

fn describe(layers: &Layers) -> String {
    match layers {
        Layers::Directory(path) => path.display().to_string(),
        Layers::Overlay { lower, upper, .. } => format!("overlay of {} layers under {}", lower.len(), upper.display()),
    }
}

const VOLATILE: &[(&str, Option<&str>)] =
    &[("volatile", None), ("index", Some("off")), ("metacopy", Some("off")), ("redirect_dir", Some("off"))];
