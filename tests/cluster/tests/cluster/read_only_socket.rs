//! The socket of a non-root task with `shoal.api=read-only` on a worker, used by the Docker CLI and a real Prometheus.

use std::path::Path;
use std::time::Duration;

use shoal_cluster_tests::{Client, Follower, Swarm, run_ok, wait_for};

const TIMEOUT: Duration = Duration::from_secs(60);
const WORKER: usize = 1;
const DOCKER: &str = "/docker -H unix:///var/run/docker.sock";
const PROMETHEUS: &str = "scrape_configs:
  - job_name: tasks
    dockerswarm_sd_configs: [{host: 'unix:///var/run/docker.sock', role: tasks, refresh_interval: 1s}]
    relabel_configs: [{source_labels: [__meta_dockerswarm_service_name], target_label: service}]
";

#[test]
fn discovery_and_events_work_on_a_worker_before_and_after_a_daemon_restart() {
    let mut swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let config = swarm.directory().join("prometheus.yml");
    std::fs::write(&config, PROMETHEUS).expect("failed to write the configuration");
    swarm.cli_ok(&format!("config create prometheus.yml {}", config.display()));
    swarm.cli_ok("network create -d overlay back");
    // The programs are mounted instead of pulled, and need the host's C library and ELF loader.
    let mounts = ["/usr/bin/prometheus", "/lib", "/lib64"]
        .into_iter()
        .filter(|path| Path::new(path).exists());
    let mounts: String = mounts
        .map(|path| format!(" --mount type=bind,src={path},dst={path},ro"))
        .collect();
    let docker = run_ok("sh", &["-c", "realpath $(command -v docker)"]);
    swarm.cli_ok(&format!(
        "service create -d --name monitor --user guest --constraint node.role==worker --config prometheus.yml \
         --container-label shoal.api=read-only {mounts} --mount type=bind,src={docker},dst=/docker,ro \
         --mount type=tmpfs,dst=/data,tmpfs-mode=1777 {image} \
         /usr/bin/prometheus --config.file=/prometheus.yml --storage.tsdb.path=/data"
    ));
    swarm.wait_running(0, "monitor", 1, &[]);
    let container = swarm.cli(WORKER, &["ps", "-q"]).ok().to_owned();
    check_discovery(&swarm, &container, &image, "before");
    swarm.hosts[WORKER].restart_with_all([]);
    check_discovery(&swarm, &container, &image, "after");
}

/// Creates the service `name` on the manager, and checks what the container learns about it.
fn check_discovery(swarm: &Swarm, container: &str, image: &str, name: &str) {
    let inside = |script: &str| swarm.cli(WORKER, &["exec", container, "sh", "-c", script]);
    let wait_output = |script: &str, text: &str| {
        wait_for(&format!("{script} prints {text}"), TIMEOUT, || {
            let output = inside(script);
            if output.out.contains(text) {
                Ok(())
            } else {
                Err(output.out + &output.err)
            }
        });
    };
    wait_output(&format!("{DOCKER} node ls"), "host1");
    let mut command = swarm.hosts[WORKER].client_command(Client::Docker);
    let mut events =
        Follower::start(command.args(["exec", container, "sh", "-c", &format!("{DOCKER} events --since 1h")]));
    // The past event shows that the stream is open, so the next one arrives live.
    events.wait_line(&["service create", "name=monitor"], TIMEOUT);
    let flags = "--network back --constraint node.role==manager --env TOKEN=confidential";
    swarm.cli_ok(&format!("service create -d --name {name} {flags} {image} sleep 1d"));
    events.wait_line(&["service create", &format!("name={name}")], TIMEOUT);
    wait_output(&format!("{DOCKER} service inspect {name}"), "TOKEN=(hidden)");
    let refusal = inside(&format!("{DOCKER} service rm {name}")).expect_failure();
    assert!(refusal.contains("access denied: "), "{refusal}");
    wait_output(
        "wget -qO- http://127.0.0.1:9090/api/v1/targets",
        &format!(r#""service":"{name}""#),
    );
}
