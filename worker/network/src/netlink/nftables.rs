//! Encodes nftables changes as netlink messages: registers, expressions and attribute numbers.
//!
//! The numbers come from `linux/netfilter/nf_tables.h`. The netlink crate frames the messages. Its types lack numeric
//! map keys, NAT and FIB, so for consistency everything is written as raw attributes.

use netlink_packet_core::{DefaultNla, NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_netfilter::nftables::NfTablesMessage;
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};
use shoal_proto::model::PortProtocol;

use super::attribute::{bytes, nest, number, text};
use super::channel::{Channel, Rejection};
use crate::firewall::{ChainHook, Change, Element, ElementValue, Family, Hook, IpFamily, Key, SetKind, Transaction};
use crate::limits::ELEMENTS_PER_MESSAGE;

mod attributes;
mod dnat_dump;
mod dump;
mod expression;
mod input_rules;
mod intervals;
mod legacy;
mod query;
mod xtables;

use attributes::{chain, data, expr, hook, rule, set, set_elem, set_elem_list, table};
pub(crate) use dnat_dump::{element_counters, host_ports, published, translations};
pub(crate) use dump::{chains, find_chain, generation, tables};
pub(crate) use input_rules::{dnat_rules, input_rules};
pub(crate) use legacy::{LegacyFilter, legacy_filters};
pub(crate) use query::FoundChain;

/// Commits a transaction. On failure, the position is the index of the rejected change.
pub(crate) fn commit(channel: &mut Channel, transaction: &Transaction) -> Result<(), Rejection> {
    let mut encoder = Encoder {
        transaction,
        messages: Vec::new(),
        origins: Vec::new(),
        sets: 0,
    };
    for (origin, change) in transaction.changes.iter().enumerate() {
        encoder.change(change);
        encoder.origins.resize(encoder.messages.len(), origin);
    }
    if encoder.messages.is_empty() {
        return Ok(());
    }
    let mut messages = vec![(batch_marker(ControlMessage::BatchBegin), 0)];
    messages.append(&mut encoder.messages);
    messages.push((batch_marker(ControlMessage::BatchEnd), 0));
    // The position from `transact` does not count the begin marker, so it is an index into `origins`.
    channel.transact(messages).map_err(|rejection| Rejection {
        position: rejection
            .position
            .and_then(|position| encoder.origins.get(position).copied()),
        error: rejection.error,
    })
}

struct Encoder<'a> {
    transaction: &'a Transaction,
    messages: Vec<(NetfilterMessage, u16)>,
    /// For each message, the index of the change that produced it.
    origins: Vec<usize>,
    /// The number of sets created so far, used to assign set IDs within the transaction.
    sets: u32,
}

impl Encoder<'_> {
    fn change(&mut self, change: &Change) {
        // The first attribute of every message names the table.
        let table = text(table::NAME, &self.transaction.table);
        match change {
            Change::Table => self.push(NEW_TABLE, NLM_F_CREATE, vec![table]),
            Change::TableRemoved => self.push(DELETE_TABLE, 0, vec![table]),
            Change::Chain { name, hook } => {
                let mut attributes = vec![table, text(chain::NAME, name)];
                if let Some(hook) = hook {
                    attributes.extend(self.base_chain(hook));
                }
                self.push(NEW_CHAIN, NLM_F_CREATE, attributes);
            }
            Change::ChainEmptied { name } => self.push(DELETE_RULE, 0, vec![table, text(rule::CHAIN, name)]),
            Change::ChainRemoved { name } => self.push(DELETE_CHAIN, 0, vec![table, text(chain::NAME, name)]),
            Change::Set { name, kind } => {
                let mut attributes = vec![table, text(set::NAME, name)];
                attributes.extend(set_attributes(*kind));
                self.sets += 1;
                attributes.push(number(set::ID, self.sets));
                self.push(NEW_SET, NLM_F_CREATE, attributes);
            }
            Change::Elements { set, elements } => self.elements(NEW_ELEMENTS, NLM_F_CREATE, set, elements),
            Change::ElementsRemoved { set, elements } => self.elements(DELETE_ELEMENTS, 0, set, elements),
            Change::Rule(rule) => {
                let expressions = self.expressions(rule);
                let attributes = vec![
                    table,
                    text(rule::CHAIN, &rule.chain),
                    nest(rule::EXPRESSIONS, &expressions),
                ];
                self.push(NEW_RULE, NLM_F_CREATE | NLM_F_APPEND, attributes);
            }
        }
    }

    fn base_chain(&self, hook: &ChainHook) -> Vec<DefaultNla> {
        // The numbers are `NF_INET_*` and, for the hooks of a device, `NF_NETDEV_*`.
        let (hook_number, device) = match &hook.hook {
            Hook::Prerouting => (0, None),
            Hook::Input => (1, None),
            Hook::Forward => (2, None),
            Hook::Output => (3, None),
            Hook::Postrouting => (4, None),
            Hook::Ingress(device) => (0, Some(device)),
            Hook::Egress(device) => (1, Some(device)),
        };
        let mut members = vec![
            number(hook::HOOKNUM, hook_number),
            number(hook::PRIORITY, hook.priority.cast_unsigned()),
        ];
        if let Some(device) = device {
            members.push(text(hook::DEV, device));
        }
        let kind = if hook.is_nat { "nat" } else { "filter" };
        vec![
            nest(chain::HOOK, &members),
            text(chain::TYPE, kind),
            number(chain::POLICY, ACCEPT),
        ]
    }

    fn elements(&mut self, message: u8, flags: u16, set: &str, elements: &[Element]) {
        for part in elements.chunks(ELEMENTS_PER_MESSAGE) {
            let members: Vec<DefaultNla> = part.iter().map(element).collect();
            let attributes = vec![
                text(set_elem_list::TABLE, &self.transaction.table),
                text(set_elem_list::SET, set),
                nest(set_elem_list::ELEMENTS, &members),
            ];
            self.push(message, flags, attributes);
        }
    }

    fn push(&mut self, message_type: u8, flags: u16, attributes: Vec<DefaultNla>) {
        let header = NetfilterHeader::new(protocol_family(self.transaction.family), 0, 0);
        let message = NfTablesMessage::Other {
            message_type,
            attributes,
        };
        self.messages.push((NetfilterMessage::new(header, message), flags));
    }
}

