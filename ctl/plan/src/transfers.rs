//! Lists what must be created or sent before a release, so that its services find their paths.
//!
//! A path that no service writes to is *immutable*. It travels with the release: a small file as a config or a secret,
//! and anything else as an image. Any other path is bound on the client's node, or lives in a *copy*: a volume that a
//! node *fills* once from an image, and that gets the checkout's edits afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use shoal_api::types::{Mount, TaskState, Timestamp};

use crate::copies::CopyVolume;
use crate::directory::{Directory, overlap};
use crate::disk::{FileInfo, Found};
use crate::facts::{Input, SwarmFacts};
use crate::intent::Meaning;
use crate::limits::{
    INLINE_FILE_BYTES_MAX, INLINE_FILES_BYTES_MAX, INLINE_FILES_MAX, SECRET_OR_CONFIG_NAME_LENGTH_MAX,
};
use crate::origins::{origin_of, origins_to_record};
use crate::paths::{BindReason, Decisions, Storage, has_state};
use crate::sent_label::checkout;
use crate::sent_record::MountedPath;
use crate::spec::{is_spread, mounts, refuses_home};
use crate::uses::Uses;

// Bits of a file's mode.
const OTHERS_READ: u32 = 0o004;
const SETUID_SETGID_STICKY: u32 = 0o7000;

/// The work that precedes a release.
#[derive(Debug, Default)]
pub struct Transfers {
    /// The missing directories to create on the client's node.
    pub directories: Vec<PathBuf>,
    /// The small immutable files, by their local paths.
    pub inline_files: BTreeMap<PathBuf, InlineFile>,
    /// The other immutable paths.
    pub trees: Vec<ImmutableTree>,
    /// The volumes that get this checkout's edits.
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
    /// Returns whether the file travels as a secret. The API shows a config's content, so a file that others may not
    /// read cannot be a config.
    #[must_use]
    pub fn is_secret(&self) -> bool {
        self.info.mode & OTHERS_READ == 0
    }
}

/// An immutable path that is sent as an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImmutableTree {
    pub root: PathBuf,
    /// The paths below `root` that are stored separately.
    pub left_out: Vec<PathBuf>,
}

/// The paths that one volume must have, with this checkout's edits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyUpdate {
    pub volume: CopyVolume,
    /// The mounted paths, by their local names.
    pub paths: BTreeMap<PathBuf, MountedPath>,
    /// The volume's paths for which the command deploys no service. Those that are also in `paths` get edits, or are
    /// part of a new fill. The others are left alone.
    pub edit_only_paths: BTreeSet<PathBuf>,
    /// For `compose run`: the paths in which deployed services have another checkout's files. The one-off task may use
    /// them, but this checkout must not edit them.
    pub borrowed_paths: BTreeSet<PathBuf>,
    /// The paths that are below one of `paths`, but are not stored in this volume.
    pub left_out: Vec<PathBuf>,
    /// The paths in the volume over which deployed services mount something else, by their local names.
    pub mount_points: BTreeSet<PathBuf>,
    pub meaning: Meaning,
    /// A node may yet have to create the volume, so it needs an image of the paths.
    pub needs_fill: bool,
    /// This checkout's identifier in the volume's record of sent files.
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
            .filter(|service| mounts(&service.spec).any(|mount| mount.source == volume.name));
        Self {
            volume: volume.clone(),
            paths,
            edit_only_paths: BTreeSet::new(),
            borrowed_paths: BTreeSet::new(),
            left_out: Vec::new(),
            mount_points: volume.mount_points(input.swarm),
            meaning: input.intent.meaning,
            needs_fill: false,
            checkout: checkout(input),
            first_mounted_at: users.map(|service| service.created_at).min(),
            recovered_at: volume.on_nodes(input.swarm).filter_map(|copy| copy.recovered_at).max(),
        }
    }

    /// Returns whether a path in the volume is at or below one of [`Self::borrowed_paths`].
    pub(crate) fn is_borrowed(&self, path: &str) -> bool {
        self.borrowed_paths
            .iter()
            .any(|borrowed| self.volume.local_path(path).starts_with(borrowed))
    }

    /// Returns the running services that can write to the paths.
    #[must_use]
    pub fn running_writers<'a>(&self, swarm: &'a SwarmFacts) -> Vec<&'a str> {
        let mut writers = Vec::new();
        for service in &swarm.services {
            let can_write = mounts(&service.spec).any(|mount| self.is_written_through(mount));
            let has_live_task = swarm
                .tasks
                .iter()
                .any(|task| task.service_id == service.id && task.status.state <= TaskState::Running);
            if can_write && has_live_task {
                writers.push(service.spec.name.as_str());
            }
        }
        writers
    }

    /// Returns whether a mount lets its service write to one of the paths.
    fn is_written_through(&self, mount: &Mount) -> bool {
        if mount.source != self.volume.name || mount.read_only {
            return false;
        }
        let mounted = self.volume.mounted_path(mount);
        self.paths.keys().any(|path| overlap(path, &mounted))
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
        let mut transfers = Self::default();
        let mut volumes = BTreeSet::new();
        for (path, storage) in decisions {
            let is_mounted_by_command = is_mounted_by_command(path, storage, uses);
            match storage {
                // A copy may get edits even if the command deploys no service that mounts it.
                Storage::Copy(volume) => {
                    volumes.insert(volume);
                }
                Storage::Bind { reason, .. } => {
                    if is_mounted_by_command && *reason == BindReason::Here && input.disk.find(path) == Found::Nothing {
                        transfers.directories.push(path.clone());
                    }
                }
                Storage::Immutable { left_out, .. } => {
                    if is_mounted_by_command {
                        transfers.add_immutable(input, uses, path, left_out);
                    }
                }
            }
        }
        for volume in volumes {
            if let Some(update) = copy_update(input, uses, decisions, volume) {
                transfers.copies.push(update);
            }
        }
        transfers
    }

    /// Sends a path within the release if it is a small file, and otherwise as an image.
    fn add_immutable(&mut self, input: Input<'_>, uses: &Uses<'_>, path: &Path, left_out: &[PathBuf]) {
        if let Some(info) = input.disk.file(path)
            && !is_only_for_one_off(input, uses, path)
        {
            // A file with a read-write mount is immutable too if its services cannot share a volume. It gets another
            // name, because only the name shows a later command how the file was mounted.
            let is_mounted_read_write = uses.all.iter().any(|used| used.is_writable && used.path == path);
            let name = Directory::of(input.stack).inline_name(path, is_mounted_read_write);
            let file = InlineFile { name, info };
            if self.can_inline(&file) {
                self.inline_files.insert(path.to_owned(), file);
                return;
            }
        }
        self.trees.push(ImmutableTree {
            root: path.to_owned(),
            left_out: left_out.to_vec(),
        });
    }

    fn can_inline(&self, InlineFile { name, info }: &InlineFile) -> bool {
        // A config cannot be empty, and has only permission bits.
        let fits_config = (1..=INLINE_FILE_BYTES_MAX).contains(&info.size) && info.mode & SETUID_SETGID_STICKY == 0;
        let bytes: u64 = self.inline_files.values().map(|file| file.info.size).sum();
        let has_room = bytes + info.size <= INLINE_FILES_BYTES_MAX && self.inline_files.len() < INLINE_FILES_MAX;
        fits_config && has_room && name.len() <= SECRET_OR_CONFIG_NAME_LENGTH_MAX
    }
}

