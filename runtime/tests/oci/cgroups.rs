//! Limits, device rules, `update`, `pause` and `events`. tests/scripts/v2-host covers v2's limits and systemd.

use std::fs;

use serde_json::{Value, json};

use crate::bundle::{Bundle, Running, wait_until};

/// Reads a file of the container's cgroup by its name on v1 or on v2, whichever exists.
fn setting(bundle: &Bundle, names: &[&str]) -> String {
    let mut files = bundle
        .cgroups()
        .into_iter()
        .flat_map(|cgroup| names.iter().map(move |name| cgroup.join(name)));
    files
        .find_map(|file| fs::read_to_string(file).ok())
        .unwrap()
        .split_whitespace()
        .next()
        .unwrap()
        .to_owned()
}

fn limits(bundle: &Bundle) -> [String; 3] {
    let files: [&[&str]; 3] = [
        &["memory.limit_in_bytes", "memory.max"],
        &["cpu.cfs_quota_us", "cpu.max"],
        &["pids.max"],
    ];
    files.map(|names| setting(bundle, names))
}

#[test]
fn limits_are_set_and_updated() {
    let mut bundle = Bundle::idle();
    bundle.config["linux"]["resources"] =
        json!({"memory": {"limit": 64 << 20}, "cpu": {"quota": 20_000, "period": 50_000}, "pids": {"limit": 9}});
    bundle.runtime("run -d box").ok();
    assert_eq!(limits(&bundle), ["67108864", "20000", "9"]);
    bundle.runtime("update --memory 32m --pids-limit -1 box").ok();
    assert_eq!(limits(&bundle), ["33554432", "20000", "max"]);

    fs::write(
        bundle.path("new.json"),
        r#"{"cpu": {"quota": 30000, "shares": 0}, "memory": {"limit": 0}}"#,
    )
    .unwrap();
    Running::start(
        bundle
            .command_after("exec <new.json")
            .args(["update", "--resources", "-", "box"]),
    )
    .finish()
    .ok();
    assert_eq!(limits(&bundle), ["33554432", "30000", "max"]);

    bundle
        .runtime("update --memory 48m --cpuset-cpus 99999 box")
        .fails(1, "linux.resources.cpu.cpus");
    assert_eq!(limits(&bundle), ["33554432", "30000", "max"]);
}

#[test]
fn devices_are_denied_unless_a_rule_allows_them() {
    for on_v2 in [false, true] {
        // A second node for /dev/kmsg, which is opened but not read.
        let mut bundle = Bundle::new("echo >/dev/null && (: </dev/log) 2>/dev/null && echo open || echo denied");
        bundle.on_v2 = on_v2;
        bundle.config["linux"]["devices"] = json!([{"path": "/dev/log", "type": "c", "major": 1, "minor": 11}]);
        bundle.push("/process/capabilities/bounding", json!("CAP_SYSLOG"));
        bundle.push("/process/capabilities/permitted", json!("CAP_SYSLOG"));
        let rule = |allow, access| json!({"allow": allow, "type": "c", "major": 1, "minor": 11, "access": access});
        for (rules, expected) in [
            (json!([]), "denied"),
            (json!([rule(true, "r")]), "open"),
            (json!([rule(true, "w")]), "denied"),
            (json!([rule(true, "rw"), rule(false, "r")]), "denied"),
            (json!([{"allow": true, "access": "rwm"}]), "open"),
            (json!([{"allow": true, "access": "rwm"}, rule(false, "r")]), "denied"),
        ] {
            bundle.config["linux"]["resources"]["devices"] = rules.clone();
            assert_eq!(bundle.output(), expected, "{rules}, v2: {on_v2}");
        }
    }
}

#[test]
fn pause_and_resume() {
    for on_v2 in [false, true] {
        let mut bundle = Bundle::idle();
        bundle.on_v2 = on_v2;
        bundle.runtime("run -d box").ok();
        bundle.runtime("resume box").fails(1, "container not paused");
        bundle.runtime("pause box").ok();
        assert_eq!(bundle.state()["status"], "paused");
        bundle.exec("", "true").fails(255, "cannot exec in a paused container");
        bundle.runtime("resume box").ok();
        assert_eq!(bundle.exec("", "echo awake").ok(), "awake");
        bundle.runtime("pause box").ok();
        bundle.runtime("kill box KILL").ok();
        bundle.wait_status("stopped");
        bundle.runtime("pause box").fails(1, "container not running");
    }
}

#[test]
fn events_report_usage_and_oom_kills() {
    let mut bundle = Bundle::idle();
    bundle.config["linux"]["resources"] = json!({"memory": {"limit": 16 << 20, "swap": 16 << 20}});
    bundle.runtime("run -d box").ok();
    let event: Value = serde_json::from_str(&bundle.runtime("events --stats box").ok()).unwrap();
    assert_eq!((&event["type"], &event["id"]), (&json!("stats"), &json!("box")));
    assert_eq!(event["data"]["memory"]["usage"]["limit"], 16 << 20);
    assert_eq!(event["data"]["pids"]["current"], 1);

    let events = Running::start(
        bundle
            .command_after("exec >events")
            .args(["events", "--interval", "20ms", "box"]),
    );
    wait_until("the usage is reported", || bundle.read("events").contains("stats"));
    assert_eq!(bundle.exec("", "x=x; while true; do x=$x$x; done").code, 137);
    wait_until("the OOM kill is reported", || {
        bundle.read("events").contains(r#"{"type":"oom","id":"box"}"#)
    });
    bundle.runtime("kill box KILL").ok();
    events.finish().ok();
}

#[test]
fn a_cgroup_that_is_in_use_is_neither_shared_nor_removed() {
    let (first, mut second) = (Bundle::idle(), Bundle::new("true"));
    second.config["linux"]["cgroupsPath"] = first.config["linux"]["cgroupsPath"].clone();
    second.runtime("run --keep box").ok();
    first.runtime("run -d box").ok();
    second.runtime("delete box").ok();
    second.runtime("run box").fails(1, "is not empty");
    assert_eq!(first.exec("", "echo alive").ok(), "alive");
}

#[test]
fn without_a_path_containers_with_one_id_get_different_cgroups() {
    let bundles = [(); 2].map(|()| {
        let mut bundle = Bundle::idle();
        bundle.config["linux"]["cgroupsPath"] = Value::Null;
        bundle.runtime("run -d box").ok();
        bundle
    });
    let [a, b] = bundles
        .each_ref()
        .map(|bundle| fs::read_to_string(format!("/proc/{}/cgroup", bundle.state()["pid"])));
    assert!(a.as_ref().unwrap().contains("/shoal-box-"));
    assert_ne!(a.unwrap(), b.unwrap());
}
