//! Chooses a new network's subnet and VXLAN identifier, so that no two networks share any.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use shoal_proto::model::{Cidr, ClusterId, HostRoute, Network, Node};

use crate::limits::{DEFAULT_POOL, INGRESS_SHARE, INGRESS_SUBNET, IPV6_SUBNET_SIZE, SUBNET_SIZE, VNIS};
use crate::store::Tables;

/// The network that shares an address with the subnet, and by which of its own.
pub(crate) fn overlapped<'a>(tables: &'a Tables, subnet: &Cidr) -> Option<(&'a Network, Cidr)> {
    let shared = |network: &'a Network| Some((network, network.subnets().find(|other| other.overlaps(subnet))?));
    tables.networks().find_map(|network| shared(network))
}

/// The host that has a way to somewhere which containers on a network with this subnet could not reach, and where to.
pub(crate) fn hidden_route(tables: &Tables, subnet: &Cidr) -> Option<(Arc<Node>, Cidr)> {
    tables.nodes().find_map(|node| {
        let route = node.description.routes.iter().find(|route| route.is_hidden_by(subnet))?;
        Some((Arc::clone(node), route.subnet))
    })
}

/// The lowest IPv4 subnet of the swarm's pools that no network has and no host has a route to. Where hosts reach all of the
/// pools through routers, one that hides no whole route; where a host says that they are all on a link of its own, any: its
/// status tells what containers there can't reach, and one host must not keep all from having networks. `None`: other networks
/// have them all.
#[must_use]
pub fn free_subnet(tables: &Tables) -> Option<Cidr> {
    let known = tables.cluster()?.subnet_size;
    let size = |_: &Cidr| if known == 0 { SUBNET_SIZE } else { known };
    free_sized(tables, &size).or_else(|| free_of_pools(tables, &size, &|_| None))
}

/// The subnet for the routing mesh: the usual one, unless the swarm's pools lie elsewhere or a host has a route there. It is
/// larger than others, because every host and every task with a published port has an address there.
#[must_use]
pub fn mesh_subnet(tables: &Tables) -> Option<Cidr> {
    let (address, prefix) = INGRESS_SUBNET;
    let usual = Cidr { address: IpAddr::V4(address), prefix };
    let pools = &tables.cluster()?.default_address_pool;
    let is_of_pools =
        pools.is_empty() || pools.iter().any(|pool| pool.prefix <= prefix && pool.contains(usual.address));
    let usual = Some(usual).filter(|usual| is_of_pools && overlapped(tables, usual).is_none());
    let is_reached = |subnet: &Cidr| hidden_route(tables, subnet).is_some();
    let unhidden = usual.filter(|usual| !is_reached(usual));
    let other = || free_sized(tables, &|pool| prefix.max(pool.prefix + INGRESS_SHARE));
    unhidden.or_else(other).or(usual).or_else(|| free_subnet(tables))
}

/// The size of a subnet from a pool, as the length of its prefix.
type Size<'a> = &'a dyn Fn(&Cidr) -> u8;

fn free_sized(tables: &Tables, size: Size<'_>) -> Option<Cidr> {
    let routes: BTreeSet<HostRoute> = tables.nodes().flat_map(|node| node.description.routes.iter().copied()).collect();
    let reached = |subnet: &Cidr| routes.iter().find(|route| route.subnet.overlaps(subnet)).map(|route| route.subnet);
    let hidden = |subnet: &Cidr| routes.iter().find(|route| route.is_hidden_by(subnet)).map(|route| route.subnet);
    free_of_pools(tables, size, &reached).or_else(|| free_of_pools(tables, size, &hidden))
}

/// What of others' addresses a subnet would take.
type Taken<'a> = &'a dyn Fn(&Cidr) -> Option<Cidr>;

fn free_of_pools(tables: &Tables, size: Size<'_>, taken: Taken<'_>) -> Option<Cidr> {
    let cluster = tables.cluster()?;
    let (address, prefix) = DEFAULT_POOL;
    let usual = [Cidr { address: IpAddr::V4(address), prefix }];
    let pools: &[Cidr] = if cluster.default_address_pool.is_empty() { &usual } else { &cluster.default_address_pool };
    pools.iter().filter(|pool| pool.address.is_ipv4()).find_map(|pool| free_in(tables, pool, size(pool), taken))
}

