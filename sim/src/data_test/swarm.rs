//! A swarm of three managers and two workers, whose data is checked after every event.
//!
//! After each event, every running container writes to its volumes, and every write counts as acknowledged. Writes are
//! numbered, and a volume's content is the number of the last write of each slot (a service's replica). A slot must
//! always find its last write to each volume, on whichever host it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use shoal_manager_core::store::Tables;
use shoal_manager_core::{Answer, Change, Output};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Availability, ControlError, ControlReply, ControlRequest, Id, Mount, MountKind, Move, MovePhase, MoveRequest,
    NodeDescription, NodeId, NodeSpec, NodeState, ResourceReservations, Rollback, ServiceMode, ServiceSpec,
    SwitchStage, TaskId, TaskState, Timestamp, VolumeOptions, WAIT_FOR_VOLUMES,
};
use shoal_worker_core::{Action, WorkerCore};

use super::project::SharedData;
use crate::event::{Outcome, Reply, RequestBody};
use crate::host::moves::{Content, IDENTITY, VolumeMount, identities};
use crate::host::{Requester, SimHost};
use crate::network::{Cut, HostId, HostSet};
use crate::rng::SimRng;
use crate::scenario::{Latencies, Scenario};
use crate::trace::Trace;
use crate::world::{World, WorldParts};

pub(super) const HOSTS: usize = 5;
pub(super) const MANAGERS: usize = 3;
pub(super) const PER_SLOT: &str = "data-{{.Task.Slot}}";
/// The name of the standalone container and of its data.
const CONTAINER: &str = "container db";
/// The timeout of a wait. It is longer than any restart backoff.
pub(super) const PATIENCE: Duration = Duration::from_secs(400);
/// The client number of the test's own requests. Any other client is a manager's alert notifier.
const TEST_CLIENT: usize = 0;

/// A slot's number and a volume's name. The standalone container has slot 0.
type SlotVolume = (u64, String);

/// One start of a task's container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ContainerStart {
    pub(super) task: TaskId,
    /// Counts the starts on the host, and so tells two runs of one container apart.
    pub(super) number: u64,
    /// The task's service and arguments.
    pub(super) command: String,
}

/// The scenario, which only records what happens.
#[derive(Debug, Default)]
pub(super) struct Observer {
    pub(super) violation: Option<String>,
    /// The number of the test's latest request. Responses to earlier ones are ignored.
    attempt: u64,
    response: Option<Outcome>,
    /// Counts the steps and reports of moves and data jobs that the workers have issued.
    pub(super) milestones: usize,
    /// The service and arguments of each task that a worker has created.
    commands: BTreeMap<TaskId, String>,
    /// Each start of a container, in order.
    pub(super) starts: Vec<ContainerStart>,
    /// The mounts of each task that a worker has created.
    pub(super) mounts: BTreeMap<TaskId, Vec<Mount>>,
    /// The responses to the managers' alert notifiers: the request's `attempt` number, and whether it succeeded.
    pub(super) notifier_responses: Vec<(u64, bool)>,
    /// The managers whose store has changed in a way that wakes their notifier.
    pub(super) alert_changes: BTreeSet<HostId>,
    pub(super) floating: super::floating::Events,
}

impl Scenario for Observer {
    const REPORTS_VOLUMES: bool = true;

    fn violate(&mut self, invariant: &'static str, found: String) {
        self.violation.get_or_insert(format!("{invariant}: {found}"));
    }

    fn on_client_response(world: &mut World<Self>, client: usize, attempt: u64, outcome: Outcome) {
        if client != TEST_CLIENT {
            world.scenario.notifier_responses.push((attempt, outcome.is_ok()));
        } else if world.scenario.attempt == attempt {
            world.scenario.response = Some(outcome);
        }
    }

    fn on_plane_output(&mut self, host: HostId, _: u64, output: &Output) {
        self.floating.on_output(host, output);
        let matters = |change: &Change| {
            matches!(
                change,
                Change::ProblemRecord(_) | Change::AlertChannel(_) | Change::Silence(_) | Change::Cluster(_)
            )
        };
        if matches!(output, Output::Changed(set) if set.resynced || set.changes.iter().any(matters)) {
            self.alert_changes.insert(host);
        }
    }

