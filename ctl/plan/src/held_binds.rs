//! Finds the bind mounts in which the stack's earlier releases keep data, and the checkout that they came from.
//!
//! A bind is *held* if a deployed service mounts it, or if the managers remember it with a service's home, the node
//! that has the service's state. A new release must find that data, even if it comes from another directory.
//!
//! A *checkout* is a project's directory on one machine. A bind's source is a *project path* if it belongs to a
//! checkout, as `./data` does. Any other source is a *host path*.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use shoal_api::types::{Service, ServiceSpec, Task, TaskState};
use shoal_syntax::label::HOME_PATHS_ON;
use shoal_values::refusal::Refusal;

use crate::directory::{Directory, normalize};
use crate::facts::SwarmFacts;
use crate::spec::{binds, found_paths, has_home, refuses_home, source_path};

/// The [`HeldBind::age`] of a bind that a deployed service mounts now.
const AGE_OF_MOUNTED: usize = 0;

/// A path on a node that an earlier release of the stack has bound.
#[derive(Debug)]
pub(crate) struct HeldBind {
    /// The source, as the service spells it.
    pub(crate) source: String,
    /// The normalized source.
    pub(crate) path: PathBuf,
    /// The node that has the path. `None` if every node has it, or if no task has used it yet.
    pub(crate) node: Option<String>,
    pub(crate) is_writable: bool,
    /// `up` chose to bind the path on its node, instead of copying its files to a volume.
    pub(crate) is_left_on_node: bool,
    /// It may be a path of some checkout, and is not known to be a host path.
    may_be_project_path: bool,
    /// How long ago the bind was used, as a rank: [`AGE_OF_MOUNTED`] if a service mounts it now. Otherwise it is the
    /// bind's position, from 1, in a home's record, which has the latest paths first.
    age: usize,
}

impl HeldBind {
    /// Returns whether a deployed service mounts it now.
    pub(crate) fn is_mounted(&self) -> bool {
        self.age == AGE_OF_MOUNTED
    }
}

/// The bind that has the data of a project's path.
#[derive(Debug)]
pub(crate) struct Holder<'a> {
    /// Where the path is in the checkout that the bind came from.
    pub(crate) place: PathBuf,
    pub(crate) bind: &'a HeldBind,
}

/// All held binds of one stack.
#[derive(Debug, Default)]
pub(crate) struct HeldBinds {
    binds: Vec<HeldBind>,
    /// The other checkout from which the stack was deployed.
    earlier_directory: Option<PathBuf>,
}

impl HeldBinds {
    /// Collects the binds of the stack's services, and those that the managers still remember after `down`.
    pub(crate) fn of(swarm: &SwarmFacts) -> Self {
        let mut held = Vec::new();
        for service in swarm.deployed_services() {
            let spec = &service.spec;
            let node = node_of(service, swarm);
            held.extend(binds(spec).map(|mount| HeldBind {
                source: mount.source.clone(),
                path: source_path(mount),
                node: node.clone(),
                is_writable: !mount.read_only,
                is_left_on_node: spec.labels.contains_key(HOME_PATHS_ON),
                may_be_project_path: may_be_project_path(spec, &source_path(mount)),
                age: AGE_OF_MOUNTED,
            }));
        }
        for home in &swarm.homes {
            for (age, source) in (1..).zip(&home.paths) {
                let path = normalize(Path::new(source));
                let is_already_held = held.iter().any(|bind| bind.path == path && bind.is_writable);
                if is_already_held {
                    continue;
                }
                held.push(HeldBind {
                    source: source.clone(),
                    node: Some(home.node_id.clone()),
                    is_writable: true,
                    is_left_on_node: true,
                    may_be_project_path: swarm
                        .deployed(&home.service)
                        .is_none_or(|spec| may_be_project_path(spec, &path)),
                    age,
                    path,
                });
            }
        }
        Self {
            binds: held,
            earlier_directory: None,
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &HeldBind> {
        self.binds.iter()
    }

    /// Looks for the other checkout from which the stack was deployed, given the project's `paths` in this one.
    ///
    /// A directory *explains* a bind if one of the project's paths would have that source in it: `/srv/v1` explains
    /// `/srv/v1/data` if the project mounts `./data`. Only the binds that the Compose files no longer name count. This
    /// stores the directory that explains the most recent one. In a tie, the directory that explains more binds wins.
    pub(crate) fn find_earlier_directory(
        &mut self,
        directory: &Directory,
        paths: &BTreeSet<&Path>,
        host_paths: &[PathBuf],
    ) {
        let bind_ages = self.binds_to_explain(directory, paths, host_paths);
        let relative_paths: Vec<PathBuf> = paths.iter().map(|path| directory.relative(path)).collect();
        let mut candidates = BTreeSet::new();
        for relative in &relative_paths {
            candidates.extend(bind_ages.keys().filter_map(|bound| directory_of(bound, relative)));
        }
        // Of equal scores, `max_by_key` returns the last. Reversing the sorted candidates therefore prefers a directory
        // to those below it.
        let best = candidates
            .into_iter()
            .rev()
            .max_by_key(|candidate| Score::of(candidate, &relative_paths, &bind_ages));
        self.earlier_directory = best;
    }

    /// Returns the binds outside this checkout that the Compose files do not name, each with the age of its latest use.
    fn binds_to_explain(
        &self,
        directory: &Directory,
        paths: &BTreeSet<&Path>,
        host_paths: &[PathBuf],
    ) -> BTreeMap<&Path, usize> {
        let mut ages: BTreeMap<&Path, usize> = BTreeMap::new();
        for bind in self.binds.iter().filter(|bind| bind.may_be_project_path) {
            let is_named = paths.contains(bind.path.as_path()) || host_paths.contains(&bind.path);
            if !is_named && !bind.path.starts_with(&directory.path) {
                let age = ages.entry(&bind.path).or_insert(bind.age);
                *age = bind.age.min(*age);
            }
        }
        ages
    }

    /// Finds the latest bind that has the data of a project's path, in this checkout or in the earlier one.
    /// `holds(place, bind)` says whether the bind has the data, where `place` is the path within either checkout.
    pub(crate) fn holder(
        &self,
        directory: &Directory,
        path: &Path,
        holds: fn(&Path, &HeldBind) -> bool,
    ) -> Option<Holder<'_>> {
        let mut places = vec![path.to_owned()];
        if let Some(earlier) = &self.earlier_directory {
            places.push(normalize(&earlier.join(directory.relative(path))));
        }
        let mut holders = Vec::new();
        for place in places {
            for bind in &self.binds {
                // A host path counts only if it is exactly this path.
                let is_candidate = bind.may_be_project_path || bind.path == place;
                if is_candidate && holds(&place, bind) {
                    holders.push(Holder {
                        place: place.clone(),
                        bind,
                    });
                }
            }
        }
        // Among binds of the same age, one of exactly that path wins.
        holders.into_iter().min_by_key(|holder| {
            let is_inexact = holder.bind.path != holder.place;
            (holder.bind.age, is_inexact)
        })
    }

    /// Returns the path as a deployed service spells it, because another spelling would replace the service's tasks.
    pub(crate) fn spelling(&self, path: &Path) -> String {
        let held = self.binds.iter().find(|bind| bind.path == path);
        match held {
            Some(bind) => bind.source.clone(),
            None => path.display().to_string(),
        }
    }
}

/// How well a directory explains some binds. A greater score is better, and the fields compare in their order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    /// The age of the latest bind that it explains.
    latest: Option<Reverse<usize>>,
    /// The number of binds that it explains.
    count: usize,
}

