//! The assignments that the leader sends to a worker (a full set, then diffs), and the task reports that the worker
//! sends back.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    AttachmentId, Cidr, DataJobAssignment, DataJobId, EndpointDigest, FloatingRole, IpamConfig, Listening,
    LocalNetwork, MoveAssignment, MoveId, NetworkId, NetworkSpec, NodeId, PeerTable, PerHost, PortConfig,
    RecordedVolume, RouteDiff, RouteTable, SecretOrConfigId, SecretOrConfigKind, SensitiveBytes, ServiceId,
    StandaloneAttachment, Task, TaskId, TaskStatus, TemplateDriver, TunnelKey, VolumeAssignment, VolumeId,
};

/// Sequence number of the assignment sets within one session, starting at 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Revision(pub u64);

/// A worker's complete desired state. Excludes secrets and configs, which the worker must not store on disk.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AssignmentSet {
    pub tasks: BTreeMap<TaskId, Arc<TaskAssignment>>,
    /// The networks needed by the worker's tasks and published ports.
    pub networks: BTreeMap<NetworkId, NetworkAssignment>,
    /// The endpoints of other nodes on those networks, by network and node. Excludes this worker.
    pub peers: PeerTable,
    /// Services with published ports, and their backends.
    pub services: BTreeMap<ServiceId, Arc<ServiceEndpoints>>,
    /// Service discovery records for the networks in `networks`.
    #[serde(rename = "names")]
    pub discovery: BTreeMap<(NetworkId, ServiceId), Arc<NetworkService>>,
    /// Tasks on this worker to which no node sends new connections any more, so they can be stopped.
    pub drained: BTreeMap<TaskId, Drained>,
    /// The managers' copy of the overlay attachments of this worker's standalone containers.
    #[serde(rename = "guests")]
    pub attachments: BTreeMap<AttachmentId, StandaloneAttachment>,
    /// Names of the networks that standalone containers may join.
    pub attachable: BTreeMap<NetworkId, String>,
    /// The pinned references of the images of which this worker keeps a spare copy. They come from
    /// [`ImagePlan::keep`](super::ImagePlan::keep), and diffs leave them unchanged.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_images: BTreeSet<String>,
    /// The volumes on this worker that services have written or mount, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub local_volumes: BTreeMap<String, RecordedVolume>,
}

/// Every node has acknowledged that the task is out of load balancing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drained {
    /// The Raft log index at which the task was removed from load balancing.
    pub index: u64,
}

/// A task assigned to a worker. Its `status` is not kept current, because the worker is the source of that status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskAssignment {
    /// The task as it was stored when its spec, desired state or addresses last changed.
    pub task: Task,
    /// The task's host-local networking, which the managers derive from its spec.
    pub local_network: LocalNetwork,
    /// The task's attachments to node-local networks.
    #[serde(default)]
    pub per_host: Vec<HostAttachment>,
    /// The image that a rollback of the task's service would use. The node must not garbage-collect it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_image: Option<String>,
    /// The images that the mounts would need after a rollback. The node must not garbage-collect them either.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rollback_mount_images: Vec<String>,
    /// The task may have failed over to a standby copy, so the node must not start it from saved assignments.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_standby: bool,
    /// The node reports its CPU use and its anonymous volumes, for autoscaling.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reports_cpu: bool,
    /// The node reports the task's CPU use and blocked sockets, because a site that needs it fails or is slow. An older
    /// worker ignores this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reports_activity: bool,
    /// Set if the task's service has routes. An older worker ignores it, and waits only briefly for their ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route_check: Option<RouteCheck>,
    /// The task is draining, and a proxy still has requests open to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_open_requests: bool,
    /// The task continues the container that its slot had last, which was on this node, and so keeps its files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inherits_files: bool,
    /// The swarm is a drill, so the task may connect only to other tasks. An older worker is sent no such task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blocks_egress: bool,
}

impl TaskAssignment {
    /// Returns the images that the task needs, and those that a rollback would need.
    pub fn images(&self) -> impl Iterator<Item = &String> {
        self.task
            .spec
            .container
            .images()
            .chain(&self.rollback_image)
            .chain(&self.rollback_mount_images)
    }
}

