//! At-most-one services: a partitioned host whose daemon hangs stops its task before a replacement starts.

use std::fs;
use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, run, wait_for};

/// Long enough for a node to be marked down and for its lease to expire.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn two_tasks_never_write_concurrently() {
    let swarm = Swarm::new(Client::Docker, 1, 2);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    // Shorten the heartbeat so that lease expiry is what delays the replacement.
    swarm.cli(0, &["swarm", "update", "--dispatcher-heartbeat", "1s"]).ok();
    let common = swarm.directory().join("common");
    fs::create_dir(&common).expect("failed to create the shared directory");
    let mount = format!("type=bind,source={},target=/common", common.display());
    let create = [
        "service",
        "create",
        "--name",
        "db",
        "--label",
        "shoal.at-most-one=true",
        "--mount",
        &mount,
    ];
    let script = "while echo $TASK >> /common/log; do usleep 20000; done";
    let task_args = [
        "--constraint",
        "node.role==worker",
        "--env",
        "TASK={{.Task.ID}}",
        &shell,
        "sh",
        "-c",
        script,
    ];
    let error = swarm
        .cli(0, &[&create[..], &["--replicas", "2"], &task_args].concat())
        .expect_failure();
    assert!(
        error.contains("set the mode to replicated and replicas to 1"),
        "{error}"
    );
    swarm.cli(0, &[&create[..], &task_args].concat()).ok();
    let written = || fs::read_to_string(common.join("log")).unwrap_or_default();
    let node = swarm
        .cli(0, &["service", "ps", "db", "--format", "{{.Node}}"])
        .ok()
        .to_owned();
    let names = swarm
        .hosts
        .iter()
        .map(|host| host.docker(&["info", "--format", "{{.Name}}"]).ok().to_owned());
    let lost = names
        .into_iter()
        .position(|name| name == node)
        .expect("no host has the task's node name");
    let first = written().lines().next().expect("the task wrote nothing").to_owned();

    // Freeze the daemon and partition the host, so that only the keeper can stop the task.
    let pid = swarm.hosts[lost].pid().expect("the daemon is not running").to_string();
    let signal = |name: &str| run(Command::new("kill").args([name, &pid]), TIMEOUT).ok().to_owned();
    signal("-STOP");
    swarm.hosts[lost].partition();
    let task_errors = || {
        swarm
            .cli(0, &["service", "ps", "db", "--no-trunc", "--format", "{{.Error}}"])
            .out
    };
    wait_for("the replacement task reports what it is waiting for", TIMEOUT, || {
        let errors = task_errors();
        if errors.contains("at-most-one service: waiting until task") {
            Ok(())
        } else {
            Err(errors)
        }
    });
    assert!(
        written().lines().all(|task| task == first),
        "a replacement started before the lease had expired"
    );
    wait_for("another task writes", TIMEOUT, || {
        if written().lines().last() == Some(&first) {
            Err(task_errors())
        } else {
            Ok(())
        }
    });

    // When the host returns, it must not stop or start any task.
    signal("-CONT");
    swarm.hosts[lost].heal();
    swarm.wait_ready(3);
    let log = written();
    let mut tasks: Vec<&str> = log.lines().collect();
    tasks.dedup();
    assert_eq!(tasks.len(), 2, "the tasks' writes are interleaved: {tasks:?}");
}
