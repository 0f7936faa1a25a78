//! Container start and exit: exit codes, signals, OOM kills, stops and rejected requests.

use std::time::{Duration, Instant};

use shoal_runtime::client::KeeperError;
use shoal_runtime::failure::{Failure, Stage};
use shoal_runtime::signal::Signal;
use shoal_runtime::spec::{ContainerId, Rlimit, RlimitKind};
use shoal_runtime::state::{ContainerStatus, Event, Termination};

use crate::fixture::{Fixture, cgroups_of};

fn id(name: &str) -> ContainerId {
    ContainerId::new(name).unwrap()
}

#[test]
fn exit_codes_are_reported_exactly() {
    let fixture = Fixture::new();
    for code in [0, 1, 7, 255] {
        let status = fixture.run_to_exit(&fixture.shell(&format!("code-{code}"), &format!("exit {code}")));
        assert_eq!(status.termination, Termination::Code(code));
        assert!(!status.oom_killed);
        assert!(status.started_at.unwrap() <= status.finished_at);
    }
    assert_eq!(
        fixture
            .run_to_exit(&fixture.shell("self-kill", "(exit 3); exit $?"))
            .code(),
        3
    );
}

#[test]
fn create_waits_for_start() {
    let fixture = Fixture::new();
    let spec = fixture.shell("c", "echo ran");
    let created = fixture.keeper.create(&spec).unwrap();
    let listed = fixture.keeper.list().unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!(
        (listed[0].pid, &listed[0].status),
        (Some(created.pid), &ContainerStatus::Created)
    );
    let attachment = fixture.keeper.attach(&spec.id, false).unwrap();
    assert_eq!(fixture.log_text(&spec.id), "");
    fixture.keeper.start(&spec.id).unwrap();
    fixture.wait_event("start", |event| {
        matches!(event, Event::Started { pid, .. } if *pid == created.pid).then_some(())
    });
    assert_eq!(fixture.wait(&spec.id).code(), 0);
    assert_eq!(
        std::io::read_to_string(std::fs::File::from(attachment.stdout)).unwrap(),
        "ran\n"
    );
    assert_eq!(fixture.log_text(&spec.id), "ran\n");
    assert!(matches!(
        fixture.keeper.start(&spec.id),
        Err(KeeperError::Rejected(Failure::WrongStatus { .. }))
    ));
}

#[test]
fn deleting_a_container_that_never_started_leaks_nothing() {
    let fixture = Fixture::new();
    fixture.keeper.create(&fixture.shell("c", "true")).unwrap();
    fixture.keeper.delete(&id("c")).unwrap();
    assert_eq!(fixture.keeper.list().unwrap(), []);
    assert_eq!(
        cgroups_of(&format!("{}/c", fixture.options.cgroup_parent.trim_start_matches('/'))).len(),
        0
    );
}

#[test]
fn fatal_signal_is_reported() {
    let fixture = Fixture::new();
    let spec = fixture.container("kill", &["/bin/sleep", "1000"]);
    fixture.keeper.run(&spec).unwrap();
    // PID 1 of a namespace ignores signals for which it has no handler, except SIGKILL.
    fixture.keeper.signal(&spec.id, Signal::TERM).unwrap();
    fixture.keeper.signal(&spec.id, Signal::KILL).unwrap();
    let status = fixture.wait(&spec.id);
    assert_eq!((status.signal(), status.code()), (Some(Signal::KILL), 137));
    assert!(fixture.keeper.signal(&spec.id, Signal::KILL).is_err());
}

