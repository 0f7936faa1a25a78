//! Injects one fault into a converged swarm, and checks what happens to the host's tasks and when.

use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::store::Slot;
use shoal_proto::model::{NODE_GRACE_PERIOD, NodeState, RESCHEDULE_AFTER, Task, TaskState, Timestamp};

use super::super::client::exits_soon;
use super::super::{FaultMode, FaultTest, WorldConfig};
use crate::limits::MANAGERS;
use crate::network::HostId;
use crate::world::World;

/// Three missed heartbeats, plus one round of simulated probes and the drift of the leader's clock.
const FAILOVER: Duration = Duration::from_secs(4);

/// A converged swarm, one of its hosts, and that host's replicated tasks.
struct Fixture {
    world: World<FaultTest>,
    host: HostId,
    tasks: Vec<Arc<Task>>,
    grace: Duration,
}

impl Fixture {
    /// Selects the leader, or else a worker that has tasks.
    fn new(on_leader: bool) -> Self {
        (0..20)
            .find_map(|seed| Self::from_seed(seed, on_leader))
            .expect("no seed has a suitable host")
    }

    fn from_seed(seed: u64, on_leader: bool) -> Option<Self> {
        let mut world = World::for_fault_test(WorldConfig {
            seed,
            fault_mode: FaultMode::Quiet,
            trace: false,
        });
        world.run().unwrap();
        let committed = world.scenario.checks.history.committed();
        let is_alone_in_slot = |task: &Task| {
            let live = committed
                .tasks
                .values()
                .filter(|other| other.desired <= TaskState::Running);
            live.filter(|other| (other.service, other.slot) == (task.service, task.slot))
                .count()
                == 1
        };
        let tasks_on = |host: HostId| {
            let is_kept = |task: &&Arc<Task>| {
                task.node == Some(world.hosts[host.0].node)
                    && (task.desired, task.status.state) == (TaskState::Running, TaskState::Running)
                    && task.slot != 0
                    && !task.is_at_most_one()
                    && !exits_soon(task)
                    && is_alone_in_slot(task)
                    && !committed.services[&task.service]
                        .spec
                        .labels
                        .contains_key(RESCHEDULE_AFTER)
            };
            committed.tasks.values().filter(is_kept).cloned().collect::<Vec<_>>()
        };
        let is_suitable = |host: &HostId| world.hosts[host.0].raft_id.is_none() && !tasks_on(*host).is_empty();
        let can_elect = committed.nodes.values().filter(|node| node.manager.is_some()).count() >= MANAGERS;
        let host = if on_leader {
            world.leader().filter(|_| can_elect)?
        } else {
            (0..world.hosts.len()).map(HostId).find(is_suitable)?
        };
        let label = &committed.cluster.as_ref()?.spec.labels[NODE_GRACE_PERIOD];
        let grace = Duration::from_secs(label.trim_end_matches('s').parse().unwrap());
        let tasks = tasks_on(host);
        Some(Self {
            world,
            host,
            tasks,
            grace,
        })
    }

    fn state(&self) -> NodeState {
        self.world.scenario.checks.history.committed().nodes[&self.world.hosts[self.host.0].node]
            .status
            .state
    }

    /// Counts the tasks that have a successor in their slot.
    fn replaced(&self) -> usize {
        let all = &self.world.scenario.checks.history.committed().tasks;
        let is_successor = |task: &Task, other: &Task| {
            (other.service, Slot::of(other)) == (task.service, Slot::of(task))
                && other.meta.created_at > task.meta.created_at
                && other.desired <= TaskState::Running
        };
        self.tasks
            .iter()
            .filter(|task| all.values().any(|other| is_successor(task, other)))
            .count()
    }

    /// Counts the pairs of a host and a task to which that host sends connections.
    fn routes(&self) -> usize {
        let sets = self.world.hosts.iter().filter_map(|host| host.kernel.services.as_ref());
        sets.map(|set| {
            self.tasks
                .iter()
                .filter(|task| set.routes_to(task.service, task.id))
                .count()
        })
        .sum()
    }

    /// Runs until `is_done` or for `limit`, and returns whether `is_done` was reached.
    fn run_until(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> bool {
        let end: Timestamp = self.world.now() + limit;
        while !is_done(self) && self.world.now() < end {
            self.world.step();
            assert_eq!(self.world.scenario.checks.violation(), None);
        }
        is_done(self)
    }

    /// Kills the daemon, and checks that its node becomes disconnected within `limit` without having been down.
    fn enter_grace_period(&mut self, limit: Duration) {
        self.world.kill_daemon(self.host, false);
        self.run_until(limit, |fixture| fixture.state() != NodeState::Ready);
        assert_eq!(self.state(), NodeState::Disconnected);
    }

    fn expect_failover(&mut self, limit: Duration) {
        assert!(
            self.run_until(limit, |fixture| fixture.state() == NodeState::Down),
            "{:?} after {limit:?}",
            self.state()
        );
        assert!(self.run_until(Duration::from_secs(1), |fixture| fixture.replaced()
            == fixture.tasks.len()));
    }
}

#[test]
fn tasks_stay_for_the_grace_period_and_are_replaced_after_it() {
    let mut fixture = Fixture::new(false);
    let routes = fixture.routes();
    fixture.enter_grace_period(FAILOVER);
    // The leader's clock may run a tenth fast or slow.
    fixture.run_until(fixture.grace * 8 / 10, |fixture| {
        fixture.state() != NodeState::Disconnected
    });
    assert_eq!((fixture.state(), fixture.replaced()), (NodeState::Disconnected, 0));
    assert!(fixture.routes() >= routes, "the tasks left load balancing");
    fixture.expect_failover(fixture.grace * 4 / 10);
}

#[test]
fn lost_host_fails_over_without_a_grace_period() {
    let mut fixture = Fixture::new(false);
    fixture.world.kill_daemon(fixture.host, true);
    fixture.expect_failover(FAILOVER);
}

#[test]
fn grace_period_ends_when_the_host_is_lost_too() {
    let mut fixture = Fixture::new(false);
    fixture.enter_grace_period(FAILOVER);
    fixture.world.hosts[fixture.host.0].kernel.power_off();
    fixture.expect_failover(FAILOVER);
}

#[test]
fn next_leader_grants_the_grace_period_to_its_predecessor() {
    let mut fixture = Fixture::new(true);
    fixture.enter_grace_period(Duration::from_secs(20));
    fixture.world.boot(fixture.host);
    assert!(fixture.run_until(Duration::from_secs(10), |fixture| fixture.state() == NodeState::Ready));
    assert_eq!(fixture.replaced(), 0);
}

#[test]
fn host_shutdown_starts_the_replacements_at_once() {
    let mut fixture = Fixture::new(false);
    fixture.world.shut_down(fixture.host);
    fixture.expect_failover(Duration::from_millis(500));
    assert!(fixture.run_until(Duration::from_secs(60), |fixture| {
        !fixture.world.hosts[fixture.host.0].up
    }));
}
