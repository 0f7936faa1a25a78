//! Pins eBPF programs and maps in the daemon's bpffs, so that they outlive the daemon and the next one can adopt them.
//!
//! Each build of an object is pinned in one directory, `<exec-root>/bpf/<kind>-<hash>`, which is published atomically
//! by a rename. A daemon with the same object adopts that directory as it is. A daemon with a different object pins a
//! new directory that shares the persistent maps; the old one is removed once the new maps are first filled.
//! `vip_loader` and `mesh` decide what is loaded and attached.

use std::ffi::CString;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use aya::maps::{Map, MapData, MapError};
use aya::programs::{ProgramError, SchedClassifier};
use aya::{Ebpf, EbpfLoader};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statfs::{BPF_FS_MAGIC, statfs};

use crate::config::stable_hash;

/// An error from loading eBPF programs or accessing their maps.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EbpfError {
    /// The host or the object lacks a required feature.
    #[error("{0}")]
    Missing(&'static str),
    /// A file or mount operation failed.
    #[error("failed to {what}")]
    File { what: String, source: io::Error },
    /// The object could not be loaded.
    #[error("failed to load the eBPF programs")]
    Load(#[source] aya::EbpfError),
    /// A program could not be loaded, attached or adopted.
    #[error("failed to {what} program {name}")]
    Program {
        what: &'static str,
        name: &'static str,
        source: ProgramError,
    },
    /// A program could not be attached to an interface.
    #[error("failed to attach program {name} to {link}")]
    Link {
        link: String,
        name: &'static str,
        source: ProgramError,
    },
    /// The ping responder could not be attached to a bridge.
    #[error("failed to attach the ping responder to {link}")]
    Bridge { link: String, source: ProgramError },
    /// A map could not be pinned, opened, changed or read.
    #[error("failed to {what}")]
    Map { what: String, source: MapError },
    /// Something could not be pinned.
    #[error("failed to pin {name}")]
    Pin { name: String, source: aya::pin::PinError },
}

/// The name prefix of a directory that is still being filled. bpffs does not allow dots in names.
const UNFINISHED: &str = "new-";

/// The maps of an object.
#[derive(Debug, Clone, Copy)]
pub(super) struct Maps {
    /// The names of all maps.
    pub(super) names: &'static [&'static str],
    /// The maps that hold connection state, with their key and value sizes in bytes. A daemon with a different build
    /// reuses them, so rename a map if its format changes in any way other than its size.
    pub(super) persistent: &'static [(&'static str, usize, usize)],
}

/// The pin directory of one build of an object.
#[derive(Debug)]
pub(super) struct Pins {
    /// The bpffs mount point.
    root: PathBuf,
    directory: PathBuf,
    kind: &'static str,
}

impl Pins {
    /// Adopts a previous run's pins. If there are none, loads the object and calls `fill` to attach it and pin it in
    /// the given directory.
    pub(super) fn open(
        exec_root: &Path,
        kind: &'static str,
        object: &[u8],
        maps: Maps,
        fill: impl FnOnce(Ebpf, &Path) -> Result<(), EbpfError>,
    ) -> Result<Self, EbpfError> {
        if cfg!(target_endian = "big") {
            return Err(EbpfError::Missing("the eBPF programs are built for little-endian CPUs"));
        }
        let root = exec_root.join("bpf");
        mount_root(&root)?;
        let build = format!("{kind}-{:016x}", stable_hash(object));
        let pins = Self {
            directory: root.join(&build),
            root,
            kind,
        };
        if !pins.directory.exists() {
            let scratch = pins.root.join(format!("{UNFINISHED}{build}"));
            remove_directory(&scratch)?;
            fs::create_dir(&scratch).map_err(file("create the eBPF pin directory"))?;
            let filled = pins
                .load(object, maps, &scratch)
                .and_then(|loaded| fill(loaded, &scratch));
            filled.inspect_err(|_| remove_or_warn(&scratch))?;
            fs::rename(&scratch, &pins.directory).map_err(file("rename the eBPF pin directory"))?;
        }
        Ok(pins)
    }