/// The lowest IPv6 subnet of the swarm's own pool that no network has.
#[must_use]
pub fn free_ipv6_subnet(tables: &Tables) -> Option<Cidr> {
    free_in(tables, &ipv6_pool(tables.cluster()?.id), IPV6_SUBNET_SIZE, &|_| None)
}

/// The unique local addresses of a swarm: 40 bits of its id, which is random, after `fd` (RFC 4193). So they meet no
/// route of any host, nor those of another swarm, and nobody need name a pool.
fn ipv6_pool(swarm: ClusterId) -> Cidr {
    const SITE: u128 = (1 << 40) - 1;
    let address = 0xfd << 120 | (swarm.bits() & SITE) << 80;
    Cidr { address: IpAddr::V6(Ipv6Addr::from(address)), prefix: 48 }
}

fn free_in(tables: &Tables, pool: &Cidr, prefix: u8, taken: Taken<'_>) -> Option<Cidr> {
    let prefix = prefix.max(pool.prefix);
    let (lowest, highest) = pool.bounds();
    let (first, last) = Cidr { address: pool.address, prefix }.bounds();
    let step = (last - first).checked_add(1)?;
    let mut start = lowest;
    while start + (step - 1) <= highest {
        let candidate = Cidr { address: pool.numbered(start)?, prefix };
        let other = overlapped(tables, &candidate).map(|(_, other)| other).or_else(|| taken(&candidate));
        let Some(other) = other else { return Some(candidate) };
        start = (other.bounds().1 + 1).max(start + step).next_multiple_of(step);
    }
    None
}

/// A VXLAN identifier that no network has. `turn` rises from network to network, so that one that was freed is not soon
/// another's: hosts may still be taking the old network down.
#[must_use]
pub fn free_vni(tables: &Tables, turn: u64) -> Option<u32> {
    let (first, last) = VNIS.into_inner();
    let count = last - first + 1;
    let start = first + u32::try_from(turn % u64::from(count)).unwrap_or(0);
    (start..=last).chain(first..start).find(|vni| !is_vni_taken(tables, *vni))
}

