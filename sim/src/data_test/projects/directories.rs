//! Checks that all services that mount a directory of a Compose project get the same data. The check uses only the
//! Compose file and the tasks' mounts, and none of the planner's rules.
//!
//! The first task that can write to a directory fixes its location, such as a host path or a volume. Every later writer
//! must mount the same location. So must a reader, if the directory had a writer at the time of the reader's release
//! (the deployment that defined it). [`Swarm`] checks that a volume has the same data wherever a task finds it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use shoal_proto::model::{Mount, MountKind, Release, ReleaseTarget, StackSpecs, TaskId, Timestamp};

use super::files::{DIRECTORIES, Files};
use super::machines::{Machine, Machines};
use crate::data_test::swarm::Swarm;
use crate::network::HostId;

/// Where a directory is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Location {
    Host(PathBuf),
    Volume { name: String, path: PathBuf },
    Image,
}

/// How one of the project's directories appears in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
struct View {
    directory: &'static str,
    location: Location,
    is_writable: bool,
}

/// A service's mounts, as a release has sent them.
#[derive(Debug)]
struct Definition {
    service: String,
    views: Vec<View>,
    /// The release's number.
    release: usize,
    /// The directories that had a writer then.
    written: BTreeSet<&'static str>,
}

/// The first write to a directory, which fixes where its data is.
#[derive(Debug)]
struct FirstWrite {
    location: Location,
    host: HostId,
    first_writer: TaskId,
    /// The number of the first writer's release.
    release: usize,
    since: Timestamp,
}

#[derive(Debug, Default)]
pub(super) struct Directories {
    definitions: Vec<Definition>,
    /// The number of the latest release. The first is 1.
    last_release: usize,
    /// The user has given up the data of the releases up to this one.
    last_abandoned: usize,
    first_writes: BTreeMap<&'static str, FirstWrite>,
    /// The number of started containers at the last check.
    starts_seen: usize,
    /// The tasks that were compared with another task's write. They show that a run has tested something.
    compared: BTreeSet<TaskId>,
}

impl Directories {
    pub(super) fn comparisons(&self) -> usize {
        self.compared.len()
    }

    /// Records the mounts in a release. Call it before sending, because a release that fails may still have been
    /// stored.
    pub(super) fn note_release(&mut self, swarm: &Swarm, files: &Files, release: &Release) {
        let ReleaseTarget::Specs(specs) = &release.target else {
            return;
        };
        self.last_release += 1;
        let written = directories_with_writer(swarm, files, specs);
        for (spec, _) in &specs.services {
            let views = views(&spec.task.container.mounts);
            let service = spec.name.clone();
            self.definitions.push(Definition {
                service,
                views,
                release: self.last_release,
                written: written.clone(),
            });
        }
    }

    /// The user passes `--use-checkout` on this machine, and so gives up the data in its other directories.
    pub(super) fn give_up(&mut self, machine: Machine) {
        self.last_abandoned = self.last_release;
        self.first_writes.retain(|_, first_write| {
            !matches!(first_write.location, Location::Host(_)) || Machine::Node(first_write.host) != machine
        });
    }

    /// Checks all running tasks if one has started, and lets them write.
    pub(super) fn check(&mut self, swarm: &Swarm, machines: &mut Machines) {
        let starts = &swarm.world.scenario.starts;
        if self.starts_seen == starts.len() {
            return;
        }
        self.starts_seen = starts.len();
        let mut running = Vec::new();
        for host in &swarm.world.hosts {
            for id in host.kernel.running() {
                let Some(start) = starts.iter().find(|start| start.task == id) else {
                    continue;
                };
                let command = &start.command;
                let service = command.split(' ').next().unwrap();
                let mounts = &swarm.world.scenario.mounts[&id];
                write_to_disk(machines, host.id, mounts);
                running.push(RunningTask {
                    id,
                    host: host.id,
                    service,
                    views: views(mounts),
                });
            }
        }
        // Record all writes first, so that each task is also compared with the writers that follow it in the list.
        for task in &running {
            self.record_writes(swarm, task);
        }
        for task in &running {
            self.compare(swarm, task);
        }
    }

    /// Returns the latest definition that matches the task, or `None` if the user has given up its release's data.
    fn definition(&self, task: &RunningTask<'_>) -> Option<&Definition> {
        let latest = self
            .definitions
            .iter()
            .rfind(|definition| definition.service == task.service && definition.views == task.views);
        let latest = latest.unwrap_or_else(|| panic!("no release has sent {task:?}"));
        (latest.release > self.last_abandoned).then_some(latest)
    }

