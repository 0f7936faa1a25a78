//! Follows a volume through the commands that show and protect it: drains, dry runs, lists, events and `node rm`.

use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Swarm, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);

fn shoal(swarm: &Swarm, command: &str) -> CommandOutput {
    swarm.cli(0, &command.split(' ').collect::<Vec<_>>())
}

fn wait_copies(swarm: &Swarm, expected: &str) {
    wait_until_eq("the copies of the volume", TIMEOUT, &expected.to_owned(), || {
        swarm.cli_ok("volume ls --swarm -f name=^data$ --format {{.Node}}/{{.Users}}/{{.Current}}/{{.Status}}")
    });
}

#[test]
fn commands_report_where_the_data_is() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.cli_ok("node update --availability pause host1");
    let created = shoal(
        &swarm,
        &format!("service create -d --init --name db --mount src=data,dst=/d {image} sleep 1d"),
    );
    assert!(created.err.contains("shoal.wait-for-volumes=always"), "{}", created.err);
    swarm.wait_running(0, "db", 1, &[0]);
    swarm.cli_ok("node update --availability active host1");
    swarm
        .exec_in_task("db", 1, "head -c 1000000 /dev/urandom > /d/rows")
        .ok();
    let size = swarm.cli_ok("volume ls --swarm -f node=host2 --format {{.Size}}");
    assert!(size.starts_with('1') && size.ends_with("MB"), "{size}");

    dry_runs_agree(&swarm);
    a_drain_keeps_the_task_until_its_volume_moves(&swarm);
    an_empty_start_is_reported_until_the_copy_is_forgotten(&swarm);
}

fn dry_runs_agree(swarm: &Swarm) {
    let survive = shoal(swarm, "survive");
    let row = survive
        .out
        .lines()
        .find(|row| row.starts_with("host2"))
        .unwrap_or_default();
    let details = survive
        .out
        .split("\n\n")
        .find(|part| part.starts_with("If host2 is lost:"))
        .unwrap_or_default();
    assert!(
        row.contains(" no ") && details.contains("data of db.1"),
        "{}",
        survive.out
    );
    let plan = shoal(swarm, "plan --lose host2 --format {{.Volumes}}");
    assert_eq!((plan.code, plan.out.trim()), (1, "[data of db.1]"), "{}", plan.err);
}

fn a_drain_keeps_the_task_until_its_volume_moves(swarm: &Swarm) {
    swarm.cli_ok("swarm update --wait-for-volumes always");
    // Docker's client must keep the setting.
    swarm.hosts[0]
        .client(Client::Docker, &["swarm", "update", "--task-history-limit", "4"])
        .ok();
    swarm.cli_ok("service scale -d db=0");
    wait_until_eq("the containers", TIMEOUT, &String::new(), || {
        swarm.cli(1, &["ps", "-q"]).ok().to_owned()
    });
    swarm.cli_ok("service update -d --label-add shoal.at-most-one=true --replicas 1 db");
    let task = || {
        swarm.wait_running(0, "db", 1, &[0])[0]
            .split(' ')
            .next()
            .map(str::to_owned)
    };
    let before = task();
    let error = shoal(swarm, "node update --availability drain --wait host2").expect_failure();
    for text in [
        "no other node can run db.1",
        "--move-volumes host2",
        "still on node host2: data of db.1",
    ] {
        assert!(error.contains(text), "{error}");
    }
    assert_eq!(task(), before);

    swarm.cli_ok("service update -d --label-rm shoal.at-most-one --replicas 0 db");
    let moved = shoal(swarm, "node update --availability drain --move-volumes --wait host2");
    assert!(
        moved.ok().contains("moved to host1") && !moved.err.contains("WARNING"),
        "{}{}",
        moved.out,
        moved.err
    );
    wait_copies(swarm, "host1/db.1/yes/");
    swarm.cli_ok("node update --availability active host2");
    let moved = swarm.cli_ok("service move db.1 host2");
    assert!(moved.ends_with("db.1: volumes moved to host2"), "{moved}");
}

fn an_empty_start_is_reported_until_the_copy_is_forgotten(swarm: &Swarm) {
    swarm.cli_ok("service update -d --label-add shoal.wait-for-volumes=true --replicas 1 db");
    swarm.wait_running(0, "db", 1, &[0]);
    let removed = shoal(swarm, "node rm --force host2");
    assert_eq!(removed.ok(), "host2");
    assert!(
        removed
            .err
            .contains("data of db.1: db.1 starts on another node without this data"),
        "{}",
        removed.err
    );
    wait_copies(swarm, "host1/db.1/yes/\nhost2/db.1/no/left behind, node removed");
    swarm.cli_ok("volume forget data --node host2");
    wait_copies(swarm, "host1/db.1/yes/");
    wait_for("the events", TIMEOUT, || {
        let filters = "--filter type=volume --filter service=db";
        let events = swarm.cli_ok(&format!(
            "events --since 1h --until 0s {filters} --format {{{{.Action}}}}"
        ));
        if events == "left_behind\nresolved" {
            Ok(())
        } else {
            Err(events)
        }
    });
}
