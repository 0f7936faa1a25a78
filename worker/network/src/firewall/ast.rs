//! The subset of the nftables rule language that the data path uses, and transactions of changes.
//!
//! Values print in `nft` syntax. `netlink` handles registers and attribute numbers.
//!
//! A `&'static str` in a match or an action is the name of a set or map, unless the variant is about a name prefix. A
//! *link* is a network interface.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::model::{Cidr, PortProtocol};

use crate::MacAddress;
use crate::error::protocol_name;

/// Changes to one table that the kernel applies atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Transaction {
    pub(crate) family: Family,
    pub(crate) table: String,
    pub(crate) changes: Vec<Change>,
}

impl Transaction {
    /// Returns the number of rules that the transaction adds.
    pub(crate) fn rule_count(&self) -> usize {
        self.changes
            .iter()
            .filter(|change| matches!(change, Change::Rule(_)))
            .count()
    }
}

/// The nftables address family of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    /// IPv4 and IPv6.
    Inet,
    /// One version of IP.
    Ip(IpFamily),
    /// Frames of one device.
    Netdev,
    /// Frames on bridges.
    Bridge,
}

/// One version of IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum IpFamily {
    V4,
    V6,
}

/// One change of a table. A variant that is only a noun, such as `Table` or `Chain`, adds that object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    Table,
    TableRemoved,
    Chain { name: String, hook: Option<ChainHook> },
    ChainEmptied { name: String },
    ChainRemoved { name: String },
    Set { name: &'static str, kind: SetKind },
    Elements { set: &'static str, elements: Vec<Element> },
    ElementsRemoved { set: &'static str, elements: Vec<Element> },
    Rule(Rule),
}

/// The hook of a base chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChainHook {
    pub(crate) hook: Hook,
    /// Lower is earlier.
    pub(crate) priority: i32,
    /// Whether the chain type is `nat` rather than `filter`.
    pub(crate) is_nat: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Hook {
    Prerouting,
    Input,
    Forward,
    Output,
    Postrouting,
    /// The ingress hook of one device, in the netdev family.
    Ingress(String),
    /// The egress hook of one device, in the netdev family.
    Egress(String),
}

/// The element type of a set or map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SetKind {
    /// Protocol and port.
    Ports,
    /// Protocol and port, each with a counter of the packets that matched it.
    PortCounters,
    /// Protocol and port -> chain.
    PortChains,
    /// Protocol and port -> port.
    PortPorts,
    /// Protocol and port -> address and port.
    PortTargets(IpFamily),
    /// Address, protocol and port -> address and port.
    AddressPortTargets(IpFamily),
    /// Addresses.
    Addresses(IpFamily),
    /// Address -> chain.
    AddressChains(IpFamily),
    /// Address and index -> address.
    AddressSlots(IpFamily),
    /// Pairs of interface indexes, which rules add.
    LinkPairs,
}

/// A member of a set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Element {
    pub(crate) key: Key,
    pub(crate) value: ElementValue,
}

/// The key of a set element.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Port(PortProtocol, u16),
    AddressPort(IpAddr, PortProtocol, u16),
    Address(IpAddr),
    AddressSlot(IpAddr, u32),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ElementValue {
    None,
    Chain(String),
    Port(u16),
    Address(IpAddr),
    Target(IpAddr, u16),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) chain: String,
    pub(crate) matches: Vec<Match>,
    pub(crate) action: Action,
}

