//! The end-to-end scenario, run with each CLI: the lifecycle of a service on three managers and two workers, with a
//! registry on a sixth host.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_cluster_tests::{Client, Swarm, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn replicated_service_lifecycle_with_the_docker_cli() {
    run_service_lifecycle(Client::Docker);
}

#[test]
fn replicated_service_lifecycle_with_the_shoal_cli() {
    run_service_lifecycle(Client::Shoal);
}

fn run_service_lifecycle(client: Client) {
    let mut swarm = Swarm::new(client, 3, 2);
    let registry = swarm.start_registry();
    let (one, two) = (registry.push_web("web", "1"), registry.push_web("web", "2"));

    create_and_reach_from_every_host(&swarm, &one);
    scale_and_update(&swarm, &two);
    drain_and_reactivate(&swarm);
    promote_and_demote(&swarm);
    global_and_constrained_services(&swarm, &one);
    killed_container_is_replaced(&swarm);
    survives_a_partitioned_worker(&swarm);
    survives_a_partitioned_leader(&swarm, &one);
    survives_killing_all_daemons(&mut swarm);
    leave_and_remove(&swarm);
}

fn create_and_reach_from_every_host(swarm: &Swarm, image: &str) {
    swarm.cli(0, &["pull", image]).ok();
    let created = swarm.cli(
        0,
        &[
            "service",
            "create",
            "--name",
            "web",
            "--replicas",
            "3",
            "--publish",
            "8080:80",
            "--limit-memory",
            "64M",
            "--env",
            "SLOT=x",
            image,
        ],
    );
    let id = swarm.cli_ok("service inspect --format {{.ID}} web");
    let lines: Vec<&str> = created.ok().lines().map(str::trim).collect();
    assert_eq!(lines.first(), Some(&id.as_str()), "{}", created.out);
    // Older Docker CLIs omit the ID.
    let last_line = lines.last().map(|line| line.replace(&format!("{id} "), ""));
    assert_eq!(
        last_line.as_deref(),
        Some("verify: Service converged"),
        "{}",
        created.out
    );
    let list = swarm.cli(0, &["service", "ls", "--format", "{{.Name}} {{.Mode}} {{.Replicas}}"]);
    assert_eq!(list.ok(), "web replicated 3/3");
    swarm.wait_running(0, "web", 3, &[]);
    let all: Vec<BTreeSet<String>> = (0..5).map(|index| swarm.wait_responses(index, 8080, 3)).collect();
    assert!(
        all.iter().all(|seen| *seen == all[0]),
        "every host should reach the same three tasks: {all:?}"
    );
    assert!(all[0].iter().all(|response| response.ends_with(" x 1")), "{all:?}");
}

fn scale_and_update(swarm: &Swarm, image: &str) {
    swarm.cli(1, &["service", "scale", "web=10"]).ok();
    swarm.wait_running(0, "web", 10, &[]);
    swarm
        .cli(
            2,
            &[
                "service",
                "update",
                "--image",
                image,
                "--update-parallelism",
                "2",
                "--update-delay",
                "1s",
                "web",
            ],
        )
        .ok();
    let state = swarm.cli(0, &["service", "inspect", "--format", "{{.UpdateStatus.State}}", "web"]);
    assert_eq!(state.ok(), "completed");
    let responses = swarm.wait_responses(3, 8080, 10);
    assert!(
        responses.iter().all(|response| response.ends_with(" x 2")),
        "{responses:?}"
    );
}

fn drain_and_reactivate(swarm: &Swarm) {
    swarm
        .cli(0, &["node", "update", "--availability", "drain", "host4"])
        .ok();
    swarm.wait_running(0, "web", 10, &[3]);
    swarm
        .cli(0, &["node", "update", "--availability", "active", "host4"])
        .ok();
}

