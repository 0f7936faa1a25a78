//! The world: owns hosts, streams, the network and the clock, and makes them happen, one event a step.
//!
//! Its parts are in files of their own: [`managers`] runs planes, [`agents`] and [`executors`] run workers, [`streams`]
//! carries frames between them, [`doors`] carries questions to the leader, [`nodes`] has hosts admitted and follow their
//! roles, [`climate`] says how hard it is on them. Who asks, what breaks and who looks is the [`Scene`]'s.

mod agents;
pub(crate) mod climate;
mod doors;
mod executors;
mod health;
mod managers;
mod nodes;
mod streams;

use std::collections::BTreeMap;

use shoal_manager_core::SessionId;
use shoal_proto::model::Timestamp;

use crate::draw::Draw;
use crate::event::{Daemon, Event};
use crate::host::Host;
use crate::network::{HostId, Network};
use crate::queue::Queue;
use crate::scene::{Pace, Scene};
use crate::stream::{Direction, Stream};
use crate::trace::Trace;
use climate::Climate;

/// A swarm and its surroundings.
#[derive(Debug)]
pub(crate) struct World<S> {
    pub(crate) scene: S,
    pub(crate) queue: Queue<Event>,
    pub(crate) draw: Draw,
    pub(crate) network: Network,
    pub(crate) climate: Climate,
    pub(crate) hosts: Vec<Host>,
    pub(crate) streams: BTreeMap<SessionId, Stream>,
    pub(crate) trace: Trace,
    /// The first hosts, so many, are managers from the start.
    managers: usize,
    pace: Pace,
    steps: u64,
    /// Managers take inputs while they perform outputs.
    eager: bool,
}

/// What a world is made of.
#[derive(Debug)]
pub(crate) struct Parts<S> {
    pub(crate) scene: S,
    pub(crate) hosts: Vec<Host>,
    /// The first hosts, so many, are managers from the start.
    pub(crate) managers: usize,
    pub(crate) pace: Pace,
    /// Managers take inputs while they perform outputs.
    pub(crate) eager: bool,
    pub(crate) draw: Draw,
    pub(crate) trace: Trace,
}

impl<S: Scene> World<S> {
    /// Hosts without a swarm; the first one is about to make it.
    pub(crate) fn new(parts: Parts<S>) -> Self {
        let Parts { scene, hosts, managers, pace, eager, draw, trace } = parts;
        let mut world = Self {
            scene,
            queue: Queue::new(Timestamp(1_000_000_000)),
            draw,
            network: Network::new(),
            climate: Climate::calm(),
            hosts,
            streams: BTreeMap::new(),
            trace,
            managers,
            pace,
            steps: 0,
            eager,
        };
        world.form();
        world
    }

    /// Makes the next event happen.
    pub(crate) fn step(&mut self) {
        self.steps += 1;
        if let Some(event) = self.queue.take() {
            self.happen(event);
        }
    }

    /// The world's time.
    pub(crate) fn now(&self) -> Timestamp {
        self.queue.now()
    }

    /// Events so far.
    pub(crate) fn steps(&self) -> u64 {
        self.steps
    }

    /// A digest of all that happened.
    pub(crate) fn trace_hash(&self) -> u64 {
        self.trace.value()
    }

    /// The manager that leads, as it knows itself.
    pub(crate) fn leader(&self) -> Option<HostId> {
        self.hosts.iter().find(|host| host.manager.as_ref().is_some_and(|it| it.leads())).map(|host| host.id)
    }

    /// The daemon that an event needs, which may sleep.
    fn awaited(&self, event: &Event) -> Option<HostId> {
        match event {
            Event::Daemon { host, .. } => Some(*host),
            Event::Message { to, .. } => Some(*to),
            Event::Opening { manager, .. } => Some(*manager),
            Event::Asked { at, .. } => Some(*at),
            Event::Frames { session, direction } => {
                let stream = self.streams.get(session)?;
                Some(if *direction == Direction::Up { stream.manager } else { stream.agent })
            }
            _ => None,
        }
    }

    fn happen(&mut self, event: Event) {
        let asleep = self.awaited(&event).map(|host| self.hosts[host.0].asleep_until);
        if let Some(wakes) = asleep.filter(|wakes| *wakes > self.queue.now()) {
            return self.queue.plan_at(wakes, event);
        }
        match event {
            Event::Daemon { host, generation, what } => {
                let of = &self.hosts[host.0];
                if of.up && of.generation == generation {
                    self.happen_to(host, what);
                }
            }
            Event::Message { from, to, message, snapshot } => self.message_arrives((from, to), message, snapshot),
            Event::Opening { agent, generation, attempt, manager } => {
                self.opening_arrives(agent, generation, attempt, manager);
            }
            Event::Frames { session, direction } => self.frames_arrive(session, direction),
            Event::KeepAlive { session } => self.keep_alive(session),
            Event::Ends { host, task, start, code } => self.container_ends(host, task, start, code),
            Event::LeaseEnd { host } => self.lease_ends(host),
            Event::Asked { at, question } => self.asked(at, *question),
            Event::Answered { asker, outcome } => self.answered(asker, outcome),
            Event::Boot { host } => self.boot(host),
            event @ (Event::Client { .. }
            | Event::Restart { .. }
            | Event::Fault
            | Event::Heal { .. }
            | Event::Calm
            | Event::Rest
            | Event::Look) => S::happen(self, event),
        }
    }

    fn happen_to(&mut self, host: HostId, what: Daemon) {
        match what {
            Daemon::Tick => self.tick(host),
            Daemon::Wake => self.wake(host),
            Daemon::Perform => self.perform(host),
            Daemon::Synced => self.synced(host),
            Daemon::SnapshotSent { raft_id, outcome } => {
                self.feed(host, shoal_manager_core::Input::SnapshotSent { raft_id, outcome });
            }
            Daemon::Adopt => self.adopt(host),
            Daemon::Saved => self.saved(host),
            Daemon::Done { operation } => self.operation_done(host, operation),
            Daemon::HealthCheck { task, start } => self.try_health(host, task, start),
            Daemon::Timer { at } => self.agent_timer(host, at),
            Daemon::Seek { attempt } => self.seek(host, attempt),
            Daemon::SeekFailed { attempt } => self.seek_failed(host, attempt),
            Daemon::Redirected { attempt, leader } => self.redirected(host, attempt, leader),
            Daemon::Beat { session } => self.beat(host, session),
            Daemon::Silence { session } => self.silence(host, session),
            Daemon::Node => self.node_turn(host),
        }
    }

    /// Plans something for a daemon, in its present life.
    fn plan(&mut self, after: std::time::Duration, host: HostId, what: Daemon) {
        let generation = self.hosts[host.0].generation;
        self.queue.plan(after, Event::Daemon { host, generation, what });
    }
}
