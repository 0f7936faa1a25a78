//! Measures the cost of overlay encryption with one connection between containers on two hosts. Runs on a plaintext
//! network and on an encrypted network alternate on the same cores.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::TcpCongestion;
use shoal_cluster_tests::{Client, Engine, Swarm, in_netns, wait_for};

use crate::measurement::{Measurement, WAIT_TIMEOUT};
use crate::table::Row;

pub(crate) const ENCRYPTION: Measurement = Measurement {
    name: "encryption",
    run: encryption,
};

const PLAINTEXT: Row = Row {
    name: "throughput between hosts, plaintext network",
    unit: "Gbit/s",
    target: "-",
};
const ENCRYPTED: Row = Row {
    name: "throughput between hosts, encrypted network",
    unit: "Gbit/s",
    target: "-",
};
const RATIO: Row = Row {
    name: "encrypted / plaintext",
    unit: "",
    target: "at least 0.5, aim 0.6",
};
const RATIO_ON_LINKS: Row = Row {
    name: "encrypted / plaintext on 10 Gbit/s links",
    ..RATIO
};
const PLAINTEXT_CPU: Row = Row {
    name: "CPU time per byte, plaintext network",
    unit: "ns",
    target: "-",
};
const ENCRYPTED_CPU: Row = Row {
    name: "CPU time per byte, encrypted network",
    unit: "ns",
    target: "-",
};
const PLAINTEXT_RTT: Row = Row {
    name: "round trip between hosts, plaintext network, median",
    unit: "us",
    target: "-",
};
const ENCRYPTED_RTT: Row = Row {
    name: "round trip between hosts, encrypted network, median",
    unit: "us",
    target: "-",
};

/// Rounds per network. The networks alternate so that background load affects both equally.
const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_secs(2);
const TRIPS: usize = 2000;

/// A service attached to both networks, and the network namespaces of its two containers.
struct ContainerPair {
    namespaces: [PathBuf; 2],
    swarm: Swarm,
}

fn encryption(engine: Engine) -> Vec<(Row, f64)> {
    // Docker's encryption needs IPsec, which some kernels lack. The target only compares Shoal with itself.
    if engine == Engine::Docker {
        return Vec::new();
    }
    let pair = ContainerPair::new();
    let [plaintext, encrypted] = ["10.8.", "10.7."].map(|prefix| pair.address(prefix));
    let [(plaintext_rate, plaintext_cpu), (encrypted_rate, encrypted_cpu)] =
        pair.interleaved_throughput([plaintext, encrypted]);
    let trips = [plaintext, encrypted].map(|address| pair.round_trip(SocketAddr::new(address, 7100)));
    pair.swarm.lan.limit_links(10);
    let [(plaintext_on_links, _), (encrypted_on_links, _)] = pair.interleaved_throughput([plaintext, encrypted]);
    vec![
        (PLAINTEXT, plaintext_rate),
        (ENCRYPTED, encrypted_rate),
        (RATIO, encrypted_rate / plaintext_rate),
        (RATIO_ON_LINKS, encrypted_on_links / plaintext_on_links),
        (PLAINTEXT_CPU, plaintext_cpu),
        (ENCRYPTED_CPU, encrypted_cpu),
        (PLAINTEXT_RTT, trips[0]),
        (ENCRYPTED_RTT, trips[1]),
    ]
}

impl ContainerPair {
    fn new() -> Self {
        let swarm = Swarm::new(Client::Docker, 1, 1);
        let registry = swarm.start_registry();
        let image = registry.push_idle("idle", "1");
        let create = ["network", "create", "--driver", "overlay"];
        for rest in [
            &["--opt", "encrypted", "--subnet", "10.7.0.0/24", "sealed"][..],
            &["--subnet", "10.8.0.0/24", "clear"],
        ] {
            swarm.cli(0, &[&create[..], rest].concat()).ok();
        }
        let create = [
            "service",
            "create",
            "-d",
            "--name",
            "idle",
            "--mode",
            "global",
            "--network",
            "sealed",
        ];
        swarm
            .cli(0, &[&create[..], &["--network", "clear", &image]].concat())
            .ok();
        swarm.wait_running(0, "idle", 2, &[]);
        let namespaces = [0, 1].map(|host: usize| {
            let listed = std::fs::read_dir(swarm.hosts[host].exec_root().join("netns"))
                .into_iter()
                .flatten()
                .flatten();
            listed.map(|entry| entry.path()).next().unwrap_or_default()
        });
        Self { namespaces, swarm }
    }

