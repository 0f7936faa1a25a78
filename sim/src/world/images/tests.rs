//! Deploys pinned images on a swarm of ten hosts, with the registry, hosts or ports failing. Each test runs several seeds.

use std::time::Duration;

use shoal_manager_core::store::Tables;
use shoal_manager_core::{Answer, Change, Output};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlReply, ControlRequest, HeldImage, Id, ImageDigest, NodeDescription, NodeId, NodeState, ServiceMode,
    ServiceSpec, TaskState,
};
use shoal_worker_core::{Action, WorkerCore};

use crate::event::{Outcome, Reply, RequestBody};
use crate::host::{Requester, SimHost};
use crate::network::HostId;
use crate::rng::SimRng;
use crate::scenario::{Latencies, Scenario};
use crate::trace::Trace;
use crate::world::{World, WorldParts};

const HOSTS: usize = 10;
const MANAGERS: usize = 3;
const SEEDS: std::ops::Range<u64> = 0..6;
const IMAGE: ImageDigest = ImageDigest([1; 32]);

#[derive(Debug, Default)]
struct Deployments {
    response: Option<Outcome>,
    /// The errors of the tasks that were rejected.
    rejections: Vec<String>,
    fetches: usize,
}

impl Scenario for Deployments {
    fn violate(&mut self, invariant: &'static str, found: String) {
        panic!("violated: {invariant}: {found}");
    }

    fn on_client_response(world: &mut World<Self>, _: usize, _: u64, outcome: Outcome) {
        world.scenario.response = Some(outcome);
    }

    fn on_plane_output(&mut self, _: HostId, _: u64, output: &Output) {
        let Output::Changed(set) = output else { return };
        for change in &set.changes {
            if let Change::Task(task) = change {
                let rejected = task
                    .after
                    .iter()
                    .filter(|task| task.status.state == TaskState::Rejected);
                self.rejections.extend(rejected.map(|task| task.status.error.clone()));
            }
        }
    }

    fn on_agent_actions(&mut self, _: &WorkerCore, actions: &[Action]) {
        self.fetches += actions
            .iter()
            .filter(|action| matches!(action, Action::FetchImage { .. }))
            .count();
    }
}

impl World<Deployments> {
    /// Forms a swarm in which the last `old` hosts have format version 4.
    fn formed(seed: u64, old: usize) -> Self {
        let mut rng = SimRng::new(seed);
        let host = |number: usize| {
            let is_new = number < HOSTS - old;
            let description = NodeDescription {
                hostname: format!("h{number}"),
                format_version: if is_new {
                    FormatVersion::CURRENT
                } else {
                    FormatVersion::V4
                },
                peer_address: is_new.then(|| format!("h{number}:2377")),
                ..NodeDescription::default()
            };
            SimHost::new(HostId(number), NodeId::from_random(rng.wide_bits()), description)
        };
        let hosts = (0..HOSTS).map(host).collect();
        let scenario = Deployments::default();
        let latencies = Latencies::FAST;
        let trace = Trace::new(false);
        let parts = WorldParts {
            scenario,
            hosts,
            initial_managers: MANAGERS,
            latencies,
            eager: false,
            rng,
            trace,
        };
        let mut world = Self::new(parts);
        world.run_until("the swarm forms", |world| {
            let ready = |tables: &Tables| {
                tables
                    .nodes()
                    .filter(|node| node.status.state == NodeState::Ready)
                    .count()
            };
            world
                .leader_tables()
                .is_some_and(|tables| tables.members().len() == MANAGERS && ready(tables) == HOSTS)
        });
        world.run_for(3);
        world
    }

    fn leader_tables(&self) -> Option<&Tables> {
        Some(self.hosts[self.leader()?.0].manager.as_ref()?.plane.tables())
    }

    fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let end = self.now() + Duration::from_secs(90);
        while !is_done(self) {
            assert!(
                self.now() < end,
                "timed out waiting until {what}; rejections: {:?}",
                self.scenario.rejections
            );
            self.step();
        }
    }

    fn run_for(&mut self, seconds: u64) {
        let end = self.now() + Duration::from_secs(seconds);
        self.run_until("the time has passed", |world| world.now() >= end);
    }

    fn call(&mut self, request: ControlRequest) -> ControlReply {
        let client = Requester::Client { client: 0, attempt: 0 };
        let leader = self.leader().unwrap();
        self.submit_request(client, leader, RequestBody::Control(request));
        self.run_until("the leader responds", |world| world.scenario.response.is_some());
        match self.scenario.response.take() {
            Some(Ok(Reply::Plane {
                answer: Answer::Control(reply),
                ..
            })) => reply,
            other => panic!("unexpected response {other:?}"),
        }
    }

    fn deploy(&mut self, digest: ImageDigest, mode: ServiceMode, constraint: Option<&str>) {
        let mut spec = ServiceSpec {
            name: format!("web{}", digest.0[0]),
            mode,
            ..ServiceSpec::default()
        };
        spec.task.container.image = format!("app:1@{digest}");
        spec.task.placement.constraints.extend(constraint.map(str::to_owned));
        self.call(ControlRequest::CreateService { spec: Box::new(spec) });
    }

    fn build_on(&mut self, host: HostId) {
        self.registry.lacks.insert(IMAGE);
        self.hosts[host.0].images.insert(IMAGE, HeldImage::default());
        self.feed_images(host);
        self.run_for(1);
    }

    fn wait_for_tasks(&mut self, count: usize) {
        let running = |world: &Self| {
            world
                .hosts
                .iter()
                .map(|host| host.kernel.running().count())
                .sum::<usize>()
        };
        self.run_until(&format!("{count} tasks run"), |world| running(world) == count);
    }

    /// Returns the hosts that are up and have the image.
    fn holders(&self) -> Vec<HostId> {
        self.hosts
            .iter()
            .filter(|host| host.up && host.images.contains_key(&IMAGE))
            .map(|host| host.id)
            .collect()
    }

    fn downloads(&self) -> u32 {
        self.registry.downloads.get(&IMAGE).copied().unwrap_or(0)
    }

    /// Returns the failure domains whose loss would lose an image.
    fn images_at_risk(&mut self) -> Vec<String> {
        let ControlReply::FailuresAnalyzed(survival) = self.call(ControlRequest::Survive { by: String::new() }) else {
            panic!("expected an analysis");
        };
        survival
            .domains
            .iter()
            .flat_map(|domain| domain.images.iter().map(|image| format!("{}: {image}", domain.name)))
            .collect()
    }
}

#[test]
fn ten_nodes_download_an_image_from_the_registry_once() {
    for seed in SEEDS {
        let mut world = World::formed(seed, 0);
        world.deploy(IMAGE, ServiceMode::Global, None);
        world.wait_for_tasks(HOSTS);
        assert_eq!(
            (world.downloads(), world.scenario.fetches),
            (1, HOSTS - 1),
            "seed {seed}"
        );
        world.run_for(1);
        assert!(
            world
                .hosts
                .iter()
                .flat_map(|host| &host.agent)
                .all(|agent| agent.grants.is_empty()),
            "seed {seed}"
        );
    }
}

#[test]
fn losing_the_leader_during_a_deployment_costs_at_most_one_more_download() {
    for seed in SEEDS {
        let mut world = World::formed(seed, 0);
        world.deploy(IMAGE, ServiceMode::Global, None);
        world.run_until("a download begins", |world| world.downloads() > 0);
        world.kill_daemon(world.leader().unwrap(), true);
        world.wait_for_tasks(HOSTS - 1);
        assert!(world.downloads() <= 2, "seed {seed}: {} downloads", world.downloads());
    }
}

