//! Tests stack releases: their order, their hooks, and their result under faults.
//!
//! A *release* deploys the services of a stack together, and an atomic one is reverted if it fails. A *hook* is a
//! one-off task that runs before its service starts. Tests name a container by its *command*, which is its service and
//! its arguments: `s_api 2` is version 2 of `api` in the stack `s`.
//!
//! The simulator runs a hook as a job, so `job_millis` and `job_failures_per_mille` apply to hooks. `rng.chance` also
//! takes thousandths.
//!
//! `SHOAL_RELEASE_SEEDS=COUNT` runs more seeds.

mod programs;

use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Availability, ControlError, ControlReply, ControlRequest, DEPENDS_ON, Id, OneOff, PortConfig, PortProtocol,
    PublishMode, Release, ReleasePolicy, ReleaseTarget, RevisionId, RevisionState, Rollback, STACK_LABEL, ServiceMode,
    ServiceSpec, StackSpecs, TaskId, TaskState,
};

use super::swarm::{Fault, HOSTS, Swarm, mount};
use crate::network::HostId;
use crate::rng::SimRng;

const ATOMIC: ReleasePolicy = ReleasePolicy {
    is_atomic: true,
    monitor: Duration::from_secs(3),
    timeout: None,
    keeps_secrets: false,
    keeps_failed: false,
    is_compose: false,
};

/// The target of a rollback to the last good revision before the current one.
const PREVIOUS_REVISION: ReleaseTarget = ReleaseTarget::Revision(None);

/// The managers' limit on the length of a stack's history.
const REVISIONS_KEPT: usize = 20;

/// Returns the service `s_NAME`. `needs` is the label of its dependencies, such as `db:healthy`, and may be empty.
fn service(name: &str, version: u32, needs: &str) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: format!("s_{name}"),
        ..ServiceSpec::default()
    };
    spec.labels = [(DEPENDS_ON, needs), (STACK_LABEL, "s")]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into();
    spec.task.container.image = "registry.example/app:1".to_owned();
    spec.task.container.args = vec![version.to_string()];
    spec.update.monitor = Duration::from_millis(100);
    spec
}

// The positions of the services in `stack`. Each entry is a spec and its hooks.
const API: usize = 0;
const DB: usize = 1;
const WORKER: usize = 2;

/// `worker` waits for `api`, which has a hook and waits for `db`.
fn stack(version: u32) -> StackSpecs {
    let hook = OneOff {
        args: vec![format!("hook {version}")],
        ..OneOff::default()
    };
    let services = vec![
        (service("api", version, "db:healthy"), vec![hook]),
        (service("db", version, ""), Vec::new()),
        (service("worker", version, "api:healthy"), Vec::new()),
    ];
    StackSpecs {
        services,
        prune: Some(Vec::new()),
        ..StackSpecs::default()
    }
}

pub(super) fn port(number: u16) -> Vec<PortConfig> {
    vec![PortConfig {
        name: String::new(),
        protocol: PortProtocol::Tcp,
        target_port: 80,
        published_port: number,
        mode: PublishMode::Ingress,
        host_address: None,
    }]
}

struct Releases {
    swarm: Swarm,
    count: u128,
    policy: ReleasePolicy,
}

impl Releases {
    fn new(seed: u64, first: StackSpecs) -> Self {
        let mut swarm = Swarm::form(seed, FormatVersion::CURRENT, "releases");
        swarm.world.latencies.job_failures_per_mille = 0;
        let mut releases = Self {
            swarm,
            count: 0,
            policy: ATOMIC,
        };
        releases.deploy(first);
        assert_eq!(releases.finish(), RevisionState::Succeeded);
        releases
    }

    /// Builds the request for a new release, without sending it.
    fn request(&mut self, target: ReleaseTarget) -> ControlRequest {
        self.count += 1;
        ControlRequest::Release {
            release: Box::new(Release {
                id: RevisionId::from_random(self.count),
                stack: "s".to_owned(),
                policy: self.policy,
                target,
            }),
        }
    }

    fn send(&mut self, target: ReleaseTarget) -> Result<ControlReply, ControlError> {
        let request = self.request(target);
        self.swarm.request(request)
    }