    fn on_task_start(world: &mut World<Self>, host: HostId, task: TaskId) {
        let Some(container) = world.hosts[host.0].kernel.containers.get(&task) else {
            return;
        };
        let start = ContainerStart {
            task,
            number: container.start,
            command: world.scenario.commands[&task].clone(),
        };
        if !world.scenario.starts.contains(&start) {
            world.scenario.starts.push(start);
        }
    }

    fn on_agent_actions(&mut self, core: &WorkerCore, actions: &[Action]) {
        self.floating.on_actions(core.config().node, actions);
        for action in actions {
            if let Action::CreateContainer { task, .. } = action {
                self.commands.insert(
                    task.id,
                    format!("{} {}", task.service_name, task.spec.container.args.join(" ")),
                );
                self.mounts.insert(task.id, task.spec.container.mounts.clone());
            }
        }
        self.milestones += actions
            .iter()
            .filter(|action| {
                matches!(
                    action,
                    Action::Move { .. } | Action::ReportMoves(_) | Action::BeginDataJob(_) | Action::ReportDataJobs(_)
                )
            })
            .count();
    }
}

#[derive(Debug)]
pub(super) struct Swarm {
    pub(super) world: World<Observer>,
    /// Names the case in failures.
    pub(super) case: String,
    /// The number of each slot's last write to each volume.
    pub(super) acknowledged: BTreeMap<SlotVolume, u64>,
    writes: u64,
    /// The number and the time of each write that a volume should have.
    history: BTreeMap<SlotVolume, Vec<(u64, Timestamp)>>,
    /// A restore or a failover has reported that it loses the writes to a volume since this time.
    pub(super) reported_losses: BTreeMap<SlotVolume, Timestamp>,
    /// The data on disks that are not mounted, with their hosts.
    pub(super) unmounted: Vec<(HostId, String, Content)>,
    /// For a volume that a test has destroyed: the last write in its standby copy, which is now the last copy.
    pub(super) survivors: BTreeMap<SlotVolume, u64>,
    /// How often a task has started without writes that were reported as lost.
    pub(super) losses: usize,
    /// Two tasks of a slot may write to one volume, because an update has started the new one first.
    pub(super) allows_overlap: bool,
    /// Counts the starts on stale or empty data. If it is `None`, such a start fails the test.
    pub(super) tolerated_empty_starts: Option<usize>,
    /// If set, every task must also find what the other slots and services have written.
    pub(super) shared: Option<SharedData>,
    last_write: Option<Timestamp>,
    /// The longest time between two writes.
    pub(super) longest_write_gap: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    Kill,
    Reboot,
    Partition,
}

/// Returns the seeds in `SHOAL_DATA_SEEDS`, or else the default ones.
pub(super) fn seeds(default: &str) -> Range<u64> {
    let seeds = std::env::var("SHOAL_DATA_SEEDS").unwrap_or_else(|_| default.to_owned());
    let (first, end) = seeds.split_once("..").expect("SHOAL_DATA_SEEDS is written FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}

pub(super) fn mount(volume: &str, target: &str) -> Mount {
    Mount::new(
        MountKind::Volume {
            source: volume.to_owned(),
            options: VolumeOptions::default(),
        },
        target,
    )
}

/// Returns the service `db`, whose one task runs on a worker and writes to a volume.
pub(super) fn service(volume: &str) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: "db".to_owned(),
        mode: ServiceMode::Replicated { replicas: 1 },
        ..Default::default()
    };
    spec.task.container.image = "registry.example/db:1".to_owned();
    spec.task.container.mounts = vec![mount(volume, "/data")];
    spec.task.placement.constraints = vec!["node.role==worker".to_owned()];
    spec
}

/// Returns the service `db` with the volume `data` and this value of `shoal.wait-for-volumes`.
pub(super) fn waiting(value: &str) -> ServiceSpec {
    let mut spec = service("data");
    spec.labels.insert(WAIT_FOR_VOLUMES.to_owned(), value.to_owned());
    spec
}

pub(super) fn drain_with_volumes(host: HostId) -> ControlRequest {
    ControlRequest::DrainWithVolumes {
        reference: format!("h{}", host.0),
    }
}

pub(super) fn forget(volume: &str, host: HostId) -> ControlRequest {
    ControlRequest::ForgetVolume {
        name: volume.to_owned(),
        node: format!("h{}", host.0),
    }
}

