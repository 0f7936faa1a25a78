//! Additional processes in running containers.

use std::fs::File;
use std::io::{Read, Write};

use shoal_runtime::client::{ExecHandle, KeeperError, Stdio};
use shoal_runtime::failure::{Failure, Stage};
use shoal_runtime::signal::Signal;
use shoal_runtime::spec::{ContainerId, ExecSpec};
use shoal_runtime::state::{Event, ExecId, Termination};

use crate::fixture::Fixture;

fn start_container(fixture: &Fixture) -> ContainerId {
    let mut spec = fixture.container("c", &["/bin/sleep", "1000"]);
    spec.process.env.push("A=1".to_owned());
    spec.hostname = Some("inside".to_owned());
    spec.resources.memory = Some(64 << 20);
    fixture.keeper.run(&spec).unwrap();
    spec.id
}

fn shell(script: &str) -> ExecSpec {
    ExecSpec::new(["/bin/sh", "-c", script].map(str::to_owned).to_vec())
}

fn wait_exec_exit(fixture: &Fixture, exec_id: &ExecId) -> Termination {
    fixture.wait_event("exec exit", |event| match event {
        Event::ExecExited { exec, termination, .. } if exec == exec_id => Some(*termination),
        _ => None,
    })
}

fn output(fixture: &Fixture, handle: ExecHandle) -> (Termination, String, String) {
    let Stdio::Pipes { stdout, stderr, .. } = handle.stdio else {
        panic!("expected pipes, got a terminal")
    };
    let read = |end: Option<std::os::fd::OwnedFd>| std::io::read_to_string(File::from(end.unwrap())).unwrap();
    let (out, err) = (read(stdout), read(stderr));
    (wait_exec_exit(fixture, &handle.exec), out, err)
}

#[test]
fn exec_joins_the_containers_namespaces_and_cgroups() {
    let fixture = Fixture::new();
    let id = start_container(&fixture);
    let script = "hostname; echo $A $B; readlink /proc/1/exe; cat /proc/self/cgroup >&2; exit 3";
    let mut spec = shell(script);
    spec.env = vec!["B=2".to_owned()];
    let (termination, out, err) = output(&fixture, fixture.keeper.exec(&id, &spec).unwrap());
    assert_eq!(termination, Termination::Code(3));
    assert_eq!(out, "inside\n1 2\n/bin/sleep\n");
    assert!(
        err.lines()
            .filter(|line| line.contains("memory"))
            .all(|line| line.ends_with(":/")),
        "{err}"
    );
    let mut spec = shell("id -u; id -g; id -G; cd; echo $PWD");
    spec.user = Some("web".to_owned());
    spec.cwd = Some("/tmp".to_owned());
    let (_, out, _) = output(&fixture, fixture.keeper.exec(&id, &spec).unwrap());
    assert_eq!(out.lines().collect::<Vec<_>>()[..3], ["33", "34", "34 4"]);
}

#[test]
fn exec_streams_and_signals() {
    let fixture = Fixture::new();
    let id = start_container(&fixture);
    let mut spec = ExecSpec::new(vec!["cat".to_owned()]);
    spec.stdin = true;
    let handle = fixture.keeper.exec(&id, &spec).unwrap();
    let Stdio::Pipes { stdin, stdout, .. } = handle.stdio else {
        panic!("expected pipes, got a terminal")
    };
    let mut stdin = File::from(stdin.unwrap());
    let data = vec![b'x'; 300_000];
    let reader = std::thread::spawn(move || {
        let mut all = Vec::new();
        File::from(stdout.unwrap()).read_to_end(&mut all).unwrap();
        all
    });
    stdin.write_all(&data).unwrap();
    drop(stdin);
    assert_eq!(reader.join().unwrap(), data);
    assert_eq!(wait_exec_exit(&fixture, &handle.exec), Termination::Code(0));
    let handle = fixture
        .keeper
        .exec(&id, &ExecSpec::new(vec!["sleep".to_owned(), "1000".to_owned()]))
        .unwrap();
    fixture.keeper.exec_signal(&handle.exec, Signal::TERM).unwrap();
    assert_eq!(
        wait_exec_exit(&fixture, &handle.exec),
        Termination::Signal(Signal::TERM)
    );
    assert!(fixture.keeper.exec_signal(&handle.exec, Signal::TERM).is_err());
}

