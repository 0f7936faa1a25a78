//! Golden tests of the plan on v1 and v2 hosts, and of rejected limits.

use super::*;
use crate::cgroup::milli_cpus;
use crate::spec::{Blkio, DeviceValue, Realtime};

fn v1_host() -> Hierarchy {
    let tree = |names: &str| Controllers {
        mount: PathBuf::from(format!("/sys/fs/cgroup/{names}")),
        names: names.split(',').map(str::to_owned).collect(),
    };
    Hierarchy::V1(
        ["cpu,cpuacct", "cpuset", "devices", "memory", "pids"]
            .map(tree)
            .to_vec(),
    )
}

fn v2_host() -> Hierarchy {
    let controllers = ["cpu", "cpuset", "memory", "pids", "hugetlb"].map(str::to_owned).into();
    Hierarchy::V2 {
        mount: PathBuf::from("/sys/fs/cgroup"),
        controllers,
    }
}

fn limited() -> Resources {
    Resources {
        memory: Some(64 << 20),
        memory_reservation: Some(32 << 20),
        memory_swappiness: Some(10),
        nano_cpus: Some(1_500_000_000),
        cpu_shares: Some(1024),
        cpuset_cpus: Some("0-1".to_owned()),
        pids: Some(100),
        ..Resources::default()
    }
}

#[test]
fn v1_limits_are_set_before_the_process_joins() {
    let plan = CgroupPlan::new(&v1_host(), "/shoal", "c1", &limited()).unwrap();
    let text = plan.to_string();
    let without_devices: Vec<&str> = text.lines().filter(|line| !line.contains("devices.allow")).collect();
    assert_eq!(
        without_devices,
        [
            "mkdir /sys/fs/cgroup/cpu,cpuacct/shoal",
            "mkdir /sys/fs/cgroup/cpuset/shoal",
            "inherit cpuset /sys/fs/cgroup/cpuset/shoal",
            "mkdir /sys/fs/cgroup/devices/shoal",
            "mkdir /sys/fs/cgroup/memory/shoal",
            "mkdir /sys/fs/cgroup/pids/shoal",
            "mkdir /sys/fs/cgroup/cpu,cpuacct/shoal/c1",
            "mkdir /sys/fs/cgroup/cpuset/shoal/c1",
            "inherit cpuset /sys/fs/cgroup/cpuset/shoal/c1",
            "mkdir /sys/fs/cgroup/devices/shoal/c1",
            "mkdir /sys/fs/cgroup/memory/shoal/c1",
            "mkdir /sys/fs/cgroup/pids/shoal/c1",
            "write \"a\" /sys/fs/cgroup/devices/shoal/c1/devices.deny",
            "write \"1024\" /sys/fs/cgroup/cpu,cpuacct/shoal/c1/cpu.shares",
            "write \"100000\" /sys/fs/cgroup/cpu,cpuacct/shoal/c1/cpu.cfs_period_us",
            "write \"150000\" /sys/fs/cgroup/cpu,cpuacct/shoal/c1/cpu.cfs_quota_us",
            "write \"0-1\" /sys/fs/cgroup/cpuset/shoal/c1/cpuset.cpus",
            "write \"67108864\" /sys/fs/cgroup/memory/shoal/c1/memory.limit_in_bytes",
            "write \"33554432\" /sys/fs/cgroup/memory/shoal/c1/memory.soft_limit_in_bytes",
            "write \"134217728\" /sys/fs/cgroup/memory/shoal/c1/memory.memsw.limit_in_bytes (optional)",
            "write \"10\" /sys/fs/cgroup/memory/shoal/c1/memory.swappiness (optional)",
            "write \"100\" /sys/fs/cgroup/pids/shoal/c1/pids.max",
        ]
    );
    assert_eq!(text.lines().count() - without_devices.len(), DEVICE_RULES.len());
    assert_eq!(
        plan.location.directory("memory"),
        Some(Path::new("/sys/fs/cgroup/memory/shoal/c1"))
    );
    assert_eq!(
        plan.location.directory("cpuacct"),
        Some(Path::new("/sys/fs/cgroup/cpu,cpuacct/shoal/c1"))
    );
}