impl Swarm {
    /// Forms the swarm and starts the service, or else a standalone container.
    pub(super) fn new(seed: u64, spec: Option<ServiceSpec>, case: &str) -> Self {
        let mut swarm = Self::form(seed, FormatVersion::CURRENT, case);
        if let Some(spec) = spec {
            swarm
                .request(ControlRequest::CreateService { spec: Box::new(spec) })
                .unwrap();
            swarm.run_until("the task runs", |tables| {
                tables.tasks().any(|task| task.status.state == TaskState::Running)
            });
        } else {
            let data = &mut swarm.world.hosts[MANAGERS].kernel.data;
            data.standalone.insert(CONTAINER.to_owned());
            data.copies.entry(CONTAINER.to_owned()).or_default();
            swarm.step();
        }
        swarm
    }

    /// Forms a swarm whose nodes report this format version.
    pub(super) fn form(seed: u64, format_version: FormatVersion, case: &str) -> Self {
        Self::form_with(seed, format_version, HOSTS, case)
    }

    /// Forms a swarm of this many hosts, of which the first are managers.
    pub(super) fn form_with(seed: u64, format_version: FormatVersion, size: usize, case: &str) -> Self {
        let managers = MANAGERS.min(size);
        let mut rng = SimRng::new(seed);
        let host = |number| {
            let description = NodeDescription {
                hostname: format!("h{number}"),
                format_version,
                resources: ResourceReservations {
                    nano_cpus: 4_000_000_000,
                    memory_bytes: 4 << 30,
                },
                peer_address: Some(format!("h{number}:2377")),
                ..NodeDescription::default()
            };
            SimHost::new(HostId(number), NodeId::from_random(rng.wide_bits()), description)
        };
        let hosts = (0..size).map(host).collect();
        let world = World::new(WorldParts {
            scenario: Observer::default(),
            hosts,
            initial_managers: managers,
            latencies: Latencies {
                ignores_stop: 0,
                ..Latencies::FAST
            },
            eager: seed.is_multiple_of(2),
            rng,
            trace: Trace::new(false),
        });
        let mut swarm = Self {
            world,
            case: format!("seed {seed}, {case}"),
            acknowledged: BTreeMap::new(),
            writes: 0,
            history: BTreeMap::new(),
            reported_losses: BTreeMap::new(),
            unmounted: Vec::new(),
            survivors: BTreeMap::new(),
            losses: 0,
            allows_overlap: false,
            tolerated_empty_starts: None,
            shared: None,
            last_write: None,
            longest_write_gap: Duration::ZERO,
        };
        swarm.run_until("the swarm forms", |tables| {
            let ready = tables.nodes().filter(|node| node.status.state == NodeState::Ready);
            tables.members().len() == managers && ready.count() == size
        });
        swarm.run_for(Duration::from_secs(1));
        swarm
    }

    /// Returns the leader's store.
    pub(super) fn tables(&self) -> Option<&Tables> {
        let leader = self.world.leader()?;
        let manager = self.world.hosts[leader.0].manager.as_ref()?;
        Some(manager.plane.tables())
    }

    /// Returns each mount of each running process, with its host.
    fn mounts(&self) -> Vec<(HostId, Vec<VolumeMount>)> {
        let mut all = Vec::new();
        for host in &self.world.hosts {
            let data = &host.kernel.data;
            for task in host.kernel.running() {
                if let Some(mounts) = data.mounts.get(&task) {
                    all.push((host.id, mounts.clone()));
                }
            }
            for name in &data.standalone {
                let mount = VolumeMount {
                    slot: 0,
                    name: name.clone(),
                    is_writable: true,
                };
                all.push((host.id, vec![mount]));
            }
        }
        all
    }

    /// Returns a host once for each process that has volumes there.
    pub(super) fn writers(&self) -> Vec<HostId> {
        self.mounts().into_iter().map(|(host, _)| host).collect()
    }

    /// Returns the hosts that have any volume.
    pub(super) fn copies(&self) -> Vec<HostId> {
        self.world
            .hosts
            .iter()
            .filter(|host| !host.kernel.data.copies.is_empty())
            .map(|host| host.id)
            .collect()
    }

    /// Returns the worker that has the data, and the other one.
    pub(super) fn source_and_target(&self) -> [HostId; 2] {
        let source = self.copies()[0];
        let first_worker = HostId(MANAGERS);
        let second_worker = HostId(MANAGERS + 1);
        let target = if source == first_worker {
            second_worker
        } else {
            first_worker
        };
        [source, target]
    }

