//! The options that `shoal up` gives a release, and what it does about a network that differs from the file.

use std::path::Path;

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, RecordedRequest, SHOAL, ok, text};

/// Runs the command for the stack `shop`, which has these networks. Returns the release's request, or null, and stderr.
fn run(file: &str, networks: Value, arguments: &str) -> (Value, String) {
    let directory = tempfile::TempDir::new().unwrap();
    std::fs::write(directory.path().join("compose.yaml"), file).unwrap();
    let fake = FakeDaemon::start(move |request| {
        ok(match request.path() {
            "/networks" => networks.clone(),
            "/info" => json!({"FormatVersion": 13}),
            path if path.starts_with("/distribution") => json!({"Descriptor": {"digest": "sha256:found"}}),
            path if path.ends_with("/revisions") => json!({}),
            _ => json!([]),
        })
    });
    let mut client = fake.client(Path::new(SHOAL));
    let output = client
        .current_dir(directory.path())
        .args(arguments.split(' '))
        .output()
        .unwrap();
    let release = fake
        .take()
        .iter()
        .find(|request| request.path().ends_with("/revisions"))
        .map(RecordedRequest::json)
        .unwrap_or_default();
    let stderr = text(&output.stderr);
    assert_eq!(output.status.success(), !release.is_null(), "{stderr}");
    (release, stderr)
}

fn with_network(keys: &str) -> String {
    format!("services: {{web: {{image: web}}}}\nnetworks: {{default: {{{keys}}}}}")
}

/// Returns a list with a network that has what a daemon adds by itself, and these fields.
fn existing(fields: &Value) -> Value {
    let mut network = json!({
        "Name": "shop_default", "Driver": "overlay", "EnableIPv4": true,
        "IPAM": {"Config": [{"Subnet": "10.0.1.0/24", "Gateway": "10.0.1.1"}]},
        "Options": {"com.docker.network.driver.overlay.vxlanid_list": "4097", "com.docker.network.driver.mtu": "1400"},
    });
    network
        .as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    json!([network])
}

fn declared(keys: &str) -> Value {
    json!({"shoal.declared": keys})
}

#[test]
fn up_refuses_a_changed_network() {
    for (keys, fields, key) in [
        ("internal: true", json!({}), "internal"),
        ("", json!({"Attachable": true}), "attachable"),
        ("driver_opts: {encrypted: ''}", json!({}), "driver_opts.encrypted"),
        (
            "driver_opts: {com.docker.network.driver.mtu: 1300}",
            json!({}),
            "driver_opts.com.docker.network.driver.mtu",
        ),
        ("", json!({"Options": {"other": "1"}}), "driver_opts.other"),
        (
            "",
            json!({"Options": {"encrypted": ""}, "Labels": declared("driver_opts.encrypted")}),
            "driver_opts.encrypted",
        ),
        ("ipam: {config: [{subnet: 10.9.0.0/24}]}", json!({}), "subnet"),
        ("enable_ipv6: true", json!({"Labels": declared("")}), "enable_ipv6"),
        (
            "",
            json!({"EnableIPv6": true, "Labels": declared("enable_ipv6")}),
            "enable_ipv6",
        ),
    ] {
        let (release, stderr) = run(&with_network(keys), existing(&fields), "up -p shop");
        assert!(
            release.is_null() && stderr.contains(&format!("differs from the file in {key},")),
            "{keys}: {stderr}"
        );
    }
    let file = with_network("internal: true");
    let (release, stderr) = run(&file, existing(&json!({})), "up -p shop --dry-run");
    assert!(
        release.is_null() && stderr.contains("`shoal stack rm shop`"),
        "{stderr}"
    );
    let (release, stderr) = run(&file, existing(&json!({})), "stack deploy -d -c compose.yaml shop");
    assert!(
        !release.is_null() && stderr.contains("WARNING: network shop_default differs"),
        "{stderr}"
    );
}