    fn deploy(&mut self, specs: StackSpecs) {
        self.send(ReleaseTarget::Specs(specs)).unwrap();
    }

    fn states(&self) -> Vec<RevisionState> {
        self.swarm
            .tables()
            .unwrap()
            .stack_revisions("s")
            .iter()
            .map(|revision| revision.state)
            .collect()
    }

    fn finish(&mut self) -> RevisionState {
        self.swarm
            .run_until("the release ends", |tables| tables.active_revision("s").is_none());
        self.states().pop().unwrap()
    }

    fn wait_start(&mut self, command: &str) {
        self.swarm.wait_until(command, |swarm| {
            let starts = &swarm.world.scenario.starts;
            starts.iter().any(|start| start.command == command)
        });
    }

    fn host_running(&self, task: TaskId) -> Option<HostId> {
        let mut hosts = self.swarm.world.hosts.iter();
        let host = hosts.find(|host| host.kernel.running().any(|running| running == task))?;
        Some(host.id)
    }

    fn wait_monitoring(&mut self) {
        self.swarm.run_until("all are ready", |tables| {
            tables
                .active_revision("s")
                .is_some_and(|revision| revision.state == RevisionState::Monitoring)
        });
    }

    fn take_starts(&mut self) -> Vec<String> {
        self.swarm
            .world
            .scenario
            .starts
            .drain(..)
            .map(|start| start.command)
            .collect()
    }

    /// Returns `NAME=VERSION` for each service.
    fn versions(&self) -> String {
        let services = self.swarm.tables().unwrap().services();
        let mut all: Vec<_> = services
            .map(|service| {
                format!(
                    "{}={}",
                    &service.spec.name["s_".len()..],
                    service.spec.task.container.args[0]
                )
            })
            .collect();
        all.sort();
        all.join(" ")
    }

    fn crash(&mut self, service: &str) {
        for start in self.swarm.world.scenario.starts.clone() {
            if start.command.starts_with(service) {
                for host in 0..HOSTS {
                    self.swarm
                        .world
                        .on_container_exit(HostId(host), start.task, start.number, 1);
                }
            }
        }
    }

    /// Lets the programs run until the release ends. `exit` gets the command of each running container and the time since
    /// this call, and returns its exit code if it exits now.
    fn finish_with(&mut self, mut exit: impl FnMut(&str, Duration) -> Option<i32>) -> RevisionState {
        let begin = self.swarm.world.now();
        while self
            .swarm
            .tables()
            .is_none_or(|tables| tables.active_revision("s").is_some())
        {
            let elapsed = self.swarm.world.now().since(begin);
            assert!(elapsed < Duration::from_secs(400), "the release does not end");
            for start in self.swarm.world.scenario.starts.clone() {
                if let Some(host) = self.host_running(start.task)
                    && let Some(code) = exit(&start.command, elapsed)
                {
                    self.swarm.world.on_container_exit(host, start.task, start.number, code);
                }
            }
            self.swarm.run_for(Duration::from_millis(500));
        }
        self.states().pop().unwrap()
    }

    /// Lets this command fail each time that it starts, until the release ends.
    fn finish_failing(&mut self, broken: &str) -> RevisionState {
        self.finish_with(|command, _| (command == broken).then_some(1))
    }

    fn update(&mut self, name: &str, change: impl FnOnce(&mut ServiceSpec)) {
        let service = self.swarm.tables().unwrap().service_named(name).unwrap().clone();
        let mut spec = Box::new(service.spec.clone());
        change(&mut spec);
        self.swarm
            .request(ControlRequest::UpdateService {
                service: service.id,
                version: service.meta.version,
                spec,
                rollback: Rollback::No,
            })
            .unwrap();
    }
}

