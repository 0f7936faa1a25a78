//! Plans from OCI configurations, and the errors for invalid ones.

use std::path::Path;

use oci_spec::runtime::{Process, Spec};
use serde_json::{Value, json};

use super::*;
use crate::capability::CapabilitySet;
use crate::cgroup::{CgroupPlan, Hierarchy};
use crate::failure::Failure;
use crate::plan::StartPlan;
use crate::spec::Resources;

fn options() -> Options<'static> {
    let capabilities = CapabilitySet::ALL.without(CapabilitySet::parse("SYS_RESOURCE").unwrap());
    let bundle = Path::new("/b");
    Options {
        id: "c",
        bundle,
        no_pivot: false,
        no_new_keyring: false,
        preserved_descriptors: 0,
        capabilities,
    }
}

fn cgroup() -> CgroupPlan {
    let host = Hierarchy::V2 {
        mount: "/cg".into(),
        controllers: Default::default(),
    };
    CgroupPlan::new(&host, "/p", "c", &Resources::default()).unwrap()
}

/// Returns a minimal configuration, with each value of `changes` put at its dotted path.
fn spec(changes: Value, warnings: &mut Vec<String>) -> Spec {
    let mut config = json!({
        "ociVersion": "1.2.0",
        "root": {"path": "rootfs"},
        "process": {"args": ["sh"], "cwd": "/", "user": {"uid": 1, "gid": 2}},
        "linux": {"namespaces": [{"type": "mount"}]},
    });
    for (path, value) in changes.as_object().unwrap() {
        *path.split('.').fold(&mut config, |parent, key| &mut parent[key]) = value.clone();
    }
    parse(config.to_string().as_bytes(), warnings).unwrap()
}

fn plan(changes: Value) -> Result<StartPlan, Failure> {
    start_plan(&spec(changes, &mut Vec::new()), &options(), cgroup(), &mut Vec::new())
}

fn mapping(host: u32, size: u32) -> Value {
    json!([{"containerID": 0, "hostID": host, "size": size}])
}

#[test]
fn no_default_of_docker_or_oci_spec_is_applied() {
    let plan = plan(json!({})).unwrap();
    let expected = "namespace mnt new\nroot Directory(\"/b/rootfs\") on /b/rootfs\nuser 1:2 and groups []\n\
                    capabilities 0x0\nseccomp unconfined\nexecute [\"sh\"] in /\n";
    assert_eq!(plan.to_string(), format!("{}{expected}", plan.cgroup));
    assert_eq!(plan.process.options, Default::default());
}

#[test]
fn mounts_keep_their_order_and_options() {
    let mounts = json!([
        {"destination": "/a/b", "type": "tmpfs", "options": ["ro", "nodev", "dev", "size=1k", "rnoexec", "shared"]},
        {"destination": "a", "source": "data", "options": ["rbind", "rw", "noatime", "rro", "runbindable"]},
        {"destination": "/c", "type": "bind", "source": "/b/rootfs/a"},
        {"destination": "/cgroup", "type": "cgroup", "options": ["ro"]},
    ]);
    let planned: Vec<String> = plan(json!({"mounts": mounts}))
        .unwrap()
        .mounts
        .iter()
        .map(|it| it.to_string())
        .collect();
    let expected = [
        "/a/b: tmpfs 0x0 \"size=1k\", Shared, +0x1 -0x0, recursively +0x8 -0x0",
        "/a: rbind /b/data, recursively Slave, +0x10 -0x71, recursively +0x1 -0x0, recursively Unbindable",
        "/c: bind /a, recursively Slave",
        "/cgroup: bind /cg, +0xf -0x0",
    ];
    assert_eq!(planned, expected);
}

#[test]
fn capabilities_that_cannot_be_granted_are_dropped_with_a_warning() {
    let sets = json!({"bounding": ["CAP_KILL", "CAP_SYS_RESOURCE", "CAP_NEW"], "ambient": ["CAP_KILL"]});
    let mut warnings = Vec::new();
    let spec = spec(json!({"process.capabilities": sets}), &mut warnings);
    let granted = start_plan(&spec, &options(), cgroup(), &mut warnings)
        .unwrap()
        .process
        .capabilities;
    assert_eq!(
        (granted.bounding, granted.ambient),
        (CapabilitySet::parse("KILL").unwrap(), CapabilitySet::EMPTY)
    );
    assert_eq!(warnings.len(), 3, "{warnings:?}");
}

#[test]
fn every_capability_scheduler_flag_and_an_empty_affinity_are_understood() {
    let flags = [
        "RESET_ON_FORK",
        "RECLAIM",
        "DL_OVERRUN",
        "KEEP_POLICY",
        "KEEP_PARAMS",
        "UTIL_CLAMP_MIN",
        "UTIL_CLAMP_MAX",
    ];
    let planned = plan(json!({
        "process.scheduler": {"policy": "SCHED_BATCH", "flags": flags.map(|name| format!("SCHED_FLAG_{name}"))},
        "process.execCPUAffinity": {"initial": ""},
        "process.capabilities": {"bounding": CapabilitySet::ALL},
    }));
    let process = planned.unwrap().process;
    assert_eq!(
        process.options.scheduler.map(|it| (it.policy, it.flags)),
        Some((3, 0x7f))
    );
    assert_eq!(process.capabilities.bounding, options().capabilities);
}

