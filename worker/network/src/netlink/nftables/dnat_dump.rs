//! Reads a table's DNAT targets back from its sets, chains and maps: which address or port goes to which tasks. Also
//! reads the counters of ports.
//!
//! A virtual IP or a published port is looked up in a map that names a chain, and that chain picks a backend from
//! another map. The backends of a virtual IP are numbered from zero, and each number is called a *slot*. Virtual IPs
//! and ports without backends are in sets of their own, whose packets are refused.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::ffi::CStr;
use std::io;
use std::net::IpAddr;

use netlink_packet_netfilter::nftables::{
    DataAttribute, ExpressionAttribute, Expressions, Immediate, ListAttribute, Lookup, NfTablesMessage, RuleAttribute,
    RuleMessage, SetElementList, SetElementMessage, VerdictAttribute,
};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};
use nix::libc::ENOENT;
use shoal_proto::model::PortProtocol;

use super::super::attribute::values;
use super::super::channel::Channel;
use super::LIST_ELEMENT;
use super::expression::protocol_number;
use crate::firewall::{IpFamily, PortKey, Target, VIP_TABLE, VipSets, Vips};

/// The attributes of a set element, and its flag for the end of an interval.
const ELEMENT_KEY: u16 = 1;
const ELEMENT_DATA: u16 = 2;
const ELEMENT_FLAGS: u16 = 3;
const ELEMENT_EXPRESSION: u16 = 7;
const INTERVAL_END: u32 = 1;

/// The value of an nftables counter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Counter {
    pub(crate) packets: u64,
    pub(crate) bytes: u64,
}

/// Returns the backends of each virtual IP in a container's table, in the order of their slots.
pub(crate) fn translations(channel: &mut Channel) -> io::Result<Vips> {
    let references = references_of_chains(channel, VIP_TABLE)?;
    let mut found = Vips::new();
    for sets in IpFamily::BOTH.map(VipSets::of) {
        let mut slots = BTreeMap::new();
        for (key, data) in read_elements(channel, VIP_TABLE, sets.backends)? {
            if let Some(slot) = parse_slot_key(&key)
                && let Some(task) = data.as_ref().and_then(parse_address)
            {
                slots.insert(slot, task);
            }
        }
        for (key, data) in read_elements(channel, VIP_TABLE, sets.vips)? {
            let Some(vip) = parse_address(&key) else { continue };
            let Some(chain) = data.as_ref().and_then(verdict_chain) else {
                continue;
            };
            // A chain that has lost its rule translates nothing.
            let has_rule = references.contains_key(chain);
            if has_rule && let Some(count) = backend_count(chain) {
                let tasks = slots.range((vip, 0)..(vip, count)).map(|(_, task)| *task);
                found.insert(vip, tasks.collect());
            }
        }
        for (key, _) in read_elements(channel, VIP_TABLE, sets.refused)? {
            if let Some(vip) = parse_address(&key) {
                found.insert(vip, Vec::new());
            }
        }
    }
    Ok(found)
}

/// Parses a key of the backend map: a virtual IP and the number of one of its slots.
fn parse_slot_key(key: &DataAttribute) -> Option<(IpAddr, u32)> {
    let DataAttribute::Value(bytes) = key else { return None };
    let (vip, slot) = bytes.split_last_chunk()?;
    Some((address_in(vip)?, u32::from_ne_bytes(*slot)))
}

/// The name of a virtual IP's chain ends in the number of backends among which it chooses.
fn backend_count(chain: &str) -> Option<u32> {
    chain.rsplit('_').next()?.parse().ok()
}

