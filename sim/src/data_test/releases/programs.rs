//! Tests stack releases of programs that behave like real ones: they exit until their database listens, run migrations
//! and upgrade their files.
//!
//! A command such as `s_app 2` names the containers of version 2 of `app`. The closure of `finish_with` plays the
//! programs: it returns an exit code to end a container, or `None` to leave it running.

use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    FailureAction, HealthCheck, MountKind, ReleaseFailure, ReleaseTarget, RestartCondition, RevisionState, ServiceMode,
    ServiceSpec, StackSpecs, UpdateOrder, UpdateState,
};

use super::{ATOMIC, Releases, service};
use crate::data_test::swarm::{Fault, Swarm, mount};

const JOB: ServiceMode = ServiceMode::ReplicatedJob {
    max_concurrent: 1,
    total_completions: 1,
};

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// A service whose image changes with its version.
fn program(name: &str, version: u32, needs: &str) -> ServiceSpec {
    let mut spec = service(name, version, needs);
    spec.task.container.image = format!("registry.example/{name}:{version}");
    spec.update.monitor = seconds(2);
    spec.rollback.monitor = seconds(2);
    spec
}

fn with_health_check(mut spec: ServiceSpec) -> ServiceSpec {
    let test = vec!["CMD".to_owned(), "true".to_owned()];
    spec.task.container.health_check = Some(HealthCheck {
        test,
        ..HealthCheck::default()
    });
    spec
}

fn with_data(mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.container.mounts = vec![mount("data", "/data")];
    spec.task.placement.constraints = vec!["node.hostname==h3".to_owned()];
    spec
}

fn without_restarts(mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.restart.condition = RestartCondition::None;
    spec
}

/// What `shoal up` sends.
fn project<const N: usize>(services: [ServiceSpec; N]) -> StackSpecs {
    StackSpecs {
        services: services.map(|spec| (spec, Vec::new())).into(),
        reruns: true,
        ..StackSpecs::default()
    }
}

impl Releases {
    fn empty(seed: u64, version: FormatVersion) -> Self {
        let mut swarm = Swarm::form(seed, version, "programs");
        swarm.world.latencies.job_failures_per_mille = 0;
        swarm.allows_overlap = true;
        Self {
            swarm,
            count: 0,
            policy: ATOMIC,
        }
    }

    fn failure(&self) -> ReleaseFailure {
        self.swarm
            .tables()
            .unwrap()
            .stack_revisions("s")
            .pop()
            .unwrap()
            .failure
            .clone()
            .unwrap()
    }

    fn count_starts(&self, command: &str) -> usize {
        self.swarm
            .world
            .scenario
            .starts
            .iter()
            .filter(|start| start.command == command)
            .count()
    }

    fn update_state(&self, name: &str) -> UpdateState {
        self.swarm
            .tables()
            .unwrap()
            .service_named(name)
            .unwrap()
            .update_status
            .as_ref()
            .unwrap()
            .state
    }
}

#[test]
fn a_program_may_exit_until_a_database_without_a_health_check_listens() {
    let specs = |version| project([program("app", version, "db"), program("db", version, "")]);
    let mut releases = Releases::empty(1, FormatVersion::CURRENT);
    for version in 1..3 {
        let app = format!("s_app {version}");
        releases.deploy(specs(version));
        releases.wait_start(&app);
        releases
            .swarm
            .inject(releases.swarm.world.leader().unwrap(), Fault::Kill, seconds(2));
        let state = releases.finish_with(|command, time| (command == app && time < seconds(70)).then_some(1));
        assert_eq!(state, RevisionState::Succeeded);
        assert!(releases.count_starts(&app) > 10);
        assert_eq!(releases.count_starts(&format!("s_db {version}")), 1);
    }
    assert_eq!(releases.update_state("s_app"), UpdateState::Completed);
}

#[test]
fn a_program_and_a_job_may_exit_for_as_long_as_a_health_check_is_pending() {
    let mut releases = Releases::empty(2, FormatVersion::CURRENT);
    releases.swarm.world.latencies.listen = 150_000_000..150_000_001;
    releases.swarm.world.latencies.job_millis = 2000..2001;
    let job = ServiceSpec {
        mode: JOB,
        ..program("seed", 1, "db")
    };
    releases.deploy(project([
        program("app", 1, "db"),
        job,
        with_health_check(program("db", 1, "")),
    ]));
    let state = releases.finish_with(|command, time| (command != "s_db 1" && time < seconds(150)).then_some(1));
    assert_eq!(state, RevisionState::Succeeded);
}

