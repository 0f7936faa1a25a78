//! A new keeper recovers the containers of one that was killed.

use std::fs;
use std::io::Write;
use std::time::Duration;

use rustix::process::{Pid, Signal as RawSignal, kill_process};
use shoal_runtime::client::KeeperOptions;
use shoal_runtime::signal::Signal;
use shoal_runtime::spec::ExecSpec;
use shoal_runtime::state::{ContainerStatus, Event, Termination};

use crate::fixture::Fixture;

/// Kills the keeper with SIGKILL and waits for the client to start a new one.
pub(crate) fn kill_and_replace_keeper(fixture: &Fixture) {
    let before = fixture.keeper.info().unwrap().pid;
    kill_process(Pid::from_raw(before.cast_signed()).unwrap(), RawSignal::KILL).unwrap();
    fixture.wait_event("connection loss", |event| matches!(event, Event::Lagged).then_some(()));
    assert_ne!(fixture.keeper.info().unwrap().pid, before);
}

#[test]
fn containers_outlive_their_keeper() {
    let fixture = Fixture::new();
    let talker = fixture.shell(
        "talker",
        "trap 'echo bye; exit 8' TERM; n=0; while :; do echo tick $n; n=$((n+1)); sleep 0.01; done",
    );
    let created = fixture.keeper.run(&talker).unwrap();
    fixture.wait_logged(&talker.id, "tick 3");
    kill_and_replace_keeper(&fixture);
    let listed = fixture.keeper.list().unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].pid, Some(created.pid));
    assert!(matches!(listed[0].status, ContainerStatus::Running { .. }));
    let now = fixture.log_text(&talker.id).lines().count();
    fixture.wait_logged(&talker.id, &format!("tick {}", now + 20));
    // Output written while no keeper was running is logged too, in order.
    for (n, line) in fixture.log_text(&talker.id).lines().enumerate() {
        assert_eq!(line, format!("tick {n}"));
    }
    let handle = fixture
        .keeper
        .exec(
            &talker.id,
            &ExecSpec::new(vec!["/bin/sh".into(), "-c".into(), "exit 2".into()]),
        )
        .unwrap();
    let termination = fixture.wait_event("exec exit", |event| match event {
        Event::ExecExited { exec, termination, .. } if *exec == handle.exec => Some(*termination),
        _ => None,
    });
    assert_eq!(termination, Termination::Code(2));
    fixture
        .keeper
        .stop(&talker.id, None, Some(Duration::from_secs(100)))
        .unwrap();
    let status = fixture.wait(&talker.id);
    // The new keeper is not the container's parent, so it learns the exit status only if the kernel keeps it for pidfd
    // holders (Linux 6.15 and later).
    let expected = if kernel_keeps_pidfd_exit_status() {
        Termination::Code(8)
    } else {
        Termination::Unknown
    };
    assert_eq!(status.termination, expected);
    assert!(fixture.log_text(&talker.id).ends_with("bye\n"));
}

fn kernel_keeps_pidfd_exit_status() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map(|n| n.parse::<u32>().unwrap_or(0));
    (numbers.next(), numbers.next()) >= (Some(6), Some(15))
}

#[test]
fn terminals_and_stdin_outlive_the_keeper_too() {
    let fixture = Fixture::new();
    let script = "while read line; do echo got $line; done; echo end";
    let mut terminal = fixture.shell("terminal", script);
    terminal.process.terminal = true;
    let mut piped = fixture.shell("piped", script);
    for spec in [&mut terminal, &mut piped] {
        spec.process.open_stdin = true;
        fixture.keeper.run(spec).unwrap();
    }
    kill_and_replace_keeper(&fixture);
    for spec in [&terminal, &piped] {
        let attachment = fixture.keeper.attach(&spec.id, true).unwrap();
        fs::File::from(attachment.stdin.unwrap()).write_all(b"word\n").unwrap();
        fixture.wait_logged(&spec.id, "got word");
    }
    fixture.keeper.resize(&terminal.id, 10, 20).unwrap();
    fixture.keeper.close_stdin(&piped.id).unwrap();
    fixture.wait(&piped.id);
    assert_eq!(fixture.log_text(&piped.id), "got word\nend\n");
}

#[test]
fn exits_while_no_keeper_runs_appear_in_the_list() {
    let fixture = Fixture::new();
    let exited = fixture.shell("ended", "exit 4");
    assert_eq!(fixture.run_to_exit(&exited).code(), 4);
    let killed = fixture.container("killed", &["/bin/sleep", "1000"]);
    let pid = fixture.keeper.run(&killed).unwrap().pid;
    let never = fixture.shell("never", "true");
    fixture.keeper.create(&never).unwrap();
    // Stop the keeper first, so that it cannot reap the container before it is killed itself.
    let keeper = fixture.keeper.info().unwrap().pid;
    kill_process(Pid::from_raw(keeper.cast_signed()).unwrap(), RawSignal::STOP).unwrap();
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), RawSignal::KILL).unwrap();
    kill_process(Pid::from_raw(keeper.cast_signed()).unwrap(), RawSignal::KILL).unwrap();
    fixture.wait_event("connection loss", |event| matches!(event, Event::Lagged).then_some(()));
    let mut names: Vec<_> = fixture
        .keeper
        .list()
        .unwrap()
        .into_iter()
        .map(|state| state.id.to_string())
        .collect();
    names.sort();
    assert_eq!(names, ["ended", "killed", "never"]);
    assert_eq!(fixture.wait(&exited.id).termination, Termination::Code(4));
    assert_eq!(fixture.wait(&never.id).started_at, None);
    // Whether the status is known depends on which process reaped the container, and when.
    assert!(matches!(
        fixture.wait(&killed.id).termination,
        Termination::Unknown | Termination::Signal(Signal::KILL)
    ));
}

#[test]
fn state_directory_allows_only_one_keeper() {
    let fixture = Fixture::new();
    let other = KeeperOptions {
        socket: fixture.path("other.sock"),
        ..fixture.options.clone()
    };
    let error = shoal_runtime::client::Keeper::launch(other).unwrap_err().to_string();
    assert!(error.contains("another keeper is already running"), "{error}");
}