#[test]
fn under_faults_every_release_is_whole_and_no_hook_runs_twice() {
    let seeds = std::env::var("SHOAL_RELEASE_SEEDS").map_or(8, |count| count.parse().unwrap());
    let mut outcomes = Vec::new();
    for seed in 0..seeds {
        let mut rng = SimRng::new(seed);
        let mut releases = Releases::new(seed, stack(1));
        releases.swarm.world.latencies.job_failures_per_mille = 150;
        let mut good = 1;
        for version in 2..6 {
            let request = releases.request(ReleaseTarget::Specs(stack(version)));
            releases.swarm.submit(request.clone());
            for _ in 0..3 {
                let pause = if rng.chance(200) { 0..5 } else { 0..2500 };
                releases.swarm.run_for(rng.millis(pause));
                if rng.chance(150) {
                    releases.crash("s_worker");
                }
                let leader = releases.swarm.world.leader();
                let targets_leader = leader.is_some() && rng.chance(700);
                let random = HostId(rng.index(HOSTS));
                let host = match leader {
                    Some(leader) if targets_leader => leader,
                    Some(_) | None => random,
                };
                let fault = *rng.one_of(&[Fault::Kill, Fault::Partition, Fault::Reboot]).unwrap();
                releases.swarm.inject(host, fault, rng.millis(100..6000));
            }
            // The sender repeats a request whose reply it has not seen.
            while releases.swarm.request(request.clone()).is_err() {
                releases.swarm.run_for(Duration::from_millis(200));
            }
            let outcome = releases.finish();
            if outcome == RevisionState::Succeeded {
                good = version;
            } else {
                assert_eq!(outcome, RevisionState::Reverted, "seed {seed}");
            }
            outcomes.push(outcome);
            assert_eq!(
                releases.versions(),
                format!("api={good} db={good} worker={good}"),
                "seed {seed}"
            );
            let one_good_task_per_service = [good; 3];
            releases.swarm.run_until("only that version runs", |tables| {
                tables
                    .tasks()
                    .filter(|task| task.status.state == TaskState::Running)
                    .map(|task| task.spec.container.args[0].parse())
                    .eq(one_good_task_per_service.map(Ok))
            });
        }
        let starts = releases.take_starts();
        for version in 1..6 {
            let hooks = starts
                .iter()
                .filter(|start| **start == format!("s_api hook {version}"))
                .count();
            let service_started = starts.contains(&format!("s_api {version}"));
            let ended_before_hook = hooks == 0 && !service_started;
            assert!(hooks == 1 || ended_before_hook, "seed {seed}: {starts:?}");
        }
    }
    assert!(outcomes.contains(&RevisionState::Succeeded) && outcomes.contains(&RevisionState::Reverted));
}

#[test]
fn a_release_keeps_its_order_and_a_rollback_runs_no_hook_or_job() {
    let with_job = |version| {
        let mut specs = stack(version);
        let mode = ServiceMode::ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        };
        specs.services.push((
            ServiceSpec {
                mode,
                ..service("seed", version, "api:healthy")
            },
            Vec::new(),
        ));
        specs.services[WORKER].0 = service("worker", version, "seed:completed");
        specs
    };
    let mut releases = Releases::new(1, with_job(1));
    assert_eq!(
        releases.take_starts(),
        ["s_db 1", "s_api hook 1", "s_api 1", "s_seed 1", "s_worker 1"]
    );
    releases.deploy(with_job(1));
    assert_eq!(releases.states().len(), 1);
    let mut second = with_job(2);
    second
        .services
        .push((service("extra", 2, "worker:healthy"), Vec::new()));
    releases.deploy(second);
    releases.finish();
    assert_eq!(
        releases.take_starts(),
        [
            "s_db 2",
            "s_api hook 2",
            "s_api 2",
            "s_seed 2",
            "s_worker 2",
            "s_extra 2"
        ]
    );
    releases.send(PREVIOUS_REVISION).unwrap();
    assert_eq!(releases.finish(), RevisionState::Succeeded);
    assert_eq!(releases.take_starts(), ["s_db 1", "s_api 1", "s_worker 1"]);
    assert_eq!(releases.versions(), "api=1 db=1 seed=1 worker=1");
}