/// A condition of a rule. `In` and `Out` at the start of a name refer to the packet's input and output interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Match {
    Ipv4,
    Ipv6,
    InLink(String),
    InLinkNot(String),
    OutLink(String),
    OutLinkNot(String),
    InLinkPrefix(&'static str),
    OutLinkPrefix(&'static str),
    /// The input interface is a bridge.
    InBridge,
    /// The pair of input and output interface is in this set.
    LinksAmong(&'static str),
    InGroup(u32),
    OutGroup(u32),
    /// The frame was addressed to the host's MAC address when it arrived.
    SentToHost,
    SourceIn(Cidr),
    DestinationIn(Cidr),
    /// The connection's destination before DNAT.
    OriginalDestination(IpAddr),
    /// The destination is one of this host's addresses.
    DestinationLocal,
    /// The connection's destination was translated.
    Translated,
    /// The first packet of a connection.
    New,
    /// A TCP segment without SYN that belongs to no known connection.
    Midstream,
    /// The packet is in the connection's reply direction.
    Reply,
    Transport(PortProtocol),
    PortIn(&'static str),
    /// The protocol and the connection's destination port before DNAT are in this set.
    OriginalPortIn(&'static str),
    /// The destination's address is in this set.
    DestinationAmong(IpFamily, &'static str),
    SourceAmong(IpFamily, &'static str),
    DestinationPort(u16),
    /// The destination port is between these two, inclusive.
    DestinationPorts(u16, u16),
    SourcePorts(u16, u16),
    SourcePortNot(u16),
    EtherType(u16),
    /// The packet has a non-zero mark.
    Marked,
    /// The packet has this mark.
    MarkedAs(u32),
    /// The frame has this EtherType, and its payload starts with these bytes.
    FrameStartsWith(u16, [u8; 8]),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    Accept,
    Drop,
    /// Exempts the packet from conntrack.
    Untracked,
    Jump(String),
    Masquerade,
    SourceNat(IpAddr),
    /// Rejects with a TCP reset.
    Reset,
    /// Rejects with ICMP port unreachable.
    Unreachable,
    /// Goes to the chain that a map gives for the protocol and port.
    GotoChainOf(&'static str),
    /// DNATs to the target that a map gives for the protocol and port.
    TranslateTo(IpFamily, &'static str),
    /// DNATs to the target that a map gives for the address, protocol and port.
    TranslateAddressTo(IpFamily, &'static str),
    /// Goes to the chain that a map gives for the destination address.
    GotoChainOfAddress(IpFamily, &'static str),
    /// DNATs connections to these addresses round-robin, and to the port that a map gives for the protocol and port.
    /// All must be in one IP family.
    Balance(Vec<IpAddr>, &'static str),
    /// DNATs to the address that a map gives for the destination and a random index below this count. Keeps the port.
    TranslateToSlot(IpFamily, &'static str, u32),
    /// DNATs to a fixed address and port.
    Translate(Ipv4Addr, u16),
    /// Rewrites the destination port statelessly.
    WritePort(u16),
    /// Sets the conntrack zone of the original direction to the last two bytes of the source MAC address.
    ZoneFromSourceMac,
    /// Sets the connection mark to the last four bytes of the source MAC address.
    CtMarkFromSourceMac,
    /// Copies the connection mark to the packet mark.
    MarkFromCtMark,
    /// Sets the last four bytes of the destination MAC address to the packet mark.
    DestinationMacFromMark,
    /// Sets the packet mark.
    Mark(u32),
    /// Forwards the packet to the loopback interface.
    ForwardToLoopback,
    /// Sets one byte of the frame's payload, and sends the frame back to its sender from this MAC address.
    Reflect {
        offset: u8,
        value: u8,
        from: MacAddress,
    },
    /// Adds the input interface, paired with itself, to this set.
    AddInLinkPair(&'static str),
    /// Sends the packet unchanged to another host instead.
    Divert(NextHop),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NextHop {
    pub(crate) address: IpAddr,
    /// The interface's index, which a link-local address needs.
    pub(crate) link: Option<u32>,
}

impl IpFamily {
    pub(crate) const BOTH: [Self; 2] = [Self::V4, Self::V6];

    pub(crate) fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// Returns the match for packets of this family.
    pub(crate) fn packet_match(self) -> Match {
        match self {
            Self::V4 => Match::Ipv4,
            Self::V6 => Match::Ipv6,
        }
    }
}

impl Action {
    /// Returns the IP family of the DNAT targets, or `None` if the action is not a DNAT.
    pub(crate) fn dnat_family(&self) -> Option<IpFamily> {
        match self {
            Self::TranslateTo(family, _) | Self::TranslateAddressTo(family, _) | Self::TranslateToSlot(family, ..) => {
                Some(*family)
            }
            Self::Balance(addresses, _) => addresses.first().map(|address| IpFamily::of(*address)),
            Self::Translate(..) => Some(IpFamily::V4),
            _ => None,
        }
    }
}

impl Element {
    pub(crate) fn new(key: Key) -> Self {
        Self {
            key,
            value: ElementValue::None,
        }
    }

    pub(crate) fn with(self, value: ElementValue) -> Self {
        Self { value, ..self }
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = match self.family {
            Family::Inet => "inet",
            Family::Ip(family) => &family.to_string(),
            Family::Netdev => "netdev",
            Family::Bridge => "bridge",
        };
        let table = format_args!("{family} {}", self.table).to_string();
        for (position, change) in self.changes.iter().enumerate() {
            if position > 0 {
                out.write_str("\n")?;
            }
            change.print(&table, out)?;
        }
        Ok(())
    }
}

impl Change {
    fn print(&self, table: &str, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Table => write!(out, "add table {table}"),
            Self::TableRemoved => write!(out, "delete table {table}"),
            Self::Chain { name, hook: None } => write!(out, "add chain {table} {name}"),
            Self::Chain { name, hook: Some(hook) } => write!(out, "add chain {table} {name} {{ {hook} }}"),
            Self::ChainEmptied { name } => write!(out, "flush chain {table} {name}"),
            Self::ChainRemoved { name } => write!(out, "delete chain {table} {name}"),
            Self::Set { name, kind } => write!(out, "add {kind} {table} {name}"),
            Self::Elements { set, elements } => {
                print_elements(out, format_args!("add element {table} {set}"), elements)
            }
            Self::ElementsRemoved { set, elements } => {
                print_elements(out, format_args!("delete element {table} {set}"), elements)
            }
            Self::Rule(rule) => write!(out, "add rule {table} {rule}"),
        }
    }
}

fn print_elements(out: &mut fmt::Formatter<'_>, head: fmt::Arguments<'_>, elements: &[Element]) -> fmt::Result {
    let elements: Vec<String> = elements.iter().map(Element::to_string).collect();
    write!(out, "{head} {{ {} }}", elements.join(", "))
}

impl fmt::Display for ChainHook {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_nat { "nat" } else { "filter" };
        let hook = match &self.hook {
            Hook::Prerouting => "prerouting",
            Hook::Input => "input",
            Hook::Forward => "forward",
            Hook::Output => "output",
            Hook::Postrouting => "postrouting",
            Hook::Ingress(device) => &format!("ingress device {device}"),
            Hook::Egress(device) => &format!("egress device {device}"),
        };
        write!(out, "type {kind} hook {hook} priority {}", self.priority)
    }
}

impl fmt::Display for IpFamily {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::V4 => "ip",
            Self::V6 => "ip6",
        })
    }
}

impl fmt::Display for SetKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Ports | Self::PortCounters | Self::Addresses(_) | Self::LinkPairs => "set",
            Self::PortChains
            | Self::PortPorts
            | Self::PortTargets(_)
            | Self::AddressPortTargets(_)
            | Self::AddressChains(_)
            | Self::AddressSlots(_) => "map",
        })
    }
}

impl fmt::Display for Element {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key {
            Key::Port(protocol, port) => write!(out, "{} . {port}", protocol_name(protocol))?,
            Key::AddressPort(address, protocol, port) => {
                write!(out, "{address} . {} . {port}", protocol_name(protocol))?;
            }
            Key::Address(address) => write!(out, "{address}")?,
            Key::AddressSlot(address, slot) => write!(out, "{address} . {slot}")?,
        }
        match &self.value {
            ElementValue::None => Ok(()),
            ElementValue::Chain(chain) => write!(out, " : goto {chain}"),
            ElementValue::Address(address) => write!(out, " : {address}"),
            ElementValue::Port(port) => write!(out, " : {port}"),
            ElementValue::Target(address, port) => write!(out, " : {address} . {port}"),
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.chain)?;
        for condition in &self.matches {
            write!(out, " {condition}")?;
        }
        write!(out, " {}", self.action)
    }
}

impl fmt::Display for Match {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ipv4 => write!(out, "meta nfproto ipv4"),
            Self::Ipv6 => write!(out, "meta nfproto ipv6"),
            Self::InLink(name) => write!(out, "iifname {name}"),
            Self::InLinkNot(name) => write!(out, "iifname != {name}"),
            Self::OutLink(name) => write!(out, "oifname {name}"),
            Self::OutLinkNot(name) => write!(out, "oifname != {name}"),
            Self::InLinkPrefix(prefix) => write!(out, "iifname {prefix}*"),
            Self::OutLinkPrefix(prefix) => write!(out, "oifname {prefix}*"),
            Self::InBridge => write!(out, "meta iifkind bridge"),
            Self::LinksAmong(set) => write!(out, "iif . oif @{set}"),
            Self::SourceIn(subnet) => write!(out, "{} saddr {subnet}", IpFamily::of(subnet.address)),
            Self::DestinationIn(subnet) => write!(out, "{} daddr {subnet}", IpFamily::of(subnet.address)),
            Self::OriginalDestination(address) => write!(out, "ct original {} daddr {address}", IpFamily::of(*address)),
            Self::DestinationLocal => write!(out, "fib daddr type local"),
            Self::Translated => write!(out, "ct status dnat"),
            Self::New => write!(out, "ct state new"),
            Self::Midstream => write!(out, "ct state new,invalid tcp flags ! syn"),
            Self::Reply => write!(out, "ct direction reply"),
            Self::Transport(protocol) => write!(out, "meta l4proto {}", protocol_name(*protocol)),
            Self::PortIn(set) => write!(out, "meta l4proto . th dport @{set}"),
            Self::OriginalPortIn(set) => write!(out, "meta l4proto . ct original proto-dst @{set}"),
            Self::DestinationAmong(family, set) => write!(out, "{family} daddr @{set}"),
            Self::DestinationPort(port) => write!(out, "th dport {port}"),
            Self::DestinationPorts(first, last) => write!(out, "th dport {first}-{last}"),
            Self::SourceAmong(family, set) => write!(out, "{family} saddr @{set}"),
            Self::SourcePorts(first, last) => write!(out, "th sport {first}-{last}"),
            Self::EtherType(ethertype) => write!(out, "ether type {ethertype:#x}"),
            Self::SourcePortNot(port) => write!(out, "th sport != {port}"),
            Self::InGroup(group) => write!(out, "iifgroup {group:#x}"),
            Self::OutGroup(group) => write!(out, "oifgroup {group:#x}"),
            Self::SentToHost => write!(out, "meta pkttype host"),
            Self::FrameStartsWith(ethertype, start) => {
                write!(
                    out,
                    "@ll,96,16 {ethertype:#x} @nh,0,64 {:#x}",
                    u64::from_be_bytes(*start)
                )
            }
            Self::Marked => write!(out, "meta mark != 0"),
            Self::MarkedAs(mark) => write!(out, "meta mark {mark:#x}"),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Accept => write!(out, "accept"),
            Self::Drop => write!(out, "drop"),
            Self::Untracked => write!(out, "notrack"),
            Self::Jump(chain) => write!(out, "jump {chain}"),
            Self::SourceNat(address) => write!(out, "snat to {address}"),
            Self::Masquerade => write!(out, "masquerade"),
            Self::Reset => write!(out, "reject with tcp reset"),
            Self::Unreachable => write!(out, "reject with icmpx port-unreachable"),
            Self::GotoChainOf(map) => write!(out, "meta l4proto . th dport vmap @{map}"),
            Self::GotoChainOfAddress(family, map) => write!(out, "{family} daddr vmap @{map}"),
            Self::TranslateTo(family, map) => write!(out, "dnat {family} to meta l4proto . th dport map @{map}"),
            Self::TranslateAddressTo(family, map) => {
                write!(
                    out,
                    "dnat {family} to {family} daddr . meta l4proto . th dport map @{map}"
                )
            }
            Self::Balance(addresses, ports) => {
                print_balance(out, addresses)?;
                write!(out, " : meta l4proto . th dport map @{ports}")
            }
            Self::TranslateToSlot(family, map, count) => {
                write!(
                    out,
                    "dnat {family} to {family} daddr . numgen random mod {count} map @{map}"
                )
            }
            Self::Translate(address, port) => write!(out, "dnat ip to {address}:{port}"),
            Self::WritePort(port) => write!(out, "udp dport set {port}"),
            Self::ZoneFromSourceMac => write!(out, "ct original zone set @ll,80,16"),
            Self::CtMarkFromSourceMac => write!(out, "ct mark set @ll,64,32"),
            Self::MarkFromCtMark => write!(out, "meta mark set ct mark"),
            Self::DestinationMacFromMark => write!(out, "@ll,16,32 set meta mark"),
            Self::Mark(mark) => write!(out, "meta mark set {mark:#x}"),
            Self::ForwardToLoopback => write!(out, "@ll,0,48 set 0 fwd to lo"),
            Self::Reflect { offset, value, from } => {
                let bit = 8 * u32::from(*offset);
                write!(
                    out,
                    "@nh,{bit},8 set {value} ether daddr set ether saddr ether saddr set {from} fwd to iif"
                )
            }
            Self::Divert(NextHop { address, link: None }) => write!(out, "dup to {address} drop"),
            Self::Divert(NextHop {
                address,
                link: Some(link),
            }) => write!(out, "dup to {address} device {link} drop"),
            Self::AddInLinkPair(set) => write!(out, "add @{set} {{ iif . iif }}"),
        }
    }
}

fn print_balance(out: &mut fmt::Formatter<'_>, addresses: &[IpAddr]) -> fmt::Result {
    let numbered = addresses
        .iter()
        .enumerate()
        .map(|(number, address)| format!("{number} : {address}"));
    let numbered: Vec<String> = numbered.collect();
    let family = addresses.first().map_or(IpFamily::V4, |address| IpFamily::of(*address));
    write!(
        out,
        "dnat {family} to numgen inc mod {} map {{ {} }}",
        addresses.len(),
        numbered.join(", ")
    )
}