#[test]
fn stop_signals_first_and_kills_after_the_grace_period() {
    let fixture = Fixture::new();
    let polite = fixture.shell("polite", "trap 'exit 5' TERM; echo up; while :; do sleep 0.01; done");
    let stubborn = fixture.shell("stubborn", "trap '' TERM; echo up; while :; do sleep 0.01; done");
    for spec in [&polite, &stubborn] {
        fixture.keeper.run(spec).unwrap();
        fixture.wait_logged(&spec.id, "up");
    }
    fixture
        .keeper
        .stop(&polite.id, None, Some(Duration::from_secs(100)))
        .unwrap();
    assert_eq!(fixture.wait(&polite.id).termination, Termination::Code(5));
    let before = Instant::now();
    fixture
        .keeper
        .stop(&stubborn.id, None, Some(Duration::from_millis(300)))
        .unwrap();
    assert_eq!(
        fixture.wait(&stubborn.id).termination,
        Termination::Signal(Signal::KILL)
    );
    assert!(before.elapsed() >= Duration::from_millis(300));
    fixture.keeper.stop(&stubborn.id, None, None).unwrap();
    assert!(matches!(
        fixture.keeper.stop(&id("nobody"), None, None),
        Err(KeeperError::Rejected(Failure::NotFound { .. }))
    ));
}

#[test]
fn stop_uses_the_containers_stop_signal() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "trap 'exit 9' USR1; echo up; while :; do sleep 0.01; done");
    spec.stop_signal = Signal::parse("USR1").unwrap();
    fixture.keeper.run(&spec).unwrap();
    fixture.wait_logged(&spec.id, "up");
    fixture
        .keeper
        .stop(&spec.id, None, Some(Duration::from_secs(100)))
        .unwrap();
    assert_eq!(fixture.wait(&spec.id).termination, Termination::Code(9));
}

#[test]
fn oom_kills_are_reported() {
    let fixture = Fixture::new();
    let mut spec = fixture.container("oom", &["/bin/eat", "100"]);
    spec.resources.memory = Some(32 << 20);
    spec.resources.memory_swap = Some(32 << 20);
    let status = fixture.run_to_exit(&spec);
    assert_eq!(status.termination, Termination::Signal(Signal::KILL));
    assert!(status.oom_killed);
    let mut child = fixture.shell("child", "/bin/eat 100; echo survived; sleep 1000");
    child.resources = spec.resources.clone();
    fixture.keeper.run(&child).unwrap();
    fixture.wait_event("OOM event", |event| {
        matches!(event, Event::OomKilled { id } if *id == child.id).then_some(())
    });
    fixture.wait_logged(&child.id, "survived");
    let stats = fixture.keeper.stats(&child.id).unwrap();
    assert_eq!(stats.memory_limit, Some(32 << 20));
    assert!(
        stats.memory_usage.is_some_and(|usage| usage > 0) && stats.cpu_total.is_some_and(|cpu| cpu > 0),
        "{stats:?}"
    );
    assert!(stats.pids.is_some_and(|pids| pids > 0), "{stats:?}");
    // The first process is killed after its child.
    let mut twice = fixture.shell("twice", "/bin/eat 100; sleep 1; exec /bin/eat 100");
    twice.resources = spec.resources.clone();
    fixture.keeper.run(&twice).unwrap();
    for _ in 0..2 {
        fixture.wait_event("OOM event", |event| {
            matches!(event, Event::OomKilled { id } if *id == twice.id).then_some(())
        });
    }
    let mut enough = fixture.container("enough", &["/bin/eat", "20"]);
    enough.resources = spec.resources;
    assert!(!fixture.run_to_exit(&enough).oom_killed);
}

#[test]
fn pids_limit_is_enforced() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell(
        "pids",
        "(sleep 5 & sleep 5 & sleep 5 & sleep 5 & sleep 5 & wait) 2>&1; true",
    );
    spec.resources.pids = Some(4);
    let (_, output) = fixture.output(&spec);
    assert!(output.contains("fork"), "{output}");
}

