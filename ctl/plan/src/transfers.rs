//! Lists what must be created or sent before a release, so that its services find their paths.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use shoal_api::types::{Mount, TaskState, Timestamp};

use crate::copies::CopyVolume;
use crate::directory::{Directory, overlap, short_digest};
use crate::facts::{FileInfo, Found, Input, SwarmFacts};
use crate::intent::Meaning;
use crate::limits::{
    INLINE_FILE_BYTES_MAX, INLINE_FILES_BYTES_MAX, INLINE_FILES_MAX, SECRET_OR_CONFIG_NAME_LENGTH_MAX,
};
use crate::paths::{BindReason, Decisions, Storage, has_state};
use crate::sent_label::checkout;
use crate::sent_record::MountedPath;
use crate::spec::{is_spread, mounts, refuses_home};
use crate::uses::Uses;

/// The work that precedes a release.
#[derive(Debug, Default)]
pub struct Transfers {
    /// The missing directories to create on the client's node.
    pub directories: Vec<PathBuf>,
    /// By path.
    pub inline_files: BTreeMap<PathBuf, InlineFile>,
    pub trees: Vec<ImmutableTree>,
    pub copies: Vec<CopyUpdate>,
}

/// What is known about a release's images once the transfers are done.
#[derive(Debug, Default)]
pub struct Images {
    /// The `VOLUME` paths of each service's image, by the service's name. Those that are unknown have no entry.
    pub volumes: BTreeMap<String, Vec<String>>,
    /// The image of each [`ImmutableTree`], by its root.
    pub trees: BTreeMap<PathBuf, String>,
    /// The image for each [`CopyUpdate`] that needs a fill, by the volume's name.
    pub fills: BTreeMap<String, String>,
}

/// A small immutable file, which travels in the release as a config or a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InlineFile {
    pub name: String,
    pub info: FileInfo,
}

impl InlineFile {
    /// The API shows a config's content, so a file that others may not read is a secret.
    #[must_use]
    pub fn is_secret(&self) -> bool {
        self.info.mode & 0o004 == 0
    }
}

/// An immutable path that is sent as an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImmutableTree {
    pub root: PathBuf,
    pub left_out: Vec<PathBuf>,
}

/// The paths that one volume must have, with this checkout's edits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyUpdate {
    pub volume: CopyVolume,
    pub paths: BTreeMap<PathBuf, MountedPath>,
    /// Those of the paths that only get edits, because no released service mounts them.
    pub unreleased: BTreeSet<PathBuf>,
    /// The paths below those that live elsewhere.
    pub left_out: Vec<PathBuf>,
    /// A node may yet have to create the volume, so it needs an image of the paths.
    pub needs_fill: bool,
    /// What stands for this checkout in the record.
    pub checkout: String,
    /// When the first of the deployed services that mount the volume was created.
    pub first_mounted_at: Option<Timestamp>,
    /// See [`crate::CopyOnNode::recovered_at`].
    pub recovered_at: Option<Timestamp>,
}

impl CopyUpdate {
    pub(crate) fn new(input: Input<'_>, volume: &CopyVolume, paths: BTreeMap<PathBuf, MountedPath>) -> Self {
        let users = input
            .swarm
            .services
            .iter()
            .filter(|it| mounts(&it.spec).any(|mount| mount.source == volume.name));
        Self {
            volume: volume.clone(),
            paths,
            unreleased: BTreeSet::new(),
            left_out: Vec::new(),
            needs_fill: false,
            checkout: checkout(input),
            first_mounted_at: users.map(|service| service.created_at).min(),
            recovered_at: volume.on_nodes(input.swarm).filter_map(|copy| copy.recovered_at).max(),
        }
    }

    /// Returns the running services that can write to the paths.
    #[must_use]
    pub fn running_writers<'a>(&self, swarm: &'a SwarmFacts) -> Vec<&'a str> {
        let writes = |mount: &Mount| {
            let is_of_volume = mount.source == self.volume.name && !mount.read_only;
            is_of_volume
                && self
                    .paths
                    .keys()
                    .any(|path| overlap(path, &self.volume.mounted_path(mount)))
        };
        let runs = |id: &str| {
            swarm
                .tasks
                .iter()
                .any(|it| it.service_id == id && it.status.state <= TaskState::Running)
        };
        let writers = swarm
            .services
            .iter()
            .filter(|service| mounts(&service.spec).any(writes) && runs(&service.id));
        writers.map(|service| service.spec.name.as_str()).collect()
    }

    /// Returns the paths that are not below another.
    pub fn outermost_paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.paths
            .keys()
            .filter(|path| !path.ancestors().skip(1).any(|parent| self.paths.contains_key(parent)))
    }
}

impl Transfers {
    pub(crate) fn new(input: Input<'_>, uses: &Uses<'_>, decisions: &Decisions) -> Self {
        let directory = Directory::of(input.stack);
        let mut transfers = Self::default();
        let mut volumes = BTreeSet::new();
        for (path, storage) in decisions {
            match storage {
                Storage::Copy(volume) => drop(volumes.insert(volume)),
                _ if !is_needed(path, storage, uses) => {}
                Storage::Bind {
                    reason: BindReason::Here,
                    ..
                } if input.disk.find(path) == Found::Nothing => {
                    transfers.directories.push(path.clone());
                }
                Storage::Bind { .. } => {}
                Storage::Immutable { left_out, .. } => {
                    let is_writable = uses.all.iter().any(|it| it.is_writable && it.path == *path);
                    let name = directory.inline_name(path, is_writable);
                    match input.disk.file(path).map(|info| InlineFile { name, info }) {
                        Some(file) if transfers.can_inline(&file) => {
                            drop(transfers.inline_files.insert(path.clone(), file))
                        }
                        _ => transfers.trees.push(ImmutableTree {
                            root: path.clone(),
                            left_out: left_out.clone(),
                        }),
                    }
                }
            }
        }
        transfers.copies = volumes
            .into_iter()
            .filter_map(|volume| copy_update(input, uses, decisions, volume))
            .collect();
        transfers
    }