    pub(super) fn move_request(&self, source: HostId, target: HostId) -> ControlRequest {
        let source = &self.world.hosts[source.0];
        let subject = if self.acknowledged.contains_key(&(0, CONTAINER.to_owned())) {
            MoveRequest::Container {
                node: source.node,
                id: "c".into(),
                name: "db".into(),
            }
        } else {
            MoveRequest::Task {
                reference: "db".to_owned(),
            }
        };
        ControlRequest::CreateMove {
            subject,
            target: format!("h{}", target.0),
        }
    }

    /// Processes one event, lets the running containers write, and checks the data.
    pub(super) fn step(&mut self) {
        self.world.step();
        assert_eq!(self.world.scenario.violation, None, "{}", self.case);
        self.note_reported_losses();
        let mut written = BTreeSet::new();
        for (host, mounts) in self.mounts() {
            let writable = mounts.iter().filter(|mount| mount.is_writable);
            let keys: BTreeSet<SlotVolume> = writable.map(|mount| (mount.slot, mount.name.clone())).collect();
            for key in keys {
                let is_first = written.insert(key.clone());
                assert!(
                    is_first || self.allows_overlap,
                    "{}: several writers of {key:?}",
                    self.case
                );
            }
            for mount in mounts {
                let key = (mount.slot, mount.name);
                self.check_volume(host, &key);
                if mount.is_writable {
                    self.write_volume(host, key);
                }
            }
        }
        self.check_last_copies();
        if let Some(mut shared) = self.shared.take() {
            shared.check(self);
            self.shared = Some(shared);
        }
    }

    /// Returns the name and content of every volume on any host, including those that are set aside or not mounted.
    fn all_volumes(&self) -> impl Iterator<Item = (&String, &Content)> {
        let hosts = &self.world.hosts;
        let current = hosts.iter().flat_map(|host| &host.kernel.data.copies);
        let set_aside = hosts
            .iter()
            .flat_map(|host| &host.kernel.data.set_aside)
            .map(|(name, content)| (name, content));
        let unmounted = self.unmounted.iter().map(|(_, name, content)| (name, content));
        current.chain(set_aside).chain(unmounted)
    }

    /// Checks that nothing has deleted or overwritten the last copy of any data.
    fn check_last_copies(&self) {
        for (key @ (slot, name), last_write) in &self.acknowledged {
            let has_it = self
                .all_volumes()
                .any(|(volume, content)| volume == name && content.get(slot) == Some(last_write));
            assert!(
                has_it || self.survivors.contains_key(key),
                "{}: writes to {name} were lost",
                self.case
            );
        }
        for ((slot, name), last_write) in &self.survivors {
            let staged = self
                .world
                .hosts
                .iter()
                .flat_map(|host| host.kernel.data.staged.values().flatten());
            let has_it = self
                .all_volumes()
                .chain(staged)
                .any(|(volume, content)| volume == name && content.get(slot).is_some_and(|found| found >= last_write));
            assert!(has_it, "{}: the last copy of {name} was deleted", self.case);
        }
    }

    /// Takes the volume `data` away while the host's tasks are not running, and without its daemon noticing. With
    /// `is_replaced`, an empty directory takes its place.
    pub(super) fn unmount(&mut self, host: HostId, is_replaced: bool) {
        self.fail_containers(host);
        let data = &mut self.world.hosts[host.0].kernel.data;
        data.unnoticed.extend(identities(&data.copies));
        let content = data.copies.remove("data").unwrap();
        if is_replaced {
            let other_identity = !content[&IDENTITY];
            data.copies
                .insert("data".to_owned(), Content::from([(IDENTITY, other_identity)]));
        }
        self.unmounted.push((host, "data".to_owned(), content));
    }

    pub(super) fn mount_again(&mut self) {
        for (host, name, content) in std::mem::take(&mut self.unmounted) {
            self.world.hosts[host.0].kernel.data.copies.insert(name, content);
        }
    }

    /// Like [`Self::unmount`], but only the standby copy is left of the data.
    pub(super) fn destroy(&mut self, host: HostId, is_replaced: bool) {
        let slot = 1;
        let record = self.tables().unwrap().backup_record_of("db", slot).unwrap();
        let copy = record.standby.as_ref().unwrap().copy.id;
        let staged = self
            .world
            .hosts
            .iter()
            .find_map(|host| host.kernel.data.staged.get(&copy))
            .unwrap();
        let last_copied_write = staged["data"].get(&slot).copied().unwrap_or_default();
        self.survivors.insert((slot, "data".to_owned()), last_copied_write);
        self.unmount(host, is_replaced);
        self.unmounted.clear();
    }

