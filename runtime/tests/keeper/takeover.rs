//! A new `shoal-runtime` takes over from the running keeper.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use shoal_runtime::client::{Keeper, KeeperOptions, Takeover};
use shoal_runtime::clock::boot_time;
use shoal_runtime::signal::Signal;
use shoal_runtime::spec::{ContainerId, ContainerSpec, ExecSpec};
use shoal_runtime::state::Termination;

use crate::control::{is_paused, start_paused};
use crate::fixture::Fixture;

const PROGRAM: &str = env!("CARGO_BIN_EXE_shoal-runtime");

/// Prints half a line that ends inside a character, completes it after reading a word, and exits at the end of stdin.
const DIALOG: &str =
    r#"printf 'ready\nhalf \342\202'; read word; printf '\254 %s\n' $word; read code; exit ${code:-9}"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Method {
    /// Through `Keeper::launch`, as the daemon does.
    Launch,
    /// Forces the ptrace path that is used for version 1 keepers.
    Ptrace,
}

#[test]
fn containers_are_unaffected_by_a_takeover() {
    containers_survive(Path::new(PROGRAM), Method::Launch);
}

#[test]
fn containers_are_unaffected_by_a_takeover_through_ptrace() {
    containers_survive(Path::new(PROGRAM), Method::Ptrace);
}

#[test]
fn the_lease_and_stop_timers_expire_after_a_takeover() {
    deadlines_survive(Path::new(PROGRAM), Method::Launch, true);
}

#[test]
fn the_lease_expires_after_a_takeover_through_ptrace() {
    deadlines_survive(Path::new(PROGRAM), Method::Ptrace, false);
}

#[test]
fn a_failed_takeover_leaves_the_keeper_working() {
    failures_change_nothing(Path::new(PROGRAM));
}

#[test]
#[ignore = "needs the programs of an earlier release; run tests/upgrade.sh"]
fn the_keeper_of_an_old_release_is_taken_over() {
    let directory = std::env::var_os("SHOAL_OLD_BINARIES").expect("SHOAL_OLD_BINARIES is not set");
    let old = Path::new(&directory).join("shoal-runtime");
    let version = format_version(&old);
    containers_survive(&old, Method::Launch);
    // A version 1 keeper cannot hand over the timeout of a stop.
    deadlines_survive(&old, Method::Launch, version > 1);
    failures_change_nothing(&old);

    let fixture = start_keeper(&old);
    let id = start_dialog(&fixture, "dialog", false);
    let holds_descriptors = version >= 3;
    assert_eq!(
        fixture.keeper.hold(&id, "stdin", std::io::stdin().as_fd()).unwrap(),
        holds_descriptors
    );
    assert_eq!(fixture.keeper.held(&id).unwrap().len(), usize::from(holds_descriptors));
    upgrade(&fixture, &fixture.options.binary, Method::Launch);
    assert_eq!(fixture.keeper.held(&id).unwrap().len(), usize::from(holds_descriptors));
}

#[test]
fn held_descriptors_survive_a_takeover() {
    let fixture = start_keeper(Path::new(PROGRAM));
    let id = start_dialog(&fixture, "dialog", false);
    let (mut reader, writer) = std::io::pipe().unwrap();
    assert!(fixture.keeper.hold(&id, "pipe", writer.as_fd()).unwrap());
    drop(writer);
    upgrade(&fixture, &fixture.path("shoal-runtime-next"), Method::Launch);
    let (name, writer) = fixture.keeper.held(&id).unwrap().remove(0);
    File::from(writer).write_all(name.as_bytes()).unwrap();
    fixture.keeper.delete(&id).unwrap();
    assert_eq!(std::io::read_to_string(&mut reader).unwrap(), "pipe");
}

#[test]
fn a_container_stays_paused_during_a_takeover() {
    let fixture = start_keeper(Path::new(PROGRAM));
    let id = start_paused(&fixture, "paused");
    upgrade(&fixture, &fixture.path("shoal-runtime-next"), Method::Launch);
    assert!(is_paused(&fixture, &id));
    fixture.keeper.stop(&id, None, None).unwrap();
    assert_eq!(fixture.wait(&id).termination, Termination::Code(7));
}

