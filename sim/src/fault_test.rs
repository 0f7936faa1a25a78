//! The fault-injection test. Clients make random changes, hosts and networks fail, and invariants are checked after
//! every step. Once faults stop, the swarm must converge to what the clients requested and stay there.
//!
//! - [`clients`] and [`cas_clients`] send the requests that [`client`] generates.
//! - [`faults`] injects faults, and [`departures`] those in which a daemon or a host goes away in order.
//! - [`attachments`] attaches and detaches standalone containers.
//! - [`phases`] decides when the run ends.
//! - [`check`] checks the invariants.
//! - [`runner`] runs many seeds in parallel.

mod attachments;
mod cas_clients;
pub(crate) mod check;
pub(crate) mod client;
mod clients;
mod departures;
mod faults;
mod phases;
pub mod runner;

use std::time::Duration;

use shoal_manager_core::store::Tables;
use shoal_manager_core::{Answer, Output, RequestId};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ClusterSpec, GenericAmount, GenericResources, Id, NODE_GRACE_PERIOD, NodeDescription, NodeId, NodeState, Platform,
    Plugin, ResourceReservations, Task, TaskId, TaskState, Timestamp,
};
use shoal_worker_core::{Action, WorkerCore};

use crate::event::{Event, Outcome};
use crate::host::SimHost;
use crate::limits::{
    CAS_CLIENTS, CLIENTS, EVENTS, FORMATION_MAX, HOSTS, MANAGERS, OPEN_REQUESTS, RACK, RECENTLY_UNREACHABLE, STEPS,
};
use crate::network::HostId;
use crate::rng::SimRng;
use crate::scenario::{Latencies, Scenario};
use crate::trace::Trace;
use crate::world::{World, WorldParts};
pub use check::Violation;
use check::{Checks, secrets};
use client::{CasClient, Client, exits_soon, listen_delay};
use faults::Faults;
use phases::Phase;

/// The configuration of one fault test run.
#[derive(Debug, Clone, Copy)]
pub struct WorldConfig {
    /// The random seed, which determines the whole run.
    pub seed: u64,
    /// Whether faults are injected.
    pub fault_mode: FaultMode,
    /// Whether events are printed.
    pub trace: bool,
}

/// Whether a run injects faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultMode {
    /// Clients make changes, and nothing fails.
    Quiet,
    /// Faults of every kind are injected for a while.
    Faulty,
}

/// The fault test scenario: its clients, faults and checkers.
#[derive(Debug)]
pub(crate) struct FaultTest {
    clients: Vec<Client>,
    cas_clients: Vec<CasClient>,
    checks: Checks,
    phase: Phase,
    fault_mode: FaultMode,
    faults: Faults,
    theme: Theme,
}

/// Biases that make a run focus on certain behaviour.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Theme {
    /// Most services are constrained to one rack, which clients and faults concentrate on.
    pub(crate) crowded: bool,
    /// Every second service is at-most-one, and hosts lose their leases.
    pub(crate) leased: bool,
}

/// The result of one step.
#[derive(Debug, Clone, PartialEq, Eq)]
enum StepReport {
    /// The run continues.
    Progress,
    /// The swarm has converged and stayed steady, so the run is over.
    Settled,
    /// An invariant was violated.
    Violated(Violation),
}

