//! Mounts overlay file systems: a container's root, and the layers of an overlay mount.
//!
//! An *overlay mount* shows another image at a path in the container. Such a mount, and a root whose layers need
//! ID-mapped mounts, is assembled in a temporary tmpfs, the [`Scratch`]. The result is a detached clone, which outlives
//! that tmpfs.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, StatVfsMountFlags, fstatvfs, mkdir};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, UnmountFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen, unmount,
};
use rustix::process::{chdir, fchdir};

use crate::init_process::detached::{attach, clone_mount, clone_path, new_mount, open_directory};
use crate::init_process::root::Root;
use crate::init_process::user_namespace::Remap;
use crate::spec::OverlayMount;
use crate::sys::{self, Propagate};

/// The directories and options of an overlay file system.
pub(super) struct Overlay<'a> {
    /// Topmost first.
    pub(super) lower: &'a [PathBuf],
    pub(super) upper: &'a Path,
    pub(super) work: &'a Path,
    pub(super) options: &'a [(&'a str, Option<&'a str>)],
}

impl Overlay<'_> {
    /// Mounts the file system on `mountpoint` and returns its root.
    pub(super) fn mount(&self, mountpoint: &Path) -> io::Result<OwnedFd> {
        let mount = match self.detached() {
            // `lowerdir+` needs a recent kernel, so fall back to mount(2).
            Err(Errno::INVAL | Errno::NOSYS) => return self.mount_with_legacy_api(mountpoint),
            outcome => outcome?,
        };
        attach(&mount, open_directory(mountpoint)?)?;
        Ok(mount)
    }

    /// Returns a detached mount whose files have the IDs of `remap`. It is assembled on the directory `scratch`.
    pub(super) fn open_remapped(&self, scratch: &Path, remap: Remap<'_>) -> io::Result<OwnedFd> {
        Scratch::with(scratch, Some(remap), |scratch| {
            // Overlayfs needs the upper and work directories on one mount, so their common ancestor is ID-mapped.
            let ancestor = self
                .upper
                .ancestors()
                .find(|parent| self.work.starts_with(parent))
                .ok_or(Errno::INVAL)?;
            let mapped_ancestor = scratch.id_mapped("writable", ancestor)?;
            let mapped_path = |path: &Path| {
                path.strip_prefix(ancestor)
                    .map(|rest| mapped_ancestor.join(rest))
                    .map_err(io::Error::other)
            };
            let lower = scratch.id_mapped_layers(self.lower)?;
            let upper = mapped_path(self.upper)?;
            let work = mapped_path(self.work)?;
            let overlay = Overlay {
                lower: &lower,
                upper: &upper,
                work: &work,
                options: self.options,
            };
            let mountpoint = scratch.create_directory("merged")?;
            let recursive = false;
            clone_mount(overlay.mount(&mountpoint)?, recursive)
        })
    }

    /// Creates the file system as a detached mount. Fails with `NOSYS` or `INVAL` if the kernel is too old for that.
    pub(super) fn detached(&self) -> rustix::io::Result<OwnedFd> {
        // Do not even try before Linux 6.5, where each failed attempt would also write an error to the kernel's log.
        let names = rustix::system::uname();
        let release = names.release().to_string_lossy();
        let version = release.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
        if version.lt([6, 5]) {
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
            let directory = open_directory(path)?;
            let name = descriptor_name(&directory);
            held.push(directory);
            fsconfig_set_string(&fs, key, name)
        };
        for layer in self.lower {
            set("lowerdir+", layer)?;
        }
        set("upperdir", self.upper)?;
        set("workdir", self.work)?;
        for (name, value) in self.options {
            match value {
                Some(value) => fsconfig_set_string(&fs, *name, *value)?,
                None => fsconfig_set_flag(&fs, *name)?,
            }
        }
        fsconfig_create(&fs)?;
        let mount = fsmount(&fs, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        self.require_writable(mount)
    }

    /// Overlayfs mounts read-only if it cannot create its directory `work`, as on a full disk. The container would then
    /// be unable to write for as long as it runs.
    fn require_writable(&self, mount: OwnedFd) -> rustix::io::Result<OwnedFd> {
        if !fstatvfs(&mount)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Ok(mount);
        }
        // Only the kernel's log has the reason, so repeat the step that failed.
        match mkdir(self.work.join("work"), Mode::empty()) {
            Ok(()) | Err(Errno::EXIST) => Err(Errno::ROFS),
            Err(reason) => Err(reason),
        }
    }

    /// Mounts the file system with mount(2). Each directory is named by its descriptor's number in `/proc/self/fd`.
    fn mount_with_legacy_api(&self, mountpoint: &Path) -> io::Result<OwnedFd> {
        // Mount options must fit in one page. Descriptor numbers are short enough for overlayfs's maximum number of layers
        // and contain no colons or commas.
        let mut held: Vec<OwnedFd> = Vec::new();
        let mut open_as_number = |path: &Path| -> io::Result<String> {
            let directory = open_directory(path)?;
            let number = directory.as_raw_fd().to_string();
            held.push(directory);
            Ok(number)
        };
        let layers = self
            .lower
            .iter()
            .map(|layer| open_as_number(layer))
            .collect::<io::Result<Vec<_>>>()?
            .join(":");
        let mut options = vec![format!(
            "lowerdir={layers},upperdir={},workdir={}",
            open_as_number(self.upper)?,
            open_as_number(self.work)?
        )];
        options.extend(self.options.iter().map(|(name, value)| match value {
            Some(value) => format!("{name}={value}"),
            None => (*name).to_owned(),
        }));
        let options = std::ffi::CString::new(options.join(","))?;
        let previous = open_directory(".")?;
        chdir("/proc/self/fd")?;
        rustix::mount::mount(
            "overlay",
            mountpoint,
            "overlay",
            MountFlags::empty(),
            Some(options.as_c_str()),
        )?;
        fchdir(previous)?;
        Ok(self.require_writable(open_directory(mountpoint)?)?)
    }
}