/// Whether a network has this VXLAN identifier.
#[must_use]
pub fn is_vni_taken(tables: &Tables, vni: u32) -> bool {
    tables.networks().any(|network| network.vni == Some(vni))
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{
        Availability, Cluster, ClusterId, ClusterSpec, Id, JoinTokens, Meta, NetworkId, NetworkSpec, NodeId, Role,
        RootCa,
    };
    use shoal_proto::model::{Sensitive, Timestamp};

    use super::*;
    use crate::leader::new_node;
    use crate::store::Draft;

    fn cidr(text: &str) -> Cidr {
        text.parse().unwrap()
    }

    fn tables(pools: &[&str], subnet_size: u8, taken: &[&str]) -> Tables {
        let mut draft = Draft::new(Tables::default(), 1, Timestamp(0));
        draft.put_cluster(Cluster {
            id: ClusterId::from_random(1),
            meta: Meta::default(),
            spec: ClusterSpec::default(),
            root_ca: RootCa::default(),
            join_tokens: JoinTokens { worker: Sensitive::default(), manager: Sensitive::default() },
            unlock_key: None,
            default_address_pool: pools.iter().map(|pool| cidr(pool)).collect(),
            subnet_size,
            data_path_port: 4789,
            format_version: Default::default(),
        });
        for (number, subnet) in (1..).zip(taken) {
            draft.put_network(Network {
                id: NetworkId::from_random(number),
                meta: Meta::default(),
                spec: NetworkSpec { name: subnet.to_string(), ..NetworkSpec::default() },
                subnet: Some(cidr(subnet)),
                further_subnets: Vec::new(),
                vni: Some(4096 + u32::try_from(number).unwrap()),
            });
        }
        draft.tables().clone()
    }

    #[test]
    fn the_lowest_free_subnet_is_taken() {
        let free = |pools: &[&str], size, taken: &[&str]| free_subnet(&tables(pools, size, taken));
        assert_eq!(free(&[], 0, &[]), Some(cidr("10.0.0.0/24")));
        assert_eq!(free(&[], 24, &["10.0.0.0/24", "10.0.1.7/32", "10.0.2.0/23"]), Some(cidr("10.0.4.0/24")));
        assert_eq!(free(&["10.9.0.0/29", "10.8.0.0/28"], 29, &["10.9.0.0/29"]), Some(cidr("10.8.0.0/29")));
        assert_eq!(free(&["10.9.0.0/29"], 24, &[]), Some(cidr("10.9.0.0/29")));
        assert_eq!(free(&["10.9.0.0/29"], 29, &["10.0.0.0/8"]), None);
        assert_eq!(free(&["255.255.255.0/24"], 25, &["255.255.255.0/25"]), Some(cidr("255.255.255.128/25")));
    }

    #[test]
    fn the_mesh_has_a_large_subnet_of_the_pools() {
        let mesh = |pools: &[&str], taken: &[&str]| mesh_subnet(&tables(pools, 24, taken));
        assert_eq!(mesh(&[], &[]), Some(cidr("10.255.0.0/16")));
        assert_eq!(mesh(&["10.0.0.0/8"], &[]), Some(cidr("10.255.0.0/16")));
        assert_eq!(mesh(&[], &["10.255.1.0/24"]), Some(cidr("10.0.0.0/16")));
        assert_eq!(mesh(&["172.30.0.0/16"], &["172.30.0.0/24"]), Some(cidr("172.30.64.0/18")));
    }

    #[test]
    fn subnets_avoid_routes_of_hosts() {
        let with_routes = |routes: &[(&str, bool)]| {
            let mut draft = Draft::new(tables(&[], 24, &["10.0.0.0/24"]), 2, Timestamp(0));
            let mut node = new_node(NodeId::from_random(1), Role::Worker, Availability::Active, Timestamp(0));
            let route = |(subnet, is_direct): &(&str, bool)| HostRoute { subnet: cidr(subnet), is_direct: *is_direct };
            node.description.routes = routes.iter().map(route).collect();
            draft.put_node(node);
            draft.tables().clone()
        };
        let free = |routes: &[(&str, bool)]| free_subnet(&with_routes(routes));
        assert_eq!(free(&[("10.0.1.0/24", true), ("10.0.2.0/23", false)]), Some(cidr("10.0.4.0/24")));
        // All of the pool lies behind a router: what hides no whole route is better than none.
        assert_eq!(free(&[("10.0.0.0/8", false), ("10.0.1.128/25", false)]), Some(cidr("10.0.2.0/24")));
        assert_eq!(
            free(&[("10.0.0.0/8", true)]),
            Some(cidr("10.0.1.0/24")),
            "one host keeps nobody from having networks"
        );
        assert_eq!(free(&[("0.0.0.0/0", true)]), Some(cidr("10.0.1.0/24")));
        assert_eq!(mesh_subnet(&with_routes(&[("10.0.0.0/8", true)])), Some(cidr("10.255.0.0/16")));
        let hidden = |subnet: &str| hidden_route(&with_routes(&[("10.0.0.0/8", false)]), &cidr(subnet)).is_some();
        assert!(hidden("10.0.0.0/8") && !hidden("10.1.0.0/16"));
    }

    #[test]
    fn a_swarm_has_ipv6_subnets_of_its_own() {
        let free = |taken: &[&str]| free_ipv6_subnet(&tables(&[], 0, taken));
        assert_eq!(free(&["10.0.0.0/24"]), Some(cidr("fd00:0:1::/64")));
        assert_eq!(free(&["fd00:0:1::/63", "fd00:0:1:2::/96"]), Some(cidr("fd00:0:1:3::/64")));
        assert_eq!(free(&["fd00::/8"]), None);
    }

    #[test]
    fn identifiers_go_round() {
        let tables = tables(&[], 24, &["10.0.0.0/24"]);
        assert_eq!(free_vni(&tables, 0), Some(4098));
        assert_eq!(free_vni(&tables, 5), Some(4102));
        let last = u64::from(VNIS.end() - VNIS.start());
        assert_eq!(free_vni(&tables, last), Some(*VNIS.end()));
        assert!(is_vni_taken(&tables, 4097) && !is_vni_taken(&tables, 4098));
    }
}
