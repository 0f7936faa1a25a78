//! What clients must not notice: an hour of silence, daemons that are replaced, a host that is cut off.

#![expect(clippy::unwrap_used, reason = "a test that can't go on has failed")]

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use shoal_cluster_tests::{
    Caller, Client, Echo, Host, Registry, Swarm, hold_for, resolve, server_named, sized, wait_for, wait_until_is,
    within,
};

const SOON: Duration = Duration::from_secs(90);

/// A swarm with a web server on every host, on the network `net` and published as 8080.
fn served(managers: usize, workers: usize) -> (Swarm, Registry) {
    let swarm = Swarm::new(Client::Docker, managers, workers);
    let registry = swarm.start_registry();
    let (image, hosts) = (registry.push_web("web", "1"), managers + workers);
    swarm.order("network create -d overlay --subnet 10.7.0.0/20 net");
    let stays = format!("--replicas {hosts} --label shoal.reschedule-after=1h");
    swarm.order(&format!("service create -d --name web {stays} --network net -p 8080:80 {image}"));
    for host in 0..hosts {
        swarm.wait_answers(host, 8080, hosts);
    }
    (swarm, registry)
}

#[test]
fn silent_connections_stand() {
    let (swarm, registry) = served(1, 1);
    let shell = registry.push_shell("shell", "1");
    let place = "--constraint node.role==worker --network net -p 7000:80";
    swarm.order(&format!("service create -d --name echo {place} {shell} {}", Echo::SERVER));
    let near = swarm.namespace("web", 0);
    let mut connections: Vec<Echo> =
        swarm.hosts.iter().map(|host| Echo::open(&swarm.outside(), host.port(7000))).collect();
    connections.push(Echo::open(&near, server_named(&near, "echo")));
    hold_for(Duration::from_secs(sized(11, 3600)), || {});
    connections.iter_mut().for_each(Echo::assert_stands);
}

#[test]
fn daemons_are_replaced_under_load() {
    let (mut swarm, _registry) = served(3, sized(0, 2));
    let tasks = |swarm: &Swarm| swarm.hosts.iter().map(|host| host.docker(&["ps", "-aq"]).out).collect::<Vec<_>>();
    let (before, near, a_second) = (tasks(&swarm), swarm.namespace("web", 0), sized(200, 1000));
    let callers = [
        Caller::start(swarm.outside(), swarm.hosts.iter().map(|host| host.port(8080)).collect(), a_second),
        Caller::start(near.clone(), vec![server_named(&near, "web")], a_second),
    ];
    let hosts = swarm.hosts.len();
    for host in (0..hosts).cycle().take(hosts * sized(1, 2)) {
        assert_eq!(swarm.hosts[host].stop(), Some(0));
        let former = estrange_programs(&swarm.hosts[host]);
        swarm.hosts[host].up();
        wait_until_is("whether former programs are left", SOON, &false, || former.iter().any(|path| path.exists()));
        swarm.wait_ready(hosts);
    }
    println!("{:?} calls", callers.map(Caller::finish_well));
    assert_eq!(tasks(&swarm), before);
}

/// Has the next daemon take the programs in the kernel for those of another release, and replace them.
fn estrange_programs(host: &Host) -> Vec<PathBuf> {
    let pinned = fs::read_dir(host.exec_root().join("bpf")).into_iter().flatten().map(|entry| entry.unwrap().path());
    let builds: Vec<PathBuf> = pinned.filter(|path| path.is_dir()).collect();
    let rename = |build: PathBuf| {
        let former = PathBuf::from(format!("{}-former", build.display()));
        fs::rename(build, &former).map(|()| former).unwrap()
    };
    builds.into_iter().map(rename).collect()
}

#[test]
fn names_hold_while_a_host_is_cut_off() {
    let (swarm, registry) = served(1, 2);
    let image = registry.push_idle("idle", "1");
    let names: Vec<String> = (0..sized(6, 200)).map(|number| format!("idle{number}")).collect();
    for name in &names {
        swarm.order(&format!("service create -d --name {name} --network net {image}"));
    }
    let spaces = [0, 1, 2].map(|host| swarm.namespace("web", host));
    let answers = |host: usize, prefix: &str| -> Vec<Result<BTreeSet<IpAddr>, String>> {
        within(&spaces[host], || names.iter().map(|name| resolve(&format!("{prefix}{name}"))).collect())
    };
    let wait_alike = |count: usize| {
        wait_for("all hosts know all tasks", SOON, || {
            let [first, second, third] = [0, 1, 2].map(|host| answers(host, "tasks."));
            let known: usize = first.iter().flatten().map(BTreeSet::len).sum();
            if known == count && first == second && first == third {
                Ok(())
            } else {
                Err(format!("{first:?} {third:?}"))
            }
        });
    };
    wait_alike(names.len());
    let vips = answers(0, "");
    assert!(vips.iter().all(|vip| vip.as_ref().is_ok_and(|vip| vip.len() == 1)), "{vips:?}");
    for (round, seconds) in sized(&[6][..], &[10, 30, 120, 10, 30, 120]).iter().enumerate() {
        let known = answers(2, "tasks.");
        swarm.hosts[2].cut();
        // What it misses.
        swarm.order(&format!("service scale -d idle0={}", round + 2));
        hold_for(Duration::from_secs(*seconds), || {
            assert!((0..3).all(|host| answers(host, "") == vips));
            assert_eq!(answers(2, "tasks."), known, "it answers what it knew last");
        });
        let caller = Caller::start(swarm.outside(), vec![swarm.hosts[0].port(8080), swarm.hosts[1].port(8080)], 100);
        hold_for(Duration::from_millis(500), || {});
        caller.finish_well();
        swarm.hosts[2].heal();
        let healed = Instant::now();
        wait_alike(names.len() + round + 1);
        println!("cut off for {seconds} s: all names are right {:?} later", healed.elapsed());
        swarm.wait_answers(0, 8080, 3);
    }
}
