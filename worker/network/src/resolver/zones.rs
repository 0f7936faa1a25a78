//! What names mean, network by network. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::model::{Cidr, NetworkId, NetworkService, ServiceSet, short_container_id};

use super::limits::{TTL_TASK, TTL_VIP};

/// All names of this host's networks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Zones {
    networks: BTreeMap<NetworkId, Arc<Zone>>,
    /// The swarm's names are not known yet, so a network without a zone may still get one.
    awaits_swarm: bool,
}

/// What a network is called, and its subnets.
#[derive(Debug, Clone, Default)]
pub(crate) struct NamedNetwork {
    pub(crate) name: String,
    pub(crate) subnets: Vec<Cidr>,
}

impl NamedNetwork {
    /// The IPv6 address beside one that was given there.
    pub(crate) fn beside(&self, given: IpAddr) -> Option<IpAddr> {
        Cidr::beside(given, self.subnets.iter().copied()).map(|cidr| cidr.address)
    }
}

/// The names of one network, in lower case.
#[derive(Debug, Clone, Default)]
struct Zone {
    name: String,
    names: HashMap<String, Addresses>,
    /// Of tasks. They count where no service, alias or container has the name.
    hostnames: HashMap<String, Addresses>,
    reverse: HashMap<IpAddr, String>,
}

/// Where a name leads.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Addresses {
    /// In no order; none while no task of a service runs.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// Seconds that they may be remembered.
    pub(crate) ttl: u32,
}

impl Zones {
    /// From what services and guests are on networks, and what is known of these.
    pub(crate) fn new(services: &ServiceSet, networks: &BTreeMap<NetworkId, NamedNetwork>) -> Self {
        let guests = services.guests.iter().map(|((network, address), names)| (*network, names.as_slice(), *address));
        let mut zones = Self::of_members(networks, guests);
        let unknown = NamedNetwork::default();
        for ((network, _), service) in &services.names {
            zones.zone(*network, networks).add(service, networks.get(network).unwrap_or(&unknown));
        }
        zones
    }

    /// From what is known of networks, and who is on which by which names: the first of them is its own.
    pub(crate) fn of_members<'a>(
        networks: &BTreeMap<NetworkId, NamedNetwork>,
        members: impl Iterator<Item = (NetworkId, &'a [String], IpAddr)>,
    ) -> Self {
        let mut zones = Self::default();
        for network in networks.keys() {
            zones.zone(*network, networks);
        }
        for (network, names, address) in members {
            let zone = zones.zone(network, networks);
            let beside = networks.get(&network).and_then(|known| known.beside(address));
            let addresses: BTreeSet<IpAddr> = std::iter::once(address).chain(beside).collect();
            for name in names {
                zone.lead(name.to_lowercase(), &addresses, TTL_TASK);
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

    /// Whether a name that is not found may still be one of these networks.
    pub(crate) fn are_awaited(&self, on: &[NetworkId]) -> bool {
        self.awaits_swarm && on.iter().any(|id| !self.networks.contains_key(id))
    }

    fn zone(&mut self, network: NetworkId, networks: &BTreeMap<NetworkId, NamedNetwork>) -> &mut Zone {
        let zone = Arc::make_mut(self.networks.entry(network).or_default());
        if zone.name.is_empty() {
            zone.name = networks.get(&network).map(|known| known.name.to_lowercase()).unwrap_or_default();
        }
        zone
    }

    /// Where a name leads for who is on these networks; the first that knows it answers. `NAME.NETWORK` asks that one.
    pub(crate) fn find(&self, on: &[NetworkId], name: &str) -> Option<&Addresses> {
        self.find_among(|zone| &zone.names, on, name)
    }

    /// The same among the host names of tasks.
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
            let of_network =
                || name.strip_suffix(zone.name.as_str())?.strip_suffix('.').filter(|_| !zone.name.is_empty());
            names(zone).get(&name).or_else(|| names(zone).get(of_network()?))
        })
    }

    /// The tasks of the service that has a virtual address, in its family; none where it is no such address.
    pub(crate) fn behind(&self, on: &[NetworkId], address: IpAddr) -> Vec<IpAddr> {
        let tasks = on.iter().filter_map(|id| self.networks.get(id)).find_map(|zone| {
            let name = zone.reverse.get(&address)?.to_lowercase();
            zone.names.get(&format!("tasks.{name}")).filter(|tasks| !tasks.addresses.contains(&address))
        });
        let tasks = tasks.into_iter().flat_map(|tasks| &tasks.addresses);
        tasks.filter(|task| task.is_ipv4() == address.is_ipv4()).copied().collect()
    }

