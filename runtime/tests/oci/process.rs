//! The attributes of the container's process, and its seccomp filter.

use serde_json::json;

use crate::bundle::{Bundle, Running, wait_until};

#[test]
fn the_process_has_its_attributes() {
    let script = "echo $(id -u) $(id -G) $(umask) $PWD $(ulimit -n) $(cat /proc/self/oom_score_adj) \
                  $(cut -d' ' -f19,41 /proc/self/stat) $(grep CapAmb /proc/self/status)";
    let mut bundle = Bundle::new(script);
    let process = &mut bundle.config["process"];
    process["user"] = json!({"uid": 5, "gid": 6, "additionalGids": [7], "umask": 0o077});
    (process["cwd"], process["oomScoreAdj"]) = (json!("/tmp"), json!(900));
    process["rlimits"] = json!([{"type": "RLIMIT_NOFILE", "soft": 50, "hard": 60}]);
    process["scheduler"] = json!({"policy": "SCHED_BATCH", "nice": 19});
    process["capabilities"]["inheritable"] = json!(["CAP_KILL"]);
    process["capabilities"]["ambient"] = json!(["CAP_KILL"]);
    assert_eq!(bundle.output(), "5 6 7 0077 /tmp 50 900 19 3 CapAmb: 0000000000000020");
}

#[test]
fn no_default_of_docker_applies() {
    let mut bundle = Bundle::new("echo $(grep -E 'CapBnd|Seccomp:' /proc/self/status | cut -f2)");
    bundle.config["process"]["capabilities"] = json!({});
    assert_eq!(bundle.output(), "0000000000000000 0");
}

#[test]
fn seccomp_filters_the_container_and_exec() {
    let mut bundle = Bundle::idle();
    let second_is_usr1 = json!([{"index": 1, "value": libc::SIGUSR1, "op": "SCMP_CMP_EQ"}]);
    bundle.config["linux"]["seccomp"] = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
        {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": libc::ENOSPC},
        {"names": ["kill"], "action": "SCMP_ACT_ERRNO", "args": second_is_usr1},
        {"names": ["sync"], "action": "SCMP_ACT_KILL_PROCESS"},
    ]});
    bundle.runtime("run -d box").ok();
    assert_eq!(bundle.exec("", "grep Seccomp: /proc/1/status").ok(), "Seccomp:\t2");
    bundle.exec("", "mkdir /tmp/new").fails(1, "No space left on device");
    bundle
        .exec("", "kill -USR2 1 && kill -USR1 1")
        .fails(1, "Operation not permitted");
    assert_eq!(bundle.runtime("exec box sync").code, 128 + libc::SIGSYS);
}

#[test]
fn a_field_that_cannot_be_honoured_is_named() {
    for (section, field, value) in [
        ("linux", "intelRdt", json!({"closID": "gold"})),
        ("linux", "rootfsPropagation", json!("sideways")),
        ("process", "cwd", json!("relative")),
    ] {
        let mut bundle = Bundle::new("true");
        bundle.config[section][field] = value;
        bundle.runtime("run box").fails(1, &format!("{section}.{field}"));
    }
}

#[test]
fn a_container_without_a_process_is_created_but_not_started() {
    let mut bundle = Bundle::idle();
    bundle.config["process"] = json!(null);
    bundle.runtime("create box").ok();
    bundle.runtime("start box").fails(1, "no process");
    assert_eq!(bundle.state()["status"], "created");
}

#[test]
fn the_last_value_of_a_variable_counts_and_the_user_is_optional() {
    let mut bundle = Bundle::idle();
    bundle.runtime("run -d box").ok();
    bundle.config["process"] = json!({"cwd": "/", "args": ["/bin/env"], "env": ["V=a", "HOME=/x", "V=b", "HOME="]});
    std::fs::create_dir_all(bundle.path("rootfs/etc")).unwrap();
    std::fs::write(bundle.path("rootfs/etc/passwd"), "root:x:0:0::/home:").unwrap();
    std::fs::write(bundle.path("process.json"), bundle.config["process"].to_string()).unwrap();
    assert_eq!(
        bundle.runtime("exec --process process.json box").ok(),
        "V=b\nHOME=/home"
    );
}

#[test]
fn the_cpu_affinity_of_the_caller_is_not_inherited() {
    let bundle = Bundle::new("grep Cpus_allowed_list /proc/self/status");
    let mut pinned = bundle.command_after("taskset -pc 0 $$ >/dev/null");
    assert_eq!(
        Running::start(pinned.args(["run", "box"])).finish().ok(),
        bundle.output()
    );
}

#[test]
fn kill_reaches_what_outlives_the_init_process() {
    let mut bundle = Bundle::new("sleep 1000 &");
    bundle.remove_namespace("pid");
    bundle.runtime("run -d box").ok();
    bundle.wait_status("stopped");
    bundle.runtime("kill box KILL").ok();
    let processes = bundle.cgroups()[0].join("cgroup.procs");
    wait_until("the cgroup is empty", || std::fs::read(&processes).unwrap().is_empty());
}