impl World<FaultTest> {
    /// Creates hosts that are not in a swarm yet. The first one is about to create it.
    fn for_fault_test(config: WorldConfig) -> Self {
        let mut rng = SimRng::new(config.seed);
        // Half of all runs have synchronized clocks. In the others they differ by up to a second, or by hours.
        let skew = [1, 1, 1_000_000_000, 7_200_000_000_000][rng.index(4)];
        let drifting = rng.chance(250);
        let host = |number| {
            let node = NodeId::from_random(rng.wide_bits());
            let offset = rng.number(0..skew);
            // In some runs clocks drift, by up to 9%.
            let rate = if drifting {
                i64::try_from(rng.number(0..180)).unwrap_or(0) - 90
            } else {
                0
            };
            SimHost {
                clock_offset: i64::try_from(offset).unwrap_or(0),
                clock_rate: rate,
                ..SimHost::new(HostId(number), node, description(number))
            }
        };
        let hosts = (0..HOSTS).map(host).collect();
        let eager = rng.chance(250);
        let theme = Theme {
            crowded: rng.chance(500),
            leased: rng.chance(250),
        };
        let scenario = FaultTest {
            clients: (0..CLIENTS)
                .map(|number| Client::new(number, rng.fork(), theme))
                .collect(),
            cas_clients: (0..CAS_CLIENTS)
                .map(|number| CasClient::new(number, rng.fork()))
                .collect(),
            checks: Checks::new(),
            phase: Phase::Forming { by: Timestamp(0) },
            fault_mode: config.fault_mode,
            faults: Faults::new(&mut rng, theme),
            theme,
        };
        let trace = Trace::new(config.trace);
        let mut world = Self::new(WorldParts {
            scenario,
            hosts,
            initial_managers: MANAGERS,
            latencies: Latencies::FAST,
            eager,
            rng,
            trace,
        });
        world.queue.schedule(Duration::from_secs(2), Event::Check);
        world.scenario.phase = Phase::Forming {
            by: world.now() + FORMATION_MAX,
        };
        world
    }

    /// Runs the next event and checks the invariants.
    fn step_and_check(&mut self) -> StepReport {
        self.step();
        if self.steps() > STEPS || self.queue.len() > EVENTS || self.queue.is_empty() {
            let text = format!("{} steps, {} events scheduled", self.steps(), self.queue.len());
            self.scenario.violate("work is bounded", text);
        }
        self.check_deleted_tasks();
        match self.scenario.checks.violation() {
            Some(violation) => StepReport::Violated(violation.clone()),
            None if self.scenario.phase == Phase::Settled => StepReport::Settled,
            None => StepReport::Progress,
        }
    }

    /// Runs to the end.
    ///
    /// # Errors
    /// Returns the first violation.
    fn run(&mut self) -> Result<(), Violation> {
        loop {
            match self.step_and_check() {
                StepReport::Progress => {}
                StepReport::Settled => return Ok(()),
                StepReport::Violated(violation) => return Err(violation),
            }
        }
    }

    /// Returns a human-readable summary of what the run did.
    fn summary(&self) -> String {
        format!(
            "{}, {} runs of jobs",
            self.fault_rates.stats,
            self.scenario.checks.history.committed().runs
        )
    }

    /// Checks that when a task is stopped as drained, no host still routes connections to it or has a request open to it.
    /// Hosts that were recently unreachable are exempt, because the leader did not wait for them. Without faults, no
    /// running task is stopped in any other way while it has an open request.
    ///
    /// *Drained* refers to connections, not to a node's availability: no node sends the task new ones any more.
    fn check_drained(&mut self, host: HostId, task: TaskId) {
        let stopping_host = &self.hosts[host.0];
        let Some(assignments) = stopping_host.agent.as_ref().map(|agent| agent.core.assignments()) else {
            return;
        };
        let Some(service) = assignments.tasks.get(&task).map(|assigned| assigned.task.service) else {
            return;
        };
        let is_drained = assignments.drained.contains_key(&task);
        let now = self.queue.now();
        let committed = self.scenario.checks.history.committed();
        let is_running = committed
            .tasks
            .get(&task)
            .is_some_and(|task| task.status.state == TaskState::Running);
        let must_finish_requests = is_drained || (is_running && self.scenario.fault_mode == FaultMode::Quiet);
        if !must_finish_requests {
            return;
        }
        let nodes = &committed.nodes;
        let was_reachable = |node| {
            let status = nodes.get(&node).map(|node| &node.status);
            status.is_some_and(|status| {
                status.state == NodeState::Ready && now.since(status.since) > RECENTLY_UNREACHABLE
            })
        };
        let routes_to_task = |other: &&SimHost| {
            let services = other.kernel.services.as_ref();
            was_reachable(other.node) && services.is_some_and(|services| services.routes_to(service, task))
        };
        let has_request = |other: &&SimHost| {
            was_reachable(other.node) && other.kernel.open_requests.get(&task).is_some_and(|end| *end > now)
        };
        if let Some(other) = self.hosts.iter().find(has_request) {
            let found = format!("{host:?} stops {task}, to which {:?} has a request open", other.id);
            self.scenario
                .violate("open requests finish before the stop signal", found);
        } else if is_drained && let Some(other) = self.hosts.iter().find(routes_to_task) {
            let found = format!(
                "{host:?} stops {task}, to which {:?} still routes connections",
                other.id
            );
            self.scenario.violate("a drained task gets no connections", found);
        }
    }