#[test]
fn a_program_may_exit_until_a_migration_has_completed() {
    let mut releases = Releases::empty(15, FormatVersion::CURRENT);
    releases.policy.monitor = seconds(10);
    releases.deploy(project([
        program("app", 1, ""),
        without_restarts(program("migrate", 1, "")),
    ]));
    let state = releases.finish_with(|command, time| match command {
        "s_app 1" => (time < seconds(25)).then_some(1),
        _ => (time >= seconds(25)).then_some(0),
    });
    assert_eq!(state, RevisionState::Succeeded);
}

#[test]
fn old_tasks_serve_until_a_program_that_keeps_exiting_fails_the_release() {
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        let specs = |version| {
            let mut app = program("app", version, "");
            app.mode = ServiceMode::Replicated { replicas: 3 };
            app.update.order = order;
            project([app, program("worker", version, "")])
        };
        let mut releases = Releases::new(3, specs(1));
        releases.take_starts();
        releases.policy.monitor = seconds(20);
        releases.deploy(specs(2));
        let begin = releases.swarm.world.now();
        assert_eq!(
            releases.finish_with(|command, _| command.ends_with('2').then_some(1)),
            RevisionState::Reverted
        );
        assert!((seconds(20)..seconds(40)).contains(&releases.swarm.world.now().since(begin)));
        assert_eq!(
            releases.count_starts("s_app 1"),
            usize::from(order == UpdateOrder::StopFirst)
        );
        let failure = releases.failure();
        assert!(
            failure.task.is_some() && failure.reason == "task: non-zero exit (1)",
            "{failure:?}"
        );
    }
}

#[test]
fn a_service_that_waits_for_the_namespace_of_a_failing_one_does_not_delay_the_failure() {
    let mut services = [program("app", 1, ""), program("vpn", 1, "")];
    services[0]
        .task
        .container
        .labels
        .insert("shoal.namespaces".to_owned(), "network=service:s_vpn".to_owned());
    for spec in &mut services {
        spec.labels.insert("shoal.home".to_owned(), "true".to_owned());
    }
    let mut releases = Releases::empty(16, FormatVersion::CURRENT);
    releases.deploy(project(services));
    assert_eq!(releases.finish_failing("s_vpn 1"), RevisionState::Reverted);
}

#[test]
fn a_program_that_exits_late_in_each_watch_fails_the_release() {
    let mut releases = Releases::empty(4, FormatVersion::CURRENT);
    releases.policy.monitor = seconds(30);
    releases.deploy(project([program("app", 1, "")]));
    let state = releases.finish_with(|_, time| (time.as_secs() % 22 == 21).then_some(1));
    assert_eq!(state, RevisionState::Reverted);
}

#[test]
fn a_timeout_a_failure_action_a_restart_limit_and_an_older_manager_end_the_wait() {
    for case in ["timeout", "pause", "rollback", "limit", "older"] {
        let version = if case == "older" {
            FormatVersion::V12
        } else {
            FormatVersion::CURRENT
        };
        let mut releases = Releases::empty(5, version);
        releases.deploy(project([program("app", 1, "")]));
        releases.finish();
        releases.policy.monitor = seconds(300);
        let mut specs = project([program("app", 2, "")]);
        let app = &mut specs.services[0].0;
        let mut expected_starts = 1..=1;
        match case {
            "pause" => specs.fail_fast = vec!["s_app".to_owned()],
            "rollback" => app.update.failure_action = FailureAction::Rollback,
            "limit" => {
                app.task.restart.max_attempts = 2;
                expected_starts = 3..=3;
            }
            "timeout" => {
                releases.policy.timeout = Some(seconds(12));
                expected_starts = 2..=4;
            }
            _ => {}
        }
        releases.deploy(specs);
        assert_eq!(releases.finish_failing("s_app 2"), RevisionState::Reverted, "{case}");
        assert!(
            expected_starts.contains(&releases.count_starts("s_app 2")),
            "{case}: {:?}",
            releases.take_starts()
        );
        assert!(releases.failure().task.is_some(), "{case}");
    }
}

#[test]
fn without_atomic_an_exit_still_pauses_the_update() {
    let mut releases = Releases::new(6, project([program("app", 1, "")]));
    releases.policy.is_atomic = false;
    releases.deploy(project([program("app", 2, "")]));
    assert_eq!(releases.finish_failing("s_app 2"), RevisionState::Failed);
    assert_eq!(releases.update_state("s_app"), UpdateState::Paused);
}

#[test]
fn an_unchanged_service_may_exit_while_its_database_is_replaced() {
    let specs = |version| project([program("app", 1, "db"), program("db", version, "")]);
    let mut releases = Releases::new(7, specs(1));
    releases.deploy(specs(2));
    let begin = releases.swarm.world.now();
    let state = releases.finish_with(|command, time| (command == "s_app 1" && time < seconds(60)).then_some(1));
    assert_eq!(state, RevisionState::Succeeded);
    assert!((seconds(60)..seconds(75)).contains(&releases.swarm.world.now().since(begin)));
}