#[test]
fn v2_controllers_are_enabled_first() {
    let plan = CgroupPlan::new(&v2_host(), "/a/b", "c1", &limited()).unwrap();
    let controls = |at: &str| {
        ["cpu", "cpuset", "memory", "pids"]
            .map(|name| format!("write \"+{name}\" /sys/fs/cgroup{at}/cgroup.subtree_control (optional)"))
    };
    let mut expected = controls("").to_vec();
    for at in ["/a", "/a/b"] {
        expected.push(format!("mkdir /sys/fs/cgroup{at}"));
        expected.extend(controls(at));
    }
    expected.extend(
        [
            "mkdir /sys/fs/cgroup/a/b/c1",
            "attach devices /sys/fs/cgroup/a/b/c1",
            "write \"67108864\" /sys/fs/cgroup/a/b/c1/memory.max",
            "write \"33554432\" /sys/fs/cgroup/a/b/c1/memory.low",
            "write \"100\" /sys/fs/cgroup/a/b/c1/cpu.weight",
            "write \"150000 100000\" /sys/fs/cgroup/a/b/c1/cpu.max",
            "write \"0-1\" /sys/fs/cgroup/a/b/c1/cpuset.cpus",
            "write \"100\" /sys/fs/cgroup/a/b/c1/pids.max",
            "write \"67108864\" /sys/fs/cgroup/a/b/c1/memory.swap.max (optional)",
        ]
        .map(str::to_owned),
    );
    assert_eq!(plan.to_string().lines().collect::<Vec<_>>(), expected);
    assert_eq!(
        plan.location.directory("memory"),
        Some(Path::new("/sys/fs/cgroup/a/b/c1"))
    );
}

#[test]
fn invalid_limits_are_rejected_with_the_field_name() {
    let rejected_field =
        |host: &Hierarchy, parent: &str, resources: Resources| match CgroupPlan::new(host, parent, "c1", &resources) {
            Err(Failure::Invalid { field, .. }) => field,
            other => panic!("{other:?}"),
        };
    let with = |change: fn(&mut Resources)| {
        let mut resources = Resources::default();
        change(&mut resources);
        resources
    };
    let v1 = v1_host();
    assert_eq!(
        rejected_field(&v1, "/shoal", with(|r| r.memory = Some(5 << 20))),
        "resources.memory"
    );
    assert_eq!(
        rejected_field(&v1, "/shoal", with(|r| r.memory_swap = Some(1))),
        "resources.memory_swap"
    );
    assert_eq!(
        rejected_field(
            &v1,
            "/shoal",
            with(|r| (r.memory, r.memory_swap) = (Some(8 << 20), Some(1 << 20)))
        ),
        "resources.memory_swap"
    );
    assert_eq!(
        rejected_field(&v1, "/shoal", with(|r| r.cpu_shares = Some(1))),
        "resources.cpu_shares"
    );
    assert_eq!(
        rejected_field(&v1, "/shoal", with(|r| r.cpu_period = Some(10))),
        "resources.cpu_period"
    );
    assert_eq!(rejected_field(&v1, "shoal", Resources::default()), "cgroup_parent");
    assert_eq!(rejected_field(&v1, "/a/../b", Resources::default()), "cgroup_parent");
    let no_controllers = Hierarchy::V2 {
        mount: "/sys/fs/cgroup".into(),
        controllers: Default::default(),
    };
    assert_eq!(rejected_field(&no_controllers, "/shoal", limited()), "resources.memory");
}

#[test]
fn default_resources_set_no_limits() {
    let plan = CgroupPlan::new(&v1_host(), "/", "c1", &Resources::default()).unwrap();
    assert!(plan.ancestors.is_empty());
    assert!(plan.limits.is_empty());
    assert_eq!(plan.location.path, "/c1");
}

#[test]
fn a_reservation_needs_no_controller() {
    let resources = Resources {
        memory_reservation: Some(32 << 20),
        pids: Some(-1),
        ..Resources::default()
    };
    let v2 = Hierarchy::V2 {
        mount: "/sys/fs/cgroup".into(),
        controllers: Default::default(),
    };
    for host in [Hierarchy::V1(Vec::new()), v2] {
        assert_eq!(CgroupPlan::new(&host, "/shoal", "c1", &resources).unwrap().limits, []);
    }
}

#[test]
fn cpu_limit_is_the_quota_over_the_period() {
    let limit = |nano_cpus, cpu_quota| {
        milli_cpus(&Resources {
            nano_cpus,
            cpu_quota,
            ..Resources::default()
        })
    };
    assert_eq!(limit(Some(50_000_000), None), Some(50));
    assert_eq!(limit(None, Some(150_000)), Some(1500));
    assert_eq!(limit(None, Some(-1)), None);
    assert_eq!(limit(None, None), None);
}

