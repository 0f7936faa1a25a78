//! Converts a container's resource limits and device rules to an ordered list of cgroup directories and writes. No I/O:
//! the host's hierarchy is an argument. All limits are set before the process joins the cgroup, so before it runs.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::cgroup::devices::{DEVICE_RULES, extra_rules};
use crate::cgroup::resources::{Writes, check, invalid};
use crate::cgroup::{Controllers, Hierarchy};
use crate::failure::Failure;
use crate::spec::{DeviceRule, Resources};

/// The steps to set up one cgroup, in order: its ancestors, its own directories, then its limits. The process joins
/// afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CgroupPlan {
    /// Creates the ancestor directories and, on v2, enables controllers for their children.
    pub(crate) ancestors: Vec<Step>,
    /// Creates the cgroup with the settings that all containers share.
    pub(crate) own: Vec<Step>,
    /// Sets the limits.
    pub(crate) limits: Vec<Step>,
    pub(crate) location: CgroupLocation,
}

/// The directories of one cgroup, one per hierarchy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CgroupLocation {
    /// Path relative to each hierarchy's root, such as `/shoal/abc`.
    pub(crate) path: String,
    /// Its directories, and for v1 the controllers of each.
    pub(crate) directories: Vec<(PathBuf, Vec<String>)>,
    /// Whether this is the unified (v2) hierarchy.
    pub(crate) v2: bool,
}

/// One cgroup setup operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Creates a directory unless it exists.
    MakeDirectory(PathBuf),
    /// Copies the parent's CPUs and memory nodes. A new v1 cpuset has none, and no process can join it until it does.
    InheritCpuset(PathBuf),
    /// Writes a value. An optional write may fail, for example without swap accounting or if a controller is not
    /// delegated.
    Write {
        file: PathBuf,
        value: String,
        optional: bool,
    },
    /// Writes each value to its file. At least one write must succeed.
    WriteAny(Vec<(PathBuf, String)>),
    /// Attaches the v2 device filter. Each rule is paired with whether it allows, and a later one takes precedence.
    DeviceProgram(PathBuf, Vec<(DeviceRule, bool)>),
}

impl CgroupPlan {
    /// Plans the cgroup `<parent>/<name>`.
    ///
    /// # Errors
    /// Fails if a limit is invalid or the host lacks its controller.
    pub(crate) fn new(host: &Hierarchy, parent: &str, name: &str, resources: &Resources) -> Result<Self, Failure> {
        check(host, resources)?;
        let parent = checked_parent(parent)?;
        let path = format!("{}/{name}", parent.trim_end_matches('/'));
        Ok(match host {
            Hierarchy::V1(trees) => v1(trees, &path, resources),
            Hierarchy::V2 { mount, controllers } => {
                let mut available = V2_CONTROLLERS.to_vec();
                available.retain(|name| controllers.contains(*name));
                v2(mount, &available, &path, resources)
            }
        })
    }

    /// Plans the directories of the cgroup `path`, with all of the host's controllers and no limits or device rules.
    pub(crate) fn unrestricted(host: &Hierarchy, path: &str) -> Self {
        match host {
            Hierarchy::V1(trees) => v1_directories(trees, path),
            Hierarchy::V2 { mount, controllers } => {
                v2_directories(mount, &controllers.iter().map(String::as_str).collect::<Vec<_>>(), path)
            }
        }
    }

    /// Plans the writes that give the existing cgroup `path` the limits that `resources` sets.
    ///
    /// # Errors
    /// Fails if a limit is invalid or the host lacks its controller.
    pub(crate) fn update(host: &Hierarchy, path: &str, resources: &Resources) -> Result<Vec<Step>, Failure> {
        match host {
            Hierarchy::V1(trees) => {
                check(host, resources)?;
                let is_update = true;
                Ok(v1_limits(trees, path, resources, is_update))
            }
            Hierarchy::V2 { .. } => {
                // An update writes the same as a creation. The slash keeps the parent absolute if it is the root.
                let (parent, name) = path.rsplit_once('/').unwrap_or_default();
                Ok(Self::new(host, &format!("{parent}/"), name, resources)?.limits)
            }
        }
    }

