//! Creating, starting, signalling and deleting a container, and cleaning up after failures.

use std::fs;
use std::process::Command;

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::bundle::{Bundle, PROGRAM, Running, wait_until};

#[test]
fn a_container_goes_through_its_states() {
    for on_v2 in [false, true] {
        let mut bundle = Bundle::new("trap 'exit 0' TERM; touch /tmp/started; sleep 1000 & wait");
        (bundle.on_v2, bundle.config["annotations"]) = (on_v2, json!({"team": "blue"}));
        bundle.runtime("create --pid-file pid box").ok();
        let state = bundle.state();
        assert_eq!((&state["status"], &state["id"]), (&json!("created"), &json!("box")));
        assert_eq!(
            (&state["annotations"]["team"], &state["rootfs"]),
            (&json!("blue"), &json!(bundle.path("rootfs")))
        );
        assert_eq!(bundle.read("pid"), state["pid"].to_string());
        assert!(!bundle.path("rootfs/tmp/started").exists());
        bundle
            .runtime("create box")
            .fails(1, "container with given ID already exists");

        // Changes to config.json after `create` have no effect.
        bundle.config = Value::Null;
        bundle.runtime("start box").ok();
        assert_eq!(
            (&bundle.state()["status"], &bundle.state()["pid"]),
            (&json!("running"), &state["pid"])
        );
        bundle
            .runtime("start box")
            .fails(1, "cannot start an already running container");
        bundle
            .runtime("delete box")
            .fails(1, "cannot delete container box that is not stopped: running");
        bundle.wait_file("started");

        bundle.runtime("kill box 0").ok();
        bundle.runtime("kill box NOPE").fails(1, "unknown signal");
        bundle.runtime("kill box").ok();
        bundle.wait_status("stopped");
        assert_eq!(bundle.state()["pid"], 0);
        bundle.runtime("kill box 9").fails(1, "container not running");
        bundle.runtime("kill --all box 9").ok();
        bundle
            .runtime("start box")
            .fails(1, "cannot start a container that has stopped");
        bundle.runtime("delete box").ok();
        bundle.assert_nothing_left();
    }
}

#[test]
fn a_missing_container_is_reported_in_the_words_that_engines_expect() {
    let bundle = Bundle::idle();
    for command in [
        "state", "start", "kill", "delete", "pause", "resume", "ps", "update", "events",
    ] {
        bundle
            .runtime(&format!("{command} box"))
            .fails(1, "container does not exist");
    }
    bundle.exec("", "true").fails(255, "container does not exist");
    bundle.runtime("delete --force box").ok();
    bundle.runtime("delete ..").fails(1, "invalid container ID");
}

#[test]
fn delete_kills_a_created_or_with_force_a_paused_container() {
    let bundle = Bundle::idle();
    bundle.runtime("create box").ok();
    bundle.runtime("delete box").ok();
    bundle.assert_nothing_left();
    bundle.runtime("run --detach box").ok();
    bundle.runtime("pause box").ok();
    bundle.runtime("delete box").fails(1, "not stopped: paused");
    bundle.runtime("delete -f box").ok();
    bundle.assert_nothing_left();
}

#[test]
fn run_passes_the_streams_and_the_exit_code() {
    let bundle = Bundle::new("cat; echo problem >&2; exit 7");
    fs::write(bundle.path("input"), "hello").unwrap();
    let outcome = Running::start(bundle.command_after("exec <input").args(["run", "box"])).finish();
    assert_eq!(
        (outcome.code, outcome.out.as_str(), outcome.err.as_str()),
        (7, "hello", "problem\n")
    );
    bundle.assert_nothing_left();
    assert_eq!(bundle.runtime("run --keep box").code, 7);
    assert_eq!(bundle.state()["status"], "stopped");
}

#[test]
fn run_never_misses_an_early_exit() {
    let mut bundle = Bundle::idle();
    bundle.config["process"]["args"] = json!(["/bin/true"]);
    for _ in 0..100 {
        bundle.output();
    }
    let mut ignoring = Command::new("env");
    ignoring
        .args(["--ignore-signal=CHLD", PROGRAM, "--root", "state", "run", "box"])
        .current_dir(bundle.path(""));
    Running::start(&mut ignoring).finish().ok();
}

#[test]
fn run_forwards_signals_and_reports_a_kill() {
    let mut bundle = Bundle::new("trap 'exit 3' USR1; touch /tmp/ready; sleep 1000 & wait");
    let running = bundle.spawn("run box");
    bundle.wait_file("ready");
    kill_process(Pid::from_child(&running.child), Signal::USR1).unwrap();
    assert_eq!(running.finish().code, 3);

    bundle.set_script("touch /tmp/again; exec sleep 1000");
    let running = bundle.spawn("run box");
    bundle.wait_file("again");
    bundle.runtime("delete --force box").ok();
    let outcome = running.finish();
    assert_eq!((outcome.code, outcome.err.as_str()), (137, ""));
}

