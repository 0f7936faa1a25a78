//! The networks of this host: kept on disk, made in the kernel, and who is on them by which names.
//!
//! The network thread is started when the first network or container needs it. `endpoints` has containers' interfaces and
//! names. Leaves to `keeper` which containers there are. The lock guards what is known; nothing but the disk is waited for
//! under it.

mod endpoints;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use shoal_network::resolver::{Resolver, Zones};
use shoal_network::{
    AttachmentNetwork, BridgeSettings, LocalMedium, LocalNetwork, MacAddress, NetworkConfig, NetworkError, Networks,
    VirtualService,
};
use shoal_proto::model::{AssignmentSet, Cidr, EndpointOptions, HostAttachment, Id, NetworkId, PortProtocol};
use tokio::sync::{OnceCell, watch};

use super::driver_options::DriverOptions;
use super::files::{load, save};
use super::guests::Guests;
use super::network_spec::drawn_ipv6_subnet;
use super::{LocalNetworkRecord, LocalNetworkSpec, NetworkWish, PersonsError};
use crate::events::{LocalEvent, LocalEventKind, LocalEvents, now};

/// The networks of this host. Clones share them.
#[derive(Debug, Clone)]
pub struct LocalNetworks {
    inner: Arc<Inner>,
}

/// A network and who is on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNetworkView {
    /// What it is.
    pub record: LocalNetworkRecord,
    /// Who is on it, by container id.
    pub members: BTreeMap<String, LocalMember>,
}

/// A container on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalMember {
    /// Its names there; the first is its own.
    pub names: Vec<String>,
    /// Its address and the network's prefix.
    pub address: Cidr,
    /// Its IPv6 address beside that.
    pub beside: Option<Cidr>,
    /// The Ethernet address that a person chose.
    pub mac: Option<MacAddress>,
}

#[derive(Debug)]
struct Inner {
    file: PathBuf,
    exec_root: PathBuf,
    /// The daemon's exec root, of which `exec_root` is a subdirectory.
    daemon_exec_root: PathBuf,
    /// Held while a network is created, so that concurrent requests get different subnets.
    creating: tokio::sync::Mutex<()>,
    events: LocalEvents,
    live: OnceCell<Live>,
    guests: Guests,
    known: Mutex<Known>,
}

/// The network thread and the resolver of those who are on its networks.
#[derive(Debug)]
struct Live {
    networks: Networks,
    resolver: Resolver,
    /// The usual bridge: its name, its addresses, the host's own.
    bridge: (String, Cidr, Cidr),
}

#[derive(Debug, Default)]
struct Known {
    bridges: BridgeSettings,
    networks: BTreeMap<NetworkId, LocalNetworkRecord>,
    members: BTreeMap<AttachmentNetwork, BTreeMap<String, LocalMember>>,
    /// Name servers that containers chose.
    nameservers: BTreeMap<String, Vec<IpAddr>>,
    /// Containers that have the usual bridge for their way out, and did not wish for it.
    led_out: BTreeSet<String>,
    /// What the swarm's networks lead to; `None` until that was told.
    swarm: Option<(Arc<Zones>, Vec<VirtualService>)>,
    /// Ports on which the swarm's services are answered here, and the services' names.
    published: BTreeMap<(PortProtocol, u16), String>,
}

/// The file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Saved {
    networks: Vec<LocalNetworkRecord>,
    /// Apart from those that have addresses, which is what former versions read.
    configurations: Vec<LocalNetworkRecord>,
}

/// Who asks for an endpoint.
#[derive(Debug, Clone, Copy)]
pub(super) struct Asker<'a> {
    pub(super) container: &'a str,
    pub(super) name: &'a str,
}