    /// Who has an address: `NAME.NETWORK`.
    pub(crate) fn reverse(&self, on: &[NetworkId], address: IpAddr) -> Option<String> {
        on.iter().filter_map(|id| self.networks.get(id)).find_map(|zone| {
            let name = zone.reverse.get(&address)?;
            Some(if zone.name.is_empty() { name.clone() } else { format!("{name}.{}", zone.name) })
        })
    }
}

impl Zone {
    fn add(&mut self, service: &NetworkService, network: &NamedNetwork) {
        let both = |given: IpAddr| std::iter::once(given).chain(network.beside(given));
        let tasks: BTreeSet<IpAddr> = service.tasks.values().flat_map(|task| both(task.address)).collect();
        let (addresses, ttl) = match service.vip {
            Some(vip) => (both(vip).collect(), TTL_VIP),
            None => (tasks.clone(), TTL_TASK),
        };
        for name in std::iter::once(&service.name).chain(&service.aliases) {
            let name = name.to_lowercase();
            self.lead(format!("tasks.{name}"), &tasks, TTL_TASK);
            self.lead(name, &addresses, ttl);
        }
        for (id, task) in &service.tasks {
            let addresses = both(task.address).collect();
            self.lead(task.name.to_lowercase(), &addresses, TTL_TASK);
            // Its host name, unless it was given another.
            self.lead(short_container_id(*id), &addresses, TTL_TASK);
            if let Some(name) = &task.hostname {
                let none = Addresses { addresses: BTreeSet::new(), ttl: TTL_TASK };
                self.hostnames.entry(name.to_lowercase()).or_insert(none).addresses.extend(addresses);
            }
            self.reverse.extend(both(task.address).map(|address| (address, task.name.clone())));
        }
        let virtual_ones = service.vip.into_iter().flat_map(both);
        self.reverse.extend(virtual_ones.map(|address| (address, service.name.clone())));
    }

    /// Services may share an alias: then it leads to all of them.
    fn lead(&mut self, name: String, addresses: &BTreeSet<IpAddr>, ttl: u32) {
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

    /// `web` by VIP and `db` by tasks on network 1, another `web` on network 2.
    pub(crate) fn zones() -> Zones {
        let mut set = ServiceSet::default();
        let id = ServiceId::from_random;
        set.names.insert(
            (network(1), id(1)),
            Arc::new(service("Web", Some([10, 0, 1, 2]), &[[10, 0, 1, 3], [10, 0, 1, 4]])),
        );
        set.names.insert((network(1), id(2)), Arc::new(service("db", None, &[[10, 0, 1, 7]])));
        set.names.insert((network(2), id(3)), Arc::new(service("web", Some([10, 0, 2, 2]), &[])));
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
    fn names_lead_where_the_networks_say() {
        assert_eq!(found(&[1], "web"), ["10.0.1.2"]);
        assert_eq!(found(&[1], "WEB."), ["10.0.1.2"]);
        assert_eq!(found(&[2, 1], "web"), ["10.0.2.2", "fd00:2::a00:202"], "of both families where the network is");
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
        let zones = Zones::of_members(&[(network(1), own)].into(), members.into_iter());
        let found = |name: &str| zones.find(&[network(1)], name).map(|it| it.addresses.clone()).unwrap_or_default();
        assert_eq!(found("db"), BTreeSet::from([address(2), address(3)]));
        assert_eq!(found("a.own"), BTreeSet::from([address(2)]));
        assert_eq!(found("tasks.a"), BTreeSet::new());
        assert_eq!(zones.reverse(&[network(1)], address(3)).as_deref(), Some("b.own"));
        assert_eq!(zones.find(&[network(2)], "a"), None);
    }

    #[test]
    fn tasks_are_behind_virtual_addresses_alone() {
        let behind = |on: u128, address: [u8; 4]| zones().behind(&[network(on)], IpAddr::from(address));
        assert_eq!(behind(1, [10, 0, 1, 2]), [[10, 0, 1, 3], [10, 0, 1, 4]].map(IpAddr::from));
        assert!(
            [[10, 0, 1, 3], [10, 0, 1, 7], [10, 0, 2, 2], [9, 9, 9, 9]].iter().all(|one| behind(1, *one).is_empty())
        );
    }

    #[test]
    fn addresses_lead_back() {
        let zones = zones();
        let reverse = |on: u128, address: [u8; 4]| zones.reverse(&[network(on)], IpAddr::from(address));
        assert_eq!(reverse(1, [10, 0, 1, 2]).as_deref(), Some("Web.front"));
        assert_eq!(reverse(1, [10, 0, 1, 7]).as_deref(), Some("db.1.x.front"));
        assert_eq!(reverse(2, [10, 0, 1, 7]), None);
        let of_ipv6 = zones.reverse(&[network(2)], "fd00:2::a00:202".parse().unwrap());
        assert_eq!(of_ipv6.as_deref(), Some("web.back"));
    }
}