/// Returns the sorted targets of each published port. `sets` names one IP family's map of ports with backends and its
/// set of rejected ports, and `target_ports` names the map of the tasks' ports.
pub(crate) fn published(
    channel: &mut Channel,
    table: &str,
    sets: (&str, &str),
    target_ports: &str,
) -> io::Result<BTreeMap<PortKey, Vec<Target>>> {
    let mut target_by_published = BTreeMap::new();
    for (key, data) in read_elements(channel, table, target_ports)? {
        if let Some(published) = parse_port_key(&key)
            && let Some(DataAttribute::Value(bytes)) = &data
            && let Some(target) = bytes.first_chunk()
        {
            target_by_published.insert(published, u16::from_be_bytes(*target));
        }
    }
    let mut targets = BTreeMap::new();
    for (published, backends) in read_backends(channel, table, sets)? {
        if backends.is_empty() {
            targets.insert(published, Vec::new());
        } else if let Some(&port) = target_by_published.get(&published) {
            targets.insert(published, backends.into_iter().map(|address| (address, port)).collect());
        }
    }
    Ok(targets)
}

/// Returns the entries of a map of individual containers' ports, each with its host address if the key includes one.
pub(crate) fn host_ports(
    channel: &mut Channel,
    table: &str,
    map: &str,
) -> io::Result<Vec<(Option<IpAddr>, PortKey, Target)>> {
    let entries = read_elements(channel, table, map)?.into_iter();
    Ok(entries
        .filter_map(|(key, data)| parse_host_port(&key, data.as_ref()))
        .collect())
}

fn parse_host_port(key: &DataAttribute, data: Option<&DataAttribute>) -> Option<(Option<IpAddr>, PortKey, Target)> {
    let DataAttribute::Value(bytes) = key else { return None };
    // The last eight bytes are the protocol and the port. Any bytes before them are the address.
    let (address, _) = bytes.split_last_chunk::<8>()?;
    let port = parse_port_key(key)?;
    let target = data.and_then(parse_target)?;
    Some((address_in(address), port, target))
}

/// Returns the counter of each port in a set, or nothing if the set does not exist.
pub(crate) fn element_counters(
    channel: &mut Channel,
    table: &str,
    set: &str,
) -> io::Result<BTreeMap<PortKey, Counter>> {
    let found = dump_elements(channel, elements_request(table, set), parse_port_counter)?;
    Ok(found.into_iter().collect())
}

/// Parses a set element whose key is a port, and whose expression is a counter.
fn parse_port_counter(element: &[u8]) -> Option<(PortKey, Counter)> {
    const EXPRESSION_DATA: u16 = 2;
    const BYTES: u16 = 1;
    const PACKETS: u16 = 2;
    let expression = values(element, ELEMENT_EXPRESSION).next()?;
    let counter = values(expression, EXPRESSION_DATA).next()?;
    let key = data_attribute(element, ELEMENT_KEY)?;
    let port = parse_port_key(&key)?;
    let packets = u64_attribute(counter, PACKETS)?;
    let bytes = u64_attribute(counter, BYTES)?;
    Some((port, Counter { packets, bytes }))
}

fn u64_attribute(attributes: &[u8], kind: u16) -> Option<u64> {
    let bytes: &[u8; 8] = values(attributes, kind).find_map(<[u8]>::first_chunk)?;
    Some(u64::from_be_bytes(*bytes))
}

/// Returns the sorted backends of each port in the `forwarded` map, and an empty list for each port in `refused`.
fn read_backends(
    channel: &mut Channel,
    table: &str,
    (forwarded, refused): (&str, &str),
) -> io::Result<BTreeMap<PortKey, Vec<IpAddr>>> {
    let references = references_of_chains(channel, table)?;
    let mut backends = BTreeMap::new();
    for (key, _) in read_elements(channel, table, refused)? {
        if let Some(port) = parse_port_key(&key) {
            backends.insert(port, Vec::new());
        }
    }
    let mut cached_maps: HashMap<&String, Vec<IpAddr>> = HashMap::new();
    for (key, data) in read_elements(channel, table, forwarded)? {
        let Some(port) = parse_port_key(&key) else { continue };
        let Some(chain) = data.as_ref().and_then(verdict_chain) else {
            continue;
        };
        let Some(referenced) = references.get(chain) else {
            continue;
        };
        // The port's chain refers either to the map of backends, or to another chain that refers to that map.
        let map = references.get(referenced).unwrap_or(referenced);
        let addresses = match cached_maps.entry(map) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unread) => unread.insert(sorted_addresses(channel, table, map)?),
        };
        backends.insert(port, addresses.clone());
    }
    Ok(backends)
}

