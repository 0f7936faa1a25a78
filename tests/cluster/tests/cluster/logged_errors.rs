//! A node recognizes a known error in a task's log, or a fault of its mounts, and the advice names it.

use std::fs;
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for};

const TIMEOUT: Duration = Duration::from_secs(90);

fn wait_for_output(swarm: &Swarm, command: &[&str], text: &str) {
    wait_for(text, TIMEOUT, || {
        let output = swarm.cli(0, command).out;
        if output.contains(text) { Ok(()) } else { Err(output) }
    });
}

#[test]
fn the_errors_of_an_exit_and_of_a_failing_site_are_named() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    let create = |flags: &str, script: &str| {
        let command = format!("service create -d --read-only --stop-signal KILL {flags} {shell} sh -c");
        let mut arguments: Vec<&str> = command.split(' ').collect();
        arguments.push(script);
        swarm.cli(0, &arguments).ok();
    };

    create("--name once --restart-condition none", "touch /cache");
    wait_for_output(&swarm, &["explain", "once"], "a write to a read-only file system");

    create(
        "--name site -l shoal.route=http://shop.test:80 -l shoal.route.probe=/",
        "(while sleep 1; do touch /cache; done) & nc -ll -p 80 -e printf 'HTTP/1.0 500 Error\\r\\n\\r\\n'",
    );
    let cause = "The log of task site.1 reports a write to a read-only file system.";
    wait_for_output(&swarm, &["status", "--no-trunc"], cause);
}

#[test]
fn a_replaced_directory_and_a_full_tmpfs_are_named() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    let pages = swarm.directory().join("pages");
    fs::create_dir(&pages).unwrap();
    let command = format!(
        "service create -d --name site --stop-signal KILL -l shoal.route=http://shop.test:80 -l shoal.route.probe=/ \
         --mount type=tmpfs,dst=/cache,tmpfs-size=1m --mount type=bind,src={},dst=/pages {shell} sh -c",
        pages.display()
    );
    let mut arguments: Vec<&str> = command.split(' ').collect();
    arguments.push("nc -ll -p 80 -e printf 'HTTP/1.0 500 Error\\r\\n\\r\\n'");
    swarm.cli(0, &arguments).ok();
    let status = ["status", "--no-trunc"];
    wait_for_output(&swarm, &status, "gets status 500");

    fs::rename(&pages, swarm.directory().join("old-pages")).unwrap();
    fs::create_dir(&pages).unwrap();
    wait_for_output(
        &swarm,
        &status,
        "at /pages, which is a directory that has since been replaced",
    );

    swarm.cli_ok("service update --force site");
    let fill = ["service", "exec", "site", "sh", "-c", "cat /dev/zero > /cache/file"];
    let error = swarm.cli(0, &fill).expect_failure();
    assert!(error.contains("No space left"), "{error}");
    wait_for_output(&swarm, &status, "mounts a tmpfs at /cache, which is full");
}
