//! Holds the DNS records of each network, which together are its *zone*. This module does no I/O. In lookups,
//! `networks` lists the networks of the container that asks, in order of precedence.

mod own_names;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use hickory_proto::rr::Name;
use shoal_proto::model::{Cidr, NetworkId, NetworkService, NetworkTask, ServiceSet, TaskId, short_container_id};

pub(crate) use self::own_names::{AskingTask, Found};
use super::limits::{TTL_TASK, TTL_VIP};

/// The records of all of this host's networks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Zones {
    /// The swarm's networks, which are replaced as a whole.
    swarm: BTreeMap<NetworkId, Zone>,
    /// The swarm's names are not known yet, so a network without a zone may still get one.
    awaits_swarm: bool,
    /// The local networks, which change one container at a time.
    local: BTreeMap<NetworkId, Zone>,
    /// What each container has added to `local`.
    members: HashMap<String, Vec<LocalNames>>,
    /// The container that has each address in `local`.
    holders: HashMap<(NetworkId, IpAddr), String>,
    /// The containers of this host's tasks that have a health check.
    health_checked: HashSet<String>,
}

/// A standalone container's names and addresses on one local network.
#[derive(Debug, Clone)]
pub(crate) struct LocalNames {
    pub(crate) network: NetworkId,
    pub(crate) network_name: String,
    /// The first is used for reverse lookups.
    pub(crate) names: Vec<String>,
    pub(crate) addresses: BTreeSet<IpAddr>,
}

/// A name that one container has for another on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LinkAlias {
    pub(crate) network: NetworkId,
    pub(crate) alias: String,
    pub(crate) name: String,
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

    /// An allocated address and, on a dual-stack network, its IPv6 address.
    fn addresses(&self, allocated: IpAddr) -> BTreeSet<IpAddr> {
        std::iter::once(allocated).chain(self.paired_ipv6(allocated)).collect()
    }
}

