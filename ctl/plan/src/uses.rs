//! Finds who mounts which path of the project, and who can write to it.
//!
//! A path belongs to the project if it is in the project's directory, or if a Compose file gives it as a relative path,
//! such as `../shared`. Any other is a host path. All spellings of a path lead to one normalized path.
//!
//! The mounts come from the services that the Compose files *define*, and from the *refreshed* ones: deployed services
//! that keep their definitions, and only get the edits of their mounted files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use shoal_api::types::{Mount, ServiceSpec};

use crate::copies::CopyVolume;
use crate::directory::{Directory, normalize, overlap};
use crate::facts::Input;
use crate::held_binds::HeldBinds;
use crate::life_cycle::keeps_definition;
use crate::path_kinds::is_system_path;
use crate::sent_paths::Refreshed;
use crate::spec::{binds, creates_source, mounts, source_path, volume_device};

/// One mount of a project's path.
#[derive(Debug)]
pub(crate) struct PathUse<'a> {
    pub(crate) path: PathBuf,
    pub(crate) is_writable: bool,
    /// A missing path is created as a directory.
    pub(crate) may_create: bool,
    /// `None` for a service of an inactive profile that is not deployed.
    pub(crate) spec: Option<&'a ServiceSpec>,
    /// The command deploys the service with this mount. Other mounts only influence where the path is stored.
    pub(crate) is_released: bool,
}

/// All mounts that concern the project's paths.
#[derive(Debug, Default)]
pub(crate) struct Uses<'a> {
    pub(crate) all: Vec<PathUse<'a>>,
    /// The normalized sources of the Compose files' other bind mounts.
    pub(crate) host_paths: Vec<PathBuf>,
    /// Maps a mount's normalized source to the project path that it names. The two differ if a symlink was followed.
    paths: BTreeMap<PathBuf, PathBuf>,
    /// The paths that some service can write to. Each is listed both as it is spelled and with its symlinks followed.
    written: BTreeSet<PathBuf>,
}

/// A bind mount that is yet to be classified as a project path or a host path. See [`PathUse`] for the fields.
struct Candidate<'a> {
    source: &'a Path,
    is_writable: bool,
    may_create: bool,
    spec: Option<&'a ServiceSpec>,
    is_deployed_by_command: bool,
}

impl<'a> Candidate<'a> {
    fn of(mount: &'a Mount, spec: &'a ServiceSpec, is_deployed_by_command: bool) -> Self {
        Self {
            source: Path::new(&mount.source),
            is_writable: !mount.read_only,
            may_create: creates_source(mount),
            spec: Some(spec),
            is_deployed_by_command,
        }
    }
}

impl<'a> Uses<'a> {
    /// Sorts the bind mounts of the Compose files and of the `refreshed` services into project paths and host paths.
    pub(crate) fn collect(input: Input<'a>, held: &HeldBinds, refreshed: &'a [Refreshed]) -> Self {
        let defined: Vec<&ServiceSpec> = input.stack.services.iter().map(|service| &service.spec).collect();
        let candidates = candidates(input, &defined, refreshed);
        let resolver = Resolver::new(input, held);
        let relative_sources: Vec<PathBuf> = candidates
            .iter()
            .filter(|candidate| resolver.is_relative(candidate.source))
            .map(|candidate| normalize(candidate.source))
            .collect();
        // Only on a node can a write to a host path change the checkout.
        let is_client_on_node = input.swarm.client_node.is_some();
        let mut uses = Self::default();
        for candidate in candidates {
            let spelled = normalize(candidate.source);
            let project_path = resolver.project_path(candidate.source, &relative_sources);
            let can_reach_checkout = project_path.is_some() || is_client_on_node;
            if candidate.is_writable && can_reach_checkout {
                uses.add_writer(&resolver, &spelled);
            }
            let Some(path) = project_path else {
                uses.host_paths.push(spelled);
                continue;
            };
            uses.paths.insert(spelled, path.clone());
            uses.all.push(PathUse {
                path,
                is_writable: candidate.is_writable,
                may_create: candidate.may_create,
                spec: candidate.spec,
                is_released: candidate.is_deployed_by_command,
            });
        }
        if is_client_on_node {
            for path in other_writers(input, &defined) {
                uses.add_writer(&resolver, &path);
            }
        }
        uses
    }