    /// Checks that a task is deleted only after its container has stopped, unless it was evicted because it no longer
    /// fits its node.
    fn check_deleted_tasks(&mut self) {
        for task in self.scenario.checks.history.take_deleted() {
            let runs_container = |host: &&SimHost| {
                host.kernel
                    .containers
                    .get(&task.id)
                    .is_some_and(|container| container.is_running())
            };
            let Some(host) = self.hosts.iter().find(runs_container).map(|host| host.id) else {
                continue;
            };
            if !self.scenario.checks.history.committed().is_evicted(&task) {
                let found = format!(
                    "{} of {} was deleted, but {host:?} still runs its container",
                    task.id, task.service_name
                );
                self.scenario
                    .violate("a task is deleted only after it has stopped", found);
            }
        }
    }

    /// Checks that no other task of an at-most-one service is running anywhere.
    fn check_at_most_one(&mut self, host: HostId, task: TaskId) {
        let Some((_, service)) = at_most_one_tasks(&self.hosts[host.0]).find(|(found, _)| *found == task) else {
            return;
        };
        let duplicate = self.hosts.iter().find_map(|other_host| {
            let (other, _) = at_most_one_tasks(other_host).find(|(id, name)| *name == service && *id != task)?;
            Some((other_host.id, other))
        });
        if let Some((at, other)) = duplicate {
            let found = format!("{host:?} starts {task} of service {service} while {other} runs on {at:?}");
            self.scenario.violate("at most one runs", found);
        }
    }
}

/// Returns the description of a host.
fn description(number: usize) -> NodeDescription {
    let disk = if number.is_multiple_of(3) { "ssd" } else { "hdd" };
    let rack = if RACK.contains(&number) { "a" } else { "b" };
    NodeDescription {
        hostname: format!("h{number}"),
        platform: Platform {
            architecture: "x86_64".to_owned(),
            os: "linux".to_owned(),
        },
        resources: ResourceReservations {
            nano_cpus: 8_000_000_000,
            memory_bytes: 16 << 30,
        },
        generic: if number.is_multiple_of(2) {
            [(
                "gpu".to_owned(),
                GenericAmount::Names(["a", "b"].map(str::to_owned).into()),
            )]
            .into()
        } else {
            GenericResources::new()
        },
        engine_version: "1".to_owned(),
        format_version: FormatVersion::CURRENT,
        peer_address: Some(format!("h{number}:2377")),
        engine_labels: [("disk", disk), ("rack", rack)]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
        plugins: ["host", "overlay"]
            .map(|name| Plugin {
                kind: "Network".to_owned(),
                name: name.to_owned(),
            })
            .into(),
        ..NodeDescription::default()
    }
}

/// Returns the at-most-one tasks that run on a host, with their service names.
fn at_most_one_tasks(host: &SimHost) -> impl Iterator<Item = (TaskId, &str)> {
    let running = host
        .kernel
        .containers
        .iter()
        .filter(|(_, container)| container.is_running());
    running.filter_map(|(task, container)| Some((*task, container.at_most_one_service.as_deref()?)))
}

impl Scenario for FaultTest {
    /// Long requests stop with the faults, because each one delays an update that must converge in time.
    fn open_requests(&self) -> Option<(u32, u64)> {
        self.phase.is_chaos().then_some(OPEN_REQUESTS)
    }