/// Returns whether the command sends the path only for the template of `compose run`. Such a file must not become the
/// latest version of a config, which the services of another checkout would get with their next release.
fn is_only_for_one_off(input: Input<'_>, uses: &Uses<'_>, path: &Path) -> bool {
    let Some(template) = &input.intent.one_off else {
        return false;
    };
    let mut of_path = uses.deployed_by_command().filter(|used| used.path == path);
    // Older managers take no template, so the task needs the same mounts as the deployed service.
    input.swarm.is_current() && of_path.all(|used| used.spec.is_some_and(|spec| spec.name == *template))
}

/// Returns whether the command deploys a service that mounts the path. If services write to the path, a mount of a
/// directory above it counts too.
pub(crate) fn is_mounted_by_command(path: &Path, storage: &Storage, uses: &Uses<'_>) -> bool {
    let mut command_mounts = uses.deployed_by_command();
    if has_state(path, storage, uses) {
        command_mounts.any(|used| path.starts_with(&used.path))
    } else {
        command_mounts.any(|used| used.path == path)
    }
}

/// The stack's paths, grouped by how they relate to one volume.
#[derive(Default)]
struct PathGroups {
    /// In the volume, and mounted by a service that the command deploys.
    of_command: BTreeSet<PathBuf>,
    /// In the volume, but mounted only by other services.
    of_other_services: BTreeSet<PathBuf>,
    /// The paths with state that are stored outside the volume.
    stored_elsewhere: Vec<PathBuf>,
}

impl PathGroups {
    fn new(uses: &Uses<'_>, decisions: &Decisions, volume: &CopyVolume) -> Self {
        let mut groups = Self::default();
        for (path, storage) in decisions {
            let is_in_volume = matches!(storage, Storage::Copy(chosen) if chosen == volume);
            if is_in_volume && is_mounted_by_command(path, storage, uses) {
                groups.of_command.insert(path.clone());
            } else if is_in_volume {
                groups.of_other_services.insert(path.clone());
            } else if has_state(path, storage, uses) {
                groups.stored_elsewhere.push(path.clone());
            }
        }
        groups
    }

