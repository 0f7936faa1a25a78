//! Service and task logs collected from every host: prefixes, streams, `--tail`, following across new tasks and a lost
//! host, and cleanup when the client exits.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use shoal_cluster_tests::{Client, Follower, Registry, Swarm, run, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Each task prints one word to stdout and one to stderr, then prints whatever is appended to its file.
const SCRIPT: &str = "echo out; echo err >&2; touch /said; exec tail -f /said";

/// Creates a three-node swarm with a task of the service `say` on each node.
fn swarm_with_logging_service() -> (Swarm, Registry) {
    let swarm = Swarm::new(Client::Docker, 2, 1);
    let registry = swarm.start_registry();
    let shell = registry.push_shell("shell", "1");
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "say",
        "--mode",
        "global",
        "--stop-grace-period",
        "1s",
    ];
    let create = [&create[..], &[&shell, "sh", "-c", SCRIPT]].concat();
    swarm.cli(0, &create).ok();
    swarm.wait_running(0, "say", 3, &[]);
    (swarm, registry)
}

/// Makes the task on `host` log a line.
fn emit_line(swarm: &Swarm, host: usize, text: &str) {
    let container = wait_for("the task's container is running", TIMEOUT, || {
        let list = swarm.cli(
            host,
            &["ps", "-q", "--filter", "label=com.docker.swarm.service.name=say"],
        );
        list.out.lines().next().map(str::to_owned).ok_or(list.err)
    });
    swarm
        .cli(
            host,
            &["exec", &container, "sh", "-c", &format!("echo {text} >> /said")],
        )
        .ok();
}

#[test]
fn service_logs_are_collected_from_every_host() {
    let (mut swarm, registry) = swarm_with_logging_service();
    both_clients_show_the_same_logs(&swarm);
    large_logs_lose_no_lines(&swarm, &registry);
    unreadable_logs_are_rejected(&swarm);
    for (client, via) in [(Client::Docker, 0), (Client::Shoal, 1)] {
        follow_streams_all_hosts_until_interrupted(&swarm, client, via);
    }
    follow_survives_daemon_restarts_and_task_replacement(&mut swarm);
    down_host_is_reported_in_one_line(&mut swarm);
}

fn both_clients_show_the_same_logs(swarm: &Swarm) {
    // Both the leader and a follower serve logs.
    for (client, via) in [
        (Client::Docker, 0),
        (Client::Docker, 1),
        (Client::Shoal, 0),
        (Client::Shoal, 1),
    ] {
        let host = &swarm.hosts[via];
        let logs = |flags: &[&str]| host.client(client, &[&["service", "logs"], flags, &["say"]].concat());
        let plain = wait_for("all tasks have logged their lines", TIMEOUT, || {
            let plain = logs(&[]);
            let lines = plain.out.lines().count() + plain.err.lines().count();
            if lines == 6 {
                Ok(plain)
            } else {
                Err(format!("{}{}", plain.out, plain.err))
            }
        });
        for number in 1..=3 {
            let line = |text: &str| {
                text.lines()
                    .find(|line| line.contains(&format!("@host{number} ")))
                    .map(str::to_owned)
            };
            let (out, err) = (
                line(&plain.out).unwrap_or_default(),
                line(&plain.err).unwrap_or_default(),
            );
            assert!(
                out.starts_with("say.") && out.contains("    | out"),
                "{client:?} {out:?}"
            );
            assert!(
                err.starts_with("say.") && err.contains("    | err"),
                "{client:?} {err:?}"
            );
        }
        let raw = logs(&["--raw", "--tail", "1"]);
        assert!(raw.ok().lines().all(|line| line == "out"), "{client:?} {}", raw.out);
        assert_eq!(
            raw.err.lines().count() + raw.out.lines().count(),
            3,
            "expected one line per task: {raw:?}"
        );
        assert_eq!(logs(&["--tail", "0"]).ok(), "");
        let node = host.client(client, &["node", "inspect", "--format", "{{.ID}}", "host2"]);
        let unresolved = logs(&["--no-resolve", "--no-trunc", "--no-task-ids", "--timestamps"]);
        let line = unresolved
            .ok()
            .lines()
            .find(|line| line.contains(node.ok()))
            .unwrap_or_default();
        assert!(line.starts_with("20") && line.contains("Z "), "{client:?} {line:?}");
        assert_eq!(logs(&["--since", "1h"]).ok().lines().count(), 3);
        assert_eq!(logs(&["--since", "2100-01-01T00:00:00Z"]).ok(), "");

        let tasks = host.client(client, &["service", "ps", "-q", "--no-trunc", "say"]);
        let task = tasks.ok().lines().next().unwrap_or_default();
        let one = host.client(client, &["service", "logs", task]);
        assert_eq!(
            (one.ok().lines().count(), one.err.lines().count()),
            (1, 1),
            "{client:?} {one:?}"
        );
    }
}