fn containers_survive(old: &Path, method: Method) {
    let fixture = start_keeper(old);
    let counter = fixture.shell(
        "counter",
        "n=0; while :; do printf \"line $n\"; sleep 0.01; echo ' end'; n=$((n+1)); done",
    );
    fixture.keeper.run(&counter).unwrap();
    let before = fixture.shell("before", "exit 4");
    fixture.run_to_exit(&before);
    let during = [
        start_dialog(&fixture, "during-pipe", false),
        start_dialog(&fixture, "during-tty", true),
    ];
    let (piped, tty) = (
        start_dialog(&fixture, "pipe", false),
        start_dialog(&fixture, "tty", true),
    );
    let mut created = fixture.shell("created", "echo started; exit 6");
    created.process.terminal = true;
    fixture.keeper.create(&created).unwrap();
    let leased = start_leased(&fixture, boot_time() + Duration::from_secs(500));
    let mut exec = ExecSpec::new(vec!["/bin/sleep".into(), "1000".into()]);
    exec.terminal = true;
    let exec = fixture.keeper.exec(&counter.id, &exec).unwrap().pid;
    let pids =
        |fixture: &Fixture| [&counter.id, &piped, &tty, &created.id, &leased].map(|id| pid_of(fixture, id).unwrap());
    let pids_before = pids(&fixture);

    let exits = exit_during_takeover(&fixture, &during);
    // The first upgrade replaces the file at the same path, the second installs it elsewhere.
    upgrade(&fixture, &fixture.options.binary, method);
    exits.join().unwrap();
    upgrade(&fixture, &fixture.path("shoal-runtime-next"), Method::Launch);
    assert_eq!(
        launch(&fixture, &fixture.path("shoal-runtime-next")),
        Takeover::NotNeeded
    );
    let version = fs::read_to_string(fixture.path("run/format-version")).unwrap();
    assert_eq!(version, format!("{}\n", format_version(Path::new(PROGRAM))));

    assert_eq!(pids(&fixture), pids_before);
    assert_eq!(fixture.wait(&before.id).termination, Termination::Code(4));
    fixture.keeper.resize(&tty, 10, 20).unwrap();
    stdin(&fixture, &tty).write_all(b"word\n7\n").unwrap();
    for id in during.iter().chain([&tty]) {
        assert_eq!(fixture.wait(id).termination, Termination::Code(7), "{id}");
        assert_dialog_is_complete(&fixture, id);
    }
    stdin(&fixture, &piped).write_all(b"word\n").unwrap();
    fixture.keeper.close_stdin(&piped).unwrap();
    assert_eq!(fixture.wait(&piped).termination, Termination::Code(9));
    assert_dialog_is_complete(&fixture, &piped);
    fixture.keeper.start(&created.id).unwrap();
    assert_eq!(fixture.wait(&created.id).termination, Termination::Code(6));
    assert_eq!(fixture.log_text(&created.id), "started\r\n");
    assert_eq!(
        fixture.output(&fixture.shell("after", "echo new")),
        (0, "new\n".to_owned())
    );

    let lines = fixture.log_text(&counter.id).lines().count();
    fixture.wait_logged(&counter.id, &format!("line {} end", lines + 3));
    assert_eq!(
        fs::read(format!("/proc/{exec}/cmdline")).unwrap(),
        b"/bin/sleep\x001000\0"
    );
    assert!(pid_of(&fixture, &leased).is_some());
    // The container can only finish exiting if the keeper reaps the exec process.
    fixture.keeper.signal(&counter.id, Signal::KILL).unwrap();
    assert_eq!(fixture.wait(&counter.id).termination, Termination::Signal(Signal::KILL));
    let entries = entries(&fixture, &counter.id);
    for (number, entry) in entries[..entries.len() - 1].iter().enumerate() {
        assert_eq!(*entry, format!("line {number} end\n"));
    }
    assert_eq!(fs::read_to_string(fixture.path("run/keeper.log")).unwrap(), "");
}

