//! A world in which everything fails: clients change what they like, hosts and networks break, and checkers look after
//! every step. Once faults have stopped it must become as its clients wished, and stay so.
//!
//! [`clients`] and [`signers`] make requests, which [`client`] thinks of; [`faults`] breaks things; [`guests`] come and go;
//! [`phases`] says when it is over; [`check`] holds all of it to what must hold. [`fleet`] runs many seeds side by side.

pub(crate) mod check;
pub(crate) mod client;
mod clients;
mod faults;
pub mod fleet;
mod guests;
mod phases;
mod signers;

use std::time::Duration;

use shoal_manager_core::store::Tables;
use shoal_manager_core::{Answer, Output, RequestId};
use shoal_proto::model::{
    ClusterSpec, GenericAmount, GenericResources, Id, NodeDescription, NodeId, NodeState, Platform, Plugin,
    ResourceReservations, Task, TaskId, Timestamp,
};
use shoal_worker_core::{Action, WorkerCore};

use crate::draw::Draw;
use crate::event::{Event, Outcome};
use crate::host::Host;
use crate::limits::{CLIENTS, EVENTS, FORMATION_MAX, HEARD_LONG_AGO, HOSTS, MANAGERS, RACK, SIGNERS, STEPS};
use crate::network::HostId;
use crate::scene::{Pace, Scene};
use crate::trace::Trace;
use crate::world::{Parts, World};
pub use check::Violation;
use check::{Checks, payloads};
use client::{Client, Signer, comes_to_an_end};
use faults::Faults;
use phases::Phase;

/// What a trial is made of.
#[derive(Debug, Clone, Copy)]
pub struct WorldConfig {
    /// Everything else follows from it.
    pub seed: u64,
    /// What happens to it.
    pub mood: Mood,
    /// Whether events are printed.
    pub trace: bool,
}

/// What happens to a world.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mood {
    /// Clients make their changes, and nothing fails.
    Quiet,
    /// Everything fails for a while.
    Rough,
}

/// The scene: who asks, what breaks, and who looks.
#[derive(Debug)]
pub(crate) struct Trial {
    clients: Vec<Client>,
    signers: Vec<Signer>,
    checks: Checks,
    phase: Phase,
    mood: Mood,
    faults: Faults,
    theme: Theme,
}

/// What a world has more of than others.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Theme {
    /// Most services are for one rack, where people and faults are busy.
    pub(crate) crowded: bool,
    /// Every other service has one task, of which there may be no second, and hosts lose their leases.
    pub(crate) leased: bool,
}

/// What a step came to.
#[derive(Debug, Clone, PartialEq, Eq)]
enum StepReport {
    /// Something happened.
    Progress,
    /// All is as wished, and stays so: the world is over.
    Settled,
    /// Something happened that must not.
    Violated(Violation),
}

impl World<Trial> {
    /// Hosts without a swarm; the first one is about to make it.
    fn trial(config: WorldConfig) -> Self {
        let mut draw = Draw::new(config.seed);
        // Half of all worlds have clocks that agree; in others they are a second apart, or hours.
        let skew = [1, 1, 1_000_000_000, 7_200_000_000_000][draw.place(4)];
        let drifting = draw.happens(250);
        let host = |number| {
            let node = NodeId::from_random(draw.wide_bits());
            let offset = draw.number(0..skew);
            // Some clocks run fast or slow, by nearly a tenth.
            let rate = if drifting { i64::try_from(draw.number(0..180)).unwrap_or(0) - 90 } else { 0 };
            Host::new(HostId(number), node, description(number), (i64::try_from(offset).unwrap_or(0), rate))
        };
        let hosts = (0..HOSTS).map(host).collect();
        let eager = draw.happens(250);
        let theme = Theme { crowded: draw.happens(500), leased: draw.happens(250) };
        let scene = Trial {
            clients: (0..CLIENTS).map(|number| Client::new(number, draw.fork(), theme)).collect(),
            signers: (0..SIGNERS).map(|number| Signer::new(number, draw.fork())).collect(),
            checks: Checks::new(),
            phase: Phase::Forming { by: Timestamp(0) },
            mood: config.mood,
            faults: Faults::new(&mut draw, theme),
            theme,
        };
        let trace = Trace::new(config.trace);
        let mut world = Self::new(Parts { scene, hosts, managers: MANAGERS, pace: Pace::HASTY, eager, draw, trace });
        world.queue.plan(Duration::from_secs(2), Event::Look);
        world.scene.phase = Phase::Forming { by: world.now() + FORMATION_MAX };
        world
    }