/// Reads the addresses that are the values of a map.
fn sorted_addresses(channel: &mut Channel, table: &str, map: &str) -> io::Result<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    for (_, data) in read_elements(channel, table, map)? {
        addresses.extend(data.as_ref().and_then(parse_address));
    }
    addresses.sort();
    Ok(addresses)
}

/// Returns, for each chain, the first map or chain that its rule refers to.
fn references_of_chains(channel: &mut Channel, table: &str) -> io::Result<HashMap<String, String>> {
    let wanted = RuleMessage {
        attributes: vec![RuleAttribute::Table(table.to_owned())],
    };
    let found = channel.dump(request_message(NfTablesMessage::GetRule(wanted)))?;
    let rules = found.iter().filter_map(|message| match &message.inner {
        NetfilterMessageInner::NfTables(NfTablesMessage::NewRule(rule)) => Some(rule),
        _ => None,
    });
    Ok(rules.filter_map(reference_of_rule).collect())
}

/// Returns the name of the rule's chain, and that of the first map or chain that the rule refers to.
fn reference_of_rule(rule: &RuleMessage) -> Option<(String, String)> {
    let mut chain = None;
    let mut referenced = None;
    for attribute in &rule.attributes {
        match attribute {
            RuleAttribute::Chain(name) => chain = Some(name.clone()),
            RuleAttribute::Expressions(expressions) => {
                referenced = expressions.iter().find_map(reference_of_expression)
            }
            _ => {}
        }
    }
    Some((chain?, referenced?))
}

fn reference_of_expression(expression: &ListAttribute<ExpressionAttribute>) -> Option<String> {
    let ListAttribute::Element(attributes) = expression else {
        return None;
    };
    attributes.iter().find_map(|attribute| match attribute {
        ExpressionAttribute::Data(Expressions::Lookup(lookup)) => lookup.iter().find_map(|part| match part {
            Lookup::Set(name) => Some(name.clone()),
            _ => None,
        }),
        ExpressionAttribute::Data(Expressions::Immediate(parts)) => parts.iter().find_map(|part| match part {
            Immediate::Data(data) => verdict_chain(data).map(str::to_owned),
            _ => None,
        }),
        _ => None,
    })
}

/// Returns the keys of a set in any table, each with whether it ends an interval.
pub(super) fn keys_of_set(
    channel: &mut Channel,
    (family, table): (u8, &str),
    set: &str,
) -> io::Result<Vec<(Vec<u8>, bool)>> {
    let mut request = elements_request(table, set);
    request.header.family = family.into();
    dump_elements(channel, request, |element| {
        let DataAttribute::Value(key) = data_attribute(element, ELEMENT_KEY)? else {
            return None;
        };
        let flags = values(element, ELEMENT_FLAGS)
            .find_map(<[u8]>::first_chunk)
            .map_or(0, |flags| u32::from_be_bytes(*flags));
        Some((key, flags & INTERVAL_END != 0))
    })
}

/// Returns the keys and data of a set, or nothing if the set does not exist.
fn read_elements(
    channel: &mut Channel,
    table: &str,
    set: &str,
) -> io::Result<Vec<(DataAttribute, Option<DataAttribute>)>> {
    dump_elements(channel, elements_request(table, set), |element| {
        Some((
            data_attribute(element, ELEMENT_KEY)?,
            data_attribute(element, ELEMENT_DATA),
        ))
    })
}