fn promote_and_demote(swarm: &Swarm) {
    let wait_manager_status = |status: &str| {
        wait_for("the node's manager status changes", TIMEOUT, || {
            let list = swarm.cli(0, &["node", "ls", "--format", "{{.Hostname}}:{{.ManagerStatus}}"]);
            let expected = format!("host4:{status}");
            if list.out.lines().any(|line| line == expected) {
                Ok(())
            } else {
                Err(list.out)
            }
        });
    };
    swarm.cli(0, &["node", "promote", "host4"]).ok();
    wait_manager_status("Reachable");
    wait_for("the new manager serves requests", TIMEOUT, || {
        let list = swarm.cli(3, &["service", "ls", "-q"]);
        if list.code == 0 { Ok(()) } else { Err(list.err) }
    });
    swarm.cli(0, &["node", "demote", "host4"]).ok();
    wait_manager_status("");
    wait_for("the demoted node rejects manager requests", TIMEOUT, || {
        let list = swarm.cli(3, &["node", "ls"]);
        if list.code != 0 && list.err.contains("not a swarm manager") {
            Ok(())
        } else {
            Err(list.out)
        }
    });
}

fn global_and_constrained_services(swarm: &Swarm, image: &str) {
    swarm
        .cli(0, &["service", "create", "--name", "agent", "--mode", "global", image])
        .ok();
    let running = swarm.wait_running(0, "agent", 5, &[]);
    let hosts: BTreeSet<&str> = running.iter().filter_map(|line| line.split(' ').nth(1)).collect();
    assert_eq!(hosts.len(), 5, "{running:?}");
    let constraint = ["--constraint", "node.hostname==host5"];
    let create = ["service", "create", "--name", "here", "--replicas", "2"];
    swarm.cli(0, &[&create[..], &constraint[..], &[image]].concat()).ok();
    let running = swarm.wait_running(0, "here", 2, &[]);
    assert!(running.iter().all(|line| line.contains(" host5 ")), "{running:?}");
    swarm.cli(0, &["service", "rm", "agent", "here"]).ok();
}

fn killed_container_is_replaced(swarm: &Swarm) {
    let before: BTreeSet<String> = swarm
        .wait_running(0, "web", 10, &[])
        .into_iter()
        .map(|line| task_id(&line))
        .collect();
    let (index, container) = swarm
        .hosts
        .iter()
        .enumerate()
        .find_map(|(index, _)| {
            let list = swarm.cli(
                index,
                &[
                    "ps",
                    "-q",
                    "--no-trunc",
                    "--filter",
                    "label=com.docker.swarm.service.name=web",
                ],
            );
            list.ok().lines().next().map(|line| (index, line.to_owned()))
        })
        .expect("some host should run a task");
    let pid = swarm.cli(index, &["inspect", "--format", "{{.State.Pid}}", &container]);
    let pid: i32 = pid.ok().parse().expect("inspect should print a PID");
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL)
        .expect("failed to kill the container");
    wait_for("the task is replaced", TIMEOUT, || {
        let now = swarm.cli(
            0,
            &[
                "service",
                "ps",
                "web",
                "--no-trunc",
                "--filter",
                "desired-state=running",
                "--format",
                "{{.ID}} {{.Node}} {{.CurrentState}}",
            ],
        );
        let running: BTreeSet<String> = now
            .out
            .lines()
            .filter(|line| line.contains(" Running "))
            .map(task_id)
            .collect();
        if running.len() == 10 && running != before {
            Ok(())
        } else {
            Err(now.out)
        }
    });
}

fn survives_a_partitioned_worker(swarm: &Swarm) {
    swarm.hosts[4].partition();
    swarm.wait_running(0, "web", 10, &[4]);
    let down = swarm.cli(0, &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]);
    assert!(down.ok().contains("host5 Down"), "{}", down.out);
    swarm.hosts[4].heal();
    wait_for("the old tasks stop", TIMEOUT, || {
        let ready = swarm.cli(0, &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]);
        let left = swarm.cli(4, &["ps", "-q", "--filter", "label=com.docker.swarm.service.name=web"]);
        let desired = swarm.cli(0, &["node", "ps", "host5", "-q", "--filter", "desired-state=running"]);
        let (left, desired) = (left.out.lines().count(), desired.out.lines().count());
        if ready.out.contains("host5 Ready") && left == desired {
            Ok(())
        } else {
            Err(format!("{left} running, {desired} desired"))
        }
    });
}