/// What a routed task must do before it is ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteCheck {
    /// The ports of the service's current routes.
    pub ports: BTreeSet<u16>,
    /// The task fails if one of the ports stays closed for this long. `None` waits without a limit.
    pub limit: Option<Duration>,
    /// The process that has been reported as ready, and so stays ready across a restart of the daemon.
    pub ready_pid: Option<i32>,
}

/// A task's attachment to a network of which each node has its own instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostAttachment {
    pub network: NetworkId,
    pub name: String,
    /// How this node creates its instance of the network.
    #[serde(rename = "made")]
    pub config: PerHost,
    /// The network has no external connectivity.
    pub internal: bool,
    /// The network's addresses and options, if `config` names no config-only network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec: Option<Box<NetworkSpec>>,
}

/// A secret or config referenced by one of the worker's tasks. A value from a secret driver is sent under the ID from
/// [`SecretOrConfigId::for_task`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretOrConfigAssignment {
    pub kind: SecretOrConfigKind,
    /// The content, or its template.
    pub data: SensitiveBytes,
    /// The template driver that renders `data`. `None` means that `data` is the content.
    pub template: Option<TemplateDriver>,
    /// Why the data is not available yet, and how to fix that.
    #[serde(default)]
    #[serde(rename = "lacking")]
    pub unavailable_reason: Option<String>,
}

/// A network that a worker needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAssignment {
    pub name: String,
    /// Whether this is the routing mesh's ingress network.
    pub ingress: bool,
    /// The network's only or first subnet; see [`Network`](super::Network).
    pub subnet: Cidr,
    /// The remaining subnets.
    #[serde(default)]
    #[serde(rename = "further_subnets")]
    pub extra_subnets: Vec<Cidr>,
    /// The VXLAN network identifier.
    pub vni: u32,
    /// The UDP port for overlay traffic.
    pub data_path_port: u16,
    /// This worker's own address on the network. Only the ingress network needs one.
    pub node_address: Option<Cidr>,
    /// The container MTU in bytes, if the user set one.
    pub mtu: Option<u32>,
    /// Containers that are on no other network have no external connectivity.
    pub internal: bool,
    /// Traffic between nodes goes only through the encrypted tunnel.
    #[serde(default)]
    pub encrypted: bool,
    /// The subnets that the user configured. Only `network inspect` reads them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ipam: Vec<IpamConfig>,
}

impl NetworkAssignment {
    /// Returns all subnets, IPv4 first.
    pub fn subnets(&self) -> impl Iterator<Item = Cidr> {
        std::iter::once(self.subnet).chain(self.extra_subnets.iter().copied())
    }
}

/// The endpoints that one host has on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerEndpoints {
    /// The destination for overlay traffic to these endpoints.
    pub host: IpAddr,
    /// The endpoint addresses, including the host's own.
    pub addresses: Vec<IpAddr>,
    /// The host's own address. Set only on the ingress network.
    #[serde(default)]
    #[serde(rename = "own")]
    pub node_address: Option<IpAddr>,
    /// The host's public tunnel keys, with the active one first. Set only on encrypted networks.
    #[serde(default)]
    pub tunnel_keys: Vec<TunnelKey>,
    /// The host's tunnel keeps running while its daemon is away. Set only on encrypted networks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_tunnel: bool,
    /// DNS names of the host's standalone containers, by address.
    #[serde(default)]
    #[serde(rename = "guests")]
    pub standalone_names: BTreeMap<IpAddr, Vec<String>>,
}

/// Leaves out `keeps_tunnel`, because nodes before format version 15 must compute the same [`EndpointDigest`].
impl Hash for PeerEndpoints {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            host,
            addresses,
            node_address,
            tunnel_keys,
            keeps_tunnel: _,
            standalone_names,
        } = self;
        (host, addresses, node_address, tunnel_keys, standalone_names).hash(state);
    }
}

/// A service with published ports, and its backends.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServiceEndpoints {
    pub name: String,
    /// Ingress-mode ports, with all port numbers allocated. In a diff, an empty list means that they are unchanged.
    pub ports: Vec<PortConfig>,
    /// Running tasks.
    pub backends: BTreeMap<TaskId, ServiceBackend>,
}

