//! The simulated cluster. It owns the hosts, streams, network and clock, and processes one event per step.
//!
//! [`managers`] runs the control planes, [`agents`] and [`executors`] run the workers, and [`streams`] carries frames
//! between them. [`images`] transfers images, [`api`] routes requests to the leader, [`nodes`] admits hosts and applies
//! role changes, and [`fault_rates`] sets how often things fail. The [`Scenario`] provides the clients, the injected
//! faults and the checks.

mod agents;
mod api;
mod data_jobs;
mod executors;
pub(crate) mod fault_rates;
mod health;
mod images;
mod managers;
mod moves;
mod nodes;
mod routes;
mod streams;

use std::collections::BTreeMap;

use shoal_manager_core::SessionId;
use shoal_proto::model::Timestamp;

use crate::event::{DaemonEvent, Event};
use crate::host::SimHost;
use crate::network::{HostId, Network};
use crate::queue::Queue;
use crate::rng::SimRng;
use crate::scenario::{Latencies, Scenario};
use crate::stream::{Direction, Stream};
use crate::trace::Trace;
use fault_rates::FaultRates;
use images::Registry;

/// A simulated swarm and its environment.
#[derive(Debug)]
pub(crate) struct World<S> {
    pub(crate) scenario: S,
    pub(crate) queue: Queue<Event>,
    pub(crate) rng: SimRng,
    pub(crate) network: Network,
    pub(crate) fault_rates: FaultRates,
    pub(crate) hosts: Vec<SimHost>,
    pub(crate) streams: BTreeMap<SessionId, Stream>,
    pub(crate) trace: Trace,
    /// The number of initial managers. They are the first entries of `hosts`.
    initial_managers: usize,
    registry: Registry,
    pub(crate) latencies: Latencies,
    steps: u64,
    /// Whether managers accept inputs while they are still performing outputs.
    eager: bool,
}

/// The arguments of [`World::new`].
#[derive(Debug)]
pub(crate) struct WorldParts<S> {
    pub(crate) scenario: S,
    pub(crate) hosts: Vec<SimHost>,
    /// The number of initial managers. They are the first entries of `hosts`.
    pub(crate) initial_managers: usize,
    pub(crate) latencies: Latencies,
    /// Whether managers accept inputs while they are still performing outputs.
    pub(crate) eager: bool,
    pub(crate) rng: SimRng,
    pub(crate) trace: Trace,
}

impl<S: Scenario> World<S> {
    /// Creates a world whose hosts are not in a swarm yet. The first host is about to bootstrap one.
    pub(crate) fn new(parts: WorldParts<S>) -> Self {
        let WorldParts {
            scenario,
            hosts,
            initial_managers,
            latencies,
            eager,
            rng,
            trace,
        } = parts;
        let mut world = Self {
            scenario,
            queue: Queue::new(Timestamp(1_000_000_000)),
            rng,
            network: Network::new(),
            fault_rates: FaultRates::none(),
            hosts,
            streams: BTreeMap::new(),
            trace,
            initial_managers,
            latencies,
            registry: Registry::default(),
            steps: 0,
            eager,
        };
        world.bootstrap_swarm();
        world
    }

    /// Processes the next event.
    pub(crate) fn step(&mut self) {
        self.steps += 1;
        if let Some(event) = self.queue.take() {
            self.dispatch_event(event);
        }
    }

    /// Returns the simulated time.
    pub(crate) fn now(&self) -> Timestamp {
        self.queue.now()
    }

    /// Returns the number of steps taken so far.
    pub(crate) fn steps(&self) -> u64 {
        self.steps
    }

    /// Returns a digest of everything that has happened.
    pub(crate) fn trace_hash(&self) -> u64 {
        self.trace.value()
    }

    /// Returns the first manager that considers itself the leader.
    pub(crate) fn leader(&self) -> Option<HostId> {
        self.hosts
            .iter()
            .find(|host| host.manager.as_ref().is_some_and(|manager| manager.is_leader()))
            .map(|host| host.id)
    }

