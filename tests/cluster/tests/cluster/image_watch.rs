//! Services that follow the tag of their image.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const SOON: Duration = Duration::from_secs(60);

#[test]
fn a_new_image_is_rolled_out_and_a_bad_one_only_once() {
    let swarm = Swarm::new(Client::Docker, 2, 0);
    let registry = swarm.start_registry();
    let image = registry.push_idle("follows", "stable");
    let create =
        ["service", "create", "-d", "--name", "follows", "--replicas", "2", "--label", "shoal.watch-image=10s"];
    let update =
        ["--update-monitor", "2s", "--update-failure-action", "rollback", "--restart-condition", "none", &image];
    swarm.ask(0, &[&create[..], &update].concat()).ok();
    let present = || {
        let list = ["service", "ps", "--no-trunc", "--filter", "desired-state=running"];
        let told = swarm.ask(0, &[&list[..], &["--format", "{{.Image}} {{.CurrentState}}", "follows"]].concat());
        let running = told.ok().lines().filter(|line| line.contains(" Running "));
        running.filter_map(|line| line.split(' ').next().map(str::to_owned)).collect::<Vec<_>>()
    };
    let all_run = |other_than: &str| {
        let mut found = String::new();
        wait_for("both tasks run one image", SOON, || match &present()[..] {
            [one, other] if one == other && one.contains("@sha256:") && one != other_than => {
                found.clone_from(one);
                Ok(())
            }
            images => Err(format!("{images:?}")),
        });
        found
    };
    let first = all_run("");
    registry.push_web("follows", "stable");
    let second = all_run(&first);

    // Its program ends at once.
    registry.push_shell("follows", "stable");
    let state =
        || swarm.ask(0, &["service", "inspect", "--format", "{{.UpdateStatus.State}}", "follows"]).ok().to_owned();
    wait_for("the bad one is taken back", SOON, || match state().trim() {
        "rollback_completed" => Ok(()),
        other => Err(other.to_owned()),
    });
    wait_for("it is not tried again", SOON, || {
        let log = std::fs::read_to_string(swarm.hosts[swarm.leader(0)].log()).unwrap_or_default();
        log.contains("taken back is passed over").then_some(()).ok_or_else(state)
    });
    assert_eq!(all_run(&first), second);
    registry.push_idle("follows", "stable");
    assert_eq!(all_run(&second), first, "what is pushed after it is followed again");
}
