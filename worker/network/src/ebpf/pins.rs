//! Loaded programs and their maps, kept in a file system of the daemon's: they outlive it, and the next one takes them over.
//!
//! Everything of one build of an object is pinned in one directory, `<exec-root>/bpf/<kind>-<hash>`, and appears there whole
//! by a rename. A daemon with the same object takes the directory over as it is. One with another object pins its own
//! beside, which shares what lasts; the former goes when the new maps were first filled. Leaves what is loaded and attached
//! to `kernel` and `mesh`.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use aya::maps::{Map, MapData, MapError};
use aya::programs::{ProgramError, SchedClassifier};
use aya::{Ebpf, EbpfLoader};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statfs::{BPF_FS_MAGIC, statfs};

use crate::config::stable_hash;

/// Why the programs can't be used, or a map can't be changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EbpfError {
    /// The host lacks something.
    #[error("{0}")]
    Missing(&'static str),
    /// A file or a mount.
    #[error("failed to {what}")]
    File { what: String, source: io::Error },
    /// The object or one of its programs.
    #[error("failed to load the programs")]
    Load(#[source] aya::EbpfError),
    /// A program could not be loaded, attached or taken over.
    #[error("failed to {what} program {name}")]
    Program { what: &'static str, name: &'static str, source: ProgramError },
    /// A program could not be put on a link.
    #[error("failed to put program {name} on {link}")]
    Link { link: String, name: &'static str, source: ProgramError },
    /// A program could not be put on a bridge.
    #[error("failed to answer on {link}")]
    Bridge { link: String, source: ProgramError },
    /// A map could not be pinned, opened, changed or read.
    #[error("failed to {what}")]
    Map { what: String, source: MapError },
    /// Something could not be pinned.
    #[error("failed to pin {name}")]
    Pin { name: String, source: aya::pin::PinError },
}

/// What the name of a directory begins with until everything is in it. The file system takes no dots.
const UNFINISHED: &str = "new-";

/// The maps of an object.
#[derive(Debug, Clone, Copy)]
pub(super) struct Maps {
    /// All by name.
    pub(super) names: &'static [&'static str],
    /// Those that the programs fill and connections go on by, with the bytes of a key and of a value: a daemon of another
    /// build goes on with the same. Who changes anything else of them gives them another name.
    pub(super) lasting: &'static [(&'static str, usize, usize)],
}

/// Where all of one build of an object is pinned.
#[derive(Debug)]
pub(super) struct Pins {
    /// The file system that everything is pinned in.
    root: PathBuf,
    directory: PathBuf,
    kind: &'static str,
}

impl Pins {
    /// Takes over what a former run pinned, or has the object loaded, attached and pinned in the directory that `fill` is
    /// given.
    pub(super) fn open(
        exec_root: &Path,
        kind: &'static str,
        (object, maps): (&[u8], Maps),
        fill: impl FnOnce(Ebpf, &Path) -> Result<(), EbpfError>,
    ) -> Result<Self, EbpfError> {
        if cfg!(target_endian = "big") {
            return Err(EbpfError::Missing("the programs are made for little-endian processors"));
        }
        let root = exec_root.join("bpf");
        mount_root(&root)?;
        let build = format!("{kind}-{:016x}", stable_hash(object));
        let pins = Self { directory: root.join(&build), root, kind };
        if !pins.directory.exists() {
            let scratch = pins.root.join(format!("{UNFINISHED}{build}"));
            remove_directory(&scratch)?;
            fs::create_dir(&scratch).map_err(file("make a directory for the programs"))?;
            let filled = pins.load(object, maps, &scratch).and_then(|loaded| fill(loaded, &scratch));
            filled.inspect_err(|_| forget_quietly(&scratch))?;
            fs::rename(&scratch, &pins.directory).map_err(file("name the pinned programs"))?;
        }
        Ok(pins)
    }

    /// Loads an object whose maps are pinned in a directory.
    fn load(&self, object: &[u8], maps: Maps, directory: &Path) -> Result<Ebpf, EbpfError> {
        maps.lasting.iter().try_for_each(|lasting| self.share(*lasting, directory))?;
        let mut loader = EbpfLoader::new();
        // Nothing in an object depends on the kernel's own types.
        loader.btf(None);
        for name in maps.names {
            loader.map_pin_path(name, directory.join(name));
        }
        loader.load(object).map_err(EbpfError::Load)
    }

