//! Drives the world for a stack simulation: a passive scenario, and a runner that sends requests and waits.
//!
//! The *world* is the simulated hosts and network, and a *scenario* receives its callbacks. A *phase* is one experiment
//! on the stack: its deployment, an update, or the loss of hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_manager_core::store::Tables;
use shoal_manager_core::{Answer, Change, Output};
use shoal_proto::model::{
    ControlError, ControlErrorKind, ControlReply, ControlRequest, Id, NodeId, NodeState, Service, ServiceId,
    ServiceSpec, Task, TaskState, Timestamp, UpdateState,
};

use super::{OperationTimes, StackSimConfig, StackSimError};
use crate::event::{Outcome, Reply, RequestBody};
use crate::host::{Requester, SimHost};
use crate::limits::{
    CHECK_PERIOD, FORMATION_MAX, NO_LEADER_TIMEOUT, PHASE_MAX, RESPONSE_TIMEOUT, SETTLE_TIME, SETTLE_TIME_MIN,
};
use crate::network::HostId;
use crate::rng::SimRng;
use crate::scenario::{Latencies, Scenario};
use crate::trace::Trace;
use crate::world::{World, WorldParts};

/// A world and the task counts of its services.
#[derive(Debug)]
pub(super) struct Runner {
    pub(super) world: World<Observer>,
    /// A separate stream for the runner's own choices, so that they do not depend on the world's draws.
    pub(super) rng: SimRng,
    /// In creation order.
    pub(super) services: Vec<(ServiceId, TaskCounts)>,
    /// The nodes that the loss phase has powered off.
    pub(super) lost: BTreeSet<NodeId>,
    /// The store at the start of the current phase.
    last_tables: Tables,
    /// When the current phase started.
    pub(super) phase_started: Timestamp,
    /// When something last changed.
    last_change: Timestamp,
    /// How long nothing must change before the swarm counts as settled.
    settle_time: Duration,
}

/// The scenario. It records events until the runner consumes them.
#[derive(Debug, Default)]
pub(super) struct Observer {
    /// The number of the runner's latest request. Responses to earlier ones are ignored.
    attempt: u64,
    response: Option<Outcome>,
    violation: Option<(&'static str, String)>,
    /// Containers have started or exited.
    containers_changed: bool,
    /// Tasks or services have changed in the store.
    tables_changed: bool,
}

/// The number of a service's running tasks during the current phase.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TaskCounts {
    /// The count at the start of the phase.
    pub(super) before: u64,
    pub(super) fewest: u64,
    pub(super) now: u64,
    /// Since when the count has had its current value.
    pub(super) since: Timestamp,
}

impl Scenario for Observer {
    fn violate(&mut self, invariant: &'static str, found: String) {
        self.violation.get_or_insert((invariant, found));
    }

    fn on_client_response(world: &mut World<Self>, _: usize, attempt: u64, outcome: Outcome) {
        if world.scenario.attempt == attempt {
            world.scenario.response = Some(outcome);
        }
    }

    fn on_plane_output(&mut self, _: HostId, _: u64, output: &Output) {
        if let Output::Changed(set) = output {
            self.tables_changed |= set
                .changes
                .iter()
                .any(|change| matches!(change, Change::Task(_) | Change::Service(_)));
        }
    }

    fn on_containers_changed(&mut self) {
        self.containers_changed = true;
    }
}

impl TaskCounts {
    fn record(&mut self, count: u64, at: Timestamp) {
        if count != self.now {
            self.now = count;
            self.since = at;
            self.fewest = self.fewest.min(count);
        }
    }
}

impl Runner {
    /// Forms an empty swarm.
    pub(super) fn formed(config: &StackSimConfig) -> Result<Self, StackSimError> {
        let mut rng = SimRng::new(config.seed);
        let own_rng = rng.fork();
        let mut hosts = Vec::new();
        for (number, node) in config.nodes.iter().enumerate() {
            let id = NodeId::from_random(rng.wide_bits());
            hosts.push(SimHost::new(HostId(number), id, node.description.clone()));
        }
        let scenario = Observer::default();
        let world = World::new(WorldParts {
            scenario,
            hosts,
            initial_managers: config.managers,
            latencies: latencies(config.times),
            eager: false,
            rng,
            trace: Trace::new(false),
        });
        let now = world.now();
        let mut runner = Self {
            world,
            rng: own_rng,
            services: Vec::new(),
            lost: BTreeSet::new(),
            last_tables: Tables::default(),
            phase_started: now,
            last_change: now,
            settle_time: settle_time(config),
        };
        while !runner.has_formed(config.managers) {
            if runner.world.now() > now + FORMATION_MAX {
                return Err(StackSimError::InvariantViolated {
                    invariant: "the swarm forms",
                    found: "it timed out".to_owned(),
                });
            }
            runner.wait(CHECK_PERIOD)?;
        }
        Ok(runner)
    }

