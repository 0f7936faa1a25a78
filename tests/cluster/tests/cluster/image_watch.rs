//! Services that update automatically when their image tag changes.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn new_image_is_rolled_out_and_a_bad_one_is_not_retried() {
    let swarm = Swarm::new(Client::Docker, 2, 0);
    let registry = swarm.start_registry();
    let image = registry.push_idle("follows", "stable");
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "follows",
        "--replicas",
        "2",
        "--label",
        "shoal.watch-image=10s",
    ];
    let update = [
        "--update-monitor",
        "2s",
        "--update-failure-action",
        "rollback",
        "--restart-condition",
        "none",
        &image,
    ];
    swarm.cli(0, &[&create[..], &update].concat()).ok();
    let running_images = || {
        let list = ["service", "ps", "--no-trunc", "--filter", "desired-state=running"];
        let output = swarm.cli(
            0,
            &[&list[..], &["--format", "{{.Image}} {{.CurrentState}}", "follows"]].concat(),
        );
        let running = output.ok().lines().filter(|line| line.contains(" Running "));
        running
            .filter_map(|line| line.split(' ').next().map(str::to_owned))
            .collect::<Vec<_>>()
    };
    let wait_new_image = |other_than: &str| {
        let mut found = String::new();
        wait_for(
            "both tasks run the same image",
            TIMEOUT,
            || match &running_images()[..] {
                [one, other] if one == other && one.contains("@sha256:") && one != other_than => {
                    found.clone_from(one);
                    Ok(())
                }
                images => Err(format!("{images:?}")),
            },
        );
        found
    };
    let first = wait_new_image("");
    registry.push_web("follows", "stable");
    let second = wait_new_image(&first);

    // This image's program exits immediately.
    registry.push_shell("follows", "stable");
    let state = || {
        swarm
            .cli(
                0,
                &["service", "inspect", "--format", "{{.UpdateStatus.State}}", "follows"],
            )
            .ok()
            .to_owned()
    };
    wait_for("the bad image is rolled back", TIMEOUT, || match state().trim() {
        "rollback_completed" => Ok(()),
        other => Err(other.to_owned()),
    });
    wait_for("the bad image is skipped", TIMEOUT, || {
        let log = std::fs::read_to_string(swarm.hosts[swarm.leader(0)].log()).unwrap_or_default();
        log.contains("skipping an image that was rolled back")
            .then_some(())
            .ok_or_else(state)
    });
    assert_eq!(wait_new_image(&first), second);
    registry.push_idle("follows", "stable");
    assert_eq!(
        wait_new_image(&second),
        first,
        "a later push should be rolled out again"
    );
}

#[test]
fn every_manager_explains_a_check_that_fails() {
    let swarm = Swarm::with_flags(Client::Docker, 2, 0, &["--metrics-addr=127.0.0.1:9323"]);
    let mut registry = swarm.start_registry();
    let image = registry.push_idle("follows", "stable");
    registry.require_auth();
    swarm.cli_ok(&format!(
        "service create -d --name follows --replicas 0 --label shoal.watch-image=10s {image}"
    ));
    for host in &swarm.hosts {
        let explained = host.shoal(&["explain", "follows"]);
        assert!(explained.out.contains("new images are not deployed"), "{explained:?}");
    }
    let metrics = run(
        swarm.hosts[swarm.leader(0)]
            .command("curl")
            .arg("http://127.0.0.1:9323/metrics"),
        TIMEOUT,
    );
    assert!(
        metrics
            .ok()
            .contains("shoal_service_image_watch_failed{service=\"follows\",stack=\"\"} 1")
    );
}
