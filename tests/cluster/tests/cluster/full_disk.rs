//! When the disk is full, both CLIs report it, running containers continue, and no accepted write is lost once space is
//! freed.

#![expect(clippy::expect_used, reason = "a test panics on failure")]

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const FULL: &str = "no space";

#[test]
fn full_disk_is_reported_and_loses_no_data() {
    let swarm = Swarm::on_small_disk(64);
    let registry = swarm.start_registry();
    let (web, shell) = (registry.push_web("web", "1"), registry.push_shell("shell", "1"));
    let host = &swarm.hosts[0];
    host.docker(&["service", "create", "--name", "web", "--publish", "8080:80", &web]).ok();
    let fill = host.data_root().join("fill");
    fill_up(&fill);

    for client in [Client::Docker, Client::Shoal] {
        let output = host.client(client, &["pull", &shell]).expect_failure();
        assert!(output.contains(FULL) && output.contains("free some"), "{client:?} {output}");
    }
    // Writes succeed until the Raft log has to grow. From then on the manager reports the full disk on every request.
    let last_accepted = update_until_rejected(&swarm);
    for client in [Client::Docker, Client::Shoal] {
        let output = host.client(client, &["service", "ls"]).expect_failure();
        assert!(output.contains(FULL) && output.contains("free some"), "{client:?} {output}");
        let info = host.client(client, &["info"]);
        assert!(info.out.contains(FULL), "{client:?} {}{}", info.out, info.err);
    }
    host.get(&host.address(), 8080).expect("the running service should keep responding");

    std::fs::remove_file(&fill).expect("failed to remove the fill file");
    wait_for("the manager recovers automatically", Duration::from_secs(30), || {
        let list = host.docker(&["service", "ls", "--format", "{{.Name}} {{.Replicas}}"]);
        if list.out.trim() == "web 1/1" { Ok(()) } else { Err(format!("{}{}", list.out, list.err)) }
    });
    let round = host.docker(&["service", "inspect", "--format", "{{.Spec.Labels.round}}", "web"]);
    let round: usize = round.ok().parse().expect("the label should be a number");
    assert!(round >= last_accepted, "round {last_accepted} was accepted, but the stored round is {round}");
    host.docker(&["pull", &shell]).ok();
    host.docker(&["service", "update", "-d", "--label-add", "after=room", "web"]).ok();
}

/// Updates the service until the manager rejects a write, and returns the last accepted round.
fn update_until_rejected(swarm: &Swarm) -> usize {
    let big = format!("big={}", "x".repeat(60_000));
    for round in 1..400 {
        let label = format!("round={round}");
        let update = ["service", "update", "-d", "--label-add", &label, "--label-add", &big, "web"];
        let output = swarm.cli(0, &update);
        if output.code != 0 {
            assert!(output.err.contains(FULL) && output.err.contains("free some"), "{}", output.err);
            return round - 1;
        }
    }
    panic!("the log never had to grow");
}

fn fill_up(path: &std::path::Path) {
    let mut file = File::create(path).expect("failed to create the fill file");
    let block = vec![0; 1 << 16];
    let full = std::iter::repeat_with(|| file.write_all(&block)).find_map(Result::err);
    assert_eq!(full.map(|error| error.kind()), Some(std::io::ErrorKind::StorageFull));
}
