//! Checks the kernel's network features and the host firewall, without a daemon.
//!
//! Each feature is used in a throwaway network namespace, because version numbers say little about distributions'
//! kernels. That may load kernel modules. The host's own namespace is only read.

use std::io;

use netlink_sys::protocols::NETLINK_NETFILTER;
use shoal_proto::model::PortProtocol;

use crate::ebpf::attach_reply_program;
use crate::error::protocol_name;
use crate::executor::{ipv6_available, setting_is_absent_or_equals, test_reply_hooks};
use crate::firewall::{
    BRIDGE_GROUP, FoundRule, FoundTable, FoundVerdict, HostRules, IpFamily, PortKey, PortVerdict, ReplyHook,
    Transaction, isolation_rules, probe_reply_rules, verdicts,
};
use crate::limits::DEFAULT_UNDERLAY_MTU;
use crate::netlink::{
    Channel, FoundChain, FoundLink, Namespace, RouteChannel, TunQueue, chains, commit, dnat_rules, input_rules,
    legacy_filters,
};
use crate::plan::{Port, Step};
use crate::{MacAddress, NetworkError};

/// One result of [`check_host`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostCheck {
    /// What was checked.
    pub name: String,
    pub subject: CheckSubject,
    /// Whether a swarm node cannot work while there is a problem.
    pub required: bool,
    /// `None` if the check passed.
    pub problem: Option<String>,
    /// What to do about a problem.
    pub fix: String,
}

/// What a check is about. A caller uses this to recognize the checks whose importance depends on how the node is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckSubject {
    /// Whether the host firewall admits this port.
    Port(PortProtocol, u16),
    /// A kernel feature that only encrypted networks need.
    Encryption,
    Other,
}

impl HostCheck {
    fn required(name: &str, fix: &str, result: io::Result<()>) -> Self {
        let problem = result.err().map(|error| error.to_string());
        Self {
            name: name.to_owned(),
            subject: CheckSubject::Other,
            required: true,
            problem,
            fix: fix.to_owned(),
        }
    }

    fn optional(name: &str, fix: &str, result: io::Result<()>) -> Self {
        Self {
            required: false,
            ..Self::required(name, fix, result)
        }
    }

    fn for_encryption(name: &str, fix: &str, result: io::Result<()>) -> Self {
        Self {
            subject: CheckSubject::Encryption,
            ..Self::optional(name, fix, result)
        }
    }
}

/// Checks the kernel, and whether the host firewall lets other nodes reach `ports`. This blocks, and needs root.
#[must_use]
pub fn check_host(ports: &[(PortProtocol, u16)]) -> Vec<HostCheck> {
    let mut checks = match Namespace::create() {
        Ok(mut scratch) => check_kernel(&mut scratch),
        Err(error) => {
            let fix = "run as root, on a kernel with NET_NS and NETFILTER_NETLINK";
            vec![HostCheck::required("network namespaces", fix, Err(error))]
        }
    };
    checks.push(check_vxlan_ids());
    match read_firewall() {
        Ok((chains, tables)) => {
            checks.extend(ports.iter().map(|port| check_port(&chains, &tables, *port)));
            checks.extend(check_forwarding(&chains));
        }
        Err(error) => checks.push(HostCheck::optional("host firewall", "run as root", Err(error))),
    }
    checks
}

/// Fails if another program's interface already uses the ingress network's VXLAN ID on this UDP port. A swarm with that
/// data path port could then not create its ingress network.
pub fn check_vxlan_port(port: u16) -> Result<(), NetworkError> {
    links()
        .iter()
        .try_for_each(|link| link.check_vxlan_clash(INGRESS_VNI, port))
}

fn links() -> Vec<FoundLink> {
    RouteChannel::open_without_retiring()
        .and_then(|mut routes| routes.links())
        .unwrap_or_default()
}

