//! Decides how the swarm stores each path that a Compose project bind-mounts, such as `./data`.
//!
//! A *checkout* is the project's directory on a client's machine, which need not be a node. A service's *home* is the
//! node on which the managers keep it with its data.
//!
//! In outline, the first of these rules that applies decides:
//!
//! 1. A path stays in the bind mount or the volume in which an earlier release has left its data. These are called
//!    *held*.
//! 2. A path in the project's directory that no service can write to becomes an *immutable copy*, which is sent with
//!    each release.
//! 3. If the client runs on a node, the path is bind-mounted there.
//! 4. Otherwise, it becomes a part of the *stack's copy*: a volume that gets the edits of the local checkout.

mod checkouts;
mod node_data;
mod placement;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use shoal_api::types::ServiceSpec;
use shoal_values::refusal::Refusal;

use self::checkouts::Verdict;
use self::node_data::NodeData;
use self::placement::Placement;
use crate::copies::CopyVolume;
use crate::directory::{Directory, normalize, overlap};
use crate::disk::Found;
use crate::facts::Input;
use crate::held_binds::{HeldBind, HeldBinds, Holder};
use crate::sent_paths::sent_paths;
use crate::uses::Uses;

/// Where a path lives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    /// It is sent by content with each release, and mounted read-only.
    Immutable {
        /// The paths below it that live elsewhere, and are mounted over it.
        left_out: Vec<PathBuf>,
        reason: ImmutableReason,
    },
    Bind {
        source: String,
        /// `None` if every node has it.
        node: Option<String>,
        reason: BindReason,
    },
    /// It is a part of this volume, which gets the checkout's edits.
    Copy(CopyVolume),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImmutableReason {
    NobodyWrites,
    /// The services that mount it cannot all run on one node, or some node is too old to take edits.
    CannotBeShared,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BindReason {
    /// It is this checkout's own path.
    Here,
    /// An earlier release used another node or checkout.
    Kept,
    /// It would be an immutable copy but for this obstacle.
    Unsendable(String),
}

/// Where each path lives. The order of the keys puts a directory before what it contains.
pub(crate) type Decisions = BTreeMap<PathBuf, Storage>;

/// Decides for every path. A problem with a path is a refusal only if the command mounts that path.
pub(crate) fn decide(input: Input<'_>, uses: &Uses<'_>, held: &HeldBinds) -> Result<Decisions, Vec<Refusal>> {
    let directory = Directory::of(input.stack);
    let deployed_as_immutable = deployed_as_immutable(input, &directory);
    let mut decider = Decider {
        input,
        uses,
        held,
        directory,
        deployed_as_immutable,
        node_data: node_data::find(input, uses, held),
        decisions: Decisions::new(),
    };
    let mut problems = Vec::new();
    let mut immutable_paths = Vec::new();
    for path in uses.paths() {
        match decider.choose(path) {
            Ok(Storage::Immutable { reason, .. }) => immutable_paths.push((path, reason)),
            Ok(storage) => {
                decider.decisions.insert(path.to_owned(), storage);
            }
            Err(refusal) => problems.push((path, refusal)),
        }
    }
    // The immutable paths come last, because they leave out the paths below them that live elsewhere.
    for (path, reason) in immutable_paths {
        decider.keep_node_data_below(path);
        match decider.complete_immutable(path, reason) {
            Ok(storage) => {
                decider.decisions.insert(path.to_owned(), storage);
            }
            Err(refusal) => problems.push((path, refusal)),
        }
    }
    let mut refusals = Vec::new();
    for (path, refusal) in problems {
        let is_mounted = uses.deployed_by_command().any(|used| path.starts_with(&used.path));
        if is_mounted {
            refusals.push(refusal);
        }
    }
    if refusals.is_empty() {
        Ok(decider.decisions)
    } else {
        Err(refusals)
    }
}

/// Returns the paths of which the deployed services have immutable copies.
pub(crate) fn deployed_as_immutable(input: Input<'_>, directory: &Directory) -> BTreeSet<PathBuf> {
    let mut paths = BTreeSet::new();
    for service in input.swarm.deployed_services() {
        for sent in sent_paths(input, &service.spec).into_values() {
            paths.insert(normalize(&directory.path.join(sent.path)));
        }
    }
    paths
}

/// Returns whether the path may hold data that services have written. A service that mounts a directory above the path
/// must see that data too.
pub(crate) fn has_state(path: &Path, storage: &Storage, uses: &Uses<'_>) -> bool {
    match storage {
        Storage::Immutable { .. } => false,
        Storage::Bind { reason, .. } => *reason == BindReason::Kept || uses.is_written(path),
        Storage::Copy(_) => true,
    }
}

/// Chooses the storage of one path after another, each directory before the paths in it.
struct Decider<'a> {
    input: Input<'a>,
    uses: &'a Uses<'a>,
    held: &'a HeldBinds,
    directory: Directory,
    deployed_as_immutable: BTreeSet<PathBuf>,
    node_data: Vec<NodeData>,
    /// The decisions so far.
    decisions: Decisions,
}

