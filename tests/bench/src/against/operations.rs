//! The operations that two builds are compared in. Each is short, and leaves its host as it found it.
//!
//! They use each build's own client, because the start of `docker` would hide much of a difference.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use shoal_cluster_tests::{Api, Client, Engine, Registry, Swarm, http_get, in_netns};

use crate::footprint::{engine_processes, mib, resident_kib};
use crate::measurement::{WAIT_TIMEOUT, pause};

pub(super) struct Operation {
    pub(super) name: &'static str,
    pub(super) figures: &'static [&'static str],
    pub(super) prepare: fn(&mut Testbed),
    /// Returns a value for each figure.
    pub(super) run: fn(&mut Testbed) -> Vec<f64>,
}

pub(super) const OPERATIONS: &[Operation] = &[
    Operation {
        name: "run",
        figures: &["`run --rm IMAGE true`, ms"],
        prepare: |_| {},
        run,
    },
    Operation {
        name: "first-answer",
        figures: &["`service create` until the first HTTP response, ms"],
        prepare: |testbed| testbed.pull(testbed.registry.push_web("web", "1")),
        run: first_response,
    },
    Operation {
        name: "scale",
        figures: &["start 10 tasks, ms", "remove them, ms"],
        prepare: |testbed| testbed.pull(testbed.registry.push_idle("idle", "1")),
        run: scale,
    },
    Operation {
        name: "memory",
        figures: &["RSS of a manager with 100 tasks, MiB"],
        prepare: start_tasks,
        run: restart,
    },
    Operation {
        name: "build",
        figures: &["3 steps, ms", "cached with 500 files, ms"],
        prepare: |testbed| {
            let steps = "RUN echo 1 >/1\nRUN echo 2 >/2\nRUN echo 3 >/3";
            testbed.write_context("cold", &format!("FROM {}\n{steps}", testbed.image), 0);
            testbed.write_context("cached", "FROM scratch\nCOPY . /app", 500);
        },
        run: build,
    },
    Operation {
        name: "transfers",
        figures: &["push an image of 2 MB, ms", "save it, ms", "pull it, ms"],
        prepare: |testbed| {
            let context = testbed.write_context("image", "FROM scratch\nCOPY . /app", 20);
            fs::copy("/bin/busybox", context.join("busybox")).expect("failed to copy busybox");
        },
        run: transfer,
    },
    Operation {
        name: "logs",
        figures: &["`logs` of 20,000 lines, ms"],
        prepare: |testbed| {
            testbed.shoal(&format!("run --name talker {} seq 1000000 1019999", testbed.image));
        },
        run: |testbed| vec![testbed.shoal("logs talker")],
    },
    Operation {
        name: "oci-runtime",
        figures: &["`run` of `/bin/true`, ms"],
        prepare: |testbed| crate::oci_runtime::create_bundle(testbed.swarm.directory()),
        run: run_bundle,
    },
];

/// One build's swarm of one host, with its own network and registry.
pub(super) struct Testbed {
    registry: Registry,
    swarm: Swarm,
    /// The image that was pulled last, which at first is busybox.
    image: String,
    runs: u16,
}

impl Testbed {
    pub(super) fn new(programs: &Path) -> Self {
        let swarm = Swarm::unjoined_release(programs, 1, &["--image-gc-threshold=0"]);
        swarm.cli_ok(&format!("swarm init --advertise-addr {}", swarm.hosts[0].address()));
        swarm.wait_ready(1);
        let mut testbed = Self {
            registry: swarm.start_registry(),
            swarm,
            image: String::new(),
            runs: 0,
        };
        testbed.pull(testbed.registry.push_shell("shell", "1"));
        testbed
    }

    fn pull(&mut self, image: String) {
        self.shoal(&format!("pull {image}"));
        self.image = image;
    }

    /// Returns the milliseconds that a command takes. It runs in the swarm's directory.
    fn shoal(&self, line: &str) -> f64 {
        let mut command = self.swarm.hosts[0].client_command(Client::Shoal);
        time(command.args(line.split(' ')).current_dir(self.swarm.directory()))
    }

    fn create_service(&self, flags: &str) {
        self.shoal(&format!(
            "service create -d --no-resolve-image --name app {flags} {}",
            self.image
        ));
    }

    fn remove_service(&self) {
        self.shoal("service rm app");
        self.wait_containers("all=1", 0);
    }