    /// Makes the next event happen, and looks.
    fn look_after_step(&mut self) -> StepReport {
        self.step();
        if self.steps() > STEPS || self.queue.len() > EVENTS || self.queue.is_empty() {
            let text = format!("{} steps, {} events planned", self.steps(), self.queue.len());
            self.scene.violate("work is bounded", text);
        }
        self.check_forgotten();
        match self.scene.checks.violation() {
            Some(violation) => StepReport::Violated(violation.clone()),
            None if self.scene.phase == Phase::Settled => StepReport::Settled,
            None => StepReport::Progress,
        }
    }

    /// Runs to the end.
    ///
    /// # Errors
    /// The first violation.
    fn run(&mut self) -> Result<(), Violation> {
        loop {
            match self.look_after_step() {
                StepReport::Progress => {}
                StepReport::Settled => return Ok(()),
                StepReport::Violated(violation) => return Err(violation),
            }
        }
    }

    /// What the run did, in numbers, for people.
    fn tally(&self) -> String {
        format!("{}, {} runs of jobs", self.climate.tally, self.scene.checks.history.claims().runs)
    }

    /// A stop that rests on the managers' word finds no host that leads connections to the task. Hosts that were not
    /// heard of a while ago were not asked.
    fn check_drained(&mut self, host: HostId, task: TaskId) {
        let of = &self.hosts[host.0];
        let Some(assignments) = of.agent.as_ref().map(|agent| agent.core.assignments()) else { return };
        let Some(service) = assignments.tasks.get(&task).map(|assigned| assigned.task.service) else { return };
        if !assignments.drained.contains_key(&task) {
            return;
        }
        let now = self.queue.now();
        let nodes = &self.scene.checks.history.claims().nodes;
        let heard = |node| {
            let status = nodes.get(&node).map(|node| &node.status);
            status.is_some_and(|status| status.state == NodeState::Ready && now.since(status.since) > HEARD_LONG_AGO)
        };
        let leads = |other: &&Host| {
            let services = other.kernel.services.as_ref();
            heard(other.node) && services.is_some_and(|services| services.leads_to(service, task))
        };
        if let Some(other) = self.hosts.iter().find(leads) {
            let found = format!("{host:?} stops {task}, to which {:?} still leads connections", other.id);
            self.scene.violate("a drained task gets no connections", found);
        }
    }

    /// A task is forgotten once nothing of it runs, except where it was given up because it no longer fits.
    fn check_forgotten(&mut self) {
        for task in self.scene.checks.history.take_forgotten() {
            let is_up = |host: &&Host| host.kernel.containers.get(&task.id).is_some_and(|it| it.is_running());
            let Some(host) = self.hosts.iter().find(is_up).map(|host| host.id) else { continue };
            if !self.scene.checks.history.claims().is_misfit(&task) {
                let found = format!("{} of {} is, and {host:?} runs its container", task.id, task.service_name);
                self.scene.violate("a task is forgotten once it has ended", found);
            }
        }
    }

    /// No other task of its service runs anywhere, if it is to be the only one.
    fn check_only(&mut self, host: HostId, task: TaskId) {
        let Some((_, service)) = only_tasks(&self.hosts[host.0]).find(|(one, _)| *one == task) else { return };
        let others = self.hosts.iter().flat_map(|host| only_tasks(host).map(move |(task, of)| (host.id, task, of)));
        let other = others.into_iter().find(|(_, other, of)| *of == service && *other != task);
        if let Some((at, other, _)) = other {
            let found = format!("{host:?} starts {task} of service {service} while {other} runs on {at:?}");
            self.scene.violate("at most one runs", found);
        }
    }
}