#[test]
fn a_failed_first_release_can_stay_and_the_next_one_retries_only_what_failed() {
    let specs = |version| {
        let job = ServiceSpec {
            mode: JOB,
            ..without_restarts(program("seed", 1, "db"))
        };
        project([
            program("app", version, "seed:completed"),
            job,
            with_health_check(program("db", 1, "")),
        ])
    };
    let mut releases = Releases::empty(8, FormatVersion::CURRENT);
    releases.policy.keeps_failed = true;
    releases.swarm.world.latencies.job_failures_per_mille = 1000;
    for starts in [&["s_db 1", "s_seed 1"][..], &["s_seed 1"]] {
        releases.deploy(specs(1));
        assert_eq!(releases.finish(), RevisionState::Failed);
        assert_eq!(releases.versions(), "app=1 db=1 seed=1");
        assert_eq!(releases.take_starts(), starts);
    }
    releases.swarm.world.latencies.job_failures_per_mille = 0;
    releases.deploy(specs(1));
    assert_eq!(releases.finish(), RevisionState::Succeeded);
    assert_eq!(releases.take_starts(), ["s_seed 1", "s_app 1"]);
    releases.deploy(specs(2));
    assert_eq!(releases.finish_failing("s_app 2"), RevisionState::Reverted);

    let mut older = Releases::empty(8, FormatVersion::V12);
    older.policy.keeps_failed = true;
    assert!(
        older
            .send(ReleaseTarget::Specs(specs(1)))
            .unwrap_err()
            .message
            .contains("format version 13")
    );
}

#[test]
fn a_command_that_ends_can_change_and_never_runs_for_a_revert_or_a_rollback() {
    let specs = |version| project([without_restarts(program("migrate", version, ""))]);
    let mut releases = Releases::empty(9, FormatVersion::CURRENT);
    let mut expected = Vec::new();
    for version in 1..10 {
        releases.deploy(specs(version));
        let (exit_code, expected_state) = if version > 2 {
            (1, RevisionState::Reverted)
        } else {
            (0, RevisionState::Succeeded)
        };
        assert_eq!(releases.finish_with(|_, _| Some(exit_code)), expected_state);
        expected.push(format!("s_migrate {version}"));
    }
    assert_eq!(releases.versions(), "migrate=2");
    releases.deploy(specs(2));
    releases.send(ReleaseTarget::Revision(Some(1))).unwrap();
    assert_eq!(releases.finish(), RevisionState::Succeeded);
    assert_eq!(releases.versions(), "migrate=1");
    releases
        .swarm
        .inject(releases.swarm.world.leader().unwrap(), Fault::Kill, seconds(2));
    releases.swarm.run_for(seconds(15));
    assert_eq!(releases.take_starts(), expected);
    releases.deploy(specs(2));
    assert_eq!(releases.finish_with(|_, _| Some(0)), RevisionState::Succeeded);
    assert_eq!(releases.take_starts(), ["s_migrate 2"]);
}

#[test]
fn a_revert_restarts_a_server_that_has_no_restart_policy() {
    let mut releases = Releases::new(10, project([without_restarts(program("app", 1, ""))]));
    releases.deploy(project([without_restarts(program("app", 2, ""))]));
    assert_eq!(releases.finish_failing("s_app 2"), RevisionState::Reverted);
    assert_eq!(releases.take_starts(), ["s_app 1", "s_app 2", "s_app 1"]);
}

#[test]
fn a_revert_leaves_a_healthy_newer_image_on_its_data_until_a_rollback() {
    let app = |version| without_restarts(program("app", version, "db:healthy"));
    let db = |version, needs| with_data(with_health_check(program("db", version, needs)));
    let mut releases = Releases::new(11, project([app(1), db(1, "")]));
    releases.deploy(project([
        app(2),
        db(2, "keys"),
        program("keys", 2, ""),
        program("extra", 2, ""),
    ]));
    assert_eq!(releases.finish_failing("s_app 2"), RevisionState::Failed);
    assert_eq!(releases.versions(), "app=1 db=2 keys=2");
    assert_eq!(releases.count_starts("s_db 1"), 1);
    let reason = releases.failure().reason;
    assert!(
        reason.contains("s_db was not reverted") && reason.contains("`shoal stack rollback s`"),
        "{reason}"
    );
    releases.send(ReleaseTarget::Revision(None)).unwrap();
    assert_eq!(releases.finish(), RevisionState::Succeeded);
    assert_eq!(releases.versions(), "app=1 db=1");
}

