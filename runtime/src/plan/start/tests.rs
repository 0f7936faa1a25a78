//! A golden plan and validation errors.

use std::collections::BTreeMap;

use super::*;
use crate::cgroup::Controllers;
use crate::plan::{JoinSource, PlannedKind};
use crate::spec::{
    BindMount, ContainerId, DeviceKind, DeviceNode, ExecSpec, Mount, MountKind, Namespace, Namespaces,
    NetworkNamespace, ProcessSpec, TmpfsMount,
};

fn host() -> HostFacts {
    let tree = Controllers {
        mount: "/sys/fs/cgroup/pids".into(),
        names: vec!["pids".into()],
    };
    HostFacts {
        cgroups: Hierarchy::V1(vec![tree]),
        cgroup_parent: "/shoal".into(),
        kernel: KernelVersion(6, 1),
        arch: Some(Arch::X86_64),
        apparmor: false,
        apparmor_mediates_sockets: false,
    }
}

fn spec() -> ContainerSpec {
    let layers = Layers::Overlay {
        lower: vec!["/l2".into(), "/l1".into()],
        upper: "/u".into(),
        work: "/w".into(),
    };
    let rootfs = RootFs {
        read_only: true,
        ..RootFs::new(layers, "/m".into())
    };
    let mut spec = ContainerSpec::new(
        ContainerId::new("c1").unwrap(),
        rootfs,
        ProcessSpec::new(vec!["web".into()]),
    );
    spec.masked_paths = vec!["/proc/kcore".into()];
    spec.readonly_paths = vec!["/proc/sys".into()];
    spec
}

fn bind(target: &str) -> Mount {
    let bind = BindMount::new("/src", true);
    Mount {
        target: target.into(),
        kind: MountKind::Bind(bind),
    }
}

fn rejected_field(spec: &ContainerSpec) -> String {
    match StartPlan::new(spec, &host(), None) {
        Err(Failure::Invalid { field, .. }) => field,
        other => panic!("{other:?}"),
    }
}

#[test]
fn plan_lists_every_step_in_order() {
    let mut spec = spec();
    let tmpfs = TmpfsMount {
        size: Some(4096),
        mode: Some(0o755),
        options: vec!["exec,uid=5".into()],
    };
    spec.mounts = vec![
        bind("/data/deep"),
        bind("/data/"),
        Mount {
            target: "/dev/shm".into(),
            kind: MountKind::Tmpfs(tmpfs),
        },
    ];
    spec.sysctls = BTreeMap::from([("net.core.somaxconn".into(), "9".into())]);
    spec.namespaces.network = NetworkNamespace::Path("/run/netns/x".into());
    spec.hostname = Some("web-1".into());
    spec.init = true;
    let text = StartPlan::new(&spec, &host(), None).unwrap().to_string();
    let expected = r#"mkdir /sys/fs/cgroup/pids/shoal
mkdir /sys/fs/cgroup/pids/shoal/c1
namespace pid new
namespace ipc new
namespace uts new
namespace cgroup new
namespace mnt new
namespace net Path("/run/netns/x")
root Overlay { lower: ["/l2", "/l1"], upper: "/u", work: "/w" } on /m
mount /proc: proc 0xe ""
mount /dev: tmpfs 0x1000002 "mode=755,size=65536k"
mount /dev/pts: devpts 0xa "newinstance,ptmxmode=0666,mode=0620,gid=5"
mount /sys: sysfs 0xf ""
mount /sys/fs/cgroup: tmpfs 0xe "mode=755", +0x1 -0x0
mount /sys/fs/cgroup/pids: bind /sys/fs/cgroup/pids/shoal/c1, +0xf -0x0
mount /dev/mqueue: mqueue 0xe ""
mount /data: rbind /src, recursively Private, recursively +0x1 -0x0
mount /data/deep: rbind /src, recursively Private, recursively +0x1 -0x0
mount /dev/shm: tmpfs 0x6 "mode=755,size=4096,uid=5"
sysctl net/core/somaxconn = "9"
read-only /proc/sys
mask /proc/kcore
read-only /
hostname web-1
init
oom_score_adj 0
user "" and groups []
capabilities 0xa80425fb
seccomp unconfined
execute ["web"] in /
"#;
    assert_eq!(text, expected);
}

#[test]
fn mount_replaces_default_mounts_at_and_under_its_target() {
    let mut spec = spec();
    spec.mounts = vec![bind("/dev")];
    let plan = StartPlan::new(&spec, &host(), None).unwrap();
    let targets: Vec<_> = plan.mounts.iter().map(|mount| mount.target.to_str().unwrap()).collect();
    assert_eq!(
        targets,
        ["/proc", "/sys", "/sys/fs/cgroup", "/sys/fs/cgroup/pids", "/dev"]
    );
    assert!(!plan.default_devices);
}

