//! Health checks and the ports of routes determine when a task counts as running and whether an update is rolled back. Registry credentials are
//! distributed with a service.

use std::time::Duration;

use shoal_cluster_tests::{Client, Follower, HttpPoller, Swarm, hold_for, wait_until_eq};

use super::releases::{Project, assert_has};
use super::routes::{curl, wait_has};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn unhealthy_tasks_are_replaced_and_failed_updates_roll_back() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let check = "--health-cmd /well --health-interval 200ms --health-retries 1 --health-start-period 1h";
    let fast_flags = "--stop-signal KILL --restart-delay 0s --update-monitor 1s --rollback-monitor 1s";
    swarm.cli_ok(&format!(
        "service create -d --name app {check} {fast_flags} {image} sleep 1d"
    ));
    let state = || swarm.cli_ok("service ps app -f desired-state=running --format {{.CurrentState}}");
    swarm.exec_in_task("app", 0, "true").ok();
    hold_for(Duration::from_secs(1), || assert!(!state().starts_with("Running")));
    swarm.exec_in_task("app", 0, "touch /well; chmod +x /well").ok();
    swarm.wait_running(0, "app", 1, &[]);
    // The container may exit before this command does, so ignore its status.
    swarm.exec_in_task("app", 0, "rm /well");
    wait_until_eq("whether a replacement is starting", TIMEOUT, &true, || {
        state().starts_with("Starting")
    });
    assert!(
        swarm
            .cli_ok("service ps app --no-trunc")
            .contains("unhealthy container")
    );

    let wait_update_status = |expected: &str| {
        let format = "{{json .UpdateStatus.State}} {{.Spec.TaskTemplate.ContainerSpec.Env}}";
        let status = || {
            swarm
                .cli(0, &["service", "inspect", "app", "--format", format])
                .out
                .trim()
                .replace('"', "")
        };
        wait_until_eq("the update status", TIMEOUT, &expected, status);
    };
    swarm.cli_ok("service update -d --health-cmd true --health-start-period 0s --env-add V=1 app");
    wait_update_status("completed [V=1]");
    let update = "service update --health-cmd false --update-failure-action rollback --env-add V=2 app";
    let error = swarm.hosts[0]
        .docker(&update.split(' ').collect::<Vec<_>>())
        .expect_failure();
    assert!(error.contains("service rolled back: "), "{error}");
    wait_update_status("rollback_completed [V=1]");
    for client in [Client::Docker, Client::Shoal] {
        swarm.cli_ok("service update -d --env-add V=3 app");
        wait_update_status("completed [V=3]");
        // Shepherd updates each service to its own image, and then compares the two specs.
        swarm.cli_ok(&format!("service update app -d --image={image}"));
        let previous = swarm.cli_ok("service inspect app -f {{.PreviousSpec.TaskTemplate.ContainerSpec.Env}}");
        assert_eq!(previous.trim(), "[V=3]");
        swarm.hosts[0]
            .client(client, &["service", "rollback", "-d", "app"])
            .ok();
        wait_update_status("rollback_completed [V=1]");
        assert_eq!(swarm.exec_in_task("app", 0, "echo $V").ok(), "1");
    }
}

/// Listens on `PORT`. `/cgi-bin/slow` takes longer than a stop waits for other nodes.
const SITE: &str = r#"
version: '3.8'
services:
  web:
    image: IMAGE
    init: true
    environment: {PORT: '${PORT}'}
    healthcheck: {start_period: 1s}
    command:
      - sh
      - -c
      - |
        mkdir -p /www/cgi-bin; echo port $$PORT >/www/index.html
        printf '#!/bin/sh\necho Content-Type: text/plain; echo; echo begun; sleep 5; echo finished' >/www/cgi-bin/slow
        chmod +x /www/cgi-bin/slow; exec httpd -f -h /www -p $$PORT
    deploy:
      replicas: 1
      labels: {shoal.route: 'http://test:${ROUTE}'}
      placement: {constraints: [node.role==manager]}
      update_config: {order: start-first, monitor: 100ms, failure_action: rollback}
      rollback_config: {monitor: 100ms}
"#;

#[test]
fn no_request_fails_through_a_wrong_port_a_new_port_and_scaling_down() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    project.write(
        "compose.yaml",
        &SITE.replace("IMAGE", &registry.push_shell("shell", "1")),
    );
    let deploy = |ports: &str| {
        project.shell(&format!(
            "{ports} shoal stack deploy --detach=false -c compose.yaml shop"
        ))
    };
    deploy("PORT=80 ROUTE=80").ok();
    wait_has("port 80", || curl(&swarm, 1, "http://test"));
    let poller = HttpPoller::start(swarm.external_namespace(), vec![swarm.hosts[1].port(80)], 10);

    assert_has(
        &deploy("PORT=81 ROUTE=80").expect_failure(),
        &["nothing listened on the route's port 80"],
    );
    assert_has(&swarm.cli_ok("explain shop_web"), &["rolled back", "route's port 80"]);
    assert_has(
        &deploy("PORT=80 ROUTE=81").expect_failure(),
        &["nothing listens on the route's port 81"],
    );
    deploy("PORT=81 ROUTE=81").ok();
    wait_has("port 81", || curl(&swarm, 1, "http://test"));
    poller.finish_ok();

    let url = format!("http://{}/cgi-bin/slow", swarm.hosts[1].address());
    let mut stream = Follower::start(swarm.lan.command(3, "curl").args(["-sSN", "-H", "Host: test", &url]));
    stream.wait_line(&["begun"], TIMEOUT);
    swarm.cli_ok("service scale -d shop_web=0");
    stream.wait_line(&["finished"], TIMEOUT);
}

#[test]
fn workers_pull_with_the_logged_in_users_credentials() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let mut registry = swarm.start_registry();
    let images = [registry.push_idle("idle", "1"), registry.push_web("web", "1")];
    registry.require_auth();
    let log_in = |password| swarm.cli(0, &["login", "-u", "user", "-p", password, &swarm.registry()]);
    assert!(log_in("wrong").expect_failure().contains("Error response from daemon"));
    assert_eq!(log_in("right").ok(), "Login Succeeded");
    for (client, image) in [Client::Docker, Client::Shoal].into_iter().zip(images) {
        let create = [
            "service",
            "create",
            "-d",
            "--with-registry-auth",
            "--constraint",
            "node.role==worker",
            &image,
        ];
        swarm.wait_running(0, swarm.hosts[0].client(client, &create).ok(), 1, &[0]);
    }
}
