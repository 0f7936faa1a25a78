//! Creates overlay mounts for the daemon's own use.
//!
//! They are detached: no path leads to one, and the kernel unmounts it when its last descriptor is closed. A crash
//! therefore leaves nothing behind.

use std::ffi::CString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, OpenTreeFlags, UnmountFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, open_tree, unmount,
};

use crate::descriptor_path;
use crate::namespace::in_private_namespace;

/// The writable layer of an overlay. It must not be part of two mounts at once.
#[derive(Debug, Clone, Copy)]
pub struct Upper<'a> {
    pub directory: &'a Path,
    /// An empty directory on the same file system.
    pub work: &'a Path,
    /// Whether the directory will become an image layer, and is worthless after a crash. If so, overlayfs stores no
    /// references to the lower layers in it, and unmounting does not sync the disk. `work` cannot be used again.
    pub is_scratch: bool,
}

/// Mounts the layers in `lower`, top first, and returns the root. Without `upper`, the caller must only read it.
pub fn mount(lower: &[PathBuf], upper: Option<Upper<'_>>) -> io::Result<OwnedFd> {
    // overlayfs needs at least two directories, so a single read-only layer is opened directly.
    if let ([only], None) = (lower, upper) {
        return Ok(open_directory(only)?);
    }
    // `mount_detached` uses `lowerdir+`, which needs Linux 6.8. Older kernels fail with EINVAL and log each attempt, so
    // remember once the fallback has worked.
    static NEEDS_MOUNT_POINT: AtomicBool = AtomicBool::new(false);
    if !NEEDS_MOUNT_POINT.load(Ordering::Relaxed) {
        match mount_detached(lower, upper) {
            Err(Errno::INVAL) => {}
            outcome => return Ok(outcome?),
        }
    }
    let root = in_private_namespace(|| mount_and_detach(lower, upper))?;
    NEEDS_MOUNT_POINT.store(true, Ordering::Relaxed);
    Ok(root)
}

/// Mount options. Directories are named by descriptor, because the kernel limits the length of options.
#[derive(Default)]
struct Options {
    lower: Vec<String>,
    /// All options except the lower layers, as keys and values. A flag has an empty value.
    others: Vec<(&'static str, String)>,
    /// Keeps the descriptors open that the options name.
    directories: Vec<OwnedFd>,
}

impl Options {
    fn new(lower: &[PathBuf], upper: Option<Upper<'_>>) -> Result<Self, Errno> {
        let mut options = Self::default();
        options.lower = lower
            .iter()
            .map(|layer| options.hold(layer))
            .collect::<Result<_, _>>()?;
        if let Some(upper) = upper {
            options.others = vec![
                ("upperdir", options.hold(upper.directory)?),
                ("workdir", options.hold(upper.work)?),
            ];
            if upper.is_scratch {
                let scratch = [
                    ("index", "off"),
                    ("metacopy", "off"),
                    ("redirect_dir", "off"),
                    ("volatile", ""),
                ];
                options
                    .others
                    .extend(scratch.map(|(key, value)| (key, value.to_owned())));
            }
        }
        Ok(options)
    }

    /// Opens a directory, keeps it open, and returns its path under /proc/self/fd.
    fn hold(&mut self, path: &Path) -> Result<String, Errno> {
        let directory = open_directory(path)?;
        let name = descriptor_path(&directory).display().to_string();
        self.directories.push(directory);
        Ok(name)
    }
}

/// Mounts with fsopen(2) and fsmount(2), which need no mount point.
fn mount_detached(lower: &[PathBuf], upper: Option<Upper<'_>>) -> Result<OwnedFd, Errno> {
    let options = Options::new(lower, upper)?;
    let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    for layer in &options.lower {
        fsconfig_set_string(&context, "lowerdir+", layer)?;
    }
    for (key, value) in &options.others {
        if value.is_empty() {
            fsconfig_set_flag(&context, *key)?
        } else {
            fsconfig_set_string(&context, *key, value)?
        }
    }
    fsconfig_create(&context)?;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
}

/// The fallback for older kernels. mount(2) needs a mount point, so this mounts over the top layer's directory, clones
/// the mount and unmounts the original. It must run in a private mount namespace.
fn mount_and_detach(lower: &[PathBuf], upper: Option<Upper<'_>>) -> io::Result<OwnedFd> {
    let options = Options::new(lower, upper)?;
    let target = lower.first().ok_or(Errno::INVAL)?;
    // The options must fit in one page, which holds 500 layers only if they have relative names.
    rustix::process::chdir("/proc/self/fd")?;
    let descriptor_numbers: Vec<&str> = options
        .lower
        .iter()
        .filter_map(|path| path.rsplit('/').next())
        .collect();
    let mut text = format!("lowerdir={}", descriptor_numbers.join(":"));
    for (key, value) in &options.others {
        let separator = if value.is_empty() { "" } else { "=" };
        text.extend([",", key, separator, value]);
    }
    rustix::mount::mount(
        "overlay",
        target,
        "overlay",
        MountFlags::empty(),
        Some(CString::new(text)?.as_c_str()),
    )?;
    let detached = open_tree(
        CWD,
        target,
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC,
    );
    // Unmount now, because the kernel destroys the namespace only some time after the thread has ended.
    unmount(target, UnmountFlags::DETACH)?;
    Ok(detached?)
}

fn open_directory(path: &Path) -> Result<OwnedFd, Errno> {
    rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn both_mount_apis_show_the_same_files_and_attach_nothing() {
        let temporary = tempfile::tempdir().unwrap();
        let create = |name: &str| {
            fs::create_dir(temporary.path().join(name)).unwrap();
            temporary.path().join(name)
        };
        let layers = ["top", "middle", "bottom"].map(create);
        for (number, layer) in layers.iter().enumerate() {
            fs::write(layer.join("shared"), number.to_string()).unwrap();
            fs::write(layer.join(format!("own{number}")), "").unwrap();
        }
        for is_legacy in [false, true] {
            let [directory, work] = ["upper", "work"].map(|name| create(&format!("{name}-{is_legacy}")));
            for upper in [
                None,
                Some(Upper {
                    directory: &directory,
                    work: &work,
                    is_scratch: true,
                }),
            ] {
                let legacy = || in_private_namespace(|| mount_and_detach(&layers, upper));
                let root = if is_legacy { legacy() } else { mount(&layers, upper) }.unwrap();
                let inside = descriptor_path(&root);
                assert_eq!(fs::read_to_string(inside.join("shared")).unwrap(), "0");
                assert_eq!(fs::read_dir(&inside).unwrap().count(), 4);
                assert_eq!(fs::write(inside.join("new"), "").is_ok(), upper.is_some());
                assert_eq!(fs::read_dir(&layers[0]).unwrap().count(), 2);
            }
            assert!(directory.join("new").exists());
        }
    }

    #[test]
    fn the_mount_call_of_older_kernels_takes_500_layers() {
        let directory = tempfile::tempdir().unwrap();
        let layers: Vec<PathBuf> = (0..500).map(|index| directory.path().join(index.to_string())).collect();
        layers.iter().for_each(|layer| fs::create_dir(layer).unwrap());
        fs::write(layers[499].join("file"), "lowest").unwrap();
        let root = in_private_namespace(|| mount_and_detach(&layers, None)).unwrap();
        assert_eq!(fs::read(descriptor_path(&root).join("file")).unwrap(), b"lowest");
    }
}