/// The records of one network. Names are in lower case.
#[derive(Debug, Clone, Default)]
struct Zone {
    /// The network's name, or empty if it is unknown.
    name: String,
    /// The records of services, aliases and containers.
    names: HashMap<String, Addresses>,
    /// The services that have each name or alias.
    services: HashMap<String, Vec<String>>,
    /// The tasks' host names and Compose's names for their containers. They apply only if no service, alias or
    /// container has the name.
    hostnames: HashMap<String, Addresses>,
    /// The addresses of the tasks that have started but are not ready, by service.
    unready: HashMap<String, BTreeSet<IpAddr>>,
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
        let mut swarm: BTreeMap<_, _> = networks
            .iter()
            .map(|(id, network)| (*id, Zone::named(&network.name)))
            .collect();
        let unknown = NamedNetwork::default();
        for ((id, address), names) in &services.standalone_names {
            let addresses = networks.get(id).unwrap_or(&unknown).addresses(*address);
            swarm.entry(*id).or_default().add_container(names, &addresses);
        }
        for ((id, _), service) in &services.discovery {
            swarm
                .entry(*id)
                .or_default()
                .add_service(service, networks.get(id).unwrap_or(&unknown));
        }
        Self {
            swarm,
            ..Self::default()
        }
    }

    /// Replaces the swarm's zones. `None` means that they are not known yet.
    pub(super) fn set_swarm(&mut self, zones: Option<Self>) {
        self.awaits_swarm = zones.is_none();
        self.swarm = zones.unwrap_or_default().swarm;
    }

    /// Replaces a container's records on local networks, in time that does not depend on the number of containers.
    pub(super) fn set_local(&mut self, container: &str, memberships: Vec<LocalNames>) {
        self.remove_local(container);
        for member in &memberships {
            for address in &member.addresses {
                // An address can be given to this container just before its previous holder's records are removed.
                // Remove them now, or their later removal would delete this container's records too.
                if let Some(previous) = self.holders.get(&(member.network, *address)).cloned() {
                    self.remove_local(&previous);
                }
                self.holders.insert((member.network, *address), container.to_owned());
            }
            let zone = self
                .local
                .entry(member.network)
                .or_insert_with(|| Zone::named(&member.network_name));
            zone.add_container(&member.names, &member.addresses);
        }
        if !memberships.is_empty() {
            self.members.insert(container.to_owned(), memberships);
        }
    }

    fn remove_local(&mut self, container: &str) {
        for member in self.members.remove(container).unwrap_or_default() {
            for address in &member.addresses {
                self.holders.remove(&(member.network, *address));
            }
            let Some(zone) = self.local.get_mut(&member.network) else {
                continue;
            };
            zone.remove_container(&member.names, &member.addresses);
            if zone.names.is_empty() {
                self.local.remove(&member.network);
            }
        }
    }

    pub(super) fn note_health_check(&mut self, container: &str) {
        self.health_checked.insert(container.to_owned());
    }

    /// Returns whether the container had a health check.
    pub(super) fn forget_health_check(&mut self, container: &str) -> bool {
        self.health_checked.remove(container)
    }

    /// Returns whether the records of any of these networks have not arrived yet.
    pub(crate) fn any_pending(&self, networks: &[NetworkId]) -> bool {
        self.awaits_swarm && networks.iter().any(|id| self.zone(id).is_none())
    }

    fn zone(&self, network: &NetworkId) -> Option<&Zone> {
        self.swarm.get(network).or_else(|| self.local.get(network))
    }

    /// Looks up a name for a container on `networks`. The first network that has it wins; `NAME.NETWORK` selects
    /// one.
    pub(crate) fn find(&self, networks: &[NetworkId], name: &str) -> Option<&Addresses> {
        self.find_among(|zone| &zone.names, networks, name)
    }

    /// Looks up the container that one of `links` calls `name`.
    pub(crate) fn find_linked(&self, links: &[LinkAlias], name: &str) -> Option<&Addresses> {
        let mut matching_links = links
            .iter()
            .filter(|link| link.alias.eq_ignore_ascii_case(name.trim_end_matches('.')));
        matching_links.find_map(|link| self.find(&[link.network], &link.name))
    }

    /// Like [`find`](Self::find), for the host names of tasks.
    pub(crate) fn find_host(&self, networks: &[NetworkId], name: &str) -> Option<&Addresses> {
        self.find_among(|zone| &zone.hostnames, networks, name)
    }

    fn find_among(
        &self,
        table_of: fn(&Zone) -> &HashMap<String, Addresses>,
        networks: &[NetworkId],
        name: &str,
    ) -> Option<&Addresses> {
        let name = name.trim_end_matches('.').to_lowercase();
        for zone in networks.iter().filter_map(|id| self.zone(id)) {
            if let Some(found) = table_of(zone).get(&name) {
                return Some(found);
            }
            if let Some(short_name) = zone.strip_network_name(&name)
                && let Some(found) = table_of(zone).get(short_name)
            {
                return Some(found);
            }
        }
        None
    }

    /// Returns the backends of a virtual IP in its IP family. Empty if `address` is not a virtual IP.
    pub(crate) fn vip_backends(&self, networks: &[NetworkId], address: IpAddr) -> Vec<IpAddr> {
        let mut zones = networks.iter().filter_map(|id| self.zone(id));
        let Some(tasks) = zones.find_map(|zone| zone.tasks_behind(address)) else {
            return Vec::new();
        };
        let backends = tasks.addresses.iter().copied();
        backends.filter(|task| task.is_ipv4() == address.is_ipv4()).collect()
    }

    /// Returns the `NAME.NETWORK` that an address belongs to, or only `NAME` if DNS cannot carry both.
    pub(crate) fn reverse(&self, networks: &[NetworkId], address: IpAddr) -> Option<String> {
        for zone in networks.iter().filter_map(|id| self.zone(id)) {
            let Some(name) = zone.reverse.get(&address) else {
                continue;
            };
            let qualified = format!("{name}.{}", zone.name);
            if zone.name.is_empty() || Name::from_ascii(&qualified).is_err() {
                return Some(name.clone());
            }
            return Some(qualified);
        }
        None
    }
}

impl Zone {
    fn named(name: &str) -> Self {
        Self {
            name: name.to_lowercase(),
            ..Self::default()
        }
    }

