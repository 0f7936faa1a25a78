//! Counts the requests that fail through updates, a restart and an upgrade, and times the loss of a host.

use std::time::{Duration, SystemTime};

use shoal_cluster_tests::{Follower, Swarm, wait_until_eq};

use super::site::{self, command, number_before, shell, write, wrk_failures};
use crate::measurement::{WAIT_TIMEOUT, pause};

/// The host whose proxy gets the load.
const HOST: usize = 1;

pub(super) fn measure() {
    crate::interrupt::watch();
    let mut swarm = site::start(3);
    // A POST is never repeated, so no retry hides a failure.
    let load = start_load(&swarm, "POST");
    for _ in 0..20 {
        crate::interrupt::check();
        let tasks = || swarm.cli_ok("service ps -q -f desired-state=running web");
        let before = tasks();
        swarm.cli_ok("service update --force --no-resolve-image web");
        assert!(
            tasks().lines().all(|task| !before.contains(task)),
            "a task was not replaced"
        );
    }
    let old = swarm.hosts[HOST].proxies();
    swarm.hosts[HOST].restart_with_all([]);
    swarm.wait_ready(3);
    swarm.hosts[HOST].upgrade();
    wait_until_eq("the old proxy runs", WAIT_TIMEOUT, &false, || {
        swarm.hosts[HOST].proxies().contains(&old[0])
    });
    println!("20 updates, a daemon restart and a proxy upgrade: {}", finish(load));

    let load = start_load(&swarm, "GET");
    pause(Duration::from_secs(2));
    let cut = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    swarm.hosts[2].partition();
    pause(Duration::from_secs(4));
    let outcome = finish(load);
    // A request that went to the lost host took at least the second that a connection may take.
    let log = swarm.cli_ok("route logs --format {{.Time}},{{.Milliseconds}}");
    let mut slow = log
        .lines()
        .filter_map(|line| line.split_once(','))
        .filter(|(_, time)| time.parse().is_ok_and(|time: f64| time > 900.0));
    let (last, _) = slow.next_back().expect("no request went to the lost host");
    let last = number_before(&shell(&swarm, 0, &format!("date -d {last} +%s.%Ns")), "s");
    println!(
        "Host cut off: its last request after {:.2} s; {} delayed; {outcome}\n",
        last - cut,
        slow.count() + 1
    );
}

fn start_load(swarm: &Swarm, method: &str) -> Follower {
    write(
        swarm,
        "load.lua",
        &format!("wrk.method = '{method}'\nfunction delay() return math.random(1, 90) end"),
    );
    Follower::start(&mut command(
        swarm,
        HOST,
        "exec wrk -t1 -c100 -d20m --timeout 10s -s load.lua https://localhost",
    ))
}

fn finish(mut load: Follower) -> String {
    load.interrupt();
    load.wait_line(&["Transfer/sec"], WAIT_TIMEOUT);
    let report = load.seen().join("\n");
    format!(
        "{} of {} requests failed, at {:.0} a second",
        wrk_failures(&report),
        number_before(&report, "requests in"),
        number_before(&report, "Transfer/sec")
    )
}
