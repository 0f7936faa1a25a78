//! Tests of the releases of `shoal compose`. Unless a test waits, no time passes after a release, so the leader must
//! advance it on the tasks' reports alone.

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlRequest, DEPENDS_ON, Mount, MountKind, OneOff, ReleasePolicy, ReleaseTarget, RestartCondition,
    RevisionState, ServiceMode, ServiceSpec, StackSpecs, UpdateState, VolumeOptions,
};
use shoal_syntax::label::{ANONYMOUS, HOME, HOME_GROUP, STOPPED};

use super::stack::{Swarm, atomic, compose, labelled, service, specs};

fn up_with(swarm: &mut Swarm, specs: StackSpecs) -> RevisionState {
    swarm.release("s", compose(), ReleaseTarget::Specs(specs)).unwrap();
    swarm.revision().state
}

fn up(swarm: &mut Swarm, services: &[&ServiceSpec]) -> RevisionState {
    up_with(swarm, specs(services))
}

fn app(needs: &str) -> ServiceSpec {
    labelled(service("app", "run"), DEPENDS_ON, needs)
}

fn job(behaviour: &str) -> ServiceSpec {
    let mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    ServiceSpec {
        mode,
        ..service("db", behaviour)
    }
}

#[test]
fn it_succeeds_once_every_container_has_started_whatever_becomes_of_it() {
    for restart in [RestartCondition::None, RestartCondition::Any] {
        let mut swarm = Swarm::new();
        for behaviour in ["run", "exit 1", "warm up", "exit 0", "be unhealthy", "run"] {
            let mut db = ServiceSpec {
                mode: ServiceMode::Replicated { replicas: 3 },
                ..service("db", behaviour)
            };
            db.task.restart.condition = restart;
            assert_eq!(
                up(&mut swarm, &[&db, &app("db")]),
                RevisionState::Succeeded,
                "{behaviour}"
            );
            assert_eq!(swarm.attempts("app"), 1);
            swarm.wait(6);
            let update = swarm.service("db").unwrap().update_status.as_ref();
            assert!(
                update.is_none_or(|update| update.state == UpdateState::Completed),
                "{behaviour}: {update:?}"
            );
        }
    }
}

#[test]
fn a_rollback_looks_past_any_number_of_one_off_tasks() {
    let mut swarm = Swarm::new();
    let first = service("db", "run");
    let mut second = first.clone();
    second.task.container.image = "reg.example/app:2".to_owned();
    up(&mut swarm, &[&first]);
    up(&mut swarm, &[&second]);
    for run in 0..25 {
        let template = labelled(service(&format!("db-run-{run:08x}"), "run"), STOPPED, "true");
        up(&mut swarm, &[&second, &template]);
    }
    swarm.release("s", atomic(), ReleaseTarget::Revision(None)).unwrap();
    let restored = &swarm.service("db").unwrap().spec;
    assert_eq!(restored.task.container.image, first.task.container.image);
}

#[test]
fn it_fails_and_starts_no_dependent_if_a_post_start_command_fails() {
    let mut swarm = Swarm::new();
    assert_eq!(
        up(&mut swarm, &[&service("db", "fail its hook"), &app("db")]),
        RevisionState::Failed
    );
    assert_eq!(swarm.attempts("app"), 0);
}

#[test]
fn it_waits_for_a_container_that_has_not_started_even_if_an_earlier_release_created_it() {
    let mut swarm = Swarm::new();
    let db = service("db", "pull");
    assert_eq!(up(&mut swarm, &[&db]), RevisionState::Applying);
    assert_eq!(up(&mut swarm, &[&db, &app("db")]), RevisionState::Applying);
    swarm.wait(20);
    assert_eq!(swarm.attempts("app"), 0);
    swarm.is_repaired = true;
    swarm.work();
    assert_eq!(swarm.revision().state, RevisionState::Succeeded);
    assert_eq!(swarm.running(), "s_app s_db");
}

