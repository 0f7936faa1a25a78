//! What an operator can find out afterwards: logs are searched on their nodes, and events survive a reboot without
//! reaching a locked manager's disk or another swarm.

use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn logs_can_be_searched_and_events_survive_a_reboot() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 1);
    logs_are_searched(&swarm);

    swarm.hosts[0].power_cycle();
    let creations = |swarm: &Swarm| {
        let events = swarm.cli(
            0,
            &["events", "--since", "7d", "--until", "0s", "--filter", "type=service"],
        );
        events.ok().matches(" service create ").count()
    };
    let expect_creations = |swarm: &Swarm, what: &str, expected: usize| {
        wait_for(what, TIMEOUT, || match creations(swarm) {
            count if count == expected => Ok(()),
            count => Err(format!("{count} events")),
        });
    };
    expect_creations(&swarm, "the event is there once after the reboot", 1);

    let on_disk = swarm.hosts[0].data_root().join("swarm/events");
    assert!(on_disk.exists());
    swarm.cli_ok("swarm update --autolock=true");
    wait_for("the events have left the disk", TIMEOUT, || {
        if on_disk.exists() { Err(String::new()) } else { Ok(()) }
    });
    assert_eq!(creations(&swarm), 1);

    swarm.cli_ok("swarm leave --force");
    expect_creations(&swarm, "the old swarm's events are gone", 0);
}

fn logs_are_searched(swarm: &Swarm) {
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "count",
        "--mode",
        "global",
        "--stop-grace-period",
        "0s",
    ];
    swarm
        .cli(
            0,
            &[&create[..], &[&shell, "sh", "-c", "seq 1000; exec sleep 100000"]].concat(),
        )
        .ok();
    swarm.wait_running(0, "count", 2, &[]);
    let search = |flags: &[&str]| swarm.cli(0, &[&["service", "logs", "--raw"], flags, &["count"]].concat());
    let expect_lines = |what: &str, flags: &[&str]| {
        wait_for(what, TIMEOUT, || {
            let found = search(flags);
            let mut lines: Vec<&str> = found.out.lines().collect();
            lines.sort_unstable();
            if lines == ["18", "18", "19", "19"] {
                Ok(())
            } else {
                Err(format!("{found:?}"))
            }
        });
    };
    expect_lines("each task's last matches are found", &["--grep", "^1.$", "--tail", "2"]);
    assert!(
        search(&["--grep", "a(b"])
            .expect_failure()
            .contains("invalid value 'a(b' for grep")
    );

    swarm.cli_ok("service rm count");
    expect_lines(
        "a removed service is searched",
        &["--grep", "^1.$", "--tail", "2", "--since", "1h"],
    );
    assert_eq!(search(&["--grep", "absent", "--since", "1h"]).ok(), "");
}
