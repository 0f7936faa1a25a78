//! The plan of one release: where the project's paths live, what must be sent, and what the services become.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use shoal_api::types::{FileEdit, Mount, MountType, ReleaseRequest, ReleaseService, ServiceSpec};
use shoal_compose::{STACK_LABEL, StackService};
use shoal_syntax::label::STOPPED;
use shoal_values::refusal::Refusal;

use crate::copies::CopyVolume;
use crate::directory::Directory;
use crate::facts::Input;
use crate::held_binds::HeldBinds;
use crate::homes::{self, BoundPaths, SocketGroup};
use crate::host_paths::{self, Location};
use crate::intent::{Meaning, Names};
use crate::life_cycle::{self, ContainerIdentity};
use crate::mounts::Mounter;
use crate::notes::{self, WARNING};
use crate::other_stacks::{self, OtherCopies};
use crate::paths::{self, BindReason, Decisions, Storage};
use crate::sent_paths::{self, Deployment, Refreshed, Unsent};
use crate::spec::{mounts, volume_label};
use crate::transfers::{Images, Transfers, is_needed, is_of_other_checkout};
use crate::uses::Uses;
use crate::{anonymous, moved_paths, one_off, secret_files, sent_label};

/// What the nodes must be asked before a plan is made.
#[derive(Debug, Default)]
pub struct Questions {
    /// The volumes whose records are needed, from each of their [nodes](CopyVolume::nodes).
    pub copies: Vec<CopyVolume>,
    /// The host paths to look for on all nodes.
    pub host_paths: Vec<PathBuf>,
}

impl Questions {
    #[must_use]
    pub fn new(input: Input<'_>) -> Self {
        if !input.swarm.is_current() {
            return Self::default();
        }
        let deployment = Deployment::new(input);
        let held = HeldBinds::of(input.swarm);
        let uses = Uses::collect(input, &held, &deployment.refreshed);
        let new_paths = host_paths::new_host_paths(input, &uses, &held)
            .into_iter()
            .map(|mount| mount.path);
        Self {
            copies: existing_copies(input, &uses),
            host_paths: new_paths.collect::<BTreeSet<_>>().into_iter().collect(),
        }
    }
}

/// Returns the volumes that may have data for the paths, or for others in the project's directory.
fn existing_copies(input: Input<'_>, uses: &Uses<'_>) -> Vec<CopyVolume> {
    let directory = Directory::of(input.stack);
    let mut roots: BTreeSet<_> = uses.paths().into_iter().flat_map(|path| path.ancestors()).collect();
    if !roots.is_empty() {
        roots.insert(&directory.path);
    }
    let candidates = roots
        .into_iter()
        .flat_map(|root| CopyVolume::named_after(&directory, root));
    candidates.filter(|copy| copy.exists_in(input.swarm)).collect()
}

/// The decisions for one release.
#[derive(Debug)]
pub struct Plan<'a> {
    pub transfers: Transfers,
    input: Input<'a>,
    refreshed: &'a [Refreshed],
    held: HeldBinds,
    uses: Uses<'a>,
    decisions: Decisions,
    /// By service.
    host_paths: BTreeMap<String, Location>,
    /// The services that mount a host path which no node has.
    lacking_host_path: Names,
    socket_group: SocketGroup,
}

impl<'a> Plan<'a> {
    /// # Errors
    /// Fails with every path for which a service would get the wrong data, or none.
    pub fn new(input: Input<'a>, deployment: &'a Deployment) -> Result<Self, Vec<Refusal>> {
        let refreshed = &deployment.refreshed;
        let mut held = HeldBinds::of(input.swarm);
        let uses = Uses::collect(input, &held, refreshed);
        held.find_earlier_directory(&Directory::of(input.stack), &uses.paths(), &uses.host_paths);
        let decisions = paths::decide(input, &uses, &held)?;
        let new_host_paths = host_paths::new_host_paths(input, &uses, &held);
        let host_paths = host_paths::locate(input, &new_host_paths)?;
        let lacking_host_path = host_paths::lacking_services(input, &new_host_paths);
        let transfers = Transfers::new(input, &uses, &decisions);
        let mut refusals = host_paths::check_present(input, &uses, &held);
        refusals.extend(one_off::check_dependencies(input, &uses, &decisions));
        let socket_group = SocketGroup::new(input);
        let plan = Self {
            transfers,
            input,
            refreshed,
            held,
            uses,
            decisions,
            host_paths,
            lacking_host_path,
            socket_group,
        };
        refusals.extend(plan.check_copies_are_reachable());
        let copies = existing_copies(input, &plan.uses);
        refusals.extend(
            plan.transfers
                .copies
                .iter()
                .filter_map(|update| moved_paths::check_restored(input, update)),
        );
        let new_written = plan.new_paths().filter(|path| plan.uses.is_written(path));
        refusals.extend(new_written.filter_map(|path| moved_paths::check(input, &plan.uses, &copies, path)));
        if refusals.is_empty() { Ok(plan) } else { Err(refusals) }
    }