/// Dumps set elements, and passes each one's encoded attributes to `parse`. Returns nothing if the set does not exist.
///
/// This bypasses the netlink crate's parser, which formats the whole list once for each element and therefore takes
/// seconds for a large set.
fn dump_elements<T>(
    channel: &mut Channel,
    request: NetfilterMessage,
    parse: impl Fn(&[u8]) -> Option<T>,
) -> io::Result<Vec<T>> {
    const NETFILTER_HEADER: usize = 4;
    const ELEMENTS: u16 = 3;
    let found = match channel.dump_unparsed(request) {
        Err(error) if error.raw_os_error() == Some(ENOENT) => return Ok(Vec::new()),
        outcome => outcome?,
    };
    let messages = found.iter().filter_map(|payload| payload.get(NETFILTER_HEADER..));
    let lists = messages.flat_map(|message| values(message, ELEMENTS));
    Ok(lists
        .flat_map(|list| values(list, LIST_ELEMENT))
        .filter_map(parse)
        .collect())
}

/// Returns an element's key or data. Of a verdict, only the chain is kept.
fn data_attribute(element: &[u8], kind: u16) -> Option<DataAttribute> {
    const VALUE: u16 = 1;
    const VERDICT: u16 = 2;
    const VERDICT_CHAIN: u16 = 2;
    let data = values(element, kind).next()?;
    if let Some(value) = values(data, VALUE).next() {
        return Some(DataAttribute::Value(value.to_vec()));
    }
    let chain = values(data, VERDICT)
        .flat_map(|verdict| values(verdict, VERDICT_CHAIN))
        .next()?;
    let chain = CStr::from_bytes_until_nul(chain).ok()?.to_str().ok()?;
    Some(DataAttribute::Verdict(vec![VerdictAttribute::Chain(chain.to_owned())]))
}

fn parse_address(data: &DataAttribute) -> Option<IpAddr> {
    let DataAttribute::Value(bytes) = data else { return None };
    address_in(bytes)
}

/// Parses an IPv4 or IPv6 address. Returns `None` unless there are exactly 4 or 16 bytes.
pub(super) fn address_in(bytes: &[u8]) -> Option<IpAddr> {
    let ipv4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Parses the protocol and port at the end of a key. Each is padded to four bytes.
fn parse_port_key(data: &DataAttribute) -> Option<PortKey> {
    let DataAttribute::Value(bytes) = data else { return None };
    let [number, _, _, _, high, low, _, _] = *bytes.last_chunk()?;
    Some((protocol_of(number)?, u16::from_be_bytes([high, low])))
}

pub(super) fn protocol_of(number: u8) -> Option<PortProtocol> {
    let protocols = [PortProtocol::Tcp, PortProtocol::Udp, PortProtocol::Sctp];
    protocols
        .into_iter()
        .find(|protocol| protocol_number(*protocol) == number)
}

/// Parses a task's address and port from a map.
fn parse_target(data: &DataAttribute) -> Option<Target> {
    let DataAttribute::Value(bytes) = data else { return None };
    let is_ipv4 = bytes.len() < 16;
    let address_length = if is_ipv4 { 4 } else { 16 };
    let (address, port) = bytes.split_at_checked(address_length)?;
    let [high, low, ..] = *port else { return None };
    Some((address_in(address)?, u16::from_be_bytes([high, low])))
}

fn verdict_chain(data: &DataAttribute) -> Option<&str> {
    let DataAttribute::Verdict(verdict) = data else {
        return None;
    };
    verdict.iter().find_map(|part| match part {
        VerdictAttribute::Chain(chain) => Some(chain.as_str()),
        _ => None,
    })
}

fn elements_request(table: &str, set: &str) -> NetfilterMessage {
    let attributes = vec![
        SetElementList::Table(table.to_owned()),
        SetElementList::Set(set.to_owned()),
    ];
    request_message(NfTablesMessage::GetSetElement(SetElementMessage { attributes }))
}

fn request_message(message: NfTablesMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(NetfilterProtoFamily::Inet, 0, 0), message)
}
