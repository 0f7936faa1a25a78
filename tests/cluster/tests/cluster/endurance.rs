//! Events that clients must not notice: an hour of idle time, daemon upgrades and a partitioned host.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use shoal_cluster_tests::{
    Client, EchoConnection, Host, HttpPoller, Registry, Swarm, hold_for, in_netns, resolve, resolve_server, sized,
    wait_for, wait_until_eq,
};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Creates a swarm with a web server on every host, attached to the network `net` and published on port 8080.
fn swarm_with_web_service(managers: usize, workers: usize) -> (Swarm, Registry) {
    let swarm = Swarm::new(Client::Docker, managers, workers);
    let registry = swarm.start_registry();
    let (image, hosts) = (registry.push_web("web", "1"), managers + workers);
    swarm.cli_ok("network create -d overlay --subnet 10.7.0.0/20 net");
    let flags = format!("--replicas {hosts} --label shoal.reschedule-after=1h");
    swarm.cli_ok(&format!(
        "service create -d --name web {flags} --network net -p 8080:80 {image}"
    ));
    for host in 0..hosts {
        swarm.wait_responses(host, 8080, hosts);
    }
    (swarm, registry)
}

#[test]
fn idle_connections_stay_open() {
    let (swarm, registry) = swarm_with_web_service(1, 1);
    let shell = registry.push_shell("shell", "1");
    let flags = "--constraint node.role==worker --network net -p 7000:80";
    swarm.cli_ok(&format!(
        "service create -d --name echo {flags} {shell} {}",
        EchoConnection::SERVER
    ));
    let client_netns = swarm.namespace("web", 0);
    let mut connections: Vec<EchoConnection> = swarm
        .hosts
        .iter()
        .map(|host| EchoConnection::open(&swarm.external_namespace(), host.port(7000)))
        .collect();
    connections.push(EchoConnection::open(
        &client_netns,
        resolve_server(&client_netns, "echo"),
    ));
    hold_for(Duration::from_secs(sized(11, 3600)), || {});
    connections.iter_mut().for_each(EchoConnection::assert_alive);
}

#[test]
fn daemon_upgrades_under_load_fail_no_request() {
    let (mut swarm, _registry) = swarm_with_web_service(3, sized(0, 2));
    let tasks = |swarm: &Swarm| {
        swarm
            .hosts
            .iter()
            .map(|host| host.docker(&["ps", "-aq"]).out)
            .collect::<Vec<_>>()
    };
    let (before, client_netns, rate) = (tasks(&swarm), swarm.namespace("web", 0), sized(200, 1000));
    let pollers = [
        HttpPoller::start(
            swarm.external_namespace(),
            swarm.hosts.iter().map(|host| host.port(8080)).collect(),
            rate,
        ),
        HttpPoller::start(client_netns.clone(), vec![resolve_server(&client_netns, "web")], rate),
    ];
    let hosts = swarm.hosts.len();
    for host in (0..hosts).cycle().take(hosts * sized(1, 2)) {
        assert_eq!(swarm.hosts[host].stop(), Some(0));
        let former = mark_programs_outdated(&swarm.hosts[host]);
        swarm.hosts[host].start_daemon();
        wait_until_eq("whether the old eBPF programs remain", TIMEOUT, &false, || {
            former.iter().any(|path| path.exists())
        });
        swarm.wait_ready(hosts);
    }
    println!("{:?} requests", pollers.map(HttpPoller::finish_ok));
    assert_eq!(tasks(&swarm), before);
}

/// Renames the pinned eBPF programs so that the next daemon takes them for another release's and replaces them.
fn mark_programs_outdated(host: &Host) -> Vec<PathBuf> {
    let pinned = fs::read_dir(host.exec_root().join("bpf"))
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path());
    let builds: Vec<PathBuf> = pinned.filter(|path| path.is_dir()).collect();
    let rename = |build: PathBuf| {
        let former = PathBuf::from(format!("{}-former", build.display()));
        fs::rename(build, &former).map(|()| former).unwrap()
    };
    builds.into_iter().map(rename).collect()
}

#[test]
fn dns_keeps_working_while_a_host_is_partitioned() {
    let (swarm, registry) = swarm_with_web_service(1, 2);
    let image = registry.push_idle("idle", "1");
    let names: Vec<String> = (0..sized(6, 200)).map(|number| format!("idle{number}")).collect();
    for name in &names {
        swarm.cli_ok(&format!("service create -d --name {name} --network net {image}"));
    }
    let namespaces = [0, 1, 2].map(|host| swarm.namespace("web", host));
    let answers = |host: usize, prefix: &str| -> Vec<Result<BTreeSet<IpAddr>, String>> {
        in_netns(&namespaces[host], || {
            names.iter().map(|name| resolve(&format!("{prefix}{name}"))).collect()
        })
    };
    let wait_consistent = |count: usize| {
        wait_for("all hosts resolve all tasks", TIMEOUT, || {
            let [first, second, third] = [0, 1, 2].map(|host| answers(host, "tasks."));
            let known: usize = first.iter().flatten().map(BTreeSet::len).sum();
            if known == count && first == second && first == third {
                Ok(())
            } else {
                Err(format!("{first:?} {third:?}"))
            }
        });
    };
    wait_consistent(names.len());
    let vips = answers(0, "");
    assert!(
        vips.iter().all(|vip| vip.as_ref().is_ok_and(|vip| vip.len() == 1)),
        "{vips:?}"
    );
    for (round, seconds) in sized(&[6][..], &[10, 30, 120, 10, 30, 120]).iter().enumerate() {
        let known = answers(2, "tasks.");
        swarm.hosts[2].partition();
        // The partitioned host misses this change.
        swarm.cli_ok(&format!("service scale -d idle0={}", round + 2));
        hold_for(Duration::from_secs(*seconds), || {
            assert!((0..3).all(|host| answers(host, "") == vips));
            assert_eq!(
                answers(2, "tasks."),
                known,
                "the partitioned host should serve its last known records"
            );
        });
        let poller = HttpPoller::start(
            swarm.external_namespace(),
            vec![swarm.hosts[0].port(8080), swarm.hosts[1].port(8080)],
            100,
        );
        hold_for(Duration::from_millis(500), || {});
        poller.finish_ok();
        swarm.hosts[2].heal();
        let healed = Instant::now();
        wait_consistent(names.len() + round + 1);
        println!(
            "partitioned for {seconds} s: DNS converged {:?} after healing",
            healed.elapsed()
        );
        swarm.wait_responses(0, 8080, 3);
    }
}
