//! A swarm of three managers and two workers with one writer, whose data is checked after every event.
//!
//! Whatever runs writes all the time, and every write counts as acknowledged. It must therefore always find the version
//! that was written last, wherever that was.

use std::time::Duration;

use shoal_manager_core::Answer;
use shoal_manager_core::store::Tables;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlReply, ControlRequest, Id, Mount, MountKind, Move, MovePhase, MoveRequest, NodeDescription,
    NodeId, NodeState, ServiceMode, ServiceSpec, TaskState, Timestamp, VolumeOptions,
};
use shoal_worker_core::{Action, WorkerCore};

use crate::event::{Outcome, Reply, RequestBody};
use crate::host::{Host, Requester};
use crate::network::HostId;
use crate::rng::SimRng;
use crate::scenario::{Latencies, Scenario};
use crate::trace::Trace;
use crate::world::{World, WorldParts};

pub(super) const HOSTS: usize = 5;
const MANAGERS: usize = 3;
/// Longer than any restart backoff.
const PATIENCE: Duration = Duration::from_secs(400);

/// The scenario, which only records what happens.
#[derive(Debug, Default)]
pub(super) struct Observer {
    violation: Option<String>,
    attempt: u64,
    response: Option<Outcome>,
    /// Counts the steps and reports of moves that the workers have issued.
    pub(super) milestones: usize,
}

impl Scenario for Observer {
    fn violate(&mut self, invariant: &'static str, found: String) {
        self.violation.get_or_insert(format!("{invariant}: {found}"));
    }

    fn on_client_response(world: &mut World<Self>, _: usize, attempt: u64, outcome: Outcome) {
        if world.scenario.attempt == attempt {
            world.scenario.response = Some(outcome);
        }
    }

    fn on_agent_actions(&mut self, _: &WorkerCore, actions: &[Action]) {
        self.milestones +=
            actions.iter().filter(|it| matches!(it, Action::Move { .. } | Action::ReportMoves(_))).count();
    }
}

#[derive(Debug)]
pub(super) struct Swarm {
    pub(super) world: World<Observer>,
    /// Names the case in failures.
    case: String,
    /// The name of the data on the hosts.
    name: &'static str,
    acknowledged: u64,
    last_write: Option<Timestamp>,
    /// The longest time between two writes.
    pub(super) pause: Duration,
}

/// Returns the service `db`, whose one task runs on a worker and writes to a volume.
pub(super) fn service(volume: &str) -> ServiceSpec {
    let mut spec =
        ServiceSpec { name: "db".to_owned(), mode: ServiceMode::Replicated { replicas: 1 }, ..Default::default() };
    let kind = MountKind::Volume { source: volume.to_owned(), options: VolumeOptions::default() };
    spec.task.container.image = "registry.example/db:1".to_owned();
    spec.task.container.mounts = vec![Mount::new(kind, "/data")];
    spec.task.placement.constraints = vec!["node.role==worker".to_owned()];
    spec
}

impl Swarm {
    /// Forms the swarm and starts the service, or else a standalone container.
    pub(super) fn new(seed: u64, spec: Option<ServiceSpec>, case: &str) -> Self {
        let mut rng = SimRng::new(seed);
        let host = |number| {
            let description = NodeDescription {
                hostname: format!("h{number}"),
                format_version: FormatVersion::CURRENT,
                peer_address: Some(format!("h{number}:2377")),
                ..NodeDescription::default()
            };
            Host::new(HostId(number), NodeId::from_random(rng.wide_bits()), description, (0, 0))
        };
        let hosts = (0..HOSTS).map(host).collect();
        let world = World::new(WorldParts {
            scenario: Observer::default(),
            hosts,
            initial_managers: MANAGERS,
            latencies: Latencies { ignores_stop: 0, ..Latencies::FAST },
            eager: seed.is_multiple_of(2),
            rng,
            trace: Trace::new(false),
        });
        let (case, name) = (format!("seed {seed}, {case}"), if spec.is_some() { "task db.1" } else { "container db" });
        let mut swarm = Self { world, case, name, acknowledged: 0, last_write: None, pause: Duration::ZERO };
        swarm.run_until("the swarm forms", |tables| {
            let ready = tables.nodes().filter(|node| node.status.state == NodeState::Ready);
            tables.members().len() == MANAGERS && ready.count() == HOSTS
        });
        swarm.run_for(Duration::from_secs(1));
        if let Some(spec) = spec {
            swarm.request(ControlRequest::CreateService { spec: Box::new(spec) }).unwrap();
            swarm.run_until("the task runs", |tables| tables.tasks().any(|it| it.status.state == TaskState::Running));
        } else {
            swarm.world.hosts[MANAGERS].kernel.data.standalone.insert(name.to_owned());
            swarm.step();
        }
        swarm
    }

    /// Returns the leader's store.
    pub(super) fn tables(&self) -> Option<&Tables> {
        Some(self.world.hosts[self.world.leader()?.0].manager.as_ref()?.plane.tables())
    }