/// A running task that serves a service's published ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServiceBackend {
    /// The task's address on the ingress network.
    pub address: IpAddr,
    pub node: NodeId,
    /// The address families on which the task accepts connections.
    #[serde(default)]
    pub listening: Listening,
}

/// The load-balancing and DNS state that a host's kernel and resolver should apply together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceSet {
    /// Services with published ports.
    pub published: BTreeMap<ServiceId, Arc<ServiceEndpoints>>,
    /// Service discovery records for this host's networks.
    #[serde(rename = "names")]
    pub discovery: BTreeMap<(NetworkId, ServiceId), Arc<NetworkService>>,
    /// DNS names of the standalone containers on those networks.
    #[serde(rename = "guests")]
    pub standalone_names: BTreeMap<(NetworkId, IpAddr), Vec<String>>,
    /// The HTTP routes, or `None` until a manager has sent them. Until then, a running proxy keeps its earlier routes.
    #[serde(skip)]
    pub routes: Option<RouteTable>,
}

impl ServiceSet {
    /// Returns whether new connections to `service` can reach `task`.
    #[must_use]
    pub fn routes_to(&self, service: ServiceId, task: TaskId) -> bool {
        let is_published = || {
            self.published
                .get(&service)
                .is_some_and(|service| service.backends.contains_key(&task))
        };
        let is_routed = || {
            self.routes
                .as_ref()
                .is_some_and(|routes| routes.routes_to(service, task))
        };
        let is_discoverable = || {
            self.discovery
                .iter()
                .any(|((_, id), entry)| *id == service && entry.tasks.contains_key(&task))
        };
        is_published() || is_routed() || is_discoverable()
    }
}

/// A service's discovery record on one network: its DNS names and what they resolve to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkService {
    pub name: String,
    /// Additional DNS names on this network.
    pub aliases: Vec<String>,
    /// The virtual IP that the names resolve to. `None` means that they resolve to the task addresses.
    pub vip: Option<IpAddr>,
    /// Running tasks.
    pub tasks: BTreeMap<TaskId, NetworkTask>,
    /// Tasks that are not running or not healthy yet. Their own names resolve, but they get no load-balanced traffic.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub starting: BTreeMap<TaskId, NetworkTask>,
    /// As in Compose, the names resolve to the addresses of `tasks`. They resolve to `vip` only while there are none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resolves_to_tasks: bool,
}

/// Omits `starting` and `resolves_to_tasks`, which older nodes lack, so that nodes of every format version compute the
/// same [`EndpointDigest`].
impl Hash for NetworkService {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            name,
            aliases,
            vip,
            tasks,
            starting: _,
            resolves_to_tasks: _,
        } = self;
        (name, aliases, vip, tasks).hash(state);
    }
}

/// A running task's discovery record on one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkTask {
    /// `service.slot.id`.
    pub name: String,
    /// The hostname, unless it is the short ID of the task's container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// From [`Task::compose_name`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compose_name: Option<String>,
    /// The task's container is not being started yet. It has a record only so that its hostname resolves.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_preparing: bool,
    /// The task's address on this network.
    pub address: IpAddr,
    pub node: NodeId,
    /// The address families on which the task accepts connections.
    #[serde(default)]
    pub listening: Listening,
}

/// Omits `compose_name` and `is_preparing`, so that nodes of every format version compute the same
/// [`EndpointDigest`].
impl Hash for NetworkTask {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            name,
            hostname,
            address,
            node,
            listening,
            compose_name: _,
            is_preparing: _,
        } = self;
        (name, hostname, address, node, listening).hash(state);
    }
}

