//! Runs `shoal explain`, `shoal plan` and `shoal survive` against real daemons.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn explain_plan_and_survive_match_the_real_swarm() {
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    suggested_remedy_unblocks_the_task(&swarm, &image);
    plan_predicts_the_placement(&swarm, &image);
    planned_drain_is_not_applied(&swarm);
    survive_predicts_node_failures(&swarm);
}

/// The Docker CLI shows the nearest remedy in the task's error, and running that command lets the task start.
fn suggested_remedy_unblocks_the_task(swarm: &Swarm, image: &str) {
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "bound",
        "--constraint",
        "node.labels.disk==ssd",
        image,
    ];
    swarm.cli(0, &create).ok();
    let remedy = wait_for("the task suggests a remedy", TIMEOUT, || {
        let list = swarm.cli(0, &["service", "ps", "bound", "--no-trunc", "--format", "{{.Error}}"]);
        let remedy = list
            .out
            .split_once("; nearest remedy: label ")
            .map(|(_, rest)| rest.trim().trim_matches('"'));
        remedy.map(str::to_owned).ok_or_else(|| list.out.clone())
    });
    let text = swarm.hosts[0].shoal(&["explain", "bound"]);
    assert!(
        text.ok().contains("scheduling constraints not satisfied on 2 nodes"),
        "{}",
        text.out
    );
    assert!(
        text.out.contains("host1     constraint") && text.out.contains("host2     constraint"),
        "{}",
        text.out
    );
    let Some((_, command)) = remedy.split_once(": ") else {
        panic!("no command in '{remedy}'")
    };
    swarm.cli(0, &command.split(' ').collect::<Vec<_>>()).ok();
    swarm.wait_running(0, "bound", 1, &[]);
    let text = swarm.hosts[0].shoal(&["explain", "bound", "bound.1"]);
    assert!(
        text.ok().starts_with("bound: 1 of 1 task running") && text.out.contains("running on host"),
        "{}",
        text.out
    );
}

fn plan_predicts_the_placement(swarm: &Swarm, image: &str) {
    let flags = [
        "--name",
        "web",
        "--replicas",
        "3",
        "--replicas-max-per-node",
        "1",
        image,
    ];
    let format = "{{range (index .Services 0).Tasks}}{{.Name}} {{if .To}}{{.To.Hostname}}{{end}}\n{{end}}";
    let output = swarm.hosts[0].shoal(&[&["plan", "--format", format][..], &flags].concat());
    assert_eq!(
        output.code, 1,
        "the third task should be unschedulable: {}{}",
        output.out, output.err
    );
    let planned: Vec<&str> = output
        .out
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    assert_eq!((planned.len(), planned[2]), (3, "web.3"), "{planned:?}");
    assert!(
        !swarm.cli(0, &["service", "ls"]).ok().contains(" web "),
        "a plan should change nothing"
    );

    swarm.cli(0, &[&["service", "create", "-d"][..], &flags].concat()).ok();
    wait_for("the tasks are placed as planned", TIMEOUT, || {
        let list = swarm.cli(0, &["service", "ps", "web", "--format", "{{.Name}} {{.Node}}"]);
        let mut found: Vec<&str> = list.out.lines().map(str::trim).collect();
        found.sort_unstable();
        if found == planned {
            Ok(())
        } else {
            Err(format!("{found:?}, planned {planned:?}"))
        }
    });
    swarm.wait_running(0, "web", 2, &[]);
}

fn planned_drain_is_not_applied(swarm: &Swarm) {
    let output = swarm.hosts[0].shoal(&["plan", "--drain", "host2"]);
    assert_eq!(output.code, 1, "{}{}", output.out, output.err);
    // A task that fits on no other node stays where it is.
    assert!(
        output
            .out
            .contains("web: 2 tasks running now, at least 2 during the change, 2 of 3 afterwards"),
        "{}",
        output.out
    );
    assert!(
        output.out.contains("max-replicas") && output.out.ends_with("Nothing was changed.\n"),
        "{}",
        output.out
    );
    let nodes = swarm.cli(0, &["node", "ls", "--format", "{{.Hostname}} {{.Availability}}"]);
    assert!(nodes.ok().contains("host2 Active"), "{}", nodes.out);
    let error = swarm.hosts[0].shoal(&["plan", "--lose", "host9"]).expect_failure();
    assert!(error.contains("node host9 not found"), "{error}");
}

fn survive_predicts_node_failures(swarm: &Swarm) {
    let output = swarm.hosts[0].shoal(&["survive"]);
    assert_eq!(output.code, 1, "{}{}", output.out, output.err);
    assert!(
        output.out.contains("host1") && output.out.contains("the managers lose their quorum"),
        "{}",
        output.out
    );
    assert!(
        output.out.contains("web would keep 1 of 2 tasks"),
        "one replica per node, and there is no third node: {}",
        output.out
    );
    let error = swarm.hosts[0].shoal(&["survive", "--by", "rack"]).expect_failure();
    assert!(error.contains("use node.labels.NAME"), "{error}");
    swarm.cli(0, &["service", "rm", "web", "bound"]).ok();
    let output = swarm.hosts[0].shoal(&[
        "survive",
        "--format",
        "{{range .Domains}}{{.Name}} {{.Survives}}\n{{end}}",
    ]);
    assert!(
        output.out.contains("host1 false") && output.out.contains("host2 true"),
        "{}",
        output.out
    );
}