impl LocalNetworks {
    /// Reads which networks there are.
    pub(super) fn open(
        data_root: &Path,
        exec_root: &Path,
        (events, told): (LocalEvents, watch::Sender<Arc<AssignmentSet>>),
    ) -> Result<Self, PersonsError> {
        let file = data_root.join("network/local-networks.json");
        let saved: Saved = load(&file)?.unwrap_or_default();
        let networks = saved.networks.into_iter().chain(saved.configurations);
        let networks = networks.map(|record| (record.id, record)).collect();
        let known = Mutex::new(Known { networks, ..Known::default() });
        let (daemon_exec_root, exec_root) = (exec_root.to_owned(), exec_root.join("local"));
        let (guests, live, creating) = (Guests::new(told), OnceCell::new(), tokio::sync::Mutex::new(()));
        Ok(Self { inner: Arc::new(Inner { file, exec_root, daemon_exec_root, creating, events, live, guests, known }) })
    }

    /// Sets the daemon's bridge settings, before any network is used. Settings other than the defaults create the default
    /// bridge at once, so that one that cannot be applied stops the daemon from starting.
    pub(crate) async fn configure(&self, bridges: &BridgeSettings) -> Result<(), PersonsError> {
        self.inner.lock().bridges = bridges.clone();
        if *bridges != BridgeSettings::default() {
            self.live().await?;
        }
        Ok(())
    }

    /// The subnets of all stored networks.
    pub(crate) fn subnets(&self) -> Vec<Cidr> {
        self.inner.lock().networks.values().flat_map(LocalNetworkRecord::subnets).map(|part| part.subnet).collect()
    }

    /// All networks, by name.
    #[must_use]
    pub fn list(&self) -> Vec<LocalNetworkView> {
        let known = self.inner.lock();
        let mut all: Vec<LocalNetworkView> = known.networks.values().map(|record| known.view(record)).collect();
        all.sort_by(|one, other| one.record.spec.name.cmp(&other.record.spec.name));
        all
    }

    /// One, by id, name, or beginning of an id.
    ///
    /// # Errors
    /// When there is none, or several.
    pub fn find(&self, reference: &str) -> Result<LocalNetworkView, PersonsError> {
        let known = self.inner.lock();
        let named = known.networks.values().find(|one| one.id.to_string() == reference || one.spec.name == reference);
        if let Some(record) = named {
            return Ok(known.view(record));
        }
        let begins = |one: &&LocalNetworkRecord| !reference.is_empty() && one.id.to_string().starts_with(reference);
        let mut found = known.networks.values().filter(begins);
        match (found.next(), found.next()) {
            (Some(record), None) => Ok(known.view(record)),
            (Some(_), Some(_)) => Err(PersonsError::Ambiguous(reference.to_owned())),
            (None, _) => Err(PersonsError::NoSuchNetwork(reference.to_owned())),
        }
    }

    /// Who is on the usual bridge.
    #[must_use]
    pub fn bridge_members(&self) -> BTreeMap<String, LocalMember> {
        self.inner.lock().members.get(&AttachmentNetwork::Bridge).cloned().unwrap_or_default()
    }

    /// The usual bridge's name, addresses and own address; `None` before anything of a person's ran here.
    #[must_use]
    pub fn bridge(&self) -> Option<(String, Cidr, Cidr)> {
        self.inner.live.get().map(|live| live.bridge.clone())
    }