    /// Records that a service can write to the path. A system path outside the project, such as `/`, does not count.
    fn add_writer(&mut self, resolver: &Resolver<'_>, path: &Path) {
        if !is_system_path(path) || resolver.is_inside(path) {
            self.written.extend([path.to_owned(), resolver.resolve(path)]);
        }
    }

    /// Returns the project's path that a bind mount names, or `None` for a host path.
    pub(crate) fn path_of(&self, mount: &Mount) -> Option<&PathBuf> {
        self.paths.get(&source_path(mount))
    }

    /// Returns the mounts that the command deploys.
    pub(crate) fn deployed_by_command(&self) -> impl Iterator<Item = &PathUse<'a>> {
        self.all.iter().filter(|used| used.is_released)
    }

    /// Returns each path once, a directory before what it contains.
    pub(crate) fn paths(&self) -> BTreeSet<&Path> {
        self.all.iter().map(|used| used.path.as_path()).collect()
    }

    /// Returns whether a service can write to all of the path.
    pub(crate) fn is_written(&self, path: &Path) -> bool {
        self.written.iter().any(|written| path.starts_with(written))
    }

    /// Returns whether a service can write to the path, or to something below it.
    pub(crate) fn is_partly_written(&self, path: &Path) -> bool {
        self.written.iter().any(|written| overlap(path, written))
    }

    /// Returns the mounts of the path and of what is below it.
    pub(crate) fn at_or_below(&self, path: &Path) -> impl Iterator<Item = &PathUse<'a>> {
        self.all.iter().filter(move |used| used.path.starts_with(path))
    }
}

/// Returns the bind mounts of the `defined` services, of the `refreshed` ones, and of those in inactive profiles.
fn candidates<'a>(input: Input<'a>, defined: &[&'a ServiceSpec], refreshed: &'a [Refreshed]) -> Vec<Candidate<'a>> {
    let mut found = Vec::new();
    for spec in defined {
        let is_deployed_by_command = input.is_selected(&spec.name) && !keeps_definition(input, &spec.name);
        for mount in binds(spec) {
            if is_deployed_by_command
                || !stays_read_only(input, refreshed, &spec.name, &mount.target, Path::new(&mount.source))
            {
                found.push(Candidate::of(mount, spec, is_deployed_by_command));
            }
        }
    }
    for service in refreshed {
        let is_deployed_by_command = true;
        for mount in service.binds() {
            found.push(Candidate::of(mount, &service.spec, is_deployed_by_command));
        }
    }
    let is_active = |service: &str| defined.iter().any(|spec| spec.name == service);
    for bind in input.stack.binds.iter().filter(|bind| !is_active(&bind.service)) {
        if stays_read_only(input, refreshed, &bind.service, &bind.target, &bind.source) {
            continue;
        }
        found.push(Candidate {
            source: &bind.source,
            is_writable: bind.is_writable,
            may_create: true,
            spec: input.swarm.deployed(&bind.service),
            is_deployed_by_command: false,
        });
    }
    found
}

/// Returns whether a deployed service that only gets edits has this mount read-only. If the Compose files have since
/// made the mount writable, that counts only once the service is redeployed. Moving the path to a volume before then
/// could move the service away from its container's files.
fn stays_read_only(input: Input<'_>, refreshed: &[Refreshed], service: &str, target: &str, source: &Path) -> bool {
    refreshed
        .iter()
        .any(|deployed| deployed.spec.name == service && deployed.is_read_only(input, target, &normalize(source)))
}

