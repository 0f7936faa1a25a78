//! The proxy's CPU time, speed and memory, beside its peers.

use std::time::{Duration, Instant};

use shoal_cluster_tests::{Follower, Swarm, wait_until_eq};

use super::peers::{self, NAMES, Proxy};
use super::site::{self, command, number_before, shell, wrk_failures};
use crate::footprint::{cpu_seconds, mib, proportional_kib};
use crate::measurement::{WAIT_TIMEOUT, pause};

pub(super) fn measure() {
    crate::interrupt::watch();
    let swarm = site::start(1);
    let proxies = peers::start(&swarm);
    println!(
        "| Work | {} | Shoal / nginx | Shoal / HAProxy |\n{}|",
        NAMES.join(" | "),
        "|---".repeat(7)
    );
    let compare = |name: &str, rounds: usize, work: &dyn Fn(&Proxy) -> f64| {
        let mut results: Vec<[f64; 4]> = (0..rounds).map(|_| proxies.each_ref().map(work)).collect();
        let [shoal, nginx, haproxy, traefik] = [0, 1, 2, 3].map(|index| {
            results.sort_by(|a, b| a[index].total_cmp(&b[index]));
            results[rounds / 2][index]
        });
        let ratios = format!("{:.2} | {:.2}", shoal / nginx, shoal / haproxy);
        println!("| {name} | {shoal:.1} | {nginx:.1} | {haproxy:.1} | {traefik:.1} | {ratios} |");
    };
    let load = |proxy: &Proxy, tool: &str| shell(&swarm, 0, &format!("{tool} https://localhost:{}", proxy.port));
    let h2load = |proxy: &Proxy, options: &str, label: &str| {
        let report = load(proxy, &format!("h2load {options}"));
        assert!(report.contains(" 0 failed"), "{report}");
        number_before(&report, label)
    };
    let wrk = |proxy: &Proxy| {
        let report = load(proxy, "wrk -t1 -c64 -d2s");
        assert_eq!(wrk_failures(&report), 0, "{report}");
        number_before(&report, "requests in")
    };
    compare("Idle memory, MiB", 1, &memory);
    compare("CPU time per HTTP/1.1 request, µs", 5, &|proxy| {
        cpu_each(proxy, || wrk(proxy))
    });
    compare("CPU time per HTTP/2 request, µs", 5, &|proxy| {
        cpu_each(proxy, || h2load(proxy, "-c16 -m8 -D2", "succeeded"))
    });
    compare("New TLS connections per second", 5, &|proxy| {
        h2load(proxy, "--h1 -c1000 -n1000", "req/s")
    });
    compare("1 GB download, MB/s", 3, &|proxy| {
        number_before(
            &shell(
                &swarm,
                0,
                &format!(
                    "curl -ksSf --http1.1 -o /dev/null -w %{{speed_download}}B https://localhost:{}/large",
                    proxy.port
                ),
            ),
            "B",
        ) / 1e6
    });
    compare("Memory with 10,000 idle connections, MiB", 1, &|proxy| {
        idle_connections(&swarm, proxy)
    });
    let seconds = add_routes(&swarm);
    // The allocator returns the memory of the closed connections.
    pause(Duration::from_secs(35));
    println!(
        "\n10,000 routes: {:.1} MiB; {seconds:.0} s until each has a certificate\n",
        memory(&proxies[0])
    );
}

fn memory(proxy: &Proxy) -> f64 {
    mib(proxy.pids.iter().map(|pid| proportional_kib(pid)).sum())
}

/// `work` returns its number of requests.
fn cpu_each(proxy: &Proxy, work: impl Fn() -> f64) -> f64 {
    let total = || proxy.pids.iter().map(|pid| cpu_seconds(pid)).sum::<f64>();
    let before = total();
    let requests = work();
    (total() - before) / requests * 1e6
}

/// Each connection has had one request, and waits to send its second.
fn idle_connections(swarm: &Swarm, proxy: &Proxy) -> f64 {
    let port = proxy.port;
    let line = format!("exec h2load --h1 -c10000 -n20000 --rps 0.01 -r40 --rate-period 50ms https://localhost:{port}");
    let mut clients = Follower::start(&mut command(swarm, 0, &line));
    clients.wait_line(&["100% of clients"], WAIT_TIMEOUT);
    pause(Duration::from_secs(3));
    assert_eq!(
        shell(swarm, 0, &format!("ss -Htn state established sport = :{port} | wc -l")),
        "10000"
    );
    memory(proxy)
}

fn add_routes(swarm: &Swarm) -> f64 {
    let start = Instant::now();
    for service in 0..100 {
        let routes: String = (0..100)
            .map(|host| format!("h{host}.s{service}.internal:80,"))
            .collect();
        swarm.cli_ok(&format!(
            "service create -d --replicas 0 --no-resolve-image --label shoal.route={routes} unused"
        ));
    }
    wait_until_eq("valid certificates", WAIT_TIMEOUT, &10_000, || {
        pause(Duration::from_secs(2));
        swarm
            .cli_ok("route ls --format {{.Source}}:{{.Certificate}}")
            .matches("swarm:valid")
            .count()
    });
    start.elapsed().as_secs_f64()
}