    /// Makes a network. `taken` are subnets that a chosen one must not meet, beside what this host knows by itself.
    ///
    /// # Errors
    /// When the name is taken, a field can't be honoured, or no subnet is free; then nothing is left.
    pub async fn create(&self, spec: LocalNetworkSpec, taken: Vec<Cidr>) -> Result<LocalNetworkRecord, PersonsError> {
        spec.check()?;
        let _creating = self.inner.creating.lock().await;
        if self.inner.lock().networks.values().any(|one| one.spec.name == spec.name) {
            return Err(PersonsError::NameTaken(spec.name));
        }
        let spec = match &spec.config_from {
            Some(name) => spec.configured(&self.configuration(name)?)?,
            None => spec,
        };
        let id = NetworkId::from_random(rand::random());
        if spec.config_only {
            let record = LocalNetworkRecord::new(id, now(), spec, &[]);
            self.inner.change(|networks| networks.insert(id, record.clone()))?;
            self.publish("create", AttachmentNetwork::Local(id), None);
            return Ok(record);
        }
        DriverOptions::read(&spec)?;
        let live = self.live().await?;
        let taken = [taken, self.subnets()].concat();
        let free = if spec.lacks(true) { Some(live.networks.free_subnet(true, taken.clone()).await?) } else { None };
        let has_ipv6_pools = !self.inner.lock().bridges.pools(false).is_empty();
        let free6 = match spec.lacks(false) {
            true if has_ipv6_pools => Some(live.networks.free_subnet(false, taken).await?),
            true => Some(drawn_ipv6_subnet(rand::random())),
            false => None,
        };
        let subnets = spec.subnets(free, free6);
        let record = LocalNetworkRecord::new(id, now(), spec, &subnets);
        let wish = record.wish()?;
        self.inner.change(|networks| networks.insert(id, record.clone()))?;
        if let Err(error) = live.networks.ensure_local(wish).await {
            self.inner.change(|networks| networks.remove(&id))?;
            return Err(error.into());
        }
        self.publish("create", AttachmentNetwork::Local(id), None);
        Ok(record)
    }

    /// Removes a network that nobody is on.
    ///
    /// # Errors
    /// When there is none, or somebody is.
    pub async fn remove(&self, reference: &str) -> Result<LocalNetworkRecord, PersonsError> {
        let LocalNetworkView { record, members } = self.find(reference)?;
        if !members.is_empty() {
            let user = |(id, member): (&String, &LocalMember)| {
                format!("name:{:?} id:\"{}\"", member.names.first().map_or("", String::as_str), &id[..id.len().min(12)])
            };
            let users: Vec<String> = members.iter().map(user).collect();
            return Err(PersonsError::InUse { network: record.spec.name, users: users.join(", ") });
        }
        let made_by = |other: &&LocalNetworkRecord| other.spec.config_from.as_ref() == Some(&record.spec.name);
        let user = self.inner.lock().networks.values().find(made_by).map(|other| other.spec.name.clone());
        match user.filter(|_| record.spec.config_only) {
            Some(user) => {
                let name = &record.spec.name;
                let reason = format!("configuration network {name:?} is in use by network {user}: remove that first");
                return Err(PersonsError::Configuration(reason));
            }
            None if record.spec.config_only => {}
            None => self.live().await?.networks.remove_local(record.id).await?,
        }
        self.publish("destroy", AttachmentNetwork::Local(record.id), None);
        self.inner.change(|networks| networks.remove(&record.id))?;
        self.show_names();
        Ok(record)
    }

    /// The name of a network that there is.
    pub(super) fn name_of(&self, network: AttachmentNetwork) -> Option<String> {
        match network {
            AttachmentNetwork::Bridge => Some("bridge".to_owned()),
            AttachmentNetwork::Local(id) => self.inner.lock().networks.get(&id).map(|record| record.spec.name.clone()),
            AttachmentNetwork::Overlay(id) => self.inner.guests.name_of(id),
        }
    }

    /// The wish that is a configuration of this name.
    fn configuration(&self, name: &str) -> Result<LocalNetworkSpec, PersonsError> {
        let known = self.inner.lock();
        let found = known.networks.values().find(|record| record.spec.name == name);
        match found {
            Some(record) if record.spec.config_only => Ok(record.spec.clone()),
            Some(_) => Err(PersonsError::Configuration(format!("{name:?} is not a configuration network"))),
            None => Err(PersonsError::Configuration(format!(
                "configuration network {name:?} does not exist on this host: create it with `network create --config-only`"
            ))),
        }
    }

