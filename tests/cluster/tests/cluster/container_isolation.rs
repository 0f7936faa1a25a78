//! A container gets no network and no writable mount that its request did not ask for.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use shoal_cluster_tests::{Swarm, run, run_ok};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn a_request_gets_only_its_own_networks_and_writable_mounts() {
    let swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok(&format!("pull {image}"));
    let create = |name: &str, mut request: Value, script: &str| {
        request["Image"] = json!(image);
        request["Cmd"] = json!(["sh", "-c", script]);
        let mut curl = Command::new("curl");
        curl.args([
            "-fsS",
            "--noproxy",
            "*",
            "-HContent-Type:application/json",
            "-d",
            &request.to_string(),
        ]);
        curl.arg("--unix-socket").arg(swarm.hosts[0].socket());
        run(
            curl.arg(format!("http://localhost/v1.43/containers/create?name={name}")),
            TIMEOUT,
        )
        .ok();
    };

    swarm.cli_ok("network create --internal --subnet 10.99.0.0/24 inner");
    create(
        "inside",
        json!({"NetworkingConfig": {"EndpointsConfig": {"inner": {}}}}),
        "ip route | cut -d' ' -f1",
    );
    assert_eq!(swarm.cli_ok("start -a inside"), "10.99.0.0/24");

    let source = swarm.directory().join("source").display().to_string();
    let below = format!("{source}/below");
    let bind = |target: &str, read_only: bool, is_shallow: bool| {
        let options = json!({"ReadOnlyNonRecursive": is_shallow});
        json!({"Type": "bind", "Source": source, "Target": target, "ReadOnly": read_only, "BindOptions": options})
    };
    run_ok("mkdir", &["-p", &below]);
    create(
        "donor",
        json!({"HostConfig": {"Mounts": [bind("/inherited", false, true)]}}),
        "true",
    );
    let mounts = [bind("/mount", true, false), bind("/shallow", true, true)];
    let host = json!({"Binds": [format!("{source}:/bind:ro")], "Mounts": mounts, "VolumesFrom": ["donor:ro"]});
    let script = "for top in bind mount shallow inherited; do touch /$top/below/file && echo $top; done";
    create("reader", json!({"HostConfig": host}), script);
    run_ok("mount", &["-t", "tmpfs", "tmpfs", &below]);
    let writable = swarm.cli(0, &["start", "-a", "reader"]);
    run_ok("umount", &[&below]);
    assert_eq!(writable.out, "shallow\n", "{}", writable.err);
}
