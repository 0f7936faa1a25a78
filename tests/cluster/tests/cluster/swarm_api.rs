//! Details of the swarm API on which Docker's clients rely: error texts, specs that round-trip, and service discovery.

use std::net::TcpListener;
use std::time::Duration;

use serde_json::{Value, json};
use shoal_cluster_tests::{Client, Host, Swarm, in_netns, run, wait_for, wait_until_eq};

const LIMIT: Duration = Duration::from_secs(40);

/// Sends a POST request if there is a body, and a GET request otherwise. Returns the status and the response.
fn request(host: &Host, path: &str, body: Option<&Value>) -> (u16, Value) {
    let mut curl = host.command("curl");
    curl.args(["-sS", "--noproxy", "*", "-w", "\n%{http_code}", "--unix-socket"])
        .arg(host.socket());
    if let Some(body) = body {
        curl.args(["-H", "Content-Type: application/json", "-d", &body.to_string()]);
    }
    let output = run(curl.arg(format!("http://localhost{path}")), LIMIT);
    let (text, status) = output.out.rsplit_once('\n').unwrap();
    (
        status.parse().unwrap(),
        if text.trim().is_empty() {
            Value::Null
        } else {
            serde_json::from_str(text).unwrap()
        },
    )
}

fn get(host: &Host, path: &str) -> Value {
    let (status, response) = request(host, path, None);
    assert_eq!(status, 200, "{response}");
    response
}

#[track_caller]
fn post(host: &Host, path: &str, body: &Value) {
    let (status, response) = request(host, path, Some(body));
    assert!(status < 300, "{status}: {response}");
}

#[test]
fn init_and_join_fail_with_the_text_of_docker() {
    let swarm = Swarm::unjoined(2);
    let (first, second) = (&swarm.hosts[0], &swarm.hosts[1]);

    let spec = json!({"CAConfig": {"ForceRotate": 1}});
    post(
        first,
        "/swarm/init",
        &json!({"ListenAddr": "", "AdvertiseAddr": first.address(), "Spec": spec}),
    );
    assert_eq!(get(first, "/swarm")["Spec"]["CAConfig"]["ForceRotate"], 1);
    assert_eq!(get(first, "/nodes")[0]["Description"]["Hostname"], "host1");

    let (own, remote) = (second.address(), format!("{}:2377", first.address()));
    let join = |token: &str| second.docker(&["swarm", "join", "--advertise-addr", &own, "--token", token, &remote]);
    let error = join("").expect_failure();
    assert!(
        error.contains("daemon: A valid join token is necessary to join this cluster"),
        "{error}"
    );

    let token = swarm.cli_ok("swarm join-token -q manager");
    let occupant = in_netns(&swarm.lan.namespace(2), || TcpListener::bind("0.0.0.0:2377")).unwrap();
    let error = join(&token).expect_failure();
    assert!(
        error.contains("listen tcp 0.0.0.0:2377: bind: address already in use"),
        "{error}"
    );
    assert_eq!(
        get(first, "/nodes").as_array().unwrap().len(),
        1,
        "the failed join leaves no node"
    );

    drop(occupant);
    join(&token).ok();
    let error = join(&token).expect_failure();
    let expected =
        r#"This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one."#;
    assert!(error.contains(expected), "{error}");
}

#[test]
fn a_spec_is_returned_as_it_was_sent() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let host = &swarm.hosts[0];
    let container = json!({"Image": format!("{}/unused:1", swarm.registry()), "Privileges": {}});
    let named = json!([{"NamedResourceSpec": {"Kind": "gpu", "Value": "GPU-1a"}}]);
    let resources = json!({"Limits": {"Pids": 0}, "Reservations": {"GenericResources": named}});
    let task = json!({"ContainerSpec": container, "Resources": resources});
    post(
        host,
        "/services/create",
        &json!({"Name": "plain", "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 0}}}),
    );

    let service = get(host, "/services/plain");
    let (spec, task) = (&service["Spec"], &service["Spec"]["TaskTemplate"]);
    assert!(
        task["Resources"]["Limits"].is_object() && task["ContainerSpec"]["Privileges"].is_object(),
        "{spec}"
    );
    assert_eq!(task["Resources"]["Reservations"]["GenericResources"], named);
    for omitted in [
        &spec["UpdateConfig"],
        &task["RestartPolicy"],
        &task["ContainerSpec"]["StopGracePeriod"],
    ] {
        assert!(omitted.is_null(), "{spec}");
    }
    let filled = get(host, "/services/plain?insertDefaults=true");
    assert_eq!(filled["Spec"]["UpdateConfig"]["Parallelism"], 1);
    assert_eq!(
        filled["Spec"]["TaskTemplate"]["ContainerSpec"]["StopGracePeriod"],
        10_000_000_000_u64
    );

    let version = |service: &Value| service["Version"]["Index"].as_u64().unwrap();
    post(
        host,
        &format!("/services/plain/update?version={}", version(&service)),
        spec,
    );
    let updated = get(host, "/services/plain");
    assert!(version(&updated) > version(&service), "{updated}");
    assert_eq!(updated["Spec"], *spec);
}

#[test]
fn a_published_service_can_be_discovered() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let (host, registry) = (&swarm.hosts[0], swarm.start_registry());
    swarm.cli_ok(&format!(
        "service create --detach --name web {}",
        registry.push_web("web", "1")
    ));
    swarm.wait_running(0, "web", 1, &[]);
    swarm.cli_ok("service update --detach --update-monitor 1s --publish-add 8080:80 web");
    wait_until_eq("the update's state", LIMIT, &"completed", || {
        get(host, "/services/web")["UpdateStatus"]["State"].clone()
    });

    // Prometheus connects to each virtual IP of a service, and to each address of a task.
    let virtual_ips = get(host, "/services")[0]["Endpoint"]["VirtualIPs"].clone();
    assert_eq!(virtual_ips.as_array().unwrap().len(), 1, "{virtual_ips}");
    let (address, _prefix) = virtual_ips[0]["Addr"].as_str().unwrap().split_once('/').unwrap();
    wait_for("the service responds at its virtual IP", LIMIT, || {
        host.get(address, 8080)
    });
    let tasks = get(host, "/tasks");
    let running = tasks
        .as_array()
        .unwrap()
        .iter()
        .find(|task| task["DesiredState"] == "running")
        .unwrap();
    assert_eq!(
        running["NetworksAttachments"][0]["Addresses"].as_array().unwrap().len(),
        1,
        "{running}"
    );
}

#[test]
fn tasks_run_on_a_swarm_bridge_with_a_relative_secret_target() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let file = swarm.directory().join("key");
    std::fs::write(&file, "opensesame").unwrap();
    swarm.cli_ok(&format!("secret create key {}", file.display()));
    swarm.cli_ok("network create --driver bridge --scope swarm side");
    swarm.cli_ok(&format!(
        "service create --detach --name shell --replicas 2 --stop-signal KILL --network name=side,driver-opt=foo=bar \
         --secret source=key,target=../keys/key {} sleep 1000",
        registry.push_shell("shell", "1")
    ));
    swarm.wait_running(0, "shell", 2, &[]);
    assert_eq!(swarm.exec_in_task("shell", 0, "cat /run/keys/key").ok(), "opensesame");
    swarm
        .exec_in_task("shell", 0, "ip -4 address show eth0 | grep inet")
        .ok();
}