    /// Loads an object and pins its maps in `directory`.
    fn load(&self, object: &[u8], maps: Maps, directory: &Path) -> Result<Ebpf, EbpfError> {
        for &(name, key_bytes, value_bytes) in maps.persistent {
            self.share(name, key_bytes, value_bytes, directory)?;
        }
        let mut loader = EbpfLoader::new();
        for name in maps.names {
            loader.map_pin_path(name, directory.join(name));
        }
        loader.load(object).map_err(EbpfError::Load)
    }

    /// Pins a previous build's map in `directory`, if one exists with the same key and value sizes.
    ///
    /// aya refuses to load an object whose pinned map has another type, capacity or flags, so such a change needs a new
    /// name for the map.
    fn share(&self, name: &str, key_bytes: usize, value_bytes: usize, directory: &Path) -> Result<(), EbpfError> {
        for build in self.previous_builds()? {
            let Ok(map) = MapData::from_pin(build.join(name)) else {
                continue;
            };
            let Ok(info) = map.info() else {
                continue;
            };
            let has_same_sizes = info.key_size() as usize == key_bytes && info.value_size() as usize == value_bytes;
            if has_same_sizes {
                return map.pin(directory.join(name)).map_err(|source| EbpfError::Pin {
                    name: name.to_owned(),
                    source,
                });
            }
        }
        Ok(())
    }

    pub(super) fn map<M: TryFrom<Map, Error = MapError>>(&self, name: &str) -> Result<M, EbpfError> {
        let opened = MapData::from_pin(self.directory.join(name))
            .and_then(Map::from_map_data)
            .and_then(M::try_from);
        opened.map_err(|source| EbpfError::Map {
            what: format!("open map {name}"),
            source,
        })
    }

    /// Opens the map of this name in each previous build that has it with the same key and value sizes.
    pub(super) fn previous_maps<M: TryFrom<Map, Error = MapError>>(&self, name: &str) -> Result<Vec<M>, EbpfError> {
        let open = |path: PathBuf| {
            MapData::from_pin(path.join(name))
                .and_then(Map::from_map_data)
                .and_then(M::try_from)
        };
        Ok(self
            .previous_builds()?
            .into_iter()
            .filter_map(|path| open(path).ok())
            .collect())
    }

    pub(super) fn classifier(&self, name: &'static str) -> Result<SchedClassifier, EbpfError> {
        let opened = SchedClassifier::from_pin(self.directory.join(name));
        opened.map_err(|source| EbpfError::Program {
            what: "adopt",
            name,
            source,
        })
    }

    /// Unpins previous builds, complete or not, which detaches their links.
    pub(super) fn remove_previous_builds(&self) -> Result<(), EbpfError> {
        let unfinished = self.other_directories(&format!("{UNFINISHED}{}-", self.kind))?;
        self.previous_builds()?
            .iter()
            .chain(&unfinished)
            .try_for_each(|path| remove_directory(path))
    }

    /// Returns the pin directories of previous builds.
    pub(super) fn previous_builds(&self) -> Result<Vec<PathBuf>, EbpfError> {
        self.other_directories(&format!("{}-", self.kind))
    }

    /// Returns the pin directories whose names start with `name_prefix`, except this build's own.
    fn other_directories(&self, name_prefix: &str) -> Result<Vec<PathBuf>, EbpfError> {
        let is_other_build = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().as_encoded_bytes();
            name.starts_with(name_prefix.as_bytes()) && *path != self.directory
        };
        Ok(builds(&self.root)?.into_iter().filter(is_other_build).collect())
    }
}

/// Returns an interface's name in the form that aya takes.
pub(super) fn interface_name(link: &str) -> Result<CString, ProgramError> {
    Ok(CString::new(link).map_err(io::Error::from)?)
}

/// Pins a tc classifier, and first loads it if necessary.
pub(super) fn pin_classifier(object: &mut Ebpf, name: &'static str, directory: &Path) -> Result<(), EbpfError> {
    let classifier: &mut SchedClassifier = program(object, name)?;
    if classifier.fd().is_err() {
        classifier.load().map_err(|source| EbpfError::Program {
            what: "load",
            name,
            source,
        })?;
    }
    classifier.pin(directory.join(name)).map_err(|source| EbpfError::Pin {
        name: name.to_owned(),
        source,
    })
}