    /// This host's own of a network that each host has for itself.
    pub(crate) fn own_of(&self, attachment: &HostAttachment) -> Result<LocalNetwork, PersonsError> {
        let configuration = self.configuration(&attachment.made.configuration)?;
        let wished = LocalNetworkSpec {
            name: attachment.name.clone(),
            driver: attachment.made.driver,
            internal: attachment.internal,
            config_from: Some(attachment.made.configuration.clone()),
            ..LocalNetworkSpec::default()
        };
        let spec = wished.configured(&configuration)?;
        if spec.lacks(true) || spec.lacks(false) {
            let reason = format!(
                "configuration network {:?} names no subnet for each of its families: create it anew with --subnet",
                configuration.name
            );
            return Err(PersonsError::Configuration(reason));
        }
        let subnets = spec.subnets(None, None);
        for taken in self.subnets() {
            if let Some(own) = subnets.iter().find(|own| own.subnet.overlaps(&taken)) {
                return Err(NetworkError::Overlap { wanted: own.subnet, taken }.into());
            }
        }
        LocalNetworkRecord::new(attachment.network, now(), spec, &subnets).wish()
    }

    /// The `host_binding_ipv4` option of such a network.
    pub(crate) fn default_host_ip(&self, attachment: &HostAttachment) -> Result<Option<IpAddr>, PersonsError> {
        let configuration = self.configuration(&attachment.made.configuration)?;
        let spec = LocalNetworkSpec { driver: attachment.made.driver, internal: attachment.internal, ..configuration };
        Ok(DriverOptions::read(&spec)?.binding.map(IpAddr::V4))
    }

    /// Whether a wish for a network can be met, as far as the network goes.
    pub(super) fn check(&self, wish: &NetworkWish) -> Result<(), PersonsError> {
        if let Err(error) = EndpointOptions::read(&wish.options) {
            return Err(PersonsError::Configuration(error.to_string()));
        }
        let wished = wish.address.map(IpAddr::V4).into_iter().chain(wish.address6.map(IpAddr::V6));
        let wished: Vec<IpAddr> = wished.collect();
        let id = match wish.network {
            AttachmentNetwork::Local(id) => id,
            // The managers say what may be there.
            AttachmentNetwork::Overlay(_) if wished.len() < 2 && wish.mac.is_none() => return Ok(()),
            AttachmentNetwork::Overlay(_) => {
                let (field, remedy) =
                    ("address", "on networks of the swarm the others follow from the IPv4 address: name one");
                let value = wish.mac.map_or_else(|| format!("{wished:?}"), |mac| mac.to_string());
                return Err(PersonsError::invalid(field, value, remedy));
            }
            AttachmentNetwork::Bridge if !wished.is_empty() => return Err(PersonsError::AddressNeedsSubnet),
            AttachmentNetwork::Bridge if !wish.aliases.is_empty() => return Err(PersonsError::AliasNeedsNetwork),
            AttachmentNetwork::Bridge => return Ok(()),
        };
        let known = self.inner.lock();
        let record = known.networks.get(&id).ok_or_else(|| PersonsError::NoSuchNetwork(id.to_string()))?;
        if record.spec.config_only {
            let reason = format!("{} is a configuration network: no container can be on it", record.spec.name);
            return Err(PersonsError::Configuration(reason));
        }
        let named = record.spec.named_subnets();
        for address in wished {
            let mut own = named.iter().filter(|config| config.subnet.address.is_ipv4() == address.is_ipv4()).peekable();
            let Some(first) = own.peek().map(|config| config.subnet) else {
                return Err(PersonsError::AddressNeedsSubnet);
            };
            if !own.any(|config| config.subnet.contains(address)) {
                let field = if address.is_ipv4() { "IPv4Address" } else { "IPv6Address" };
                return Err(PersonsError::invalid(field, address.to_string(), format!("give an address of {first}")));
            }
        }
        Ok(())
    }

