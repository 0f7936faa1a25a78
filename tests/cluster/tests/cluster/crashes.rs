//! Kills daemons while networks and services are created and removed. The restarted daemon must repair the kernel state
//! without breaking connections or leaking anything.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use shoal_cluster_tests::{
    Client, EchoConnection, Host, Registry, Swarm, http_get, in_netns, resolve_server, run, sized, wait_for,
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Index of the worker, which runs the tasks.
const VICTIM: usize = 1;

/// Two hosts, and connections to a task on the worker that must stay open throughout.
struct Fixture {
    swarm: Swarm,
    image: String,
    connections: [EchoConnection; 3],
    /// Each host's kernel network state before the test's changes.
    before: Vec<BTreeSet<String>>,
    crashes: usize,
    _registry: Registry,
}

impl Fixture {
    fn new() -> Self {
        let swarm = Swarm::new(Client::Shoal, 1, 1);
        let registry = swarm.start_registry();
        let (image, shell) = (registry.push_web("web", "1"), registry.push_shell("shell", "1"));
        swarm.cli_ok("network create -d overlay lasting");
        let create = "service create -d --network lasting --label shoal.reschedule-after=10m --constraint";
        swarm.cli_ok(&format!(
            "{create} node.role==worker --name echo -p 7000:80 {shell} {}",
            EchoConnection::SERVER
        ));
        swarm.cli_ok(&format!("{create} node.role==manager --name near {image}"));
        let (client_netns, outside) = (swarm.namespace("near", 0), swarm.external_namespace());
        let connections = [
            EchoConnection::open(&client_netns, resolve_server(&client_netns, "echo")),
            EchoConnection::open(&outside, swarm.hosts[0].port(7000)),
            EchoConnection::open(&outside, swarm.hosts[VICTIM].port(7000)),
        ];
        let before = swarm.hosts.iter().map(inventory).collect();
        Self {
            swarm,
            image,
            connections,
            before,
            crashes: 0,
            _registry: registry,
        }
    }

    /// Waits for `condition`, restarting the worker's daemon whenever it has died.
    fn wait(&mut self, what: &str, mut condition: impl FnMut(&Self) -> Result<(), String>) {
        wait_for(what, TIMEOUT, || {
            self.crashes += usize::from(self.swarm.hosts[VICTIM].restart_if_exited());
            condition(self)
        });
        self.connections.iter_mut().for_each(EchoConnection::assert_alive);
    }

    fn deploy(&self) {
        let file = self.swarm.directory().join("passing.yml");
        let deploy = "{placement: {constraints: [node.role==worker]}, restart_policy: {delay: 100ms}}";
        let service = format!("{{image: '{}', ports: ['8080:80'], deploy: {deploy}}}", self.image);
        fs::write(&file, format!("services: {{web: {service}}}")).unwrap();
        self.swarm
            .cli_ok(&format!("stack deploy -d -c {} passing", file.display()));
    }

    fn wait_served(&mut self) {
        self.wait("both hosts forward to the task", |Self { swarm, .. }| {
            let ports: Vec<_> = swarm.hosts.iter().map(|host| host.port(8080)).collect();
            let result = in_netns(&swarm.external_namespace(), || {
                ports.into_iter().try_for_each(|port| http_get(port).map(drop))
            });
            result.map_err(|error| error.to_string())
        });
    }

    fn remove(&mut self) {
        self.swarm.cli_ok("service rm passing_web");
        self.wait("the network is removed", |fixture| {
            let output = fixture.swarm.cli(0, &["network", "rm", "passing_default"]);
            if output.code == 0 { Ok(()) } else { Err(output.err) }
        });
    }

    fn wait_initial_state(&mut self) {
        self.wait("the kernel state equals the initial state", |fixture| {
            let now: Vec<_> = fixture.swarm.hosts.iter().map(inventory).collect();
            let pairs = now.iter().zip(&fixture.before);
            let differences: Vec<_> = pairs
                .flat_map(|(now, before)| now.symmetric_difference(before))
                .collect();
            if differences.is_empty() {
                Ok(())
            } else {
                Err(format!("{differences:#?}"))
            }
        });
    }

    /// Runs `network verify`, which also checks the eBPF maps.
    fn verify(&mut self) {
        self.wait("every host has verified its kernel state", |fixture| {
            let output = fixture.swarm.cli(0, &["network", "verify"]);
            assert!(!output.out.contains("differs"), "{}", output.out);
            if output.code == 0 {
                Ok(())
            } else {
                Err(output.out + &output.err)
            }
        });
    }
}

/// Returns a host's interfaces, addresses, routes, neighbour and FDB entries, nftables rules and namespaces, one per
/// line.
fn inventory(host: &Host) -> BTreeSet<String> {
    let script = "ip -br link | cut -d' ' -f1; ip -br -4 address; ip route; ip neighbour show nud permanent; \
                  bridge fdb | grep ' dst '; nft list ruleset; ls \"$0/netns\"";
    let output = run(host.command("sh").args(["-c", script]).arg(host.exec_root()), TIMEOUT);
    output.ok().lines().map(str::to_owned).collect()
}

/// Uses strace to kill a daemon just before its network thread sends a given netlink batch. Dropping it detaches
/// strace.
struct CrashInjector(Child);

impl CrashInjector {
    /// Kills the daemon before its `batch`th batch from now, counting from 1.
    fn attach(host: &Host, batch: usize) -> Self {
        let thread = wait_for("the network thread is running", TIMEOUT, || {
            let threads = fs::read_dir(format!("/proc/{}/task", host.pid().unwrap()))
                .unwrap()
                .flatten();
            let is_network_thread =
                |it: &fs::DirEntry| fs::read(it.path().join("comm")).is_ok_and(|name| name == b"network\n");
            threads.into_iter().find(is_network_thread).ok_or_else(String::new)
        });
        let mut strace = Command::new("strace");
        strace.args([
            "-e",
            "trace=sendto",
            "-e",
            &format!("inject=sendto:signal=KILL:when={batch}"),
            "-p",
        ]);
        let mut injector = Self(strace.arg(thread.file_name()).stderr(Stdio::null()).spawn().unwrap());
        wait_for("the thread is traced", TIMEOUT, || {
            let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
            if status.contains("TracerPid:\t0") {
                Err(format!("{:?}", injector.0.try_wait()))
            } else {
                Ok(())
            }
        });
        injector
    }
}

impl Drop for CrashInjector {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

#[test]
fn daemon_recovers_from_a_crash_between_any_two_netlink_batches() {
    let mut fixture = Fixture::new();
    for batch in (1..).step_by(sized(7, 1)) {
        println!("before batch {batch}");
        let (crashes, injector) = (
            fixture.crashes,
            CrashInjector::attach(&fixture.swarm.hosts[VICTIM], batch),
        );
        fixture.deploy();
        fixture.wait_served();
        fixture.remove();
        fixture.wait_initial_state();
        drop(injector);
        fixture.verify();
        if fixture.crashes == crashes {
            break;
        }
    }
    assert!(
        fixture.crashes > 2,
        "too few crashes: a network and a task take more batches than that"
    );
}

#[test]
fn repeatedly_deployed_and_removed_stack_leaks_nothing() {
    let mut fixture = Fixture::new();
    for cycle in 0..sized(12, 1000) {
        fixture.deploy();
        if cycle % 5 == 0 {
            let victim = &mut fixture.swarm.hosts[cycle % 2];
            victim.kill();
            victim.start_daemon();
        }
        fixture.wait_served();
        fixture.remove();
    }
    fixture.wait_initial_state();
    fixture.verify();
}
