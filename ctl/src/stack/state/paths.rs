//! Decides what becomes of each path that the services mount from the project. It does no I/O.
//!
//! A path is *state* if a service writes to it or to a directory above it. Invariant: state that the swarm holds in a bind
//! or a volume stays there, wherever the client runs.

use std::cmp::Reverse;
use std::path::{Component, Path, PathBuf};

use shoal_collections::{SortedMap, SortedSet};

use super::directory::{Directory, normalize, overlap};
use super::host_paths::may_hold_data;
use crate::error::Error;

/// One mount of a project's path.
#[derive(Debug)]
pub(super) struct PathUse {
    /// Normalized.
    pub(super) path: PathBuf,
    pub(super) is_writable: bool,
    pub(super) may_create: bool,
    /// The client runs on a node, and the service can be kept there.
    pub(super) may_bind: bool,
}

/// What the swarm has from earlier releases.
#[derive(Debug, Default)]
pub(super) struct Held {
    pub(super) binds: Vec<HeldBind>,
    /// By name, with the image that a service fills it from.
    pub(super) volumes: SortedMap<String, Option<String>>,
    /// The names of the configs and secrets that the services mount.
    pub(super) copies: SortedSet<String>,
}

#[derive(Debug)]
pub(super) struct HeldBind {
    /// As the service spells it.
    pub(super) source: String,
    pub(super) path: PathBuf,
    pub(super) node: Option<String>,
    pub(super) is_writable: bool,
    /// It is read-only, but `up` has left it on its node.
    pub(super) was_not_sent: bool,
    pub(super) may_be_in_project: bool,
    /// Zero if a service mounts it. Otherwise its place in a home's record, which has the latest paths first.
    pub(super) age: usize,
}

impl HeldBind {
    /// A path in the record of a home.
    pub(super) fn recorded(source: &str, node: &str, age: usize) -> Self {
        Self {
            source: source.to_owned(),
            path: normalize(Path::new(source)),
            node: Some(node.to_owned()),
            is_writable: true,
            was_not_sent: false,
            may_be_in_project: true,
            age,
        }
    }
}

/// What the client finds at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    /// A directory that has only hidden entries, such as `.gitkeep`.
    EmptyDirectory,
    TextFile,
    /// An empty or a binary file.
    OtherFile,
    Other,
}

pub(super) trait Disk {
    fn find(&self, path: &Path) -> Found;
    /// Returns why the path cannot be sent, if it cannot.
    fn obstacle(&self, path: &Path, left_out: &[PathBuf]) -> Option<String>;
}

#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) directory: &'a Directory,
    /// The client's node.
    pub(super) node: Option<&'a str>,
    pub(super) held: &'a Held,
    pub(super) disk: &'a dyn Disk,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    /// It is sent by content, without the state below it, and mounted read-only.
    Copy {
        left_out: Vec<PathBuf>,
    },
    Bind {
        source: String,
        node: Option<String>,
        reason: BindReason,
    },
    /// It is `root` or below it. The volume is filled from `root` if `fills`.
    Volume {
        name: String,
        root: PathBuf,
        is_file: bool,
        fills: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BindReason {
    /// It is this checkout's own path.
    Here,
    /// An earlier release used another node or checkout.
    Kept,
    Unsendable(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) storage: Storage,
    pub(super) is_writable: bool,
}

/// By path, so a directory comes before what it contains.
pub(super) type Decisions = SortedMap<PathBuf, Decision>;

/// `host_paths` are the sources of the other bind mounts.
pub(super) fn decide(uses: &[PathUse], host_paths: &[PathBuf], facts: Facts<'_>) -> Result<Decisions, Error> {
    let paths: SortedSet<&Path> = uses.iter().map(|it| it.path.as_path()).collect();
    let is_state = |path: &Path| uses.iter().any(|it| it.is_writable && path.starts_with(&it.path));
    let earlier = earlier_directory(&paths, host_paths, facts);
    let mut decider = Decider { uses, facts, earlier, decisions: Decisions::new() };
    let mut failures = Vec::new();
    let state = paths.iter().filter(|path| is_state(path));
    for path in state.chain(paths.iter().filter(|path| !is_state(path))) {
        let storage = if is_state(path) { decider.state(path) } else { decider.read_only(path) };
        let is_writable = uses.iter().any(|it| it.is_writable && it.path == *path);
        match storage {
            Ok(storage) => decider.decisions.extend([(path.to_path_buf(), Decision { storage, is_writable })]),
            Err(error) => failures.push(error),
        }
    }
    for path in host_paths.iter().filter(|path| may_hold_data(path)) {
        let is_held_here =
            |bind: &HeldBind| bind.path == *path && bind.is_writable && bind.node.as_deref() == facts.node;
        if facts.node.is_some() && facts.held.binds.iter().any(is_held_here) && facts.disk.find(path) == Found::Nothing
        {
            failures.push(vanished(path));
        }
    }
    Error::all(failures).map(|()| decider.decisions)
}

/// Finds the other checkout from which the stack was released: the directory that explains the latest, and then the
/// most, of the binds that the files no longer name.
fn earlier_directory(paths: &SortedSet<&Path>, host_paths: &[PathBuf], facts: Facts<'_>) -> Option<PathBuf> {
    let is_foreign = |path: &Path| {
        !path.starts_with(&facts.directory.path) && !paths.contains(path) && !host_paths.iter().any(|it| it == path)
    };
    let binds = facts.held.binds.iter().filter(|bind| bind.may_be_in_project && is_foreign(&bind.path));
    let foreign: SortedMap<&Path, usize> = binds.map(|bind| (bind.path.as_path(), bind.age)).collect();
    let relative: Vec<PathBuf> = paths.iter().map(|path| facts.directory.relative(path)).collect();
    let mut candidates = SortedSet::new();
    for path in &relative {
        let tail: PathBuf = path.components().filter(|part| matches!(part, Component::Normal(_))).collect();
        // The names that `..` climbs out of are unknown, and do not matter.
        let unknown: PathBuf = path.components().filter(|part| *part == Component::ParentDir).map(|_| "_").collect();
        let bases = foreign.keys().filter(|it| it.ends_with(&tail));
        candidates.extend(bases.filter_map(|it| Some(it.ancestors().nth(tail.iter().count())?.join(&unknown))));
    }
    let explained = |directory: &PathBuf| {
        let ages = relative.iter().filter_map(|path| foreign.get(normalize(&directory.join(path)).as_path()));
        (ages.clone().min().map(|age| Reverse(*age)), ages.count())
    };
    // The last maximum wins, so this prefers a directory to those below it.
    candidates.iter().rev().max_by_key(|directory| explained(directory)).cloned()
}

struct Decider<'a> {
    uses: &'a [PathUse],
    facts: Facts<'a>,
    earlier: Option<PathBuf>,
    decisions: Decisions,
}

