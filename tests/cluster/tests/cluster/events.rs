//! Swarm events are the same on every manager, carry Docker's attributes, can be filtered and can be replayed with
//! `--since`. Task events are sent only on request.

use std::time::Duration;

use shoal_cluster_tests::{Client, Follower, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn every_manager_streams_swarm_events() {
    let swarm = Swarm::new(Client::Docker, 2, 1);
    let watch = |client, host: usize, flags: &[&str]| {
        Follower::start(swarm.hosts[host].client_command(client).arg("events").args(flags))
    };
    let mut docker = watch(Client::Docker, 0, &["--filter", "scope=swarm"]);
    let mut shoal = watch(Client::Shoal, 1, &["--filter", "scope=swarm"]);
    let mut nodes = watch(Client::Docker, 1, &["--filter", "type=node", "--filter", "node=host3"]);
    let mut tasks = watch(Client::Docker, 1, &["--filter", "type=task", "--filter", "service=web"]);
    // A stream is known to be open once it has delivered an event, so generate one per attempt.
    let mut tries = 0;
    wait_for("all streams are open", TIMEOUT, || {
        tries += 1;
        let label = format!("try={tries}");
        swarm.cli(0, &["node", "update", "--label-add", &label, "host3"]).ok();
        for stream in [&mut docker, &mut shoal, &mut nodes] {
            stream
                .try_line(&label, Duration::from_secs(2))
                .ok_or_else(|| format!("{:?}", stream.seen()))?;
        }
        Ok(())
    });

    let listeners = swarm.cli(
        1,
        &[
            "info",
            "--format",
            "{{.NEventsListener}} {{gt .NFd 0}} {{gt .NGoroutines 0}}",
        ],
    );
    assert_eq!(
        listeners.ok(),
        "3 true true",
        "three streams should be open on this host"
    );
    swarm.cli(0, &["network", "create", "-d", "overlay", "net"]).ok();
    // These images do not exist; only the service events matter.
    let create = [
        "service",
        "create",
        "-d",
        "--no-resolve-image",
        "--name",
        "web",
        "--label",
        "tier=front",
    ];
    swarm
        .cli(
            0,
            &[&create[..], &["--network", "net", "--replicas", "0", "nothing:1"]].concat(),
        )
        .ok();
    let update = ["service", "update", "-d", "--no-resolve-image"];
    swarm
        .cli(
            0,
            &[&update[..], &["--image", "nothing:2", "--replicas", "2", "web"]].concat(),
        )
        .ok();
    tasks.wait_line(&[" task update ", "state.new=preparing", "node.id="], TIMEOUT);
    swarm.cli(0, &[&update[..], &["--force", "web"]].concat()).ok();
    swarm
        .cli(0, &["node", "update", "--availability", "drain", "host3"])
        .ok();
    for stream in [&mut docker, &mut shoal] {
        stream.wait_line(&[" network create ", "name=net"], TIMEOUT);
        stream.wait_line(&[" service create ", "name=web", "tier=front"], TIMEOUT);
        stream.wait_line(
            &[
                " service update ",
                "image.new=nothing:2",
                "image.old=nothing:1",
                "replicas.new=2",
            ],
            TIMEOUT,
        );
        stream.wait_line(&[" service update ", "updatestate.new=updating"], TIMEOUT);
        stream.wait_line(
            &[
                " node update ",
                "availability.new=drain",
                "availability.old=active",
                "name=host3",
            ],
            TIMEOUT,
        );
    }
    nodes.wait_line(&[" node update ", "availability.new=drain"], TIMEOUT);
    tasks.wait_line(&[" task create ", "service=web"], TIMEOUT);

    swarm.cli(0, &["service", "rm", "web"]).ok();
    swarm.cli(0, &["network", "rm", "net"]).ok();
    for stream in [&mut docker, &mut shoal] {
        stream.wait_line(&[" service remove ", "name=web"], TIMEOUT);
        stream.wait_line(&[" network remove ", "name=net"], TIMEOUT);
        assert!(
            !stream.seen().iter().any(|line| line.contains(" task ")),
            "task events were not requested"
        );
        assert!([130, 0].contains(&stream.interrupt()));
    }
    assert!(
        nodes.seen().iter().all(|line| line.contains("name=host3")),
        "{:?}",
        nodes.seen()
    );
    past_events_are_replayed(&swarm);
}

fn past_events_are_replayed(swarm: &Swarm) {
    for client in [Client::Docker, Client::Shoal] {
        let past = |host: usize, filters: &[&str]| {
            let span = ["events", "--since", "1h", "--until", "0s"];
            swarm.hosts[host]
                .client(client, &[&span[..], filters].concat())
                .ok()
                .to_owned()
        };
        // The CLIs truncate times to seconds, so events of the current second may not be included yet.
        let wait = |what: &str, filters: &[&str], predicate: fn(usize) -> bool| {
            wait_for(what, TIMEOUT, || {
                let output = past(1, filters);
                if predicate(output.lines().count()) {
                    Ok(())
                } else {
                    Err(output)
                }
            });
        };
        wait(
            "the service's remove event",
            &["--filter", "type=service", "--filter", "event=remove"],
            |lines| lines == 1,
        );
        wait(
            "the network's create event",
            &["--filter", "network=net", "--filter", "event=create"],
            |lines| lines == 1,
        );
        wait(
            "the create event with the label",
            &["--filter", "label=tier=front", "--filter", "event=create"],
            |lines| lines == 1,
        );
        wait(
            "the tasks' create events",
            &["--filter", "type=task", "--filter", "event=create"],
            |lines| lines >= 2,
        );
        assert_eq!(past(1, &["--filter", "scope=local", "--filter", "type=service"]), "");
        let service = past(0, &["--filter", "service=web", "--filter", "event=create"]);
        assert!(service.contains("name=web"), "{service}");
        // The third host is a worker.
        assert_eq!(past(2, &["--filter", "scope=swarm"]), "");
    }
}
