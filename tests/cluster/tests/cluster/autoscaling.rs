//! Scaling up under real load, and scale to zero. Scaling down takes minutes, so the simulator tests it.

use shoal_cluster_tests::{Client, Follower, HttpPoller, Swarm, wait_until_eq};

use super::releases::{Project, assert_has};
use super::routes::{TIMEOUT, curl, wait_has};

const STACK: &str = "
version: '3.8'
services:
  web:
    image: IMAGE
    environment: {DELAY_MS: '500', VERSION: '${VERSION}'}
    deploy:
      replicas: 1
      labels: {shoal.route: 'http://test:80', shoal.autoscale: '1-3', shoal.autoscale.requests: '1'}
      update_config: {parallelism: 0, monitor: 100ms}
";

#[test]
fn requests_add_replicas_and_a_redeploy_keeps_them() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let host = &swarm.hosts[0];
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    project.write(
        "compose.yaml",
        &STACK.replace("IMAGE", &registry.push_flaky("web", "1")),
    );
    project
        .shell("VERSION=v1 docker stack deploy -c compose.yaml shop")
        .ok();
    wait_has("v1", || curl(&swarm, 0, "http://test"));

    let start_client = |_| HttpPoller::start(swarm.external_namespace(), vec![host.port(80)], 100);
    let clients: Vec<HttpPoller> = (0..6).map(start_client).collect();
    swarm.wait_running(0, "shop_web", 3, &[]);
    for client in clients {
        client.finish_ok();
    }
    let mut events = Follower::start(host.client_command(Client::Docker).args(["events", "--since=10m"]));
    events.wait_line(&["replicas.old=", "replicas.new=3", "shoal.reason="], TIMEOUT);

    project
        .shell("VERSION=v2 docker stack deploy -c compose.yaml shop")
        .ok();
    assert_eq!(
        swarm.cli_ok("service inspect -f {{.Spec.Mode.Replicated.Replicas}} shop_web"),
        "3"
    );
    wait_has("update completed", || host.docker(&["service", "inspect", "shop_web"]));
    assert_has(
        &swarm.cli_ok("service update --update-monitor 3s --env-add VERSION=v3 shop_web"),
        &["3 out of 3 tasks", "converged"],
    );
    assert_has(
        &project.shoal("service scale shop_web=2").expect_failure(),
        &["shoal.autoscale"],
    );
}

#[test]
fn a_cpu_target_applies_to_a_task_that_already_runs() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok(&format!(
        "service create -d --name busy --limit-cpu 0.1 {image} md5sum /dev/zero"
    ));
    let first = swarm.wait_running(0, "busy", 1, &[]);
    swarm.cli_ok("service update -d --label-add shoal.autoscale=1-2 --label-add shoal.autoscale.cpu=0.01 busy");
    assert_has(&swarm.wait_running(0, "busy", 2, &[]).concat(), &[&first[0][..25]]);
}

#[test]
fn a_request_at_another_node_wakes_a_service_with_its_data() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let create = format!(
        "service create -d --name wiki --init --constraint node.role==worker --mount src=data,dst=/data \
         --label shoal.route=http://test:80 --label shoal.autoscale=0-1 --label shoal.autoscale.idle=1s {image} \
         sh -c 'cd /data; [ -s index.html ] || echo written by $(hostname) >index.html; exec httpd -f'"
    );
    Project::new(&swarm).shoal(&create).ok();
    wait_has("written by", || curl(&swarm, 0, "http://test"));
    let page = curl(&swarm, 0, "http://test");

    wait_sleeping(&swarm);
    assert_eq!(curl(&swarm, 0, "http://test").ok(), page.ok());

    wait_sleeping(&swarm);
    for host in &mut swarm.hosts {
        host.kill();
        host.start_daemon();
    }
    swarm.wait_ready(2);
    assert_has(&swarm.cli_ok("service ls"), &["0/0 (asleep)"]);
    assert_eq!(curl(&swarm, 0, "http://test").ok(), page.ok());
}

#[test]
fn a_volume_that_the_image_declares_keeps_a_service_awake_until_it_has_a_name() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    project.write(
        "Dockerfile",
        &format!("FROM {}\nVOLUME /data\n", registry.push_web("web", "1")),
    );
    project.shoal("build -t wiki .").ok();
    swarm.cli_ok(
        "service create -d --name wiki --update-monitor 100ms --label shoal.route=http://test:80 \
         --label shoal.autoscale=0-1 --label shoal.autoscale.idle=1s wiki",
    );
    wait_has(
        "does not sleep while wiki.1 has an anonymous volume at \"/data\"",
        || project.shoal("explain wiki"),
    );
    swarm.cli_ok("service update -d --mount-add src=data,dst=/data wiki");
    wait_has("0/0 (asleep)", || project.shoal("service ls"));
}

fn wait_sleeping(swarm: &Swarm) {
    wait_has("0/0 (asleep)", || swarm.cli(0, &["service", "ls"]));
    wait_until_eq("the list of containers", TIMEOUT, &"", || {
        swarm.cli(1, &["ps", "-aq"]).ok().to_owned()
    });
}