#[test]
fn missing_command_fails_and_leaks_nothing() {
    let fixture = Fixture::new();
    let start_failure = |args: &[&str]| match fixture.keeper.run(&fixture.container("c", args)) {
        Err(KeeperError::Rejected(Failure::Start(failure))) => failure,
        other => panic!("{other:?}"),
    };
    let failure = start_failure(&["nope"]);
    assert_eq!((failure.stage, failure.exit_code()), (Stage::CommandLookup, 127));
    assert_eq!(
        failure.to_string(),
        "exec: \"nope\": executable file not found in $PATH"
    );
    assert_eq!(
        start_failure(&["/bin/nope"]).to_string(),
        "exec: \"/bin/nope\": stat /bin/nope: no such file or directory"
    );
    let failure = start_failure(&["/etc/passwd"]);
    assert_eq!(
        (failure.exit_code(), failure.to_string().as_str()),
        (126, "exec: \"/etc/passwd\": permission denied")
    );
    assert_eq!(fixture.keeper.list().unwrap(), []);
    let spec = fixture.container("late", &["nope"]);
    fixture.keeper.create(&spec).unwrap();
    assert!(fixture.keeper.start(&spec.id).is_err());
    assert_eq!(fixture.wait(&spec.id).code(), 127);
}

#[test]
fn invalid_requests_are_rejected_with_context() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "true");
    spec.process.user = "stranger".to_owned();
    let error = fixture.keeper.run(&spec).unwrap_err().to_string();
    assert_eq!(
        error,
        "unable to find user stranger: no matching entries in passwd file"
    );
    let mut spec = fixture.shell("c", "true");
    spec.rootfs.mountpoint = "/nonexistent".into();
    let error = fixture.keeper.run(&spec).unwrap_err().to_string();
    assert_eq!(
        error,
        "mounting the root file system: mountpoint /nonexistent: no such file or directory"
    );
    let mut spec = fixture.shell("c", "true");
    spec.process.rlimits = vec![Rlimit {
        kind: RlimitKind::Core,
        soft: 2,
        hard: 1,
    }];
    assert!(fixture.keeper.run(&spec).is_err());
    fixture
        .keeper
        .run(&fixture.container("c", &["/bin/sleep", "1000"]))
        .unwrap();
    let again = fixture.keeper.run(&fixture.shell("c", "true"));
    assert!(
        matches!(again, Err(KeeperError::Rejected(Failure::AlreadyExists { .. }))),
        "{again:?}"
    );
    assert!(matches!(
        fixture.keeper.shutdown(),
        Err(KeeperError::Rejected(Failure::InUse { held: 1 }))
    ));
}

#[test]
fn init_reaps_orphans_and_forwards_signals() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell(
        "c",
        "trap 'exit 6' TERM; (sleep 0.01 &) ; echo pid $$; while :; do sleep 0.01; done",
    );
    spec.init = true;
    fixture.keeper.run(&spec).unwrap();
    fixture.wait_logged(&spec.id, "pid 2");
    fixture
        .keeper
        .stop(&spec.id, None, Some(Duration::from_secs(100)))
        .unwrap();
    assert_eq!(fixture.wait(&spec.id).termination, Termination::Code(6));
    let mut spec = fixture.shell("shown", "cat /proc/1/comm /proc/1/cmdline");
    spec.init = true;
    let (code, output) = fixture.output(&spec);
    assert!(
        code == 0 && output.starts_with("docker-init\n/sbin/docker-init\0--\0/bin/sh\0-c\0cat "),
        "{code} {output}"
    );
    let mut spec = fixture.shell("plain", "cat /proc/1/status");
    (spec.init, spec.process.user) = (true, "7:8".to_owned());
    assert!(fixture.output(&spec).1.contains("CapPrm:\t0000000000000000"));
    let mut spec = fixture.shell("killed", "kill -9 $$");
    spec.init = true;
    assert_eq!(fixture.run_to_exit(&spec).code(), 137);
}

#[test]
fn hundred_short_lived_containers_all_exit() {
    let fixture = Fixture::new();
    for n in 0..100 {
        let spec = fixture.container(&format!("c{n}"), &["/bin/sh", "-c", "exit 4"]);
        assert_eq!(fixture.run_to_exit(&spec).code(), 4);
        fixture.keeper.delete(&spec.id).unwrap();
    }
}