    /// Whether containers of a network are published at all, and where if they do not say.
    pub(super) fn publishing(&self, network: AttachmentNetwork) -> (bool, Option<IpAddr>) {
        let id = match network {
            AttachmentNetwork::Bridge => return (true, None),
            AttachmentNetwork::Overlay(id) => return (!self.inner.guests.is_internal(id), None),
            AttachmentNetwork::Local(id) => id,
        };
        let known = self.inner.lock();
        let Some(record) = known.networks.get(&id) else { return (false, None) };
        let Ok(options) = DriverOptions::read(&record.spec) else { return (false, None) };
        (!record.spec.internal && options.medium == LocalMedium::Bridge, options.binding.map(IpAddr::V4))
    }

    fn publish(&self, action: &str, network: AttachmentNetwork, container: Option<&str>) {
        let id = match network {
            AttachmentNetwork::Bridge => "bridge".to_owned(),
            AttachmentNetwork::Local(id) | AttachmentNetwork::Overlay(id) => id.to_string(),
        };
        let name = self.name_of(network).map(|name| ("name".to_owned(), name));
        let container = container.map(|container| ("container".to_owned(), container.to_owned()));
        let kind = match network {
            AttachmentNetwork::Overlay(_) => "overlay",
            AttachmentNetwork::Bridge => "bridge",
            AttachmentNetwork::Local(id) => {
                self.inner.lock().networks.get(&id).map_or("bridge", |record| record.spec.driver.name())
            }
        };
        let kind = [("type".to_owned(), kind.to_owned())];
        self.inner.events.publish(LocalEvent {
            time: now(),
            kind: LocalEventKind::Network,
            action: action.to_owned(),
            id,
            attributes: kind.into_iter().chain(name).chain(container).collect(),
        });
    }

    async fn live(&self) -> Result<&Live, PersonsError> {
        self.inner.live.get_or_try_init(|| self.start()).await
    }

    async fn start(&self) -> Result<Live, PersonsError> {
        let bridges = self.inner.lock().bridges.clone();
        let config = NetworkConfig {
            bridges,
            reserved_subnets: self.subnets(),
            forwarding_records: self.inner.daemon_exec_root.clone(),
            ..NetworkConfig::local(self.inner.exec_root.clone())
        };
        let started = tokio::task::spawn_blocking(move || {
            std::fs::create_dir_all(&config.exec_root)
                .map_err(|source| NetworkError::File { path: config.exec_root.clone(), source })?;
            Networks::start(config)
        });
        let networks = started.await.map_err(|_| NetworkError::Stopped)??;
        let resolver = Resolver::spawn();
        resolver.set_zones(Zones::default());
        let records: Vec<LocalNetworkRecord> = self.inner.lock().networks.values().cloned().collect();
        for record in records.into_iter().filter(|record| !record.spec.config_only) {
            let made = match record.wish() {
                Ok(wish) => networks.ensure_local(wish).await.map_err(PersonsError::from),
                Err(error) => Err(error),
            };
            if let Err(error) = made {
                let (network, error) = (&record.spec.name, &error as &dyn std::error::Error);
                tracing::warn!(
                    network,
                    error,
                    "a network of this host could not be made; containers on it can't start"
                );
            }
        }
        let bridge = networks.bridge().await?;
        Ok(Live { networks, resolver, bridge })
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes which networks there are: on disk first.
    fn change<T>(
        &self,
        change: impl FnOnce(&mut BTreeMap<NetworkId, LocalNetworkRecord>) -> T,
    ) -> Result<(), PersonsError> {
        let mut known = self.lock();
        let mut networks = known.networks.clone();
        change(&mut networks);
        let (configurations, others) = networks.values().cloned().partition(|record| record.spec.config_only);
        save(&self.file, &Saved { networks: others, configurations })?;
        known.networks = networks;
        Ok(())
    }
}

impl Known {
    fn view(&self, record: &LocalNetworkRecord) -> LocalNetworkView {
        let members = self.members.get(&AttachmentNetwork::Local(record.id)).cloned().unwrap_or_default();
        LocalNetworkView { record: record.clone(), members }
    }
}
