//! Measures how long a move pauses a container whose volume has 1 GB, against the time to move it while it is stopped.
//!
//! The container changes 1% of the volume just before it exits, so the final pass has to send all of the changes.

use std::time::Instant;

use shoal_cluster_tests::{Client, Engine, Host, Swarm, wait_for};

use crate::measurement::{Measurement, WAIT_TIMEOUT};
use crate::table::Row;

pub(crate) const MOVES: Measurement = Measurement {
    name: "move",
    run: moves,
};

/// How the volume's data is spread over files.
struct Layout {
    /// A script that writes 1 GB to the current directory.
    fill: &'static str,
    /// A script that changes 10 MB of it.
    change: &'static str,
    /// The full copy, the pause and their ratio, without and with a limit on the links.
    rows: [[&'static str; 3]; 2],
}

const LAYOUTS: [Layout; 2] = [
    Layout {
        fill: "for n in $(seq 1000); do head -c 1000000 /dev/urandom > $n; done",
        change: "for n in $(seq 1 100 1000); do head -c 1000000 /dev/urandom > $n; done",
        rows: [
            [
                "move 1,000 files: full copy",
                "move 1,000 files: pause",
                "move 1,000 files: pause / full copy",
            ],
            [
                "move 1,000 files at 1 Gbit/s: full copy",
                "move 1,000 files at 1 Gbit/s: pause",
                "move 1,000 files at 1 Gbit/s: pause / full copy",
            ],
        ],
    },
    Layout {
        fill: "head -c 1000000000 /dev/urandom > file",
        change: "for n in $(seq 0 100 9999); do dd if=/dev/urandom of=file bs=100000 seek=$n count=1 conv=notrunc; done",
        rows: [
            [
                "move one file: full copy",
                "move one file: pause",
                "move one file: pause / full copy",
            ],
            [
                "move one file at 1 Gbit/s: full copy",
                "move one file at 1 Gbit/s: pause",
                "move one file at 1 Gbit/s: pause / full copy",
            ],
        ],
    },
];

fn moves(engine: Engine) -> Vec<(Row, f64)> {
    // Docker cannot move a container.
    if engine == Engine::Docker {
        return Vec::new();
    }
    let swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let (image, home, mut results) = (registry.push_shell("shell", "1"), &swarm.hosts[0], Vec::new());
    for Layout { fill, change, rows } in LAYOUTS {
        let volume = ["-v", "data:/data", "-w", "/data", &image, "sh", "-c"];
        home.docker(&[&["run", "--rm"], &volume[..], &[fill]].concat()).ok();
        let script = format!(
            "trap '{change} 2>/dev/null; cat /proc/uptime; exit' TERM; cat /proc/uptime; while :; do usleep 10000; done"
        );
        home.docker(&[&["create", "--name", "app"], &volume[..], &[script.as_str()]].concat())
            .ok();
        for ([copy, pause, ratio], is_limited) in rows.into_iter().zip([false, true]) {
            if is_limited {
                swarm.lan.limit_links(1);
            }
            let (copied, paused) = round_trip(&swarm);
            results.extend([
                (
                    Row {
                        name: copy,
                        unit: "s",
                        target: "-",
                    },
                    copied,
                ),
                (
                    Row {
                        name: pause,
                        unit: "s",
                        target: "-",
                    },
                    paused,
                ),
                (
                    Row {
                        name: ratio,
                        unit: "",
                        target: "at most 0.2",
                    },
                    paused / copied,
                ),
            ]);
        }
        swarm.lan.remove_link_limits();
        home.docker(&["rm", "app"]).ok();
        home.docker(&["volume", "rm", "data"]).ok();
    }
    results
}

/// Moves the stopped container away and the running one back. Returns the first move's time and the second's pause.
fn round_trip(swarm: &Swarm) -> (f64, f64) {
    let (home, away) = (&swarm.hosts[0], &swarm.hosts[1]);
    let move_to = |node| {
        let started = Instant::now();
        home.shoal(&["container", "move", "app", node]).ok();
        started.elapsed().as_secs_f64()
    };
    let copied = move_to("host2");
    let before = uptimes(away).len();
    away.docker(&["start", "app"]).ok();
    move_to("host1");
    // The container has started, exited, and started again.
    let paused = wait_for("the container has started", WAIT_TIMEOUT, || {
        match uptimes(home).get(before..) {
            Some([_, exited, started]) => Ok(started - exited),
            other => Err(format!("{other:?}")),
        }
    });
    home.docker(&["kill", "app"]).ok();
    (copied, paused)
}

/// The times in the container's log, in seconds.
fn uptimes(host: &Host) -> Vec<f64> {
    let seconds = |line: &str| line.split(' ').next()?.parse().ok();
    host.docker(&["logs", "app"])
        .ok()
        .lines()
        .map(|line| seconds(line).expect("a line has an uptime"))
        .collect()
}