fn deadlines_survive(old: &Path, method: Method, with_stop: bool) {
    let fixture = start_keeper(old);
    // As PID 1 of its namespace, it ignores SIGTERM.
    let stopping = fixture.container("stopping", &["/bin/sleep", "1000"]);
    fixture.keeper.run(&stopping).unwrap();
    let grace = Duration::from_secs(3);
    let deadline = boot_time() + grace;
    let leased = start_leased(&fixture, deadline);
    fixture.keeper.stop(&stopping.id, None, Some(grace)).unwrap();
    upgrade(&fixture, &fixture.options.binary, method);
    assert_eq!(fixture.wait(&leased).termination, Termination::Signal(Signal::KILL));
    assert!(boot_time() >= deadline);
    if with_stop {
        assert_eq!(
            fixture.wait(&stopping.id).termination,
            Termination::Signal(Signal::KILL)
        );
    }
}

fn failures_change_nothing(old: &Path) {
    let fixture = start_keeper(old);
    let dialog = start_dialog(&fixture, "dialog", false);
    let new = install(Path::new(PROGRAM), &fixture.path("shoal-runtime-next"));
    let assert_fails = |program: &Path, expected: &str| {
        let outcome = launch(&fixture, program);
        assert!(
            matches!(&outcome, Takeover::Failed(reason) if reason.contains(expected)),
            "{outcome:?}"
        );
    };
    assert_fails(&fixture.path("missing"), "cannot run");
    assert_fails(Path::new("/bin/false"), "/bin/false failed");

    let version = fixture.path("run/format-version");
    let newer = format_version(Path::new(PROGRAM)) + 1;
    fs::write(&version, format!("{newer}\n")).unwrap();
    assert_fails(
        &new,
        &format!("{}: the state has format version {newer}", version.display()),
    );
    fs::remove_file(version).unwrap();

    let record = fixture.path("run/dialog.state");
    let content = fs::read(&record).unwrap();
    fs::write(&record, "not JSON\n").unwrap();
    assert_fails(&new, &format!("cannot read {}", record.display()));
    fs::write(&record, content).unwrap();

    // This fails after the partial line has been taken out of the keeper.
    let handover = fixture.path("run/handover.json");
    fs::create_dir(&handover).unwrap();
    assert_fails(&new, "handover.json");
    assert!(force_ptrace(&fixture, &new).unwrap_err().contains("handover.json"));
    fs::remove_dir(handover).unwrap();

    assert!(keeper_runs(&fixture, &fixture.options.binary));
    assert_eq!(fixture.keeper.unreadable_records().unwrap(), []);
    stdin(&fixture, &dialog).write_all(b"word\n7\n").unwrap();
    assert_eq!(fixture.wait(&dialog).termination, Termination::Code(7));
    assert_dialog_is_complete(&fixture, &dialog);
}

fn start_keeper(program: &Path) -> Fixture {
    Fixture::with_program(|directory| install(program, &directory.join("shoal-runtime")))
}

/// Returns the format version that a new keeper of `program` writes. Version 1 wrote none.
fn format_version(program: &Path) -> u32 {
    let fixture = start_keeper(program);
    fs::read_to_string(fixture.path("run/format-version")).map_or(1, |text| text.trim().parse().unwrap())
}

/// Copies in a subprocess: a file that this process had open for writing during a fork could not be executed.
fn install(program: &Path, target: &Path) -> PathBuf {
    assert!(
        Command::new("cp")
            .arg("--remove-destination")
            .arg(program)
            .arg(target)
            .status()
            .unwrap()
            .success()
    );
    target.to_owned()
}

/// Installs the current program at `target` and takes the keeper over.
fn upgrade(fixture: &Fixture, target: &Path, method: Method) {
    let pid = fixture.keeper.info().unwrap().pid;
    install(Path::new(PROGRAM), target);
    match method {
        Method::Launch => assert_eq!(launch(fixture, target), Takeover::Done),
        Method::Ptrace => force_ptrace(fixture, target).unwrap(),
    }
    // Calls fail until the test's own client has noticed that its connection was closed.
    let pid_after = std::iter::repeat_with(|| fixture.keeper.info())
        .find_map(Result::ok)
        .unwrap()
        .pid;
    assert_eq!(pid_after, pid);
    assert!(keeper_runs(fixture, target));
}

