//! Encodes nftables changes as netlink messages: registers, expressions and attribute numbers.
//!
//! The numbers come from `linux/netfilter/nf_tables.h`. The netlink crate frames the messages. Its types lack numeric
//! map keys, NAT and FIB, so for consistency everything is written as raw attributes.

use netlink_packet_core::{DefaultNla, NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_netfilter::nftables::NfTablesMessage;
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};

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
pub(crate) use input_rules::input_rules;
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

fn set_attributes(kind: SetKind) -> Vec<DefaultNla> {
    // Each field of a key takes whole registers of four bytes. The type of a compound key has six bits for each field,
    // so a shift by 6 or 12 puts the address before one or two other fields. `data` is the type and the length of a
    // map's values.
    let (key_type, key_length, data) = match kind {
        SetKind::Ports | SetKind::PortCounters => (TYPE_PORT, 8, None),
        SetKind::PortChains => (TYPE_PORT, 8, Some((DATA_VERDICT, 16))),
        SetKind::PortPorts => (TYPE_PORT, 8, Some((TYPE_SERVICE, 2))),
        SetKind::PortTargets(family) => (TYPE_PORT, 8, Some(target_type(family))),
        SetKind::AddressPortTargets(family) => {
            let (address, length) = address_type(family);
            (address << 12 | TYPE_PORT, length + 8, Some(target_type(family)))
        }
        SetKind::Addresses(family) => key_of_address(family, None),
        SetKind::AddressChains(family) => key_of_address(family, Some((DATA_VERDICT, 16))),
        SetKind::AddressSlots(family) => {
            let (address, length) = address_type(family);
            (address << 6 | TYPE_MARK, length + 4, Some((address, length)))
        }
        SetKind::LinkPairs => (TYPE_LINK_PAIR, 8, None),
    };
    let flags = match (kind, data) {
        (SetKind::LinkPairs, _) => SET_DYNAMIC,
        (_, Some(_)) => SET_MAP,
        (_, None) => 0,
    };
    let mut attributes = vec![
        number(set::FLAGS, flags),
        number(set::KEY_TYPE, key_type),
        number(set::KEY_LEN, key_length),
    ];
    if let Some((data_type, data_length)) = data {
        attributes.extend([number(set::DATA_TYPE, data_type), number(set::DATA_LEN, data_length)]);
    }
    if kind == SetKind::PortCounters {
        attributes.push(nest(SET_EXPRESSION, &[text(expr::NAME, "counter")]));
    }
    attributes
}

/// Returns the key type and the key length of a set whose keys are addresses, followed by `data` unchanged.
fn key_of_address(family: IpFamily, data: Option<(u32, u32)>) -> (u32, u32, Option<(u32, u32)>) {
    let (address, length) = address_type(family);
    (address, length, data)
}

/// Returns `nft`'s type number (`ipv4_addr` or `ipv6_addr`) and the size in bytes of an address.
fn address_type(family: IpFamily) -> (u32, u32) {
    match family {
        IpFamily::V4 => (7, 4),
        IpFamily::V6 => (8, 16),
    }
}

/// Returns `nft`'s type number and the size in bytes of an address with a port (`ipv4_addr . inet_service`).
fn target_type(family: IpFamily) -> (u32, u32) {
    let (address, length) = address_type(family);
    (address << 6 | TYPE_SERVICE, length + 4)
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
    if let Key::Address(address) | Key::AddressPort(address, ..) | Key::AddressSlot(address, _) = key {
        bytes.extend(expression::octets(address));
    }
    if let Key::AddressSlot(_, slot) = key {
        bytes.extend(slot.to_ne_bytes());
    }
    if let Key::Port(protocol, port) | Key::AddressPort(_, protocol, port) = key {
        bytes.extend([expression::protocol_number(protocol), 0, 0, 0]);
        bytes.extend(port.to_be_bytes());
        bytes.extend([0, 0]);
    }
    bytes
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
const DATA_VERDICT: u32 = 0xffff_ff00;
/// `inet_proto . inet_service` in `nft`'s type numbers (six bits each), so that `nft` can list these sets readably.
const TYPE_PORT: u32 = (12 << 6) | 13;
/// `inet_service`.
const TYPE_SERVICE: u32 = 13;
/// `mark`, a 32-bit number in host byte order. `nft` cannot list a plain integer in a compound key.
const TYPE_MARK: u32 = 19;
/// iface_index . iface_index.
const TYPE_LINK_PAIR: u32 = (20 << 6) | 20;
