//! What a host's daemon and keeper cost when idle, how that grows with ports and containers, and what a daemon's
//! absence costs its tasks.

use std::time::Duration;

use shoal_cluster_tests::{Client, Engine, HttpPoller, Swarm};

use crate::footprint::{engine_processes, mib, resident_parts_kib, settle};
use crate::measurement::{host_with_idle_image, pause, wait_containers};
use crate::table::Row;

const IDLE: Row = Row {
    name: "idle manager with its helper processes, RSS",
    unit: "MiB",
    target: "at most 35",
};
const IDLE_ANONYMOUS: Row = Row {
    name: "idle manager, anonymous part of RSS",
    unit: "MiB",
    target: "",
};
const IDLE_FILES: Row = Row {
    name: "idle manager, file-backed part of RSS",
    unit: "MiB",
    target: "",
};
const REPLICA_FEW: Row = Row {
    name: "CPU to add a replica behind 20 ports",
    unit: "ms",
    target: "",
};
const REPLICA_MANY: Row = Row {
    name: "CPU to add a replica behind 2,000 ports",
    unit: "ms",
    target: "at most 50",
};
const PUBLISH: Row = Row {
    name: "CPU to publish 10,001 UDP ports",
    unit: "s",
    target: "at most 1",
};
const START_FEW: Row = Row {
    name: "CPU to start 100 containers",
    unit: "s",
    target: "",
};
const START_MANY: Row = Row {
    name: "CPU to start 1,000 containers",
    unit: "s",
    target: "12 times that of 100",
};
const REPLACED: Row = Row {
    name: "daemon away for 30 s: tasks replaced",
    unit: "of 6",
    target: "0",
};
const FAILED: Row = Row {
    name: "daemon away for 30 s: requests failed",
    unit: "at 100/s",
    target: "0",
};

pub(crate) fn idle(engine: Engine) -> Vec<(Row, f64)> {
    let swarm = Swarm::with_engine(engine, Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    swarm.cli_ok(&format!("pull {}", registry.push_shell("shell", "1")));
    pause(Duration::from_secs(15));
    let parts: Vec<_> = engine_processes(engine, &swarm)
        .iter()
        .map(|pid| resident_parts_kib(pid))
        .collect();
    let anonymous = mib(parts.iter().map(|(anonymous, _)| anonymous).sum());
    let files = mib(parts.iter().map(|(_, files)| files).sum());
    vec![
        (IDLE, anonymous + files),
        (IDLE_ANONYMOUS, anonymous),
        (IDLE_FILES, files),
    ]
}

pub(crate) fn growth(engine: Engine) -> Vec<(Row, f64)> {
    // Each figure is compared with Shoal's own at a smaller size.
    if engine == Engine::Docker {
        return Vec::new();
    }
    let (swarm, _registry, image) = host_with_idle_image();
    let host = &swarm.hosts[0];
    let create = |flags: &str, replicas: usize| {
        swarm.cli_ok(&format!(
            "service create -d --name app --replicas {replicas} {flags} {image}"
        ));
        wait_containers(host, replicas);
    };
    let remove = || {
        swarm.cli_ok("service rm app");
        wait_containers(host, 0);
        settle(&swarm);
    };
    let mut rows = Vec::new();
    for (row, last) in [(REPLICA_FEW, 10_019), (REPLICA_MANY, 11_999)] {
        create(&format!("-p 10000-{last}:10000-{last}"), 1);
        // The request and the response each list all ports, so the figure includes their conversion.
        let add = |replicas: usize| {
            cpu_of(&swarm, || {
                swarm.cli_ok(&format!("service scale -d app={replicas}"));
                wait_containers(host, replicas);
            })
        };
        rows.push((row, (2..7).map(add).sum::<f64>() / 5.0 * 1000.0));
        remove();
    }
    for (row, flags, replicas) in [
        (PUBLISH, "-p 10000-20000:10000-20000/udp", 1),
        (START_FEW, "--network host", 100),
        (START_MANY, "--network host", 1000),
    ] {
        let start = || {
            swarm.cli_ok(&format!(
                "service create -d --name app --replicas {replicas} {flags} {image}"
            ));
            // Listing containers costs the daemon CPU time, so wait until it is idle before asking.
            settle(&swarm);
            wait_containers(host, replicas);
        };
        rows.push((row, cpu_of(&swarm, start)));
        remove();
    }
    rows
}

pub(crate) fn daemon_away(engine: Engine) -> Vec<(Row, f64)> {
    // Stopping dockerd stops its tasks: live restore does not work in swarm mode.
    if engine == Engine::Docker {
        return Vec::new();
    }
    let mut swarm = Swarm::new(Client::Docker, 1, 2);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    swarm.cli_ok(&format!(
        "service create -d --name web --replicas 6 -p 8080:80 -e SLOT={{{{.Task.Slot}}}} {image}"
    ));
    let before = swarm.wait_running(0, "web", 6, &[]);
    for host in 0..3 {
        swarm.wait_responses(host, 8080, 6);
    }
    let addresses = swarm.hosts.iter().map(|host| host.port(8080)).collect();
    let poller = HttpPoller::start(swarm.external_namespace(), addresses, 100);
    swarm.hosts[2].kill();
    pause(Duration::from_secs(30));
    swarm.hosts[2].start_daemon();
    swarm.wait_ready(3);
    let after = swarm.wait_running(0, "web", 6, &[]);
    let failed = poller
        .finish()
        .iter()
        .filter(|result| result.response.is_err())
        .fold(0.0, |count, _| count + 1.0);
    let is_gone = |task: &&String| {
        !after
            .iter()
            .any(|other| other.split(' ').next() == task.split(' ').next())
    };
    vec![
        (
            REPLACED,
            before.iter().filter(is_gone).fold(0.0, |count, _| count + 1.0),
        ),
        (FAILED, failed),
    ]
}

/// Returns the CPU time that the daemon and the keeper use for `work` and for whatever it leaves them to do.
fn cpu_of(swarm: &Swarm, work: impl FnOnce()) -> f64 {
    let before = settle(swarm);
    work();
    settle(swarm) - before
}
