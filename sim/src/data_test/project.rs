//! A test stack whose services share data, and the check that they all see the same copy of it. The services have the
//! label `shoal.home`, so the managers keep those that share data on one node, their *home*.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlReply, ControlRequest, HOME, Id, Mount, MountKind, Release, ReleasePolicy, ReleaseTarget,
    RevisionId, RevisionState, RevisionView, ServiceSpec, StackSpecs, TaskId, TaskState, Timestamp,
};

use super::swarm::{Swarm, mount};
use crate::host::moves::{Content, IDENTITY};
use crate::network::HostId;

/// What the tasks have written to host paths. The swarm itself models volumes.
#[derive(Debug, Default)]
pub(super) struct SharedData {
    /// The host and the time of the first write to each path.
    paths: BTreeMap<String, (HostId, Timestamp)>,
    /// The tasks whose bind mounts have been checked.
    seen: BTreeSet<TaskId>,
}

impl SharedData {
    /// Checks that no task runs on a copy that lacks a write of any other task.
    pub(super) fn check(&mut self, swarm: &Swarm) {
        for host in &swarm.world.hosts {
            let data = &host.kernel.data;
            for task in host.kernel.running() {
                for mount in data.mounts.get(&task).into_iter().flatten() {
                    for (key, last_write) in &swarm.acknowledged {
                        let (slot, name) = key;
                        if *name != mount.name || swarm.reported_losses.contains_key(key) {
                            continue;
                        }
                        let found = data.copies[name].get(slot);
                        assert_eq!(
                            found,
                            Some(last_write),
                            "{}: {:?} runs on another copy of {name}",
                            swarm.case,
                            host.id
                        );
                    }
                }
                if self.seen.insert(task) {
                    for mount in &swarm.world.scenario.mounts[&task] {
                        self.use_path(swarm, host.id, task, mount);
                    }
                }
            }
        }
    }

    /// Checks that a task with a bind mount runs where the path has been written, and records a first write.
    fn use_path(&mut self, swarm: &Swarm, host: HostId, task: TaskId, mount: &Mount) {
        let MountKind::Bind { source, .. } = &mount.kind else {
            return;
        };
        let created_at = swarm
            .tables()
            .and_then(|tables| tables.task(task))
            .map(|task| task.meta.created_at);
        for (path, (place, since)) in &self.paths {
            let overlaps = Path::new(path).starts_with(source) || Path::new(source).starts_with(path);
            // A reader may have been placed before any service wrote there, and be about to leave the group.
            let needs_it = overlaps && (!mount.read_only || created_at > Some(*since));
            assert!(
                !needs_it || *place == host,
                "{}: {task} on {host:?} runs without {path} of {place:?}",
                swarm.case
            );
        }
        // The tests keep data under /srv. Other paths, such as the Docker socket, hold none.
        if !mount.read_only && source.starts_with("/srv") {
            self.paths.entry(source.clone()).or_insert((host, swarm.world.now()));
        }
    }
}

/// Mounts a volume, or a host path if the source is absolute. The suffix `:ro` makes it read-only.
pub(super) fn data(source: &str) -> Mount {
    let name = source.trim_end_matches(":ro");
    let mut mount = mount(
        name,
        &format!("/mnt/{}", name.replace(|letter: char| !letter.is_alphanumeric(), "-")),
    );
    if name.starts_with('/') {
        mount.kind = MountKind::Bind {
            source: name.to_owned(),
            options: Default::default(),
        };
    }
    Mount {
        read_only: name != source,
        ..mount
    }
}

/// Returns the service `s_NAME`, which has a home.
pub(super) fn member(name: &str, sources: &[&str]) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: format!("s_{name}"),
        ..ServiceSpec::default()
    };
    spec.labels.insert(HOME.to_owned(), "true".to_owned());
    spec.task.container.image = "registry.example/app:1".to_owned();
    spec.task.container.mounts = sources.iter().map(|source| data(source)).collect();
    spec.task.restart.delay = Some(Duration::from_millis(200));
    spec.update.monitor = Duration::from_millis(100);
    spec
}

pub(super) fn labelled(mut spec: ServiceSpec, key: &str, value: &str) -> ServiceSpec {
    spec.labels.insert(key.to_owned(), value.to_owned());
    spec
}

pub(super) fn on(host: usize, mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.placement.constraints = vec![format!("node.hostname==h{host}")];
    spec
}