#[test]
fn a_dependency_that_misses_its_condition_fails_it_and_only_the_next_release_starts_the_rest() {
    for (db, needs, reason) in [
        (service("db", "be unhealthy"), "db:healthy", "unhealthy"),
        (service("db", "exit 1"), "db:healthy", "exit 1"),
        (service("db", "exit 0"), "db:healthy", "code 0"),
        (service("db", "exit 1"), "db:completed", "exit 1"),
        (job("exit 1"), "db:completed", "exit 1"),
        (service("db", "lack program"), "db", "no such file"),
    ] {
        let mut swarm = Swarm::new();
        let other = service("other", "run");
        assert_eq!(
            up(&mut swarm, &[&db, &app(needs), &other]),
            RevisionState::Failed,
            "{needs} {reason}"
        );
        let failure = swarm.revision().failure.clone().unwrap();
        assert!(
            failure.service == "s_db" && failure.reason.contains(reason),
            "{failure:?}"
        );
        swarm.is_repaired = true;
        swarm.wait(3);
        assert_eq!(
            [swarm.attempts("app"), swarm.attempts("db"), swarm.attempts("other")],
            [0, 1, 1]
        );

        swarm.is_repaired = false;
        let mut repaired = db.clone();
        repaired.task.container.args = vec![if needs == "db:completed" { "exit 0" } else { "run" }.to_owned()];
        assert_eq!(
            up(&mut swarm, &[&repaired, &app(needs), &other]),
            RevisionState::Succeeded,
            "{needs} {reason}"
        );
        assert_eq!(swarm.attempts("app"), 1);
    }
}

#[test]
fn a_dependency_that_is_restarted_fails_it_at_its_first_exit() {
    let mut swarm = Swarm::new();
    let mut db = service("db", "exit 1");
    db.task.restart.condition = RestartCondition::Any;
    assert_eq!(up(&mut swarm, &[&db, &app("db:healthy")]), RevisionState::Failed);
}

#[test]
fn the_same_specs_retry_what_has_failed() {
    for (behaviour, needs) in [("lack program", "db"), ("exit 1", "db:healthy")] {
        let mut swarm = Swarm::new();
        let db = service("db", behaviour);
        for attempts in [1, 2] {
            assert_eq!(up(&mut swarm, &[&db, &app(needs)]), RevisionState::Failed);
            assert_eq!(swarm.attempts("db"), attempts);
        }
        swarm.is_repaired = true;
        assert_eq!(up(&mut swarm, &[&db, &app(needs)]), RevisionState::Succeeded);
        assert_eq!(swarm.running(), "s_app s_db");
    }
}

#[test]
fn a_failed_update_stays_and_a_rollback_undoes_it() {
    for policy in [ReleasePolicy::default(), atomic()] {
        let mut swarm = Swarm::new();
        up(&mut swarm, &[&service("db", "run"), &service("orphan", "run")]);
        assert_eq!(up(&mut swarm, &[&service("db", "lack program")]), RevisionState::Failed);
        swarm.wait(10);
        assert_eq!(swarm.running(), "");
        swarm.release("s", policy, ReleaseTarget::Revision(None)).unwrap();
        swarm.wait(40);
        assert_eq!(swarm.revision().state, RevisionState::Succeeded);
        assert_eq!(swarm.running(), "s_db s_orphan");
    }
}

#[test]
fn a_failed_pre_start_step_fails_it() {
    let mut swarm = Swarm::new();
    for (step, state) in [("exit 1", RevisionState::Failed), ("exit 0", RevisionState::Succeeded)] {
        let mut stack = specs(&[&service("db", "run")]);
        stack.services[0].1.push(OneOff {
            args: vec![step.to_owned()],
            ..OneOff::default()
        });
        assert_eq!(swarm.running(), "");
        assert_eq!(up_with(&mut swarm, stack), state);
    }
    assert_eq!(swarm.running(), "s_db");
}

#[test]
fn a_task_that_no_node_takes_fails_it() {
    let mut swarm = Swarm::new();
    let mut db = service("db", "run");
    db.task.placement.constraints.push("node.hostname==missing".to_owned());
    for _ in 0..2 {
        assert_eq!(up(&mut swarm, &[&db, &app("db")]), RevisionState::Applying);
        swarm.wait(11);
        assert!(
            swarm
                .revision()
                .failure
                .as_ref()
                .unwrap()
                .reason
                .contains("no suitable node")
        );
        assert_eq!(swarm.revision().state, RevisionState::Failed);
    }
}