    fn is_needed(&self, path: &PathBuf) -> bool {
        self.decisions
            .get(path)
            .is_some_and(|storage| is_needed(path, storage, &self.uses))
    }

    fn check_copies_are_reachable(&self) -> Vec<Refusal> {
        let swarm = self.input.swarm;
        let mut refusals = Vec::new();
        for update in &self.transfers.copies {
            // The other nodes' copies of a global service's path must not wait for one that is down.
            let has_answer = update.volume.on_nodes(swarm).any(|copy| copy.error.is_none());
            let Some(path) = update.paths.keys().find(|path| self.is_needed(path)) else {
                continue;
            };
            let Some((copy, error)) = update
                .volume
                .on_nodes(swarm)
                .find_map(|it| Some((it, it.error.as_ref()?)))
            else {
                continue;
            };
            if !has_answer {
                let path = Directory::of(self.input.stack).relative(path);
                refusals.push(Refusal::new(
                    format!("the copy of {} on {} cannot be compared: {error}", path.display(), swarm.hostname(&copy.node_id)),
                    "run the command again when that node is back, or name only the services that do not mount the path",
                ));
            }
        }
        refusals
    }

    /// Returns the paths that the stack copies or binds for the first time. [`Self::check_other_stacks`] is needed only for
    /// those.
    pub fn new_paths(&self) -> impl Iterator<Item = &PathBuf> {
        let is_new_bind = |(path, storage): &(&PathBuf, &Storage)| {
            let is_bound_here = matches!(
                storage,
                Storage::Bind {
                    reason: BindReason::Here,
                    ..
                }
            );
            is_bound_here && self.is_needed(path) && self.held.iter().all(|bind| bind.path != **path)
        };
        self.new_copied_paths()
            .chain(self.decisions.iter().filter(is_new_bind).map(|(path, _)| path))
    }

    fn new_copied_paths(&self) -> impl Iterator<Item = &PathBuf> {
        let swarm = self.input.swarm;
        self.transfers.copies.iter().flat_map(move |update| {
            let volume = &update.volume;
            let is_recorded = |path: &PathBuf| {
                volume
                    .record(swarm)
                    .is_some_and(|it| it.paths.contains_key(&volume.key(path)))
            };
            let is_mounted = |path: &PathBuf| volume.deployed_mounts(swarm).any(|it| volume.mounted_path(it) == *path);
            update
                .outermost_paths()
                .filter(move |path| !volume.is_old() && !is_recorded(path) && !is_mounted(path))
        })
    }