    /// Returns the steps in order.
    pub(crate) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.ancestors.iter().chain(&self.own).chain(&self.limits)
    }
}

impl CgroupLocation {
    /// Returns the directories for a path relative to each hierarchy's root.
    pub(crate) fn new(host: &Hierarchy, path: &str) -> Self {
        let below = |mount: &Path| mount.join(path.trim_start_matches('/'));
        let directories = match host {
            Hierarchy::V1(trees) => trees
                .iter()
                .map(|tree| (below(&tree.mount), tree.names.clone()))
                .collect(),
            Hierarchy::V2 { mount, .. } => vec![(below(mount), Vec::new())],
        };
        Self {
            path: path.to_owned(),
            directories,
            v2: matches!(host, Hierarchy::V2 { .. }),
        }
    }

    /// Returns the directory of a v1 controller, or the single v2 directory.
    pub(crate) fn directory(&self, controller: &str) -> Option<&Path> {
        let has_controller = |names: &Vec<String>| self.v2 || names.iter().any(|name| name == controller);
        self.directories
            .iter()
            .find(|(_, names)| has_controller(names))
            .map(|(path, _)| path.as_path())
    }
}

/// Plans a v1 cgroup. Each of `trees` is one mounted hierarchy with its controllers.
fn v1(trees: &[Controllers], path: &str, resources: &Resources) -> CgroupPlan {
    let mut plan = v1_directories(trees, path);
    let is_update = false;
    plan.limits = v1_limits(trees, path, resources, is_update);
    if let Some(directory) = plan.location.directory("devices") {
        plan.own.extend(v1_devices(directory));
        let mut writes = Writes::new(directory);
        // `None` means that the container may use every device.
        for rule in extra_rules(resources).unwrap_or(vec![DeviceRule::ALL]) {
            writes.set("devices.allow", Some(rule));
        }
        plan.limits.extend(writes.steps);
    }
    plan
}

fn v1_directories(trees: &[Controllers], path: &str) -> CgroupPlan {
    let mut ancestors = Vec::new();
    for tree in trees {
        for ancestor in prefixes(parent_of(path)) {
            ancestors.extend(v1_create_directory(tree, &ancestor));
        }
    }
    let own = trees.iter().flat_map(|tree| v1_create_directory(tree, path)).collect();
    let location = CgroupLocation::new(&Hierarchy::V1(trees.to_vec()), path);
    CgroupPlan {
        ancestors,
        own,
        limits: Vec::new(),
        location,
    }
}

/// Returns the steps that create the cgroup `path` in one v1 hierarchy.
fn v1_create_directory(tree: &Controllers, path: &str) -> Vec<Step> {
    let directory = tree.mount.join(path.trim_start_matches('/'));
    if tree.names.iter().any(|name| name == "cpuset") {
        vec![Step::MakeDirectory(directory.clone()), Step::InheritCpuset(directory)]
    } else {
        vec![Step::MakeDirectory(directory)]
    }
}

/// Returns the writes that set the limits in every v1 hierarchy. `update` means that the cgroup already has limits.
fn v1_limits(trees: &[Controllers], path: &str, resources: &Resources, update: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    for tree in trees {
        let below = |path: &str| tree.mount.join(path.trim_start_matches('/'));
        let realtime = &resources.realtime;
        // A cgroup's real-time budget comes out of its parent's, so every ancestor needs a budget first.
        if realtime.runtime.is_some() && tree.names.iter().any(|name| name == "cpu") {
            for ancestor in prefixes(parent_of(path)).iter().map(|ancestor| below(ancestor)) {
                let mut writes = Writes::new(&ancestor);
                writes.set("cpu.rt_period_us", realtime.parent_period);
                writes.set("cpu.rt_runtime_us", realtime.parent_runtime);
                steps.extend(writes.steps);
            }
        }
        let directory = below(path);
        let mut writes = Writes::new(&directory);
        for controller in &tree.names {
            writes.v1_limits(controller, resources, update);
        }
        steps.extend(writes.steps);
    }
    steps
}

