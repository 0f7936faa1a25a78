//! The swarm sizes that are benchmarked.

use std::collections::BTreeMap;
use std::fmt;

use shoal_manager_core::store::{PendingState, Tables};
use shoal_proto::model::{
    Availability, Cluster, ClusterId, ClusterSpec, Endpoint, GenericResources, Id as _, JoinTokens, Meta, Network,
    NetworkAttachmentSpec, NetworkDriver, NetworkId, NetworkSpec, Node, NodeDescription, NodeId, NodeSpec, NodeState,
    NodeStatus, Plugin, ResourceReservations, Role, RootCa, Sensitive, Service, ServiceId, ServiceMode, ServiceSpec,
    Task, TaskId, TaskState, TaskStatus, Timestamp, Version,
};

/// The size of a swarm. Every third node has the network plugin.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) nodes: u64,
    pub(crate) services: u64,
    /// The replicas per service.
    pub(crate) replicas: u64,
    /// Whether the tasks need the plugin.
    pub(crate) needs_plugin: bool,
    /// Whether the tasks are running rather than pending.
    pub(crate) running: bool,
}

const fn pending(nodes: u64, services: u64, needs_plugin: bool) -> Shape {
    Shape {
        nodes,
        services,
        replicas: 1,
        needs_plugin,
        running: false,
    }
}

/// The shapes of swarmkit's scheduler benchmark, with one service per task.
pub(crate) const PENDING: &[Shape] = &[
    pending(1_000, 1_000, false),
    pending(1_000, 10_000, false),
    pending(1_000, 100_000, false),
    pending(100_000, 100_000, false),
    pending(100_000, 1_000_000, false),
    pending(1_000, 1_000, true),
    pending(1_000, 10_000, true),
    pending(1_000, 100_000, true),
    pending(100_000, 100_000, true),
    pending(100_000, 1_000_000, true),
];

/// Swarms with running services.
pub(crate) const LARGE: Shape = Shape {
    nodes: 10_000,
    services: 1_000,
    replicas: 1_000,
    needs_plugin: false,
    running: true,
};
pub(crate) const SMALL: Shape = Shape {
    nodes: 1_000,
    services: 1_000,
    replicas: 100,
    needs_plugin: false,
    running: true,
};

impl fmt::Display for Shape {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} nodes, {} tasks", self.nodes, self.tasks())?;
        if self.replicas > 1 {
            write!(out, " of {} services", self.services)?;
        }
        if self.needs_plugin {
            write!(out, " that need a plugin")
        } else {
            Ok(())
        }
    }
}

/// The name of the plugin, and of the network that needs it.
const PLUGIN: &str = "bridge";
const NOW: Timestamp = Timestamp(1_000_000_000);

impl Shape {
    pub(crate) fn tasks(&self) -> u64 {
        self.services * self.replicas
    }

    /// Builds the store, with all nodes ready.
    pub(crate) fn tables(&self) -> Tables {
        let mut pending_state = PendingState::new(Tables::default(), 10, NOW);
        pending_state.put(cluster());
        self.fill(&mut pending_state);
        pending_state.tables().clone()
    }

    /// Adds the swarm's nodes, services and tasks.
    pub(crate) fn fill(&self, pending_state: &mut PendingState) {
        if self.needs_plugin && pending_state.tables().network_named(PLUGIN).is_none() {
            let spec = NetworkSpec {
                name: PLUGIN.to_owned(),
                driver: NetworkDriver::Bridge,
                ..NetworkSpec::default()
            };
            let (meta, subnet, extra_subnets, vni) = Default::default();
            pending_state.put(Network {
                id: NetworkId::from_random(4),
                meta,
                spec,
                subnet,
                extra_subnets,
                vni,
            });
        }
        for number in 0..self.nodes {
            pending_state.put(node(number));
        }
        for number in 0..self.services {
            let service = self.service(number);
            let id = service.id;
            pending_state.put(service);
            for slot in 1..=self.replicas {
                let task = self.task(pending_state.tables(), id, number * self.replicas + slot);
                pending_state.put(task);
            }
            if number.is_multiple_of(1000) {
                pending_state.prepare();
                pending_state.take_changes();
            }
        }
        pending_state.prepare();
    }

