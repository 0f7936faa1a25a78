//! A node recognizes a known error in a task's log, and the advice names it.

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