impl Score {
    fn of(directory: &Path, relative_paths: &[PathBuf], bind_ages: &BTreeMap<&Path, usize>) -> Self {
        let mut ages = Vec::new();
        for relative in relative_paths {
            let place = normalize(&directory.join(relative));
            if let Some(age) = bind_ages.get(place.as_path()) {
                ages.push(*age);
            }
        }
        Self {
            latest: ages.iter().copied().min().map(Reverse),
            count: ages.len(),
        }
    }
}

/// Returns the project directory in which the `relative` path would be the absolute path `bound`. For example,
/// `/srv/shop/data` and `./data` give `/srv/shop`, and `/srv/shared` and `../shared` give `/srv/_`.
fn directory_of(bound: &Path, relative: &Path) -> Option<PathBuf> {
    let tail: PathBuf = relative
        .components()
        .filter(|part| matches!(part, Component::Normal(_)))
        .collect();
    if !bound.ends_with(&tail) {
        return None;
    }
    // The names of the directories that `..` climbs out of are unknown and do not matter, so `_` stands for each.
    let unknown: PathBuf = relative
        .components()
        .filter(|part| *part == Component::ParentDir)
        .map(|_| "_")
        .collect();
    let above_tail = bound.ancestors().nth(tail.iter().count())?;
    Some(above_tail.join(unknown))
}

/// Returns whether a deployed service's bind may be a path of some checkout.
fn may_be_project_path(spec: &ServiceSpec, path: &Path) -> bool {
    let is_known_host_path = found_paths(spec).iter().any(|found| found == path);
    // A service with a home has the label `shoal.home.paths-on` if it binds any of the project's paths.
    let may_bind_project = spec.labels.contains_key(HOME_PATHS_ON) || !has_home(spec);
    may_bind_project && !is_known_host_path
}

/// Returns the node that has a deployed service's bind mounts, if one node has them.
fn node_of(service: &Service, swarm: &SwarmFacts) -> Option<String> {
    if refuses_home(&service.spec) {
        return None;
    }
    let home = swarm.home_of(&service.spec.name).map(str::to_owned);
    home.or_else(|| service.spec.labels.get(HOME_PATHS_ON).cloned())
        .or_else(|| last_node(&swarm.tasks, &service.id))
}

/// Returns the node of the service's newest task that had a container.
fn last_node(tasks: &[Task], service: &str) -> Option<String> {
    let has_run = |task: &&Task| {
        let has_container = task
            .status
            .container_status
            .as_ref()
            .is_some_and(|container| !container.container_id.is_empty());
        task.service_id == service && has_container && task.status.state != TaskState::Rejected
    };
    tasks
        .iter()
        .filter(has_run)
        .max_by_key(|task| task.created_at)
        .map(|task| task.node_id.clone())
}

/// Returns the refusal for a path that held the stack's data on the client's node, and no longer exists.
pub(crate) fn refuse_vanished(path: &Path) -> Refusal {
    Refusal::new(
        format!(
            "the stack keeps data in {}, but this node does not have that path",
            path.display()
        ),
        "mount its disk or put it back; to start without the data, create it empty or add --use-checkout",
    )
}
