//! Daemons that are killed while networks and services come and go: the next one repairs, cuts no connection, and leaves
//! nothing behind.

#![expect(clippy::unwrap_used, reason = "a test that can't go on has failed")]

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use shoal_cluster_tests::{Client, Echo, Host, Registry, Swarm, answer_of, run, server_named, sized, wait_for, within};

const SOON: Duration = Duration::from_secs(60);
/// The worker, who has the tasks.
const VICTIM: usize = 1;

/// Two hosts, and connections to a task on the second that must stand whatever happens.
struct House {
    swarm: Swarm,
    image: String,
    connections: [Echo; 3],
    /// What the kernels had before anything came and went.
    before: Vec<BTreeSet<String>>,
    deaths: usize,
    _registry: Registry,
}

impl House {
    fn new() -> Self {
        let swarm = Swarm::new(Client::Shoal, 1, 1);
        let registry = swarm.start_registry();
        let (image, shell) = (registry.push_web("web", "1"), registry.push_shell("shell", "1"));
        swarm.order("network create -d overlay lasting");
        let create = "service create -d --network lasting --label shoal.reschedule-after=10m --constraint";
        swarm.order(&format!("{create} node.role==worker --name echo -p 7000:80 {shell} {}", Echo::SERVER));
        swarm.order(&format!("{create} node.role==manager --name near {image}"));
        let (near, outside) = (swarm.namespace("near", 0), swarm.outside());
        let connections = [
            Echo::open(&near, server_named(&near, "echo")),
            Echo::open(&outside, swarm.hosts[0].port(7000)),
            Echo::open(&outside, swarm.hosts[VICTIM].port(7000)),
        ];
        let before = swarm.hosts.iter().map(inventory).collect();
        Self { swarm, image, connections, before, deaths: 0, _registry: registry }
    }

    /// Waits, and starts the worker's daemon again when it has died.
    fn wait(&mut self, what: &str, mut condition: impl FnMut(&Self) -> Result<(), String>) {
        wait_for(what, SOON, || {
            self.deaths += usize::from(self.swarm.hosts[VICTIM].revive());
            condition(self)
        });
        self.connections.iter_mut().for_each(Echo::assert_stands);
    }

    fn deploy(&self) {
        let file = self.swarm.folder().join("passing.yml");
        let deploy = "{placement: {constraints: [node.role==worker]}, restart_policy: {delay: 100ms}}";
        let service = format!("{{image: '{}', ports: ['8080:80'], deploy: {deploy}}}", self.image);
        fs::write(&file, format!("services: {{web: {service}}}")).unwrap();
        self.swarm.order(&format!("stack deploy -d -c {} passing", file.display()));
    }

    fn wait_served(&mut self) {
        self.wait("both hosts lead to the task", |Self { swarm, .. }| {
            let ports: Vec<_> = swarm.hosts.iter().map(|host| host.port(8080)).collect();
            let asked = within(&swarm.outside(), || ports.into_iter().try_for_each(|port| answer_of(port).map(drop)));
            asked.map_err(|error| error.to_string())
        });
    }

    fn remove(&mut self) {
        self.swarm.order("service rm passing_web");
        self.wait("the network is removed", |house| {
            let said = house.swarm.ask(0, &["network", "rm", "passing_default"]);
            if said.code == 0 { Ok(()) } else { Err(said.err) }
        });
    }

    fn wait_as_before(&mut self) {
        self.wait("the kernels have what they had before", |house| {
            let now: Vec<_> = house.swarm.hosts.iter().map(inventory).collect();
            let pairs = now.iter().zip(&house.before);
            let differences: Vec<_> = pairs.flat_map(|(now, before)| now.symmetric_difference(before)).collect();
            if differences.is_empty() { Ok(()) } else { Err(format!("{differences:#?}")) }
        });
    }

    /// The maps of programs too.
    fn verify(&mut self) {
        self.wait("every host has compared", |house| {
            let said = house.swarm.ask(0, &["network", "verify"]);
            assert!(!said.out.contains("differs"), "{}", said.out);
            if said.code == 0 { Ok(()) } else { Err(said.out + &said.err) }
        });
    }
}

/// Links, addresses, routes, entries of tunnels, rules and namespaces of a host, a line each.
fn inventory(host: &Host) -> BTreeSet<String> {
    let script = "ip -br link | cut -d' ' -f1; ip -br -4 address; ip route; ip neighbour show nud permanent; \
                  bridge fdb | grep ' dst '; nft list ruleset; ls \"$0/netns\"";
    let said = run(host.command("sh").args(["-c", script]).arg(host.exec_root()), SOON);
    said.ok().lines().map(str::to_owned).collect()
}

/// Kills a daemon when its network thread is about to send a batch to the kernel, until it is dropped.
struct Ambush(Child);

impl Ambush {
    /// `batch` counts from now on, from 1.
    fn lay(host: &Host, batch: usize) -> Self {
        let thread = wait_for("the network thread runs", SOON, || {
            let threads = fs::read_dir(format!("/proc/{}/task", host.pid().unwrap())).unwrap().flatten();
            let is_it = |it: &fs::DirEntry| fs::read(it.path().join("comm")).is_ok_and(|name| name == b"network\n");
            threads.into_iter().find(is_it).ok_or_else(String::new)
        });
        let mut strace = Command::new("strace");
        strace.args(["-e", "trace=sendto", "-e", &format!("inject=sendto:signal=KILL:when={batch}"), "-p"]);
        let mut ambush = Self(strace.arg(thread.file_name()).stderr(Stdio::null()).spawn().unwrap());
        wait_for("the thread is traced", SOON, || {
            let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
            if status.contains("TracerPid:\t0") { Err(format!("{:?}", ambush.0.try_wait())) } else { Ok(()) }
        });
        ambush
    }
}

impl Drop for Ambush {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

#[test]
fn a_daemon_dies_between_any_two_batches() {
    let mut house = House::new();
    for batch in (1..).step_by(sized(7, 1)) {
        println!("before batch {batch}");
        let (deaths, ambush) = (house.deaths, Ambush::lay(&house.swarm.hosts[VICTIM], batch));
        house.deploy();
        house.wait_served();
        house.remove();
        house.wait_as_before();
        drop(ambush);
        house.verify();
        if house.deaths == deaths {
            break;
        }
    }
    assert!(house.deaths > 2, "a network and a task take more batches than that");
}

#[test]
fn stacks_come_and_go_under_one_name_and_leave_nothing() {
    let mut house = House::new();
    for cycle in 0..sized(12, 1000) {
        house.deploy();
        if cycle % 5 == 0 {
            let victim = &mut house.swarm.hosts[cycle % 2];
            victim.kill();
            victim.up();
        }
        house.wait_served();
        house.remove();
    }
    house.wait_as_before();
    house.verify();
}