#[test]
fn only_recreate_runs_a_service_or_a_job_again() {
    for db in [
        service("db", "run"),
        service("db", "exit 0"),
        service("db", "exit 1"),
        job("exit 0"),
        job("exit 1"),
    ] {
        let mut swarm = Swarm::new();
        let newest = |swarm: &Swarm| {
            swarm
                .host
                .plane
                .tables()
                .tasks()
                .max_by_key(|task| task.meta.created_at)
                .unwrap()
                .id
        };
        assert_eq!(up(&mut swarm, &[&db]), RevisionState::Succeeded);
        let first = newest(&swarm);
        up(&mut swarm, &[&db]);
        assert_eq!((swarm.revision().number, newest(&swarm)), (1, first));
        let recreated = StackSpecs {
            recreate: vec![db.name.clone()],
            ..specs(&[&db])
        };
        assert_eq!(up_with(&mut swarm, recreated), RevisionState::Succeeded);
        assert_ne!(newest(&swarm), first);
    }
}

#[test]
fn it_starts_a_stopped_service() {
    let mut swarm = Swarm::new();
    let db = service("db", "run");
    up(&mut swarm, &[&db]);
    assert_eq!(
        up(&mut swarm, &[&labelled(db.clone(), STOPPED, "true")]),
        RevisionState::Succeeded
    );
    assert_eq!(swarm.running(), "");
    assert_eq!(up(&mut swarm, &[&db]), RevisionState::Succeeded);
    assert_eq!(swarm.running(), "s_db");
}

#[test]
fn it_is_refused_if_it_is_atomic_lacks_a_dependency_or_meets_an_older_manager() {
    for (version, policy, spec, reason) in [
        (
            FormatVersion::V17,
            ReleasePolicy {
                is_compose: true,
                ..atomic()
            },
            service("db", "run"),
            "remove Atomic",
        ),
        (FormatVersion::V17, compose(), app("db"), "does not exist"),
        (FormatVersion::V16, compose(), service("db", "run"), "format version 17"),
    ] {
        let refusal = Swarm::with_version(version)
            .release("s", policy, ReleaseTarget::Specs(specs(&[&spec])))
            .unwrap_err();
        assert!(refusal.message.contains(reason), "{refusal:?}");
    }
}

#[test]
fn services_of_one_stack_with_the_same_group_need_one_home() {
    let member = |name: &str, group: &str, constraint: &str| {
        let mut spec = labelled(labelled(service(name, "run"), HOME, "true"), HOME_GROUP, group);
        spec.task
            .placement
            .constraints
            .push(format!("node.hostname=={constraint}"));
        spec
    };
    let mut swarm = Swarm::new();
    let foreign = ServiceSpec {
        name: "t_web".to_owned(),
        ..member("web", "socket", "one")
    };
    swarm
        .release("t", compose(), ReleaseTarget::Specs(specs(&[&foreign])))
        .unwrap();
    up(
        &mut swarm,
        &[&member("proxy", "socket", "one"), &member("other", "second", "one")],
    );
    let added = StackSpecs {
        prune: None,
        ..specs(&[&member("web", "socket", "two")])
    };
    let refusal = swarm.release("s", compose(), ReleaseTarget::Specs(added)).unwrap_err();
    assert!(refusal.message.contains("the home of s_proxy, s_web:"), "{refusal:?}");
}

#[test]
fn a_one_off_task_with_fresh_volumes_keeps_only_the_named_ones() {
    let mut db = service("db", "run");
    for (name, is_anonymous) in [("rows", "false"), ("modules", "true")] {
        let options = VolumeOptions {
            labels: [(ANONYMOUS.to_owned(), is_anonymous.to_owned())].into(),
            ..Default::default()
        };
        db.task.container.mounts.push(Mount::new(
            MountKind::Volume {
                source: name.to_owned(),
                options,
            },
            format!("/{name}"),
        ));
    }
    let run = |swarm: &mut Swarm| {
        swarm
            .release("s", ReleasePolicy::default(), ReleaseTarget::Specs(specs(&[&db])))
            .unwrap();
        let one_off = Box::new(OneOff {
            fresh_volumes: true,
            ..OneOff::default()
        });
        swarm.host.request(ControlRequest::RunTask {
            reference: "s_db".to_owned(),
            suffix: "run".to_owned(),
            one_off,
        })
    };
    let mut swarm = Swarm::new();
    run(&mut swarm).unwrap();
    let mounts = &swarm.service("db-run").unwrap().spec.task.container.mounts;
    let anonymous = Mount::new(
        MountKind::Volume {
            source: String::new(),
            options: VolumeOptions::default(),
        },
        "/modules",
    );
    assert_eq!(*mounts, [db.task.container.mounts[0].clone(), anonymous]);
    assert!(
        run(&mut Swarm::with_version(FormatVersion::V16))
            .unwrap_err()
            .message
            .contains("format version 17")
    );
}