fn blkio() -> Blkio {
    let disk = |value| {
        vec![DeviceValue {
            major: 8,
            minor: 16,
            value,
        }]
    };
    Blkio {
        weight: Some(1000),
        weight_devices: disk(10),
        read_bps: disk(4096),
        write_iops: disk(0),
        ..Blkio::default()
    }
}

/// Returns the steps with paths relative to the cgroup mounts.
fn lines(steps: &[Step]) -> Vec<String> {
    steps
        .iter()
        .map(|step| step.to_string().replace("/sys/fs/cgroup/", ""))
        .collect()
}

#[test]
fn v1_has_block_io_realtime_oom_and_device_settings() {
    let tree = |name: &str| Controllers {
        mount: format!("/sys/fs/cgroup/{name}").into(),
        names: vec![name.into()],
    };
    let host = Hierarchy::V1(["blkio", "cpu", "devices", "memory"].map(tree).to_vec());
    let resources = Resources {
        blkio: blkio(),
        realtime: Realtime {
            period: Some(1000),
            runtime: Some(50),
            parent_period: None,
            parent_runtime: Some(90_000),
        },
        oom_kill_disable: true,
        device_rules: vec!["c 189:* rw".parse().unwrap()],
        ..Resources::default()
    };
    assert_eq!(
        lines(&CgroupPlan::new(&host, "/a/b", "c", &resources).unwrap().limits),
        [
            r#"write "1000" blkio/a/b/c/blkio.bfq.weight"#,
            r#"write "8:16 10" blkio/a/b/c/blkio.bfq.weight_device"#,
            r#"write "8:16 4096" blkio/a/b/c/blkio.throttle.read_bps_device"#,
            r#"write "8:16 0" blkio/a/b/c/blkio.throttle.write_iops_device"#,
            r#"write "90000" cpu/a/cpu.rt_runtime_us"#,
            r#"write "90000" cpu/a/b/cpu.rt_runtime_us"#,
            r#"write "1000" cpu/a/b/c/cpu.rt_period_us"#,
            r#"write "50" cpu/a/b/c/cpu.rt_runtime_us"#,
            r#"write "1" memory/a/b/c/memory.oom_control"#,
            r#"write "c 189:* rw" devices/a/b/c/devices.allow"#,
        ]
    );
}

#[test]
fn v2_has_block_io_limits_and_refuses_what_only_v1_has() {
    let host = Hierarchy::V2 {
        mount: "/sys/fs/cgroup".into(),
        controllers: ["io".to_owned()].into(),
    };
    let resources = Resources {
        blkio: blkio(),
        ..Resources::default()
    };
    assert_eq!(
        lines(&CgroupPlan::update(&host, "/c", &resources).unwrap()),
        [
            r#"write "1000" c/io.bfq.weight or "10000" c/io.weight"#,
            r#"write "8:16 10" c/io.bfq.weight or "8:16 1" c/io.weight"#,
            r#"write "8:16 rbps=4096" c/io.max"#,
            r#"write "8:16 wiops=max" c/io.max"#,
        ]
    );
    CgroupPlan::update(&v2_host(), "/c", &resources).unwrap_err();
    CgroupPlan::update(
        &host,
        "/c",
        &Resources {
            oom_kill_disable: true,
            ..resources
        },
    )
    .unwrap_err();
}

#[test]
fn allowing_all_devices_lifts_the_filter() {
    let resources = Resources {
        device_rules: vec![DeviceRule::ALL],
        ..Resources::default()
    };
    let plan = |host| CgroupPlan::new(&host, "/", "c", &resources).unwrap();
    assert_eq!(
        lines(&plan(v1_host()).limits),
        [r#"write "a *:* rwm" devices/c/devices.allow"#]
    );
    assert_eq!(lines(&plan(v2_host()).own), ["mkdir c"]);
}

#[test]
fn a_v1_update_can_raise_or_lower_the_memory_limit() {
    let resources = Resources {
        memory: Some(8 << 20),
        memory_swap: Some(-1),
        ..Resources::default()
    };
    assert_eq!(
        lines(&CgroupPlan::update(&v1_host(), "/c", &resources).unwrap()),
        [
            r#"write "-1" memory/c/memory.memsw.limit_in_bytes (optional)"#,
            r#"write "8388608" memory/c/memory.limit_in_bytes"#,
            r#"write "-1" memory/c/memory.memsw.limit_in_bytes"#,
        ]
    );
}