    fn has_formed(&self, managers: usize) -> bool {
        let tables = self.tables();
        let ready = tables
            .nodes()
            .filter(|node| node.status.state == NodeState::Ready && node.role == node.spec.role);
        self.world.leader().is_some() && tables.members().len() == managers && ready.count() == self.world.hosts.len()
    }

    /// Returns the leader's store, or else that of any remaining manager, or else the last known one.
    pub(super) fn tables(&self) -> &Tables {
        let leader = self
            .world
            .leader()
            .and_then(|leader| self.world.hosts[leader.0].manager.as_ref());
        let manager = leader.or_else(|| self.world.hosts.iter().find_map(|host| host.manager.as_ref()));
        match manager {
            Some(process) => process.plane.tables(),
            None => &self.last_tables,
        }
    }

    /// Runs the next event and processes what the scenario recorded.
    fn step(&mut self) -> Result<(), StackSimError> {
        self.world.step();
        let observer = &mut self.world.scenario;
        if let Some((invariant, found)) = observer.violation.take() {
            return Err(StackSimError::InvariantViolated { invariant, found });
        }
        let containers_changed = std::mem::take(&mut observer.containers_changed);
        let tables_changed = std::mem::take(&mut observer.tables_changed);
        if tables_changed || containers_changed {
            self.last_change = self.world.now();
        }
        if containers_changed {
            self.count();
        }
        Ok(())
    }

    fn wait(&mut self, time: Duration) -> Result<(), StackSimError> {
        let until = self.world.now() + time;
        while self.world.now() < until {
            self.step()?;
        }
        Ok(())
    }

    /// Updates each service's count from the containers that hosts actually run, not from the managers' view.
    pub(super) fn count(&mut self) {
        let mut counts: BTreeMap<ServiceId, u64> = BTreeMap::new();
        for host in &self.world.hosts {
            let running = host
                .kernel
                .containers
                .values()
                .filter(|container| container.is_running());
            for id in running.filter_map(|container| container.service) {
                *counts.entry(id).or_default() += 1;
            }
        }
        let now = self.world.now();
        for (id, task_counts) in &mut self.services {
            task_counts.record(counts.get(id).copied().unwrap_or(0), now);
        }
    }

    /// Starts a phase.
    pub(super) fn begin_phase(&mut self) {
        let now = self.world.now();
        self.phase_started = now;
        self.last_change = now;
        self.last_tables = self.tables().clone();
        for (_, task_counts) in &mut self.services {
            *task_counts = TaskCounts {
                before: task_counts.now,
                fewest: task_counts.now,
                now: task_counts.now,
                since: now,
            };
        }
    }

    /// Runs until nothing changes any more. Returns false on timeout.
    pub(super) fn settle(&mut self) -> Result<bool, StackSimError> {
        loop {
            let quiet = self.world.now().since(self.last_change);
            if quiet >= self.settle_time || (quiet >= SETTLE_TIME_MIN && self.has_nothing_to_do()) {
                return Ok(true);
            }
            if self.world.now() > self.phase_started + PHASE_MAX {
                return Ok(false);
            }
            self.wait(CHECK_PERIOD)?;
        }
    }

