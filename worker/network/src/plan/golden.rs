//! Plans as text, held against the files of `golden/`. `SHOAL_GOLDEN=write` writes them anew.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use shoal_proto::model::{Cidr, EndpointOptions, Id, NetworkId, PortProtocol};

use super::network::{PlacedNetwork, Underlay};
use super::{
    EndpointPlace, Interface, InterfaceRole, Leftovers, PeerTable, PlacedLocal, TunnelPlace, bridge_plan,
    endpoint_plan, endpoint_removal, interface_plan, interface_removal, local_plan, local_removal, network_plan,
    network_removal, peer_plan, sweep_plan, tunnel_plan, tunnel_removal,
};
use crate::ebpf::{Answerers, NetworkNumber, Space, TableChange, TablePlan, VipTables};
use crate::firewall::{
    HostRules, IpFamily, LocalRange, PortVerdict, ResolverPorts, SourceRange, Transaction, TunnelGuard, homing_rules,
};
use crate::{
    AttachmentNetwork, InterfaceWish, IpvlanMode, IpvlanReach, LinkSharing, LocalMedium, LocalNetwork, LocalSubnet,
    MacvlanMode, NetworkKind, NetworkPlanInput, NetworkScope, SharedLink,
};

fn holds(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/plan/golden").join(name).with_extension("txt");
    if std::env::var_os("SHOAL_GOLDEN").is_some_and(|wish| wish == "write") {
        fs::write(&path, text).unwrap();
    }
    let expected = fs::read_to_string(&path).unwrap_or_default();
    assert!(expected == text, "{} differs; SHOAL_GOLDEN=write accepts:\n{text}", path.display());
}

fn cidr(text: &str) -> Cidr {
    text.parse().unwrap()
}

