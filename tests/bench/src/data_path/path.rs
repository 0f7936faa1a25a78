//! The routes to a service that are benchmarked (VIP and published port), each with a direct baseline.
//!
//! The baseline for a VIP is the tasks' own overlay addresses, reached from the same container. The baseline for a
//! published port is the same image running on the host network. That bypasses the data path but shares CPU and memory
//! in the same way.

use std::process::Command;

use super::testbed::{OTHER_HOST, Port, SERVER_PORT, TASKS_HOST, Testbed};

/// Where the client runs and how it reaches the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// From a container on the task's host.
    VipSameHost,
    /// From a container on another host.
    VipAcross,
    /// From outside, through the host that runs the task.
    PortOnTaskHost,
    /// From outside, through a host that runs no task.
    PortAcross,
}

/// What a client connects to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// The servers themselves.
    Direct,
    /// The service's VIP or published port.
    Shoal,
}

impl Route {
    pub(super) const ALL: [Self; 4] = [
        Self::VipSameHost,
        Self::VipAcross,
        Self::PortOnTaskHost,
        Self::PortAcross,
    ];

    /// Returns the label used in the report.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::VipSameHost => "VIP, same host",
            Self::VipAcross => "VIP, across hosts",
            Self::PortOnTaskHost => "mesh, host with the task",
            Self::PortAcross => "mesh, host without the task",
        }
    }

    pub(super) fn uses_vip(self) -> bool {
        matches!(self, Self::VipSameHost | Self::VipAcross)
    }

    /// Returns whether traffic passes through the tunnel between hosts.
    pub(super) fn crosses_hosts(self, side: Side) -> bool {
        self == Self::VipAcross || (self == Self::PortAcross && side == Side::Shoal)
    }
}

/// A service whose tasks run on one host, and equivalent servers on that host's network.
#[derive(Debug)]
pub(super) struct Target<'a> {
    testbed: &'a Testbed,
    name: &'static str,
    vip: String,
    tasks: Vec<String>,
    published: u16,
    host_servers: Vec<HostServer>,
}

/// A single-task service on the host network.
#[derive(Debug)]
struct HostServer {
    name: String,
    /// Its first port.
    base: u16,
}

/// The first port of the first host-network server. Each further server starts [`HOST_SERVER_PORT_STEP`] ports higher.
const HOST_SERVER_PORT: u16 = 9000;
const HOST_SERVER_PORT_STEP: usize = 10;

impl<'a> Target<'a> {
    /// Starts the service and the host-network servers. The service's published ports start at `published`.
    pub(super) fn new(testbed: &'a Testbed, name: &'static str, tasks: usize, published: u16) -> Self {
        let constraint = format!("node.hostname==host{}", TASKS_HOST + 1);
        let replicas = tasks.to_string();
        let publish = [Port::Bulk, Port::Byte, Port::Http]
            .map(|port| format!("{}:{}", port.offset_from(published), port.offset_from(SERVER_PORT)));
        let mut flags = vec!["--replicas", &replicas, "--constraint", &constraint];
        flags.extend(publish.iter().flat_map(|publish| ["--publish", publish]));
        let vip = testbed.serve(name, &flags, tasks);
        let address = |number| testbed.task_address(TASKS_HOST, &testbed.container(TASKS_HOST, name, number));
        let addresses: Vec<String> = (0..tasks).map(address).collect();
        assert!(
            !addresses.contains(&vip),
            "VIP {vip} is also a task address: {addresses:?}"
        );
        let bases = (HOST_SERVER_PORT..).step_by(HOST_SERVER_PORT_STEP).take(tasks);
        let host_servers: Vec<HostServer> = bases
            .map(|base| HostServer {
                name: format!("{name}-{base}"),
                base,
            })
            .collect();
        host_servers
            .iter()
            .zip(1..)
            .for_each(|(one, number)| one.start(testbed, &constraint, number));
        Self {
            testbed,
            name,
            vip,
            tasks: addresses,
            published,
            host_servers,
        }
    }

    /// Returns a client command for `route`, with the addresses of `side` appended to `args`.
    pub(super) fn client(&self, route: Route, side: Side, port: Port, args: &[&str]) -> Command {
        let addresses = self.addresses(route, side, port);
        let args: Vec<&str> = args
            .iter()
            .copied()
            .chain(addresses.iter().map(String::as_str))
            .collect();
        match route {
            Route::VipSameHost => self.testbed.internal_client(TASKS_HOST, &args),
            Route::VipAcross => self.testbed.internal_client(OTHER_HOST, &args),
            Route::PortOnTaskHost | Route::PortAcross => self.testbed.external_client(&args),
        }
    }

    pub(super) fn addresses(&self, route: Route, side: Side, port: Port) -> Vec<String> {
        let host = |index: usize| self.testbed.swarm.hosts[index].address();
        match (route.uses_vip(), side) {
            (true, Side::Direct) => self
                .tasks
                .iter()
                .map(|task| format!("{task}:{}", port.offset_from(SERVER_PORT)))
                .collect(),
            (true, Side::Shoal) => vec![format!("{}:{}", self.vip, port.offset_from(SERVER_PORT))],
            (false, Side::Direct) => self.host_server_addresses(&host(TASKS_HOST), port),
            (false, Side::Shoal) => {
                let host = if route == Route::PortAcross {
                    host(OTHER_HOST)
                } else {
                    host(TASKS_HOST)
                };
                vec![format!("{host}:{}", port.offset_from(self.published))]
            }
        }
    }

    /// Returns the address of the published port on every host.
    pub(super) fn published_addresses(&self, port: Port) -> Vec<String> {
        let hosts = self.testbed.swarm.hosts.iter();
        hosts
            .map(|host| format!("{}:{}", host.address(), port.offset_from(self.published)))
            .collect()
    }

    /// Returns the addresses of the host-network servers, given an address of their host.
    pub(super) fn host_server_addresses(&self, host: &str, port: Port) -> Vec<String> {
        self.host_servers
            .iter()
            .map(|one| format!("{host}:{}", port.offset_from(one.base)))
            .collect()
    }
}

impl Drop for Target<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.host_servers.iter().for_each(|one| self.testbed.remove(&one.name));
            self.testbed.remove(self.name);
        }
    }
}

impl HostServer {
    /// Starts the server and waits until it is running. Its responses contain `number`.
    fn start(&self, testbed: &Testbed, constraint: &str, number: usize) {
        let number = format!("NUMBER={number}");
        let flags = ["--constraint", constraint, "--env", &number];
        testbed.create(&self.name, "host", &flags, &["serve", &self.base.to_string()]);
        testbed.swarm.wait_running(0, &self.name, 1, &[]);
    }
}
