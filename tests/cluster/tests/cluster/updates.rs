//! Health checks determine when a task counts as running and whether an update is rolled back. Registry credentials are
//! distributed with a service.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, hold_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn unhealthy_tasks_are_replaced_and_failed_updates_roll_back() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let check = "--health-cmd /well --health-interval 200ms --health-retries 1 --health-start-period 1h";
    let fast_flags = "--stop-signal KILL --restart-delay 0s --update-monitor 1s --rollback-monitor 1s";
    swarm.cli_ok(&format!("service create -d --name app {check} {fast_flags} {image} sleep 1d"));
    let state = || swarm.cli_ok("service ps app -f desired-state=running --format {{.CurrentState}}");
    swarm.exec_in_task("app", 0, "true").ok();
    hold_for(Duration::from_secs(1), || assert!(!state().starts_with("Running")));
    swarm.exec_in_task("app", 0, "touch /well; chmod +x /well").ok();
    swarm.wait_running(0, "app", 1, &[]);
    // The container may exit before this command does, so ignore its status.
    swarm.exec_in_task("app", 0, "rm /well");
    wait_until_eq("whether a replacement is starting", TIMEOUT, &true, || state().starts_with("Starting"));
    assert!(swarm.cli_ok("service ps app --no-trunc").contains("unhealthy container"));

    let wait_update_status = |expected: &str| {
        let format = "{{json .UpdateStatus.State}} {{.Spec.TaskTemplate.ContainerSpec.Env}}";
        let status = || swarm.cli(0, &["service", "inspect", "app", "--format", format]).out.trim().replace('"', "");
        wait_until_eq("the update status", TIMEOUT, &expected, status);
    };
    swarm.cli_ok("service update -d --health-cmd true --health-start-period 0s --env-add V=1 app");
    wait_update_status("completed [V=1]");
    let update = "service update --health-cmd false --update-failure-action rollback --env-add V=2 app";
    let error = swarm.hosts[0].docker(&update.split(' ').collect::<Vec<_>>()).expect_failure();
    assert!(error.contains("service rolled back: "), "{error}");
    wait_update_status("rollback_completed [V=1]");
    for client in [Client::Docker, Client::Shoal] {
        swarm.cli_ok("service update -d --env-add V=3 app");
        wait_update_status("completed [V=3]");
        swarm.hosts[0].client(client, &["service", "rollback", "-d", "app"]).ok();
        wait_update_status("rollback_completed [V=1]");
        assert_eq!(swarm.exec_in_task("app", 0, "echo $V").ok(), "1");
    }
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
        let create = ["service", "create", "-d", "--with-registry-auth", "--constraint", "node.role==worker", &image];
        swarm.wait_running(0, swarm.hosts[0].client(client, &create).ok(), 1, &[0]);
    }
}
