//! Tests moves and drains of groups. A *group* is a set of services that share data or namespaces, and so run on one
//! node, their *home*. [`Project`] checks that every task finds what all members have written.

use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    BackupAction, ControlError, ControlReply, ControlRequest, FAILOVER_AFTER, HOME_PATHS_ON, HOME_PREFER, MountKind,
    Move, MovePhase, MoveRequest, NAMESPACES, ReleaseTarget, ServiceMode, ServiceSpec, StackSpecs,
};

use super::backups::{FAULTS, assert_has, seconds};
use super::project::{Project, data, labelled, member, specs};
use super::swarm::{Fault, HOSTS, drain_with_volumes};
use crate::host::SimHost;
use crate::network::HostId;
use crate::rng::SimRng;

pub(super) const STANDBY: &str = "shoal.standby";
pub(super) const SOURCE: HostId = HostId(3);
pub(super) const TARGET: HostId = HostId(4);

/// The tasks of [`shop`] that keep running, which are all but the job.
const SHOP_TASKS: usize = 4;

/// Returns a group on the workers: a database, two replicas with a volume each, a job, and a sidecar without data.
pub(super) fn shop() -> Vec<ServiceSpec> {
    let mut web = member("web", &["uploads", "cache-{{.Task.Slot}}"]);
    web.mode = ServiceMode::Replicated { replicas: 2 };
    let mut key = member("key", &["uploads", "keys"]);
    key.mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    let mut sidecar = member("sidecar", &[]);
    sidecar
        .task
        .container
        .labels
        .insert(NAMESPACES.to_owned(), "pid=service:s_db".to_owned());
    let mut services = vec![member("db", &["data", "uploads:ro"]), web, key, sidecar];
    for spec in &mut services {
        spec.task.placement.constraints = vec!["node.role==worker".to_owned()];
    }
    services
}

impl Project {
    /// Releases the services, with the first one's home on [`SOURCE`].
    pub(super) fn up_on_source(&mut self, services: &[ServiceSpec]) {
        let mut services = services.to_vec();
        services[0] = labelled(
            services[0].clone(),
            HOME_PREFER,
            &self.swarm.world.hosts[SOURCE.0].node.to_string(),
        );
        self.up(&services);
    }

    pub(super) fn move_to(&mut self, service: &str, target: HostId) -> Result<ControlReply, ControlError> {
        self.swarm.request(move_request(service, target))
    }

    /// Waits until the host runs this many tasks, and checks that it has every home, task and current volume.
    pub(super) fn expect_on(&mut self, host: HostId, tasks: usize) {
        self.swarm.wait_until("the group runs", |swarm| {
            let runs_as_expected = |other: &SimHost| {
                let expected = if other.id == host { tasks } else { 0 };
                other.kernel.running().count() == expected
            };
            swarm.tables().is_some() && swarm.world.hosts.iter().all(runs_as_expected)
        });
        let tables = self.swarm.tables().unwrap();
        let node = self.swarm.world.hosts[host.0].node;
        assert!(tables.homes().all(|home| home.node == node), "{}", self.swarm.case);
        assert!(
            tables
                .volume_records()
                .all(|record| !record.is_current || record.node == node),
            "{}",
            self.swarm.case
        );
    }

    /// Waits until the newest move has finished, and checks that the whole group is on its home.
    fn settle_move(&mut self, tasks: usize) -> Move {
        self.swarm.wait_until("the move finishes", |swarm| {
            swarm.newest_move().is_some_and(|object| object.is_finished())
        });
        let object = self.swarm.newest_move().unwrap();
        let home = if object.home == self.swarm.world.hosts[SOURCE.0].node {
            SOURCE
        } else {
            TARGET
        };
        self.expect_on(home, tasks);
        object
    }
}

fn move_request(service: &str, target: HostId) -> ControlRequest {
    let subject = MoveRequest::Task {
        reference: service.to_owned(),
    };
    ControlRequest::CreateMove {
        subject,
        target: format!("h{}", target.0),
    }
}

/// Drops the host paths of a generated stack, which the simulator cannot copy, and gives some services a standby copy.
pub(super) fn make_movable(stack: &mut StackSpecs, rng: &mut SimRng) {
    for (spec, _) in &mut stack.services {
        spec.task
            .container
            .mounts
            .retain(|mount| !matches!(mount.kind, MountKind::Bind { .. }));
        if !spec.mode.is_job() && rng.chance(250) {
            spec.labels.insert(STANDBY.to_owned(), "2s".to_owned());
            if rng.chance(400) {
                spec.labels.insert(FAILOVER_AFTER.to_owned(), "1s".to_owned());
            }
        }
    }
}