    fn can_inline(&self, InlineFile { name, info }: &InlineFile) -> bool {
        // A config cannot be empty, and has only permission bits.
        let fits_config = (1..=INLINE_FILE_BYTES_MAX).contains(&info.size) && info.mode & 0o7000 == 0;
        let bytes: u64 = self.inline_files.values().map(|file| file.info.size).sum();
        let has_room = bytes + info.size <= INLINE_FILES_BYTES_MAX && self.inline_files.len() < INLINE_FILES_MAX;
        fits_config && has_room && name.len() <= SECRET_OR_CONFIG_NAME_LENGTH_MAX
    }
}

/// Returns whether a released service mounts the path, by itself or as state below a directory that it mounts.
pub(crate) fn is_needed(path: &Path, storage: &Storage, uses: &Uses<'_>) -> bool {
    let mut released = uses.all.iter().filter(|it| it.is_released);
    released.any(|it| it.path == path || (path.starts_with(&it.path) && has_state(path, storage, uses)))
}

fn copy_update(input: Input<'_>, uses: &Uses<'_>, decisions: &Decisions, volume: &CopyVolume) -> Option<CopyUpdate> {
    let swarm = input.swarm;
    let is_in_volume = |storage: &Storage| matches!(storage, Storage::Copy(other) if other == volume);
    let own = || decisions.iter().filter(|(_, storage)| is_in_volume(storage));
    let is_released = own().any(|(path, storage)| is_needed(path, storage, uses));
    let needs_fill = is_released && may_be_missing(input, uses, volume);
    // Compose shows an edit to every container at once. `shoal up SERVICE` leaves the other services as they are.
    let covers_deployed = |path: &Path| {
        needs_fill || (input.intent.meaning == Meaning::Compose && !is_of_other_checkout(input, volume, path))
    };
    let deployed: Vec<PathBuf> = volume
        .deployed_mounts(swarm)
        .map(|mount| volume.mounted_path(mount))
        .collect();
    let mut paths = BTreeMap::new();
    for (path, storage) in own() {
        if is_needed(path, storage, uses) || (deployed.contains(path) && covers_deployed(path)) {
            paths.insert(
                path.clone(),
                MountedPath {
                    is_written: uses.is_written(path),
                    origins: origin(input, path).into_iter().collect(),
                },
            );
        }
    }
    let elsewhere = decisions
        .iter()
        .filter(|(path, storage)| !is_in_volume(storage) && has_state(path, storage, uses));
    let mut left_out: Vec<PathBuf> = elsewhere.map(|(path, _)| path.clone()).collect();
    left_out.retain(|other| paths.keys().any(|path| other.starts_with(path)));
    let unreleased = own()
        .filter(|(path, storage)| !is_needed(path, storage, uses))
        .map(|(path, _)| path.clone())
        .collect();
    (!paths.is_empty()).then(|| CopyUpdate {
        unreleased,
        left_out,
        needs_fill,
        ..CopyUpdate::new(input, volume, paths)
    })
}

/// Returns whether another checkout was the last to send the path. In Compose, its containers would not see this one's.
pub(crate) fn is_of_other_checkout(input: Input<'_>, volume: &CopyVolume, path: &Path) -> bool {
    let recorded = volume
        .record(input.swarm)
        .and_then(|record| record.paths.get(&volume.key(path)));
    let latest = recorded.and_then(|mounted| mounted.origins.last());
    latest.is_some_and(|latest| Some(latest) != origin(input, path).as_ref())
}

/// Returns whether a task may find that its node lacks the volume, and has no image that is good enough to fill it.
fn may_be_missing(input: Input<'_>, uses: &Uses<'_>, volume: &CopyVolume) -> bool {
    let swarm = input.swarm;
    let lacks_image = volume.fill_image(swarm).is_none();
    if !swarm.is_current() {
        // The nodes cannot be asked, and a record does not prove that its node has created the volume.
        return lacks_image;
    }
    let mut users = uses.at_or_below(&volume.root).filter_map(|it| it.spec);
    let is_on_several_nodes = users.any(|spec| is_spread(spec) || refuses_home(spec)) && swarm.nodes.len() > 1;
    volume.on_nodes(swarm).next().is_none() || (lacks_image && is_on_several_nodes)
}

/// Names a local path by a directory above it that exists, so that the name survives a rename of that directory.
fn origin(input: Input<'_>, path: &Path) -> Option<String> {
    origin_below(input, Directory::of(input.stack).base_of(path), path)
}

pub(crate) fn origin_below(input: Input<'_>, base: &Path, path: &Path) -> Option<String> {
    let identity = short_digest(&input.disk.identity(base)?);
    Some(
        Path::new(&identity)
            .join(path.strip_prefix(base).ok()?)
            .display()
            .to_string(),
    )
}