#[test]
fn failover_needs_no_registry() {
    for seed in SEEDS {
        let mut world = World::formed(seed, 0);
        world.deploy(IMAGE, ServiceMode::Replicated { replicas: 2 }, None);
        world.wait_for_tasks(2);
        world.run_for(1);
        world.registry.is_down = true;
        world.kill_daemon(world.holders()[0], true);
        world.wait_for_tasks(2);
        assert_eq!((world.downloads(), world.holders().len()), (1, 2), "seed {seed}");
        assert!(
            world.scenario.rejections.is_empty(),
            "seed {seed}: {:?}",
            world.scenario.rejections
        );
    }
}

#[test]
fn a_built_image_reaches_every_node_across_a_leader_change() {
    for seed in SEEDS {
        let mut world = World::formed(seed, 0);
        world.build_on(HostId(5));
        world.deploy(IMAGE, ServiceMode::Global, None);
        world.run_until("a fetch begins", |world| world.scenario.fetches > 0);
        world.kill_daemon(world.leader().unwrap(), true);
        world.wait_for_tasks(HOSTS - 1);
        assert!(
            world.scenario.rejections.is_empty(),
            "seed {seed}: {:?}",
            world.scenario.rejections
        );
    }
}

#[test]
fn a_built_image_is_kept_on_two_nodes() {
    for seed in SEEDS {
        let mut world = World::formed(seed, 0);
        let builder = HostId(5);
        world.build_on(builder);
        world.hosts[builder.0].is_port_blocked = true;
        world.deploy(
            IMAGE,
            ServiceMode::Replicated { replicas: 1 },
            Some("node.hostname==h5"),
        );
        world.wait_for_tasks(1);
        assert_eq!(world.images_at_risk(), ["h5: app:1 of web1"], "seed {seed}");
        world.hosts[builder.0].is_port_blocked = false;
        world.run_until("a spare copy exists", |world| world.holders().len() == 2);
        world.run_for(5);
        let spare = world.holders()[0];
        assert!(
            spare.0 < MANAGERS && world.holders() == [spare, builder],
            "seed {seed}: {:?}",
            world.holders()
        );
        assert!(world.images_at_risk().is_empty(), "seed {seed}");
        world.kill_daemon(spare, true);
        world.run_until("the spare copy is replaced", |world| world.holders().len() == 2);
        for holder in world.holders() {
            assert_eq!(
                world.hosts[holder.0]
                    .kernel
                    .written
                    .assignments
                    .as_ref()
                    .unwrap()
                    .kept_images
                    .len(),
                1
            );
        }
        assert_eq!(world.downloads(), 0, "seed {seed}");
    }
}

#[test]
fn blocked_ports_delay_only_the_first_deployment() {
    for seed in SEEDS {
        let mut world = World::formed(seed, 0);
        for host in world.hosts.iter_mut().skip(MANAGERS) {
            host.is_port_blocked = true;
        }
        world.deploy(IMAGE, ServiceMode::Global, Some("node.role==worker"));
        world.wait_for_tasks(HOSTS - MANAGERS);
        let fetches = world.scenario.fetches;
        world.deploy(ImageDigest([2; 32]), ServiceMode::Global, Some("node.role==worker"));
        world.wait_for_tasks(2 * (HOSTS - MANAGERS));
        assert_eq!(world.scenario.fetches, fetches, "seed {seed}");
        assert!(
            world.scenario.rejections.is_empty(),
            "seed {seed}: {:?}",
            world.scenario.rejections
        );
    }
}

#[test]
fn old_nodes_pull_for_themselves() {
    let mut world = World::formed(0, 3);
    world.deploy(IMAGE, ServiceMode::Global, None);
    world.wait_for_tasks(HOSTS);
    assert_eq!(world.downloads(), 1 + 3);
}

#[test]
fn a_task_is_rejected_with_a_remedy_if_its_image_is_nowhere() {
    let mut world = World::formed(0, 0);
    world.registry.lacks.insert(IMAGE);
    world.deploy(IMAGE, ServiceMode::Replicated { replicas: 1 }, None);
    world.run_until("the task is rejected", |world| !world.scenario.rejections.is_empty());
    let error = &world.scenario.rejections[0];
    assert!(
        error.starts_with("manifest unknown; no other node can provide the image: make it"),
        "{error}"
    );
}