/// Requests a random move, drain, failover or cancellation, and describes it. Many are refused.
pub(super) fn move_or_fail_over(project: &mut Project, host: HostId, rng: &mut SimRng) -> String {
    let reference = ["s_one", "s_job", "s_two", "s_three", "s_four"][rng.index(5)].to_owned();
    let request = match rng.index(8) {
        0 => ControlRequest::CancelMove {
            reference,
            force: false,
        },
        1 => drain_with_volumes(host),
        2..=4 => move_request(&reference, HostId(rng.index(HOSTS))),
        _ => ControlRequest::RequestBackupAction {
            reference,
            request: BackupAction::Failover { is_forced: false },
        },
    };
    format!("{request:?}: {:?}", project.swarm.request(request.clone()).err())
}

fn shop_on_source(seed: u64) -> Project {
    let mut project = Project::new(seed);
    project.up_on_source(&shop());
    project
}

#[test]
fn any_member_moves_the_whole_group_and_a_finished_job_does_not_run_again() {
    let mut project = shop_on_source(1);
    for (name, target) in [
        ("s_web", TARGET),
        ("s_key", SOURCE),
        ("s_sidecar", TARGET),
        ("s_web.2", SOURCE),
    ] {
        project.move_to(name, target).unwrap();
        assert_has(
            &project.move_to("s_db", target).unwrap_err().message,
            "already being moved",
        );
        let object = project.settle_move(SHOP_TASKS);
        assert_eq!(object.subject.members(), ["s_db", "s_key", "s_sidecar", "s_web"]);
        assert_eq!(
            object.subject.volumes(),
            ["cache-1", "cache-2", "data", "keys", "uploads"]
        );
        assert_eq!(
            (object.phase, project.swarm.copies()),
            (MovePhase::Started, vec![target]),
            "{}",
            object.error
        );
    }
    assert_eq!(
        project
            .swarm
            .world
            .scenario
            .starts
            .iter()
            .filter(|start| start.command.starts_with("s_key"))
            .count(),
        1
    );
}

#[test]
fn a_drained_group_stays_together_after_a_fault_at_every_step() {
    // A run without faults counts the milestones, which are the steps and reports of the move.
    let mut quiet = shop_on_source(0);
    quiet.swarm.submit(drain_with_volumes(SOURCE));
    quiet.settle_move(SHOP_TASKS);
    let mut outcomes = Vec::new();
    for milestone in 1..=quiet.swarm.world.scenario.milestones {
        let mut project = shop_on_source(milestone as u64);
        project.swarm.request(drain_with_volumes(SOURCE)).unwrap();
        project.swarm.wait_until("the milestone is reached", |swarm| {
            swarm.world.scenario.milestones >= milestone
                || swarm.newest_move().is_some_and(|object| object.is_finished())
        });
        // Successive milestones cycle through all pairs of a participant and a fault.
        let participants = [SOURCE, TARGET, project.swarm.world.leader().unwrap()];
        let host = participants[milestone % participants.len()];
        let round = milestone / participants.len();
        let fault = FAULTS[round % FAULTS.len()];
        let fault_ms = if project.swarm.world.rng.chance(500) {
            200
        } else {
            6_000
        };
        project.swarm.inject(host, fault, Duration::from_millis(fault_ms));
        outcomes.push(project.settle_move(SHOP_TASKS).phase);
        assert_eq!(project.swarm.copies().len(), 1, "{}", project.swarm.case);
    }
    assert!(
        outcomes.contains(&MovePhase::Started) && outcomes.contains(&MovePhase::Aborted),
        "{outcomes:?}"
    );
}

#[test]
fn a_source_that_reboots_without_a_manager_starts_no_member() {
    let mut project = shop_on_source(2);
    project.swarm.submit(move_request("s_db", TARGET));
    project.swarm.wait_until("the source is fenced", |swarm| {
        !swarm.world.hosts[SOURCE.0].kernel.data.records.is_empty()
    });
    project.swarm.begin_fault(SOURCE, Fault::Partition);
    project.swarm.begin_fault(SOURCE, Fault::Reboot);
    project.swarm.world.boot(SOURCE);
    project.swarm.run_for(seconds(10));
    assert_eq!(project.swarm.world.hosts[SOURCE.0].kernel.running().count(), 0);
    project.swarm.repair(SOURCE);
    assert_eq!(project.settle_move(SHOP_TASKS).phase, MovePhase::Aborted);
}