fn protocol_family(family: Family) -> NetfilterProtoFamily {
    match family {
        Family::Inet => NetfilterProtoFamily::Inet,
        Family::Ip(IpFamily::V4) => NetfilterProtoFamily::IPv4,
        Family::Ip(IpFamily::V6) => NetfilterProtoFamily::IPv6,
        Family::Netdev => NetfilterProtoFamily::NetDev,
        Family::Bridge => NetfilterProtoFamily::Bridge,
    }
}

/// The type of a set's keys, or of a map's values.
#[derive(Clone, Copy)]
struct DataType {
    /// `nft`'s number for the type, which lets `nft` list the set readably.
    id: u32,
    bytes: u32,
}

impl DataType {
    /// A transport protocol.
    const INET_PROTO: Self = Self { id: 12, bytes: 1 };
    /// A port number.
    const INET_SERVICE: Self = Self { id: 13, bytes: 2 };
    /// A number in host byte order. `nft` cannot list a plain integer in a compound key.
    const MARK: Self = Self { id: 19, bytes: 4 };
    const IFACE_INDEX: Self = Self { id: 20, bytes: 4 };
    /// The kernel's `NFT_DATA_VERDICT`.
    const VERDICT: Self = Self {
        id: 0xffff_ff00,
        bytes: 16,
    };

    fn address(family: IpFamily) -> Self {
        let (id, bytes) = address_type(family);
        Self { id, bytes }
    }

    /// Concatenates types as `nft` does: each field takes six bits of the ID, and whole registers.
    fn concat(fields: &[Self]) -> Self {
        const ID_BITS: u32 = 6;
        const REGISTER_BYTES: u32 = 4;
        let mut compound = Self { id: 0, bytes: 0 };
        for field in fields {
            compound.id = (compound.id << ID_BITS) | field.id;
            compound.bytes += field.bytes.next_multiple_of(REGISTER_BYTES);
        }
        compound
    }
}

fn key_type(kind: SetKind) -> DataType {
    match kind {
        SetKind::Ports | SetKind::PortCounters | SetKind::PortChains | SetKind::PortPorts | SetKind::PortTargets(_) => {
            DataType::concat(&[DataType::INET_PROTO, DataType::INET_SERVICE])
        }
        SetKind::AddressPortTargets(family) => {
            DataType::concat(&[DataType::address(family), DataType::INET_PROTO, DataType::INET_SERVICE])
        }
        SetKind::Addresses(family) | SetKind::AddressChains(family) => DataType::address(family),
        SetKind::AddressSlots(family) => DataType::concat(&[DataType::address(family), DataType::MARK]),
        SetKind::LinkPairs => DataType::concat(&[DataType::IFACE_INDEX, DataType::IFACE_INDEX]),
    }
}