#[test]
fn up_accepts_an_unchanged_network() {
    let dual_stack = json!({"Config": [{"Subnet": "10.0.1.0/24"}, {"Subnet": "fd00:1::/64"}]});
    for (keys, fields) in [
        ("", json!({})),
        ("driver: bridge, ipam: {config: [{subnet: 10.0.1.0/24}]}", json!({})),
        (
            "",
            json!({"Options": {"encrypted": "true"}, "EnableIPv6": true, "Labels": declared("")}),
        ),
        (
            "ipam: {config: [{subnet: 'FD00:0001::/64'}]}",
            json!({"EnableIPv6": true, "IPAM": dual_stack}),
        ),
    ] {
        let (release, stderr) = run(&with_network(keys), existing(&fields), "up -p shop");
        assert_eq!((&release["Networks"], stderr.as_str()), (&json!([]), ""), "{keys}");
    }
    // An earlier release ignored these keys.
    let file = with_network("enable_ipv6: true, ipam: {config: [{subnet: 10.0.1.0/24, gateway: 10.0.1.9}]}");
    let (release, stderr) = run(&file, existing(&json!({})), "up -p shop");
    assert!(
        !release.is_null() && stderr.contains("differs from the file in enable_ipv6, gateway"),
        "{stderr}"
    );
    let (release, _) = run(&file, json!([]), "up -p shop");
    assert_eq!(
        release["Networks"][0]["Labels"]["shoal.declared"],
        "enable_ipv6,gateway,subnet"
    );
}

#[test]
fn addresses_that_an_earlier_release_ignored_do_not_fail_its_project() {
    let file = "services: {web: {image: web, networks: {default: {ipv4_address: 10.0.1.2, ipv6_address: 'fd00::2'}}}}";
    let address = |release: &Value| release["Services"][0]["Spec"]["Labels"]["shoal.virtual-ips"].clone();
    let (release, stderr) = run(file, existing(&json!({})), "up -p shop");
    assert!(!release.is_null() && address(&release).is_null(), "{release}");
    assert!(
        stderr.contains("does not get the address 10.0.1.2") && stderr.contains("ipv6_address"),
        "{stderr}"
    );
    let (release, _) = run(file, existing(&json!({"Labels": declared("")})), "up -p shop");
    assert_eq!(address(&release), "10.0.1.2");
}

#[test]
fn only_up_reruns_jobs_and_an_explicit_failure_action_is_marked() {
    let file = "
services:
  web: {image: web, deploy: {update_config: {failure_action: pause}}}
  db: {image: db, deploy: {update_config: {delay: 1s}}}";
    let (release, _) = run(file, json!([]), "up -p shop");
    assert_eq!(
        json!([release["Rerun"], release["FailFast"]]),
        json!([true, ["shop_web"]])
    );
    let (release, _) = run(file, json!([]), "stack deploy --atomic -c compose.yaml shop");
    assert_eq!(
        json!([release["Rerun"], release["FailFast"]]),
        json!([null, ["shop_web"]])
    );
}

#[test]
fn stack_deploy_says_how_to_limit_swap() {
    let file = "services: {web: {image: web, memswap_limit: 8m}}";
    let (_, stderr) = run(file, json!([]), "stack deploy -d -c compose.yaml shop");
    assert!(stderr.contains("allows the same amount of swap"), "{stderr}");
}

#[test]
fn a_stack_that_is_up_to_date_names_its_failing_services() {
    let directory = tempfile::TempDir::new().unwrap();
    std::fs::write(directory.path().join("compose.yaml"), "services: {web: {image: web}}").unwrap();
    let crash_loop = |stack: &str, key: &str, state: &str| {
        let name = format!("{stack}_{key}");
        json!({
            "Rule": "crash_loop", "Severity": "critical", "State": state, "Title": "It keeps exiting",
            "Subject": {"Kind": "service", "Name": name, "Service": name, "Stack": stack},
        })
    };
    let problems = [
        crash_loop("shop", "web", "firing"),
        crash_loop("shop", "db", "recovering"),
        crash_loop("blog", "web", "firing"),
        json!({
            "Rule": "route_errors", "Severity": "critical", "State": "pending", "Title": "Requests fail",
            "Subject": {"Kind": "route", "Name": "http://shop.test", "Service": "shop_site", "Stack": "shop"},
        }),
    ];
    let fake = FakeDaemon::start(move |request| {
        ok(match request.path() {
            "/info" => json!({"FormatVersion": 13}),
            "/shoal/problems" => json!({"Problems": problems}),
            path if path.starts_with("/distribution") => json!({"Descriptor": {"digest": "sha256:found"}}),
            path if path.ends_with("/revisions") => json!({"Stack": "shop"}),
            _ => json!([]),
        })
    });
    let mut client = fake.client(Path::new(SHOAL));
    let output = client
        .current_dir(directory.path())
        .args(["up", "-p", "shop"])
        .output()
        .unwrap();
    let stderr = text(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    let warnings: Vec<&str> = stderr.lines().filter(|line| line.contains("has a problem")).collect();
    assert_eq!(
        warnings,
        [
            "WARNING: shop_web is unchanged, but has a problem: It keeps exiting; see `shoal explain shop_web`",
            "WARNING: shop_site is unchanged, but has a problem: Requests fail; see `shoal explain shop_site`"
        ]
    );
}
