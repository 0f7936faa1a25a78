//! Compares printed plans with the files in `golden/`. `SHOAL_GOLDEN=write` regenerates them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use shoal_proto::model::{Cidr, EndpointOptions, Id, NetworkId, PortProtocol};

use super::network::{OverlayRecord, Underlay};
use super::{
    EndpointLayout, Interface, InterfaceRole, LocalRecord, Orphans, PeerTable, TunnelDevice, bridge_plan,
    endpoint_plan, endpoint_removal, interface_plan, interface_removal, local_plan, local_removal, network_plan,
    network_removal, orphan_removal, peer_plan, tunnel_plan, tunnel_removal,
};
use crate::ebpf::{NetnsEntry, NetworkNumber, TableChange, TablePlan, VipBackends, VipTables};
use crate::firewall::{
    HostRules, IpFamily, LocalRange, PortGroup, PortVerdict, ReplyHook, ResolverPorts, SourceRange, Transaction,
    TunnelGuard, loopback_reply_rules,
};
use crate::{
    AttachmentNetwork, InterfaceOptions, IpvlanFlag, IpvlanMode, LinkSharing, LocalMedium, LocalNetwork, LocalSubnet,
    MacvlanMode, NetworkKind, NetworkPlanInput, NetworkScope, SharedLink,
};