/// The changes between two assignment sets, or a full set if `base` is zero.
///
/// In each map, a `None` value removes the entry.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AssignmentDiff {
    /// The revision that this diff applies to. Zero means that the diff is a full set.
    pub base: Revision,
    /// The revision after applying this diff.
    pub result: Revision,
    pub tasks: BTreeMap<TaskId, Option<Arc<TaskAssignment>>>,
    pub networks: BTreeMap<NetworkId, Option<NetworkAssignment>>,
    pub peers: BTreeMap<(NetworkId, NodeId), Option<Arc<PeerEndpoints>>>,
    pub services: BTreeMap<ServiceId, Option<Arc<ServiceEndpoints>>>,
    #[serde(rename = "names")]
    pub discovery: BTreeMap<(NetworkId, ServiceId), Option<Arc<NetworkService>>>,
    pub drained: BTreeMap<TaskId, Option<Drained>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub local_volumes: BTreeMap<String, Option<RecordedVolume>>,
    /// Changes that concern standalone containers.
    #[serde(rename = "guests")]
    pub attachments: Box<AttachmentDiff>,
    /// Secrets and configs referenced by tasks. They are not part of [`AssignmentSet`], so the caller must take them
    /// out before applying the diff.
    #[serde(rename = "payloads")]
    pub secrets_and_configs: BTreeMap<SecretOrConfigId, Option<Arc<SecretOrConfigAssignment>>>,
    /// Cluster volumes. They contain secrets, so they are not part of [`AssignmentSet`] either.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<VolumeId, Option<Arc<VolumeAssignment>>>,
    /// The moves that wait for this node. They are not part of [`AssignmentSet`], because a node must not act on a saved
    /// phase.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub moves: BTreeMap<MoveId, Option<Arc<MoveAssignment>>>,
    /// The node's backup and standby jobs. Like moves, they are not part of [`AssignmentSet`], and so are never saved.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub data_jobs: BTreeMap<DataJobId, Option<Arc<DataJobAssignment>>>,
    /// The node's role for each floating address. The roles are not part of [`AssignmentSet`], because another node may
    /// hold an address after this one has rebooted.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub floating: BTreeMap<IpAddr, Option<FloatingRole>>,
    /// The HTTP routes. They contain private keys, so they are not part of [`AssignmentSet`] either.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub routes: RouteDiff,
    /// The Raft log index that the resulting set reflects.
    pub index: u64,
    /// Asks the node to compare its kernel state with this set and report the differences under this request number.
    pub verify: Option<u64>,
}

/// The part of a diff that concerns standalone containers. It is usually empty, so it is boxed separately. A `None`
/// value removes the entry.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AttachmentDiff {
    #[serde(rename = "placed")]
    pub allocated: BTreeMap<AttachmentId, Option<StandaloneAttachment>>,
    pub attachable: BTreeMap<NetworkId, Option<String>>,
}

impl AssignmentDiff {
    /// Returns whether the diff replaces the whole set, instead of changing an earlier revision.
    fn is_full_set(&self) -> bool {
        self.base == Revision(0)
    }

    /// Returns whether the diff changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.is_full_set()
            && self.tasks.is_empty()
            && self.networks.is_empty()
            && self.peers.is_empty()
            && self.services.is_empty()
            && self.discovery.is_empty()
            && self.drained.is_empty()
            && self.local_volumes.is_empty()
            && self.attachments.allocated.is_empty()
            && self.attachments.attachable.is_empty()
            && self.verify.is_none()
            && self.secrets_and_configs.is_empty()
            && self.volumes.is_empty()
            && self.moves.is_empty()
            && self.data_jobs.is_empty()
            && self.floating.is_empty()
            && self.routes.is_empty()
    }

    /// Merges `next` into this diff. `next` must start at this diff's resulting revision.
    pub fn extend(&mut self, next: Self) {
        let Self {
            base: _,
            result,
            tasks,
            networks,
            peers,
            services,
            discovery,
            drained,
            local_volumes,
            attachments,
            secrets_and_configs,
            volumes,
            routes,
            moves,
            data_jobs,
            floating,
            index,
            verify,
        } = next;
        self.result = result;
        self.index = index;
        self.tasks.extend(tasks);
        self.networks.extend(networks);
        self.peers.extend(peers);
        for (id, mut service) in services {
            inherit_ports(&mut service, self.services.get(&id).and_then(Option::as_ref));
            self.services.insert(id, service);
        }
        self.discovery.extend(discovery);
        self.drained.extend(drained);
        self.local_volumes.extend(local_volumes);
        self.attachments.allocated.extend(attachments.allocated);
        self.attachments.attachable.extend(attachments.attachable);
        self.secrets_and_configs.extend(secrets_and_configs);
        self.volumes.extend(volumes);
        self.moves.extend(moves);
        self.data_jobs.extend(data_jobs);
        self.floating.extend(floating);
        self.routes.extend(routes);
        self.verify = verify.or(self.verify);
    }
}