    fn record_writes(&mut self, swarm: &Swarm, task: &RunningTask<'_>) {
        let Some(release) = self.definition(task).map(|definition| definition.release) else {
            return;
        };
        for view in task.views.iter().filter(|view| view.is_writable) {
            if let Entry::Vacant(entry) = self.first_writes.entry(view.directory) {
                let location = view.location.clone();
                let first_write = FirstWrite {
                    location,
                    host: task.host,
                    first_writer: task.id,
                    release,
                    since: swarm.world.now(),
                };
                println!(
                    "{}: {} first writes to {}: {first_write:?}",
                    swarm.case, task.service, view.directory
                );
                entry.insert(first_write);
            }
        }
    }

    /// Asserts that the task has each written directory in the same location as its first writer.
    fn compare(&mut self, swarm: &Swarm, task: &RunningTask<'_>) {
        let Some(definition) = self.definition(task) else {
            return;
        };
        let created_at = swarm
            .tables()
            .and_then(|tables| tables.task(task.id))
            .map(|stored| stored.meta.created_at);
        let mut is_compared = false;
        for view in &task.views {
            let Some(first_write) = self.first_writes.get(&view.directory) else {
                continue;
            };
            let knew_of_writer =
                definition.release >= first_write.release && definition.written.contains(&view.directory);
            if !view.is_writable && !knew_of_writer {
                continue;
            }
            // A reader may have been placed before any service wrote there, and be about to follow the writer.
            let may_be_elsewhere = !view.is_writable && created_at <= Some(first_write.since);
            let is_on_wrong_host =
                matches!(first_write.location, Location::Host(_)) && task.host != first_write.host && !may_be_elsewhere;
            assert!(
                view.location == first_write.location && !is_on_wrong_host,
                "{}: {} of release {} on {:?} has {view:?}, but the data is {first_write:?}",
                swarm.case,
                task.service,
                definition.release,
                task.host
            );
            is_compared |= first_write.first_writer != task.id;
        }
        if is_compared {
            self.compared.insert(task.id);
        }
    }
}

/// A running task.
#[derive(Debug)]
struct RunningTask<'a> {
    id: TaskId,
    host: HostId,
    service: &'a str,
    views: Vec<View>,
}

/// Returns the directories that are writable for a service in the Compose file, or for a deployed service that the
/// release of `specs` neither replaces nor prunes.
fn directories_with_writer(swarm: &Swarm, files: &Files, specs: &StackSpecs) -> BTreeSet<&'static str> {
    let mut written: BTreeSet<&str> = DIRECTORIES
        .into_iter()
        .filter(|directory| files.has_writer(directory))
        .collect();
    for service in swarm.tables().into_iter().flat_map(|tables| tables.services()) {
        let name = &service.spec.name;
        let is_replaced = specs.services.iter().any(|(spec, _)| spec.name == *name);
        let is_pruned = specs.prune.as_ref().is_some_and(|kept| !kept.contains(name));
        if !is_replaced && !is_pruned {
            let writable = views(&service.spec.task.container.mounts)
                .into_iter()
                .filter(|view| view.is_writable);
            written.extend(writable.map(|view| view.directory));
        }
    }
    written
}

/// Creates the sources of a task's bind mounts on its host, and a file in each directory there that it can write to.
fn write_to_disk(machines: &mut Machines, host: HostId, mounts: &[Mount]) {
    let machine = Machine::Node(host);
    for mount in mounts {
        match &mount.kind {
            MountKind::Bind { source, .. } if mount.read_only => machines.create(machine, Path::new(source)),
            MountKind::Bind { source, .. } => machines.write_in(machine, Path::new(source)),
            _ => {}
        }
    }
    for view in views(mounts) {
        if let Location::Host(path) = &view.location
            && view.is_writable
        {
            machines.write_in(machine, path);
        }
    }
}

/// Finds each of the project's directories in a container, as the kernel would: the innermost mount wins.
fn views(mounts: &[Mount]) -> Vec<View> {
    // The Compose file mounts the project's paths below `/mnt/NUMBER`.
    let numbers = mounts
        .iter()
        .filter_map(|mount| mount.target.strip_prefix("/mnt/")?.split('/').next());
    let mut views = Vec::new();
    for number in numbers.collect::<BTreeSet<_>>() {
        for directory in DIRECTORIES {
            let path = Path::new("/mnt").join(number).join(directory);
            let above = mounts.iter().filter(|mount| path.starts_with(&mount.target));
            let Some(mount) = above.max_by_key(|mount| Path::new(&mount.target).components().count()) else {
                continue;
            };
            let rest = path.strip_prefix(&mount.target).unwrap();
            let location = match &mount.kind {
                MountKind::Bind { source, .. } => Location::Host(Path::new(source).join(rest)),
                MountKind::Volume { source, options } => {
                    let subpath = options.subpath.as_deref().unwrap_or_default();
                    Location::Volume {
                        name: source.clone(),
                        path: Path::new(subpath).join(rest),
                    }
                }
                MountKind::Image { .. } => Location::Image,
                other => panic!("unexpected mount {other:?}"),
            };
            views.push(View {
                directory,
                location,
                is_writable: !mount.read_only,
            });
        }
    }
    views
}
