//! Benchmarks of canaries, autoscaling and scale to zero. The clients run outside the swarm, and send each request to a
//! proxy on a new connection.

use std::ops::Range;
use std::time::{Duration, Instant};

use shoal_cluster_tests::{
    Api, Client, Host, HttpPoller, PollResult, Registry, Swarm, http_get, http_get_host, in_netns, wait_for,
    wait_until_eq,
};

use crate::footprint::{mib, resident_kib, settle};
use crate::interrupt;
use crate::measurement::{WAIT_TIMEOUT, pause};

const WAKES: usize = 100;

/// One manager and its workers. Each has pulled the server's image.
struct Testbed {
    registry: Registry,
    swarm: Swarm,
    image: String,
}

impl Testbed {
    fn new(workers: usize) -> Self {
        interrupt::watch();
        let swarm = Swarm::with_flags(Client::Shoal, 1, workers, &["--debug=false"]);
        let registry = swarm.start_registry();
        let image = registry.push_flaky("web", "v1");
        for host in &swarm.hosts {
            host.shoal(&["pull", &image]).ok();
        }
        Self { registry, swarm, image }
    }

    fn create_web(&self, flags: &str) {
        interrupt::check();
        let common = "--name web --update-monitor 100ms --label shoal.route=http://test:80";
        self.swarm
            .cli_ok(&format!("service create {common} {flags} {}", self.image));
        for address in self.swarm.hosts.iter().map(|host| host.port(80)) {
            wait_until_eq("the response", WAIT_TIMEOUT, &"v1", || {
                in_netns(&self.swarm.external_namespace(), || http_get(address)).unwrap_or_default()
            });
        }
    }

    fn remove_web(&self) {
        self.swarm.cli_ok("service rm web");
        wait_until_eq("the number of containers", WAIT_TIMEOUT, &0, || {
            self.containers("all=1")
        });
    }

    /// Each service gets the route `sNUMBER.internal` after `scheme`. Once woken, it outlasts the benchmark.
    fn create_sleeping(&self, numbers: Range<usize>, scheme: &str) {
        for number in numbers {
            interrupt::check();
            self.swarm.cli_ok(&format!(
                "service create -d --replicas 0 --name s{number} --label shoal.route={scheme}s{number}.internal:80 \
                 --label shoal.autoscale=0-1 --label shoal.autoscale.idle=1h {}",
                self.image
            ));
        }
        settle(&self.swarm);
    }

    /// Each client sends one request at a time, to the nodes in turn.
    fn start_clients(&self, count: usize) -> Vec<HttpPoller> {
        let addresses: Vec<_> = self.swarm.hosts.iter().map(|host| host.port(80)).collect();
        (0..count)
            .map(|_| HttpPoller::start(self.swarm.external_namespace(), addresses.clone(), 250))
            .collect()
    }

    fn containers(&self, query: &str) -> usize {
        let list = |host: &Host| Api::unix(host.socket()).get(&format!("/containers/json?{query}")).ok();
        self.swarm
            .hosts
            .iter()
            .map(|host| list(host).as_array().map_or(0, Vec::len))
            .sum()
    }
}

pub(super) fn canary() {
    let testbed = Testbed::new(2);
    let is_from_canary = |result: &&PollResult| match &result.response {
        Ok(body) => body == "v2",
        Err(error) => error.to_string().ends_with("v2\n"),
    };
    let rollbacks = (0..10).filter_map(|_| run_canary(&testbed, 0.1, 1.1));
    let mut requests: Vec<usize> = rollbacks
        .map(|results| results.iter().filter(is_from_canary).count())
        .collect();
    requests.sort_unstable();
    println!(
        "1% more errors: {} of 10 rolled back, after {requests:?} canary requests",
        requests.len()
    );

    let rollbacks = (0..3).filter_map(|_| run_canary(&testbed, 0.0, 100.0));
    let failed: Vec<usize> = rollbacks.map(|results| count_failed(&results)).collect();
    println!(
        "Every request fails: {} of 3 rolled back, after {failed:?} failed requests\n",
        failed.len()
    );
}

/// Takes each version's errors in percent. Returns all requests until the canary stopped, or `None` if it was promoted.
fn run_canary(testbed: &Testbed, stable_errors: f64, canary_errors: f64) -> Option<Vec<PollResult>> {
    let swarm = &testbed.swarm;
    testbed.create_web(&format!(
        "--replicas 3 --label shoal.canary=10% -e ERROR_PERCENT={stable_errors}"
    ));
    let started = Instant::now();
    let clients = testbed.start_clients(4);
    swarm.cli_ok(&format!(
        "service update -d --env-add VERSION=v2 --env-add ERROR_PERCENT={canary_errors} web"
    ));
    let mut api = Api::unix(swarm.hosts[0].socket());
    let verdict = wait_for("the canary has a verdict", WAIT_TIMEOUT, || {
        interrupt::check();
        let message = api.get("/services/web").ok()["UpdateStatus"]["Message"].to_string();
        if message.contains("rolled back") || message.contains("canary promoted") {
            Ok(message)
        } else {
            Err(message)
        }
    });
    wait_until_eq("the number of running containers", WAIT_TIMEOUT, &3, || {
        testbed.containers("all=0")
    });
    let results: Vec<PollResult> = clients.into_iter().flat_map(HttpPoller::finish).collect();
    eprintln!("{} requests in {:.1?}: {verdict}", results.len(), started.elapsed());
    testbed.remove_web();
    verdict.contains("rolled back").then_some(results)
}