#[test]
fn a_revert_keeps_a_volume_that_took_over_an_anonymous_one_and_puts_no_older_image_on_it() {
    for (image, expected) in [
        ("registry.example/db:1", "app=1 db=1"),
        ("registry.example/db:2", "app=1 db=2"),
    ] {
        let app = |version| without_restarts(program("app", version, "db:healthy"));
        let mut releases = Releases::new(11, project([app(1), with_health_check(program("db", 1, ""))]));
        let mut db = with_data(with_health_check(program("db", 2, "")));
        image.clone_into(&mut db.task.container.image);
        db.task.placement.constraints.clear();
        let MountKind::Volume { options, .. } = &mut db.task.container.mounts[0].kind else {
            unreachable!()
        };
        options.labels.insert("shoal.anonymous".to_owned(), "true".to_owned());
        let mounts = db.task.container.mounts.clone();
        releases.deploy(project([app(2), db]));
        releases.finish_failing("s_app 2");
        assert_eq!(releases.versions(), expected);
        assert_eq!(
            releases
                .swarm
                .tables()
                .unwrap()
                .service_named("s_db")
                .unwrap()
                .spec
                .task
                .container
                .mounts,
            mounts
        );
    }
}

#[test]
fn only_a_newer_image_that_was_healthy_on_writable_data_stops_a_revert() {
    for (case, expected) in [
        ("shared", "app=2 db=2"),
        ("read-only", "app=1 db=2"),
        ("same image", "app=1 db=1"),
        ("never healthy", "app=1 db=1"),
    ] {
        let specs = |version| {
            let mut app = with_data(without_restarts(program("app", version, "db")));
            app.task.container.mounts[0].read_only = matches!(case, "read-only" | "never healthy");
            let mut db = with_data(program("db", version, ""));
            if case == "same image" {
                db.task.container.image = "registry.example/db:1".to_owned();
            }
            project([app, db])
        };
        let mut releases = Releases::empty(12, FormatVersion::CURRENT);
        releases.deploy(specs(1));
        releases.finish();
        releases.policy.monitor = seconds(20);
        releases.deploy(specs(2));
        if case == "never healthy" {
            releases.finish_with(|command, _| (command == "s_db 2").then_some(1));
        } else {
            releases.finish_failing("s_app 2");
        }
        assert_eq!(releases.versions(), expected, "{case}");
    }
}

#[test]
fn an_awaited_job_runs_again_when_its_dependant_changes() {
    let specs = |app, other| {
        let job = |name, needs| ServiceSpec {
            mode: JOB,
            ..without_restarts(program(name, 1, needs))
        };
        project([
            program("app", app, "seed:completed"),
            job("seed", "init:completed"),
            job("init", ""),
            program("other", other, ""),
        ])
    };
    let mut releases = Releases::new(13, specs(1, 1));
    releases.take_starts();
    releases.deploy(specs(1, 2));
    releases.finish();
    assert_eq!(releases.take_starts(), ["s_other 2"]);
    // The user repeats `shoal up` at each stage of the release, which must start nothing twice.
    for command in ["s_init 1", "s_seed 1", "s_app 2"] {
        releases.deploy(specs(2, 2));
        releases.wait_start(command);
    }
    releases.deploy(specs(2, 2));
    releases.finish();
    releases.deploy(specs(2, 2));
    assert_eq!(releases.states(), [RevisionState::Succeeded; 3]);
    assert_eq!(releases.take_starts(), ["s_init 1", "s_seed 1", "s_app 2"]);
    releases.deploy(StackSpecs {
        reruns: false,
        ..specs(3, 2)
    });
    releases.finish();
    releases.deploy(StackSpecs {
        recreate: vec!["s_other".to_owned()],
        ..specs(3, 2)
    });
    releases.finish();
    assert_eq!(releases.take_starts(), ["s_app 3", "s_other 2"]);
}

#[test]
fn a_revert_does_not_bring_back_a_renamed_service_on_newer_data() {
    let specs = |name, version| {
        let mut db = with_data(with_health_check(program(name, version, "")));
        db.labels.insert("shoal.home".to_owned(), "true".to_owned());
        let app = without_restarts(program("app", version, &format!("{name}:healthy")));
        StackSpecs {
            prune: Some(Vec::new()),
            ..project([app, db])
        }
    };
    let mut releases = Releases::new(14, specs("db", 1));
    releases.swarm.allows_overlap = true;
    releases.deploy(specs("store", 2));
    assert_eq!(releases.finish_failing("s_app 2"), RevisionState::Failed);
    assert_eq!(releases.versions(), "app=1 store=2");
}
