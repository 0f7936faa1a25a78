//! The benchmark environment: a five-node swarm with its overlay network, clients and target services.
//!
//! Host 4 runs the tasks of the target services and host 5 runs none; each has a container for clients. Both are
//! workers, so manager overhead is not measured. A sixth namespace represents the external network.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::{Client, Registry, Swarm, run, wait_for};

use super::limits::WAIT_TIMEOUT;
use super::load;

/// Index of the host that runs the target tasks.
pub(super) const TASKS_HOST: usize = 3;

/// Index of the host that runs no target tasks.
pub(super) const OTHER_HOST: usize = 4;

/// Number of hosts in the swarm.
pub(super) const HOSTS: usize = 5;

/// Number of the namespace in which external clients run. They share it with the registry, which is idle meanwhile.
const OUTSIDE: usize = HOSTS + 1;

/// The overlay network of all services.
pub(super) const NETWORK: &str = "net";

/// The first port of the server in every container.
pub(super) const SERVER_PORT: u16 = 7000;

/// The server's protocols, as offsets from its first port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    /// Discards a stream and replies with its length.
    Bulk = 0,
    /// Replies to one byte with a byte that identifies the task, then closes the connection.
    Byte = 1,
    /// Like `Byte`, for connections without NAT. On a shared port, direct and translated connections would collide with
    /// each other's TIME_WAIT sockets.
    ByteDirect = 2,
    /// HTTP with keep-alive.
    Http = 3,
}

impl Port {
    pub(super) fn offset_from(self, base: u16) -> u16 {
        base + self as u16
    }
}

/// The swarm and the services that all benchmarks share.
#[derive(Debug)]
pub(super) struct Testbed {
    pub(super) swarm: Swarm,
    pub(super) program: PathBuf,
    images: [String; 2],
    clients: Vec<String>,
    // Declared last so that it is dropped last.
    _registry: Registry,
}

impl Testbed {
    pub(super) fn new() -> Self {
        let swarm = Swarm::new(Client::Docker, 3, HOSTS - 3);
        let registry = swarm.start_registry();
        let program = load::build(swarm.directory());
        let images = ["1", "2"].map(|version| push(&swarm, &program, version));
        for (host, image) in swarm
            .hosts
            .iter()
            .flat_map(|host| images.iter().map(move |image| (host, image)))
        {
            host.docker(&["pull", "-q", image]).ok();
        }
        swarm
            .cli(
                0,
                &[
                    "network",
                    "create",
                    "--driver",
                    "overlay",
                    "--subnet",
                    "10.7.0.0/16",
                    NETWORK,
                ],
            )
            .ok();
        let mut testbed = Self {
            swarm,
            program,
            images,
            clients: Vec::new(),
            _registry: registry,
        };
        // NET_ADMIN lets the client select the TCP congestion control algorithm.
        testbed.create(
            "client",
            NETWORK,
            &["--mode", "global", "--cap-add", "NET_ADMIN"],
            &["wait"],
        );
        testbed.swarm.wait_running(0, "client", HOSTS, &[]);
        testbed.clients = (0..HOSTS).map(|host| testbed.container(host, "client", 0)).collect();
        testbed
    }

    /// Returns one of the two image versions, alternating with `version`.
    pub(super) fn image(&self, version: usize) -> &str {
        &self.images[version % 2]
    }

    /// Creates a service that runs the load program on a network, without waiting for its tasks.
    pub(super) fn create(&self, name: &str, network: &str, flags: &[&str], args: &[&str]) {
        let env = format!("NAME={name}");
        let create = [
            "service",
            "create",
            "-d",
            "--no-resolve-image",
            "--name",
            name,
            "--network",
            network,
        ];
        let env = ["--env", &env, "--stop-grace-period", "5s"];
        self.swarm
            .cli(0, &[&create[..], &env, flags, &[self.image(0)], args].concat())
            .ok();
    }

    /// Creates a service of load servers, waits for its tasks and returns its VIP.
    pub(super) fn serve(&self, name: &str, flags: &[&str], tasks: usize) -> String {
        self.create(name, NETWORK, flags, &["serve", &SERVER_PORT.to_string()]);
        self.swarm.wait_running(0, name, tasks, &[]);
        self.virtual_ip(name)
    }