/// What a host says of itself.
fn description(number: usize) -> NodeDescription {
    let disk = if number.is_multiple_of(3) { "ssd" } else { "hdd" };
    let rack = if RACK.contains(&number) { "a" } else { "b" };
    NodeDescription {
        hostname: format!("h{number}"),
        platform: Platform { architecture: "x86_64".to_owned(), os: "linux".to_owned() },
        resources: ResourceReservations { nano_cpus: 8_000_000_000, memory_bytes: 16 << 30 },
        generic: if number.is_multiple_of(2) {
            [("gpu".to_owned(), GenericAmount::Names(["a", "b"].map(str::to_owned).into()))].into()
        } else {
            GenericResources::new()
        },
        engine_version: "1".to_owned(),
        engine_labels: [("disk", disk), ("rack", rack)].map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        plugins: ["host", "overlay"].map(|name| Plugin { kind: "Network".to_owned(), name: name.to_owned() }).into(),
        ..NodeDescription::default()
    }
}

/// Tasks that run on a host and are to be the only ones of their service.
fn only_tasks(host: &Host) -> impl Iterator<Item = (TaskId, &str)> {
    let running = host.kernel.containers.iter().filter(|(_, container)| container.is_running());
    running.filter_map(|(task, container)| Some((*task, container.only.as_deref()?)))
}

impl Scene for Trial {
    fn violate(&mut self, invariant: &'static str, found: String) {
        self.checks.violate(invariant, found);
    }

    fn client_hears(world: &mut World<Self>, client: usize, attempt: u64, outcome: Outcome) {
        match client.checked_sub(CLIENTS) {
            Some(signer) => world.signer_hears(signer, attempt, outcome),
            None => world.client_hears(client, attempt, outcome),
        }
    }

    fn happen(world: &mut World<Self>, event: Event) {
        match event {
            Event::Client { client, attempt } => match client.checked_sub(CLIENTS) {
                Some(signer) => world.signer_goes_on(signer, attempt),
                None => world.client_goes_on(client, attempt),
            },
            Event::Restart { host } => world.restart(host),
            Event::Fault => world.fault(),
            Event::Heal { cut } => world.heal(cut),
            Event::Calm => world.calm(),
            Event::Rest => world.rest(),
            Event::Look => world.look(),
            other => world.scene.violate("the world makes its own events happen", format!("{other:?}")),
        }
    }

    fn settings(draw: &mut Draw) -> ClusterSpec {
        let mut spec = ClusterSpec::default();
        // Often enough that followers are brought up to date by snapshots, too.
        spec.raft.snapshot_interval = [20, 100, 500, 5_000][draw.place(4)];
        spec.raft.log_entries_for_slow_followers = [0, 10, 100, 500][draw.place(4)];
        spec.task_history_retention_limit = [0, 1, 5][draw.place(3)];
        spec
    }

    fn is_chaos(&self) -> bool {
        self.phase.is_chaos()
    }

    fn plane_starts(&mut self, host: HostId, tables: &Tables) {
        self.checks.restarted(host, tables);
    }

    fn plane_stops(&mut self, host: HostId) {
        self.checks.history.stopped(host);
    }

    fn plane_says(&mut self, host: HostId, raft_id: u64, output: &Output) {
        self.checks.output(host, raft_id, output);
    }

    fn plane_answers(&mut self, client: usize, attempt: u64, answer: &Answer, index: u64) {
        if let Some(promise) = self.clients.get(client).and_then(|client| client.promise(attempt, answer)) {
            // Whether the answer reaches its client or not: from now on it may be relied upon.
            self.checks.promised(&promise, index);
        }
    }

    fn plane_answers_nobody(&mut self, host: HostId, id: RequestId, questions: u64) {
        self.checks.answered_unasked(host, id, questions);
    }

    fn agent_acts(&mut self, core: &WorkerCore, actions: &[Action]) {
        self.checks.note(actions.iter().map(payloads::check_action).chain([payloads::check_held(core)]));
    }

    fn agent_beats(world: &mut World<Self>, host: HostId) {
        world.guests_change(host);
    }

    fn ends_by_itself(task: &Task) -> bool {
        task.job_iteration.is_some() || comes_to_an_end(task)
    }

    fn task_stops(world: &mut World<Self>, host: HostId, task: TaskId) {
        world.check_drained(host, task);
    }

    fn task_begins(world: &mut World<Self>, host: HostId, task: TaskId) {
        world.check_only(host, task);
    }
}