#[test]
fn exec_with_a_terminal() {
    let fixture = Fixture::new();
    let id = start_container(&fixture);
    let mut spec = shell("[ -t 0 ] && [ -t 2 ] && echo tty; read x; echo got $x");
    spec.terminal = true;
    spec.terminal_size = Some((10, 20));
    let handle = fixture.keeper.exec(&id, &spec).unwrap();
    fixture.keeper.exec_resize(&handle.exec, 30, 40).unwrap();
    let Stdio::Terminal(master) = handle.stdio else {
        panic!("expected a terminal, got pipes")
    };
    let mut master = File::from(master);
    master.write_all(b"word\n").unwrap();
    assert_eq!(wait_exec_exit(&fixture, &handle.exec), Termination::Code(0));
    let mut transcript = Vec::new();
    // Reading a terminal master fails with EIO once its peer is closed.
    let _eio = master.read_to_end(&mut transcript);
    let transcript = String::from_utf8(transcript).unwrap();
    assert!(
        transcript.contains("tty\r\n") && transcript.ends_with("got word\r\n"),
        "{transcript:?}"
    );
}

#[test]
fn exec_failures_report_their_stage() {
    let fixture = Fixture::new();
    let id = start_container(&fixture);
    let failed = |spec: &ExecSpec| match fixture.keeper.exec(&id, spec) {
        Err(KeeperError::Rejected(Failure::Start(failure))) => failure,
        other => panic!("{other:?}"),
    };
    assert_eq!(
        failed(&ExecSpec::new(vec!["nope".to_owned()])).stage,
        Stage::CommandLookup
    );
    let mut spec = shell("true");
    spec.cwd = Some("/nowhere".to_owned());
    assert_eq!(failed(&spec).stage, Stage::WorkingDirectory);
    for fd in 0..64 {
        let mut spec = shell("true");
        spec.cwd = Some(format!("/proc/self/fd/{fd}"));
        assert_eq!(failed(&spec).stage, Stage::WorkingDirectory, "descriptor {fd}");
    }
    for user in ["4294967296", "1:nogroup", "nobody"] {
        let mut spec = shell("true");
        spec.user = Some(user.to_owned());
        assert_eq!(failed(&spec).stage, Stage::User, "{user}");
    }
    fixture.keeper.signal(&id, Signal::KILL).unwrap();
    fixture.wait(&id);
    assert!(matches!(
        fixture.keeper.exec(&id, &shell("true")),
        Err(KeeperError::Rejected(Failure::WrongStatus { .. }))
    ));
}

#[test]
fn deleting_a_container_kills_its_exec_processes() {
    let fixture = Fixture::new();
    let id = start_container(&fixture);
    let handle = fixture
        .keeper
        .exec(&id, &ExecSpec::new(vec!["sleep".to_owned(), "1000".to_owned()]))
        .unwrap();
    fixture.keeper.delete(&id).unwrap();
    assert_eq!(
        wait_exec_exit(&fixture, &handle.exec),
        Termination::Signal(Signal::KILL)
    );
}

#[test]
fn killing_an_exec_ends_its_process_group() {
    let fixture = Fixture::new();
    let id = start_container(&fixture);
    let handle = fixture.keeper.exec(&id, &shell("sleep 1000 & echo up; wait")).unwrap();
    let Stdio::Pipes { stdout, .. } = handle.stdio else {
        panic!("expected pipes, got a terminal")
    };
    let mut stdout = File::from(stdout.unwrap());
    stdout.read_exact(&mut [0; 3]).unwrap();
    fixture.keeper.exec_signal(&handle.exec, Signal::KILL).unwrap();
    // The pipe closes only once the shell's child has exited too.
    assert_eq!(std::io::read_to_string(stdout).unwrap(), "");
}