fn assert_golden(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("src/plan/golden")
        .join(name)
        .with_extension("txt");
    if std::env::var_os("SHOAL_GOLDEN").is_some_and(|value| value == "write") {
        fs::write(&path, text).unwrap();
    }
    let expected = fs::read_to_string(&path).unwrap_or_default();
    assert!(
        expected == text,
        "{} differs; set SHOAL_GOLDEN=write to accept this output:\n{text}",
        path.display()
    );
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

fn ingress() -> OverlayRecord {
    OverlayRecord {
        spec: NetworkPlanInput {
            id: NetworkId::from_random(1),
            vni: 4096,
            data_path_port: 4789,
            subnet: cidr("10.0.0.0/24"),
            extra_subnets: vec![cidr("fd00::/64")],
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
    Underlay {
        local: Some(address("192.168.77.1")),
        port: 4789,
        device: None,
    }
}

/// A task on the gateway bridge, the ingress network and an overlay network.
fn layout() -> EndpointLayout {
    let interface = |network, link: &str, bridge: &str, ipv4: &str, role| Interface {
        network,
        link: link.to_owned(),
        bridge: bridge.to_owned(),
        address: cidr(ipv4),
        ipv6: None,
        other_subnets: Vec::new(),
        mtu: 1450,
        role,
        options: InterfaceOptions::default(),
        detached: false,
    };
    let overlay = AttachmentNetwork::Overlay(NetworkId::from_random(1));
    let gateway_bridge = InterfaceRole::Bridge {
        gateway: address("172.17.0.1"),
    };
    let gateway = address("10.0.0.2");
    let subnet = cidr("10.0.0.0/24");
    let mesh = InterfaceRole::Ingress {
        gateway,
        subnet,
        metric: 43,
        tracks_return_path: true,
    };
    let mut on_bridge = interface(
        AttachmentNetwork::Bridge,
        "sv00002a0000010",
        "sb00002a",
        "172.17.0.2/16",
        gateway_bridge,
    );
    on_bridge.ipv6 = Some(cidr("fd01::ac11:2/64"));
    let mut on_ingress = interface(overlay, "sv00002a0000011", "so00002a-1000", "10.0.0.5/24", mesh);
    on_ingress.ipv6 = Some(cidr("fd00::a00:5/64"));
    let mut on_overlay = interface(
        overlay,
        "sv00002a0000012",
        "so00002a-1001",
        "10.0.1.5/24",
        InterfaceRole::Overlay,
    );
    on_overlay.other_subnets = vec![cidr("10.0.2.0/24")];
    EndpointLayout {
        namespace: PathBuf::from("/run/shoal/netns/web"),
        interfaces: vec![on_bridge, on_ingress, on_overlay],
    }
}

#[test]
fn networks() {
    let gateway = cidr("172.17.0.1/16");
    let ipv6 = Some(cidr("fd01::ac11:1/64"));
    assert_golden(
        "bridge",
        &bridge_plan("sb00002a", gateway, ipv6, 1500, &BTreeSet::new()).to_string(),
    );
    let present = names(&["sb00002a"]);
    assert_golden(
        "bridge-present",
        &bridge_plan("sb00002a", gateway, None, 1500, &present).to_string(),
    );
    let network = ingress();
    assert_golden(
        "ingress",
        &network_plan(&network, &underlay(), &BTreeSet::new()).to_string(),
    );
    let present = names(&[&network.bridge, "sx00002a-1000"]);
    assert_golden(
        "ingress-present",
        &network_plan(&network, &underlay(), &present).to_string(),
    );
    let without_tunnel = OverlayRecord {
        tunnel: None,
        ..network.clone()
    };
    assert_golden(
        "ingress-no-tunnel",
        &network_plan(&without_tunnel, &underlay(), &BTreeSet::new()).to_string(),
    );
    assert_golden("ingress-removal", &network_removal(&network).to_string());
}

#[test]
fn tunnels() {
    let tunnel = TunnelDevice {
        device: "sw00002a".to_owned(),
        address: "fd53:9b1c:74e2::1".parse().unwrap(),
        mtu: 1440,
        metric: 43,
    };
    assert_golden("tunnel", &tunnel_plan(&tunnel).to_string());
    assert_golden("tunnel-removal", &tunnel_removal(&tunnel.device).to_string());
    let encrypted_spec = NetworkPlanInput {
        kind: NetworkKind::Overlay,
        node_address: None,
        encrypted: true,
        ..ingress().spec
    };
    let network = OverlayRecord {
        spec: encrypted_spec,
        mtu: 1370,
        ..ingress()
    };
    let tunnel_underlay = Underlay {
        local: Some(IpAddr::V6(tunnel.address)),
        port: 4788,
        device: Some(tunnel.device.clone()),
    };
    assert_golden(
        "encrypted",
        &network_plan(&network, &tunnel_underlay, &BTreeSet::new()).to_string(),
    );
}

#[test]
fn endpoints() {
    assert_golden("endpoint", &endpoint_plan(&layout(), ReplyHook::Nftables).to_string());
    assert_golden("endpoint-removal", &endpoint_removal(&layout()).to_string());
    let bridge_only = EndpointLayout {
        interfaces: layout().interfaces[..1].to_vec(),
        ..layout()
    };
    assert_golden(
        "endpoint-bridge",
        &endpoint_plan(&bridge_only, ReplyHook::Nftables).to_string(),
    );
    let orphans = Orphans {
        ports: vec!["sv00002a0000010".to_owned()],
        links: vec!["so00002a-1000".to_owned()],
        namespaces: vec![PathBuf::from("/run/shoal/netns/old")],
    };
    assert_golden("gc", &orphan_removal(&orphans).to_string());
}

/// A standalone container on two local networks, of which the first is internal.
fn local_layout() -> EndpointLayout {
    let local = |number: u128, link: &str, bridge: &str, text: &str, role| Interface {
        network: AttachmentNetwork::Local(NetworkId::from_random(number)),
        link: link.to_owned(),
        bridge: bridge.to_owned(),
        address: cidr(text),
        ipv6: None,
        other_subnets: Vec::new(),
        mtu: 1500,
        role,
        options: InterfaceOptions::default(),
        detached: false,
    };
    let internal_role = InterfaceRole::Local {
        gateway: address("10.93.1.1"),
        internal: true,
        isolated: true,
        ipv6_gateway: None,
    };
    let external_role = InterfaceRole::Local {
        gateway: address("10.93.2.1"),
        internal: false,
        isolated: true,
        ipv6_gateway: None,
    };
    EndpointLayout {
        namespace: PathBuf::from("/run/shoal/netns/web"),
        interfaces: vec![
            local(1, "sv00002a0000010", "sl00002a-1", "10.93.1.2/24", internal_role),
            local(2, "sv00002a0000021", "sl00002a-2", "10.93.2.2/24", external_role),
        ],
    }
}

#[test]
fn local_networks() {
    let spec = LocalNetwork {
        id: NetworkId::from_random(1),
        subnet: cidr("10.93.1.0/24"),
        range: None,
        gateway: address("10.93.1.1"),
        extra_subnets: Vec::new(),
        reserved: Vec::new(),
        medium: LocalMedium::Bridge,
        internal: false,
        isolated: false,
        masquerade: true,
        source_addresses: Vec::new(),
        interface_prefix: None,
        is_migrated: false,
        mtu: Some(1400),
        bridge_name: None,
    };
    let record = LocalRecord {
        spec,
        bridge: "sl00002a-1".to_owned(),
        mtu: 1400,
        created_vlan: false,
        scope: NetworkScope::Local,
    };
    let printed =
        |record: &LocalRecord| local_plan(record, &BTreeSet::new()).to_string() + &local_removal(record).to_string();
    assert_golden("local", &printed(&record));

    let mut dual_stack = record.clone();
    dual_stack.spec.extra_subnets = vec![LocalSubnet {
        subnet: cidr("fd93:1::/64"),
        range: None,
        gateway: address("fd93:1::1"),
    }];
    assert_golden("local-dual-stack", &printed(&dual_stack));

    let mut detached = record.clone();
    detached.spec.medium = LocalMedium::Detached;
    assert_golden("local-isolated", &printed(&detached));

    let mut vlan = LocalRecord {
        bridge: "eth0.50".to_owned(),
        mtu: 1500,
        created_vlan: true,
        ..record
    };
    vlan.spec.medium = LocalMedium::Shared(SharedLink {
        parent: "eth0.50".to_owned(),
        sharing: LinkSharing::Macvlan(MacvlanMode::Bridge),
    });
    assert_golden("local-vlan", &printed(&vlan));
    vlan.created_vlan = false;
    assert!(
        printed(&vlan).is_empty(),
        "an existing host interface must not be modified"
    );
}

#[test]
fn local_interfaces() {
    let whole = local_layout();
    let connected = interface_plan(&whole, &whole.interfaces[1]).to_string();
    let remaining = EndpointLayout {
        interfaces: vec![whole.interfaces[1].clone()],
        ..whole.clone()
    };
    assert_golden(
        "local-interface",
        &(connected + &interface_removal(&remaining, &whole.interfaces[0]).to_string()),
    );
}

/// Network 1 is internal, network 2 masquerades, and network 3 does neither. The first two are dual-stack.
#[test]
fn local_rules() {
    let range = |number: u8| LocalRange {
        link: format!("sl00002a-{number}"),
        subnet: Cidr {
            address: IpAddr::from([10, 93, number, 0]),
            prefix: 24,
        },
        internal: number == 1,
        masquerade: number == 2,
        source: None,
        open_gateway: None,
    };
    let ipv6_range = |number| LocalRange {
        subnet: cidr("fd93::/64"),
        ..range(number)
    };
    let locals = vec![range(1), ipv6_range(1), range(2), ipv6_range(2), range(3)];
    let rules = HostRules {
        locals,
        ..HostRules::default()
    };
    let bridges = names(&["sb00002a", "so00002a-1000"]);
    assert_golden(
        "rules-ipv6-loopback",
        &format!("{}\n", loopback_reply_rules("shoal-00002a", &bridges)),
    );
    assert_golden(
        "rules-local",
        &print_transactions(&HostRules::default().difference(&rules, "shoal-00002a")),
    );
}

/// A dual-stack macvlan interface with options, and an ipvlan L3 interface.
#[test]
fn shared_interfaces() {
    let shared = |number: u128, link: &str, ipv4: &str, sharing, gateways: &[&str]| Interface {
        network: AttachmentNetwork::Local(NetworkId::from_random(number)),
        link: link.to_owned(),
        bridge: "eth0".to_owned(),
        address: cidr(ipv4),
        ipv6: None,
        other_subnets: Vec::new(),
        mtu: 1500,
        role: InterfaceRole::Shared {
            sharing,
            gateways: gateways.iter().copied().map(address).collect(),
        },
        options: InterfaceOptions::default(),
        detached: false,
    };
    let macvlan = LinkSharing::Macvlan(MacvlanMode::Bridge);
    let ipvlan = LinkSharing::Ipvlan(IpvlanMode::L3, IpvlanFlag::Private);
    let sysctl = "net.ipv4.conf.IFNAME.log_martians=1".to_owned();
    let options = [("com.docker.network.endpoint.sysctls".to_owned(), sysctl)].into();
    let mut lan = shared(
        1,
        "sv00002a0000010",
        "192.168.7.9/24",
        macvlan,
        &["192.168.7.1", "fd07::1"],
    );
    lan.ipv6 = Some(cidr("fd07::9/64"));
    lan.options = InterfaceOptions {
        extra_addresses: vec![address("169.254.7.9")],
        mac: "02:00:00:00:00:09".parse().ok(),
        name: Some("lan0".to_owned()),
        settings: EndpointOptions::parse(&options).unwrap().sysctls,
        ..InterfaceOptions::default()
    };
    let routed = shared(2, "sv00002a0000021", "10.8.0.2/24", ipvlan, &["10.8.0.1"]);
    let macvlan_layout = EndpointLayout {
        interfaces: vec![lan, routed],
        ..layout()
    };
    assert_golden(
        "macvlan",
        &(endpoint_plan(&macvlan_layout, ReplyHook::Nftables).to_string()
            + &endpoint_removal(&macvlan_layout).to_string()),
    );
    let added = interface_plan(&macvlan_layout, &macvlan_layout.interfaces[1]).to_string();
    assert_golden(
        "macvlan-interface",
        &(added + &interface_removal(&macvlan_layout, &macvlan_layout.interfaces[1]).to_string()),
    );
}

#[test]
fn peers() {
    let table = |entries: &[(&str, &str)]| -> PeerTable {
        entries
            .iter()
            .map(|(peer, host)| (address(peer), address(host)))
            .collect()
    };
    let old = table(&[
        ("10.0.0.3", "192.168.77.2"),
        ("10.0.0.6", "192.168.77.2"),
        ("10.0.0.7", "192.168.77.2"),
    ]);
    let new = table(&[
        ("10.0.0.3", "192.168.77.2"),
        ("10.0.0.6", "192.168.77.3"),
        ("10.0.0.8", "192.168.77.3"),
    ]);
    // One peer is unchanged, one moves, one is removed and one is added.
    assert_golden("peers", &peer_plan(&ingress(), &old, &new).to_string());
    assert!(peer_plan(&ingress(), &new, &new).steps.is_empty());
    let without_tunnel = OverlayRecord {
        tunnel: None,
        ..ingress()
    };
    assert!(peer_plan(&without_tunnel, &old, &new).steps.is_empty());
}

#[test]
fn virtual_ips() {
    let [first_network, second_network] = [1, 2].map(|number| NetworkNumber::from_id(NetworkId::from_random(number)));
    let tasks = |host_part: &[u8]| {
        host_part
            .iter()
            .map(|host_part| IpAddr::from([10, 0, 1, *host_part]))
            .collect::<Vec<_>>()
    };
    let old = VipBackends::from([
        (address("10.0.1.2"), (first_network, tasks(&[5, 6]))),
        (address("10.0.1.3"), (first_network, tasks(&[7]))),
        (address("10.0.2.2"), (second_network, tasks(&[]))),
    ]);
    let (changes, applied) = VipTables::default().difference(&old);
    assert_golden("vips", &TablePlan::from(changes).to_string());
    // One virtual IP changes a backend, one loses all of them, one is removed and one is added.
    let mut new = old.clone();
    new.insert(address("10.0.1.2"), (first_network, tasks(&[5, 8])));
    new.insert(address("10.0.1.3"), (first_network, tasks(&[])));
    new.remove(&address("10.0.2.2"));
    new.insert(address("fd00::2"), (second_network, vec![address("fd00::9")]));
    let mut plan = TablePlan::from(applied.difference(&new).0);
    let resolver = Some(ResolverPorts {
        udp: 30_053,
        tcp: 30_054,
    });
    let entry = NetnsEntry {
        resolver,
        networks: vec![first_network, second_network],
    };
    plan.changes.extend([
        TableChange::Namespace { cookie: 4711, entry },
        TableChange::NamespaceRemoved { cookie: 4711 },
    ]);
    assert_golden("vips-changed", &plan.to_string());
}

#[test]
fn rules() {
    let target = |host_part: u8| (IpAddr::from([10, 0, 0, host_part]), 80);
    let tcp = |port: u16| (IpFamily::V4, (PortProtocol::Tcp, port));
    let tcp6 = |port: u16| (IpFamily::V6, (PortProtocol::Tcp, port));
    let target6 = |host_part: u16| (IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, host_part]), 80);
    let group = |port: u16, targets: &[(IpAddr, u16)]| PortGroup {
        ports: BTreeMap::from([(port, 80)]),
        backends: targets.iter().map(|(address, _)| *address).collect(),
    };
    let old = HostRules {
        ranges: vec![
            SourceRange {
                link: "sb00002a".to_owned(),
                subnet: cidr("172.17.0.0/16"),
                masquerades_clients: false,
            },
            SourceRange {
                link: "so00002a-1000".to_owned(),
                subnet: cidr("10.0.0.0/24"),
                masquerades_clients: false,
            },
            SourceRange {
                link: "so00002a-1000".to_owned(),
                subnet: cidr("fd00::/64"),
                masquerades_clients: false,
            },
        ],
        locals: Vec::new(),
        isolated: BTreeSet::new(),
        exceptions: Vec::new(),
        host_ports: BTreeMap::from([
            ((None, tcp(9000)), target(5)),
            (
                (Some(address("192.168.77.1")), (IpFamily::V4, (PortProtocol::Udp, 53))),
                target(6),
            ),
            ((None, tcp6(9000)), target6(5)),
        ]),
        services: BTreeMap::from([
            (tcp(8080), group(8080, &[target(5), target(6)])),
            (tcp(8081), group(8081, &[])),
            ((IpFamily::V4, (PortProtocol::Udp, 8080)), group(8080, &[target(5)])),
            (tcp6(8080), group(8080, &[target6(5), target6(6)])),
            (tcp6(8081), group(8081, &[])),
        ]),
        tunnel: None,
        overlay_port: Some(4789),
        verdicts: BTreeMap::new(),
    };
    assert_golden("rules", &(old.rebuild("shoal-00002a").to_string() + "\n"));
    let mut new = old.clone();
    new.services.insert(tcp(8080), group(8080, &[target(6), target(7)]));
    assert_golden(
        "rules-backend",
        &print_transactions(&old.difference(&new, "shoal-00002a")),
    );
    new.services = BTreeMap::from([(tcp(8080), group(8080, &[])), (tcp(8081), group(8081, &[target(5)]))]);
    new.host_ports.clear();
    new.overlay_port = None;
    new.ranges.pop();
    assert_golden("rules-all", &print_transactions(&old.difference(&new, "shoal-00002a")));
    assert_guard_rules(&new, old.ranges);
}

/// Checks the rules that protect the ports and tunnels of `new`, and masquerading on `ranges`.
fn assert_guard_rules(new: &HostRules, ranges: Vec<SourceRange>) {
    let mut guarded = new.clone();
    guarded.tunnel = Some(TunnelGuard {
        device: "sw00002a".to_owned(),
        port: 4788,
    });
    assert_golden(
        "rules-tunnel",
        &print_transactions(&new.difference(&guarded, "shoal-00002a")),
    );
    let mut with_deny_rules = new.clone();
    let deny_all = PortVerdict {
        link: None,
        destination: None,
        source: cidr("0.0.0.0/0"),
        denied: true,
    };
    let deny_eth0 = PortVerdict {
        link: Some("eth0".to_owned()),
        ..deny_all.clone()
    };
    let allow_private = PortVerdict {
        source: cidr("10.0.0.0/8"),
        denied: false,
        ..deny_all.clone()
    };
    let verdicts = vec![deny_eth0, allow_private, deny_all];
    with_deny_rules
        .verdicts
        .insert((IpFamily::V4, (PortProtocol::Tcp, 8081)), verdicts);
    assert_golden(
        "rules-deny",
        &print_transactions(&new.difference(&with_deny_rules, "shoal-00002a")),
    );
    assert!(
        new.difference(new, "shoal-00002a")
            .iter()
            .all(|step| step.changes.is_empty())
    );
    let mut masquerading = HostRules {
        ranges,
        ..HostRules::default()
    };
    masquerading.ranges[1].masquerades_clients = true;
    assert_golden(
        "rules-masquerade",
        &print_transactions(&HostRules::default().difference(&masquerading, "shoal-00002a")),
    );
}

/// Prints a sequence of transactions, skipping empty ones.
fn print_transactions(all: &[Transaction]) -> String {
    all.iter()
        .filter(|step| !step.changes.is_empty())
        .map(|step| format!("{step}\n"))
        .collect()
}
