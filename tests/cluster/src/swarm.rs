//! A swarm of test hosts, with a spare host for a registry.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use tempfile::TempDir;

use crate::run::{CommandOutput, run_ok, wait_for};
use crate::{Client, Engine, Host, Lan, Registry};

/// Hosts that have formed a swarm. The managers come first.
#[derive(Debug)]
pub struct Swarm {
    /// Host n is `hosts[n - 1]`.
    pub hosts: Vec<Host>,
    /// The hosts' network. Its last host runs no daemon and is reserved for a registry.
    pub lan: Rc<Lan>,
    client: Client,
    directory: TempDir,
}

impl Swarm {
    /// Starts `managers + workers` hosts and forms a swarm using `client`.
    ///
    /// # Panics
    /// Panics if a command fails or a node does not become ready.
    #[must_use]
    pub fn new(client: Client, managers: usize, workers: usize) -> Self {
        Self::with_engine(Engine::Shoal, client, managers, workers)
    }

    /// Like [`Swarm::new`], for either engine.
    #[must_use]
    pub fn with_engine(engine: Engine, client: Client, managers: usize, workers: usize) -> Self {
        Self::form_swarm(
            Self::start_hosts(engine, client, managers + workers, &["--debug"]),
            managers,
            workers,
        )
    }

    /// Like [`Swarm::new`], with additional daemon flags.
    #[must_use]
    pub fn with_flags(client: Client, managers: usize, workers: usize, flags: &[&str]) -> Self {
        let flags = [&["--debug"], flags].concat();
        Self::form_swarm(
            Self::start_hosts(Engine::Shoal, client, managers + workers, &flags),
            managers,
            workers,
        )
    }

    /// Like [`Swarm::new`], with IPv6-only hosts.
    #[must_use]
    pub fn new_ipv6_only(client: Client, managers: usize, workers: usize) -> Self {
        Self::on_lan(Lan::new_ipv6_only(managers + workers + 1), client, managers)
    }

    /// Like [`Swarm::new`], using all but the last host of an existing network.
    #[must_use]
    pub fn on_lan(lan: Lan, client: Client, managers: usize) -> Self {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let workers = lan.hosts() - 1 - managers;
        Self::form_swarm(
            Self::start_hosts_on(&Rc::new(lan), directory, Engine::Shoal, client, &["--debug"]),
            managers,
            workers,
        )
    }

    /// Creates a swarm of managers that run the programs in the directory `release`.
    #[must_use]
    pub fn from_release(release: &Path, managers: usize) -> Self {
        Self::form_swarm(Self::unjoined_release(release, managers, &[]), managers, 0)
    }

    /// Like [`Swarm::unjoined`], with the programs in the directory `release` and additional daemon flags.
    #[must_use]
    pub fn unjoined_release(release: &Path, hosts: usize, flags: &[&str]) -> Self {
        let lan = Rc::new(Lan::new(hosts + 1));
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let registry = format!("--insecure-registry={}:5000", lan.address(hosts + 1));
        let flags = [flags, &[registry.as_str()]].concat();
        let start = |number| {
            let mut host = Host::stopped(Engine::Shoal, &lan, number, directory.path(), &flags);
            host.install(release);
            host.start_daemon();
            host
        };
        let hosts = (1..=hosts).map(start).collect();
        Self {
            hosts,
            lan,
            client: Client::Shoal,
            directory,
        }
    }

    fn form_swarm(swarm: Self, managers: usize, workers: usize) -> Self {
        let client = swarm.client;
        let address = swarm.hosts[0].address();
        let unbracketed = |address: &str| address.trim_matches(['[', ']']).to_owned();
        swarm
            .cli(0, &["swarm", "init", "--advertise-addr", &unbracketed(&address)])
            .ok();
        let token = |role| swarm.cli(0, &["swarm", "join-token", "-q", role]).ok().to_owned();
        let (manager, worker) = (token("manager"), token("worker"));
        for (index, host) in swarm.hosts.iter().enumerate().skip(1) {
            let token = if index < managers { &manager } else { &worker };
            let own = unbracketed(&host.address());
            let remote = format!("{address}:2377");
            host.client(
                client,
                &["swarm", "join", "--advertise-addr", &own, "--token", token, &remote],
            )
            .ok();
        }
        swarm.wait_ready(managers + workers);
        swarm
    }

    /// Creates a single-node swarm whose data root is a tmpfs of `size_mib`.
    #[must_use]
    pub fn on_small_disk(size_mib: u32) -> Self {
        Self::with_small_disk(1, 0, 0, size_mib)
    }