/// Looks for another program's interface with the ingress network's VXLAN ID. If Shoal's own interface with that ID
/// exists, there is no clash. Otherwise the swarm's UDP port is unknown, so an interface on any port is reported.
fn check_vxlan_ids() -> HostCheck {
    let links = links();
    let has_tunnel = links
        .iter()
        .any(|link| link.is_own_vxlan() && link.vni == Some(INGRESS_VNI));
    let check = |link: &FoundLink| link.check_vxlan_clash(INGRESS_VNI, link.port.unwrap_or_default());
    let result = if has_tunnel {
        Ok(())
    } else {
        links.iter().try_for_each(check)
    };
    HostCheck::optional(
        "VXLAN IDs",
        "give each swarm on this host its own --data-path-port",
        result.map_err(io::Error::other),
    )
}

/// Checks a host firewall that drops forwarded packets by default. Most container traffic bypasses it through
/// eBPF, so the check reports only the traffic that cannot. Returns `None` if there is no such firewall.
fn check_forwarding(chains: &[FoundChain]) -> Option<HostCheck> {
    let chain = chains
        .iter()
        .find(|chain| chain.drops_forwarded && !chain.table.starts_with("shoal"))?;
    let mut affected = Vec::new();
    let filters_bridged_packets = !setting_is_absent_or_equals("bridge/bridge-nf-call-iptables", "0");
    if filters_bridged_packets {
        affected.push("between containers on one network, because br_netfilter is loaded");
    }
    if is_kernel_older_than(6, 7) {
        affected.push(
            "from containers to other hosts, if this kernel has no backport of the eBPF route lookup of Linux 6.7",
        );
    }
    let problem = format!(
        "unless it has a rule for them, chain {} of table {} drops packets {}",
        chain.name,
        chain.table,
        affected.join(", and ")
    );
    Some(HostCheck {
        name: "host firewall, forwarding".to_owned(),
        subject: CheckSubject::Other,
        required: false,
        problem: (!affected.is_empty()).then_some(problem),
        fix: format!(
            "accept forwarded packets from and to interface group {BRIDGE_GROUP:#x}; see docs/operate/firewalls.md"
        ),
    })
}

fn is_kernel_older_than(major: u32, minor: u32) -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let numbers = release.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
    numbers.lt([major, minor])
}

fn check_kernel(scratch: &mut Namespace) -> Vec<HostCheck> {
    let mac = MacAddress([2, 0, 0, 0, 0, 1]);
    let mtu = DEFAULT_UNDERLAY_MTU;
    let bridge = Step::Bridge {
        name: "bridge0".to_owned(),
        mac,
        mtu,
    };
    let veth = Step::Veth {
        name: "veth0".to_owned(),
        bridge: "bridge0".to_owned(),
        port: Port::Learning,
        inside: "veth1".to_owned(),
        index: 100,
        mac,
        mtu,
    };
    let vxlan = Step::Vxlan {
        name: "vxlan0".to_owned(),
        vni: 1,
        local: None,
        port: 4789,
        mtu,
        lower: None,
    };
    let use_egress_hook = true;
    let return_path = test_reply_hooks(scratch, use_egress_hook).and_then(|hook| supported(hook != ReplyHook::Missing));
    vec![
        HostCheck::required("bridges", "run `modprobe bridge`", create_link(scratch, &bridge)),
        HostCheck::required("veth interfaces", "run `modprobe veth`", create_link(scratch, &veth)),
        HostCheck::required(
            "VXLAN",
            "run `modprobe vxlan`; on Ubuntu for the Raspberry Pi, install linux-modules-extra-raspi first",
            create_link(scratch, &vxlan),
        ),
        HostCheck::required(
            "nftables with NAT",
            "use a kernel with NF_TABLES_INET, NFT_CT, NFT_NAT, NFT_MASQ, NFT_FIB_INET and NFT_REJECT_INET",
            install_table(scratch, &HostRules::default().rebuild("shoal")),
        ),
        HostCheck::required(
            "replies through the routing mesh",
            "use a kernel with NF_CONNTRACK_ZONES, and NET_CLS_BPF or NETFILTER_EGRESS",
            return_path,
        ),
        HostCheck::optional(
            "isolation on the gateway bridge",
            "use a kernel with NF_TABLES_BRIDGE; without it, containers on different networks can reach each other",
            install_table(scratch, &isolation_rules("shoal", &[])),
        ),
        HostCheck::optional(
            "probe replies from the kernel",
            "use a kernel with NFT_FWD_NETDEV; without it, tasks get no grace period while the daemon is away",
            install_table(scratch, &probe_reply_rules("shoal", Some(("lo", mac)))),
        ),
        HostCheck::optional(
            "eBPF on interfaces",
            "use a kernel with BPF_SYSCALL and NET_CLS_BPF; without them, the host firewall must accept forwarded packets",
            scratch.within(|| attach_reply_program("lo").map_err(io::Error::other)),
        ),
        HostCheck::for_encryption(
            "TAP devices",
            "run `modprobe tun`; encrypted networks need it",
            scratch.within(|| TunQueue::open("tap0").map(drop)),
        ),
        HostCheck::for_encryption(
            "IPv6",
            "remove ipv6.disable=1 from the kernel command line; encrypted networks need IPv6 inside the host",
            supported(ipv6_available()),
        ),
    ]
}

