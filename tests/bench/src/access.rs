//! Measures the CPU time of the permission check per request, with 1,000 users and 1,000 stacks.
//!
//! The baseline is a user who administers the whole swarm, for whom the leader skips the check. The callers take turns on
//! persistent TLS connections, and each figure is the median of the rounds. A deployer of one stack lists only that stack.

use serde_json::{Value, json};
use shoal_cluster_tests::{Api, Client, Engine, Swarm};

use crate::footprint::cpu_seconds;
use crate::interrupt;
use crate::table::Row;

const STACKS: usize = 1000;
const ROUNDS: usize = 45;
const SERVICE: &str = "/services/stack0_web";

/// The rows for one kind of request, in the order of the callers.
macro_rules! rows {
    ($request:literal) => {
        [
            Row {
                name: concat!($request, ", CPU for an admin"),
                unit: "ms",
                target: "",
            },
            Row {
                name: concat!($request, ", whole-swarm deployer / admin"),
                unit: "ratio",
                target: "at most 1.05",
            },
            Row {
                name: concat!($request, ", one-stack deployer / admin"),
                unit: "ratio",
                target: "at most 1.05",
            },
        ]
    };
}

pub(crate) fn measure(engine: Engine) -> Vec<(Row, f64)> {
    if engine == Engine::Docker {
        return Vec::new();
    }
    interrupt::watch();
    let swarm = Swarm::with_flags(Client::Shoal, 1, 0, &["--debug=false"]);
    swarm.enable_users();
    let mut root = Api::unix(swarm.hosts[0].socket());
    for number in 0..STACKS {
        interrupt::check();
        let stack = format!("stack{number}");
        create_user(&mut root, &format!("user{number}"), &stack, "deployer");
        root.post(
            &format!("/shoal/stacks/{stack}/allow"),
            &json!({"capability": ["SYS_NICE"]}),
        )
        .ok();
        let container = json!({
            "Image": format!("{}/web:1", swarm.registry()), "Env": ["ROUND=0"], "CapabilityAdd": ["CAP_SYS_NICE"],
            "Mounts": [{"Type": "volume", "Source": format!("{stack}_data"), "Target": "/data"}],
        });
        let spec = json!({
            "Name": format!("{stack}_web"), "Labels": {"com.docker.stack.namespace": stack},
            "Mode": {"Replicated": {"Replicas": 0}}, "TaskTemplate": {"ContainerSpec": container},
        });
        root.post("/services/create", &spec).ok();
    }
    let mut callers = [
        ("boss", "*", "admin"),
        ("wide", "*", "deployer"),
        ("narrow", "stack0", "deployer"),
    ]
    .map(|(name, scope, role)| swarm.connect_user(0, &create_user(&mut root, name, scope, role)));
    let pid = swarm.hosts[0].pid().unwrap_or_default().to_string();
    [
        compare(&mut callers, rows!("service inspect"), |api| {
            read(api, &pid, SERVICE, 200)
        }),
        compare(&mut callers, rows!("service list"), |api| {
            read(api, &pid, "/services", 5)
        }),
        compare(&mut callers, rows!("service update"), |api| update(api, &pid)),
    ]
    .concat()
}

fn create_user(root: &mut Api, name: &str, scope: &str, role: &str) -> Value {
    root.post(
        "/shoal/users",
        &json!({"Name": name, "Rights": {"Roles": {scope: role}}}),
    )
    .ok()
}

/// `cost` returns the CPU seconds per request.
fn compare(callers: &mut [Api; 3], rows: [Row; 3], cost: impl Fn(&mut Api) -> f64) -> Vec<(Row, f64)> {
    let mut samples: [Vec<f64>; 3] = Default::default();
    for round in 0..ROUNDS {
        interrupt::check();
        let mut costs = [0.0; 3];
        for turn in round..round + 3 {
            costs[turn % 3] = cost(&mut callers[turn % 3]);
        }
        samples[0].push(costs[0] * 1000.0);
        samples[1].push(costs[1] / costs[0]);
        samples[2].push(costs[2] / costs[0]);
    }
    let medians = samples.map(|mut values| {
        values.sort_by(f64::total_cmp);
        values[ROUNDS / 2]
    });
    rows.into_iter().zip(medians).collect()
}

fn read(api: &mut Api, pid: &str, path: &str, count: u32) -> f64 {
    let before = cpu_seconds(pid);
    for _ in 0..count {
        let response = api.get(path);
        assert!(response.is_success(), "{response:?}");
    }
    (cpu_seconds(pid) - before) / f64::from(count)
}

/// Changes the environment, because scaling would skip the allow-list. Reading the version is not counted.
fn update(api: &mut Api, pid: &str) -> f64 {
    // All rounds together stay within a user's burst of 1,000 changes.
    const COUNT: u32 = 20;
    let mut total = 0.0;
    let mut updates = 0;
    while updates < COUNT {
        let mut service = api.get(SERVICE).ok();
        let version = service["Version"]["Index"].take();
        service["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] = json!([format!("ROUND={version}")]);
        let before = cpu_seconds(pid);
        let response = api.post(&format!("{SERVICE}/update?version={version}"), &service["Spec"]);
        // The leader may have recorded the end of the previous update meanwhile.
        if !response.body.contains("out of sequence") {
            total += cpu_seconds(pid) - before;
            updates += 1;
            response.ok();
        }
    }
    total / f64::from(COUNT)
}
