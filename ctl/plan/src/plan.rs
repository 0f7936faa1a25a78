//! The plan of one release: where the project's paths live, and what must be sent. A *release* is the request in which
//! a command deploys its services together.
//!
//! This module makes the plan and refuses what would lose or hide data. [`adapt`] writes the plan into the release's
//! services, [`describe`] explains it to the user, and [`directories`] compares it with the stack's other directories.
//! [`respelling`] notices a Compose file that has moved, and [`new_claims`] records the directory.

mod adapt;
mod describe;
mod directories;
mod left_data;
mod new_claims;
mod one_off_edits;
mod respelling;
mod unshared;

use std::collections::BTreeMap;
use std::path::PathBuf;

use shoal_values::refusal::Refusal;

use crate::directory::Directory;
use crate::facts::Input;
use crate::held_binds::HeldBinds;
use crate::homes::SocketGroup;
use crate::host_paths::{self, Location};
use crate::intent::{Meaning, Names};
use crate::other_stacks::{self, OtherCopies};
use crate::paths::{self, BindReason, Decisions, Storage};
use crate::questions::existing_copies;
use crate::sent_paths::{Deployment, Refreshed};
use crate::sent_record::SentRecord;
use crate::transfers::{Transfers, is_mounted_by_command};
use crate::uses::Uses;
use crate::{moved_paths, one_off};

pub use directories::check_namesake;

/// The decisions for one release.
#[derive(Debug)]
pub struct Plan<'a> {
    pub transfers: Transfers,
    input: Input<'a>,
    /// The deployed services that get this checkout's edits without being redefined.
    refreshed: &'a [Refreshed],
    held: HeldBinds,
    uses: Uses<'a>,
    decisions: Decisions,
    /// Where each service's new host paths were found.
    host_paths: BTreeMap<String, Location>,
    /// The services that mount a host path which no node has.
    lacking_host_path: Names,
    socket_group: SocketGroup,
    /// Warnings of data in the copies that the mounts do not show as the user may expect.
    hidden_data: Vec<String>,
}

impl<'a> Plan<'a> {
    /// Decides where each path of the project lives.
    ///
    /// # Errors
    /// Fails with every path for which a service would get the wrong data, or none.
    pub fn new(input: Input<'a>, deployment: &'a Deployment) -> Result<Self, Vec<Refusal>> {
        let refreshed = &deployment.refreshed;
        let mut held = HeldBinds::of(input.swarm);
        let uses = Uses::collect(input, &held, refreshed);
        // The paths of this directory's other Compose files also show where the node's checkout is.
        let claimed = directories::claimed_paths(input);
        let known_paths = claimed.iter().map(PathBuf::as_path).chain(uses.paths()).collect();
        held.find_earlier_directory(&Directory::of(input.stack), &known_paths, &uses.host_paths);
        let decisions = paths::decide(input, &uses, &held)?;
        let new_host_paths = host_paths::new_host_paths(input, &uses, &held);
        let host_paths = host_paths::locate(input, &new_host_paths)?;
        let lacking_host_path = host_paths::lacking_services(input, &new_host_paths);
        let transfers = Transfers::new(input, &uses, &decisions);

        let socket_group = SocketGroup::new(input);
        let mut plan = Self {
            transfers,
            input,
            refreshed,
            held,
            uses,
            decisions,
            host_paths,
            lacking_host_path,
            socket_group,
            hidden_data: Vec::new(),
        };
        let refusals = plan.check();
        if !refusals.is_empty() {
            return Err(refusals);
        }
        let copies = existing_copies(input, &plan.uses);
        plan.hidden_data = moved_paths::check_hidden(input, &plan.uses, &copies).map_err(|refusal| vec![refusal])?;
        let left_data = plan.check_left_data(&copies).map_err(|refusal| vec![refusal])?;
        plan.hidden_data.extend(left_data);
        Ok(plan)
    }

    /// Returns a refusal for each way in which the release could start a service without its data.
    fn check(&self) -> Vec<Refusal> {
        let input = self.input;
        // The other checks would misread the paths of another directory.
        if let Err(refusal) = self.check_directory() {
            return vec![refusal];
        }
        let mut refusals = host_paths::check_present(input, &self.uses, &self.held);
        refusals.extend(one_off::check_dependencies(input, &self.uses, &self.decisions));
        refusals.extend(self.check_copies_are_reachable());
        for update in &self.transfers.copies {
            if let Some(refusal) = moved_paths::check_restored(input, update) {
                refusals.push(refusal);
            }
        }
        let copies = existing_copies(input, &self.uses);
        for path in self.new_paths() {
            if !self.uses.is_written(path) {
                continue;
            }
            if let Some(refusal) = moved_paths::check(input, &self.uses, &copies, path) {
                refusals.push(refusal);
            }
        }
        refusals
    }

    /// Returns whether the command deploys a service that mounts the path.
    fn is_mounted_by_command(&self, path: &PathBuf) -> bool {
        self.decisions
            .get(path)
            .is_some_and(|storage| is_mounted_by_command(path, storage, &self.uses))
    }