fn supported(is_supported: bool) -> io::Result<()> {
    if is_supported {
        Ok(())
    } else {
        Err(io::Error::other("not supported by this kernel"))
    }
}

fn create_link(scratch: &mut Namespace, step: &Step) -> io::Result<()> {
    let created = scratch.routes.queue(step, 0, Some(&scratch.handle));
    created
        .and_then(|()| scratch.routes.flush())
        .map_err(|failure| failure.error)
}

fn install_table(scratch: &mut Namespace, table: &Transaction) -> io::Result<()> {
    commit(&mut scratch.firewall, table).map_err(|failure| failure.error)
}

/// Returns the host's chains, and the rules of the tables that filter input.
fn read_firewall() -> io::Result<(Vec<FoundChain>, Vec<FoundTable>)> {
    let mut channel = Channel::open(NETLINK_NETFILTER)?;
    let mut found = chains(&mut channel)?;
    let mut tables = input_rules(&mut channel, &found)?;
    for filter in legacy_filters()? {
        tables.push(filter.input);
        found.push(filter.forward);
    }
    Ok((found, tables))
}

/// Checks whether the host firewall admits a port. The result is only advice, because the other nodes' addresses are
/// unknown and not every rule is understood.
fn check_port(chains: &[FoundChain], tables: &[FoundTable], key: PortKey) -> HostCheck {
    let (protocol, port) = key;
    let problem = port_problem(chains, tables, key, |rule| accepts_port(rule, key));
    let subject = CheckSubject::Port(protocol, port);
    let port = format!("{port}/{}", protocol_name(protocol));
    HostCheck {
        name: format!("host firewall, port {port}"),
        subject,
        required: false,
        problem: problem.map(str::to_owned),
        fix: format!("allow {port} from the other nodes"),
    }
}

/// The TCP ports that the host's own rules keep all clients from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BlockedPorts {
    /// The firewall seems to close these.
    pub closed: Vec<u16>,
    /// A NAT rule sends these elsewhere.
    pub diverted: Vec<u16>,
}