impl Decider<'_> {
    fn choose(&self, path: &Path) -> Result<Storage, Refusal> {
        if self.uses.is_written(path) {
            self.choose_for_written(path)
        } else {
            self.choose_for_read_only(path)
        }
    }

    /// Chooses for a path that a service can write to. Existing data decides first, then the storage of a directory
    /// above the path, and then where its services can run.
    fn choose_for_written(&self, path: &Path) -> Result<Storage, Refusal> {
        let copy = self.held_copy(path);
        // If both a bind and a copy have data, the bind wins only while a service mounts it. A bind that only a home's
        // record remembers is older than the copy.
        if let Some(holder) = self.written_bind(path)
            && (holder.bind.is_mounted() || copy.is_none())
        {
            return match checkouts::judge_written(self.input, path, &holder)? {
                Verdict::ThisCheckout => self.bind_here(path),
                Verdict::EarlierPlace => Ok(self.kept_bind(&holder.place, holder.bind.node.clone())),
            };
        }
        if let Some(copy) = copy {
            self.check_is_only_copy(path, &copy)?;
            return Ok(Storage::Copy(copy));
        }
        if let Some(storage) = self.storage_from_parent(path)? {
            return Ok(storage);
        }
        let placement = self.placement(path);
        if placement.fits_client_node() {
            return self.bind_here(path);
        }
        // A text file is usually a configuration whose mount merely lacks `:ro`. If its services cannot share a copy,
        // it is sent read-only with each release, because getting the user's edits matters more than being writable.
        if self.input.disk.find(path) == Found::TextFile && !placement.can_share_copy() {
            return Ok(immutable(ImmutableReason::CannotBeShared));
        }
        self.new_copy(path)
    }

    /// Returns the storage that a path shares with the nearest directory above it that has been decided, if any.
    fn storage_from_parent(&self, path: &Path) -> Result<Option<Storage>, Refusal> {
        let Some((parent, storage)) = path.ancestors().find_map(|parent| self.decisions.get_key_value(parent)) else {
            return Ok(None);
        };
        match storage {
            Storage::Bind { source, node, reason } if *reason == BindReason::Kept => {
                let below_parent = path.strip_prefix(parent).unwrap_or(path);
                let place = normalize(&Path::new(source).join(below_parent));
                Ok(Some(self.kept_bind(&place, node.clone())))
            }
            Storage::Bind { .. } => self.bind_here(path).map(Some),
            Storage::Copy(volume) => Ok(Some(Storage::Copy(volume.clone()))),
            Storage::Immutable { .. } => Ok(None),
        }
    }

    /// Chooses for a path that no service can write to as a whole.
    fn choose_for_read_only(&self, path: &Path) -> Result<Storage, Refusal> {
        // What services wrote earlier is still the path's data, unless the user has since deployed it as immutable.
        let was_made_immutable = self.deployed_as_immutable.contains(path);
        if !was_made_immutable
            && let Some(holder) = self.exact_bind(path)
            && checkouts::judge_read_only(self.input, path, &holder) == Verdict::EarlierPlace
        {
            return Ok(self.kept_bind(&holder.place, holder.bind.node.clone()));
        }
        if let Some(copy) = self.held_copy(path) {
            let has_record = copy.record(self.input.swarm).is_some();
            if has_record || !was_made_immutable {
                return Ok(Storage::Copy(copy));
            }
        }
        if !was_made_immutable && let Some(storage) = self.part_of_node_data(path) {
            return Ok(storage);
        }
        let is_in_project = path.starts_with(&self.directory.path);
        if is_in_project && !self.uses.is_partly_written(path) {
            return Ok(immutable(ImmutableReason::NobodyWrites));
        }
        let placement = self.placement(path);
        // The path is outside the project, or a service writes to a part of it. If a part already lives elsewhere, the
        // rest is sent without it. Otherwise, its services share one directory if they can.
        if self.has_part_elsewhere(path) {
            Ok(immutable(ImmutableReason::NobodyWrites))
        } else if placement.fits_client_node() || self.is_bound_here(path) {
            self.bind_here(path)
        } else if placement.can_share_copy() && self.input.swarm.client_node.is_none() {
            self.new_copy(path)
        } else {
            Ok(immutable(ImmutableReason::CannotBeShared))
        }
    }

    /// Returns the bind for a path inside a directory that services write to on another machine.
    fn part_of_node_data(&self, path: &Path) -> Option<Storage> {
        for data in &self.node_data {
            if let Ok(below) = path.strip_prefix(&data.path)
                && self.placement(path).fits_node(&data.node)
            {
                let place = normalize(&data.place.join(below));
                return Some(self.kept_bind(&place, Some(data.node.clone())));
            }
        }
        None
    }

    /// Adds binds for what services write below an immutable directory on another machine. They are mounted over it.
    fn keep_node_data_below(&mut self, directory: &Path) {
        for data in &self.node_data {
            if data.path.starts_with(directory) && self.placement(directory).fits_node(&data.node) {
                let storage = self.kept_bind(&data.place, Some(data.node.clone()));
                self.decisions.insert(data.path.clone(), storage);
            }
        }
    }

    /// Completes the storage of an immutable path with the paths below it that are stored separately. If the rest
    /// cannot be sent, the path stays a bind mount, provided that its services can run on the client's node.
    fn complete_immutable(&self, path: &Path, reason: ImmutableReason) -> Result<Storage, Refusal> {
        self.check_exists(path)?;
        let left_out = self.state_below(path);
        let Some(obstacle) = self.input.disk.obstacle(path, &left_out) else {
            return Ok(Storage::Immutable { left_out, reason });
        };
        if !self.placement(path).fits_client_node() {
            return Err(self.unsendable(path, &obstacle));
        }
        let client_node = self.input.swarm.client_node.clone();
        Ok(self.bind(path, client_node, BindReason::Unsendable(obstacle)))
    }

    /// Returns whether a service with a home on the client's node mounts the path. That node may since have been drained.
    fn is_bound_here(&self, path: &Path) -> bool {
        let client = &self.input.swarm.client_node;
        let is_here = |bind: &HeldBind| bind.is_mounted() && bind.is_left_on_node && bind.node == *client;
        client.is_some() && self.held.iter().any(|bind| bind.path == path && is_here(bind))
    }

    /// Returns the decided paths at or below `directory` that have data of services.
    fn state_below(&self, directory: &Path) -> Vec<PathBuf> {
        self.decisions
            .iter()
            .filter(|(path, storage)| path.starts_with(directory) && has_state(path, storage, self.uses))
            .map(|(path, _)| path.clone())
            .collect()
    }

    /// Finds an earlier release's bind of exactly this path.
    fn exact_bind(&self, path: &Path) -> Option<Holder<'_>> {
        self.held
            .holder(&self.directory, path, |place, bind| place == bind.path)
    }

    /// Finds an earlier release's bind through which services could write to the path, or to a part of it.
    fn written_bind(&self, path: &Path) -> Option<Holder<'_>> {
        self.held.holder(&self.directory, path, |place, bind| {
            bind.is_writable && overlap(place, &bind.path)
        })
    }

    /// Fails if two volumes have data for the path. That happens when a client from before format version 17, which
    /// does not know the stack's copy, makes another volume for it.
    fn check_is_only_copy(&self, path: &Path, copy: &CopyVolume) -> Result<(), Refusal> {
        let is_written_in = |other: &CopyVolume| {
            let mounted = other
                .record(self.input.swarm)
                .and_then(|record| record.paths.get(&other.key(path)));
            other != copy && mounted.is_some_and(|mounted| mounted.is_written)
        };
        let mut candidates = path.ancestors().map(|root| CopyVolume::new(&self.directory, root));
        match candidates.find(is_written_in) {
            Some(other) if copy.is_old() => Err(Refusal::new(
                format!(
                    "{} has data in the volume {}, and in {}, which an older client has made",
                    self.directory.relative(path).display(),
                    other.name,
                    copy.name
                ),
                "run `shoal compose down`, and on their node, save what you need of one volume and delete it with \
                 `shoal volume rm`; the first may hold other paths too",
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Finds the innermost volume that has data for the path.
    fn held_copy(&self, path: &Path) -> Option<CopyVolume> {
        let swarm = self.input.swarm;
        let is_file = self.input.disk.find(path).is_file();
        let mut candidates = path
            .ancestors()
            .flat_map(|root| CopyVolume::named_after(&self.directory, root));
        candidates.find(|copy| {
            let fits_kind = !is_file || copy.can_hold_file(path);
            copy.exists_in(swarm) && copy.holds(path, swarm) && fits_kind
        })
    }

    /// Returns whether something below the path lives where the path itself cannot: in another volume, or in a bind that
    /// is not this checkout's.
    fn has_part_elsewhere(&self, path: &Path) -> bool {
        let mut parts = self.uses.at_or_below(path).filter(|part| part.path != path);
        parts.any(|part| self.held_copy(&part.path).is_some() || self.stays_in_earlier_bind(&part.path))
    }

    fn stays_in_earlier_bind(&self, path: &Path) -> bool {
        let Some(holder) = self.written_bind(path) else {
            return false;
        };
        checkouts::judge_written(self.input, path, &holder) == Ok(Verdict::EarlierPlace)
    }

    /// Returns where the services that mount the path, or something below it, can run.
    fn placement(&self, path: &Path) -> Placement<'_> {
        let services = self.uses.at_or_below(path).filter_map(|used| used.spec).collect();
        Placement::new(self.input.swarm, services)
    }

    /// Puts the path into the volume that the stack's paths share, or into one of its own if it cannot join them.
    fn new_copy(&self, path: &Path) -> Result<Storage, Refusal> {
        self.check_exists(path)?;
        let held_parts: Vec<PathBuf> = self
            .uses
            .at_or_below(path)
            .filter(|part| self.held_copy(&part.path).is_some())
            .map(|part| part.path.clone())
            .collect();
        if let Some(obstacle) = self.input.disk.obstacle(path, &held_parts) {
            return Err(self.unsendable(path, &obstacle));
        }
        let shared = CopyVolume::new(&self.directory, &self.directory.path);
        let is_in_project = path.starts_with(&shared.root);
        if is_in_project && self.placement(path).can_join(&shared, self.users_of(&shared)) {
            return Ok(Storage::Copy(shared));
        }
        Ok(Storage::Copy(CopyVolume::new(&self.directory, path)))
    }

    /// Returns the services that mount a path which has already been put into the volume.
    fn users_of(&self, volume: &CopyVolume) -> Vec<&ServiceSpec> {
        let mut specs = Vec::new();
        for used in &self.uses.all {
            if let Some(Storage::Copy(chosen)) = self.decisions.get(&used.path)
                && chosen == volume
                && let Some(spec) = used.spec
            {
                specs.push(spec);
            }
        }
        specs
    }

    /// Binds this checkout's own path, on the client's node.
    fn bind_here(&self, path: &Path) -> Result<Storage, Refusal> {
        self.check_exists(path)?;
        Ok(self.bind(path, self.input.swarm.client_node.clone(), BindReason::Here))
    }

    fn kept_bind(&self, place: &Path, node: Option<String>) -> Storage {
        self.bind(place, node, BindReason::Kept)
    }

    fn bind(&self, path: &Path, node: Option<String>, reason: BindReason) -> Storage {
        Storage::Bind {
            source: self.held.spelling(path),
            node,
            reason,
        }
    }

    /// Fails if the path is missing and must not be created.
    fn check_exists(&self, path: &Path) -> Result<(), Refusal> {
        let may_create = self.uses.at_or_below(path).any(|used| used.may_create);
        if self.input.disk.find(path) == Found::Nothing && !may_create {
            return Err(Refusal::new(
                format!("bind source path does not exist: {}", path.display()),
                "create it, or set the mount's bind.create_host_path to true",
            ));
        }
        Ok(())
    }

    fn unsendable(&self, path: &Path, obstacle: &str) -> Refusal {
        Refusal::new(
            format!(
                "{} cannot be sent to the swarm: {obstacle}",
                self.directory.relative(path).display()
            ),
            "run the command on the one node that runs its services, or mount a named volume or a path outside the project",
        )
    }
}

/// Returns an immutable storage whose `left_out` is yet to be filled in by [`Decider::complete_immutable`].
fn immutable(reason: ImmutableReason) -> Storage {
    Storage::Immutable {
        left_out: Vec::new(),
        reason,
    }
}