#[test]
fn a_superseding_release_that_fails_returns_to_the_last_good_one() {
    let mut releases = Releases::new(2, stack(1));
    // The hook of version 2 hangs, which keeps its release in progress.
    releases.swarm.world.latencies.job_millis = 100_000..100_001;
    releases.deploy(stack(2));
    releases.wait_start("s_api hook 2");
    releases.deploy(stack(2));
    assert_eq!(releases.states().len(), 2, "repeating the release adds no revision");

    // The hook of version 3 ends at once, but its worker fails.
    releases.swarm.world.latencies.job_millis = 20..21;
    releases.deploy(stack(3));
    releases.wait_monitoring();
    releases.finish_failing("s_worker 3");
    assert_eq!(
        releases.states(),
        [
            RevisionState::Succeeded,
            RevisionState::Superseded,
            RevisionState::Reverted
        ]
    );
    assert_eq!(releases.versions(), "api=1 db=1 worker=1");
    assert!(
        releases
            .send(ReleaseTarget::Revision(Some(2)))
            .unwrap_err()
            .message
            .contains("never applied in full")
    );
}

#[test]
fn an_invalid_release_changes_nothing() {
    let mut releases = Releases::new(3, stack(1));
    let mut cycle = stack(2);
    cycle.services[DB].0 = service("db", 2, "worker");
    let mut same_port = stack(2);
    for (spec, _) in &mut same_port.services {
        spec.endpoint.ports = port(80);
    }
    let mut other_mode = stack(2);
    other_mode.services[WORKER].0.mode = ServiceMode::Global;
    let mut missing = stack(2);
    missing.services.remove(DB);
    let index = releases.swarm.tables().unwrap().index();
    for (specs, expected) in [
        (cycle, "s_db -> s_worker -> s_api -> s_db"),
        (same_port, "port '80' is already in use"),
        (other_mode, "service s_worker: service mode change"),
        (missing, "s_db, which does not exist"),
    ] {
        let error = releases.send(ReleaseTarget::Specs(specs)).unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
    releases.swarm.run_for(Duration::from_secs(1));
    assert_eq!(releases.swarm.tables().unwrap().index(), index);
}

#[test]
fn a_revert_restores_swapped_ports_and_keeps_a_service_that_was_to_be_pruned() {
    let with_ports = |version, ports: [u16; 3]| {
        let mut specs = stack(version);
        for ((spec, _), number) in specs.services.iter_mut().zip(ports) {
            spec.endpoint.ports = port(number);
        }
        specs
    };
    let holders = |releases: &Releases| {
        let tables = releases.swarm.tables().unwrap();
        [80, 81, 82].map(|port| {
            tables
                .service(tables.publisher(PortProtocol::Tcp, port).unwrap())
                .unwrap()
                .spec
                .name
                .clone()
        })
    };
    let mut releases = Releases::new(4, with_ports(1, [80, 81, 82]));
    let mut second = with_ports(2, [81, 80, 82]);
    second.services[WORKER].0.name = "s_renamed".to_owned();
    releases.deploy(second.clone());
    releases.wait_monitoring();
    assert_eq!(holders(&releases), ["s_db", "s_api", "s_renamed"]);
    assert_eq!(releases.finish_failing("s_renamed 2"), RevisionState::Reverted);
    assert_eq!(holders(&releases), ["s_api", "s_db", "s_worker"]);
    releases.deploy(second);
    releases.finish();
    assert_eq!(releases.versions(), "api=2 db=2 renamed=2");
}

#[test]
fn without_atomic_a_failed_hook_stops_only_its_dependents() {
    let mut releases = Releases::new(5, stack(1));
    releases.policy = ReleasePolicy::default();
    releases.swarm.world.latencies.job_failures_per_mille = 1000;
    let mut second = stack(2);
    second.services.push((service("other", 2, "db:healthy"), Vec::new()));
    releases.deploy(second);
    assert_eq!(releases.finish(), RevisionState::Failed);
    assert_eq!(releases.versions(), "api=1 db=2 other=2 worker=1");
}

#[test]
fn scaling_and_a_drain_leave_a_release_running_but_an_update_ends_it() {
    let mut releases = Releases::new(6, stack(1));
    // The release is revision 2. Scaling is a direct change, which the managers only record, as revision 3.
    releases.deploy(stack(2));
    releases.update("s_worker", |spec| spec.mode = ServiceMode::Replicated { replicas: 5 });
    releases.wait_start("s_worker 2");
    assert!(releases.swarm.set_availability(HostId(4), Availability::Drain));
    releases.finish();
    assert_eq!(
        releases.states(),
        [
            RevisionState::Succeeded,
            RevisionState::Succeeded,
            RevisionState::Recorded
        ]
    );
    assert_eq!(
        releases
            .swarm
            .tables()
            .unwrap()
            .service_named("s_worker")
            .unwrap()
            .spec
            .mode,
        ServiceMode::Replicated { replicas: 5 }
    );

    let next_release = releases.states().len();
    releases.deploy(stack(3));
    releases.update("s_api", |spec| spec.task.container.args = vec!["fix".to_owned()]);
    releases.wait_start("s_api fix");
    assert_eq!(releases.states()[next_release], RevisionState::Superseded);
}

#[test]
fn the_history_drops_the_oldest_revisions_with_their_entries() {
    let mut releases = Releases::new(6, stack(1));
    // Each update of the same service adds a revision with one entry.
    for count in 0..REVISIONS_KEPT + 5 {
        releases.update("s_db", |spec| {
            drop(spec.labels.insert("count".to_owned(), count.to_string()))
        });
    }
    assert_eq!(releases.states().len(), REVISIONS_KEPT);
    assert_eq!(
        releases.swarm.tables().unwrap().revision_entries().count(),
        REVISIONS_KEPT
    );
}

#[test]
fn a_release_that_breaks_an_unchanged_service_is_reverted() {
    let mut releases = Releases::new(7, stack(1));
    releases.policy.monitor = Duration::from_secs(30);
    let mut second = stack(1);
    second.services[DB].0 = service("db", 2, "");
    releases.deploy(second);
    releases.wait_monitoring();
    assert_eq!(releases.finish_failing("s_worker 1"), RevisionState::Reverted);
}

#[test]
fn a_failure_at_the_end_of_the_monitor_period_reverts_the_release() {
    let mut releases = Releases::new(11, stack(1));
    releases.policy.monitor = Duration::from_secs(30);
    releases.deploy(stack(2));
    releases.wait_monitoring();
    releases.swarm.run_for(Duration::from_secs(28));
    assert_eq!(releases.finish_failing("s_worker 2"), RevisionState::Reverted);
}

#[test]
fn a_dependency_that_is_down_delays_no_restart() {
    let mut releases = Releases::new(8, stack(1));
    releases
        .swarm
        .request(ControlRequest::RemoveService {
            reference: "s_db".to_owned(),
        })
        .unwrap();
    releases.crash("s_api");
    releases.take_starts();
    releases.wait_start("s_api 1");
    assert_eq!(releases.take_starts(), ["s_api 1"]);
}

#[test]
fn a_hook_runs_where_its_service_has_its_volume() {
    let mut releases = Releases::new(9, stack(1));
    // The hook writes to the volume while the service's old task still runs. Two writers would otherwise fail the test.
    releases.swarm.allows_overlap = true;
    for version in 2..6 {
        let mut specs = stack(version);
        specs.services[API].0.task.container.mounts = vec![mount("data", "/data")];
        releases.deploy(specs);
        assert_eq!(releases.finish(), RevisionState::Succeeded);
        assert_eq!(releases.swarm.copies().len(), 1);
    }
}

#[test]
fn older_managers_refuse_a_release_and_record_no_history() {
    let mut releases = Releases {
        swarm: Swarm::form(10, FormatVersion::V6, "older"),
        count: 0,
        policy: ATOMIC,
    };
    assert!(
        releases
            .send(ReleaseTarget::Specs(stack(1)))
            .unwrap_err()
            .message
            .contains("requires format version 7")
    );
    let mut spec = Box::new(service("db", 1, ""));
    spec.labels.remove(DEPENDS_ON);
    releases.swarm.request(ControlRequest::CreateService { spec }).unwrap();
    assert_eq!(releases.states(), []);
}

#[test]
fn a_reboot_does_not_repeat_a_hook() {
    let mut releases = Releases::new(1, stack(1));
    releases.deploy(stack(2));
    releases.wait_start("s_api hook 2");
    let task = releases.swarm.world.scenario.starts.last().unwrap().task;
    let host = releases.host_running(task).unwrap();
    releases.swarm.inject(host, Fault::Reboot, Duration::from_millis(100));
    assert_eq!(releases.finish(), RevisionState::Reverted);
    assert_eq!(
        releases
            .take_starts()
            .iter()
            .filter(|start| *start == "s_api hook 2")
            .count(),
        1
    );
}