    /// Creates a swarm in which the data root of `hosts[index]` is a tmpfs of `size_mib`, with few inodes.
    #[must_use]
    pub fn with_small_disk(managers: usize, workers: usize, index: usize, size_mib: u32) -> Self {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let data_root = directory.path().join(format!("{}/data", index + 1));
        std::fs::create_dir_all(&data_root).expect("failed to create the data root");
        let options = format!("size={size_mib}m,nr_inodes=8k");
        run_ok(
            "mount",
            &["-t", "tmpfs", "-o", &options, "none", &data_root.to_string_lossy()],
        );
        let swarm = Self::start_hosts_in(
            directory,
            Engine::Shoal,
            Client::Docker,
            managers + workers,
            &["--debug"],
        );
        Self::form_swarm(swarm, managers, workers)
    }

    /// Creates a swarm with one manager, whose workers have their data roots on a loop device with ext4, XFS or btrfs.
    #[must_use]
    pub fn on_file_system(kind: &str, size: &str, workers: usize) -> Self {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        // With direct I/O, the data is not cached a second time.
        let script = r#"set -e; mkdir -p "$0/data"; cd "$0"; truncate -s "$2" "disk.$1"; "mkfs.$1" -q "disk.$1"
            mount -o loop "disk.$1" data; losetup --direct-io=on "$(findmnt -no SOURCE data)" || true"#;
        for number in 2..=workers + 1 {
            run_ok(
                "sh",
                &[
                    "-c",
                    script,
                    &directory.path().join(number.to_string()).to_string_lossy(),
                    kind,
                    size,
                ],
            );
        }
        Self::form_swarm(
            Self::start_hosts_in(directory, Engine::Shoal, Client::Docker, workers + 1, &[]),
            1,
            workers,
        )
    }

    /// Starts hosts that have not joined a swarm, plus a spare host for a registry.
    #[must_use]
    pub fn unjoined(hosts: usize) -> Self {
        Self::start_hosts(Engine::Shoal, Client::Docker, hosts, &["--debug"])
    }

    /// Like [`Swarm::unjoined`], for either engine and with its default settings.
    #[must_use]
    pub fn unjoined_engine(engine: Engine, hosts: usize) -> Self {
        Self::start_hosts(engine, Client::Docker, hosts, &[])
    }

    /// Runs a CLI command against a host, using the client that formed the swarm.
    #[track_caller]
    pub fn cli(&self, host: usize, arguments: &[&str]) -> CommandOutput {
        self.hosts[host].client(self.client, arguments)
    }

    /// Runs a whitespace-separated CLI command against the first host, asserts that it succeeds and returns its stdout.
    #[track_caller]
    pub fn cli_ok(&self, command_line: &str) -> String {
        self.cli(0, &command_line.split_whitespace().collect::<Vec<_>>())
            .ok()
            .to_owned()
    }

    /// Runs a shell script in a service's container on `host`. The image must have a shell.
    ///
    /// # Panics
    /// Panics if no such container starts in time.
    pub fn exec_in_task(&self, service: &str, host: usize, script: &str) -> CommandOutput {
        self.cli(host, &["exec", &self.container(service, host), "sh", "-c", script])
    }

    /// Returns the network namespace of a service's container on `host`.
    #[must_use]
    pub fn namespace(&self, service: &str, host: usize) -> PathBuf {
        let found = self.cli(
            host,
            &["inspect", "--format", "{{.State.Pid}}", &self.container(service, host)],
        );
        PathBuf::from(format!("/proc/{}/ns/net", found.ok()))
    }

    /// Returns the network namespace of the spare host, which is outside the swarm.
    #[must_use]
    pub fn external_namespace(&self) -> PathBuf {
        self.lan.namespace(self.hosts.len() + 1)
    }

    fn container(&self, service: &str, host: usize) -> String {
        let label = format!("label=com.docker.swarm.service.name={service}");
        wait_for("the service's container is running", Duration::from_secs(40), || {
            let list = self.cli(host, &["ps", "-q", "--filter", &label]);
            list.out.lines().next().map(str::to_owned).ok_or(list.err)
        })
    }

    fn start_hosts(engine: Engine, client: Client, hosts: usize, flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        Self::start_hosts_in(directory, engine, client, hosts, flags)
    }