/// Returns the type of a map's values, or `None` for a plain set.
fn value_type(kind: SetKind) -> Option<DataType> {
    match kind {
        SetKind::Ports | SetKind::PortCounters | SetKind::Addresses(_) | SetKind::LinkPairs => None,
        SetKind::PortChains | SetKind::AddressChains(_) => Some(DataType::VERDICT),
        SetKind::PortPorts => Some(DataType::INET_SERVICE),
        SetKind::PortTargets(family) | SetKind::AddressPortTargets(family) => {
            Some(DataType::concat(&[DataType::address(family), DataType::INET_SERVICE]))
        }
        SetKind::AddressSlots(family) => Some(DataType::address(family)),
    }
}

fn set_attributes(kind: SetKind) -> Vec<DefaultNla> {
    let key = key_type(kind);
    let value = value_type(kind);
    let flags = if kind == SetKind::LinkPairs {
        SET_DYNAMIC
    } else if value.is_some() {
        SET_MAP
    } else {
        0
    };
    let mut attributes = vec![
        number(set::FLAGS, flags),
        number(set::KEY_TYPE, key.id),
        number(set::KEY_LEN, key.bytes),
    ];
    if let Some(value) = value {
        attributes.extend([number(set::DATA_TYPE, value.id), number(set::DATA_LEN, value.bytes)]);
    }
    if kind == SetKind::PortCounters {
        attributes.push(nest(SET_EXPRESSION, &[text(expr::NAME, "counter")]));
    }
    attributes
}

/// Returns `nft`'s type number (`ipv4_addr` or `ipv6_addr`) and the size in bytes of an address.
fn address_type(family: IpFamily) -> (u32, u32) {
    match family {
        IpFamily::V4 => (7, 4),
        IpFamily::V6 => (8, 16),
    }
}

fn element(element: &Element) -> DefaultNla {
    let mut members = vec![nest(set_elem::KEY, &[bytes(data::VALUE, &key(element.key))])];
    match &element.value {
        ElementValue::None => {}
        ElementValue::Chain(chain) => {
            members.push(nest(set_elem::DATA, &[expression::verdict(VERDICT_GOTO, Some(chain))]))
        }
        ElementValue::Address(address) => members.push(nest(
            set_elem::DATA,
            &[bytes(data::VALUE, &expression::octets(*address))],
        )),
        ElementValue::Port(port) => members.push(nest(set_elem::DATA, &[bytes(data::VALUE, &port.to_be_bytes())])),
        ElementValue::Target(address, port) => {
            members.push(nest(
                set_elem::DATA,
                &[bytes(data::VALUE, &expression::target(*address, *port))],
            ));
        }
    }
    nest(LIST_ELEMENT, &members)
}

/// Encodes a key. Each field is padded to whole registers.
fn key(key: Key) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(24);
    match key {
        Key::Port(protocol, port) => bytes.extend(port_fields(protocol, port)),
        Key::Address(address) => bytes.extend(expression::octets(address)),
        Key::AddressPort(address, protocol, port) => {
            bytes.extend(expression::octets(address));
            bytes.extend(port_fields(protocol, port));
        }
        Key::AddressSlot(address, slot) => {
            bytes.extend(expression::octets(address));
            bytes.extend(slot.to_ne_bytes());
        }
    }
    bytes
}

/// Encodes a protocol and a port, in one register each.
fn port_fields(protocol: PortProtocol, port: u16) -> [u8; 8] {
    let [high, low] = port.to_be_bytes();
    [expression::protocol_number(protocol), 0, 0, 0, high, low, 0, 0]
}

/// Builds the marker that begins or ends an nftables batch.
fn batch_marker(message: ControlMessage) -> NetfilterMessage {
    const SUBSYSTEM_NFTABLES: u16 = 10;
    NetfilterMessage::new(
        NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, SUBSYSTEM_NFTABLES),
        message,
    )
}

const NEW_TABLE: u8 = 0;
const DELETE_TABLE: u8 = 2;
const NEW_CHAIN: u8 = 3;
const DELETE_CHAIN: u8 = 5;
const NEW_RULE: u8 = 6;
const DELETE_RULE: u8 = 8;
const NEW_SET: u8 = 9;
const NEW_ELEMENTS: u8 = 12;
const DELETE_ELEMENTS: u8 = 14;
const LIST_ELEMENT: u16 = 1;
const ACCEPT: u32 = 1;
const SET_MAP: u32 = 8;
const SET_DYNAMIC: u32 = 0x20;
/// The attribute with the expression that each element of a set gets (Linux 5.7).
const SET_EXPRESSION: u16 = 17;
const VERDICT_GOTO: i32 = -4;
