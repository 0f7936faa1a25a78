//! The networks of one host as the daemon uses them: [`HostNetworks`].
//!
//! This module keeps the local networks that users create (`docker network create`), and starts the network actor and
//! the DNS resolver when either scope first needs them. `endpoints` connects standalone containers, `attachments` gets
//! their addresses on overlay networks, and `swarm` is the agent's interface to the swarm scope.
//!
//! A network is stored on disk before it is created in the kernel. The default bridge is created only when a standalone
//! container or a local network needs it, when it is inspected, or when the daemon has bridge settings.
//!
//! A *scope* is one of the two sets of networks that the actor keeps: the local scope has the default bridge and the
//! local networks, and the swarm scope has the overlay networks.

mod attachments;
mod container;
mod driver_options;
mod endpoints;
mod error;
mod ports;
mod spec;
mod store;
mod swarm;

pub use attachments::RequestedAttachments;
pub use container::{ContainerEndpoint, ContainerInterface, ContainerRef, EndpointConfig};
pub use driver_options::{ignored_options, supports_option};
pub use error::HostNetworkError;
pub use ports::PortRequest;
pub use spec::{LocalNetworkRecord, LocalNetworkSpec};
pub use swarm::SwarmNetworks;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use shoal_proto::model::{AssignmentSet, Cidr, Id, NetworkId, PortProtocol, Timestamp};
use shoal_spawn::spawn_blocking;
use tokio::sync::{OnceCell, watch};

use crate::resolver::{LocalNames, Resolver};
use crate::{
    AttachmentNetwork, BridgeSettings, DnsSockets, LocalSubnet, MacAddress, NetworkActor, NetworkConfig, NetworkError,
    Networks,
};
use attachments::Attachments;
use driver_options::DriverOptions;
use spec::random_ipv6_subnet;
use store::Records;

/// The values of the `ipv4` argument with which functions select an IP version.
const IPV4: bool = true;
const IPV6: bool = false;

/// The networks of this host. Clones share the same state.
#[derive(Debug, Clone)]
pub struct HostNetworks {
    inner: Arc<Inner>,
}

/// A local network and the containers connected to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNetworkView {
    pub record: LocalNetworkRecord,
    /// By container ID.
    pub members: BTreeMap<String, LocalMember>,
}

/// A standalone container on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalMember {
    /// Its DNS names on the network. The first is the container's name.
    pub names: Vec<String>,
    /// Its address, with the network's prefix length.
    pub address: Cidr,
    /// Its IPv6 address on a dual-stack network.
    pub ipv6: Option<Cidr>,
    /// The MAC address, if the user specified one.
    pub mac: Option<MacAddress>,
}

/// A network event for `docker events`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkEvent {
    /// `create`, `destroy`, `connect` or `disconnect`.
    pub action: &'static str,
    /// The network's ID, or `bridge`.
    pub id: String,
    pub attributes: BTreeMap<String, String>,
}

struct Inner {
    file: PathBuf,
    config: NetworkConfig,
    on_event: Box<dyn Fn(NetworkEvent) + Send + Sync>,
    /// Held while a network is created, so that concurrent requests get different subnets.
    creating: tokio::sync::Mutex<()>,
    running: OnceCell<Running>,
    local: OnceCell<LocalScope>,
    attachments: Attachments,
    /// Never held across an await.
    state: Mutex<State>,
}

/// The network actor and the DNS resolver, which serve both scopes.
#[derive(Debug)]
struct Running {
    actor: NetworkActor,
    resolver: Resolver,
}

#[derive(Debug)]
struct LocalScope {
    networks: Networks,
    /// The default bridge's name, subnet and gateway address.
    bridge: (String, Cidr, Cidr),
}

#[derive(Debug, Default)]
struct State {
    networks: Records,
    members: BTreeMap<AttachmentNetwork, BTreeMap<String, LocalMember>>,
    /// Containers that are on the default bridge only because they need a gateway.
    gateway_users: BTreeSet<String>,
    /// The fixed addresses of the containers that run or will be restarted.
    fixed_addresses: BTreeMap<String, Vec<(AttachmentNetwork, IpAddr)>>,
    /// The ports of the routing mesh, with the name of the service that publishes each.
    service_ports: BTreeMap<(PortProtocol, u16), String>,
}

