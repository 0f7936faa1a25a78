//! Replays the API calls with which Portainer and Watchtower replace a container. Neither can be installed in CI.

use std::time::Duration;

use serde_json::{Value, json};
use shoal_cluster_tests::{Api, Swarm, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Prints a line, then idles until it gets SIGTERM.
const IDLE: &str = "trap 'exit 0' TERM; echo ready; sleep 1d & wait";
/// The API version that Watchtower 1.7 uses. Portainer negotiates the latest.
const WATCHTOWER: &str = "/v1.25";

#[test]
fn portainer_and_watchtower_replace_a_container() {
    let swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let host = &swarm.hosts[0];
    host.docker(&["pull", &image]).ok();
    let api = &mut Api::unix(host.socket());
    for (network, runtime, reported_runtime) in
        [("host", "", "runc"), ("none", "", "runc"), ("bridge", "shoal", "shoal")]
    {
        let host_config = json!({ "NetworkMode": network, "Runtime": runtime, "RestartPolicy": { "Name": "always" } });
        let request = json!({ "Image": image, "Cmd": ["sh", "-c", IDLE], "HostConfig": host_config });
        api.post("/containers/create?name=app", &request).ok();
        start(api);

        portainer_recreate(api, network);
        watchtower_hook(api);
        watchtower_update(api, network);

        let new = api.get("/containers/app/json").ok();
        assert_eq!(new["HostConfig"]["NetworkMode"], network);
        assert_eq!(new["HostConfig"]["Runtime"], reported_runtime);
        assert_eq!(new["NetworkSettings"]["Networks"][network]["NetworkID"], network);
        if network != "bridge" {
            let running = json!({ "Container": "app" });
            let refusal = api.post(&format!("/networks/{network}/disconnect"), &running);
            assert_eq!(refusal.status, 403, "{refusal:?}");
        }
        api.send("DELETE", "/containers/app?force=1", "").ok();
    }
}

fn portainer_recreate(api: &mut Api, network: &str) {
    let old = api.get("/containers/app/json?size=1").ok();
    api.send("POST", "/containers/app/stop", "").ok();
    api.send("POST", "/containers/app/rename?name=/app-old", "").ok();
    let disconnect = json!({ "Container": old["Id"], "Force": true });
    api.post(&format!("/networks/{network}/disconnect"), &disconnect).ok();
    api.post("/containers/create?name=/app", &copy_of(&old)).ok();
    start(api);
    api.send("DELETE", "/containers/app-old", "").ok();
}

/// Watchtower attaches to the exec, which starts it, and then starts it again.
fn watchtower_hook(api: &mut Api) {
    let hook = json!({ "Tty": true, "Cmd": ["sh", "-c", "exit 75"] });
    let created = api.post(&format!("{WATCHTOWER}/containers/app/exec"), &hook).ok();
    let exec = format!("{WATCHTOWER}/exec/{}", created["Id"].as_str().unwrap_or_default());
    let start = format!("{exec}/start");
    for _ in 0..2 {
        api.probe_stream("POST", &start, r#"{"Tty":true}"#).ok();
    }
    wait_until_eq("the hook's exit code", TIMEOUT, &json!(75), || {
        api.get(&format!("{exec}/json")).ok()["ExitCode"].clone()
    });
    assert_eq!(api.post(&start, &json!({ "Detach": true })).status, 409);
}

fn watchtower_update(api: &mut Api, network: &str) {
    let container = format!("{WATCHTOWER}/containers/app");
    let old = api.get(&format!("{container}/json")).ok();
    api.send("POST", &format!("{container}/kill?signal=SIGTERM"), "").ok();
    wait_until_eq("the status and the restarts", TIMEOUT, &json!(["exited", 0]), || {
        let now = api.get(&format!("{container}/json")).ok();
        json!([now["State"]["Status"], now["RestartCount"]])
    });
    api.send("DELETE", &format!("{container}?force=1"), "").ok();
    let create = format!("{WATCHTOWER}/containers/create?name=/app");
    let new = api.post(&create, &copy_of(&old)).ok();
    if network != "host" {
        let path = format!("{WATCHTOWER}/networks/{network}");
        let disconnect = json!({ "Container": new["Id"], "Force": true });
        api.post(&format!("{path}/disconnect"), &disconnect).ok();
        let connect = json!({ "Container": new["Id"], "EndpointConfig": old["NetworkSettings"]["Networks"][network] });
        api.post(&format!("{path}/connect"), &connect).ok();
    }
    start(api);
}

/// Builds a create request from a container's inspect output.
fn copy_of(old: &Value) -> Value {
    let mut request = old["Config"].clone();
    request["HostConfig"] = old["HostConfig"].clone();
    request["NetworkingConfig"] = json!({ "EndpointsConfig": old["NetworkSettings"]["Networks"] });
    request
}

/// Starts the container, and waits until it handles SIGTERM.
fn start(api: &mut Api) {
    api.send("POST", "/containers/app/start", "").ok();
    wait_until_eq("whether the container is ready", TIMEOUT, &true, || {
        api.get("/containers/app/logs?stdout=1").body.contains("ready")
    });
}