    /// Does what `volume prune --all` does on every host whose daemon runs.
    pub(super) fn prune(&mut self) {
        for SimHost { agent, kernel, .. } in &mut self.world.hosts {
            let Some(agent) = agent else { continue };
            let mounts = kernel
                .containers
                .keys()
                .filter_map(|task| kernel.data.mounts.get(task))
                .flatten();
            let mut kept: BTreeSet<String> = mounts.map(|mount| mount.name.clone()).collect();
            let moves = kernel.data.records.values();
            kept.extend(moves.flat_map(|stored| stored.record.subject.volumes()).cloned());
            let recorded = agent.core.assignments().local_volumes.iter();
            kept.extend(
                recorded
                    .filter(|(_, volume)| volume.is_in_use)
                    .map(|(name, _)| name.clone()),
            );
            let names = kernel.data.copies.keys();
            let unused: Vec<String> = names.filter(|name| !kept.contains(*name)).cloned().collect();
            for name in unused {
                kernel.data.remove(&name);
            }
        }
    }

    /// Notes which writes each committed restore or failover admits to losing.
    fn note_reported_losses(&mut self) {
        let records: Vec<_> = self
            .tables()
            .into_iter()
            .flat_map(Tables::backup_records)
            .cloned()
            .collect();
        for object in records {
            // A switch replaces a slot's volumes (`trees`) with copies from the time `point.at`.
            let Some(switch) = &object.switch else { continue };
            if switch.stage != SwitchStage::Committed || switch.is_lossless {
                continue;
            }
            for tree in &switch.point.trees {
                let mut affected = vec![(object.slot, tree.name().to_owned())];
                if self.shared.is_some() {
                    // Every slot that uses a shared volume loses its writes to it.
                    let users = self.history.keys().filter(|(_, name)| name == tree.name());
                    affected.extend(users.cloned());
                }
                for key in affected {
                    let since = self.reported_losses.entry(key).or_insert(switch.point.at);
                    *since = switch.point.at.min(*since);
                }
            }
        }
    }

    /// Checks that a process finds its slot's last write, unless a loss was reported.
    fn check_volume(&mut self, host: HostId, key: &SlotVolume) {
        let (slot, volume) = key;
        let copies = &mut self.world.hosts[host.0].kernel.data.copies;
        let content = copies.entry(volume.clone()).or_default();
        let found_write = content.get(slot).copied();
        // A slot that only reads needs an entry too, so that `note_reported_losses` finds it.
        self.history.entry(key.clone()).or_default();
        if let Some(since) = self.reported_losses.remove(key) {
            self.accept_reported_loss(key, found_write, since);
            return;
        }
        let expected_write = self.acknowledged.get(key).copied();
        if expected_write.is_some() && found_write != expected_write {
            match &mut self.tolerated_empty_starts {
                Some(count) => *count += 1,
                None => panic!("{}: {key:?} runs on stale or empty data on {host:?}", self.case),
            }
        }
    }

    /// Forgets the writes after `found_write`, and checks that none of them is older than the reported time `since`.
    fn accept_reported_loss(&mut self, key: &SlotVolume, found_write: Option<u64>, since: Timestamp) {
        let history = self.history.entry(key.clone()).or_default();
        let kept_count = match found_write {
            Some(last_kept) => history.partition_point(|(number, _)| *number <= last_kept),
            None => 0,
        };
        let lost = history.split_off(kept_count);
        assert!(
            lost.iter().all(|(_, at)| *at >= since),
            "{}: lost {:?}, but reported {since:?}",
            self.case,
            lost[0]
        );
        self.losses += usize::from(!lost.is_empty());
        // Expect only what is left from now on. A read-only mount makes no new write that would replace it.
        match found_write {
            Some(number) => self.acknowledged.insert(key.clone(), number),
            None => self.acknowledged.remove(key),
        };
    }

