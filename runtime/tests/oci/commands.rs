//! The output of the commands that describe containers or the runtime, and the log.

use std::fs;

use serde_json::{Value, json};

use crate::bundle::Bundle;

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[test]
fn list_and_ps_describe_a_running_container() {
    let bundle = Bundle::idle();
    assert_eq!(bundle.runtime("list --format json").ok(), "null");
    bundle.runtime("run -d box").ok();
    let state = bundle.state();
    let pid = state["pid"].to_string();
    assert_eq!(parse(&bundle.runtime("list -f json").ok()), json!([state]));
    assert_eq!(bundle.runtime("list -q").ok(), "box");
    let table = bundle.runtime("list").ok();
    let rows: Vec<Vec<&str>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[0], ["ID", "PID", "STATUS", "BUNDLE", "CREATED", "OWNER"]);
    assert_eq!(
        rows[1][..4],
        ["box", &pid, "running", state["bundle"].as_str().unwrap()]
    );

    assert_eq!(bundle.runtime("ps --format json box").ok(), format!("[{pid}]"));
    assert_eq!(
        bundle
            .runtime("ps box -eo pid")
            .ok()
            .split_whitespace()
            .collect::<Vec<_>>(),
        ["PID", &pid]
    );
    assert_eq!(bundle.runtime("ps box").ok().lines().count(), 2);
    bundle.runtime("ps box -eo comm").fails(1, "couldn't find PID field");
}

#[test]
fn errors_go_to_the_log_in_the_format_that_engines_read() {
    let bundle = Bundle::new("true");
    bundle
        .runtime("--log log.json --log-format json --rootless=false state box")
        .fails(1, "does not exist");
    let entry = parse(&bundle.read("log.json"));
    assert_eq!(
        (&entry["level"], &entry["msg"]),
        (&json!("error"), &json!("container does not exist"))
    );
    assert!(entry["time"].as_str().unwrap().ends_with('Z'));

    assert_eq!(bundle.runtime("--log=log.txt --debug run box").err, "");
    assert!(bundle.read("log.txt").contains("level=debug msg=\"created process"));
}

#[test]
fn version_features_and_usage() {
    let bundle = Bundle::idle();
    let version = format!(
        "shoal-runtime {0}\nspec: 1.2.0\nshoal-runtime version {0}",
        env!("CARGO_PKG_VERSION")
    );
    assert_eq!(bundle.runtime("--version").ok(), version);
    let text = bundle.runtime("features").ok();
    let features: oci_spec::runtime::Features = serde_json::from_str(&text).unwrap();
    assert!(features.mount_options().as_ref().unwrap().contains(&"rro".to_owned()));
    assert!(
        parse(&text)["linux"]["namespaces"]
            .as_array()
            .unwrap()
            .contains(&json!("time"))
    );
    assert!(bundle.runtime("create --help").ok().contains("--console-socket"));
    bundle.runtime("spec").fails(1, "exists. Remove it first");
    bundle.runtime("checkpoint box").fails(2, "checkpoint");
    bundle.runtime("state").fails(1, "<ID>");
}

#[test]
fn a_directory_that_is_not_a_container_is_not_deleted() {
    let bundle = Bundle::idle();
    fs::create_dir_all(bundle.path("state/photos")).unwrap();
    fs::write(bundle.path("state/photos/cat"), "cat").unwrap();
    bundle.runtime("delete --force photos").fails(1, "check --root");
    assert_eq!(bundle.read("state/photos/cat"), "cat");
}