    /// Returns whether the leader has taken everything as far as it can. Work that waits only for a timer is not
    /// detected here; the longer settle time covers it.
    fn has_nothing_to_do(&self) -> bool {
        let tables = self.tables();
        let is_down = |node: &NodeId| {
            tables
                .node(*node)
                .is_none_or(|node| node.status.state == NodeState::Down)
        };
        let is_updated = |service: &Service| {
            let state = service.update_status.as_ref().map(|status| status.state);
            !matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted))
        };
        self.world.leader().is_some()
            && self.lost.iter().all(is_down)
            && tables.services().all(|service| is_updated(service))
            && tables.tasks().all(|task| self.is_settled(task))
    }

    fn is_settled(&self, task: &Task) -> bool {
        let is_on_lost_node = task.node.is_some_and(|node| self.lost.contains(&node));
        if task.status.state.is_terminal() || is_on_lost_node {
            return true;
        }
        match task.status.state {
            TaskState::Running => task.desired == TaskState::Running,
            // A task that has no node, and an error that says why, cannot get any further.
            state => state < TaskState::Assigned && !task.status.error.is_empty(),
        }
    }

    /// Returns the time from the start of the phase to the last change.
    pub(super) fn phase_duration(&self) -> Duration {
        self.last_change.since(self.phase_started)
    }

    /// Sends the request that `request` builds from the leader's store. It is rebuilt for each retry, because the store
    /// may change. If `request` returns `None`, nothing is sent and the reply is `Done`. `subject` names the request's
    /// object in an error.
    pub(super) fn send_request(
        &mut self,
        subject: &str,
        request: impl Fn(&Tables) -> Option<ControlRequest>,
    ) -> Result<ControlReply, StackSimError> {
        let until = self.world.now() + NO_LEADER_TIMEOUT;
        loop {
            let Some(request) = request(self.tables()) else {
                return Ok(ControlReply::Done);
            };
            let error = match self.send_once(request)? {
                Some(Ok(Reply::Plane {
                    answer: Answer::Control(reply),
                    ..
                })) => return Ok(reply),
                Some(Err(error)) => error,
                _ => ControlError::new(ControlErrorKind::Unavailable, "no manager responded"),
            };
            let is_transient = matches!(
                error.kind,
                ControlErrorKind::Unavailable | ControlErrorKind::OutOfSequence
            );
            if !is_transient || self.world.now() > until {
                return Err(StackSimError::Rejected {
                    subject: subject.to_owned(),
                    error,
                });
            }
            self.wait(CHECK_PERIOD)?;
        }
    }

    /// Sends a request to the leader, or else to any manager. Returns `None` if there is no manager or no response.
    fn send_once(&mut self, request: ControlRequest) -> Result<Option<Outcome>, StackSimError> {
        let any_manager = || {
            self.world
                .hosts
                .iter()
                .find(|host| host.manager.is_some())
                .map(|host| host.id)
        };
        let Some(to) = self.world.leader().or_else(any_manager) else {
            return Ok(None);
        };
        self.world.scenario.attempt += 1;
        self.world.scenario.response = None;
        let attempt = self.world.scenario.attempt;
        self.world.submit_request(
            Requester::Client { client: 0, attempt },
            to,
            RequestBody::Control(request),
        );
        let deadline = self.world.now() + RESPONSE_TIMEOUT * 3;
        while self.world.scenario.response.is_none() && self.world.now() < deadline {
            self.step()?;
        }
        Ok(self.world.scenario.response.take())
    }
}

/// Converts the configured times to ranges that contain exactly that value.
fn latencies(times: OperationTimes) -> Latencies {
    let exactly = |units: u128| {
        let units = u64::try_from(units).unwrap_or(u64::MAX - 1).max(1);
        units..units + 1
    };
    Latencies {
        // An idle swarm sends little, so batching the managers' inputs saves most of the simulation work.
        wake: 2_000..10_000,
        pull: exactly(times.pull.as_micros()),
        start: exactly(times.start.as_micros()),
        listen: exactly(1),
        stop_millis: exactly(times.stop.as_millis()),
        ignores_stop: 0,
        job_millis: exactly(JOB.as_millis()),
        job_failures_per_mille: 0,
    }
}

/// Returns a time that exceeds anything that the managers or the nodes wait for.
fn settle_time(config: &StackSimConfig) -> Duration {
    let delay = |spec: &ServiceSpec| {
        let delays = [
            spec.update.delay,
            spec.update.monitor,
            spec.task.restart.delay.unwrap_or_default(),
        ];
        delays.into_iter().max().unwrap_or_default()
    };
    let longest = config.services.iter().map(delay).max().unwrap_or_default();
    SETTLE_TIME + longest + config.times.pull + config.times.start + config.times.stop + JOB
}

/// How long a job runs.
const JOB: Duration = Duration::from_secs(10);