/// Two tasks write far more than all the buffers along the path can hold.
fn large_logs_lose_no_lines(swarm: &Swarm, registry: &Registry) {
    let shell = registry.push_shell("shell", "1");
    let script = format!("seq {LINE_COUNT}; exec sleep 100000");
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "much",
        "--replicas",
        "2",
        "--stop-grace-period",
        "1s",
    ];
    swarm
        .cli(0, &[&create[..], &[&shell, "sh", "-c", &script]].concat())
        .ok();
    swarm.wait_running(0, "much", 2, &[]);
    let last = LINE_COUNT.to_string();
    wait_for("all lines are written", TIMEOUT, || {
        let tail = swarm.cli(0, &["service", "logs", "--raw", "--tail", "1", "much"]);
        if tail.ok().lines().all(|line| line == last) {
            Ok(())
        } else {
            Err(tail.out)
        }
    });
    for (client, via) in [(Client::Docker, 1), (Client::Shoal, 0)] {
        let all = swarm.hosts[via].client(client, &["service", "logs", "much"]);
        let tasks: BTreeSet<&str> = all.ok().lines().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(tasks.len(), 2, "{client:?} {tasks:?}");
        for task in tasks {
            let own = all.out.lines().filter(|line| line.starts_with(task));
            let numbers = own.filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok());
            assert!(
                numbers.eq(1..=LINE_COUNT),
                "{client:?}: expected every line of {task}, in order"
            );
        }
    }
    swarm.cli(0, &["service", "rm", "much"]).ok();
}

/// Enough lines to transfer a few megabytes.
const LINE_COUNT: usize = 40_000;

fn unreadable_logs_are_rejected(swarm: &Swarm) {
    let create = [
        "service",
        "create",
        "-d",
        "--no-resolve-image",
        "--name",
        "mute",
        "--replicas",
        "0",
    ];
    swarm
        .cli(0, &[&create[..], &["--log-driver", "none", "nothing:1"]].concat())
        .ok();
    for client in [Client::Docker, Client::Shoal] {
        let error = swarm.hosts[0]
            .client(client, &["service", "logs", "mute"])
            .expect_failure();
        assert!(
            error.contains("does not support reading") && error.contains("'none'"),
            "{client:?} {error}"
        );
        let error = swarm.hosts[0]
            .client(client, &["service", "logs", "nobody"])
            .expect_failure();
        assert!(error.contains("nobody"), "{client:?} {error}");
        let error = swarm.hosts[2]
            .client(client, &["service", "logs", "say"])
            .expect_failure();
        assert!(error.contains("not a swarm manager"), "{client:?} {error}");
    }
}

fn follow_streams_all_hosts_until_interrupted(swarm: &Swarm, client: Client, via: usize) {
    let before = connections(swarm, via);
    let mut command = swarm.hosts[via].client_command(client);
    let mut follow = Follower::start(command.args(["service", "logs", "-f", "--tail", "0", "say"]));
    for host in 0..3 {
        // Lines logged before the host has subscribed are not delivered, so this may take several attempts.
        let mut attempt = 0;
        wait_for("a line from the host arrives", TIMEOUT, || {
            attempt += 1;
            let mark = format!("{client:?}-{host}-{attempt}");
            emit_line(swarm, host, &mark);
            follow
                .try_line(&mark, Duration::from_secs(2))
                .ok_or_else(|| format!("{:?}", follow.seen()))
        });
    }
    assert!(
        !follow.seen().iter().any(|line| line.contains("| out")),
        "--tail 0 should show no older lines: {:?}",
        follow.seen()
    );
    assert_eq!(connections(swarm, via), before + 3, "expected one connection per host");
    assert!([130, 0].contains(&follow.interrupt()));
    wait_for("the connections close when the client exits", TIMEOUT, || {
        let left = connections(swarm, via);
        if left == before {
            Ok(())
        } else {
            Err(format!("{left} connections, {before} before"))
        }
    });
}

