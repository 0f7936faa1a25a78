//! A container gets nothing from the runtime or its caller: no program file, credentials, descriptors or mounts.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use rustix::fs::{Mode, OFlags};
use serde_json::json;

use crate::bundle::{Bundle, PROGRAM, Running};

#[test]
fn the_program_cannot_be_overwritten_after_it_has_exited() {
    let bundle = Bundle::idle();
    let copy = bundle.path("runtime");
    assert!(Command::new("cp").arg(PROGRAM).arg(&copy).status().unwrap().success());
    Running::start(bundle.command_after("exec ./runtime \"$@\"").args(["create", "box"]))
        .finish()
        .ok();
    let link = format!("/proc/{}/exe", bundle.state()["pid"]);
    let held = File::from(rustix::fs::open(link, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap());
    assert_eq!(held.metadata().unwrap().ino(), fs::metadata(&copy).unwrap().ino());
    bundle.runtime("delete box").ok();
    let error = fs::write(shoal_fs::descriptor_path(&held), "replaced").unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::EROFS));
}

#[test]
fn the_runtime_cannot_be_inspected_from_the_container() {
    let watch = "readlink /proc/1/exe >/tmp/seen; touch /tmp/ready; \
                 while :; do for link in /proc/[0-9]*/exe; do readlink $link; done; done >>/tmp/seen";
    let mut bundle = Bundle::new(watch);
    // The hook's parent has the same user and capabilities, but has not executed the command yet.
    let script = "! readlink /proc/1/exe && ! readlink /proc/1/fd/1 && ! cat /proc/1/environ";
    let hook = json!({"path": "/bin/sh", "args": ["sh", "-c", script], "env": ["PATH=/bin"]});
    bundle.config["hooks"] = json!({"startContainer": [hook]});
    bundle.runtime("run -d box").ok();
    bundle.wait_file("ready");
    for _ in 0..20 {
        bundle.runtime("exec box true").ok();
    }
    bundle.runtime("delete --force box").ok();
    let seen = bundle.read("rootfs/tmp/seen");
    assert!(
        !seen.is_empty() && seen.lines().all(|path| path == "/bin/busybox"),
        "{seen}"
    );
}

#[test]
fn nothing_is_inherited_from_the_caller() {
    let caller = "umask 077; trap '' USR1; ulimit -Sn 500; \
                  exec setpriv --groups 7,8 --inh-caps +kill --ambient-caps +kill \"$0\" \"$@\"";
    // The session's ID is the process's own, and it has no controlling terminal.
    let script = "echo $(umask) $(ulimit -n) $(id -G) $(cut -d' ' -f6,7 /proc/$$/stat | sed s/^$$/own/) \
                  $(grep -E '^Cap(Inh|Amb)' /proc/$$/status | cut -f2); sh -c 'kill -USR1 $$' 2>&-; echo $?";
    let expected = format!(
        "0022 1024 6 own 0 0000000000000000 0000000000000000\n{}",
        128 + libc::SIGUSR1
    );
    let mut bundle = Bundle::idle();
    let run = |bundle: &Bundle, words: &[&str]| Running::start(bundle.command_after(caller).args(words)).finish().ok();
    for uid in [0, 5] {
        bundle.config["process"]["user"] = json!({"uid": uid, "gid": 6});
        bundle.set_script(script);
        assert_eq!(run(&bundle, &["run", "box"]), expected);
        run(&bundle, &["create", "box"]);
        assert_eq!(run(&bundle, &["exec", "box", "sh", "-c", script]), expected);
        bundle.runtime("delete box").ok();
    }
}

#[test]
fn each_process_has_its_own_session_keyring() {
    let source = "#include <linux/keyctl.h>\n#include <stdio.h>\n#include <sys/syscall.h>\n#include <unistd.h>\n\
        int main() { printf(\"%ld\", syscall(SYS_keyctl, KEYCTL_GET_KEYRING_ID, KEY_SPEC_SESSION_KEYRING, 0)); }";
    let bundle = Bundle::new("keyring");
    fs::write(bundle.path("keyring.c"), source).unwrap();
    let mut compiler = Command::new("cc");
    compiler
        .args(["-static", "-o", "rootfs/bin/keyring", "keyring.c"])
        .current_dir(bundle.path(""));
    Running::start(&mut compiler).finish().ok();
    let callers = Running::start(&mut Command::new(bundle.path("rootfs/bin/keyring")))
        .finish()
        .ok();
    assert_eq!(bundle.runtime("run --no-new-keyring box").ok(), callers);
    assert_ne!(bundle.output(), callers);
    bundle.runtime("create box").ok();
    assert_ne!(bundle.exec("", "keyring").ok(), callers);
}

#[test]
fn no_stream_is_the_hosts_dev_null() {
    let script = "cat; stat -L -c '%t:%T %d:%i' /proc/self/fd/0";
    let mut bundle = Bundle::new(script);
    let hosts = fs::metadata("/dev/null")
        .map(|null| format!("{}:{}", null.dev(), null.ino()))
        .unwrap();
    let assert_private = |output: String| {
        assert!(
            output.strip_prefix("1:3 ").is_some_and(|inode| inode != hosts),
            "{output}"
        );
    };
    assert_private(bundle.output());
    bundle.config["mounts"] = json!([{"destination": "/proc", "type": "proc"}]);
    bundle.runtime("create box").ok();
    assert_private(bundle.exec("", script).ok());
    fs::remove_file(bundle.path("rootfs/dev/null")).unwrap();
    assert_private(bundle.exec("", script).ok());
    fs::write(bundle.path("rootfs/dev/null"), "not empty").unwrap();
    assert_private(bundle.exec("", script).ok());
}

#[test]
fn only_root_can_reach_the_state() {
    let bundle = Bundle::idle();
    Running::start(bundle.command_after("umask 0").args(["create", "box"]))
        .finish()
        .ok();
    for name in ["state", "state/box"] {
        assert_eq!(fs::metadata(bundle.path(name)).unwrap().mode() & 0o777, 0o700, "{name}");
    }
}

#[test]
fn no_mount_reaches_a_host_with_shared_mounts_wherever_the_start_is_killed() {
    // A new mount namespace stands in for the host. strace kills the process that makes the given call.
    let script = "set -e; mount --make-rshared /
        no_new_mount() { if grep -F \"${PWD##*/}\" /proc/self/mountinfo; then exit 8; fi; }
        for point in mount:1 mount:2 mount:4 mount:7 move_mount:1 move_mount:2 move_mount:4 pivot_root:1 umount2:1; do
            strace -f -o trace -e inject=${point%:*}:signal=KILL:when=${point#*:} \"$0\" \"$@\" run box && exit 9
            grep -q 'killed by SIGKILL' trace
            no_new_mount
        done
        \"$0\" \"$@\" create box; no_new_mount; \"$0\" \"$@\" delete box";
    let bundle = Bundle::new("true");
    let mut command = bundle.command_after("exec unshare --mount sh -c \"$SCRIPT\" \"$0\" \"$@\"");
    Running::start(command.env("SCRIPT", script)).finish().ok();
    bundle.assert_nothing_left();
}