    /// Returns the host whose daemon has to handle `event`. The event is delayed while that daemon is suspended.
    fn handling_host(&self, event: &Event) -> Option<HostId> {
        match event {
            Event::Daemon { host, .. } => Some(*host),
            Event::Message { to, .. } => Some(*to),
            Event::Opening { manager, .. } => Some(*manager),
            Event::Request { at, .. } => Some(*at),
            Event::Frames { session, direction } => {
                let stream = self.streams.get(session)?;
                Some(if *direction == Direction::Up {
                    stream.manager
                } else {
                    stream.agent
                })
            }
            _ => None,
        }
    }

    fn dispatch_event(&mut self, event: Event) {
        let suspended_until = self
            .handling_host(&event)
            .map(|host| self.hosts[host.0].suspended_until);
        if let Some(resumes_at) = suspended_until.filter(|resumes_at| *resumes_at > self.queue.now()) {
            return self.queue.schedule_at(resumes_at, event);
        }
        match event {
            Event::Daemon {
                host,
                generation,
                event: daemon_event,
            } => {
                let host_state = &self.hosts[host.0];
                if host_state.up && host_state.generation == generation {
                    self.dispatch_daemon_event(host, daemon_event);
                }
            }
            Event::Message {
                from,
                to,
                message,
                snapshot,
            } => self.on_raft_message(from, to, message, snapshot),
            Event::Opening {
                agent,
                generation,
                attempt,
                manager,
            } => {
                self.on_stream_requested(agent, generation, attempt, manager);
            }
            Event::Frames { session, direction } => self.deliver_frames(session, direction),
            Event::KeepAlive { session } => self.keep_alive(session),
            Event::ContainerExits {
                host,
                task,
                start,
                code,
            } => self.on_container_exit(host, task, start, code),
            Event::LeaseEnd { host } => self.check_lease_expiry(host),
            Event::Request { at, request } => self.on_request_arrived(at, *request),
            Event::Response { requester, outcome } => self.on_response_arrived(requester, outcome),
            Event::Boot { host } => self.boot(host),
            event @ (Event::Client { .. }
            | Event::Restart { .. }
            | Event::Exit { .. }
            | Event::PowerOff { .. }
            | Event::Fault
            | Event::Heal { .. }
            | Event::StopFaults
            | Event::StopClients
            | Event::Check) => S::handle_event(self, event),
        }
    }

    fn dispatch_daemon_event(&mut self, host: HostId, daemon_event: DaemonEvent) {
        match daemon_event {
            DaemonEvent::Tick => self.tick(host),
            DaemonEvent::Wake => self.wake(host),
            DaemonEvent::Perform => self.perform_next_output(host),
            DaemonEvent::Synced => self.on_synced(host),
            DaemonEvent::SnapshotSent { raft_id, outcome } => {
                self.feed_manager(host, shoal_manager_core::Input::SnapshotSent { raft_id, outcome });
            }
            DaemonEvent::Adopt => self.adopt_existing(host),
            DaemonEvent::Saved => self.on_saved(host),
            DaemonEvent::Done { operation } => self.on_operation_done(host, operation),
            DaemonEvent::HealthCheck { task, start } => self.run_health_check(host, task, start),
            DaemonEvent::Timer { at } => self.on_agent_timer(host, at),
            DaemonEvent::Connect { attempt } => self.connect_to_manager(host, attempt),
            DaemonEvent::ConnectFailed { attempt } => self.on_connect_failed(host, attempt),
            DaemonEvent::Redirected { attempt, leader } => self.on_redirected(host, attempt, leader),
            DaemonEvent::Heartbeat { session } => self.send_heartbeat(host, session),
            DaemonEvent::SessionTimeout { session } => self.check_session_timeout(host, session),
            DaemonEvent::Node => self.reconcile_node(host),
        }
    }

    /// Schedules an event for the current generation of a host's daemon. The event is dropped if the daemon restarts
    /// first.
    fn schedule_daemon_event(&mut self, after: std::time::Duration, host: HostId, daemon_event: DaemonEvent) {
        let generation = self.hosts[host.0].generation;
        self.queue.schedule(
            after,
            Event::Daemon {
                host,
                generation,
                event: daemon_event,
            },
        );
    }
}
