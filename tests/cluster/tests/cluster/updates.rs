//! Health decides when a task runs and whether an update stands; credentials go with a service.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, hold_for, wait_until_is};

const SOON: Duration = Duration::from_secs(60);

#[test]
fn unhealthy_tasks_are_replaced_and_updates_go_back() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    let check = "--health-cmd /well --health-interval 200ms --health-retries 1 --health-start-period 1h";
    let haste = "--stop-signal KILL --restart-delay 0s --update-monitor 1s --rollback-monitor 1s";
    swarm.order(&format!("service create -d --name app {check} {haste} {image} sleep 1d"));
    let state = || swarm.order("service ps app -f desired-state=running --format {{.CurrentState}}");
    swarm.within("app", 0, "true").ok();
    hold_for(Duration::from_secs(1), || assert!(!state().starts_with("Running")));
    swarm.within("app", 0, "touch /well; chmod +x /well").ok();
    swarm.wait_running(0, "app", 1, &[]);
    // The container may end before this does.
    swarm.within("app", 0, "rm /well");
    wait_until_is("whether another starts", SOON, &true, || state().starts_with("Starting"));
    assert!(swarm.order("service ps app --no-trunc").contains("unhealthy container"));

    let ends_as = |wanted: &str| {
        let format = "{{json .UpdateStatus.State}} {{.Spec.TaskTemplate.ContainerSpec.Env}}";
        let told = || swarm.ask(0, &["service", "inspect", "app", "--format", format]).out.trim().replace('"', "");
        wait_until_is("how the update stands", SOON, &wanted, told);
    };
    swarm.order("service update -d --health-cmd true --health-start-period 0s --env-add V=1 app");
    ends_as("completed [V=1]");
    swarm.order("service update -d --health-cmd false --update-failure-action rollback --env-add V=2 app");
    ends_as("rollback_completed [V=1]");
    for client in [Client::Docker, Client::Shoal] {
        swarm.order("service update -d --env-add V=3 app");
        ends_as("completed [V=3]");
        swarm.hosts[0].client(client, &["service", "rollback", "-d", "app"]).ok();
        ends_as("rollback_completed [V=1]");
        assert_eq!(swarm.within("app", 0, "echo $V").ok(), "1");
    }
}

#[test]
fn workers_pull_with_the_credentials_of_who_has_logged_in() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let mut registry = swarm.start_registry();
    let images = [registry.push_idle("idle", "1"), registry.push_web("web", "1")];
    registry.lock();
    let log_in = |password| swarm.ask(0, &["login", "-u", "user", "-p", password, &swarm.registry()]);
    assert!(log_in("wrong").refused().contains("Error response from daemon"));
    assert_eq!(log_in("right").ok(), "Login Succeeded");
    for (client, image) in [Client::Docker, Client::Shoal].into_iter().zip(images) {
        let create = ["service", "create", "-d", "--with-registry-auth", "--constraint", "node.role==worker", &image];
        swarm.wait_running(0, swarm.hosts[0].client(client, &create).ok(), 1, &[0]);
    }
}