fn launch(fixture: &Fixture, program: &Path) -> Takeover {
    Keeper::launch(KeeperOptions {
        binary: program.to_owned(),
        ..fixture.options.clone()
    })
    .unwrap()
    .takeover()
    .clone()
}

fn force_ptrace(fixture: &Fixture, program: &Path) -> Result<(), String> {
    let mut command = Command::new(program);
    command
        .args(["take-over", "--ptrace", "--socket"])
        .arg(&fixture.options.socket);
    let output = command
        .arg("--state-dir")
        .arg(&fixture.options.state_directory)
        .output()
        .unwrap();
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

fn keeper_runs(fixture: &Fixture, program: &Path) -> bool {
    let running = fs::metadata(format!("/proc/{}/exe", fixture.keeper.info().unwrap().pid)).unwrap();
    running.ino() == fs::metadata(program).unwrap().ino()
}

/// Makes dialog containers exit while neither program is serving. A FIFO in place of the handover file blocks the new
/// program until they have exited.
fn exit_during_takeover(fixture: &Fixture, ids: &[ContainerId]) -> JoinHandle<()> {
    let path = fixture.path("run/handover.json");
    mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    let pidfd = |id| {
        pidfd_open(
            Pid::from_raw(pid_of(fixture, id).unwrap().cast_signed()).unwrap(),
            PidfdFlags::empty(),
        )
    };
    let containers: Vec<_> = ids.iter().map(|id| (stdin(fixture, id), pidfd(id).unwrap())).collect();
    thread::spawn(move || {
        let handover = fs::read(&path).unwrap();
        for (mut stdin, process) in containers {
            stdin.write_all(b"word\n7\n").unwrap();
            poll(&mut [PollFd::new(&process, PollFlags::IN)], None).unwrap();
        }
        fs::write(&path, handover).unwrap();
    })
}

fn start_dialog(fixture: &Fixture, id: &str, terminal: bool) -> ContainerId {
    let mut spec = fixture.shell(id, DIALOG);
    spec.process.terminal = terminal;
    spec.process.open_stdin = true;
    fixture.keeper.run(&spec).unwrap();
    if terminal {
        // Echo would put the input into the log.
        let master = stdin(fixture, &spec.id);
        let mut settings = rustix::termios::tcgetattr(&master).unwrap();
        settings.local_modes -= rustix::termios::LocalModes::ECHO;
        rustix::termios::tcsetattr(&master, rustix::termios::OptionalActions::Now, &settings).unwrap();
    }
    fixture.wait_logged(&spec.id, "ready");
    spec.id
}

fn assert_dialog_is_complete(fixture: &Fixture, id: &ContainerId) {
    let entries: Vec<String> = entries(fixture, id)
        .iter()
        .map(|entry| entry.replace('\r', ""))
        .collect();
    assert_eq!(entries, ["ready\n", "half € word\n"], "{id}");
}

fn start_leased(fixture: &Fixture, until: Duration) -> ContainerId {
    // The keeper receives whole milliseconds. Round up to an odd number so that it is never a whole second.
    fixture
        .keeper
        .hold_lease(Duration::from_millis(
            (u64::try_from(until.as_millis()).unwrap() + 1) | 1,
        ))
        .unwrap();
    let spec = ContainerSpec {
        leased: true,
        ..fixture.container("leased", &["/bin/sleep", "1000"])
    };
    fixture.keeper.run(&spec).unwrap();
    spec.id
}

fn stdin(fixture: &Fixture, id: &ContainerId) -> File {
    fixture.keeper.attach(id, true).unwrap().stdin.unwrap().into()
}

fn pid_of(fixture: &Fixture, id: &ContainerId) -> Option<u32> {
    fixture
        .keeper
        .list()
        .unwrap()
        .into_iter()
        .find(|state| state.id == *id)?
        .pid
}

/// Returns the text of each entry in a container's log.
fn entries(fixture: &Fixture, id: &ContainerId) -> Vec<String> {
    let log = fs::read_to_string(fixture.path(id.as_str()).join("log")).unwrap();
    let text = |line| {
        serde_json::from_str::<serde_json::Value>(line).unwrap()["log"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    log.lines().map(text).collect()
}