impl HostNetworks {
    /// Reads the stored networks. This creates nothing in the kernel. `assignments` carries the agent's latest
    /// assignments, which contain the addresses of standalone containers on overlay networks.
    ///
    /// # Errors
    /// Fails if the file of local networks cannot be read.
    pub fn open(
        data_root: &Path,
        config: NetworkConfig,
        assignments: watch::Sender<Arc<AssignmentSet>>,
        on_event: impl Fn(NetworkEvent) + Send + Sync + 'static,
    ) -> Result<Self, HostNetworkError> {
        let file = data_root.join("network/local-networks.json");
        let inner = Inner {
            state: Mutex::new(State {
                networks: store::load(&file)?,
                ..State::default()
            }),
            file,
            config,
            on_event: Box::new(on_event),
            creating: tokio::sync::Mutex::new(()),
            running: OnceCell::new(),
            local: OnceCell::new(),
            attachments: Attachments::new(assignments),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Creates the default bridge now if the daemon's bridge settings differ from the defaults.
    ///
    /// # Errors
    /// Fails if the settings cannot be applied, which should stop the daemon from starting.
    pub async fn apply_bridge_settings(&self) -> Result<(), HostNetworkError> {
        // `--bridge none` alone is no reason to create the bridge.
        let defaults = BridgeSettings {
            has_default_network: self.settings().has_default_network,
            ..BridgeSettings::default()
        };
        if *self.settings() != defaults {
            self.local().await?;
        }
        Ok(())
    }

    #[must_use]
    pub fn settings(&self) -> &BridgeSettings {
        &self.inner.config.bridges
    }

    /// Creates the default bridge unless it exists.
    ///
    /// # Errors
    /// Fails if no subnet is free or the kernel rejects a step.
    pub async fn ensure_bridge(&self) -> Result<(), HostNetworkError> {
        self.local().await.map(drop)
    }

    /// All local networks, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<LocalNetworkView> {
        let state = self.state();
        let mut all: Vec<LocalNetworkView> = state.networks.values().map(|record| state.view(record)).collect();
        all.sort_by(|left, right| left.record.spec.name.cmp(&right.record.spec.name));
        all
    }

    /// Finds a local network by ID, name or ID prefix.
    ///
    /// # Errors
    /// Fails if no network or more than one matches.
    pub fn find(&self, reference: &str) -> Result<LocalNetworkView, HostNetworkError> {
        let state = self.state();
        let exact = state
            .networks
            .values()
            .find(|candidate| candidate.id.to_string() == reference || candidate.spec.name == reference);
        if let Some(record) = exact {
            return Ok(state.view(record));
        }
        let has_prefix =
            |candidate: &&LocalNetworkRecord| !reference.is_empty() && candidate.id.to_string().starts_with(reference);
        let mut found = state.networks.values().filter(has_prefix);
        match (found.next(), found.next()) {
            (Some(record), None) => Ok(state.view(record)),
            (Some(_), Some(_)) => Err(HostNetworkError::Ambiguous(reference.to_owned())),
            (None, _) => Err(HostNetworkError::NotFound(reference.to_owned())),
        }
    }

    /// The containers on the default bridge, by ID.
    #[must_use]
    pub fn bridge_members(&self) -> BTreeMap<String, LocalMember> {
        self.state()
            .members
            .get(&AttachmentNetwork::Bridge)
            .cloned()
            .unwrap_or_default()
    }

    /// The default bridge's name, subnet and gateway address, or `None` if it has not been needed yet.
    #[must_use]
    pub fn bridge(&self) -> Option<(String, Cidr, Cidr)> {
        self.inner.local.get().map(|local| local.bridge.clone())
    }

    /// Creates a local network. An automatically chosen subnet avoids `taken`, the host's routes and the other
    /// networks.
    ///
    /// # Errors
    /// Fails if the name is in use, a field is invalid or no subnet is free. Nothing is left behind.
    pub async fn create(
        &self,
        spec: LocalNetworkSpec,
        taken: Vec<Cidr>,
    ) -> Result<LocalNetworkRecord, HostNetworkError> {
        spec.check_name_and_flags()?;
        let _creating = self.inner.creating.lock().await;
        let is_name_taken = self
            .state()
            .networks
            .values()
            .any(|existing| existing.spec.name == spec.name);
        if is_name_taken {
            return Err(HostNetworkError::NameTaken(spec.name));
        }
        let spec = match &spec.config_from {
            Some(name) => spec.with_config(&self.config_only_network(name)?)?,
            None => spec,
        };
        let id = NetworkId::from_random(rand::random());
        if spec.config_only {
            let record = LocalNetworkRecord::new(id, now(), spec, &[]);
            self.update_records(|networks| networks.insert(id, record.clone()))?;
            self.publish("create", AttachmentNetwork::Local(id), None);
            return Ok(record);
        }
        // Reject invalid options before `local` creates the default bridge.
        DriverOptions::parse(&spec)?;
        let local = &self.local().await?.networks;
        let subnets = self.choose_subnets(local, &spec, taken).await?;
        let record = LocalNetworkRecord::new(id, now(), spec, &subnets);
        let desired = record.desired()?;
        self.update_records(|networks| networks.insert(id, record.clone()))?;
        if let Err(error) = local.ensure_local(desired).await {
            self.update_records(|networks| networks.remove(&id))?;
            return Err(error.into());
        }
        self.publish("create", AttachmentNetwork::Local(id), None);
        Ok(record)
    }

    /// Returns a new network's subnets: those in `spec`, and a new one for each IP version that still needs one.
    async fn choose_subnets(
        &self,
        local: &Networks,
        spec: &LocalNetworkSpec,
        taken: Vec<Cidr>,
    ) -> Result<Vec<LocalSubnet>, NetworkError> {
        let taken = [taken, self.subnets()].concat();
        let ipv4 = if spec.needs_subnet(IPV4) {
            Some(local.free_subnet(IPV4, taken.clone()).await?)
        } else {
            None
        };
        let has_ipv6_pools = !self.inner.config.bridges.pools(IPV6).is_empty();
        let ipv6 = if !spec.needs_subnet(IPV6) {
            None
        } else if has_ipv6_pools {
            Some(local.free_subnet(IPV6, taken).await?)
        } else {
            Some(random_ipv6_subnet(rand::random()))
        };
        Ok(spec.subnets(ipv4, ipv6))
    }

    /// Removes a local network.
    ///
    /// # Errors
    /// Fails if it does not exist, or if a container or another network uses it.
    pub async fn remove(&self, reference: &str) -> Result<LocalNetworkRecord, HostNetworkError> {
        let LocalNetworkView { record, members } = self.find(reference)?;
        if !members.is_empty() {
            let user = |(id, member): (&String, &LocalMember)| {
                let name = member.names.first().map_or("", String::as_str);
                format!("name:{name:?} id:\"{id:.12}\"")
            };
            let users: Vec<String> = members.iter().map(user).collect();
            return Err(HostNetworkError::InUse {
                network: record.spec.name,
                users: users.join(", "),
            });
        }
        if record.spec.config_only {
            self.check_config_unused(&record.spec.name)?;
        } else {
            self.local().await?.networks.remove_local(record.id).await?;
        }
        // The event takes its name and driver from the record, so report it before removing that.
        self.publish("destroy", AttachmentNetwork::Local(record.id), None);
        self.update_records(|networks| networks.remove(&record.id))?;
        Ok(record)
    }

    /// Fails if a network takes its settings from the config-only network `name`.
    fn check_config_unused(&self, name: &str) -> Result<(), HostNetworkError> {
        for record in self.state().networks.values() {
            if record.spec.config_from.as_deref() == Some(name) {
                let user = &record.spec.name;
                let reason = format!("configuration network {name:?} is in use by network {user}: remove that first");
                return Err(HostNetworkError::Configuration(reason));
            }
        }
        Ok(())
    }

    /// The name of a network, or `None` if this host does not know it.
    #[must_use]
    pub fn name_of(&self, network: AttachmentNetwork) -> Option<String> {
        match network {
            AttachmentNetwork::Bridge => Some("bridge".to_owned()),
            AttachmentNetwork::Local(id) => self.state().networks.get(&id).map(|record| record.spec.name.clone()),
            AttachmentNetwork::Overlay(id) => self.inner.attachments.name_of(id),
        }
    }

    fn config_only_network(&self, name: &str) -> Result<LocalNetworkSpec, HostNetworkError> {
        match self.state().networks.values().find(|record| record.spec.name == name) {
            Some(record) if record.spec.config_only => Ok(record.spec.clone()),
            Some(_) => Err(HostNetworkError::Configuration(format!(
                "{name:?} is not a configuration network"
            ))),
            None => Err(HostNetworkError::Configuration(format!(
                "configuration network {name:?} does not exist on this host: create it with `network create --config-only`"
            ))),
        }
    }

    /// The subnets of all stored networks.
    fn subnets(&self) -> Vec<Cidr> {
        self.state()
            .networks
            .values()
            .flat_map(LocalNetworkRecord::subnets)
            .map(|part| part.subnet)
            .collect()
    }

    /// Reports a network event for `docker events`.
    fn publish(&self, action: &'static str, network: AttachmentNetwork, container: Option<&str>) {
        let (id, driver) = match network {
            AttachmentNetwork::Bridge => ("bridge".to_owned(), "bridge"),
            AttachmentNetwork::Overlay(id) => (id.to_string(), "overlay"),
            AttachmentNetwork::Local(id) => {
                let driver = self.state().networks.get(&id).map(|record| record.spec.driver.name());
                (id.to_string(), driver.unwrap_or("bridge"))
            }
        };
        let mut attributes = BTreeMap::from([("type".to_owned(), driver.to_owned())]);
        if let Some(name) = self.name_of(network) {
            attributes.insert("name".to_owned(), name);
        }
        if let Some(container) = container {
            attributes.insert("container".to_owned(), container.to_owned());
        }
        (self.inner.on_event)(NetworkEvent { action, id, attributes });
    }

    /// The containers' DNS sockets.
    #[must_use]
    pub fn dns_sockets(&self) -> &DnsSockets {
        &self.inner.config.dns_sockets
    }

    /// Gives the resolver a container's current names on local networks.
    fn update_dns(&self, container: &str) {
        let Some(running) = self.inner.running.get() else {
            return;
        };
        let state = self.state();
        // As in Docker, the default bridge has no DNS names. Names on overlay networks come from the managers.
        let mut names = Vec::new();
        for record in state.networks.values() {
            let members = state.members.get(&AttachmentNetwork::Local(record.id));
            let Some(member) = members.and_then(|members| members.get(container)) else {
                continue;
            };
            let addresses = std::iter::once(member.address)
                .chain(member.ipv6)
                .map(|cidr| cidr.address)
                .collect();
            names.push(LocalNames {
                network: record.id,
                network_name: record.spec.name.clone(),
                names: member.names.clone(),
                addresses,
            });
        }
        running.resolver.set_local_names(container, names);
    }

    /// Starts the actor and the resolver on first use.
    async fn running(&self) -> Result<&Running, NetworkError> {
        let start = async || {
            let config = self.inner.config.clone();
            let actor = spawn_blocking(move || NetworkActor::start(config)).await;
            let actor = actor.map_err(|_| NetworkError::Stopped)??;
            Ok(Running {
                actor,
                resolver: Resolver::spawn(self.inner.config.nameservers.clone()),
            })
        };
        self.inner.running.get_or_try_init(start).await
    }

    /// Opens the local scope on first use, and creates the stored networks in it.
    async fn local(&self) -> Result<&LocalScope, HostNetworkError> {
        self.inner.local.get_or_try_init(|| self.open_local()).await
    }

    async fn open_local(&self) -> Result<LocalScope, HostNetworkError> {
        let networks = self.running().await?.actor.open_local(self.subnets()).await?;
        let records: Vec<LocalNetworkRecord> = self.state().networks.values().cloned().collect();
        for record in records.into_iter().filter(|record| !record.spec.config_only) {
            let created = match record.desired() {
                Ok(desired) => networks.ensure_local(desired).await.map_err(HostNetworkError::from),
                Err(error) => Err(error),
            };
            if let Err(error) = created {
                tracing::warn!(
                    network = record.spec.name,
                    error = &error as &dyn std::error::Error,
                    "failed to create a local network; its containers cannot start"
                );
            }
        }
        Ok(LocalScope {
            bridge: networks.bridge().await?,
            networks,
        })
    }

    /// Changes the stored networks, on disk first.
    fn update_records<T>(&self, change: impl FnOnce(&mut Records) -> T) -> Result<(), HostNetworkError> {
        let mut state = self.state();
        let mut networks = state.networks.clone();
        change(&mut networks);
        store::save(&self.inner.file, &networks)?;
        state.networks = networks;
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn view(&self, record: &LocalNetworkRecord) -> LocalNetworkView {
        let members = self
            .members
            .get(&AttachmentNetwork::Local(record.id))
            .cloned()
            .unwrap_or_default();
        LocalNetworkView {
            record: record.clone(),
            members,
        }
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Inner")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

fn now() -> Timestamp {
    Timestamp(0) + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