pub(super) fn specs(services: &[ServiceSpec]) -> StackSpecs {
    let services = services.iter().map(|spec| (spec.clone(), Vec::new())).collect();
    StackSpecs {
        services,
        prune: Some(Vec::new()),
        ..StackSpecs::default()
    }
}

/// The stack `s`, released as `shoal up` does.
pub(super) struct Project {
    pub(super) swarm: Swarm,
    releases: u128,
}

impl Project {
    pub(super) fn new(seed: u64) -> Self {
        let mut swarm = Swarm::form(seed, FormatVersion::CURRENT, "groups");
        swarm.world.latencies.job_failures_per_mille = 0;
        swarm.allows_overlap = true;
        swarm.shared = Some(SharedData::default());
        Self { swarm, releases: 0 }
    }

    /// For tests in which services have separate copies, or start without their data.
    pub(super) fn allow_copies(&mut self) {
        self.swarm.shared = None;
        self.swarm.tolerate_empty_starts();
        self.swarm.acknowledged.clear();
    }

    /// Builds an atomic release with a new ID, without sending it.
    pub(super) fn release(&mut self, target: ReleaseTarget) -> Box<Release> {
        self.releases += 1;
        let policy = ReleasePolicy {
            is_atomic: true,
            timeout: Some(Duration::from_secs(20)),
            ..Default::default()
        };
        Box::new(Release {
            id: RevisionId::from_random(self.releases),
            stack: "s".to_owned(),
            policy,
            target,
        })
    }

    pub(super) fn send(&mut self, target: ReleaseTarget) -> Result<RevisionView, ControlError> {
        let release = self.release(target);
        match self.swarm.request(ControlRequest::Release { release })? {
            ControlReply::Revisions(mut views) => Ok(views.remove(0)),
            other => panic!("unexpected reply {other:?}"),
        }
    }

    /// Waits until the release has succeeded.
    pub(super) fn finish(&mut self) {
        self.swarm
            .run_until("the release ends", |tables| tables.active_revision("s").is_none());
        let last = self.swarm.tables().unwrap().stack_revisions("s").pop().unwrap();
        assert_eq!(
            last.state,
            RevisionState::Succeeded,
            "{}: {:?}",
            self.swarm.case,
            last.failure
        );
    }

    pub(super) fn up(&mut self, services: &[ServiceSpec]) -> RevisionView {
        let view = self.send(ReleaseTarget::Specs(specs(services))).unwrap();
        self.finish();
        view
    }

    /// Removes the services, and waits until their tasks have gone. A request can fail when the leader changes.
    pub(super) fn down(&mut self) {
        loop {
            self.swarm.wait_for_leader();
            let Some(service) = self.swarm.tables().unwrap().services().next() else {
                break;
            };
            let reference = service.id.to_string();
            let _lost = self.swarm.request(ControlRequest::RemoveService { reference });
        }
        self.swarm.run_for(Duration::from_secs(1));
    }

    /// Checks that the records of homes have stopped changing.
    pub(super) fn expect_steady_homes(&mut self) {
        let homes = |swarm: &Swarm| Vec::from_iter(swarm.tables().unwrap().homes().cloned());
        self.swarm.run_for(Duration::from_millis(200));
        let before = homes(&self.swarm);
        self.swarm.run_for(Duration::from_millis(200));
        assert_eq!(homes(&self.swarm), before, "{}", self.swarm.case);
    }

    /// Returns the hosts on which the leader knows tasks to be running.
    pub(super) fn hosts(&self) -> Vec<usize> {
        let tasks = self.swarm.tables().unwrap().tasks();
        let running =
            tasks.filter(|task| task.status.state == TaskState::Running && task.desired == TaskState::Running);
        let nodes: BTreeSet<_> = running.filter_map(|task| task.node).collect();
        self.swarm
            .world
            .hosts
            .iter()
            .filter(|host| nodes.contains(&host.node))
            .map(|host| host.id.0)
            .collect()
    }

    /// Creates a volume as a standalone container would, and waits for the node's report.
    pub(super) fn fill(&mut self, host: usize, volume: &str) {
        let content = Content::from([(IDENTITY, host as u64)]);
        self.swarm.world.hosts[host]
            .kernel
            .data
            .copies
            .insert(volume.to_owned(), content);
        self.swarm.run_for(Duration::from_secs(3));
    }
}
