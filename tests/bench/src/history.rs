//! What the usage history costs a node with 100 tasks, and how long a week of one service takes to read.

use std::fs;
use std::time::{Duration, Instant, SystemTime};

use shoal_cluster_tests::{Api, Client, Engine, Swarm};
use shoal_history::limits::SAMPLE_SECONDS;
use shoal_history::{Frame, Sample, Store};

use crate::footprint::{cpu_seconds, engine_processes, settle};
use crate::interrupt;
use crate::measurement::{pause, wait_containers};
use crate::table::Row;

const CPU: Row = Row {
    name: "CPU for the history of 100 services",
    unit: "% of a core",
    target: "at most 0.2",
};
const DISK: Row = Row {
    name: "its files after 8 days, each with a busy route",
    unit: "MB",
    target: "at most 100",
};
const WEEK: Row = Row {
    name: "a week of one service, median of 9",
    unit: "ms",
    target: "at most 300",
};

const SERVICES: usize = 100;
const SAMPLES: u32 = 8;

pub(crate) fn measure(engine: Engine) -> Vec<(Row, f64)> {
    // dockerd keeps no history.
    if engine == Engine::Docker {
        return Vec::new();
    }
    interrupt::watch();
    let mut swarm = Swarm::with_flags(Client::Shoal, 1, 0, &["--debug=false"]);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    let create = |number| swarm.cli_ok(&format!("service create -d --name app{number} {image}"));
    let ids: Vec<String> = (0..SERVICES).map(create).collect();
    wait_containers(&swarm.hosts[0], SERVICES);
    let cpu = cpu_percent(&swarm);

    swarm.hosts[0].stop();
    let directory = swarm.hosts[0].data_root().join("history");
    generate(&mut Store::open(&directory), &ids);
    let files = fs::read_dir(&directory).into_iter().flatten().flatten();
    let bytes: u64 = files
        .flat_map(|file| file.metadata())
        .map(|metadata| metadata.len())
        .sum();
    swarm.hosts[0].start_daemon();
    swarm.wait_ready(1);
    vec![
        (CPU, cpu),
        (DISK, bytes as f64 / 1e6),
        (WEEK, week_millis(&swarm, &ids[SERVICES / 2][..12])),
    ]
}

fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// A sample is taken at each multiple of the period. This compares the second around it with the second after that.
fn cpu_percent(swarm: &Swarm) -> f64 {
    settle(swarm);
    let pids = engine_processes(Engine::Shoal, swarm);
    let first = (unix_time().as_secs() / SAMPLE_SECONDS + 2) * SAMPLE_SECONDS;
    let mut seconds = 0.0;
    for sample in 0..SAMPLES {
        let start = Duration::from_secs(first + u64::from(sample) * SAMPLE_SECONDS) - Duration::from_millis(100);
        let [before, between, after] = [0, 1, 2].map(|offset| {
            pause((start + Duration::from_secs(offset)).saturating_sub(unix_time()));
            pids.iter().map(|pid| cpu_seconds(pid)).sum::<f64>()
        });
        seconds += (between - before) - (after - between);
    }
    100.0 * seconds / f64::from(SAMPLES) / SAMPLE_SECONDS as f64
}

fn generate(store: &mut Store, ids: &[String]) {
    let task = Sample::decode(",300000000,536870912,,,4500000000,1500000,4096,1000000,150,20");
    let route = Sample::decode(",,,,,,,,,,,,,3,15000000,100,400,500,300,100,50,20,10,5,1");
    let series = ids
        .iter()
        .flat_map(|id| [(id[..12].to_owned(), task), (format!("{}/0123abcd", &id[..12]), route)]);
    let mut frame = Frame {
        start: 0,
        seconds: SAMPLE_SECONDS,
        series: series.collect(),
    };
    let now = unix_time().as_secs() / SAMPLE_SECONDS;
    for index in now - 8 * 86_400 / SAMPLE_SECONDS..now {
        frame.start = index * SAMPLE_SECONDS;
        store
            .append(&frame)
            .unwrap_or_else(|error| panic!("failed to write the history: {error}"));
    }
}

/// A manager asks for nothing from before a service was created, so this sends its request to the node.
fn week_millis(swarm: &Swarm, series: &str) -> f64 {
    let mut api = Api::unix(swarm.hosts[0].socket());
    let since = unix_time().as_secs() - 7 * 86_400;
    let mut times = [(); 9].map(|()| {
        let started = Instant::now();
        let history = api
            .get(&format!(
                "/shoal/node/history?series={series}&since={since}&step=1800&count=336"
            ))
            .ok();
        assert!(
            history["Samples"]
                .as_array()
                .is_some_and(|all| all.iter().all(|sample| sample != "")),
            "{history}"
        );
        started.elapsed()
    });
    times.sort();
    times[4].as_secs_f64() * 1000.0
}