    fn violate(&mut self, invariant: &'static str, found: String) {
        self.checks.violate(invariant, found);
    }

    /// The compare-and-swap clients are numbered after the `CLIENTS` ordinary ones, here and in `Event::Client`.
    fn on_client_response(world: &mut World<Self>, client: usize, attempt: u64, outcome: Outcome) {
        match client.checked_sub(CLIENTS) {
            Some(cas_client) => world.deliver_to_cas_client(cas_client, attempt, outcome),
            None => world.deliver_to_client(client, attempt, outcome),
        }
    }

    fn handle_event(world: &mut World<Self>, event: Event) {
        match event {
            Event::Client { client, attempt } => match client.checked_sub(CLIENTS) {
                Some(cas_client) => world.on_cas_client_timer(cas_client, attempt),
                None => world.on_client_timer(client, attempt),
            },
            Event::Restart { host } => world.restart(host),
            Event::Exit { host, generation } => world.exit_daemon(host, generation),
            Event::PowerOff { host } => world.power_off_when_stopped(host),
            Event::Fault => world.inject_fault(),
            Event::Heal { cut } => world.heal(cut),
            Event::StopFaults => world.stop_faults(),
            Event::StopClients => world.stop_clients(),
            Event::Check => world.check_phase(),
            other => world
                .scenario
                .violate("the world handles its own events", format!("{other:?}")),
        }
    }

    fn settings(rng: &mut SimRng) -> ClusterSpec {
        let mut spec = ClusterSpec::default();
        // Some intervals are short enough that followers also catch up through snapshots.
        spec.raft.snapshot_interval = [20, 100, 500, 5_000][rng.index(4)];
        spec.raft.log_entries_for_slow_followers = [0, 10, 100, 500][rng.index(4)];
        spec.task_history_retention_limit = [0, 1, 5][rng.index(3)];
        // The period is short enough that it often ends within a run.
        spec.labels
            .insert(NODE_GRACE_PERIOD.to_owned(), ["6s", "10s"][rng.index(2)].to_owned());
        spec
    }

    fn is_chaos(&self) -> bool {
        self.phase.is_chaos()
    }

    fn on_plane_start(&mut self, host: HostId, tables: &Tables) {
        self.checks.restarted(host, tables);
    }

    fn on_plane_stop(&mut self, host: HostId) {
        self.checks.history.stopped(host);
    }

    fn on_plane_output(&mut self, host: HostId, raft_id: u64, output: &Output) {
        self.checks.output(host, raft_id, output);
    }

    fn on_plane_reply(&mut self, client: usize, attempt: u64, answer: &Answer, index: u64) {
        if let Some(write) = self
            .clients
            .get(client)
            .and_then(|client| client.acknowledged_write(attempt, answer))
        {
            // The write may be relied on from now on, whether or not the reply reaches its client.
            self.checks.on_write_acknowledged(&write, index);
        }
    }

    fn on_unexpected_reply(&mut self, host: HostId, id: RequestId, requests: u64) {
        self.checks.check_unexpected_reply(host, id, requests);
    }

    fn on_agent_actions(&mut self, core: &WorkerCore, actions: &[Action]) {
        self.checks.record(
            actions
                .iter()
                .map(secrets::check_action)
                .chain([secrets::check_held(core)]),
        );
    }

    fn on_agent_heartbeat(world: &mut World<Self>, host: HostId) {
        world.change_attachments(host);
    }

    fn exits_on_its_own(task: &Task) -> bool {
        task.job_iteration.is_some() || exits_soon(task)
    }

    fn listen_delay(task: &Task) -> Duration {
        listen_delay(task)
    }

    fn on_task_stop(world: &mut World<Self>, host: HostId, task: TaskId) {
        world.check_drained(host, task);
    }

    fn on_task_start(world: &mut World<Self>, host: HostId, task: TaskId) {
        world.check_at_most_one(host, task);
    }
}