    /// Returns warnings to print.
    ///
    /// # Errors
    /// Fails for each path whose data is in another stack's copy.
    pub fn check_other_stacks(&self, others: &OtherCopies) -> Result<Vec<String>, Vec<Refusal>> {
        let mut warnings = Vec::new();
        let mut refusals = Vec::new();
        for path in self.new_paths() {
            match other_stacks::check(self.input, path, &others.readable) {
                Ok(warning) => warnings.extend(warning),
                Err(refusal) => refusals.push(refusal),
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

    /// Returns a line for each path of the selected services. With `quiet`, returns only the warnings.
    #[must_use]
    pub fn describe(&self, quiet: bool) -> Vec<String> {
        let is_selected = |spec: &ServiceSpec| self.input.is_selected(&spec.name);
        let mut lines = Vec::new();
        for (path, storage) in &self.decisions {
            if self
                .uses
                .all
                .iter()
                .any(|it| it.path == *path && it.is_released && it.spec.is_some_and(is_selected))
            {
                lines.push(notes::describe(self.input, &self.uses, path, storage));
            }
        }
        lines.extend(self.warn_of_one_off_output());
        lines.extend(self.warn_of_other_checkout());
        lines.extend(self.socket_group.warning.clone());
        lines.retain(|line| !quiet || line.starts_with(WARNING));
        lines
    }

    /// A user who restarts a service expects it to get the edits.
    fn warn_of_other_checkout(&self) -> BTreeSet<String> {
        let Input { intent, stack, .. } = self.input;
        let mut warnings = BTreeSet::new();
        for used in self
            .uses
            .all
            .iter()
            .filter(|it| it.spec.is_some_and(|spec| intent.started.contains(&spec.name)))
        {
            if let Some(Storage::Copy(volume)) = self.decisions.get(&used.path)
                && !self.is_needed(&used.path)
                && is_of_other_checkout(self.input, volume, &used.path)
            {
                let path = Directory::of(stack).relative(&used.path);
                warnings.insert(format!(
                    "{WARNING}{} keeps the files of another checkout; `shoal compose up` sends these",
                    path.display()
                ));
            }
        }
        warnings
    }

    /// A path that only a one-off task writes is probably its output, which the user expects to find in the checkout.
    fn warn_of_one_off_output(&self) -> Vec<String> {
        let Input {
            intent, swarm, stack, ..
        } = self.input;
        let mut warnings = Vec::new();
        for used in self.uses.all.iter().filter(|it| it.is_writable) {
            let is_of_one_off = used
                .spec
                .is_some_and(|spec| intent.one_off.as_ref() == Some(&spec.name));
            if let Some(Storage::Copy(volume)) = self.decisions.get(&used.path)
                && is_of_one_off
                && volume
                    .deployed_mounts(swarm)
                    .all(|mount| volume.mounted_path(mount) != used.path)
            {
                warnings.push(notes::describe_output(&Directory::of(stack).relative(&used.path)));
            }
        }
        warnings
    }

    /// Adapts the request, which has the selected services with their images and variables. It adds the deployed services
    /// that only get edits. Returns notes for the user.
    pub fn adapt(&self, request: &mut ReleaseRequest, images: &Images) -> Vec<String> {
        let input = self.input;
        let mounter = Mounter {
            input,
            uses: &self.uses,
            decisions: &self.decisions,
            transfers: &self.transfers,
            images,
        };
        let mut notes = Vec::new();
        let mut external = BTreeSet::new();
        for service in &mut request.services {
            let Some(written) = input.stack.services.iter().find(|it| it.spec.name == service.spec.name) else {
                continue;
            };
            if life_cycle::keeps_definition(input, &service.spec.name) {
                self.keep_definition(service, &mounter, &mut notes);
            } else {
                external.extend(
                    mounts(&service.spec)
                        .filter(|it| is_external(it))
                        .map(|it| it.source.clone()),
                );
                self.define(&mut service.spec, written, &mounter, &mut notes);
            }
            if life_cycle::start(&mut service.spec, input) {
                request.options.recreate.push(service.spec.name.clone());
            }
        }
        notes.extend(life_cycle::restart_dependents(request, input));
        request.external_volumes = external.into_iter().collect();
        // A service that the release prunes needs no edits.
        let stays = |name: &String| !request.prune || request.keep.contains(name);
        for service in self
            .refreshed
            .iter()
            .filter(|it| !input.is_selected(&it.spec.name) && stays(&it.spec.name))
        {
            let mut spec = self.refresh(service, &mounter, &mut notes);
            // The command is about to start it, and it must not run once more before that.
            let has_exited = input
                .swarm
                .service(&spec.name)
                .is_some_and(|it| life_cycle::has_exited(it, input.swarm));
            if has_exited && sent_paths::differs_from_deployed(&spec, input.swarm) {
                spec.labels.insert(STOPPED.to_owned(), "true".to_owned());
            }
            request.services.push(ReleaseService {
                spec,
                ..ReleaseService::default()
            });
        }
        notes.extend(
            request
                .services
                .iter()
                .filter_map(|service| life_cycle::warn_of_move(&service.spec, input.swarm)),
        );
        notes
    }

    /// Returns a line for each running service that the command does not name, and restarts for its edits.
    #[must_use]
    pub fn describe_restarts(&self) -> Vec<String> {
        let Input { intent, swarm, .. } = self.input;
        let mut restarted = BTreeSet::new();
        for unsent in Deployment::unsent(self.input) {
            let Unsent::Edited { service, path } = unsent else {
                continue;
            };
            let is_refreshed = self.refreshed.iter().any(|it| it.spec.name == service);
            let is_named = intent.started.contains(&service);
            let is_stopped = swarm
                .deployed(&service)
                .is_some_and(|spec| spec.labels.contains_key(STOPPED));
            if is_refreshed && !is_named && !is_stopped {
                restarted.insert(format!(
                    "Restarting service {service} for the edits of {}",
                    path.display()
                ));
            }
        }
        restarted.into_iter().collect()
    }

    /// Under `shoal up`, an edit of a mounted file replaces the tasks, wherever the file lives. Compose leaves them running.
    /// Call it after [`Self::adapt`].
    pub fn restart_for_edits(&self, request: &mut ReleaseRequest, volume: &CopyVolume, edits: &[FileEdit]) {
        if self.input.intent.meaning == Meaning::Compose {
            return;
        }
        let edited_files: Vec<PathBuf> = edits
            .iter()
            .filter(|edit| edit.in_place)
            .map(|edit| volume.local_path(&edit.path))
            .collect();
        for ReleaseService { spec, .. } in &request.services {
            let mut own = mounts(spec).filter(|mount| mount.source == volume.name);
            let mounts_edited_file = own.any(|mount| edited_files.contains(&volume.mounted_path(mount)));
            let is_deployed = self.input.swarm.deployed(&spec.name).is_some();
            if mounts_edited_file && is_deployed && !request.options.recreate.contains(&spec.name) {
                request.options.recreate.push(spec.name.clone());
            }
        }
    }

    /// Completes a service as the files define it.
    fn define(&self, spec: &mut ServiceSpec, written: &StackService, mounter: &Mounter<'_>, notes: &mut Vec<String>) {
        let input = self.input;
        life_cycle::define(spec, written, input);
        // The anonymous volumes of a one-off task go with it.
        if input.intent.one_off.as_ref() != Some(&spec.name) {
            notes.extend(anonymous::name_volumes(
                spec,
                written,
                mounter.images.volumes.get(&spec.name),
                input,
            ));
        }
        let mounted = mounter.rewrite(spec, &|_| true);
        if ContainerIdentity::of(spec).is_some() {
            let mut sent = secret_files::declared(input, &written.spec);
            sent.extend(mounted.immutable);
            sent_label::set_labels(spec, input, &sent);
        }
        self.socket_group.set_labels(spec);
        let bound = BoundPaths {
            project_node: mounted.node,
            host_paths: self.host_paths.get(&spec.name),
            lacks_host_path: self.lacking_host_path.contains(&spec.name),
            held: &self.held,
        };
        notes.extend(homes::set_labels(spec, input, bound));
        notes.extend(homes::warn_of_uncopied(spec, input));
        mounter.allow_creation(spec, &self.held);
    }

    /// Replaces a selected service with the deployed one, which only gets its edits and its scale.
    fn keep_definition(&self, service: &mut ReleaseService, mounter: &Mounter<'_>, notes: &mut Vec<String>) {
        let name = &service.spec.name;
        let refreshed = self
            .refreshed
            .iter()
            .find(|it| it.spec.name == *name)
            .map(|it| self.refresh(it, mounter, notes));
        let Some(mut spec) = refreshed.or_else(|| self.input.swarm.deployed(name).cloned()) else {
            return;
        };
        if self.input.intent.one_off.is_none()
            && spec.mode.replicated.is_some()
            && service.spec.mode.replicated.is_some()
        {
            spec.mode = service.spec.mode.clone();
        }
        spec.labels.remove(STOPPED);
        *service = ReleaseService {
            spec,
            ..ReleaseService::default()
        };
    }

    fn refresh(&self, service: &Refreshed, mounter: &Mounter<'_>, notes: &mut Vec<String>) -> ServiceSpec {
        let mut spec = service.spec.clone();
        let mounted = mounter.rewrite(&mut spec, &|mount| service.sent.contains_key(&mount.target));
        if ContainerIdentity::of(&spec).is_some() {
            let mut sent = secret_files::after_edits(self.input, &service.spec);
            sent.extend(mounted.immutable.clone());
            sent_label::set_labels(&mut spec, self.input, &sent);
        }
        // A path that another service has begun to write to now ties this one to a node.
        if mounted.immutable.len() < service.sent.len() {
            let bound = BoundPaths {
                project_node: mounted.node,
                host_paths: None,
                lacks_host_path: false,
                held: &self.held,
            };
            notes.extend(homes::set_labels(&mut spec, self.input, bound));
            mounter.allow_creation(&mut spec, &self.held);
        }
        spec
    }
}

/// The volumes that the files declare have the stack's label.
fn is_external(mount: &Mount) -> bool {
    let is_named = mount.kind == Some(MountType::Volume) && !mount.source.is_empty() && !mount.source.contains("{{");
    is_named && volume_label(mount, STACK_LABEL).is_none()
}