    /// Makes a slot's next write to a volume, and records it as acknowledged.
    fn write_volume(&mut self, host: HostId, key: SlotVolume) {
        let now = self.world.now();
        self.writes += 1;
        let number = self.writes;
        let (slot, volume) = &key;
        let copies = &mut self.world.hosts[host.0].kernel.data.copies;
        // `check_volume` has created both entries.
        copies.get_mut(volume).unwrap().insert(*slot, number);
        self.history.get_mut(&key).unwrap().push((number, now));
        self.survivors.remove(&key);
        self.acknowledged.insert(key, number);
        if let Some(previous) = self.last_write {
            self.longest_write_gap = self.longest_write_gap.max(now.since(previous));
        }
        self.last_write = Some(now);
    }

    /// Injects a fault into a host, and repairs it after a time.
    pub(super) fn inject(&mut self, host: HostId, fault: Fault, duration: Duration) {
        self.begin_fault(host, fault);
        self.run_for(duration);
        self.repair(host);
    }

    pub(super) fn begin_fault(&mut self, host: HostId, fault: Fault) {
        let alone = HostSet::default().with(host);
        let all = HostSet::first(HOSTS);
        match fault {
            Fault::Kill | Fault::Reboot => self.world.kill_daemon(host, matches!(fault, Fault::Reboot)),
            Fault::Partition => {
                self.world.network.cut(Cut { from: alone, to: all });
                self.world.network.cut(Cut { from: all, to: alone });
            }
        }
    }

    /// Boots the host if it is down, and heals the whole network.
    pub(super) fn repair(&mut self, host: HostId) {
        self.world.boot(host);
        self.world.network.clear_faults();
        self.world.resume_streams();
    }

    /// Makes every container on the host fail.
    pub(super) fn fail_containers(&mut self, host: HostId) {
        let kernel = &self.world.hosts[host.0].kernel;
        let running: Vec<_> = kernel
            .running()
            .map(|task| (task, kernel.containers[&task].start))
            .collect();
        for (task, start) in running {
            self.world.on_container_exit(host, task, start, 1);
        }
    }

    /// Updates the service `db`.
    pub(super) fn try_update(&mut self, change: impl FnOnce(&mut ServiceSpec)) -> Result<ControlReply, ControlError> {
        self.wait_for_leader();
        let current = self.tables().unwrap().service_named("db").unwrap();
        let mut spec = Box::new(current.spec.clone());
        change(&mut spec);
        let service = current.id;
        let version = current.meta.version;
        self.request(ControlRequest::UpdateService {
            service,
            version,
            spec,
            rollback: Rollback::No,
        })
    }

    pub(super) fn update(&mut self, change: impl FnOnce(&mut ServiceSpec)) {
        self.try_update(change).unwrap();
    }

    /// Returns whether the node exists and the leader accepted the change.
    pub(super) fn set_availability(&mut self, host: HostId, availability: Availability) -> bool {
        self.wait_for_leader();
        let Some(node) = self.tables().unwrap().node(self.world.hosts[host.0].node) else {
            return false;
        };
        let spec = NodeSpec {
            availability,
            ..node.spec.clone()
        };
        self.request(ControlRequest::UpdateNode {
            node: node.id,
            version: node.meta.version,
            spec,
        })
        .is_ok()
    }

    /// Powers a worker off for good, and removes it from the swarm.
    pub(super) fn lose_and_remove(&mut self, host: HostId) {
        self.world.kill_daemon(host, true);
        let node = self.world.hosts[host.0].node;
        let deadline = self.world.now() + PATIENCE;
        // The removal is refused until the node is down and its lease has expired.
        while self.tables().is_none_or(|tables| tables.node(node).is_some()) {
            assert!(self.world.now() < deadline, "{}: {host:?} was not removed", self.case);
            self.run_for(Duration::from_secs(2));
            let _refused = self.request(ControlRequest::RemoveNode {
                reference: node.to_string(),
                force: false,
            });
        }
    }

    /// Returns each volume record as `VOLUME HOST USER`, followed by ` left` if it was left behind.
    pub(super) fn records(&mut self) -> Vec<String> {
        let Ok(ControlReply::VolumeRecords(views)) = self.request(ControlRequest::ListVolumeRecords) else {
            panic!("{}: expected the volume records", self.case)
        };
        let left = |problem: &str| if problem.is_empty() { "" } else { " left" };
        let rows = views.iter().map(|view| {
            format!(
                "{} {} {}{}",
                view.record.name,
                view.record.hostname,
                view.user_name,
                left(&view.problem)
            )
        });
        rows.collect()
    }

