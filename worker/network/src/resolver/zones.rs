//! The DNS records of each network. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::model::{Cidr, NetworkId, NetworkService, ServiceSet, short_container_id};

use super::limits::{TTL_TASK, TTL_VIP};

/// The records of all of this host's networks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Zones {
    networks: BTreeMap<NetworkId, Arc<Zone>>,
    /// The swarm's names are not known yet, so a network without a zone may still get one.
    awaits_swarm: bool,
}

/// A network's name and subnets.
#[derive(Debug, Clone, Default)]
pub(crate) struct NamedNetwork {
    pub(crate) name: String,
    pub(crate) subnets: Vec<Cidr>,
}

impl NamedNetwork {
    /// Returns the IPv6 address that is paired with an allocated address.
    pub(crate) fn paired_ipv6(&self, allocated: IpAddr) -> Option<IpAddr> {
        Cidr::paired_ipv6(allocated, self.subnets.iter().copied()).map(|cidr| cidr.address)
    }
}

/// The records of one network. Names are in lower case.
#[derive(Debug, Clone, Default)]
struct Zone {
    name: String,
    names: HashMap<String, Addresses>,
    /// The tasks' host names. They apply only if no service, alias or container has the name.
    hostnames: HashMap<String, Addresses>,
    reverse: HashMap<IpAddr, String>,
}

/// The address records of a name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Addresses {
    /// Empty while a service has no running task.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// In seconds.
    pub(crate) ttl: u32,
}

impl Zones {
    /// Builds the records of the services and the attached standalone containers on `networks`.
    pub(crate) fn new(services: &ServiceSet, networks: &BTreeMap<NetworkId, NamedNetwork>) -> Self {
        let attached =
            services.standalone_names.iter().map(|((network, address), names)| (*network, names.as_slice(), *address));
        let mut zones = Self::from_members(networks, attached);
        let unknown = NamedNetwork::default();
        for ((network, _), service) in &services.discovery {
            zones.zone(*network, networks).add(service, networks.get(network).unwrap_or(&unknown));
        }
        zones
    }

    /// Builds records from each member's network, names and address. The first name is used for reverse lookups.
    pub(crate) fn from_members<'a>(
        networks: &BTreeMap<NetworkId, NamedNetwork>,
        members: impl Iterator<Item = (NetworkId, &'a [String], IpAddr)>,
    ) -> Self {
        let mut zones = Self::default();
        for network in networks.keys() {
            zones.zone(*network, networks);
        }
        for (network, names, address) in members {
            let zone = zones.zone(network, networks);
            let ipv6 = networks.get(&network).and_then(|known| known.paired_ipv6(address));
            let addresses: BTreeSet<IpAddr> = std::iter::once(address).chain(ipv6).collect();
            for name in names {
                zone.add_record(name.to_lowercase(), &addresses, TTL_TASK);
            }
            if let Some(own) = names.first() {
                zone.reverse.extend(addresses.iter().map(|address| (*address, own.clone())));
            }
        }
        zones
    }

    /// Adds the swarm's zones to those of the local networks. `None` means that they are not known yet.
    pub(crate) fn with_swarm(mut self, swarm: Option<&Zones>) -> Self {
        self.networks.extend(swarm.iter().flat_map(|swarm| swarm.networks.clone()));
        Self { awaits_swarm: swarm.is_none(), ..self }
    }

    /// Returns whether the records of any of these networks have not arrived yet.
    pub(crate) fn any_pending(&self, on: &[NetworkId]) -> bool {
        self.awaits_swarm && on.iter().any(|id| !self.networks.contains_key(id))
    }

    fn zone(&mut self, network: NetworkId, networks: &BTreeMap<NetworkId, NamedNetwork>) -> &mut Zone {
        let zone = Arc::make_mut(self.networks.entry(network).or_default());
        if zone.name.is_empty() {
            zone.name = networks.get(&network).map(|known| known.name.to_lowercase()).unwrap_or_default();
        }
        zone
    }

    /// Looks up a name for a container on the networks `on`. The first network that has it wins; `NAME.NETWORK` selects
    /// one.
    pub(crate) fn find(&self, on: &[NetworkId], name: &str) -> Option<&Addresses> {
        self.find_among(|zone| &zone.names, on, name)
    }

    /// Like [`find`](Self::find), for the host names of tasks.
    pub(crate) fn find_host(&self, on: &[NetworkId], name: &str) -> Option<&Addresses> {
        self.find_among(|zone| &zone.hostnames, on, name)
    }