    /// Returns the `NAME` of `NAME.NETWORK`, if `NETWORK` is this zone's network.
    fn strip_network_name<'a>(&self, name: &'a str) -> Option<&'a str> {
        if self.name.is_empty() {
            return None;
        }
        name.strip_suffix(self.name.as_str())?.strip_suffix('.')
    }

    /// Returns the tasks of the service whose virtual IP is `address`, if there is one.
    fn tasks_behind(&self, address: IpAddr) -> Option<&Addresses> {
        // The reverse record of a virtual IP is its service's name, and `tasks.NAME` has the backends.
        let name = self.reverse.get(&address)?.to_lowercase();
        let tasks = self.names.get(&format!("tasks.{name}"))?;
        let is_task_address = tasks.addresses.contains(&address);
        if is_task_address { None } else { Some(tasks) }
    }

    /// The first name is used for reverse lookups.
    fn add_container(&mut self, names: &[String], addresses: &BTreeSet<IpAddr>) {
        for name in names {
            self.add_record(name.to_lowercase(), addresses, TTL_TASK);
        }
        if let Some(reverse_name) = names.first() {
            self.reverse
                .extend(addresses.iter().map(|address| (*address, reverse_name.clone())));
        }
    }

    fn remove_container(&mut self, names: &[String], addresses: &BTreeSet<IpAddr>) {
        for address in addresses {
            self.reverse.remove(address);
            for name in names.iter().map(|name| name.to_lowercase()) {
                let Some(record) = self.names.get_mut(&name) else {
                    continue;
                };
                record.addresses.remove(address);
                if record.addresses.is_empty() {
                    self.names.remove(&name);
                }
            }
        }
    }

    fn add_service(&mut self, service: &NetworkService, network: &NamedNetwork) {
        let tasks: BTreeSet<IpAddr> = service
            .tasks
            .values()
            .flat_map(|task| network.addresses(task.address))
            .collect();
        let (addresses, ttl) = match service.vip {
            // There is no task to resolve to yet, so a client gets the virtual IP, which will lead to the first one.
            Some(vip) if service.resolves_to_tasks && tasks.is_empty() => (network.addresses(vip), TTL_TASK),
            Some(_) if service.resolves_to_tasks => (tasks.clone(), TTL_TASK),
            Some(vip) => (network.addresses(vip), TTL_VIP),
            None => (tasks.clone(), TTL_TASK),
        };
        for name in std::iter::once(&service.name).chain(&service.aliases) {
            let name = name.to_lowercase();
            self.add_record(format!("tasks.{name}"), &tasks, TTL_TASK);
            self.services
                .entry(name.clone())
                .or_default()
                .push(service.name.to_lowercase());
            self.add_record(name, &addresses, ttl);
        }
        for (id, task) in &service.tasks {
            self.add_task(*id, task, host_names(task), &network.addresses(task.address));
        }
        // Replicas whose health checks wait for their peers must find each other before any of them is ready. During a
        // start-first update, a host name stays with the running task.
        let running: BTreeSet<&str> = service.tasks.values().flat_map(host_names).collect();
        for (id, task) in &service.starting {
            let free_names = host_names(task).filter(|name| !running.contains(name));
            let addresses = network.addresses(task.address);
            self.add_task(*id, task, free_names, &addresses);
            if !task.is_preparing {
                self.unready
                    .entry(service.name.to_lowercase())
                    .or_default()
                    .extend(addresses);
            }
        }
        let vips = service.vip.into_iter().flat_map(|vip| network.addresses(vip));
        self.reverse.extend(vips.map(|address| (address, service.name.clone())));
    }

    fn add_task<'a>(
        &mut self,
        id: TaskId,
        task: &NetworkTask,
        host_names: impl Iterator<Item = &'a str>,
        addresses: &BTreeSet<IpAddr>,
    ) {
        // The short container ID is the default host name.
        self.add_container(&[task.name.clone(), short_container_id(id)], addresses);
        for name in host_names {
            let empty_record = Addresses {
                addresses: BTreeSet::new(),
                ttl: TTL_TASK,
            };
            self.hostnames
                .entry(name.to_lowercase())
                .or_insert(empty_record)
                .addresses
                .extend(addresses);
        }
    }

    /// Adds addresses to a name. If services share an alias, it resolves to all of them.
    fn add_record(&mut self, name: String, addresses: &BTreeSet<IpAddr>, ttl: u32) {
        let entry = self.names.entry(name).or_insert_with(|| Addresses {
            addresses: BTreeSet::new(),
            ttl,
        });
        entry.addresses.extend(addresses);
        entry.ttl = entry.ttl.min(ttl);
    }
}