impl Decider<'_> {
    fn state(&self, path: &Path) -> Result<Storage, Error> {
        let Facts { directory, held, disk, .. } = self.facts;
        let bind = self.held_bind(path, |place, bind| bind.is_writable && overlap(place, &bind.path));
        match (bind, self.held_volume(path)) {
            (Some((place, bind)), volume) if bind.age == 0 || volume.is_none() => {
                return self.keep_bind(path, &place, bind);
            }
            (_, Some(volume)) => return Ok(volume),
            (_, None) => {}
        }
        if let Some((parent, Decision { storage, .. })) =
            path.ancestors().find_map(|it| self.decisions.get_key_value(it))
        {
            match storage {
                Storage::Bind { source, node, reason: BindReason::Kept } => {
                    let place = Path::new(source).join(path.strip_prefix(parent).unwrap_or(path));
                    return Ok(self.bind(&normalize(&place), node.clone(), BindReason::Kept));
                }
                Storage::Bind { .. } => return self.new_bind(path),
                Storage::Volume { .. } => return Ok(storage.clone()),
                Storage::Copy { .. } => {}
            }
        }
        if self.may_bind(path) && !held.copies.contains(&directory.copy_name(path, true)) {
            return self.new_bind(path);
        }
        let found = self.find_or_create(path)?;
        if let Some(obstacle) = disk.obstacle(path, &[]) {
            return Err(self.unsendable(path, &obstacle));
        }
        if found == Found::TextFile {
            return Ok(Storage::Copy { left_out: Vec::new() });
        }
        let is_file = found == Found::OtherFile;
        Ok(Storage::Volume { name: directory.volume_name(path, is_file), root: path.into(), is_file, fills: true })
    }

    fn read_only(&self, path: &Path) -> Result<Storage, Error> {
        let below = self.decisions.iter().filter(|(other, it)| it.is_writable && other.starts_with(path));
        let below = below.filter(|(_, it)| !matches!(it.storage, Storage::Copy { .. }));
        let left_out: Vec<PathBuf> = below.map(|(other, _)| other.clone()).collect();
        let obstacle = self.facts.disk.obstacle(path, &left_out);
        // A checkout lacks what version control ignores.
        let is_lacking = matches!(self.facts.disk.find(path), Found::Nothing | Found::EmptyDirectory);
        if let Some((place, bind)) = self.held_bind(path, |place, bind| place == bind.path)
            && (is_lacking || obstacle.is_some() || bind.was_not_sent)
            && !self.is_here(path, &place, bind)
        {
            return Ok(self.bind(&place, bind.node.clone(), BindReason::Kept));
        }
        if is_lacking && let Some(volume) = self.held_volume(path) {
            return Ok(volume);
        }
        self.find_or_create(path)?;
        match obstacle {
            None => Ok(Storage::Copy { left_out }),
            Some(obstacle) if self.may_bind(path) => {
                Ok(self.bind(path, self.facts.node.map(str::to_owned), BindReason::Unsendable(obstacle)))
            }
            Some(obstacle) => Err(self.unsendable(path, &obstacle)),
        }
    }

    /// Returns where the path is in this checkout or in the earlier one, and the bind that holds it there.
    fn held_bind(&self, path: &Path, holds: fn(&Path, &HeldBind) -> bool) -> Option<(PathBuf, &HeldBind)> {
        let Facts { directory, held, .. } = self.facts;
        let earlier = self.earlier.as_ref().map(|earlier| normalize(&earlier.join(directory.relative(path))));
        let mut found = Vec::new();
        for place in [path.to_owned()].into_iter().chain(earlier) {
            let candidates = held.binds.iter().filter(|bind| bind.may_be_in_project || bind.path == place);
            found.extend(candidates.filter(|bind| holds(&place, bind)).map(|bind| (place.clone(), bind)));
        }
        found.into_iter().min_by_key(|(place, bind)| (bind.age, bind.path != *place))
    }

    /// Returns whether the held path is this checkout's, if only because the project's directory was moved.
    fn is_here(&self, path: &Path, place: &Path, bind: &HeldBind) -> bool {
        let Facts { node, disk, .. } = self.facts;
        let is_same_node = node.is_some() && (bind.node.is_none() || bind.node.as_deref() == node);
        let was_moved =
            || disk.find(place) == Found::Nothing && !matches!(disk.find(path), Found::Nothing | Found::EmptyDirectory);
        is_same_node && (place == path || was_moved())
    }

    fn keep_bind(&self, path: &Path, place: &Path, bind: &HeldBind) -> Result<Storage, Error> {
        if !self.is_here(path, place, bind) {
            return Ok(self.bind(place, bind.node.clone(), BindReason::Kept));
        }
        if bind.path.starts_with(place) && self.facts.disk.find(path) == Found::Nothing {
            return Err(vanished(path));
        }
        self.new_bind(path)
    }

    fn new_bind(&self, path: &Path) -> Result<Storage, Error> {
        self.find_or_create(path)?;
        Ok(self.bind(path, self.facts.node.map(str::to_owned), BindReason::Here))
    }

    /// Keeps the spelling that a service has, because another would replace its tasks.
    fn bind(&self, path: &Path, node: Option<String>, reason: BindReason) -> Storage {
        let held = self.facts.held.binds.iter().find(|bind| bind.path == path);
        let source = held.map_or_else(|| path.display().to_string(), |bind| bind.source.clone());
        Storage::Bind { source, node, reason }
    }

    /// Finds the volume that was filled from the path or from a directory above it.
    fn held_volume(&self, path: &Path) -> Option<Storage> {
        let Facts { directory, held, disk, .. } = self.facts;
        let is_file_here = |path| matches!(disk.find(path), Found::TextFile | Found::OtherFile);
        // A file that was missing at first was taken for a directory, which cannot stand for it.
        let directories = path.ancestors().skip(is_file_here(path).into());
        let mut roots = [(path, true)].into_iter().chain(directories.map(|root| (root, false)));
        roots.find_map(|(root, is_file)| {
            let name = directory.volume_name(root, is_file);
            // A record does not prove that the node has created the volume, so it may still need its files.
            let fills = held.volumes.get(&name)?.is_none()
                && self.uses.iter().any(|it| it.path == root)
                && is_file_here(root) == is_file
                && disk.obstacle(root, &[]).is_none();
            Some(Storage::Volume { name, root: root.into(), is_file, fills })
        })
    }

    fn may_bind(&self, path: &Path) -> bool {
        self.uses.iter().filter(|it| it.path.starts_with(path)).all(|it| it.may_bind)
    }

    /// Fails if the path is missing and must not be created.
    fn find_or_create(&self, path: &Path) -> Result<Found, Error> {
        let found = self.facts.disk.find(path);
        if found == Found::Nothing && !self.uses.iter().any(|it| it.path.starts_with(path) && it.may_create) {
            return Err(Error::usage(
                format!("bind source path does not exist: {}", path.display()),
                "create it, or set the mount's bind.create_host_path to true",
            ));
        }
        Ok(found)
    }

    fn unsendable(&self, path: &Path, obstacle: &str) -> Error {
        Error::usage(
            format!("{} cannot be sent to the swarm: {obstacle}", self.facts.directory.relative(path).display()),
            "run the command on the one node that runs its services, or mount a named volume or a path outside the project",
        )
    }
}

fn vanished(path: &Path) -> Error {
    Error::usage(
        format!("the stack keeps data in {}, but this node does not have that path", path.display()),
        "mount its disk or put it back; to start without the data, create it empty",
    )
}

#[cfg(test)]
mod tests;