    /// Returns the notes, reasons and remedies in the explanation of the service `db`.
    pub(super) fn explain(&mut self) -> String {
        let request = ControlRequest::ExplainService {
            reference: "db".to_owned(),
        };
        let Ok(ControlReply::ServiceExplained(found)) = self.request(request) else {
            panic!("expected an explanation")
        };
        let tasks = found
            .tasks
            .iter()
            .map(|task| format!("{}; {}", task.reason, task.remedy));
        found.notes.iter().cloned().chain(tasks).collect::<Vec<_>>().join("\n")
    }

    /// Waits until exactly these hosts run a process with volumes.
    pub(super) fn expect_writers(&mut self, hosts: &[HostId]) {
        self.wait_until("the expected hosts write", |swarm| swarm.writers() == hosts);
    }

    /// Runs while `is_waiting` holds. `what` describes the end of the wait, for the message of a timeout.
    pub(super) fn run_while(&mut self, what: &str, is_waiting: impl Fn(&Self) -> bool) {
        let deadline = self.world.now() + PATIENCE;
        while is_waiting(self) {
            assert!(
                self.world.now() < deadline,
                "{}: timed out until {what}: {:?} {:?}",
                self.case,
                self.newest_move(),
                self.tables().and_then(|tables| tables.backup_records().next())
            );
            self.step();
        }
    }

    /// Runs until `is_done` holds. `what` describes that condition, for the message of a timeout.
    pub(super) fn wait_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        self.run_while(what, |swarm| !is_done(swarm));
    }

    /// Runs until there is a leader whose store satisfies `is_done`.
    pub(super) fn run_until(&mut self, what: &str, is_done: impl Fn(&Tables) -> bool) {
        self.wait_until(what, |swarm| swarm.tables().is_some_and(&is_done));
    }

    pub(super) fn wait_for_leader(&mut self) {
        self.wait_until("there is a leader", |swarm| swarm.tables().is_some());
    }

    /// Counts the starts on stale or empty data from now on, instead of failing the test.
    pub(super) fn tolerate_empty_starts(&mut self) {
        self.tolerated_empty_starts = Some(0);
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let until = self.world.now() + time;
        self.wait_until("time has passed", |swarm| swarm.world.now() >= until);
    }

    pub(super) fn run_to_phase(&mut self, phase: MovePhase) {
        self.wait_until("the move reaches its phase", |swarm| {
            swarm.newest_move().is_some_and(|newest| newest.phase == phase)
        });
    }

    /// Sends a request without waiting for its response.
    pub(super) fn submit(&mut self, request: ControlRequest) {
        self.wait_for_leader();
        self.world.scenario.attempt += 1;
        self.world.scenario.response = None;
        let requester = Requester::Client {
            client: TEST_CLIENT,
            attempt: self.world.scenario.attempt,
        };
        self.world
            .submit_request(requester, self.world.leader().unwrap(), RequestBody::Control(request));
    }

    pub(super) fn request(&mut self, request: ControlRequest) -> Result<ControlReply, ControlError> {
        self.submit(request);
        self.wait_until("the response arrives", |swarm| swarm.world.scenario.response.is_some());
        match self.world.scenario.response.take().unwrap()? {
            Reply::Plane {
                answer: Answer::Control(reply),
                ..
            } => Ok(reply),
            other => panic!("unexpected reply {other:?}"),
        }
    }

    pub(super) fn newest_move(&self) -> Option<Move> {
        self.tables()?
            .moves()
            .max_by_key(|object| object.meta.created_at)
            .map(|object| Move::clone(object))
    }

    /// Waits until the newest move has finished, and checks that the node where it ended (its home) has the only copy
    /// and the only writer.
    pub(super) fn settle(&mut self) -> Move {
        self.wait_until("the move finishes", |swarm| {
            !swarm.writers().is_empty() && swarm.newest_move().is_some_and(|object| object.is_finished())
        });
        let object = self.newest_move().unwrap();
        let home = self
            .world
            .hosts
            .iter()
            .find(|host| host.node == object.home)
            .unwrap()
            .id;
        assert_eq!(
            (self.copies(), self.writers()),
            (vec![home], vec![home]),
            "{}: {object:?}",
            self.case
        );
        assert!(
            self.world.hosts.iter().all(|host| host.kernel.data.records.is_empty()),
            "{}",
            self.case
        );
        assert_eq!(
            object.phase == MovePhase::Started,
            object.home == object.target,
            "{}",
            self.case
        );
        object
    }
}