#[test]
fn invalid_and_unsupported_fields_are_named() {
    let user = json!([{"type": "mount"}, {"type": "user"}]);
    let notify =
        |name| json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": [name], "action": "SCMP_ACT_NOTIFY"}]});
    let cases = [
        (json!({"ociVersion": "2.0.0"}), "ociVersion"),
        (json!({"root": {}}), "root.path"),
        (json!({"hostname": "x"}), "hostname"),
        (json!({"process.selinuxLabel": "x"}), "process.selinuxLabel"),
        (json!({"process.user.uid": u32::MAX}), "process.user"),
        (
            json!({"process.rlimits": [{"type": "RLIMIT_CORE"}, {"type": "RLIMIT_CORE"}]}),
            "process.rlimits",
        ),
        (
            json!({"process.ioPriority": {"class": "IOPRIO_CLASS_BE", "priority": 8}}),
            "process.ioPriority",
        ),
        (
            json!({"process.scheduler": {"policy": "SCHED_FIFO"}}),
            "process.scheduler.priority",
        ),
        (json!({"linux.intelRdt": {}}), "linux.intelRdt"),
        (json!({"linux.mountLabel": "x"}), "linux.mountLabel"),
        (json!({"linux.rootfsPropagation": "x"}), "linux.rootfsPropagation"),
        (json!({"linux.maskedPaths": ["x"]}), "linux.maskedPaths"),
        (
            json!({"linux.sysctl": {"net.ipv4.ip_forward": "1"}}),
            "net.ipv4.ip_forward",
        ),
        (
            json!({"linux.timeOffsets": {"boottime": {"secs": 1}}}),
            "linux.timeOffsets",
        ),
        (
            json!({"linux.namespaces": [{"type": "pid"}, {"type": "pid"}]}),
            "linux.namespaces",
        ),
        (json!({"linux.uidMappings": mapping(1, 1)}), "linux.uidMappings"),
        (
            json!({"linux.namespaces": user, "linux.uidMappings": mapping(1, 9)}),
            "linux.gidMappings",
        ),
        (
            json!({"linux.namespaces": user, "linux.uidMappings": mapping(1, 1), "linux.gidMappings": mapping(1, 9)}),
            "process.user",
        ),
        (
            json!({"linux.devices": [{"path": "/dev/x", "type": "c", "major": -1}]}),
            "linux.devices.major",
        ),
        (json!({"linux.seccomp": notify("mkdir")}), "listenerPath"),
        (json!({"linux.seccomp": notify("sendmsg")}), "SCMP_ACT_NOTIFY"),
        (
            json!({"linux.seccomp": {"defaultAction": "SCMP_ACT_ALLOW", "defaultErrnoRet": 1}}),
            "defaultErrnoRet",
        ),
        (
            json!({"hooks.poststop": [{"path": "/x", "timeout": 0}]}),
            "hooks.timeout",
        ),
        (
            json!({"mounts": [{"destination": "/proc", "type": "tmpfs"}]}),
            "mounts[0].destination",
        ),
        (
            json!({"mounts": [{"destination": "/x", "source": "/y", "options": ["bind", "idmap"]}]}),
            "mounts[0].uidMappings",
        ),
        (
            json!({"mounts": [{"destination": "/x", "type": "proc", "options": ["tmpcopyup"]}]}),
            "tmpcopyup",
        ),
    ];
    for (changes, name) in cases {
        let error = plan(changes.clone()).expect_err(name).to_string();
        assert!(error.contains(name), "{changes}: {error}");
    }
}

#[test]
fn an_exec_has_the_containers_restrictions_and_namespaces() {
    let changes = json!({
        "process.apparmorProfile": "web",
        "process.execCPUAffinity": {"final": "0-1,3"},
        "linux.seccomp": {"defaultAction": "SCMP_ACT_LOG"},
        "linux.namespaces": [{"type": "mount"}, {"type": "user"}, {"type": "time"}],
        "linux.uidMappings": mapping(1000, 9),
        "linux.gidMappings": mapping(2000, 9),
    });
    let process: Process = parse(br#"{"args": ["id"], "cwd": "/", "user": {}}"#, &mut Vec::new()).unwrap();
    let target = ExecTarget {
        pid: 7,
        cgroup: cgroup().location,
    };
    let exec = exec_plan(
        &spec(changes, &mut Vec::new()),
        &process,
        &options(),
        target,
        &mut Vec::new(),
    )
    .unwrap();
    assert_eq!(
        (exec.process.apparmor.as_deref(), exec.process.seccomp.is_some()),
        (Some("web"), true)
    );
    assert_eq!(
        (exec.root_ids, exec.root_of, exec.final_cpus),
        (Some((1000, 2000)), None, vec![0, 1, 3])
    );
    let both = libc::CLONE_NEWUSER | libc::CLONE_NEWTIME;
    assert_eq!(exec.namespaces & both, both);
}