#[test]
fn a_release_that_adds_a_member_aborts_the_move_or_follows_it() {
    for (phase, outcome) in [
        (MovePhase::Stopping, MovePhase::Aborted),
        (MovePhase::Committed, MovePhase::Started),
    ] {
        let mut project = shop_on_source(3);
        project.swarm.submit(move_request("s_db", TARGET));
        project.swarm.run_to_phase(phase);
        let mut services = shop();
        services.push(member("new", &["uploads", "own"]));
        project.send(ReleaseTarget::Specs(specs(&services))).unwrap();
        assert_eq!(project.settle_move(SHOP_TASKS + 1).phase, outcome);
        project.finish();
        assert_eq!(project.swarm.copies().len(), 1);
    }
}

#[test]
fn a_forced_cancellation_returns_every_member() {
    let mut project = shop_on_source(4);
    project.swarm.submit(move_request("s_db", TARGET));
    project.swarm.run_to_phase(MovePhase::Committed);
    project.swarm.begin_fault(TARGET, Fault::Reboot);
    project
        .swarm
        .request(ControlRequest::CancelMove {
            reference: "s_web".to_owned(),
            force: true,
        })
        .unwrap();
    project.expect_on(SOURCE, SHOP_TASKS);
    project.swarm.repair(TARGET);
    assert_eq!(project.settle_move(SHOP_TASKS).phase, MovePhase::Abandoned);
}

#[test]
fn a_group_without_data_moves_and_a_removed_one_stays_together() {
    let mut project = Project::new(5);
    project.up_on_source(&[member("proxy", &["/var/run/docker.sock"])]);
    project.move_to("s_proxy", TARGET).unwrap();
    assert_eq!(project.settle_move(1).phase, MovePhase::Started);

    let mut project = shop_on_source(6);
    project.down();
    let Ok(ControlReply::Moves(moves)) = project.swarm.request(drain_with_volumes(SOURCE)) else {
        panic!("no moves")
    };
    assert_eq!(moves.len(), 1);
    project.swarm.run_to_phase(MovePhase::Started);
    let node = moves[0].object.target;
    assert!(
        project
            .swarm
            .tables()
            .unwrap()
            .volume_records()
            .all(|record| record.node == node)
    );
}

#[test]
fn a_service_that_reads_a_path_of_its_node_moves_only_without_the_label() {
    let mut project = Project::new(7);
    let mut services = shop();
    services[1].task.container.mounts.push(data("/srv/media:ro"));
    let source = project.swarm.world.hosts[SOURCE.0].node.to_string();
    services[1].labels.insert(HOME_PATHS_ON.to_owned(), source);
    project.up_on_source(&services);
    for request in [move_request("s_db", TARGET), drain_with_volumes(SOURCE)] {
        assert_has(
            &project.swarm.request(request).unwrap_err().message,
            "--label-rm shoal.home.paths-on s_web",
        );
    }
    services[1].labels.remove(HOME_PATHS_ON);
    project.up(&services);
    project.swarm.request(move_request("s_db", TARGET)).unwrap();
}

#[test]
fn a_move_is_refused_for_host_paths_for_lack_of_room_and_for_an_old_node() {
    let mut project = Project::new(7);
    let mut services = shop();
    services[1].task.container.mounts.push(data("/srv/media"));
    project.up_on_source(&services);
    for request in [move_request("s_db", TARGET), drain_with_volumes(SOURCE)] {
        assert_has(
            &project.swarm.request(request).unwrap_err().message,
            "does not copy the host path /srv/media of s_web",
        );
    }

    // Each task would fit on the target, but not all three.
    let mut services = shop();
    for spec in &mut services[..2] {
        spec.task.resources.reservations.memory_bytes = 1 << 30;
    }
    let mut other = ServiceSpec {
        name: "s_other".to_owned(),
        ..services[0].clone()
    };
    other.labels.clear();
    other.task.container.mounts.clear();
    other.task.resources.reservations.memory_bytes = 2 << 30;
    other.task.placement.constraints = vec!["node.hostname==h4".to_owned()];
    services.push(other);
    project.up(&services);
    assert_has(
        &project.move_to("s_db", TARGET).unwrap_err().message,
        "s_web cannot run on h4",
    );

    project.swarm.world.hosts[TARGET.0].description.format_version = FormatVersion::V12;
    project.swarm.inject(TARGET, Fault::Kill, Duration::from_millis(200));
    project.swarm.run_for(seconds(5));
    assert_has(
        &project.move_to("s_db", TARGET).unwrap_err().message,
        "cannot move a group: upgrade it",
    );
}