    fn service(&self, number: u64) -> Service {
        let mut spec = ServiceSpec {
            name: format!("service{number}"),
            ..ServiceSpec::default()
        };
        spec.task.container.image = "registry.example/web:1".to_owned();
        spec.mode = ServiceMode::Replicated {
            replicas: self.replicas,
        };
        if self.needs_plugin {
            let (aliases, driver_options) = Default::default();
            spec.task.networks.push(NetworkAttachmentSpec {
                target: PLUGIN.to_owned(),
                aliases,
                driver_options,
            });
        }
        Service {
            id: ServiceId::from_random(scattered(2, number)),
            meta: Meta::default(),
            spec,
            spec_version: Version(10),
            previous_spec: None,
            is_spec_repeated: false,
            is_held: false,
            canary: None,
            scale: None,
            previous_spec_version: None,
            endpoint: Endpoint::default(),
            update_status: None,
            cron_state: None,
            job_iteration: None,
        }
    }

    fn task(&self, tables: &Tables, service: ServiceId, number: u64) -> Task {
        let node = self
            .running
            .then(|| NodeId::from_random(scattered(1, number % self.nodes)));
        let state = if self.running {
            TaskState::Running
        } else {
            TaskState::Pending
        };
        let stored = tables.service(service).unwrap();
        Task {
            id: TaskId::from_random(scattered(3, number)),
            meta: Meta {
                created_at: NOW,
                ..Meta::default()
            },
            spec: tables.shared_spec(service, Version(10)).unwrap(),
            spec_version: Version(10),
            service,
            service_name: stored.spec.name.clone(),
            service_labels: BTreeMap::new(),
            slot: (number - 1) % self.replicas + 1,
            node,
            status: TaskStatus {
                container_id: self.running.then(|| format!("{number:064x}")),
                pid: self.running.then_some(4711),
                ..TaskStatus::new(
                    state,
                    if self.running {
                        "started"
                    } else {
                        "pending task scheduling"
                    },
                    NOW,
                )
            },
            desired: TaskState::Running,
            host_ports: Vec::new(),
            attachments: Vec::new(),
            job_iteration: None,
            failures: 0,
            generic: GenericResources::default(),
        }
    }
}

fn cluster() -> Cluster {
    Cluster {
        id: ClusterId::from_random(1),
        meta: Meta::default(),
        spec: ClusterSpec::default(),
        root_ca: RootCa::default(),
        join_tokens: JoinTokens {
            worker: Sensitive::default(),
            manager: Sensitive::default(),
        },
        default_address_pool: Vec::new(),
        subnet_size: 24,
        data_path_port: 4789,
        format_version: Default::default(),
        has_volume_records: false,
        user_ca: None,
        restored_at: None,
        recovery: None,
        routes: Default::default(),
        unlock_key: None,
    }
}

fn node(number: u64) -> Node {
    let name = if number.is_multiple_of(3) { PLUGIN } else { "overlay" }.to_owned();
    Node {
        id: NodeId::from_random(scattered(1, number)),
        meta: Meta {
            created_at: NOW,
            ..Meta::default()
        },
        spec: NodeSpec {
            role: Role::Worker,
            availability: Availability::Active,
            ..NodeSpec::default()
        },
        role: Role::Worker,
        description: NodeDescription {
            hostname: format!("host{number}"),
            resources: ResourceReservations {
                nano_cpus: 64_000_000_000,
                memory_bytes: 1 << 40,
            },
            plugins: vec![Plugin {
                kind: "Network".to_owned(),
                name,
            }],
            ..NodeDescription::default()
        },
        status: NodeStatus {
            state: NodeState::Ready,
            message: String::new(),
            address: String::new(),
            since: NOW,
            leased_until: NOW,
            departure: None,
            was_shut_down: false,
            pressure: Default::default(),
        },
        manager: None,
        data_path_address: String::new(),
        ingress_address: None,
        attachments: BTreeMap::default(),
        has_recorded_volumes: false,
    }
}

/// Returns a deterministic ID that looks random (splitmix64, twice).
fn scattered(kind: u64, number: u64) -> u128 {
    let mix = |seed: u64| {
        let mut value = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        value ^ (value >> 31)
    };
    (u128::from(mix(number * 4 + kind)) << 64) | u128::from(mix((number * 4 + kind) ^ 0x5555_5555))
}