    /// Refuses to mount a copy for which no node has answered, because the checkout cannot be compared with it.
    fn check_copies_are_reachable(&self) -> Vec<Refusal> {
        let swarm = self.input.swarm;
        let mut refusals = Vec::new();
        for update in &self.transfers.copies {
            // One answer is enough. A global service has a copy on each node, and one that is down must not hold up
            // the others.
            if update.volume.on_nodes(swarm).any(|copy| copy.error.is_none()) {
                continue;
            }
            // No node has answered. That matters only if the command mounts one of the paths.
            if let Some(path) = update.paths.keys().find(|path| self.is_mounted_by_command(path))
                && let Some(copy) = update.volume.on_nodes(swarm).next()
                && let Some(error) = &copy.error
            {
                let path = Directory::of(self.input.stack).relative(path);
                let hostname = swarm.hostname(&copy.node_id);
                refusals.push(Refusal::new(
                    format!("the copy of {} on {hostname} cannot be compared: {error}", path.display()),
                    "run the command again when that node is back, or name only the services that do not mount the path",
                ));
            }
        }
        refusals
    }

    /// Returns whether a new or resumed path may have its data in another stack's copy.
    #[must_use]
    pub fn needs_other_stacks(&self) -> bool {
        self.new_paths().next().is_some() || !self.resumed_paths().is_empty() || !self.new_immutable_paths().is_empty()
    }

    /// Returns the paths that are sent with the release, and that no deployed service has yet.
    fn new_immutable_paths(&self) -> Vec<&PathBuf> {
        let deployed = paths::deployed_as_immutable(self.input, &Directory::of(self.input.stack));
        self.immutable_paths()
            .filter(|path| !deployed.contains(*path))
            .collect()
    }

    fn immutable_paths(&self) -> impl Iterator<Item = &PathBuf> {
        let trees = self.transfers.trees.iter().map(|tree| &tree.root);
        trees.chain(self.transfers.inline_files.keys())
    }

    /// Returns whether any path is sent with the release. Another stack may have begun to write to its own copy of it.
    #[must_use]
    pub fn has_immutable_paths(&self) -> bool {
        self.immutable_paths().next().is_some()
    }

    /// Returns the paths whose copies `shoal compose` uses again after `down`, each with its copy's record.
    fn resumed_paths(&self) -> Vec<(&PathBuf, &SentRecord)> {
        let Input { intent, swarm, .. } = self.input;
        if intent.meaning != Meaning::Compose {
            return Vec::new();
        }
        let mut paths = Vec::new();
        for update in &self.transfers.copies {
            if update.volume.deployed_mounts(swarm).next().is_none()
                && let Some(record) = update.volume.record(swarm)
            {
                let with_data = update.outermost_paths().filter(|path| self.has_data(path));
                paths.extend(with_data.map(|path| (path, record)));
            }
        }
        paths
    }

    /// Returns the paths that the stack copies or binds for the first time.
    fn new_paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.new_copied_paths().into_iter().chain(self.new_bound_paths())
    }

    fn new_copied_paths(&self) -> Vec<&PathBuf> {
        let swarm = self.input.swarm;
        let mut paths = Vec::new();
        for update in &self.transfers.copies {
            let volume = &update.volume;
            for path in update.outermost_paths() {
                let is_recorded = volume
                    .record(swarm)
                    .is_some_and(|record| record.paths.contains_key(&volume.key(path)));
                let is_mounted = volume.has_deployed_mount(path, swarm);
                if !volume.is_old() && !is_recorded && !is_mounted {
                    paths.push(path);
                }
            }
        }
        paths
    }

    fn new_bound_paths(&self) -> Vec<&PathBuf> {
        let mut paths = Vec::new();
        for (path, storage) in &self.decisions {
            let is_bound_here = matches!(storage, Storage::Bind { reason, .. } if *reason == BindReason::Here);
            let was_bound_before = self.held.iter().any(|bind| bind.path == *path);
            if is_bound_here && !was_bound_before && self.is_mounted_by_command(path) {
                paths.push(path);
            }
        }
        paths
    }

    /// Looks for the data of new and resumed paths in other stacks' copies. Returns warnings to print.
    ///
    /// # Errors
    /// Fails for each path whose data is in another stack's copy.
    pub fn check_other_stacks(&self, others: &OtherCopies) -> Result<Vec<String>, Vec<Refusal>> {
        let mut warnings = Vec::new();
        let mut refusals = Vec::new();
        for path in self.new_paths() {
            match other_stacks::check(self.input, &self.uses, path, &others.readable) {
                Ok(Some(warning)) => warnings.push(warning),
                Ok(None) => {}
                Err(refusal) => refusals.push(refusal),
            }
        }
        let new_immutable = self.new_immutable_paths();
        for path in self.immutable_paths().filter(|path| !new_immutable.contains(path)) {
            warnings.extend(other_stacks::warn_of_writer(
                self.input,
                &self.uses,
                path,
                &others.readable,
            ));
        }
        for path in new_immutable {
            match other_stacks::check_immutable(self.input, &self.uses, path, &others.readable) {
                Ok(warning) => warnings.extend(warning),
                Err(refusal) => refusals.push(refusal),
            }
        }
        for (path, record) in self.resumed_paths() {
            if let Err(refusal) = other_stacks::check_is_latest(self.input, path, record, &others.readable) {
                refusals.push(refusal);
            }
        }
        if self.new_paths().next().is_some() {
            for copy in &others.unreachable {
                match other_stacks::check_unreachable(self.input, copy) {
                    Ok(warning) => warnings.push(warning),
                    Err(refusal) => refusals.push(refusal),
                }
            }
        }
        if refusals.is_empty() {
            Ok(warnings)
        } else {
            Err(refusals)
        }
    }
}