#[test]
fn the_last_device_at_a_path_is_created_unless_it_is_in_a_bind_mount() {
    let node = |path: &str, minor| DeviceNode {
        path: path.into(),
        kind: DeviceKind::Character,
        major: 1,
        minor,
        mode: 0o666,
        uid: None,
        gid: None,
    };
    let mut spec = spec();
    spec.mounts = vec![bind("/dev/bus")];
    spec.devices = vec![node("/dev/a", 3), node("/dev/bus/usb", 3), node("/dev//a/", 5)];
    assert_eq!(
        StartPlan::new(&spec, &host(), None).unwrap().devices,
        [plan_device(&node("/dev/a", 5))]
    );
    spec.devices.push(node("dev/b", 3));
    assert_eq!(rejected_field(&spec), "devices.path");
}

#[test]
fn shared_memory_follows_the_ipc_namespace() {
    let other = ContainerId::new("other").unwrap();
    let plan = |ipc, shm_size| {
        let spec = ContainerSpec {
            namespaces: Namespaces {
                ipc,
                ..Namespaces::default()
            },
            shm_size,
            ..spec()
        };
        let plan = StartPlan::new(&spec, &host(), None).unwrap();
        (
            plan.namespaces.joins,
            plan.mounts
                .into_iter()
                .find(|mount| mount.target.ends_with("shm"))
                .map(|mount| mount.kind),
        )
    };
    assert_eq!(plan(Namespace::New, 0), (vec![], None));
    let joined = plan(Namespace::Container(other.clone()), 1);
    assert_eq!(
        joined,
        (
            vec![(libc::CLONE_NEWIPC, JoinSource::Container(other))],
            Some(PlannedKind::JoinedShm)
        )
    );
}

#[test]
fn invalid_fields_are_rejected_by_name() {
    let rejected_with = |change: fn(&mut ContainerSpec)| {
        let mut spec = spec();
        change(&mut spec);
        rejected_field(&spec)
    };
    assert_eq!(
        rejected_with(|s| s.mounts = vec![bind("/a"), bind("/b/../a")]),
        "mounts.target"
    );
    assert_eq!(rejected_with(|s| s.mounts = vec![bind("/")]), "mounts.target");
    assert_eq!(rejected_with(|s| s.mounts = vec![bind("data")]), "mounts.target");
    assert_eq!(
        rejected_with(|s| s.mounts = vec![bind("/proc/self/attr")]),
        "mounts.target"
    );
    assert_eq!(rejected_with(|s| s.mounts = vec![bind("/x/../proc")]), "mounts.target");
    assert_eq!(rejected_with(|s| s.process.args.clear()), "process.args");
    assert_eq!(rejected_with(|s| s.process.args = vec!["a\0b".into()]), "process.args");
    assert_eq!(rejected_with(|s| s.process.env = vec!["=x".into()]), "process.env");
    assert_eq!(rejected_with(|s| s.process.cwd = "srv".into()), "process.cwd");
    assert_eq!(
        rejected_with(|s| s.process.oom_score_adj = Some(2000)),
        "process.oom_score_adj"
    );
    assert_eq!(rejected_with(|s| s.hostname = Some("x".repeat(65))), "hostname");
    assert_eq!(rejected_with(|s| s.rootfs.mountpoint = "m".into()), "rootfs.mountpoint");
}

#[test]
fn hostname_is_rejected_with_the_hosts_uts_namespace() {
    let mut spec = spec();
    spec.hostname = Some("x".into());
    spec.namespaces = Namespaces {
        uts: Namespace::Host,
        ..Namespaces::default()
    };
    assert_eq!(rejected_field(&spec), "hostname");
}

#[test]
fn apparmor_profile_applies_to_execs_and_fails_closed() {
    let profile = |name: &str, apparmor: bool| {
        let spec = ContainerSpec {
            apparmor: AppArmorProfile::from_name(name),
            ..spec()
        };
        let process = StartPlan::new(&spec, &HostFacts { apparmor, ..host() }, None)?.process;
        assert_eq!(
            process.clone().for_exec(&ExecSpec::new(vec!["id".into()]))?.apparmor,
            process.apparmor
        );
        Ok::<_, Failure>(process.apparmor)
    };
    assert_eq!(profile("", true), Ok(Some("shoal-default".into())));
    assert_eq!(profile("docker-default", true), Ok(Some("shoal-default".into())));
    assert_eq!(profile("web", true), Ok(Some("web".into())));
    assert_eq!(profile("unconfined", true), Ok(None));
    assert_eq!(profile("", false), Ok(None));
    assert!(
        profile("web", false)
            .unwrap_err()
            .to_string()
            .contains("AppArmor is not enabled")
    );
    assert!(profile("docker-default", false).is_err());
    assert!(profile("web\0x", true).is_err());
}

#[test]
fn execs_in_a_container_from_an_older_release_stay_unconfined() {
    let mut stored = serde_json::to_value(spec()).unwrap();
    stored.as_object_mut().unwrap().remove("apparmor").unwrap();
    assert_eq!(
        serde_json::from_value::<ContainerSpec>(stored).unwrap().apparmor,
        AppArmorProfile::Unconfined
    );
}
