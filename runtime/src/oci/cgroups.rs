//! Creates and removes a container's cgroup, either directly or as a systemd scope.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::ErrorKind;
use std::path::{Component, Path};
use std::time::{Duration, Instant};

use oci_spec::runtime::{LinuxResources, Spec};

use crate::cgroup::{self, CgroupError, CgroupLocation, CgroupPlan, DevicePolicy, Hierarchy, Property, Scope, Setting};
use crate::failure::Failure;
use crate::init_process::Placement;
use crate::limits::CGROUP_REMOVAL_MAX;
use crate::oci::arguments::Global;
use crate::oci::error::{Context, Error, Result};
use crate::oci::record::Record;
use crate::oci::systemd;
use crate::spec::ContainerId;

/// A cgroup that has been planned but not yet created.
#[derive(Debug)]
pub(super) struct NewCgroup {
    directories: CgroupPlan,
    settings: Vec<Setting>,
    /// The systemd scope unit that owns the cgroup, with `--systemd-cgroup`.
    pub(super) scope: Option<Scope>,
    /// The settings as properties of that unit. Empty without a scope.
    properties: Vec<Property>,
}

impl NewCgroup {
    /// Plans the cgroup at `linux.cgroupsPath`, or at a default path, with the limits of `linux.resources`.
    pub(super) fn plan(global: &Global, id: &ContainerId, spec: &Spec) -> Result<Self> {
        let host = Hierarchy::of_host().context("detect the cgroup hierarchy")?;
        let linux = spec.linux().as_ref();
        let requested = linux
            .and_then(|linux| linux.cgroups_path().as_deref()?.to_str())
            .filter(|path| !path.is_empty());
        let scope = if global.systemd_cgroup {
            Some(Scope::parse(requested.unwrap_or(&format!(":shoal:{id}")))?)
        } else {
            None
        };
        let path = match (&scope, requested) {
            (Some(scope), _) => scope.path(),
            (None, Some(path)) => absolute_path(path)?,
            (None, None) => default_path(&global.root, id),
        };
        let directories = CgroupPlan::unrestricted(&host, &path);
        let location = &directories.location;
        let no_limits = LinuxResources::default();
        let resources = linux.and_then(|linux| linux.resources().as_ref()).unwrap_or(&no_limits);
        let devices = DevicePolicy::new(resources.devices().as_deref().unwrap_or_default(), location.v2)?;
        let mut settings = cgroup::oci_limits(&host, location, resources, None)?;
        let mut properties = Vec::new();
        if scope.is_some() {
            properties = cgroup::limit_properties(&settings, location.v2);
            if !location.v2 {
                properties.extend(cgroup::device_properties(&devices)?);
            }
        }
        settings.extend(devices.settings(location)?);
        Ok(Self {
            directories,
            settings,
            scope,
            properties,
        })
    }

    pub(super) fn location(&self) -> &CgroupLocation {
        &self.directories.location
    }

    /// Fails if the cgroup exists and is in use, because deleting the container would kill its processes.
    pub(super) fn check_unused(&self) -> Result<()> {
        let location = self.location();
        let is_empty = cgroup::all_pids(location).is_empty();
        let is_frozen = cgroup::is_frozen(location);
        if is_empty && !is_frozen {
            return Ok(());
        }
        let problem = if is_empty { "is frozen" } else { "is not empty" };
        Err(Error::refused(format!(
            "container's cgroup {} {problem}; choose another linux.cgroupsPath",
            location.path
        )))
    }

    /// Creates the cgroup unless systemd does, and returns how the init process gets into it.
    pub(super) fn create(&self) -> Result<Placement> {
        if self.scope.is_some() {
            return Ok(Placement::ByCaller);
        }
        self.apply()?;
        match self.location().directories.first() {
            Some((directory, _)) if self.location().v2 => Ok(Placement::CloneInto(
                File::open(directory).context(directory.display())?.into(),
            )),
            _ => Ok(Placement::Enter),
        }
    }

    /// Starts the scope, if there is one, with the process `pid` in it. A scope cannot exist without a process, so this
    /// step is separate from `create`, which runs before the fork.
    pub(super) fn start_scope(&self, pid: u32) -> Result<()> {
        let Some(scope) = &self.scope else { return Ok(()) };
        systemd::start(scope, self.location(), pid, &self.properties)?;
        // systemd manages only some of the settings, and only some of the v1 hierarchies, so set up the rest here.
        self.apply()?;
        Ok(cgroup::attach(self.location(), pid)?)
    }

    fn apply(&self) -> Result<()> {
        cgroup::apply(self.directories.steps())?;
        cgroup::apply(self.settings.iter().map(|setting| &setting.step))
            .map_err(|error| in_field(&self.settings, error))
    }
}

/// Converts a cgroup error. If the step that failed is one of `settings`, the message names the field of `config.json`
/// that asked for that step.
pub(super) fn in_field(settings: &[Setting], error: CgroupError) -> Error {
    let failed = settings
        .iter()
        .find(|setting| error.what.starts_with(&setting.step.to_string()));
    match failed {
        Some(Setting { field, step }) => Error::System {
            what: format!("apply {field}: {step}"),
            source: error.source,
        },
        None => error.into(),
    }
}

/// Removes a container's cgroup. If `is_vacated`, all of the container's processes are known to have exited.
pub(super) fn remove(record: &Record, is_vacated: bool) -> Result<()> {
    let location = &record.cgroup;
    let deadline = Instant::now() + CGROUP_REMOVAL_MAX;
    // If systemd's directory for the cgroup is gone, so is the scope. A unit with its name then belongs to another
    // container, and must not be stopped.
    let has_scope = record.scope.is_some() && location.directory("name=systemd").is_some_and(Path::exists);
    while let Err(error) = cgroup::remove(location) {
        if error.source.kind() != ErrorKind::ResourceBusy || Instant::now() > deadline {
            return Err(error.into());
        }
        if !is_vacated {
            cgroup::kill(location).context("kill the cgroup")?;
        } else if !cgroup::all_pids(location).is_empty() {
            // This container has no processes left, so these belong to a later container with the same cgroup path.
            return Ok(());
        }
        // Poll, because cgroup v1 does not notify when a cgroup becomes empty.
        std::thread::sleep(Duration::from_millis(1));
    }
    if has_scope && let Some(scope) = &record.scope {
        systemd::stop(scope)?;
    }
    Ok(())
}

/// Normalizes `linux.cgroupsPath`. A relative path starts at the hierarchy's root, just as an absolute one does.
fn absolute_path(path: &str) -> std::result::Result<String, Failure> {
    let names: Vec<&str> = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    if names.is_empty() || !stays_below(path) {
        return Err(Failure::invalid(
            "linux.cgroupsPath",
            path,
            "name a cgroup below the root, without ..",
        ));
    }
    Ok(format!("/{}", names.join("/")))
}

/// Returns whether `path` has no `..`, and so cannot lead out of the directory that it is joined to.
pub(super) fn stays_below(path: &str) -> bool {
    !Path::new(path).components().any(|part| part == Component::ParentDir)
}

/// Returns the cgroup path for a configuration that names none. It includes a hash of `--root`, because containers
/// under different roots may have the same ID.
fn default_path(root: &Path, id: &ContainerId) -> String {
    let mut hasher = DefaultHasher::new();
    std::path::absolute(root).ok().hash(&mut hasher);
    format!("/shoal-{id}-{:08x}", hasher.finish() as u32)
}