    /// Removes a service and waits until its containers are gone.
    pub(super) fn remove(&self, name: &str) {
        self.swarm.cli(0, &["service", "rm", name]).ok();
        let label = format!("label=com.docker.swarm.service.name={name}");
        wait_for("the service's containers are removed", WAIT_TIMEOUT, || {
            let left =
                (0..HOSTS).find(|host| self.swarm.cli(*host, &["ps", "-q", "--filter", &label]).out.trim() != "");
            left.map_or(Ok(()), |host| Err(format!("host{} still has a container", host + 1)))
        });
    }

    /// Returns the VIP of a service on the overlay network.
    fn virtual_ip(&self, name: &str) -> String {
        let network = self
            .swarm
            .cli(0, &["network", "inspect", "--format", "{{.ID}}", NETWORK]);
        let network = network.ok().to_owned();
        wait_for(&format!("{name} has a VIP"), WAIT_TIMEOUT, || {
            let format = "{{range .Endpoint.VirtualIPs}}{{.NetworkID}} {{.Addr}}\n{{end}}";
            let output = self.swarm.cli(0, &["service", "inspect", "--format", format, name]);
            let line = output
                .out
                .lines()
                .find_map(|line| line.strip_prefix(&network))
                .unwrap_or_default();
            let address = line.trim().split('/').next().unwrap_or_default();
            if address.is_empty() {
                Err(format!("{}{}", output.out, output.err))
            } else {
                Ok(address.to_owned())
            }
        })
    }

    /// Returns the ID of a service's `number`th container on a host, ordered by name.
    pub(super) fn container(&self, host: usize, service: &str, number: usize) -> String {
        let label = format!("label=com.docker.swarm.service.name={service}");
        wait_for(
            &format!("container {number} of {service} is running"),
            WAIT_TIMEOUT,
            || {
                let list = self
                    .swarm
                    .cli(host, &["ps", "--filter", &label, "--format", "{{.Names}} {{.ID}}"]);
                let mut lines: Vec<&str> = list.out.lines().collect();
                lines.sort_unstable();
                let line = lines.get(number).and_then(|line| line.split(' ').nth(1));
                line.map(str::to_owned)
                    .ok_or_else(|| format!("{}{}", list.out, list.err))
            },
        )
    }

    /// Returns a container's address on the overlay network.
    pub(super) fn task_address(&self, host: usize, container: &str) -> String {
        let format = format!("{{{{(index .NetworkSettings.Networks \"{NETWORK}\").IPAddress}}}}");
        self.swarm
            .cli(host, &["inspect", "--format", &format, container])
            .ok()
            .to_owned()
    }

    /// Returns a command that runs the load program in a host's client container.
    pub(super) fn internal_client(&self, host: usize, args: &[&str]) -> Command {
        self.exec_in(host, &self.clients[host], args)
    }

    /// Returns a command that runs the load program in `container`.
    pub(super) fn exec_in(&self, host: usize, container: &str, args: &[&str]) -> Command {
        let mut command = self.swarm.hosts[host].client_command(Client::Docker);
        command.args(["exec", "-i", container, load::IN_IMAGE]).args(args);
        command
    }

    /// Returns a command that runs the load program outside the swarm.
    pub(super) fn external_client(&self, args: &[&str]) -> Command {
        let mut command = self.swarm.lan.command(OUTSIDE, &self.program);
        command.args(args);
        command
    }

    /// Returns the bytes received and sent on a host's uplink, which shows whether traffic passed through the host.
    pub(super) fn uplink_bytes(&self, host: usize) -> f64 {
        let output = run(
            self.swarm.hosts[host].command("cat").arg("/proc/net/dev"),
            Duration::from_secs(5),
        );
        let count = |line: &str| {
            let fields: Vec<f64> = line
                .split_whitespace()
                .skip(1)
                .filter_map(|field| field.parse().ok())
                .collect();
            fields
                .first()
                .zip(fields.get(8))
                .map_or(0.0, |(received, sent)| received + sent)
        };
        output
            .ok()
            .lines()
            .map(str::trim_start)
            .filter(|line| line.starts_with("eth0:"))
            .map(count)
            .sum()
    }

    /// Returns the directory for output files.
    pub(super) fn directory(&self) -> &Path {
        self.swarm.directory()
    }
}

fn push(swarm: &Swarm, program: &Path, version: &str) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/demo/image.sh");
    let mut command = swarm.lan.command(OUTSIDE, "bash");
    command
        .arg(script)
        .arg(program)
        .arg(swarm.registry())
        .args(["load", version]);
    run(&mut command, Duration::from_secs(30)).ok();
    format!("{}/load:{version}", swarm.registry())
}