fn survives_a_partitioned_leader(swarm: &Swarm, image: &str) {
    let leader = swarm.leader(0);
    let other = (leader + 1) % 3;
    swarm.hosts[leader].partition();
    wait_for("another manager accepts writes", TIMEOUT, || {
        let created = swarm.cli(other, &["service", "create", "-d", "--name", "after", image]);
        if created.code == 0 || created.err.contains("already exists") {
            Ok(())
        } else {
            Err(created.err)
        }
    });
    swarm.hosts[leader].heal();
    swarm.wait_running(other, "after", 1, &[]);
    wait_for("the former leader catches up", TIMEOUT, || {
        let list = swarm.cli(leader, &["service", "ls", "--format", "{{.Name}}"]);
        if list.out.contains("after") {
            Ok(())
        } else {
            Err(format!("{}{}", list.out, list.err))
        }
    });
    swarm.cli(0, &["service", "rm", "after"]).ok();
}

fn survives_killing_all_daemons(swarm: &mut Swarm) {
    swarm.wait_running(0, "web", 10, &[]);
    let containers = |swarm: &Swarm| -> BTreeSet<String> {
        let all = (0..5).map(|host| {
            swarm
                .cli(host, &["ps", "--no-trunc", "--format", "{{.ID}}"])
                .ok()
                .to_owned()
        });
        all.collect::<Vec<_>>()
            .join("\n")
            .lines()
            .filter(|line| !line.is_empty())
            .map(str::to_owned)
            .collect()
    };
    let pids = |swarm: &Swarm| -> BTreeSet<String> {
        let pids_on = |host: usize| {
            let ids = swarm.cli(host, &["ps", "-q"]).ok().to_owned();
            ids.lines()
                .map(|id| {
                    swarm
                        .cli(host, &["inspect", "--format", "{{.State.Pid}}", id])
                        .ok()
                        .to_owned()
                })
                .collect::<Vec<_>>()
        };
        (0..5).flat_map(pids_on).collect()
    };
    // The task of a service that was just removed may still be stopping.
    wait_until_eq("the number of containers", TIMEOUT, &10, || containers(swarm).len());
    let before = (containers(swarm), pids(swarm));
    assert_eq!(before.0.len(), 10);
    for host in &mut swarm.hosts {
        host.kill();
    }
    for host in &mut swarm.hosts {
        host.start_daemon();
    }
    swarm.wait_ready(5);
    swarm.wait_running(0, "web", 10, &[]);
    assert_eq!(
        (containers(swarm), pids(swarm)),
        before,
        "no container should be restarted"
    );
    swarm.wait_responses(1, 8080, 10);
}

fn leave_and_remove(swarm: &Swarm) {
    swarm.cli(4, &["swarm", "leave"]).ok();
    wait_for("the node is down", TIMEOUT, || {
        let list = swarm.cli(0, &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]);
        if list.out.contains("host5 Down") {
            Ok(())
        } else {
            Err(list.out)
        }
    });
    swarm.cli(0, &["node", "rm", "host5"]).ok();
    let list = swarm.cli(0, &["node", "ls", "--format", "{{.Hostname}}"]);
    assert!(!list.ok().contains("host5"), "{}", list.out);
    swarm.cli(0, &["service", "rm", "web"]).ok();
    wait_for("all containers are removed", TIMEOUT, || {
        let left: usize = (0..5)
            .map(|host| swarm.cli(host, &["ps", "-aq"]).out.lines().count())
            .sum();
        if left == 0 {
            Ok(())
        } else {
            Err(format!("{left} containers are left"))
        }
    });
}

fn task_id(line: impl AsRef<str>) -> String {
    line.as_ref().split(' ').next().unwrap_or_default().to_owned()
}