    /// Pins the map of a former build, if there is one and its entries are as long.
    fn share(&self, (name, key, value): (&'static str, usize, usize), directory: &Path) -> Result<(), EbpfError> {
        let former = self.former()?.into_iter().filter_map(|path| MapData::from_pin(path.join(name)).ok());
        let sizes = |map: &MapData| map.info().map(|info| (info.key_size() as usize, info.value_size() as usize));
        let alike = former.into_iter().find(|map| sizes(map).is_ok_and(|sizes| sizes == (key, value)));
        alike.map_or(Ok(()), |map| {
            map.pin(directory.join(name)).map_err(|source| EbpfError::Pin { name: name.to_owned(), source })
        })
    }

    pub(super) fn map<M: TryFrom<Map, Error = MapError>>(&self, name: &str) -> Result<M, EbpfError> {
        let opened = MapData::from_pin(self.directory.join(name)).and_then(Map::from_map_data).and_then(M::try_from);
        opened.map_err(|source| EbpfError::Map { what: format!("open map {name}"), source })
    }

    pub(super) fn classifier(&self, name: &'static str) -> Result<SchedClassifier, EbpfError> {
        let opened = SchedClassifier::from_pin(self.directory.join(name));
        opened.map_err(|source| EbpfError::Program { what: "take over", name, source })
    }

    /// Unpins what builds before this one pinned, whole or not, by which links are detached.
    pub(super) fn remove_former(&self) -> Result<(), EbpfError> {
        let unfinished = self.others(UNFINISHED)?;
        self.former()?.iter().chain(&unfinished).try_for_each(|path| remove_directory(path))
    }

    /// What builds before this one pinned.
    pub(super) fn former(&self) -> Result<Vec<PathBuf>, EbpfError> {
        self.others("")
    }

    fn others(&self, prefix: &str) -> Result<Vec<PathBuf>, EbpfError> {
        let begin = format!("{prefix}{}-", self.kind);
        let is_one = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().as_encoded_bytes();
            name.starts_with(begin.as_bytes()) && *path != self.directory
        };
        Ok(builds(&self.root)?.into_iter().filter(is_one).collect())
    }
}

/// Loads a program for links and pins it.
pub(super) fn pin_classifier(object: &mut Ebpf, name: &'static str, directory: &Path) -> Result<(), EbpfError> {
    let classifier: &mut SchedClassifier = program(object, name)?;
    classifier.load().map_err(|source| EbpfError::Program { what: "load", name, source })?;
    classifier.pin(directory.join(name)).map_err(|source| EbpfError::Pin { name: name.to_owned(), source })
}

pub(super) fn program<'a, P>(object: &'a mut Ebpf, name: &'static str) -> Result<&'a mut P, EbpfError>
where
    &'a mut P: TryFrom<&'a mut aya::programs::Program, Error = ProgramError>,
{
    let found = object.program_mut(name).ok_or(EbpfError::Missing("the object lacks a program"))?;
    found.try_into().map_err(|source| EbpfError::Program { what: "find", name, source })
}

/// Detaches and removes all programs and maps that were pinned below an exec-root.
pub(crate) fn remove_programs(exec_root: &Path) -> Result<(), EbpfError> {
    let root = exec_root.join("bpf");
    if is_mounted(&root) {
        builds(&root)?.iter().try_for_each(|path| remove_directory(path))?;
        // Mounted twice when two daemons started at once.
        while umount2(&root, MntFlags::MNT_DETACH).is_ok() {}
    }
    match fs::remove_dir(&root) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(file("remove the directory of programs")(error)),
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
    fs::create_dir_all(root).map_err(file("make the directory of programs"))?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("shoal"), root, Some("bpf"), flags, Some("mode=0700"))
        .map_err(|error| file("mount a file system for the programs")(error.into()))
}

/// Unpins everything in a directory, by which links are detached.
fn remove_directory(directory: &Path) -> Result<(), EbpfError> {
    for path in entries(directory)? {
        fs::remove_file(&path).map_err(file("unpin a program or map"))?;
    }
    match fs::remove_dir(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(file("remove pinned programs")(error)),
        _ => Ok(()),
    }
}

/// After a failure that is told already.
fn forget_quietly(directory: &Path) {
    if let Err(error) = remove_directory(directory) {
        tracing::warn!(error = &error as &dyn std::error::Error, "half-loaded programs stay until the next start");
    }
}

/// The directories of all builds; the kernel may have files of its own beside them.
fn builds(root: &Path) -> Result<Vec<PathBuf>, EbpfError> {
    let mut found = entries(root)?;
    found.retain(|path| path.is_dir());
    Ok(found)
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>, EbpfError> {
    let listed = |listing: fs::ReadDir| listing.map(|entry| entry.map(|entry| entry.path())).collect();
    match fs::read_dir(directory).and_then(listed) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        outcome => outcome.map_err(file("list pinned programs")),
    }
}

/// What is not there need not be removed.
pub(super) fn gone(outcome: Result<(), MapError>) -> Result<(), MapError> {
    match outcome {
        Err(MapError::KeyNotFound) => Ok(()),
        Err(MapError::SyscallError(error)) if error.io_error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

pub(super) fn file(what: &'static str) -> impl FnOnce(io::Error) -> EbpfError {
    move |source| EbpfError::File { what: what.to_owned(), source }
}