/// Returns a detached mount of the layers, or of the subpath in them. It is assembled on `scratch`, a directory that is
/// free again afterwards. Must run in the container's mount namespace.
pub(super) fn open_layers(mount: &OverlayMount, scratch: &Path, remap: Option<Remap<'_>>) -> io::Result<OwnedFd> {
    let detached = Scratch::with(scratch, remap, |scratch| {
        // Even a read-only mount gets an upper directory, because overlayfs would otherwise need two layers.
        let lower = scratch.id_mapped_layers(&mount.lower)?;
        let upper = scratch.create_directory("upper")?;
        let work = scratch.create_directory("work")?;
        let overlay = Overlay {
            lower: &lower,
            upper: &upper,
            work: &work,
            options: &[],
        };
        let mountpoint = scratch.create_directory("merged")?;
        let root = Root::new(overlay.mount(&mountpoint)?);
        let subpath = mount.subpath.as_deref().unwrap_or(Path::new("/"));
        let recursive = false;
        clone_mount(root.open(subpath, OFlags::PATH)?, recursive)
    })?;
    if !mount.writable {
        sys::make_read_only(&detached)?;
    }
    Ok(detached)
}

/// A temporary tmpfs in which an overlay is assembled.
struct Scratch<'a> {
    path: &'a Path,
    tmpfs: Root,
    remap: Option<Remap<'a>>,
}

impl<'a> Scratch<'a> {
    /// Mounts the tmpfs on `path`, calls `assemble`, and unmounts it. With `remap`, `assemble` creates files as the
    /// container's root user.
    fn with<T>(
        path: &'a Path,
        remap: Option<Remap<'a>>,
        assemble: impl FnOnce(&Self) -> io::Result<T>,
    ) -> io::Result<T> {
        let scratch = Self {
            path,
            tmpfs: Root::new(new_mount("tmpfs", &[], 0)?),
            remap,
        };
        attach(&scratch.tmpfs, open_directory(path)?)?;
        let outcome = match remap {
            Some(remap) => remap.as_root(|| assemble(&scratch))?,
            None => assemble(&scratch)?,
        };
        unmount(path, UnmountFlags::DETACH)?;
        Ok(outcome)
    }

    fn create_directory(&self, name: &str) -> io::Result<PathBuf> {
        self.tmpfs.directory(Path::new(name)).map(|_| self.path.join(name))
    }

    /// Returns a path at which `directory` has the container's IDs. That is an ID-mapped mount called `name` in the
    /// tmpfs or, if no IDs are remapped, the directory itself.
    fn id_mapped(&self, name: &str, directory: &Path) -> io::Result<PathBuf> {
        let Some(remap) = self.remap else {
            return Ok(directory.to_owned());
        };
        let recursive = false;
        let mount = clone_path(directory, recursive)?;
        sys::set_attributes(&mount, Propagate::Private.change(recursive))?;
        sys::map_ids(&mount, remap.namespace, recursive)?;
        attach(mount, self.tmpfs.directory(Path::new(name))?)?;
        Ok(self.path.join(name))
    }

    fn id_mapped_layers(&self, lower: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
        lower
            .iter()
            .enumerate()
            .map(|(index, layer)| self.id_mapped(&index.to_string(), layer))
            .collect()
    }
}

fn descriptor_name(descriptor: &OwnedFd) -> String {
    shoal_fs::descriptor_path(descriptor).display().to_string()
}

/// The kernel's limit for an fsconfig string, including the trailing NUL.
const FSCONFIG_BYTES_MAX: usize = 256;
