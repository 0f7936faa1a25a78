//! Canary and blue-green releases with real requests. The simulator tests the verdict's statistics.

use shoal_cluster_tests::{Api, Client, HttpPoller, Swarm, wait_until_eq};

use super::releases::{Project, assert_has};
use super::routes::{TIMEOUT, curl, wait_has};

const STACK: &str = "
x-base: &base
  image: IMAGE
  environment: {ERROR_PERCENT: '${ERROR_PERCENT:-0}'}
services:
  api:
    <<: *base
    deploy:
      update_config: {monitor: 100ms}
      rollback_config: {monitor: 100ms}
  web:
    <<: *base
    depends_on: [api]
    deploy:
      labels: {shoal.route: 'http://test:80', shoal.canary: 25%}
      update_config: {monitor: 100ms}
";

#[test]
fn a_version_that_fails_every_request_reverts_its_release() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    project.write(
        "compose.yaml",
        &STACK.replace("IMAGE", &registry.push_flaky("web", "v1")),
    );
    project.shoal("up --monitor 0").ok();
    (0..2).for_each(|host| wait_has("v1", || curl(&swarm, host, "http://test")));
    let tasks = || swarm.cli_ok("service ps -q -f desired-state=running shop_web");
    let stable = tasks();

    let addresses = swarm.hosts.iter().map(|host| host.port(80)).collect();
    let poller = HttpPoller::start(swarm.external_namespace(), addresses, 60);
    let output = project.shell("ERROR_PERCENT=100 shoal up --monitor 0").expect_failure();
    assert_has(
        &output,
        &[
            "was reverted: shop_web",
            "the canary failed every request",
            " errors in ",
        ],
    );
    wait_until_eq("the list of tasks", TIMEOUT, &stable, tasks);
    let failed = poller.finish().iter().filter(|result| result.response.is_err()).count();
    assert!((1..=20).contains(&failed), "{failed} requests failed");

    assert_eq!(project.history(), "deploy:succeeded deploy:reverted");
    assert_eq!(
        swarm.cli_ok("service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Env}} shop_api shop_web"),
        "[ERROR_PERCENT=0]\n[ERROR_PERCENT=0]"
    );
}

#[test]
fn only_the_header_reaches_a_blue_green_version_until_it_is_promoted() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_flaky("web", "blue");
    swarm.cli_ok(&format!(
        "service create --name web --replicas 2 -p 8080:80 --update-monitor 100ms \
         --label shoal.route=http://test:80 --label shoal.canary=0% {image}"
    ));
    let versions = || curl(&swarm, 0, "'http://test:{80,8080}/[1-10]'").out;
    wait_until_eq("the output", TIMEOUT, &"blue\n".repeat(20), versions);

    swarm.cli_ok("service update --env-add VERSION=green web");
    let status = || swarm.cli(0, &["service", "inspect", "-f", "{{json .UpdateStatus}}", "web"]);
    assert_has(status().ok(), &["updating", "canary ready"]);
    wait_has("green", || curl(&swarm, 0, "-H 'Shoal-Canary: true' http://test"));
    assert_eq!(versions(), "blue\n".repeat(20));
    let tasks = swarm.wait_running(0, "web", 4, &[]).concat();

    let poller = HttpPoller::start(swarm.external_namespace(), vec![swarm.hosts[0].port(80)], 40);
    swarm.cli_ok("service promote web");
    assert_has(status().ok(), &["canary promoted by hand"]);
    wait_until_eq("the output", TIMEOUT, &"green\n".repeat(20), versions);
    let promoted = swarm.wait_running(0, "web", 2, &[]);
    assert_has(&tasks, &[&promoted[0][..25], &promoted[1][..25]]);
    poller.finish_ok();
    assert_eq!(
        Api::unix(swarm.hosts[0].socket())
            .send("POST", "/shoal/services/web/promote", "")
            .status,
        400
    );
}