    /// Returns the address of the second host's container that starts with `prefix`.
    fn address(&self, prefix: &str) -> IpAddr {
        wait_for("the container has an address", WAIT_TIMEOUT, || {
            let list = self.swarm.hosts[1].docker(&["ps", "-q"]);
            let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}";
            let found = self.swarm.hosts[1].docker(&["inspect", "--format", format, list.ok()]);
            let word = found.out.split_whitespace().find(|word| word.starts_with(prefix));
            word.and_then(|word| word.parse().ok()).ok_or(found.out)
        })
    }

    /// Runs [`Self::throughput`] alternately against both addresses and returns the medians for each.
    fn interleaved_throughput(&self, addresses: [IpAddr; 2]) -> [(f64, f64); 2] {
        let round = |port| addresses.map(|address| self.throughput(SocketAddr::new(address, port)));
        let rounds: Vec<_> = (7000..).take(ROUNDS).map(round).collect();
        [0, 1].map(|side| {
            let (rates, times) = rounds.iter().map(|round| round[side]).unzip();
            (median(rates), median(times))
        })
    }

    /// Returns the throughput of one connection in Gbit/s, and the machine's CPU time per byte in nanoseconds.
    fn throughput(&self, to: SocketAddr) -> (f64, f64) {
        self.with_connection(to, |mut client, mut server| {
            let busy = busy_seconds();
            let received = std::thread::spawn(move || {
                let (mut buffer, mut total, begin) = (vec![0; 1 << 20], 0, Instant::now());
                while let Ok(bytes @ 1..) = server.read(&mut buffer) {
                    total += bytes;
                }
                (total as f64 * 8.0 / begin.elapsed().as_secs_f64() / 1e9, total as f64)
            });
            let (data, begin) = (vec![7; 1 << 18], Instant::now());
            while begin.elapsed() < ROUND && client.write_all(&data).is_ok() {}
            drop(client);
            let (rate, bytes) = received.join().unwrap_or_default();
            (rate, (busy_seconds() - busy) * 1e9 / bytes)
        })
    }

    /// Returns the median round-trip time of one byte, in microseconds.
    fn round_trip(&self, to: SocketAddr) -> f64 {
        self.with_connection(to, |mut client, mut server| {
            let echo = std::thread::spawn(move || {
                let mut byte = [0];
                while server
                    .read_exact(&mut byte)
                    .and_then(|()| server.write_all(&byte))
                    .is_ok()
                {}
            });
            let trip = |_| {
                let begin = Instant::now();
                let done = client.write_all(&[1]).and_then(|()| client.read_exact(&mut [0]));
                done.map_or(f64::NAN, |()| begin.elapsed().as_secs_f64() * 1e6)
            };
            let trips = (0..TRIPS).map(trip).collect();
            drop(client);
            drop(echo.join());
            median(trips)
        })
    }

    /// Connects the first host's container to the second's and passes both ends to `work`.
    fn with_connection<T>(&self, to: SocketAddr, work: impl FnOnce(TcpStream, TcpStream) -> T) -> T {
        let [first, second] = &self.namespaces;
        let listener = retry_in_netns(second, || TcpListener::bind(to));
        let client = wait_for("the connection is established", WAIT_TIMEOUT, || {
            in_netns(first, || TcpStream::connect_timeout(&to, Duration::from_secs(2)))
                .map_err(|error| error.to_string())
        });
        let server = wait_for("the connection is accepted", WAIT_TIMEOUT, || {
            listener.accept().map_err(|error| error.to_string())
        })
        .0;
        for end in [&client, &server] {
            wait_for("TCP_NODELAY is set", WAIT_TIMEOUT, || {
                end.set_nodelay(true).map_err(|error| error.to_string())
            });
        }
        wait_for(
            "congestion control is set to cubic, the Linux default",
            WAIT_TIMEOUT,
            || setsockopt(&client, TcpCongestion, &"cubic".into()).map_err(|error| error.to_string()),
        );
        work(client, server)
    }
}

/// Runs `work` in a network namespace, retrying until it succeeds.
fn retry_in_netns<T: Send>(namespace: &Path, mut work: impl FnMut() -> std::io::Result<T> + Send) -> T {
    wait_for("the operation succeeds in the namespace", WAIT_TIMEOUT, || {
        in_netns(namespace, &mut work).map_err(|error| error.to_string())
    })
}

/// Returns the busy time of all CPUs since boot, excluding idle, iowait and steal time.
fn busy_seconds() -> f64 {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let ticks = stat
        .lines()
        .next()
        .into_iter()
        .flat_map(|line| line.split_whitespace().skip(1));
    let ticks: Vec<f64> = ticks.filter_map(|word| word.parse().ok()).collect();
    // Sums user, nice, system, irq and softirq. Columns 3 and 4 are idle and iowait.
    [0, 1, 2, 5, 6].iter().filter_map(|at| ticks.get(*at)).sum::<f64>() / TICKS_PER_SECOND
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