/// Returns the default device rules. They are the same for all containers, so they can be applied ahead of time.
fn v1_devices(directory: &Path) -> impl Iterator<Item = Step> {
    let write = |file: &str, value: String| Step::Write {
        file: directory.join(file),
        value,
        optional: false,
    };
    let deny = write("devices.deny", "a".to_owned());
    let allow: Vec<Step> = DEVICE_RULES
        .iter()
        .map(|rule| write("devices.allow", rule.to_string()))
        .collect();
    std::iter::once(deny).chain(allow)
}

fn v2(mount: &Path, controllers: &[&str], path: &str, resources: &Resources) -> CgroupPlan {
    let mut plan = v2_directories(mount, controllers, path);
    let directory = mount.join(path.trim_start_matches('/'));
    let mut limits = Writes::new(&directory);
    limits.v2_limits(controllers, resources);
    plan.limits = limits.steps;
    if let Some(extra) = extra_rules(resources) {
        let allows = true;
        let rules = DEVICE_RULES.iter().chain(&extra).map(|rule| (*rule, allows));
        plan.own.push(Step::DeviceProgram(directory, rules.collect()));
    }
    plan
}

fn v2_directories(mount: &Path, controllers: &[&str], path: &str) -> CgroupPlan {
    let below = |path: &str| mount.join(path.trim_start_matches('/'));
    let directory = below(path);
    let enable_controllers = |at: &Path| {
        let file = at.join("cgroup.subtree_control");
        controllers.iter().map(move |name| Step::Write {
            file: file.clone(),
            value: format!("+{name}"),
            optional: true,
        })
    };
    let mut ancestors: Vec<Step> = enable_controllers(mount).collect();
    for ancestor in prefixes(parent_of(path)) {
        let ancestor = below(&ancestor);
        ancestors.push(Step::MakeDirectory(ancestor.clone()));
        ancestors.extend(enable_controllers(&ancestor));
    }
    CgroupPlan {
        ancestors,
        own: vec![Step::MakeDirectory(directory.clone())],
        limits: Vec::new(),
        location: CgroupLocation {
            path: path.to_owned(),
            directories: vec![(directory, Vec::new())],
            v2: true,
        },
    }
}

/// Returns every prefix of a path: `/a/b` gives `/a` and `/a/b`.
fn prefixes(path: &str) -> Vec<String> {
    let mut prefixes = Vec::new();
    let mut prefix = String::new();
    for part in path.split('/').filter(|part| !part.is_empty()) {
        prefix.push('/');
        prefix.push_str(part);
        prefixes.push(prefix.clone());
    }
    prefixes
}

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn checked_parent(parent: &str) -> Result<&str, Failure> {
    let is_valid =
        parent.starts_with('/') && !parent.contains('\0') && !parent.split('/').any(|part| part == ".." || part == ".");
    if !is_valid {
        return Err(invalid("cgroup_parent", parent, "use an absolute path without . or .."));
    }
    let trimmed = parent.trim_end_matches('/');
    Ok(if trimmed.is_empty() { "/" } else { trimmed })
}

impl fmt::Display for CgroupPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.steps().try_for_each(|step| writeln!(f, "{step}"))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MakeDirectory(path) => write!(f, "mkdir {}", path.display()),
            Self::InheritCpuset(path) => write!(f, "inherit cpuset {}", path.display()),
            Self::Write { file, value, optional } => {
                write!(
                    f,
                    "write {value:?} {}{}",
                    file.display(),
                    if *optional { " (optional)" } else { "" }
                )
            }
            Self::WriteAny(writes) => {
                let writes: Vec<String> = writes
                    .iter()
                    .map(|(file, value)| format!("{value:?} {}", file.display()))
                    .collect();
                write!(f, "write {}", writes.join(" or "))
            }
            Self::DeviceProgram(path, _) => write!(f, "attach devices {}", path.display()),
        }
    }
}

const V2_CONTROLLERS: &[&str] = &["cpu", "cpuset", "io", "memory", "pids"];

#[cfg(test)]
mod tests;