    /// Returns a host once for each process that writes to the data there.
    pub(super) fn writers(&self) -> Vec<HostId> {
        let count = |host: &Host| host.kernel.running().count() + host.kernel.data.standalone.len();
        self.world.hosts.iter().flat_map(|host| std::iter::repeat_n(host.id, count(host))).collect()
    }

    pub(super) fn copies(&self) -> Vec<HostId> {
        let hosts = self.world.hosts.iter();
        hosts.filter(|host| host.kernel.data.copies.contains_key(self.name)).map(|host| host.id).collect()
    }

    /// Returns the worker that has the data, and the other one.
    pub(super) fn source_and_target(&self) -> [HostId; 2] {
        let source = self.copies()[0];
        [source, HostId(2 * MANAGERS + 1 - source.0)]
    }

    pub(super) fn move_request(&self, source: HostId, target: HostId) -> ControlRequest {
        let subject = match self.name {
            "task db.1" => MoveRequest::Task { reference: "db".to_owned() },
            _ => MoveRequest::Container { node: self.world.hosts[source.0].node, id: "c".into(), name: "db".into() },
        };
        ControlRequest::CreateMove { subject, target: format!("h{}", target.0) }
    }

    pub(super) fn step(&mut self) {
        self.world.step();
        assert_eq!(self.world.scenario.violation, None, "{}", self.case);
        let (writers, now) = (self.writers(), self.world.now());
        assert!(writers.len() <= 1, "{}: several writers: {writers:?}", self.case);
        if let Some(host) = writers.first() {
            let version = self.world.hosts[host.0].kernel.data.copies.entry(self.name.to_owned()).or_default();
            assert_eq!(*version, self.acknowledged, "{}: {host:?} runs on stale or empty data", self.case);
            self.acknowledged += 1;
            *version = self.acknowledged;
            self.pause = self.pause.max(now.since(self.last_write.replace(now).unwrap_or(now)));
        }
        let is_current = |host: &Host| host.kernel.data.copies.get(self.name) == Some(&self.acknowledged);
        assert!(self.acknowledged == 0 || self.world.hosts.iter().any(is_current), "{}: writes were lost", self.case);
    }

    pub(super) fn run_while(&mut self, what: &str, is_waiting: impl Fn(&Self) -> bool) {
        let deadline = self.world.now() + PATIENCE;
        while is_waiting(self) {
            assert!(self.world.now() < deadline, "{}: timed out until {what}: {:?}", self.case, self.newest_move());
            self.step();
        }
    }

    pub(super) fn run_until(&mut self, what: &str, is_done: impl Fn(&Tables) -> bool) {
        self.run_while(what, |swarm| !swarm.tables().is_some_and(&is_done));
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let until = self.world.now() + time;
        self.run_while("time has passed", |swarm| swarm.world.now() < until);
    }

    pub(super) fn run_to_phase(&mut self, phase: MovePhase) {
        self.run_while("the move reaches its phase", |swarm| swarm.newest_move().is_none_or(|it| it.phase != phase));
    }

    /// Sends a request without waiting for its response.
    pub(super) fn submit(&mut self, request: ControlRequest) {
        self.run_until("there is a leader", |_| true);
        self.world.scenario.attempt += 1;
        self.world.scenario.response = None;
        let requester = Requester::Client { client: 0, attempt: self.world.scenario.attempt };
        self.world.submit_request(requester, self.world.leader().unwrap(), RequestBody::Control(request));
    }

    pub(super) fn request(&mut self, request: ControlRequest) -> Result<ControlReply, ControlError> {
        self.submit(request);
        self.run_while("the response arrives", |swarm| swarm.world.scenario.response.is_none());
        match self.world.scenario.response.take().unwrap()? {
            Reply::Plane { answer: Answer::Control(reply), .. } => Ok(reply),
            other => panic!("unexpected reply {other:?}"),
        }
    }

    pub(super) fn newest_move(&self) -> Option<Move> {
        self.tables()?.moves().max_by_key(|object| object.meta.created_at).map(|object| Move::clone(object))
    }

    /// Waits until the newest move has finished, and checks that its home has the only copy and runs it.
    pub(super) fn settle(&mut self) -> Move {
        self.run_while("the move finishes", |swarm| {
            swarm.writers().is_empty() || !swarm.newest_move().is_some_and(|object| object.is_finished())
        });
        let object = self.newest_move().unwrap();
        let home = self.world.hosts.iter().find(|host| host.node == object.home).unwrap().id;
        assert_eq!((self.copies(), self.writers()), (vec![home], vec![home]), "{}: {object:?}", self.case);
        assert!(self.world.hosts.iter().all(|host| host.kernel.data.records.is_empty()), "{}", self.case);
        assert_eq!(object.phase == MovePhase::Started, object.home == object.target, "{}", self.case);
        object
    }
}