/// Returns the number of established connections to a manager's port.
fn connections(swarm: &Swarm, host: usize) -> usize {
    let list = ["-Htn", "state", "established", "sport = :2377"];
    run(swarm.hosts[host].command("ss").args(list), TIMEOUT)
        .ok()
        .lines()
        .count()
}

fn follow_survives_daemon_restarts_and_task_replacement(swarm: &mut Swarm) {
    let mut command = swarm.hosts[0].client_command(Client::Docker);
    let mut follow = Follower::start(command.args(["service", "logs", "-f", "say"]));
    let count_lines = |lines: &[String], word: &str| lines.iter().filter(|line| line.ends_with(word)).count();
    follow.wait("line from each task", TIMEOUT, |lines| {
        count_lines(lines, "| out") == 3 && count_lines(lines, "| err") == 3
    });
    swarm.hosts[2].kill();
    swarm.hosts[2].start_daemon();
    emit_line(swarm, 2, "still-here");
    follow.wait_line(&["@host3 ", "still-here"], TIMEOUT);
    let update = [
        "service",
        "update",
        "-d",
        "--force",
        "--update-parallelism",
        "0",
        "--update-monitor",
        "0s",
    ];
    swarm.cli(0, &[&update[..], &["say"]].concat()).ok();
    follow.wait("line from each new task", TIMEOUT, |lines| {
        count_lines(lines, "| out") == 6 && count_lines(lines, "| err") == 6
    });
    let lines: BTreeSet<&String> = follow.seen().iter().collect();
    assert_eq!(
        lines.len(),
        follow.seen().len(),
        "no line should be repeated: {:?}",
        follow.seen()
    );
    swarm.wait_running(0, "say", 3, &[]);
}

fn down_host_is_reported_in_one_line(swarm: &mut Swarm) {
    swarm.hosts[2].partition();
    wait_for("the host is down", TIMEOUT, || {
        let list = swarm.cli(0, &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]);
        if list.out.contains("host3 Down") {
            Ok(())
        } else {
            Err(list.out)
        }
    });
    for client in [Client::Docker, Client::Shoal] {
        let logs = swarm.hosts[0].client(client, &["service", "logs", "say"]);
        let lines_from = |number: usize| {
            logs.out
                .lines()
                .filter(|line| line.contains(&format!("@host{number} ")))
                .count()
        };
        assert!(
            lines_from(1) > 1 && lines_from(2) > 1,
            "the other hosts' logs should be complete: {logs:?}"
        );
        assert!(
            logs.expect_failure()
                .contains("Error grabbing logs: incomplete log stream"),
            "{logs:?}"
        );
        let missing: Vec<&str> = logs.err.lines().filter(|line| line.contains("are missing")).collect();
        assert!(
            missing.len() == 1 && missing[0].contains("on node host3 (") && missing[0].contains("it is down"),
            "{logs:?}"
        );
    }
    let mut command = swarm.hosts[0].client_command(Client::Shoal);
    let mut follow = Follower::start(command.args(["service", "logs", "-f", "say"]));
    follow.wait_line(&["on node host3", "it is down"], TIMEOUT);
    swarm.hosts[2].heal();
    follow.wait_line(&["@host3 ", "| out"], TIMEOUT);
    swarm.cli(0, &["service", "rm", "say"]).ok();
    assert_eq!(
        follow.wait_exit(TIMEOUT),
        0,
        "following should end when the service is removed: {:?}",
        follow.seen()
    );
}

#[test]
fn a_log_is_complete_at_every_moment_of_its_removal() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    // The files in the anonymous volume prolong the removal, after the container's log files have been deleted.
    let script = "cd /scratch; seq 20000 | xargs touch; echo filled; sleep 1d";
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "say",
        "--init",
        "--mount",
        "dst=/scratch",
    ];
    swarm
        .cli(0, &[&create[..], &[&image, "sh", "-c", script]].concat())
        .ok();
    let log = || swarm.cli(0, &["service", "logs", "--raw", "--since", "1h", "say"]).out;
    wait_until_eq("the volume is filled", TIMEOUT * 4, &"filled\n".to_owned(), log);

    swarm.cli(0, &["service", "rm", "say"]).ok();
    let deadline = Instant::now() + TIMEOUT * 4;
    while !swarm.cli(0, &["ps", "-aq"]).ok().is_empty() {
        assert_eq!(log(), "filled\n");
        assert!(Instant::now() < deadline, "the container should be removed");
    }
    assert_eq!(log(), "filled\n");
}