#[test]
fn without_a_pid_namespace_all_processes_are_killed() {
    for on_v2 in [false, true] {
        let mut bundle = Bundle::new("sleep 1000 & sleep 1000 & touch /tmp/ready; wait");
        bundle.on_v2 = on_v2;
        bundle.remove_namespace("pid");
        bundle.runtime("run -d box").ok();
        bundle.wait_file("ready");
        bundle.runtime("kill --all box TERM").ok();
        wait_until("no process is left", || bundle.runtime("ps -f json box").ok() == "[]");
        bundle.runtime("delete box").ok();
        bundle.set_script("sleep 1000 &");
        bundle.output();
        bundle.assert_nothing_left();
    }
}

#[test]
fn a_failed_create_leaves_nothing() {
    let mut bundle = Bundle::idle();
    let valid = bundle.config.clone();
    for (pointer, value, message) in [
        ("/process/args", json!(["nope"]), "executable file not found in"),
        ("/process/args", json!(["/nope"]), "no such file or directory"),
        ("/process/args", json!(["/tmp"]), "permission denied"),
        ("/process/user/uid", json!("root"), "process.user.uid"),
        ("/process/terminal", json!(true), "--console-socket"),
        ("/root/path", json!("nope"), "no such file or directory"),
        ("/mounts/1/type", json!("nope"), "/dev"),
        ("/linux/cgroupsPath", json!("/a/../../b"), "linux.cgroupsPath"),
        (
            "/linux/resources",
            json!({"cpu": {"cpus": "99999"}}),
            "linux.resources.cpu.cpus",
        ),
    ] {
        *bundle.config.pointer_mut(pointer).unwrap() = value;
        bundle.runtime("create --pid-file pid box").fails(1, message);
        bundle.assert_nothing_left();
        assert!(!bundle.path("pid").exists());
        bundle.config = valid.clone();
    }
    for (options, message) in [
        ("--pid-file nope/pid", "PID file"),
        ("--preserve-fds 900", "is not open"),
    ] {
        bundle.runtime(&format!("create {options} box")).fails(1, message);
        bundle.assert_nothing_left();
    }
}

#[test]
fn delete_cleans_up_after_a_killed_create() {
    let mut bundle = Bundle::idle();
    let script = format!("touch {}; exec sleep 1000", bundle.path("rootfs/tmp/hook").display());
    bundle.config["hooks"] = json!({"createContainer": [{"path": "/bin/sh", "args": ["sh", "-c", script]}]});
    let creating = bundle.spawn("create box");
    bundle.wait_file("hook");
    assert_eq!(bundle.state()["status"], "creating");
    drop(creating);
    assert_eq!(bundle.state()["status"], "stopped");
    bundle.runtime("delete box").ok();
    bundle.assert_nothing_left();

    // It may also be killed before it has written anything.
    fs::create_dir(bundle.path("state/box")).unwrap();
    bundle.runtime("delete box").ok();
    bundle.assert_nothing_left();
}

#[test]
fn of_concurrent_commands_one_creates_and_one_starts() {
    let bundle = Bundle::idle();
    for line in ["create box", "start box"] {
        let commands = [(); 4].map(|()| bundle.spawn(line));
        assert_eq!(
            commands
                .map(Running::finish)
                .iter()
                .filter(|outcome| outcome.code == 0)
                .count(),
            1,
            "{line}"
        );
    }
    assert_eq!(bundle.state()["status"], "running");
}

#[test]
fn a_reused_pid_is_not_signalled() {
    let bundle = Bundle::new("true");
    bundle.runtime("run --keep box").ok();
    let mut other = Running::start(Command::new("sleep").arg("1000"));
    let mut record: Value = serde_json::from_str(&bundle.read("state/box/state.json")).unwrap();
    (record["init"]["pid"], record["init"]["start_time"]) = (json!(other.child.id()), json!(1));
    fs::write(bundle.path("state/box/state.json"), record.to_string()).unwrap();
    bundle.runtime("kill box KILL").fails(1, "container not running");
    bundle.runtime("delete --force box").ok();
    assert!(other.child.try_wait().unwrap().is_none());
}

#[test]
fn a_created_container_holds_the_program_read_only() {
    let bundle = Bundle::idle();
    let assert_read_only = || {
        let pid = bundle.state()["pid"].clone();
        let mappings = fs::read_dir(format!("/proc/{pid}/map_files"))
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let own = mappings.filter(|link| !fs::read_link(link).unwrap().to_string_lossy().contains(".so"));
        for link in own.chain([format!("/proc/{pid}/exe").into()]) {
            assert!(
                statvfs(&link).unwrap().f_flag.contains(StatVfsMountFlags::RDONLY),
                "{link:?}"
            );
        }
    };
    bundle.runtime("create box").ok();
    assert_read_only();
    bundle.runtime("delete box").ok();

    // If the kernel lacks PR_SET_MM, which is the first prctl, the runtime executes itself again.
    let mut failing = Command::new("strace");
    failing.args([
        "-o",
        "trace",
        "-e",
        "trace=prctl,execveat",
        "-e",
        "inject=prctl:error=EINVAL:when=1",
        PROGRAM,
    ]);
    Running::start(
        failing
            .args(["--root", "state", "create", "box"])
            .current_dir(bundle.path("")),
    )
    .finish()
    .ok();
    assert!(bundle.read("trace").contains("execveat"));
    assert_read_only();
}