    fn wait_containers(&self, query: &str, count: usize) {
        let mut api = Api::unix(self.swarm.hosts[0].socket());
        let path = format!("/containers/json?{query}");
        poll(|| {
            api.get(&path)
                .ok()
                .as_array()
                .is_some_and(|containers| containers.len() == count)
        });
    }

    fn write_context(&self, name: &str, dockerfile: &str, files: usize) -> PathBuf {
        let context = self.swarm.directory().join(name);
        fs::create_dir(&context).expect("failed to create the context");
        fs::write(context.join("Dockerfile"), dockerfile).expect("failed to write the Dockerfile");
        for number in 0..files {
            fs::write(context.join(number.to_string()), format!("{number:1000}")).expect("failed to write a file");
        }
        context
    }
}

fn run(testbed: &mut Testbed) -> Vec<f64> {
    vec![testbed.shoal(&format!("run --rm {} true", testbed.image))]
}

fn first_response(testbed: &mut Testbed) -> Vec<f64> {
    testbed.runs += 1;
    let port = 8000 + testbed.runs;
    let server = testbed.swarm.hosts[0].port(port);
    let started = Instant::now();
    testbed.create_service(&format!("--publish {port}:80"));
    // A SYN that arrives while the port is being published may be dropped, and sent again only a second later.
    let responds = || TcpStream::connect_timeout(&server, Duration::from_millis(2)).is_ok() && http_get(server).is_ok();
    in_netns(&testbed.swarm.external_namespace(), || poll(responds));
    let took = milliseconds_since(started);
    testbed.remove_service();
    vec![took]
}

fn scale(testbed: &mut Testbed) -> Vec<f64> {
    let started = Instant::now();
    testbed.create_service("--network host --replicas 10");
    testbed.wait_containers("all=0", 10);
    let start = milliseconds_since(started);
    testbed.remove_service();
    vec![start, milliseconds_since(started) - start]
}

fn start_tasks(testbed: &mut Testbed) {
    testbed.pull(testbed.registry.push_idle("idle", "1"));
    testbed.create_service("--network host --replicas 100");
    testbed.wait_containers("all=0", 100);
}

/// Samples of one process's memory would not be independent, so each has a new daemon.
fn restart(testbed: &mut Testbed) -> Vec<f64> {
    let host = &mut testbed.swarm.hosts[0];
    assert_eq!(host.stop(), Some(0));
    host.start_daemon();
    testbed.swarm.wait_ready(1);
    pause(Duration::from_millis(200));
    vec![mib(engine_processes(Engine::Shoal, &testbed.swarm)
        .iter()
        .map(|pid| resident_kib(pid))
        .sum())]
}

fn build(testbed: &mut Testbed) -> Vec<f64> {
    let cold = testbed.shoal("build --no-cache --tag cold cold");
    testbed.shoal("rmi cold");
    vec![cold, testbed.shoal("build --tag cached cached")]
}

fn transfer(testbed: &mut Testbed) -> Vec<f64> {
    testbed.runs += 1;
    let image = format!("{}/image:{}", testbed.swarm.registry(), testbed.runs);
    // Neither the daemon nor the registry has seen this layer.
    fs::write(testbed.swarm.directory().join("image/name"), &image).expect("failed to write to the context");
    testbed.shoal(&format!("build --tag {image} image"));
    let push = testbed.shoal(&format!("push {image}"));
    let save = testbed.shoal(&format!("save {image}"));
    testbed.shoal(&format!("rmi {image}"));
    testbed.shoal("builder prune --all --force");
    let pull = testbed.shoal(&format!("pull {image}"));
    testbed.shoal(&format!("rmi {image}"));
    vec![push, save, pull]
}

fn run_bundle(testbed: &mut Testbed) -> Vec<f64> {
    let bundle = testbed.swarm.directory();
    let mut command = Command::new(testbed.swarm.hosts[0].program("shoal-runtime"));
    vec![time(
        command
            .arg("--root")
            .arg(bundle.join("state"))
            .args(["run", "bench"])
            .current_dir(bundle),
    )]
}

fn time(command: &mut Command) -> f64 {
    let started = Instant::now();
    let output = command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .output()
        .expect("failed to start the program");
    assert!(
        output.status.success(),
        "{command:?} failed:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    milliseconds_since(started)
}

/// Polls much more often than `wait_for`, whose pauses would be a large part of these figures.
fn poll(mut is_done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_done() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "timed out");
        pause(Duration::from_millis(1));
    }
}

fn milliseconds_since(started: Instant) -> f64 {
    started.elapsed().as_secs_f64() * 1000.0
}
