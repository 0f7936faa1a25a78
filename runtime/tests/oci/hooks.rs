//! Hooks: their order, input, namespaces and failures.

use serde_json::{Value, json};

use crate::bundle::{Bundle, PROGRAM};

fn hook(script: &str) -> Value {
    json!([{"path": "/bin/sh", "args": ["sh", "-c", script], "env": ["PATH=/bin:/usr/bin"]}])
}

#[test]
fn hooks_run_in_order_with_the_state() {
    let mut bundle = Bundle::idle();
    let log = bundle.path("rootfs/tmp/log").display().to_string();
    let stages = [
        "prestart",
        "createRuntime",
        "createContainer",
        "startContainer",
        "poststart",
        "poststop",
    ];
    for stage in stages {
        let log = if stage == "startContainer" { "/tmp/log" } else { &log };
        bundle.config["hooks"][stage] = hook(&format!("echo {stage} $(hostname) $(cat) >>{log}"));
    }
    for (line, count) in [("create box", 3), ("start box", 5)] {
        bundle.runtime(line).ok();
        assert_eq!(bundle.read("rootfs/tmp/log").lines().count(), count, "after {line}");
    }
    let pid = bundle.state()["pid"].clone();
    bundle.runtime("delete -f box").ok();
    let log = bundle.read("rootfs/tmp/log");
    let lines: Vec<Vec<&str>> = log.lines().map(|line| line.splitn(3, ' ').collect()).collect();
    assert_eq!(lines.iter().map(|line| line[0]).collect::<Vec<_>>(), stages);
    assert_eq!(
        lines.iter().map(|line| line[1] == "shoal").collect::<Vec<_>>(),
        [false, false, true, true, false, false]
    );
    let states: Vec<Value> = lines
        .iter()
        .map(|line| serde_json::from_str(line[2]).unwrap())
        .collect();
    assert!(states.iter().all(|state| state["id"] == "box"));
    assert_eq!(states[0]["root"].as_str(), bundle.path("rootfs").to_str());
    assert_eq!([&states[0]["pid"], &states[1]["pid"], &states[4]["pid"]], [&pid; 3]);
    assert_eq!(
        [0, 3, 4, 5].map(|at| states[at]["status"].as_str().unwrap()),
        ["created", "created", "running", "stopped"]
    );
}

#[test]
fn a_hook_can_call_the_runtime_and_has_no_signal_blocked() {
    let mut bundle = Bundle::new("true");
    let [root, seen] = ["state", "seen"].map(|name| bundle.path(name).display().to_string());
    bundle.config["hooks"]["createRuntime"] = hook(&format!("{PROGRAM} --root {root} state box >{seen}"));
    let copy = ["cp", "/proc/self/status", &format!("{seen}.status")].map(str::to_owned);
    bundle.config["hooks"]["poststart"] = json!([{"path": "/bin/cp", "args": copy}]);
    bundle.output();
    assert!(bundle.read("seen").contains(r#""status": "creating""#));
    assert!(bundle.read("seen.status").contains("SigBlk:\t0000000000000000"));
}

#[test]
fn a_failure_before_the_start_destroys_the_container() {
    for stage in ["prestart", "createRuntime", "createContainer", "startContainer"] {
        let mut bundle = Bundle::new("touch /tmp/ran");
        bundle.config["hooks"][stage] = hook("echo broken >&2; exit 1");
        bundle.config["hooks"]["poststop"] = hook(&format!("echo >>{}", bundle.path("stopped").display()));
        bundle.runtime("run box").fails(1, "broken");
        bundle.assert_nothing_left();
        assert_eq!(
            (bundle.path("rootfs/tmp/ran").exists(), bundle.read("stopped").as_str()),
            (false, "\n"),
            "{stage}"
        );
    }
}

#[test]
fn a_hook_is_killed_at_its_timeout() {
    let mut bundle = Bundle::idle();
    bundle.config["hooks"]["createRuntime"] = hook("exec sleep 1000");
    bundle.config["hooks"]["createRuntime"][0]["timeout"] = json!(1);
    bundle.runtime("create box").fails(1, "timed out");
}

#[test]
fn a_failure_after_the_start_is_a_warning() {
    let mut bundle = Bundle::new("true");
    bundle.config["hooks"] = json!({"poststart": hook("echo first; exit 1"), "poststop": hook("echo second; exit 1")});
    let outcome = bundle.runtime("run box");
    assert!(
        outcome.code == 0 && outcome.err.contains("first") && outcome.err.contains("second"),
        "{outcome:?}"
    );
}

#[test]
fn a_start_container_hook_without_variables_has_those_of_the_process() {
    let mut bundle = Bundle::new("cat /tmp/seen");
    bundle.push("/process/env", json!("V=value"));
    bundle.config["hooks"]["startContainer"] = json!([{"path": "/bin/sh", "args": ["sh", "-c", "echo $V >/tmp/seen"]}]);
    assert_eq!(bundle.output(), "value");
}
