//! Ordered stop of a host's containers.

use std::fs;
use std::time::Duration;

use shoal_cluster_tests::{Client, Storage, Swarm, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(40);

/// Logs its start, and its clean exit on SIGUSR1, to the file named by its argument.
const SCRIPT: &str = "#!/bin/sh
trap 'sleep 1; echo stopped >> $1; exit 0' USR1
echo started >> $1
sleep 1d &
wait
";

#[test]
fn a_single_node_stops_its_tasks_in_order_and_runs_them_again() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 0);
    let (storage, registry) = (Storage::attach(&mut swarm), swarm.start_registry());
    let (image, directory) = (registry.push_shell("shell", "1"), swarm.directory().to_owned());
    for (kind, name, content) in [("secret", "key", "open"), ("config", "script", SCRIPT)] {
        fs::write(directory.join(name), content).unwrap();
        swarm.cli_ok(&format!("{kind} create {name} {}", directory.join(name).display()));
    }
    swarm.cli_ok("volume create -d san --secret key=key --type mount data");
    fs::create_dir(directory.join("out")).unwrap();
    let shared = format!(
        "--config source=script,target=/script,mode=0555 --entrypoint /script --stop-signal USR1 \
         --restart-condition on-failure --restart-max-attempts 1 --mount type=bind,src={},dst=/out",
        directory.join("out").display()
    );
    for (name, flags) in [
        ("web", "--publish 5300:53/udp"),
        ("db", "--mount type=cluster,src=data,dst=/data"),
    ] {
        swarm.cli_ok(&format!(
            "service create -d --name {name} {shared} {flags} {image} /out/{name}"
        ));
    }
    let logs = || ["web", "db"].map(|name| fs::read_to_string(directory.join("out").join(name)).unwrap_or_default());
    wait_until_eq("the tasks' logs", TIMEOUT, &["started\n"; 2], logs);

    swarm.cli_ok("system shutdown");
    assert_eq!(logs(), ["started\nstopped\n"; 2]);
    assert_eq!(swarm.cli_ok("ps -q"), "");
    assert!(
        swarm.hosts[0]
            .exec_root()
            .join("csi")
            .read_dir()
            .unwrap()
            .next()
            .is_none(),
        "a volume is still mounted"
    );

    swarm.hosts[0].stop();
    swarm.hosts[0].start_daemon();
    wait_until_eq("the tasks' logs", TIMEOUT, &["started\nstopped\nstarted\n"; 2], logs);
    assert_eq!(storage.attachments(), "data@1");
    swarm.cli_ok("service rm web db");
    wait_until_eq("the list of volume attachments", TIMEOUT, &"data", || {
        storage.attachments()
    });
}