    fn find_among(
        &self,
        names: fn(&Zone) -> &HashMap<String, Addresses>,
        on: &[NetworkId],
        name: &str,
    ) -> Option<&Addresses> {
        let name = name.trim_end_matches('.').to_lowercase();
        on.iter().filter_map(|id| self.networks.get(id)).find_map(|zone| {
            let unqualified =
                || name.strip_suffix(zone.name.as_str())?.strip_suffix('.').filter(|_| !zone.name.is_empty());
            names(zone).get(&name).or_else(|| names(zone).get(unqualified()?))
        })
    }

    /// Returns the backends of a virtual IP in its IP family. Empty if `address` is not a virtual IP.
    pub(crate) fn vip_backends(&self, on: &[NetworkId], address: IpAddr) -> Vec<IpAddr> {
        let tasks = on.iter().filter_map(|id| self.networks.get(id)).find_map(|zone| {
            let name = zone.reverse.get(&address)?.to_lowercase();
            zone.names.get(&format!("tasks.{name}")).filter(|tasks| !tasks.addresses.contains(&address))
        });
        let tasks = tasks.into_iter().flat_map(|tasks| &tasks.addresses);
        tasks.filter(|task| task.is_ipv4() == address.is_ipv4()).copied().collect()
    }

    /// Returns the `NAME.NETWORK` that an address belongs to.
    pub(crate) fn reverse(&self, on: &[NetworkId], address: IpAddr) -> Option<String> {
        on.iter().filter_map(|id| self.networks.get(id)).find_map(|zone| {
            let name = zone.reverse.get(&address)?;
            Some(if zone.name.is_empty() { name.clone() } else { format!("{name}.{}", zone.name) })
        })
    }
}

impl Zone {
    fn add(&mut self, service: &NetworkService, network: &NamedNetwork) {
        let both = |allocated: IpAddr| std::iter::once(allocated).chain(network.paired_ipv6(allocated));
        let tasks: BTreeSet<IpAddr> = service.tasks.values().flat_map(|task| both(task.address)).collect();
        let (addresses, ttl) = match service.vip {
            Some(vip) => (both(vip).collect(), TTL_VIP),
            None => (tasks.clone(), TTL_TASK),
        };
        for name in std::iter::once(&service.name).chain(&service.aliases) {
            let name = name.to_lowercase();
            self.add_record(format!("tasks.{name}"), &tasks, TTL_TASK);
            self.add_record(name, &addresses, ttl);
        }
        for (id, task) in &service.tasks {
            let addresses = both(task.address).collect();
            self.add_record(task.name.to_lowercase(), &addresses, TTL_TASK);
            // The short container ID is the default host name.
            self.add_record(short_container_id(*id), &addresses, TTL_TASK);
            if let Some(name) = &task.hostname {
                let none = Addresses { addresses: BTreeSet::new(), ttl: TTL_TASK };
                self.hostnames.entry(name.to_lowercase()).or_insert(none).addresses.extend(addresses);
            }
            self.reverse.extend(both(task.address).map(|address| (address, task.name.clone())));
        }
        let vips = service.vip.into_iter().flat_map(both);
        self.reverse.extend(vips.map(|address| (address, service.name.clone())));
    }