fn host_names(task: &NetworkTask) -> impl Iterator<Item = &str> {
    task.hostname.iter().chain(&task.compose_name).map(String::as_str)
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use shoal_proto::model::{Id, Listening, NodeId, ServiceId};

    use super::*;

    pub(crate) fn network(n: u128) -> NetworkId {
        NetworkId::from_random(n)
    }

    pub(crate) fn service(name: &str, vip: Option<[u8; 4]>, tasks: &[[u8; 4]]) -> NetworkService {
        let task = |(number, address): (usize, &[u8; 4])| {
            let name = format!("{name}.{}.x", number + 1);
            let id = TaskId::from_random(u128::from(address[3]));
            let address = IpAddr::from(*address);
            let node = NodeId::from_random(1);
            (
                id,
                NetworkTask {
                    name,
                    hostname: None,
                    compose_name: None,
                    is_preparing: false,
                    address,
                    node,
                    listening: Listening::default(),
                },
            )
        };
        NetworkService {
            name: name.to_owned(),
            aliases: vec!["all".to_owned()],
            vip: vip.map(IpAddr::from),
            tasks: tasks.iter().enumerate().map(task).collect(),
            starting: Default::default(),
            resolves_to_tasks: false,
        }
    }

    /// Network 1 has only this service.
    pub(crate) fn zones_of(service: NetworkService) -> Zones {
        let mut set = ServiceSet::default();
        set.discovery
            .insert((network(1), ServiceId::from_random(1)), Arc::new(service));
        Zones::new(&set, &BTreeMap::new())
    }

    /// Network 1 has `web` with a VIP and `db` with DNS round-robin. Network 2 has another `web`.
    pub(crate) fn zones() -> Zones {
        let mut set = ServiceSet::default();
        let id = ServiceId::from_random;
        set.discovery.insert(
            (network(1), id(1)),
            Arc::new(service("Web", Some([10, 0, 1, 2]), &[[10, 0, 1, 3], [10, 0, 1, 4]])),
        );
        set.discovery
            .insert((network(1), id(2)), Arc::new(service("db", None, &[[10, 0, 1, 7]])));
        set.discovery
            .insert((network(2), id(3)), Arc::new(service("web", Some([10, 0, 2, 2]), &[])));
        let known = |name: &str, subnets: &[&str]| NamedNetwork {
            name: name.to_owned(),
            subnets: subnets.iter().map(|subnet| subnet.parse().unwrap()).collect(),
        };
        let back = known("back", &["10.0.2.0/24", "fd00:2::/64"]);
        Zones::new(
            &set,
            &[(network(1), known("Front", &["10.0.1.0/24"])), (network(2), back)].into(),
        )
    }

    fn found(on: &[u128], name: &str) -> Vec<String> {
        let on: Vec<NetworkId> = on.iter().map(|n| network(*n)).collect();
        let zones = zones();
        zones.find(&on, name).map_or_else(
            || vec!["unknown".to_owned()],
            |it| it.addresses.iter().map(ToString::to_string).collect(),
        )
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
        for (on, name) in [
            (1, "web.back"),
            (2, "db"),
            (1, "front"),
            (1, ".front"),
            (1, ""),
            (3, "web"),
        ] {
            assert_eq!(found(&[on], name), ["unknown"], "{name} on {on}");
        }
    }

    #[test]
    fn a_link_resolves_its_target_on_its_own_network() {
        let link = |on, name: &str| LinkAlias {
            network: network(on),
            alias: "Store".to_owned(),
            name: name.to_owned(),
        };
        let zones = zones();
        assert_eq!(
            zones.find_linked(&[link(2, "db"), link(1, "db")], "store."),
            zones.find(&[network(1)], "db")
        );
        assert_eq!(zones.find_linked(&[link(2, "db")], "store"), None);
        assert_eq!(zones.find_linked(&[link(1, "db")], "db"), None);
    }

    #[test]
    fn a_starting_task_has_its_own_names_but_not_those_of_the_service() {
        let mut db = service("db", None, &[[10, 0, 1, 7]]);
        db.tasks = db
            .tasks
            .into_iter()
            .map(|(id, task)| {
                (
                    id,
                    NetworkTask {
                        hostname: Some("DB-1".into()),
                        ..task
                    },
                )
            })
            .collect();
        db.starting = std::mem::take(&mut db.tasks);
        let zones = zones_of(db.clone());
        let on = [network(1)];
        let address = IpAddr::from([10, 0, 1, 7]);
        assert_eq!(zones.find_host(&on, "db-1").unwrap().addresses, [address].into());
        for name in ["db.1.x", &short_container_id(TaskId::from_random(7))] {
            assert_eq!(zones.find(&on, name).unwrap().addresses, [address].into(), "{name}");
        }
        assert_eq!(zones.reverse(&on, address).as_deref(), Some("db.1.x"));
        assert!(
            ["db", "tasks.db"]
                .iter()
                .all(|name| zones.find(&on, name).unwrap().addresses.is_empty())
        );

        let running = IpAddr::from([10, 0, 1, 8]);
        let replaced = NetworkTask {
            address: running,
            ..db.starting[&TaskId::from_random(7)].clone()
        };
        db.tasks.insert(TaskId::from_random(8), replaced);
        assert_eq!(zones_of(db).find_host(&on, "db-1").unwrap().addresses, [running].into());
    }

    #[test]
    fn the_names_of_a_compose_service_resolve_to_its_containers() {
        let on = [network(1)];
        let vip = IpAddr::from([10, 0, 1, 2]);
        let address = IpAddr::from([10, 0, 1, 7]);
        let mut db = NetworkService {
            resolves_to_tasks: true,
            ..service("db", Some([10, 0, 1, 2]), &[[10, 0, 1, 7]])
        };
        db.tasks.get_mut(&TaskId::from_random(7)).unwrap().compose_name = Some("shop-db-1".to_owned());
        let zones = zones_of(db.clone());
        assert_eq!(zones.find(&on, "db").unwrap().addresses, [address].into());
        assert_eq!(zones.find(&on, "all").unwrap().addresses, [address].into());
        assert_eq!(zones.find_host(&on, "shop-db-1").unwrap().addresses, [address].into());
        assert_eq!(zones.vip_backends(&on, vip), [address]);

        db.tasks.clear();
        assert_eq!(
            zones_of(db).find(&on, "db"),
            Some(&Addresses {
                addresses: [vip].into(),
                ttl: TTL_TASK
            })
        );
    }

    #[test]
    fn members_have_names_and_share_aliases() {
        let address = |last: u8| IpAddr::from([10, 93, 1, last]);
        let member = |names: [&str; 2], last| {
            let names = names.map(str::to_owned).into();
            let addresses = [address(last)].into();
            vec![LocalNames {
                network: network(1),
                network_name: "Own".to_owned(),
                names,
                addresses,
            }]
        };
        let found = |zones: &Zones, name: &str| zones.find(&[network(1)], name).map(|it| it.addresses.clone());
        let mut zones = Zones::default();
        zones.set_local("1", member(["a", "db"], 2));
        zones.set_local("2", member(["b", "DB"], 3));
        zones.set_swarm(None);
        assert_eq!(found(&zones, "db"), Some([address(2), address(3)].into()));
        assert_eq!(found(&zones, "a.own"), Some([address(2)].into()));
        assert_eq!(found(&zones, "tasks.a"), None);
        assert_eq!(zones.reverse(&[network(1)], address(3)).as_deref(), Some("b.own"));
        assert_eq!(zones.find(&[network(2)], "a"), None);
        assert!(!zones.any_pending(&[network(1)]) && zones.any_pending(&[network(2)]));

        // The first container is renamed. A third takes the second one's address before that is removed.
        zones.set_local("1", member(["c", "cache"], 2));
        zones.set_local("3", member(["d", "db"], 3));
        zones.set_local("2", Vec::new());
        assert_eq!(
            ["a", "b", "db"].map(|name| found(&zones, name)),
            [None, None, Some([address(3)].into())]
        );
        ["1", "3"]
            .into_iter()
            .for_each(|container| zones.set_local(container, Vec::new()));
        assert!(zones.local.is_empty() && zones.members.is_empty() && zones.holders.is_empty());
    }

    #[test]
    fn only_virtual_ips_have_backends() {
        let backends = |on: u128, address: [u8; 4]| zones().vip_backends(&[network(on)], IpAddr::from(address));
        assert_eq!(
            backends(1, [10, 0, 1, 2]),
            [[10, 0, 1, 3], [10, 0, 1, 4]].map(IpAddr::from)
        );
        assert!(
            [[10, 0, 1, 3], [10, 0, 1, 7], [10, 0, 2, 2], [9, 9, 9, 9]]
                .iter()
                .all(|one| backends(1, *one).is_empty())
        );
    }

    #[test]
    fn names_resolve_on_a_network_whose_name_is_too_long_for_dns() {
        let address = IpAddr::from([10, 93, 1, 2]);
        let member = LocalNames {
            network: network(1),
            network_name: "n".repeat(64),
            names: vec!["db".to_owned()],
            addresses: [address].into(),
        };
        let mut zones = Zones::default();
        zones.set_local("1", vec![member]);
        assert_eq!(zones.find(&[network(1)], "db").unwrap().addresses, [address].into());
        assert_eq!(zones.reverse(&[network(1)], address).as_deref(), Some("db"));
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