/// Finds an object's program by name, as the program type `P`.
pub(super) fn program<'a, P>(object: &'a mut Ebpf, name: &'static str) -> Result<&'a mut P, EbpfError>
where
    &'a mut P: TryFrom<&'a mut aya::programs::Program, Error = ProgramError>,
{
    let found = object
        .program_mut(name)
        .ok_or(EbpfError::Missing("the eBPF object is missing a program"))?;
    found.try_into().map_err(|source| EbpfError::Program {
        what: "find",
        name,
        source,
    })
}

/// Detaches and removes all builds of one kind of object, and leaves the others pinned.
pub(super) fn remove_kind(exec_root: &Path, kind: &'static str) -> Result<(), EbpfError> {
    // With no current build, all builds count as previous ones.
    let pins = Pins {
        root: exec_root.join("bpf"),
        directory: PathBuf::new(),
        kind,
    };
    pins.remove_previous_builds()
}

/// Detaches and removes all programs and maps that are pinned under an exec root.
pub(crate) fn remove_programs(exec_root: &Path) -> Result<(), EbpfError> {
    let root = exec_root.join("bpf");
    if is_mounted(&root) {
        builds(&root)?.iter().try_for_each(|path| remove_directory(path))?;
        // Unmount repeatedly, because bpffs is mounted twice if two daemons started at the same time.
        while umount2(&root, MntFlags::MNT_DETACH).is_ok() {}
    }
    match fs::remove_dir(&root) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(file("remove the bpffs mount point")(error)),
        _ => Ok(()),
    }
}

fn is_mounted(root: &Path) -> bool {
    statfs(root).is_ok_and(|found| found.filesystem_type() == BPF_FS_MAGIC)
}

fn mount_root(root: &Path) -> Result<(), EbpfError> {
    if is_mounted(root) {
        return Ok(());
    }
    fs::create_dir_all(root).map_err(file("create the bpffs mount point"))?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("shoal"), root, Some("bpf"), flags, Some("mode=0700")).map_err(|error| file("mount bpffs")(error.into()))
}

/// Unpins everything in a directory, which detaches its links.
fn remove_directory(directory: &Path) -> Result<(), EbpfError> {
    for path in entries(directory)? {
        fs::remove_file(&path).map_err(file("unpin a program or map"))?;
    }
    match fs::remove_dir(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(file("remove pinned programs")(error)),
        _ => Ok(()),
    }
}

/// Cleans up after a failure that is already being reported.
fn remove_or_warn(directory: &Path) {
    if let Err(error) = remove_directory(directory) {
        tracing::warn!(
            error = &error as &dyn std::error::Error,
            "failed to remove partially loaded eBPF programs; they remain until the next start"
        );
    }
}

/// Returns the directories of all builds. The kernel may keep files of its own next to them.
fn builds(root: &Path) -> Result<Vec<PathBuf>, EbpfError> {
    let mut found = entries(root)?;
    found.retain(|path| path.is_dir());
    Ok(found)
}

/// Returns the paths in a directory. A missing directory counts as empty.
fn entries(directory: &Path) -> Result<Vec<PathBuf>, EbpfError> {
    let collect_paths = |listing: fs::ReadDir| listing.map(|entry| entry.map(|entry| entry.path())).collect();
    match fs::read_dir(directory).and_then(collect_paths) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        outcome => outcome.map_err(file("list pinned programs")),
    }
}

/// Treats the removal of a missing key as success.
pub(super) fn ignore_missing(outcome: Result<(), MapError>) -> Result<(), MapError> {
    match outcome {
        Err(MapError::KeyNotFound) => Ok(()),
        Err(MapError::SyscallError(error)) if error.io_error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// Returns a function for `map_err` that reports a failed file operation.
pub(super) fn file(what: &'static str) -> impl FnOnce(io::Error) -> EbpfError {
    move |source| EbpfError::File {
        what: what.to_owned(),
        source,
    }
}