fn count_failed(results: &[PollResult]) -> usize {
    results.iter().filter(|result| result.response.is_err()).count()
}

pub(super) fn autoscale() {
    let testbed = Testbed::new(2);
    let mut times = Vec::new();
    let mut results = Vec::new();
    for round in 0..5 {
        testbed.create_web("--label shoal.autoscale=1-20 --label shoal.autoscale.requests=5 -e DELAY_MS=200");
        let mut clients = testbed.start_clients(4);
        // The load rises at a different point of the sampling period in each round.
        pause(Duration::from_millis(5000 + round * 200));
        assert_eq!(testbed.containers("all=0"), 1);
        let started = Instant::now();
        clients.extend(testbed.start_clients(36));
        wait_until_eq("8 tasks are running", WAIT_TIMEOUT, &true, || {
            testbed.containers("all=0") >= 8
        });
        times.push(started.elapsed());
        results.extend(clients.into_iter().flat_map(HttpPoller::finish));
        testbed.remove_web();
    }
    times.sort_unstable();
    let failed = count_failed(&results);
    println!(
        "Ten times the load: 8 tasks after {times:.2?}; {failed} of {} requests failed\n",
        results.len()
    );
}

pub(super) fn wake() {
    let testbed = Testbed::new(1);
    testbed.create_sleeping(0..WAKES, "http://");
    time_wakes(&testbed);
}

pub(super) fn sleeping() {
    let testbed = Testbed::new(1);
    let memory = || {
        // The allocator returns freed memory after a delay.
        pause(Duration::from_secs(15));
        [0, 1].map(|index| daemon_and_proxy_mib(&testbed.swarm.hosts[index]))
    };
    testbed.create_sleeping(0..1, "http://");
    let before = memory();
    testbed.create_sleeping(1..WAKES, "http://");
    testbed.create_sleeping(WAKES..1000, "");
    wait_until_eq("the number of certificates", WAIT_TIMEOUT, &(1000 - WAKES), || {
        testbed
            .swarm
            .cli_ok("route ls --format {{.Source}}:{{.Certificate}}")
            .matches("swarm:valid")
            .count()
    });
    let after = memory();
    println!(
        "1,000 sleeping services: {} containers; {:+.1} MiB on the manager and {:+.1} MiB on the worker",
        testbed.containers("all=1"),
        after[0] - before[0],
        after[1] - before[1]
    );
    time_wakes(&testbed);
}

fn daemon_and_proxy_mib(host: &Host) -> f64 {
    let mut pids = host.proxies();
    pids.extend(host.pid().map(|pid| pid.to_string()));
    mib(pids.iter().map(|pid| resident_kib(pid)).sum())
}

/// Wakes each of the first services once through the worker's proxy, taking turns with `docker run`.
fn time_wakes(testbed: &Testbed) {
    let worker = &testbed.swarm.hosts[1];
    let address = worker.port(80);
    let shell = testbed.registry.push_shell("shell", "1");
    worker.shoal(&["pull", &shell]).ok();
    // The first container's one-time setup must not inflate the baseline.
    let run = || assert_eq!(worker.docker(&["run", "--rm", &shell, "true"]).ok(), "");
    run();
    assert_eq!(testbed.containers("all=0"), 0);
    let mut wakes = Vec::new();
    let mut runs = Vec::new();
    for number in 0..WAKES {
        interrupt::check();
        let name = format!("s{number}.internal");
        let request = || {
            let response = http_get_host(address, &name);
            assert!(response.as_ref().is_ok_and(|body| body == "v1"), "{name}: {response:?}");
        };
        wakes.push(in_netns(&testbed.swarm.external_namespace(), || time(request)));
        runs.push(time(run));
    }
    for (name, mut times) in [
        ("First request to a sleeping service", wakes),
        ("docker run --rm IMAGE true", runs),
    ] {
        times.sort_unstable();
        let [p50, p99, worst] = [50, 99, 100].map(|percent| times[WAKES * percent / 100 - 1]);
        println!("{name}: p50 {p50:.1?}, p99 {p99:.1?}, worst {worst:.1?}; none of {WAKES} failed");
    }
    println!();
}

/// Times `work` after a pause, in which the daemons finish the previous step.
fn time(work: impl FnOnce()) -> Duration {
    pause(Duration::from_millis(150));
    let started = Instant::now();
    work();
    started.elapsed()
}