impl AssignmentSet {
    /// Returns the diff from `self`, at revision `base`, to `newer`. If `base` is zero, `self` should be empty.
    #[must_use]
    pub fn difference(&self, newer: &AssignmentSet, base: Revision) -> AssignmentDiff {
        AssignmentDiff {
            base,
            result: Revision(base.0 + 1),
            tasks: map_difference(&self.tasks, &newer.tasks),
            networks: map_difference(&self.networks, &newer.networks),
            peers: map_difference(&self.peers.clone().into(), &newer.peers.clone().into()),
            services: map_difference(&self.services, &newer.services),
            discovery: map_difference(&self.discovery, &newer.discovery),
            drained: map_difference(&self.drained, &newer.drained),
            local_volumes: map_difference(&self.local_volumes, &newer.local_volumes),
            attachments: Box::new(AttachmentDiff {
                allocated: map_difference(&self.attachments, &newer.attachments),
                attachable: map_difference(&self.attachable, &newer.attachable),
            }),
            secrets_and_configs: BTreeMap::new(),
            volumes: BTreeMap::new(),
            moves: BTreeMap::new(),
            data_jobs: BTreeMap::new(),
            floating: BTreeMap::new(),
            routes: BTreeMap::new(),
            index: 0,
            verify: None,
        }
    }

    /// Returns a digest of the load-balancing, discovery and peer state.
    #[must_use]
    pub fn endpoint_digest(&self) -> u64 {
        let services = self.services.iter().map(|(id, service)| (*id, &**service));
        let discovery = self.discovery.iter().map(|(key, service)| (*key, &**service));
        EndpointDigest::compute(
            services,
            discovery,
            self.peers
                .iter()
                .map(|((network, node), peer)| ((network, *node), &**peer)),
        )
    }

    /// Applies a diff. The caller must have checked that `base` is the current revision. A full set replaces this one.
    pub fn apply(&mut self, mut diff: AssignmentDiff) {
        if diff.is_full_set() {
            *self = AssignmentSet {
                kept_images: std::mem::take(&mut self.kept_images),
                ..AssignmentSet::default()
            };
        }
        map_apply(&mut self.tasks, diff.tasks);
        map_apply(&mut self.networks, diff.networks);
        for (key, peer) in diff.peers {
            match peer {
                Some(peer) => self.peers.insert(key, peer),
                None => self.peers.remove(key),
            }
        }
        for (id, service) in &mut diff.services {
            inherit_ports(service, self.services.get(id));
        }
        map_apply(&mut self.services, diff.services);
        map_apply(&mut self.discovery, diff.discovery);
        map_apply(&mut self.drained, diff.drained);
        map_apply(&mut self.local_volumes, diff.local_volumes);
        map_apply(&mut self.attachments, diff.attachments.allocated);
        map_apply(&mut self.attachable, diff.attachments.attachable);
    }
}

/// A task status that a worker observed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TaskReport {
    pub task: TaskId,
    pub status: TaskStatus,
}

/// Completes a diff entry that omits its ports with those of the previous record.
fn inherit_ports(entry: &mut Option<Arc<ServiceEndpoints>>, previous: Option<&Arc<ServiceEndpoints>>) {
    if let (Some(entry), Some(previous)) = (entry, previous)
        && entry.ports.is_empty()
    {
        Arc::make_mut(entry).ports.clone_from(&previous.ports);
    }
}

fn map_difference<K: Ord + Clone, V: PartialEq + Clone>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> BTreeMap<K, Option<V>> {
    let changed = new
        .iter()
        .filter(|(key, value)| old.get(key) != Some(value))
        .map(|(k, v)| (k.clone(), Some(v.clone())));
    let removed = old
        .keys()
        .filter(|key| !new.contains_key(key))
        .map(|key| (key.clone(), None));
    changed.chain(removed).collect()
}

fn map_apply<K: Ord, V>(map: &mut BTreeMap<K, V>, diff: BTreeMap<K, Option<V>>) {
    for (key, value) in diff {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}

#[cfg(test)]
mod tests;