    fn start_hosts_in(directory: TempDir, engine: Engine, client: Client, hosts: usize, flags: &[&str]) -> Self {
        Self::start_hosts_on(&Rc::new(Lan::new(hosts + 1)), directory, engine, client, flags)
    }

    /// Starts a daemon on every host of `lan` except the last.
    fn start_hosts_on(lan: &Rc<Lan>, directory: TempDir, engine: Engine, client: Client, flags: &[&str]) -> Self {
        let hosts = lan.hosts() - 1;
        let registry = format!("{}:5000", lan.address(hosts + 1));
        let flag = format!("--insecure-registry={registry}");
        let flags = [flags, &[flag.as_str()]].concat();
        let start = |number| Host::start_engine(engine, lan, number, directory.path(), &flags);
        let hosts = (1..=hosts).map(start).collect();
        Self {
            hosts,
            lan: Rc::clone(lan),
            client,
            directory,
        }
    }

    /// Starts a registry on the spare host.
    #[must_use]
    pub fn start_registry(&self) -> Registry {
        Registry::start(&self.lan, self.hosts.len() + 1, self.directory.path())
    }

    /// Returns the index of the leader according to host `via`, which must not be partitioned.
    ///
    /// # Panics
    /// Panics if there is no leader in time.
    #[must_use]
    pub fn leader(&self, via: usize) -> usize {
        wait_for("a leader is elected", Duration::from_secs(20), || {
            let list = self.cli(via, &["node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"]);
            let leader = list
                .out
                .lines()
                .find_map(|line| line.strip_suffix(" Leader")?.strip_prefix("host")?.parse().ok());
            leader
                .map(|number: usize| number - 1)
                .ok_or_else(|| format!("{}{}", list.out, list.err))
        })
    }

    /// Waits until exactly `count` tasks of `service` are running on hosts other than `excluded_hosts`, according to
    /// host `via`. Only tasks whose desired state is running count. Returns their `service ps` lines as `ID NODE
    /// STATE`.
    pub fn wait_running(&self, via: usize, service: &str, count: usize, excluded_hosts: &[usize]) -> Vec<String> {
        wait_for(
            &format!("{count} tasks of {service} are running"),
            Duration::from_secs(60),
            || {
                let arguments = [
                    "service",
                    "ps",
                    service,
                    "--no-trunc",
                    "--filter",
                    "desired-state=running",
                ];
                let format = ["--format", "{{.ID}} {{.Node}} {{.CurrentState}}"];
                let list = self.cli(via, &[&arguments[..], &format[..]].concat());
                let excluded = |line: &str| {
                    excluded_hosts
                        .iter()
                        .any(|index| line.contains(&format!(" host{} ", index + 1)))
                };
                let running: Vec<String> = list
                    .out
                    .lines()
                    .filter(|line| line.contains(" Running ") && !excluded(line))
                    .map(str::to_owned)
                    .collect();
                if running.len() == count {
                    Ok(running)
                } else {
                    Err(format!("{}{}", list.out, list.err))
                }
            },
        )
    }

    /// Polls `port` on a host until `tasks` distinct tasks have responded, and returns their responses.
    pub fn wait_responses(&self, host: usize, port: u16, tasks: usize) -> BTreeSet<String> {
        let mut seen = BTreeSet::new();
        let address = self.hosts[host].address();
        wait_for(
            &format!("{tasks} tasks respond on host{}", host + 1),
            Duration::from_secs(30),
            || {
                let response = self.hosts[host].get(&address, port)?;
                seen.insert(response.trim().to_owned());
                if seen.len() >= tasks {
                    Ok(seen.clone())
                } else {
                    Err(format!("{seen:?}"))
                }
            },
        )
    }

    /// Returns the directory that holds all of this swarm's files.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the registry's `address:port`.
    #[must_use]
    pub fn registry(&self) -> String {
        format!("{}:5000", self.lan.address(self.hosts.len() + 1))
    }

    /// Waits until `nodes` nodes are ready.
    pub fn wait_ready(&self, nodes: usize) {
        self.wait_ready_from(0, nodes);
    }

    /// Like [`Swarm::wait_ready`], according to host `via`.
    pub fn wait_ready_from(&self, via: usize, nodes: usize) {
        wait_for("all nodes are ready", Duration::from_secs(40), || {
            let list = self.cli(via, &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"]);
            let ready = list.out.lines().filter(|line| line.ends_with(" Ready")).count();
            if ready == nodes {
                Ok(())
            } else {
                Err(format!("{}{}", list.out, list.err))
            }
        });
    }
}