    /// Returns the command's paths, and those of other deployed services that get edits. A new fill has the paths of
    /// all deployed services, because they use the same volume.
    fn paths_to_send(&self, input: Input<'_>, volume: &CopyVolume, needs_fill: bool) -> BTreeSet<PathBuf> {
        let mut paths = self.of_command.clone();
        for path in &self.of_other_services {
            let is_deployed = volume.has_deployed_mount(path, input.swarm);
            if is_deployed && (needs_fill || gets_edits_without_deploy(input, volume, path)) {
                paths.insert(path.clone());
            }
        }
        paths
    }
}

/// Returns the paths of one volume that this command sends or compares, or `None` if there are none.
fn copy_update(input: Input<'_>, uses: &Uses<'_>, decisions: &Decisions, volume: &CopyVolume) -> Option<CopyUpdate> {
    let groups = PathGroups::new(uses, decisions, volume);
    let needs_fill = !groups.of_command.is_empty() && needs_fill_image(input, uses, volume);
    let to_send = groups.paths_to_send(input, volume, needs_fill);
    if to_send.is_empty() {
        return None;
    }

    let mut left_out = groups.stored_elsewhere;
    left_out.retain(|elsewhere| to_send.iter().any(|path| elsewhere.starts_with(path)));
    let borrowed_paths = borrowed_paths(input, volume);
    let paths = describe_paths(input, uses, to_send, &borrowed_paths);
    Some(CopyUpdate {
        edit_only_paths: groups.of_other_services,
        borrowed_paths,
        left_out,
        needs_fill,
        ..CopyUpdate::new(input, volume, paths)
    })
}

/// Notes for each path whether a service writes to it, and which checkout it comes from.
fn describe_paths(
    input: Input<'_>,
    uses: &Uses<'_>,
    paths: BTreeSet<PathBuf>,
    borrowed_paths: &BTreeSet<PathBuf>,
) -> BTreeMap<PathBuf, MountedPath> {
    let directory = Directory::of(input.stack);
    let mut described = BTreeMap::new();
    for path in paths {
        let mut mounted = MountedPath {
            is_written: uses.is_written(&path),
            origins: Vec::new(),
        };
        // A one-off task does not take a path over from the checkout that has deployed the services.
        if !borrowed_paths.contains(&path) {
            mounted.origins = origins_to_record(input.disk, &directory, &path);
        }
        described.insert(path, mounted);
    }
    described
}

/// See [`CopyUpdate::borrowed_paths`].
fn borrowed_paths(input: Input<'_>, volume: &CopyVolume) -> BTreeSet<PathBuf> {
    if input.intent.one_off.is_none() || input.intent.uses_checkout {
        return BTreeSet::new();
    }
    let mounted_paths = volume
        .deployed_mounts(input.swarm)
        .map(|mount| volume.mounted_path(mount));
    mounted_paths
        .filter(|path| was_sent_by_other_checkout(input, volume, path))
        .collect()
}

/// Returns whether a path gets this checkout's edits, although the command deploys no service that mounts it. Compose
/// shows an edit to every container at once, but `shoal up SERVICE` leaves the other services as they are.
///
/// With Compose, containers that were started from another checkout would not see this checkout's edits. So a path that
/// another checkout has sent does not get them.
fn gets_edits_without_deploy(input: Input<'_>, volume: &CopyVolume, path: &Path) -> bool {
    input.intent.meaning == Meaning::Compose && !was_sent_by_other_checkout(input, volume, path)
}

/// Returns whether another checkout was the last to send the path.
pub(crate) fn was_sent_by_other_checkout(input: Input<'_>, volume: &CopyVolume, path: &Path) -> bool {
    let recorded = volume
        .record(input.swarm)
        .and_then(|record| record.paths.get(&volume.key(path)));
    let last_sender = recorded.and_then(|mounted| mounted.origins.last());
    let this_checkout = origin_of(input.disk, &Directory::of(input.stack), path);
    last_sender.is_some() && last_sender != this_checkout.as_ref()
}

/// Returns whether the release needs a new fill image, because a task may start on a node that lacks the volume.
fn needs_fill_image(input: Input<'_>, uses: &Uses<'_>, volume: &CopyVolume) -> bool {
    let swarm = input.swarm;
    let lacks_image = volume.fill_image(swarm).is_none();
    let has_old_nodes = !swarm.is_current();
    if has_old_nodes {
        // Some nodes are too old to be asked, and the managers' record does not prove that a node has created the
        // volume. So the services always need some image. Build one only if they have none.
        return lacks_image;
    }
    let mut users = uses.at_or_below(&volume.root).filter_map(|used| used.spec);
    let may_run_on_several_nodes = users.any(|spec| is_spread(spec) || refuses_home(spec)) && swarm.nodes.len() > 1;
    let is_on_no_node = volume.on_nodes(swarm).next().is_none();
    is_on_no_node || (lacks_image && may_run_on_several_nodes)
}
