//! `exec`: its options, and what it inherits from the container.

use std::fs;

use serde_json::json;

use crate::bundle::{Bundle, Running};

fn running() -> Bundle {
    let bundle = Bundle::idle();
    bundle.runtime("run -d box").ok();
    bundle
}

#[test]
fn a_process_joins_the_namespaces_and_the_cgroup() {
    for on_v2 in [false, true] {
        let mut bundle = Bundle::idle();
        bundle.on_v2 = on_v2;
        bundle.runtime("create box").ok();
        assert_eq!(bundle.exec("", "hostname").ok(), "shoal");
        bundle.runtime("start box").ok();
        let script = "for kind in pid mnt net ipc uts cgroup; do readlink /proc/$P/ns/$kind; done; cat /proc/$P/cgroup";
        assert_eq!(
            bundle.exec("-e P=self", script).ok(),
            bundle.exec("-e P=1", script).ok()
        );
        bundle.runtime("kill box KILL").ok();
        bundle.wait_status("stopped");
        bundle.exec("", "true").fails(255, "cannot exec in a stopped container");
    }
}

#[test]
fn options_change_the_process() {
    let bundle = running();
    let script = "echo $(id -u) $(id -G) $PWD $TERM $(env | grep -c TERM)";
    assert_eq!(
        bundle.exec("-u 5:6 -g 7 -g 8 --cwd /tmp -e TERM=dumb", script).ok(),
        "5 6 7 8 /tmp dumb 1"
    );
    let script = "echo $(grep -E 'CapEff|CapInh|NoNewPrivs' /proc/self/status | cut -f2)";
    assert_eq!(bundle.exec("", script).ok(), "0000000000000000 0000000020000420 1");
    assert_eq!(
        bundle.exec("-c CAP_CHOWN --no-new-privs=false", script).ok(),
        "0000000000000000 0000000020000421 0"
    );
    assert_eq!(bundle.exec("", "exit 9").code, 9);
    bundle.runtime("exec box nope").fails(255, "executable file not found");
    bundle.runtime("exec box").fails(255, "exec args cannot be empty");
    bundle.exec("-u root", "true").fails(1, "use a number");
    bundle.exec("-c CAP_NOPE", "true").fails(255, "NOPE");
}

#[test]
fn a_process_file_is_run_detached() {
    let bundle = running();
    let args = ["sh", "-c", "touch /tmp/$NAME; exec sleep 1000"];
    let process = json!({"args": args, "cwd": "/", "env": ["NAME=ready", "PATH=/bin"], "user": {"uid": 0, "gid": 0}});
    fs::write(bundle.path("process.json"), process.to_string()).unwrap();
    bundle
        .runtime("exec --process process.json --detach --pid-file pid box")
        .ok();
    bundle.wait_file("ready");
    let pids: Vec<u32> = serde_json::from_str(&bundle.runtime("ps -f json box").ok()).unwrap();
    assert!(pids.contains(&bundle.read("pid").parse().unwrap()));
}

#[test]
fn a_process_can_run_in_a_child_cgroup() {
    let mut bundle = Bundle::idle();
    bundle.on_v2 = true;
    bundle.runtime("run -d box").ok();
    fs::create_dir(bundle.cgroups()[0].join("child")).unwrap();
    assert_eq!(
        bundle.exec("--cgroup child", "grep ^0: /proc/self/cgroup").ok(),
        "0::/child"
    );
    bundle
        .exec("--cgroup ..", "true")
        .fails(255, "invalid --cgroup argument");
    bundle
        .exec("--cgroup nope", "true")
        .fails(255, "no such file or directory");
}

#[test]
fn only_the_requested_descriptors_are_inherited() {
    let script = "for n in 3 4 5 6 7 8 9; do test -e /proc/self/fd/$n && echo $n; done; echo end$LISTEN_FDS";
    let mut bundle = Bundle::new(script);
    let run = |bundle: &Bundle, setup: &str, arguments: &[&str]| {
        let mut command = bundle.command_after(&format!("exec 3</dev/null 4</dev/null 5</dev/null; {setup}"));
        Running::start(command.args(arguments)).finish().ok()
    };
    assert_eq!(run(&bundle, "", &["run", "box"]), "end");
    assert_eq!(run(&bundle, "", &["run", "--preserve-fds", "2", "box"]), "3\n4\nend");
    assert_eq!(
        run(&bundle, "export LISTEN_PID=$$ LISTEN_FDS=1", &["run", "box"]),
        "3\nend1"
    );
    bundle.set_script("exec sleep 1000");
    bundle.runtime("run -d box").ok();
    assert_eq!(
        run(&bundle, "", &["exec", "--preserve-fds", "1", "box", "sh", "-c", script]),
        "3\nend"
    );
}