/// Returns the paths on the client's node that can be written through a volume, or by a service that the command leaves
/// as it is.
fn other_writers(input: Input<'_>, defined: &[&ServiceSpec]) -> Vec<PathBuf> {
    let deployed = input.swarm.services.iter().map(|service| &service.spec);
    let staying: Vec<&ServiceSpec> = deployed
        .filter(|spec| !input.is_selected(&spec.name) || keeps_definition(input, &spec.name))
        .collect();
    let mut written = input.swarm.written_by_others.clone();
    for spec in &staying {
        written.extend(binds(spec).filter(|mount| !mount.read_only).map(source_path));
    }
    for spec in staying.iter().chain(defined) {
        let devices = mounts(spec).filter(|mount| !mount.read_only).filter_map(volume_device);
        written.extend(devices.map(|device| normalize(Path::new(device))));
    }
    written.retain(|path| path.is_absolute());
    written
}

/// Compares paths with the project's directory.
struct Resolver<'a> {
    input: Input<'a>,
    directory: Directory,
    /// The directory with its symlinks followed.
    real_directory: PathBuf,
    held: &'a HeldBinds,
}

impl<'a> Resolver<'a> {
    fn new(input: Input<'a>, held: &'a HeldBinds) -> Self {
        let directory = Directory::of(input.stack);
        let real_directory = input.disk.resolve(&directory.path);
        Self {
            input,
            directory,
            real_directory,
            held,
        }
    }

    /// Returns the project's path that a mount's source names, or `None` for a host path. `relative_sources` are the
    /// sources that are relative in the Compose files.
    fn project_path(&self, source: &Path, relative_sources: &[PathBuf]) -> Option<PathBuf> {
        let spelled = normalize(source);
        let resolved = self.resolve(&spelled);
        let is_below_relative = relative_sources.iter().any(|relative| spelled.starts_with(relative));
        let is_of_project = self.is_inside(&resolved) || is_below_relative;
        if !is_of_project || !self.may_be_of_project(source) {
            return None;
        }
        if self.is_held_as_spelled(&spelled) {
            Some(spelled)
        } else {
            Some(resolved)
        }
    }

    /// Returns whether the source was relative in its Compose file. The loader has joined such a source to the
    /// project's directory without normalizing it, so `../shared` arrives as `/srv/shop/../shared`.
    fn is_relative(&self, source: &Path) -> bool {
        source.starts_with(&self.input.stack.directory) && self.may_be_of_project(source)
    }

    fn is_inside(&self, path: &Path) -> bool {
        path.starts_with(&self.directory.path)
    }

    /// Returns `false` for a source that is a host path even if it is below the project's directory.
    fn may_be_of_project(&self, source: &Path) -> bool {
        // If the project is in the root directory, every path is below it, so none is taken for the project's.
        let has_own_directory = self.directory.path.parent().is_some();
        // Only a node can expand a template.
        let is_template = source.to_string_lossy().contains("{{");
        // A checkout may itself be below a system path, such as /usr/src.
        let is_of_host = is_system_path(&normalize(source)) && !is_system_path(&self.directory.path);
        has_own_directory && !is_template && !is_of_host
    }

    /// Follows symlinks if they lead into the project's directory.
    fn resolve(&self, spelled: &Path) -> PathBuf {
        match self.input.disk.resolve(spelled).strip_prefix(&self.real_directory) {
            Ok(inner) => normalize(&self.directory.path.join(inner)),
            Err(_) => spelled.to_owned(),
        }
    }

    /// Returns whether the swarm has data under this spelling of a path. Earlier Shoal versions did not follow
    /// symlinks, and their data must be found under the name that it has.
    fn is_held_as_spelled(&self, spelled: &Path) -> bool {
        let relative = self.directory.relative(spelled);
        let tail: PathBuf = relative
            .components()
            .filter(|part| matches!(part, Component::Normal(_)))
            .collect();
        let is_bound = self.is_inside(spelled) && self.held.iter().any(|bind| bind.path.ends_with(&tail));
        let volumes = CopyVolume::named_after(&self.directory, spelled);
        let is_copied = volumes.iter().any(|volume| volume.exists_in(self.input.swarm));
        is_bound || is_copied
    }
}
