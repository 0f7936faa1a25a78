//! What a Prometheus scrape costs a host with 1,000 containers, and what the endpoint costs without scrapes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use shoal_cluster_tests::{Client, Engine, Swarm, in_netns};

use crate::footprint::{cpu_seconds, engine_processes, settle};
use crate::interrupt;
use crate::measurement::{Measurement, pause, wait_containers};
use crate::table::Row;

pub(crate) const METRICS: Measurement = Measurement {
    name: "metrics",
    run: metrics,
};

const FIRST: Row = Row {
    name: "CPU for the first scrape, 1,000 idle tasks",
    unit: "ms",
    target: "",
};
const SCRAPE: Row = Row {
    name: "CPU per scrape, 1,000 idle tasks, mean of 20",
    unit: "ms",
    target: "at most 100",
};
const STATS: Row = Row {
    name: "CPU for one stats request per task instead",
    unit: "ms",
    target: "",
};
const RATIO: Row = Row {
    name: "scrape / stats requests",
    unit: "ratio",
    target: "",
};
const SIZE: Row = Row {
    name: "size of a scrape, 1,000 tasks",
    unit: "MB",
    target: "",
};
const IDLE_WITHOUT: Row = Row {
    name: "idle CPU, 1,000 tasks, without --metrics-addr",
    unit: "ms/s",
    target: "5",
};
const IDLE_WITH: Row = Row {
    name: "idle CPU, 1,000 tasks, with --metrics-addr",
    unit: "ms/s",
    target: "the same",
};

const TASKS: usize = 1000;
const SCRAPES: u32 = 20;
/// Lets the daemon's and the CPU's caches go cold, as they do between real scrapes.
const SCRAPE_PAUSE: Duration = Duration::from_millis(1500);
const PORT: u16 = 9323;
/// A daemon that has just started changes the network, and then verifies it in full.
const WARM_UP: Duration = Duration::from_secs(20);
/// The interval between two full verifications of the network with this many tasks.
const IDLE_TIME: Duration = Duration::from_secs(160);

fn metrics(engine: Engine) -> Vec<(Row, f64)> {
    // dockerd has no metrics for containers, so the baseline is the Docker API of the same daemon.
    if engine == Engine::Docker {
        return Vec::new();
    }
    interrupt::watch();
    let mut swarm = Swarm::with_flags(Client::Docker, 1, 0, &["--debug=false"]);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    swarm.cli_ok(&format!("pull {image}"));
    // Each task has its own network namespace, with an interface on the default bridge, and the labels of a stack.
    let label = "--container-label com.docker.stack.namespace=shop";
    swarm.cli_ok(&format!(
        "service create -d --name shop_app --replicas {TASKS} {label} {image}"
    ));
    wait_containers(&swarm.hosts[0], TASKS);

    // Both idle figures are those of a daemon that has adopted the containers.
    let mut idle = |flag: Option<String>| {
        swarm.hosts[0].restart_with_all(flag);
        swarm.wait_ready(1);
        wait_containers(&swarm.hosts[0], TASKS);
        pause(WARM_UP);
        let (cpu, elapsed) = cpu_during(&swarm, || pause(IDLE_TIME));
        cpu / elapsed.as_secs_f64()
    };
    let (without, with) = (idle(None), idle(Some(format!("--metrics-addr=0.0.0.0:{PORT}"))));

    // The daemon's periodic work comes in bursts, so it is subtracted at its mean rate.
    let above_idle = |work: &mut dyn FnMut()| {
        let (cpu, elapsed) = cpu_during(&swarm, work);
        cpu - with * elapsed.as_secs_f64()
    };
    let mut bytes = 0;
    let first = above_idle(&mut || bytes = scrape(&swarm));
    let total = above_idle(&mut || {
        for _ in 0..SCRAPES {
            pause(SCRAPE_PAUSE);
            scrape(&swarm);
        }
    });
    let mean = total / f64::from(SCRAPES);
    let containers = swarm.cli_ok("ps -q");
    let stats = above_idle(&mut || {
        containers
            .lines()
            .for_each(|container| request_stats(&swarm, container))
    });
    vec![
        (FIRST, first),
        (SCRAPE, mean),
        (STATS, stats),
        (RATIO, mean / stats),
        (SIZE, bytes as f64 / 1e6),
        (IDLE_WITHOUT, without),
        (IDLE_WITH, with),
    ]
}

/// Takes one sample through the Docker API, as an exporter without access to the cgroups does.
fn request_stats(swarm: &Swarm, container: &str) {
    let response = UnixStream::connect(swarm.hosts[0].socket()).and_then(|connection| {
        get(
            connection,
            &format!("/containers/{container}/stats?stream=0&one-shot=1"),
        )
    });
    assert!(
        response.as_ref().is_ok_and(|response| response.contains("cpu_stats")),
        "{response:?}"
    );
}

fn get(mut connection: impl Read + Write, path: &str) -> std::io::Result<String> {
    connection.write_all(format!("GET {path} HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    connection.read_to_string(&mut response).map(|_| response)
}

/// Returns the milliseconds of CPU time that the daemon and the keeper use while `work` runs, and how long it runs.
fn cpu_during(swarm: &Swarm, work: impl FnOnce()) -> (f64, Duration) {
    interrupt::check();
    settle(swarm);
    let pids = engine_processes(Engine::Shoal, swarm);
    let total = || pids.iter().map(|pid| cpu_seconds(pid)).sum::<f64>();
    let (before, started) = (total(), Instant::now());
    work();
    ((total() - before) * 1000.0, started.elapsed())
}

/// Scrapes from another host, checks that no task is missing, and returns the size of the response.
fn scrape(swarm: &Swarm) -> usize {
    let server = swarm.hosts[0].port(PORT);
    let response = in_netns(&swarm.external_namespace(), || {
        get(TcpStream::connect(server)?, "/metrics")
    });
    let response = response.unwrap_or_else(|error| panic!("failed to scrape {server}: {error}"));
    for name in [
        "container_cpu_usage_seconds_total",
        "container_network_receive_bytes_total",
    ] {
        let series = response
            .lines()
            .filter(|line| line.starts_with(name) && line.contains("shop_app"));
        assert_eq!(series.count(), TASKS, "series of {name}");
    }
    response.len()
}
