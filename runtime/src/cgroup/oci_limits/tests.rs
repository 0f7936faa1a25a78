//! Golden tests of `linux.resources` on v1, v2 and systemd, and of refused fields.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::*;
use crate::cgroup::{Controllers, limit_properties};

fn v1() -> Hierarchy {
    let tree = |name: &str| Controllers {
        mount: PathBuf::from("/").join(name),
        names: vec![name.to_owned()],
    };
    Hierarchy::V1(
        ["blkio", "cpu", "cpuset", "memory", "net_cls", "pids"]
            .map(tree)
            .to_vec(),
    )
}

fn v2() -> Hierarchy {
    let controllers = ["cpu", "cpuset", "hugetlb", "io", "memory", "pids", "rdma"]
        .map(str::to_owned)
        .into();
    Hierarchy::V2 {
        mount: PathBuf::from("/v2"),
        controllers,
    }
}

fn plan(host: &Hierarchy, resources: Value, current: Option<CurrentLimits>) -> Result<Vec<Setting>, Failure> {
    oci_limits(
        host,
        &CgroupLocation::new(host, "/c"),
        &serde_json::from_value(resources).unwrap(),
        current,
    )
}

/// Returns the writes that must succeed, as `FILE=VALUE`.
fn writes(settings: &[Setting]) -> String {
    let describe = |setting: &Setting| match &setting.step {
        Step::Write {
            file,
            value,
            optional: false,
        } => Some(format!("{}={value}", file.file_name()?.display())),
        _ => None,
    };
    settings.iter().filter_map(describe).collect::<Vec<_>>().join(", ")
}

fn limited() -> Value {
    json!({
        "memory": {"limit": 4096, "swap": 6144, "reservation": 2048},
        "cpu": {"shares": 1024, "quota": 12_345, "burst": 1000, "cpus": "0-1,9"},
        "pids": {"limit": -1},
        "blockIO": {"throttleReadBpsDevice": [{"major": 7, "minor": 0, "rate": 99}]},
    })
}

#[test]
fn limits_on_v1() {
    let settings = plan(&v1(), limited(), None).unwrap();
    assert_eq!(
        writes(&settings),
        "memory.limit_in_bytes=4096, memory.memsw.limit_in_bytes=6144, memory.soft_limit_in_bytes=2048, \
         cpu.shares=1024, cpu.cfs_period_us=100000, cpu.cfs_quota_us=12345, cpu.cfs_burst_us=1000, cpuset.cpus=0-1,9, \
         pids.max=max, blkio.throttle.read_bps_device=7:0 99"
    );
    assert_eq!(
        limit_properties(&settings, false).concat().join(" "),
        "MemoryLimit t 4096 CPUShares t 1024 TasksMax t 18446744073709551615 CPUQuotaPerSecUSec t 130000 \
         CPUQuotaPeriodUSec t 100000"
    );
}

#[test]
fn limits_on_v2() {
    let mut resources = limited();
    resources["unified"] = json!({"memory.high": "3k", "io.max": "7:1 wbps=1\n7:2 wbps=2\n"});
    resources["hugepageLimits"] = json!([{"pageSize": "2MB", "limit": 0}]);
    resources["rdma"] = json!({"mlx": {"hcaHandles": 3}});
    let settings = plan(&v2(), resources, None).unwrap();
    assert_eq!(
        writes(&settings),
        "memory.max=4096, memory.swap.max=2048, memory.low=2048, cpu.weight=100, cpu.max=12345 100000, \
         cpu.max.burst=1000, cpuset.cpus=0-1,9, pids.max=max, io.max=7:0 rbps=99, hugetlb.2MB.max=0, \
         rdma.max=mlx hca_handle=3, io.max=7:1 wbps=1, io.max=7:2 wbps=2, memory.high=3k"
    );
    assert_eq!(
        limit_properties(&settings, true).concat().join(" "),
        "MemoryLow t 2048 MemoryHigh t 3072 MemoryMax t 4096 MemorySwapMax t 2048 CPUWeight t 100 \
         TasksMax t 18446744073709551615 CPUQuotaPerSecUSec t 130000 CPUQuotaPeriodUSec t 100000 AllowedCPUs ay 2 3 2"
    );
}

#[test]
fn nothing_is_written_that_was_not_asked_for() {
    let unset = json!({
        "memory": {"limit": 0, "reservation": 0, "kernel": 0, "disableOOMKiller": false},
        "cpu": {"shares": 0, "quota": 0, "period": 0, "cpus": ""},
        "blockIO": {"weight": 0},
    });
    for host in [v1(), v2()] {
        assert_eq!(plan(&host, unset.clone(), None), Ok(Vec::new()));
        assert_eq!(plan(&host, json!({"memory": {"limit": 4096}}), None).unwrap().len(), 1);
    }
}

#[test]
fn an_update_keeps_the_other_value_of_a_pair() {
    let current = Some(CurrentLimits {
        memory: Some(4096),
        memory_usage: 2000,
        cpu_quota: 7000,
        cpu_period: 50_000,
    });
    let update = |resources| plan(&v2(), resources, current).map(|settings| writes(&settings));
    assert_eq!(update(json!({"cpu": {"quota": 9000}})).unwrap(), "cpu.max=9000 50000");
    assert_eq!(update(json!({"cpu": {"period": 9000}})).unwrap(), "cpu.max=7000 9000");
    assert_eq!(
        update(json!({"memory": {"swap": 5000}})).unwrap(),
        "memory.swap.max=904"
    );
    assert!(update(json!({"memory": {"limit": 1000, "checkBeforeUpdate": true}})).is_err());
}

#[test]
fn a_refused_field_is_named() {
    for (host, resources, field) in [
        (
            v1(),
            json!({"unified": {"memory.high": "1"}}),
            "unified[\"memory.high\"]",
        ),
        (
            v1(),
            json!({"hugepageLimits": [{"pageSize": "2MB", "limit": 1}]}),
            "hugepageLimits",
        ),
        (v1(), json!({"memory": {"kernel": 4096}}), "memory.kernel"),
        (v1(), json!({"memory": {"swap": 4096}}), "memory.swap"),
        (v1(), json!({"blockIO": {"leafWeight": 10}}), "blockIO.leafWeight"),
        (v1(), json!({"cpu": {"shares": 1}}), "cpu.shares"),
        (v2(), json!({"memory": {"swappiness": 0}}), "memory.swappiness"),
        (v2(), json!({"cpu": {"realtimeRuntime": 1}}), "cpu.realtimeRuntime"),
        (v2(), json!({"network": {"classID": 1}}), "network.classID"),
        (v2(), json!({"unified": {"../memory.max": "1"}}), "unified"),
        (v2(), json!({"unified": {"cgroup.procs": "1"}}), "unified"),
        (v2(), json!({"unified": {"misc.max": "a 1"}}), "unified[\"misc.max\"]"),
        (
            v2(),
            json!({"hugepageLimits": [{"pageSize": "/../x", "limit": 1}]}),
            "hugepageLimits.pageSize",
        ),
    ] {
        let error = plan(&host, resources, None).unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("invalid linux.resources.{field} ")),
            "{error}"
        );
    }
}