fn address(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn ingress() -> PlacedNetwork {
    PlacedNetwork {
        wish: NetworkPlanInput {
            id: NetworkId::from_random(1),
            vni: 4096,
            data_path_port: 4789,
            subnet: cidr("10.0.0.0/24"),
            further_subnets: vec![cidr("fd00::/64")],
            kind: NetworkKind::Ingress,
            mtu: None,
            node_address: Some(address("10.0.0.2")),
            encrypted: false,
        },
        bridge: "so00002a-1000".to_owned(),
        tunnel: Some("sx00002a-1000".to_owned()),
        mtu: 1450,
        metric: 43,
    }
}

fn underlay() -> Underlay {
    Underlay { local: Some(address("192.168.77.1")), port: 4789, device: None }
}

fn place() -> EndpointPlace {
    let interface = |network, link: &str, bridge: &str, (text, beside): (&str, &str), role| Interface {
        network,
        link: link.to_owned(),
        bridge: bridge.to_owned(),
        address: cidr(text),
        beside: beside.parse().ok(),
        near: Vec::new(),
        mtu: 1450,
        role,
        wish: InterfaceWish::default(),
        detached: false,
    };
    let overlay = AttachmentNetwork::Overlay(NetworkId::from_random(1));
    let out = InterfaceRole::Bridge { gateway: address("172.17.0.1") };
    let (gateway, subnet) = (address("10.0.0.2"), cidr("10.0.0.0/24"));
    let mesh = InterfaceRole::Ingress { gateway, subnet, metric: 43, recalls_hosts: true };
    EndpointPlace {
        namespace: PathBuf::from("/run/shoal/netns/web"),
        interfaces: vec![
            interface(
                AttachmentNetwork::Bridge,
                "sv00002a0000010",
                "sb00002a",
                ("172.17.0.2/16", "fd01::ac11:2/64"),
                out,
            ),
            interface(overlay, "sv00002a0000011", "so00002a-1000", ("10.0.0.5/24", "fd00::a00:5/64"), mesh),
            Interface {
                near: vec![cidr("10.0.2.0/24")],
                ..interface(overlay, "sv00002a0000012", "so00002a-1001", ("10.0.1.5/24", ""), InterfaceRole::Overlay)
            },
        ],
    }
}

#[test]
fn networks() {
    let own = (cidr("172.17.0.1/16"), Some(cidr("fd01::ac11:1/64")));
    holds("bridge", &bridge_plan("sb00002a", own, 1500, &BTreeSet::new()).to_string());
    let present = names(&["sb00002a"]);
    holds("bridge-present", &bridge_plan("sb00002a", (own.0, None), 1500, &present).to_string());
    let network = ingress();
    holds("ingress", &network_plan(&network, &underlay(), &BTreeSet::new()).to_string());
    let present = names(&[&network.bridge, "sx00002a-1000"]);
    holds("ingress-present", &network_plan(&network, &underlay(), &present).to_string());
    let carried_by_another = PlacedNetwork { tunnel: None, ..network.clone() };
    holds("ingress-no-tunnel", &network_plan(&carried_by_another, &underlay(), &BTreeSet::new()).to_string());
    holds("ingress-removal", &network_removal(&network).to_string());
}

#[test]
fn tunnels() {
    let place = TunnelPlace {
        device: "sw00002a".to_owned(),
        address: "fd53:9b1c:74e2::1".parse().unwrap(),
        mtu: 1440,
        metric: 43,
    };
    holds("tunnel", &tunnel_plan(&place).to_string());
    holds("tunnel-removal", &tunnel_removal(&place.device).to_string());
    let user = NetworkPlanInput { kind: NetworkKind::Overlay, node_address: None, encrypted: true, ..ingress().wish };
    let network = PlacedNetwork { wish: user, mtu: 1370, ..ingress() };
    let carried = Underlay { local: Some(IpAddr::V6(place.address)), port: 4788, device: Some(place.device.clone()) };
    holds("encrypted", &network_plan(&network, &carried, &BTreeSet::new()).to_string());
}

#[test]
fn endpoints() {
    holds("endpoint", &endpoint_plan(&place()).to_string());
    holds("endpoint-removal", &endpoint_removal(&place()).to_string());
    let bridge_only = EndpointPlace { interfaces: place().interfaces[..1].to_vec(), ..place() };
    holds("endpoint-bridge", &endpoint_plan(&bridge_only).to_string());
    let leftovers = Leftovers {
        ports: vec!["sv00002a0000010".to_owned()],
        links: vec!["so00002a-1000".to_owned()],
        namespaces: vec![PathBuf::from("/run/shoal/netns/old")],
    };
    holds("sweep", &sweep_plan(&leftovers).to_string());
}

fn local_place() -> EndpointPlace {
    let local = |number: u128, link: &str, bridge: &str, text: &str, role| Interface {
        network: AttachmentNetwork::Local(NetworkId::from_random(number)),
        link: link.to_owned(),
        bridge: bridge.to_owned(),
        address: cidr(text),
        beside: None,
        near: Vec::new(),
        mtu: 1500,
        role,
        wish: InterfaceWish::default(),
        detached: false,
    };
    let role = |gateway: &str, internal| InterfaceRole::Local {
        gateway: address(gateway),
        internal,
        isolated: true,
        beside: None,
    };
    EndpointPlace {
        namespace: PathBuf::from("/run/shoal/netns/web"),
        interfaces: vec![
            local(1, "sv00002a0000010", "sl00002a-1", "10.93.1.2/24", role("10.93.1.1", true)),
            local(2, "sv00002a0000021", "sl00002a-2", "10.93.2.2/24", role("10.93.2.1", false)),
        ],
    }
}

#[test]
fn local_networks() {
    let wish = LocalNetwork {
        id: NetworkId::from_random(1),
        subnet: cidr("10.93.1.0/24"),
        range: None,
        gateway: address("10.93.1.1"),
        further: Vec::new(),
        reserved: Vec::new(),
        medium: LocalMedium::Bridge,
        internal: false,
        isolated: false,
        masquerade: true,
        mtu: Some(1400),
        bridge_name: None,
    };
    let placed =
        PlacedLocal { wish, bridge: "sl00002a-1".to_owned(), mtu: 1400, made_vlan: false, scope: NetworkScope::Local };
    let made =
        |placed: &PlacedLocal| local_plan(placed, &BTreeSet::new()).to_string() + &local_removal(placed).to_string();
    holds("local", &made(&placed));
    let (subnet, gateway) = (cidr("fd93:1::/64"), address("fd93:1::1"));
    let further = vec![LocalSubnet { subnet, range: None, gateway }];
    let both = LocalNetwork { further, ..placed.wish.clone() };
    holds("local-both", &made(&PlacedLocal { wish: both, ..placed.clone() }));
    let apart = LocalNetwork { medium: LocalMedium::Apart, ..placed.wish.clone() };
    holds("local-apart", &made(&PlacedLocal { wish: apart, ..placed.clone() }));
    let link = SharedLink { parent: "eth0.50".to_owned(), sharing: LinkSharing::Macvlan(MacvlanMode::Bridge) };
    let shared = LocalNetwork { medium: LocalMedium::Shared(link), ..placed.wish };
    let vlan = PlacedLocal { wish: shared, bridge: "eth0.50".to_owned(), mtu: 1500, made_vlan: true, ..placed };
    holds("local-vlan", &made(&vlan));
    assert!(made(&PlacedLocal { made_vlan: false, ..vlan }).is_empty(), "an interface of the host stays as it is");
    let whole = local_place();
    let connected = interface_plan(&whole, &whole.interfaces[1]).to_string();
    let left = EndpointPlace { interfaces: vec![whole.interfaces[1].clone()], ..whole.clone() };
    holds("local-interface", &(connected + &interface_removal(&left, &whole.interfaces[0]).to_string()));
    let range = |number: u8, internal| LocalRange {
        link: format!("sl00002a-{number}"),
        subnet: Cidr { address: IpAddr::from([10, 93, number, 0]), prefix: 24 },
        internal,
        masquerade: number == 2,
    };
    let of_ipv6 = |number, internal| LocalRange { subnet: cidr("fd93::/64"), ..range(number, internal) };
    let locals = vec![range(1, true), of_ipv6(1, true), range(2, false), of_ipv6(2, false), range(3, false)];
    let rules = HostRules { locals, ..HostRules::default() };
    let bridges = names(&["sb00002a", "so00002a-1000"]);
    holds("homing", &format!("{}\n", homing_rules("shoal-00002a", &bridges)));
    holds("rules-local", &steps(&HostRules::default().difference(&rules, "shoal-00002a")));
}

/// By macvlan with an address of each family and wishes, and by ipvlan that routes; beside the host's bridge.
#[test]
fn shared_interfaces() {
    let shared = |number: u128, link: &str, addresses: (&str, &str), sharing, gateways: &[&str]| Interface {
        network: AttachmentNetwork::Local(NetworkId::from_random(number)),
        link: link.to_owned(),
        bridge: "eth0".to_owned(),
        address: cidr(addresses.0),
        beside: addresses.1.parse().ok(),
        near: Vec::new(),
        mtu: 1500,
        role: InterfaceRole::Shared { sharing, gateways: gateways.iter().copied().map(address).collect() },
        wish: InterfaceWish::default(),
        detached: false,
    };
    let (macvlan, ipvlan) =
        (LinkSharing::Macvlan(MacvlanMode::Bridge), LinkSharing::Ipvlan(IpvlanMode::L3, IpvlanReach::Private));
    let both = ("192.168.7.9/24", "fd07::9/64");
    let tuned = "net.ipv4.conf.IFNAME.log_martians=1".to_owned();
    let options = [("com.docker.network.endpoint.sysctls".to_owned(), tuned)].into();
    let mut lan = shared(1, "sv00002a0000010", both, macvlan, &["192.168.7.1", "fd07::1"]);
    lan.wish = InterfaceWish {
        further: vec![address("169.254.7.9")],
        mac: "02:00:00:00:00:09".parse().ok(),
        name: Some("lan0".to_owned()),
        settings: EndpointOptions::read(&options).unwrap().settings,
        ..InterfaceWish::default()
    };
    let routed = shared(2, "sv00002a0000021", ("10.8.0.2/24", ""), ipvlan, &["10.8.0.1"]);
    let place = EndpointPlace { interfaces: vec![lan, routed], ..place() };
    holds("shared", &(endpoint_plan(&place).to_string() + &endpoint_removal(&place).to_string()));
    let added = interface_plan(&place, &place.interfaces[1]).to_string();
    holds("shared-interface", &(added + &interface_removal(&place, &place.interfaces[1]).to_string()));
}

#[test]
fn peers() {
    let table = |entries: &[(&str, &str)]| -> PeerTable {
        entries.iter().map(|(one, host)| (address(one), address(host))).collect()
    };
    let old = table(&[("10.0.0.3", "192.168.77.2"), ("10.0.0.6", "192.168.77.2"), ("10.0.0.7", "192.168.77.2")]);
    let new = table(&[("10.0.0.3", "192.168.77.2"), ("10.0.0.6", "192.168.77.3"), ("10.0.0.8", "192.168.77.3")]);
    // One stays, one moves, one goes, one comes.
    holds("peers", &peer_plan(&ingress(), &old, &new).to_string());
    assert!(peer_plan(&ingress(), &new, &new).steps.is_empty());
    assert!(peer_plan(&PlacedNetwork { tunnel: None, ..ingress() }, &old, &new).steps.is_empty());
}

#[test]
fn virtual_addresses() {
    let [one, other] = [1, 2].map(|number| NetworkNumber::of(NetworkId::from_random(number)));
    let tasks = |last: &[u8]| last.iter().map(|last| IpAddr::from([10, 0, 1, *last])).collect::<Vec<_>>();
    let old = Answerers::from([
        (address("10.0.1.2"), (one, tasks(&[5, 6]))),
        (address("10.0.1.3"), (one, tasks(&[7]))),
        (address("10.0.2.2"), (other, tasks(&[]))),
    ]);
    let (changes, told) = VipTables::default().difference(&old);
    holds("vips", &TablePlan::from(changes).to_string());
    // One has another task, one gets none, one goes, one comes.
    let mut new = old.clone();
    new.insert(address("10.0.1.2"), (one, tasks(&[5, 8])));
    new.insert(address("10.0.1.3"), (one, tasks(&[])));
    new.remove(&address("10.0.2.2"));
    new.insert(address("fd00::2"), (other, vec![address("fd00::9")]));
    let mut plan = TablePlan::from(told.difference(&new).0);
    let resolver = Some(ResolverPorts { udp: 30_053, tcp: 30_054 });
    let space = Space { resolver, networks: vec![one, other] };
    plan.changes.extend([TableChange::Space { cookie: 4711, space }, TableChange::SpaceRemoved { cookie: 4711 }]);
    holds("vips-changed", &plan.to_string());
}

#[test]
fn rules() {
    let target = |last: u8| (IpAddr::from([10, 0, 0, last]), 80);
    let tcp = |port: u16| (IpFamily::V4, (PortProtocol::Tcp, port));
    let tcp6 = |port: u16| (IpFamily::V6, (PortProtocol::Tcp, port));
    let target6 = |last: u16| (IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, last]), 80);
    let old = HostRules {
        ranges: vec![
            SourceRange { link: "sb00002a".to_owned(), subnet: cidr("172.17.0.0/16"), hides_clients: false },
            SourceRange { link: "so00002a-1000".to_owned(), subnet: cidr("10.0.0.0/24"), hides_clients: false },
            SourceRange { link: "so00002a-1000".to_owned(), subnet: cidr("fd00::/64"), hides_clients: false },
        ],
        locals: Vec::new(),
        isolated: BTreeSet::new(),
        host_ports: BTreeMap::from([
            ((None, tcp(9000)), target(5)),
            ((Some(address("192.168.77.1")), (IpFamily::V4, (PortProtocol::Udp, 53))), target(6)),
            ((None, tcp6(9000)), target6(5)),
        ]),
        services: BTreeMap::from([
            (tcp(8080), vec![target(5), target(6)]),
            (tcp(8081), Vec::new()),
            ((IpFamily::V4, (PortProtocol::Udp, 8080)), vec![target(5)]),
            (tcp6(8080), vec![target6(5), target6(6)]),
            (tcp6(8081), Vec::new()),
        ]),
        tunnel: None,
        overlay_port: Some(4789),
        verdicts: BTreeMap::new(),
    };
    holds("rules", &(old.whole("shoal-00002a").to_string() + "\n"));
    let mut new = old.clone();
    new.services.insert(tcp(8080), vec![target(6), target(7)]);
    holds("rules-backend", &steps(&old.difference(&new, "shoal-00002a")));
    new.services = BTreeMap::from([(tcp(8080), Vec::new()), (tcp(8081), vec![target(5)])]);
    new.host_ports.clear();
    new.overlay_port = None;
    new.ranges.pop();
    holds("rules-all", &steps(&old.difference(&new, "shoal-00002a")));
    let mut guarded = new.clone();
    guarded.tunnel = Some(TunnelGuard { device: "sw00002a".to_owned(), port: 4788 });
    holds("rules-tunnel", &steps(&new.difference(&guarded, "shoal-00002a")));
    let mut judged = new.clone();
    let verdict = |link: Option<&str>, source: &str, refused| PortVerdict {
        link: link.map(str::to_owned),
        destination: None,
        source: cidr(source),
        refused,
    };
    let verdicts = vec![
        verdict(Some("eth0"), "0.0.0.0/0", true),
        verdict(None, "10.0.0.0/8", false),
        verdict(None, "0.0.0.0/0", true),
    ];
    judged.verdicts.insert(tcp(8081), verdicts);
    holds("rules-judged", &steps(&new.difference(&judged, "shoal-00002a")));
    assert!(new.difference(&new, "shoal-00002a").iter().all(|step| step.changes.is_empty()));
    let mut hiding = HostRules { ranges: old.ranges, ..HostRules::default() };
    hiding.ranges[1].hides_clients = true;
    holds("rules-hiding", &steps(&HostRules::default().difference(&hiding, "shoal-00002a")));
}

/// Transactions that are committed one after the other.
fn steps(all: &[Transaction]) -> String {
    all.iter().filter(|step| !step.changes.is_empty()).map(|step| format!("{step}\n")).collect()
}