/// Returns those of the TCP `ports` that clients cannot reach. This blocks, and needs root.
pub fn blocked_ports(ports: &[u16]) -> io::Result<BlockedPorts> {
    let (chains, tables) = read_firewall()?;
    let nat_tables = dnat_rules(&mut Channel::open(NETLINK_NETFILTER)?, &chains)?;
    let is_diverted = |port: &u16| {
        // A rule for one interface, destination or source is probably meant for a virtual machine or a VPN.
        let diverts_all = |verdict: &PortVerdict| {
            verdict.denied && verdict.link.is_none() && verdict.destination.is_none() && verdict.source.prefix == 0
        };
        let found = verdicts(&nat_tables, (IpFamily::V4, (PortProtocol::Tcp, *port)));
        found.iter().any(diverts_all) && found.iter().all(|verdict| verdict.denied)
    };
    let public_links = RouteChannel::open_without_retiring()?.default_route_links()?;
    let is_closed = |port: &u16| {
        let key = (PortProtocol::Tcp, *port);
        // A rule for all ports of certain sources is probably meant for the other nodes, and not for visitors.
        let admits_clients = |rule: &FoundRule| match rule.conditions.ports {
            Some(_) => accepts_port(rule, key),
            None => public_links.iter().any(|link| accepts_all_tcp_from(rule, link)),
        };
        port_problem(&chains, &tables, key, admits_clients).is_some()
    };
    Ok(BlockedPorts {
        closed: ports.iter().copied().filter(is_closed).collect(),
        diverted: ports.iter().copied().filter(is_diverted).collect(),
    })
}

/// Says why the host firewall seems to close a port. `admits` recognizes the rules that open it.
fn port_problem(
    chains: &[FoundChain],
    tables: &[FoundTable],
    key: PortKey,
    admits: impl Fn(&FoundRule) -> bool,
) -> Option<&'static str> {
    let found = verdicts(tables, (IpFamily::V4, key));
    let is_denied = !found.is_empty() && found.iter().all(|verdict| verdict.denied);
    let denies_by_default =
        chains.iter().any(|chain| chain.input && chain.drops_by_policy) || tables.iter().any(has_deny_all_rule);
    let accepts = |table: &FoundTable| table.chains.values().flatten().any(&admits);
    // A packet must pass every table, so a rule in one does not open a port that another closes.
    let closes = |table: &FoundTable| (table.drops_by_policy || has_deny_all_rule(table)) && !accepts(table);
    let is_accepted = tables.iter().any(accepts) && !tables.iter().filter(|table| !table.is_ipv6).any(closes);
    if is_denied {
        Some("a rule denies the port")
    } else if denies_by_default && !is_accepted {
        Some("input is denied by default, and no rule accepts the port")
    } else {
        None
    }
}

/// Returns whether one of a table's input chains has a rule that denies every packet.
fn has_deny_all_rule(table: &FoundTable) -> bool {
    let input_chains = table.input.iter().filter_map(|name| table.chains.get(name));
    input_chains.flatten().any(FoundRule::denies_all)
}

/// Returns whether a rule appears to accept the other nodes' packets to a port.
fn accepts_port(rule: &FoundRule, (protocol, port): PortKey) -> bool {
    let conditions = &rule.conditions;
    let has_protocol = conditions
        .protocols
        .as_ref()
        .is_none_or(|protocols| protocols.contains(&protocol));
    let has_port = match &conditions.ports {
        Some(ranges) => ranges.iter().any(|range| range.contains(&port)),
        // A rule that admits certain sources on all ports is probably meant for the other nodes.
        None => conditions.path.sources.is_some(),
    };
    rule.verdict == FoundVerdict::Accept && has_protocol && has_port
}

/// Returns whether a rule without ports accepts the new TCP connections of every client on an interface.
fn accepts_all_tcp_from(rule: &FoundRule, link: &str) -> bool {
    let conditions = &rule.conditions;
    let has_tcp = conditions
        .protocols
        .as_ref()
        .is_none_or(|protocols| protocols.contains(&PortProtocol::Tcp));
    let has_all_clients = conditions.path.sources.is_none() && !conditions.unsupported && !conditions.never;
    let has_all_addresses = conditions.family != Some(IpFamily::V6) && conditions.path.destination.is_none();
    let has_link = conditions.path.link.as_deref() == Some(link);
    rule.verdict == FoundVerdict::Accept && has_tcp && has_all_clients && has_all_addresses && has_link
}

/// The VXLAN ID of the ingress network, in Shoal and in Docker.
const INGRESS_VNI: u32 = 4096;