    /// Adds addresses to a name. If services share an alias, it resolves to all of them.
    fn add_record(&mut self, name: String, addresses: &BTreeSet<IpAddr>, ttl: u32) {
        let entry = self.names.entry(name).or_insert_with(|| Addresses { addresses: BTreeSet::new(), ttl });
        entry.addresses.extend(addresses);
        entry.ttl = entry.ttl.min(ttl);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use shoal_proto::model::{Id, Listening, NetworkTask, NodeId, ServiceId, TaskId};

    use super::*;

    pub(crate) fn network(n: u128) -> NetworkId {
        NetworkId::from_random(n)
    }

    fn service(name: &str, vip: Option<[u8; 4]>, tasks: &[[u8; 4]]) -> NetworkService {
        let task = |(number, address): (usize, &[u8; 4])| {
            let name = format!("{name}.{}.x", number + 1);
            let id = TaskId::from_random(u128::from(address[3]));
            let (address, node) = (IpAddr::from(*address), NodeId::from_random(1));
            (id, NetworkTask { name, hostname: None, address, node, listening: Listening::default() })
        };
        NetworkService {
            name: name.to_owned(),
            aliases: vec!["all".to_owned()],
            vip: vip.map(IpAddr::from),
            tasks: tasks.iter().enumerate().map(task).collect(),
        }
    }

    /// Network 1 has `web` with a VIP and `db` with DNS round-robin. Network 2 has another `web`.
    pub(crate) fn zones() -> Zones {
        let mut set = ServiceSet::default();
        let id = ServiceId::from_random;
        set.discovery.insert(
            (network(1), id(1)),
            Arc::new(service("Web", Some([10, 0, 1, 2]), &[[10, 0, 1, 3], [10, 0, 1, 4]])),
        );
        set.discovery.insert((network(1), id(2)), Arc::new(service("db", None, &[[10, 0, 1, 7]])));
        set.discovery.insert((network(2), id(3)), Arc::new(service("web", Some([10, 0, 2, 2]), &[])));
        let known = |name: &str, subnets: &[&str]| NamedNetwork {
            name: name.to_owned(),
            subnets: subnets.iter().map(|subnet| subnet.parse().unwrap()).collect(),
        };
        let back = known("back", &["10.0.2.0/24", "fd00:2::/64"]);
        Zones::new(&set, &[(network(1), known("Front", &["10.0.1.0/24"])), (network(2), back)].into())
    }

    fn found(on: &[u128], name: &str) -> Vec<String> {
        let on: Vec<NetworkId> = on.iter().map(|n| network(*n)).collect();
        let zones = zones();
        zones
            .find(&on, name)
            .map_or_else(|| vec!["unknown".to_owned()], |it| it.addresses.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn names_resolve_per_network() {
        assert_eq!(found(&[1], "web"), ["10.0.1.2"]);
        assert_eq!(found(&[1], "WEB."), ["10.0.1.2"]);
        assert_eq!(
            found(&[2, 1], "web"),
            ["10.0.2.2", "fd00:2::a00:202"],
            "a dual-stack network returns both families"
        );
        assert_eq!(found(&[2, 1], "web.front"), ["10.0.1.2"]);
        assert_eq!(found(&[1], "tasks.web"), ["10.0.1.3", "10.0.1.4"]);
        assert_eq!(found(&[2], "tasks.web"), Vec::<String>::new());
        assert_eq!(found(&[1], "db"), ["10.0.1.7"]);
        assert_eq!(found(&[1], "all"), ["10.0.1.2", "10.0.1.7"]);
        assert_eq!(found(&[1], "web.2.x"), ["10.0.1.4"]);
        assert_eq!(found(&[1], "tasks.web.front"), ["10.0.1.3", "10.0.1.4"]);
        assert_eq!(found(&[1], &short_container_id(TaskId::from_random(4))), ["10.0.1.4"]);
        for (on, name) in [(1, "web.back"), (2, "db"), (1, "front"), (1, ".front"), (1, ""), (3, "web")] {
            assert_eq!(found(&[on], name), ["unknown"], "{name} on {on}");
        }
    }

    #[test]
    fn members_have_names_and_share_aliases() {
        let [a, b] = [["a", "short", "db"], ["b", "other", "DB"]].map(|names| names.map(str::to_owned));
        let address = |last: u8| IpAddr::from([10, 93, 1, last]);
        let members = [(network(1), a.as_slice(), address(2)), (network(1), b.as_slice(), address(3))];
        let own = NamedNetwork { name: "Own".to_owned(), subnets: Vec::new() };
        let zones = Zones::from_members(&[(network(1), own)].into(), members.into_iter());
        let found = |name: &str| zones.find(&[network(1)], name).map(|it| it.addresses.clone()).unwrap_or_default();
        assert_eq!(found("db"), BTreeSet::from([address(2), address(3)]));
        assert_eq!(found("a.own"), BTreeSet::from([address(2)]));
        assert_eq!(found("tasks.a"), BTreeSet::new());
        assert_eq!(zones.reverse(&[network(1)], address(3)).as_deref(), Some("b.own"));
        assert_eq!(zones.find(&[network(2)], "a"), None);
    }

    #[test]
    fn only_virtual_ips_have_backends() {
        let backends = |on: u128, address: [u8; 4]| zones().vip_backends(&[network(on)], IpAddr::from(address));
        assert_eq!(backends(1, [10, 0, 1, 2]), [[10, 0, 1, 3], [10, 0, 1, 4]].map(IpAddr::from));
        assert!(
            [[10, 0, 1, 3], [10, 0, 1, 7], [10, 0, 2, 2], [9, 9, 9, 9]].iter().all(|one| backends(1, *one).is_empty())
        );
    }

    #[test]
    fn reverse_lookups() {
        let zones = zones();
        let reverse = |on: u128, address: [u8; 4]| zones.reverse(&[network(on)], IpAddr::from(address));
        assert_eq!(reverse(1, [10, 0, 1, 2]).as_deref(), Some("Web.front"));
        assert_eq!(reverse(1, [10, 0, 1, 7]).as_deref(), Some("db.1.x.front"));
        assert_eq!(reverse(2, [10, 0, 1, 7]), None);
        let ipv6_name = zones.reverse(&[network(2)], "fd00:2::a00:202".parse().unwrap());
        assert_eq!(ipv6_name.as_deref(), Some("web.back"));
    }
}
