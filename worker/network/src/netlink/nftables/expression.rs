//! Encodes matches and actions as expressions for the nftables virtual machine.
//!
//! Each match loads into the first register and compares there; the further fields of a compound key use the following
//! registers. Invariant: an expression reads only registers that the same match or action loaded.

use std::net::IpAddr;

use netlink_packet_core::{DefaultNla, NLM_F_CREATE};
use shoal_proto::model::{Cidr, PortProtocol};

use super::super::attribute::{bytes, nest, number, text};
use super::attributes::{
    bitwise, cmp, ct, data, dup, dynset, expr, fib, fwd, immediate, lookup, meta, nat, numgen, payload, reject, set,
    set_elem, set_elem_list, verdict,
};
use super::{Encoder, LIST_ELEMENT, NEW_ELEMENTS, NEW_SET, SET_MAP, address_type};
use crate::MacAddress;
use crate::firewall::{Action, IpFamily, Match, NextHop, Rule};

impl Encoder<'_> {
    /// Returns a rule's expressions. For a load-balancing action, first emits its anonymous map.
    pub(super) fn expressions(&mut self, rule: &Rule) -> Vec<DefaultNla> {
        let mut program = Program::default();
        for condition in &rule.matches {
            program.match_on(condition);
        }
        let family = rule.action.dnat_family().unwrap_or(IpFamily::V4);
        let map_id = match &rule.action {
            Action::Balance(addresses, _) => {
                self.balance_map(address_type(family), addresses.iter().map(|address| octets(*address)))
            }
            _ => NO_MAP,
        };
        program.act(&rule.action, map_id);
        program.0
    }

    /// Emits an anonymous map from an index to `data`, and returns its ID. The map lives as long as the rule that uses
    /// it.
    fn balance_map(&mut self, (data_type, length): (u32, u32), data: impl Iterator<Item = Vec<u8>>) -> u32 {
        self.sets += 1;
        let id = self.sets;
        let table = text(set::TABLE, &self.transaction.table);
        let attributes = vec![
            table.clone(),
            text(set::NAME, ANONYMOUS_MAP),
            number(set::FLAGS, SET_ANONYMOUS | SET_CONSTANT | SET_MAP),
            number(set::KEY_TYPE, TYPE_INTEGER),
            number(set::KEY_LEN, 4),
            number(set::DATA_TYPE, data_type),
            number(set::DATA_LEN, length),
            number(set::ID, id),
            // User data that tells `nft list` that the keys are in host byte order.
            bytes(set::USERDATA, &[&[0, 4], &1_u32.to_ne_bytes()[..]].concat()),
        ];
        self.push(NEW_SET, NLM_F_CREATE, attributes);
        let numbered: Vec<(u32, Vec<u8>)> = (0..).zip(data).collect();
        for part in numbered.chunks(crate::limits::ELEMENTS_PER_MESSAGE) {
            let members: Vec<DefaultNla> = part
                .iter()
                .map(|(key, data)| {
                    let key = nest(set_elem::KEY, &[bytes(data::VALUE, &key.to_ne_bytes())]);
                    nest(LIST_ELEMENT, &[key, nest(set_elem::DATA, &[bytes(data::VALUE, data)])])
                })
                .collect();
            let attributes = vec![
                table.clone(),
                text(set_elem_list::SET, ANONYMOUS_MAP),
                nest(set_elem_list::ELEMENTS, &members),
                number(set_elem_list::SET_ID, id),
            ];
            self.push(NEW_ELEMENTS, NLM_F_CREATE, attributes);
        }
        id
    }
}

/// The expressions of one rule, in order.
#[derive(Default)]
struct Program(Vec<DefaultNla>);

impl Program {
    fn match_on(&mut self, condition: &Match) {
        match condition {
            Match::Ipv4 => self.meta_is(META_NFPROTO, &[NFPROTO_IPV4]),
            Match::Ipv6 => self.meta_is(META_NFPROTO, &[NFPROTO_IPV6]),
            Match::InLink(name) => self.meta_is(META_IIFNAME, &link_name(name)),
            Match::InLinkNot(name) => self.meta_is_not(META_IIFNAME, &link_name(name)),
            Match::OutLink(name) => self.meta_is(META_OIFNAME, &link_name(name)),
            Match::OutLinkNot(name) => self.meta_is_not(META_OIFNAME, &link_name(name)),
            Match::InLinkPrefix(prefix) => self.meta_is(META_IIFNAME, prefix.as_bytes()),
            Match::OutLinkPrefix(prefix) => self.meta_is(META_OIFNAME, prefix.as_bytes()),
            Match::InBridge => self.meta_is(META_IIFKIND, &link_name("bridge")),
            Match::LinksAmong(set) => {
                self.load_meta(META_IIF, FIRST);
                self.load_meta(META_OIF, FIRST + 1);
                self.require_in_set(set);
            }
            Match::InGroup(group) => self.meta_is(META_IIFGROUP, &group.to_ne_bytes()),
            Match::OutGroup(group) => self.meta_is(META_OIFGROUP, &group.to_ne_bytes()),
            Match::SentToHost => self.meta_is(META_PKTTYPE, &[libc::PACKET_HOST]),
            Match::SourceIn(subnet) => self.address_in(Side::Source, subnet),
            Match::DestinationIn(subnet) => self.address_in(Side::Destination, subnet),
            Match::OriginalDestination(address) => self.original_destination(*address),
            Match::DestinationLocal => {
                self.add(
                    "fib",
                    vec![
                        number(fib::DREG, FIRST),
                        number(fib::RESULT, FIB_ADDRESS_TYPE),
                        number(fib::FLAGS, FIB_DESTINATION),
                    ],
                );
                self.require_equal(&ROUTE_LOCAL.to_ne_bytes());
            }
            Match::Translated => self.connection_has(CONNECTION_STATUS, STATUS_DESTINATION_TRANSLATED),
            Match::New => self.connection_has(CONNECTION_STATE, STATE_NEW),
            Match::Midstream => self.midstream(),
            Match::Reply => {
                self.load_connection(CONNECTION_DIRECTION);
                self.require_equal(&[DIRECTION_REPLY]);
            }
            Match::Transport(protocol) => self.meta_is(META_L4PROTO, &[protocol_number(*protocol)]),
            Match::PortIn(set) => {
                self.load_port_key(FIRST);
                self.require_in_set(set);
            }
            Match::OriginalPortIn(set) => self.original_port_in(set),
            Match::DestinationAmong(family, set) => {
                self.load_address(*family, Side::Destination);
                self.require_in_set(set);
            }
            Match::DestinationPort(port) => self.payload_is(PAYLOAD_TRANSPORT, DESTINATION_PORT_AT, *port),
            Match::DestinationPorts(first, last) => self.match_ports(DESTINATION_PORT_AT, *first, *last),
            Match::SourcePorts(first, last) => self.match_ports(SOURCE_PORT_AT, *first, *last),
            Match::SourceAmong(family, set) => {
                self.load_address(*family, Side::Source);
                self.require_in_set(set);
            }
            Match::SourcePortNot(port) => {
                self.load_payload(PAYLOAD_TRANSPORT, SOURCE_PORT_AT, 2, FIRST);
                self.require_not_equal(&port.to_be_bytes());
            }
            Match::EtherType(ethertype) => self.payload_is(PAYLOAD_LINK, ETHERTYPE_AT, *ethertype),
            Match::FrameStartsWith(ethertype, start) => {
                self.payload_is(PAYLOAD_LINK, ETHERTYPE_AT, *ethertype);
                self.load_payload(PAYLOAD_NETWORK, 0, 8, FIRST);
                self.require_equal(start);
            }
            Match::Marked => self.meta_is_not(META_MARK, &[0; 4]),
            Match::MarkedAs(mark) => self.meta_is(META_MARK, &mark.to_ne_bytes()),
        }
    }

    /// Encodes an action. `map_id` is the set ID of a load-balancing action's anonymous map.
    fn act(&mut self, action: &Action, map_id: u32) {
        match action {
            Action::Accept => self.emit_verdict(VERDICT_ACCEPT, None),
            Action::Drop => self.emit_verdict(VERDICT_DROP, None),
            Action::Untracked => self.add("notrack", Vec::new()),
            Action::Jump(chain) => self.emit_verdict(VERDICT_JUMP, Some(chain)),
            Action::Masquerade => self.add("masq", Vec::new()),
            Action::SourceNat(address) => self.source_nat(*address),
            Action::Reset => self.add(
                "reject",
                vec![number(reject::TYPE, REJECT_RESET), bytes(reject::ICMP_CODE, &[0])],
            ),
            Action::Unreachable => {
                self.add(
                    "reject",
                    vec![
                        number(reject::TYPE, REJECT_ICMPX),
                        bytes(reject::ICMP_CODE, &[ICMPX_PORT_UNREACHABLE]),
                    ],
                );
            }
            Action::GotoChainOf(map) => {
                self.load_port_key(FIRST);
                self.load_from_map(map, FIRST, REGISTER_VERDICT);
            }
            Action::TranslateTo(family, map) => {
                self.load_port_key(FIRST);
                self.load_from_map(map, FIRST, FIRST);
                self.dnat(*family, DnatTo::AddressAndPort);
            }
            Action::TranslateAddressTo(family, map) => {
                let next_register = self.load_address(*family, Side::Destination);
                self.load_port_key(next_register);
                self.load_from_map(map, FIRST, FIRST);
                self.dnat(*family, DnatTo::AddressAndPort);
            }
            Action::GotoChainOfAddress(family, map) => {
                self.load_address(*family, Side::Destination);
                self.load_from_map(map, FIRST, REGISTER_VERDICT);
            }
            Action::Balance(addresses, ports) => {
                self.load_backend(addresses.len(), map_id);
                self.translate_with_port_of(action.dnat_family().unwrap_or(IpFamily::V4), ports);
            }
            Action::TranslateToSlot(family, map, count) => self.translate_to_slot(*family, map, *count),
            Action::Translate(address, port) => {
                self.load_value(&address.octets());
                self.add(
                    "immediate",
                    vec![
                        number(immediate::DREG, FIRST + 1),
                        nest(immediate::DATA, &[bytes(data::VALUE, &port.to_be_bytes())]),
                    ],
                );
                self.dnat(IpFamily::V4, DnatTo::AddressAndPort);
            }
            Action::WritePort(port) => self.write_port(*port),
            Action::ZoneFromSourceMac => {
                // A zone has room for the last two bytes of the address.
                self.load_payload(PAYLOAD_LINK, SOURCE_MAC_AT + 4, 2, FIRST);
                self.add(
                    "ct",
                    vec![
                        number(ct::KEY, CONNECTION_ZONE),
                        bytes(ct::DIRECTION, &[DIRECTION_ORIGINAL]),
                        number(ct::SREG, FIRST),
                    ],
                );
            }
            Action::CtMarkFromSourceMac => {
                // A mark has room for the last four bytes of the address.
                self.load_payload(PAYLOAD_LINK, SOURCE_MAC_AT + 2, 4, FIRST);
                self.add("ct", vec![number(ct::KEY, CONNECTION_MARK), number(ct::SREG, FIRST)]);
            }
            Action::MarkFromCtMark => {
                self.load_connection(CONNECTION_MARK);
                self.add("meta", vec![number(meta::KEY, META_MARK), number(meta::SREG, FIRST)]);
            }
            Action::DestinationMacFromMark => {
                self.load_meta(META_MARK, FIRST);
                self.write_payload(PAYLOAD_LINK, DESTINATION_MAC_AT + 2, 4);
            }
            Action::Mark(mark) => {
                self.load_value(&mark.to_ne_bytes());
                self.add("meta", vec![number(meta::KEY, META_MARK), number(meta::SREG, FIRST)]);
            }
            Action::ForwardToLoopback => self.forward_to_loopback(),
            Action::Reflect { offset, value, from } => self.reflect(*offset, *value, *from),
            Action::Divert(next_hop) => self.divert(*next_hop),
            Action::AddInLinkPair(set) => self.add_in_link_pair(set),
        }
    }

    fn original_destination(&mut self, address: IpAddr) {
        let key = if address.is_ipv4() {
            CONNECTION_DESTINATION_IPV4
        } else {
            CONNECTION_DESTINATION_IPV6
        };
        self.add(
            "ct",
            vec![
                number(ct::KEY, key),
                number(ct::DREG, FIRST),
                bytes(ct::DIRECTION, &[DIRECTION_ORIGINAL]),
            ],
        );
        self.require_equal(&octets(address));
    }

    /// Matches a TCP segment without SYN that belongs to no known connection.
    fn midstream(&mut self) {
        const FLAGS_OFFSET: u32 = 13;
        const SYN: u8 = 2;
        self.connection_has(CONNECTION_STATE, STATE_NEW | STATE_INVALID);
        self.load_payload(PAYLOAD_TRANSPORT, FLAGS_OFFSET, 1, FIRST);
        self.mask(&[SYN]);
        self.require_equal(&[0]);
    }

    /// Sends the packet unchanged to another host, by duplicating it and dropping the original.
    fn divert(&mut self, NextHop { address, link }: NextHop) {
        self.load_value(&octets(address));
        let mut attributes = vec![number(dup::SREG_ADDR, FIRST)];
        if let Some(link) = link {
            let register = after_address(IpFamily::of(address));
            self.add(
                "immediate",
                vec![
                    number(immediate::DREG, register),
                    nest(immediate::DATA, &[bytes(data::VALUE, &link.to_ne_bytes())]),
                ],
            );
            attributes.push(number(dup::SREG_DEV, register));
        }
        self.add("dup", attributes);
        self.emit_verdict(VERDICT_DROP, None);
    }

    fn payload_is(&mut self, base: u32, offset: u32, value: u16) {
        self.load_payload(base, offset, 2, FIRST);
        self.require_equal(&value.to_be_bytes());
    }

    /// Matches the port at `offset` in the transport header.
    fn match_ports(&mut self, offset: u32, first: u16, last: u16) {
        self.load_payload(PAYLOAD_TRANSPORT, offset, 2, FIRST);
        self.compare(AT_LEAST, &first.to_be_bytes());
        self.compare(AT_MOST, &last.to_be_bytes());
    }

    fn original_port_in(&mut self, set: &str) {
        self.load_meta(META_L4PROTO, FIRST);
        self.add(
            "ct",
            vec![
                number(ct::KEY, CONNECTION_PORT),
                number(ct::DREG, FIRST + 1),
                bytes(ct::DIRECTION, &[DIRECTION_ORIGINAL]),
            ],
        );
        self.require_in_set(set);
    }

    /// Adds the input interface, paired with itself, to a set.
    fn add_in_link_pair(&mut self, set: &str) {
        self.load_meta(META_IIF, FIRST);
        self.load_meta(META_IIF, FIRST + 1);
        self.add(
            "dynset",
            vec![
                text(dynset::SET_NAME, set),
                number(dynset::OP, DYNSET_ADD),
                number(dynset::SREG_KEY, FIRST),
            ],
        );
    }

    /// Sets the payload's byte at `offset` to `value`, and sends the frame back to its sender from the MAC address
    /// `from`.
    fn reflect(&mut self, offset: u8, value: u8, from: MacAddress) {
        self.load_value(&[value]);
        self.write_payload(PAYLOAD_NETWORK, offset.into(), 1);
        self.load_payload(PAYLOAD_LINK, SOURCE_MAC_AT, 6, FIRST);
        self.write_payload(PAYLOAD_LINK, DESTINATION_MAC_AT, 6);
        self.load_value(&from.0);
        self.write_payload(PAYLOAD_LINK, SOURCE_MAC_AT, 6);
        self.load_meta(META_IIF, FIRST);
        self.add("fwd", vec![number(fwd::SREG_DEV, FIRST)]);
    }

    /// DNATs to the address in the first registers, and to the port that the map `ports` gives.
    fn translate_with_port_of(&mut self, family: IpFamily, ports: &str) {
        let register = after_address(family);
        self.load_port_key(register);
        self.load_from_map(ports, register, register);
        self.dnat(family, DnatTo::AddressAndPort);
    }

    /// DNATs to a random one of a virtual IP's `count` backends. The keys of `map` are the virtual IP and a backend's
    /// number.
    fn translate_to_slot(&mut self, family: IpFamily, map: &str, count: u32) {
        let next_register = self.load_address(family, Side::Destination);
        self.add(
            "numgen",
            vec![
                number(numgen::DREG, next_register),
                number(numgen::MODULUS, count),
                number(numgen::TYPE, NUMGEN_RANDOM),
                number(numgen::OFFSET, 0),
            ],
        );
        self.load_from_map(map, FIRST, FIRST);
        self.dnat(family, DnatTo::Address);
    }

    fn forward_to_loopback(&mut self) {
        // The loopback interface's MAC address is all zeros, and its index is 1 in every namespace.
        self.load_value(&[0; 6]);
        self.write_payload(PAYLOAD_LINK, DESTINATION_MAC_AT, 6);
        self.load_value(&1u32.to_ne_bytes());
        self.add("fwd", vec![number(fwd::SREG_DEV, FIRST)]);
    }

    fn load_value(&mut self, value: &[u8]) {
        self.add(
            "immediate",
            vec![
                number(immediate::DREG, FIRST),
                nest(immediate::DATA, &[bytes(data::VALUE, value)]),
            ],
        );
    }

    /// Writes the registers, starting at the first, into the packet. No checksum is updated.
    fn write_payload(&mut self, base: u32, offset: u32, length: u32) {
        let attributes = vec![
            number(payload::SREG, FIRST),
            number(payload::BASE, base),
            number(payload::OFFSET, offset),
            number(payload::LEN, length),
            number(payload::CSUM_TYPE, 0),
            number(payload::CSUM_OFFSET, 0),
            number(payload::CSUM_FLAGS, 0),
        ];
        self.add("payload", attributes);
    }

    fn write_port(&mut self, port: u16) {
        /// `NFT_PAYLOAD_L4CSUM_PSEUDOHDR`: the only checksum mode that preserves a zero UDP checksum.
        const UPDATE_CHECKSUM: u32 = 1;
        self.load_value(&port.to_be_bytes());
        let attributes = vec![
            number(payload::SREG, FIRST),
            number(payload::BASE, PAYLOAD_TRANSPORT),
            number(payload::OFFSET, DESTINATION_PORT_AT),
            number(payload::LEN, 2),
            number(payload::CSUM_FLAGS, UPDATE_CHECKSUM),
        ];
        self.add("payload", attributes);
    }

    /// Generates the next number below `count` and loads its value from the anonymous map.
    fn load_backend(&mut self, count: usize, map: u32) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.add(
            "numgen",
            vec![
                number(numgen::DREG, FIRST),
                number(numgen::MODULUS, count),
                number(numgen::TYPE, NUMGEN_INCREMENTAL),
                number(numgen::OFFSET, 0),
            ],
        );
        self.add(
            "lookup",
            vec![
                text(lookup::SET, ANONYMOUS_MAP),
                number(lookup::SREG, FIRST),
                number(lookup::DREG, FIRST),
                number(lookup::FLAGS, 0),
                number(lookup::SET_ID, map),
            ],
        );
    }

    /// DNATs to the destination that has been loaded into the registers.
    fn dnat(&mut self, family: IpFamily, destination: DnatTo) {
        const DESTINATION: u32 = 1;
        let protocol = if family == IpFamily::V4 {
            NFPROTO_IPV4
        } else {
            NFPROTO_IPV6
        };
        let mut attributes = vec![
            number(nat::TYPE, DESTINATION),
            number(nat::FAMILY, u32::from(protocol)),
            number(nat::REG_ADDR_MIN, FIRST),
        ];
        if destination == DnatTo::AddressAndPort {
            attributes.push(number(nat::REG_PROTO_MIN, after_address(family)));
        }
        self.add("nat", attributes);
    }

    fn source_nat(&mut self, address: IpAddr) {
        const SOURCE: u32 = 0;
        let protocol = if address.is_ipv4() { NFPROTO_IPV4 } else { NFPROTO_IPV6 };
        self.load_value(&octets(address));
        self.add(
            "nat",
            vec![
                number(nat::TYPE, SOURCE),
                number(nat::FAMILY, u32::from(protocol)),
                number(nat::REG_ADDR_MIN, FIRST),
            ],
        );
    }

    fn emit_verdict(&mut self, code: i32, chain: Option<&str>) {
        self.add(
            "immediate",
            vec![
                number(immediate::DREG, REGISTER_VERDICT),
                nest(immediate::DATA, &[verdict(code, chain)]),
            ],
        );
    }

    fn meta_is(&mut self, key: u32, value: &[u8]) {
        self.load_meta(key, FIRST);
        self.require_equal(value);
    }

    fn meta_is_not(&mut self, key: u32, value: &[u8]) {
        self.load_meta(key, FIRST);
        self.require_not_equal(value);
    }

    fn connection_has(&mut self, key: u32, bit: u32) {
        self.load_connection(key);
        self.mask(&bit.to_ne_bytes());
        self.require_not_equal(&[0; 4]);
    }

    fn address_in(&mut self, side: Side, subnet: &Cidr) {
        self.load_address(IpFamily::of(subnet.address), side);
        let mut mask = octets(subnet.address);
        for (index, byte) in (0u32..).zip(&mut mask) {
            let bits = u32::from(subnet.prefix).saturating_sub(8 * index).min(8);
            // The cast keeps the low byte, whose highest `bits` bits are set.
            *byte = (0xff00u16 >> bits) as u8;
        }
        self.mask(&mask);
        self.require_equal(&octets(subnet.network().address));
    }

    /// Loads a packet's address starting at the first register. Returns the next free register.
    fn load_address(&mut self, family: IpFamily, side: Side) -> u32 {
        let (offset, length) = match (family, side) {
            (IpFamily::V4, Side::Source) => (12, 4),
            (IpFamily::V4, Side::Destination) => (16, 4),
            (IpFamily::V6, Side::Source) => (8, 16),
            (IpFamily::V6, Side::Destination) => (24, 16),
        };
        self.load_payload(PAYLOAD_NETWORK, offset, length, FIRST);
        after_address(family)
    }

    /// Loads the protocol into a register and the destination port into the next.
    fn load_port_key(&mut self, register: u32) {
        self.load_meta(META_L4PROTO, register);
        self.load_payload(PAYLOAD_TRANSPORT, DESTINATION_PORT_AT, 2, register + 1);
    }

    fn load_meta(&mut self, key: u32, register: u32) {
        self.add("meta", vec![number(meta::KEY, key), number(meta::DREG, register)]);
    }

    fn load_connection(&mut self, key: u32) {
        self.add("ct", vec![number(ct::KEY, key), number(ct::DREG, FIRST)]);
    }

    fn load_payload(&mut self, base: u32, offset: u32, length: u32, register: u32) {
        self.add(
            "payload",
            vec![
                number(payload::DREG, register),
                number(payload::BASE, base),
                number(payload::OFFSET, offset),
                number(payload::LEN, length),
            ],
        );
    }

    /// Looks up the key that starts at `key_register`, and loads its value. Ends the rule if the map lacks the key.
    fn load_from_map(&mut self, map: &str, key_register: u32, value_register: u32) {
        let attributes = vec![
            text(lookup::SET, map),
            number(lookup::SREG, key_register),
            number(lookup::DREG, value_register),
        ];
        self.add("lookup", attributes);
    }

    /// ANDs the value in the first registers with `mask`.
    fn mask(&mut self, mask: &[u8]) {
        let attributes = vec![
            number(bitwise::SREG, FIRST),
            number(bitwise::DREG, FIRST),
            number(bitwise::LEN, mask.len() as u32),
            nest(bitwise::MASK, &[bytes(data::VALUE, mask)]),
            nest(bitwise::XOR, &[bytes(data::VALUE, &vec![0; mask.len()])]),
        ];
        self.add("bitwise", attributes);
    }

    /// Ends the rule unless the set contains the key in the first registers.
    fn require_in_set(&mut self, set: &str) {
        self.add("lookup", vec![text(lookup::SET, set), number(lookup::SREG, FIRST)]);
    }

    fn require_equal(&mut self, value: &[u8]) {
        self.compare(EQUAL, value);
    }

    fn require_not_equal(&mut self, value: &[u8]) {
        self.compare(NOT_EQUAL, value);
    }

    /// Ends the rule unless the first register compares with `value` as `operator` says.
    fn compare(&mut self, operator: u32, value: &[u8]) {
        self.add(
            "cmp",
            vec![
                number(cmp::SREG, FIRST),
                number(cmp::OP, operator),
                nest(cmp::DATA, &[bytes(data::VALUE, value)]),
            ],
        );
    }

    fn add(&mut self, name: &str, attributes: Vec<DefaultNla>) {
        self.0.push(nest(
            LIST_ELEMENT,
            &[text(expr::NAME, name), nest(expr::DATA, &attributes)],
        ));
    }
}

/// Encodes a verdict as the data of an expression or a set element.
pub(super) fn verdict(code: i32, chain: Option<&str>) -> DefaultNla {
    let mut members = vec![number(verdict::CODE, code.cast_unsigned())];
    members.extend(chain.map(|chain| text(verdict::CHAIN, chain)));
    nest(data::VERDICT, &members)
}

/// What the registers hold for a DNAT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DnatTo {
    /// An address in the first registers. The packet keeps its port.
    Address,
    /// The same, and a port in the following register.
    AddressAndPort,
}

/// Which of a packet's addresses to load.
#[derive(Debug, Clone, Copy)]
enum Side {
    Source,
    Destination,
}

/// Returns the register that follows an address stored in the first registers.
fn after_address(family: IpFamily) -> u32 {
    let (_, address_bytes) = address_type(family);
    FIRST + address_bytes / 4
}

/// Returns an address in network byte order.
pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Returns an address and a port in their register layout.
pub(super) fn target(address: IpAddr, port: u16) -> Vec<u8> {
    [&octets(address)[..], &port.to_be_bytes(), &[0; 2]].concat()
}

/// Returns the IP protocol number.
pub(super) fn protocol_number(protocol: PortProtocol) -> u8 {
    match protocol {
        PortProtocol::Tcp => 6,
        PortProtocol::Udp => 17,
        PortProtocol::Sctp => 132,
    }
}

/// Pads an interface name to the 16 bytes that the kernel compares.
fn link_name(name: &str) -> [u8; 16] {
    let mut padded = [0; 16];
    for (slot, byte) in padded.iter_mut().zip(name.bytes().take(15)) {
        *slot = byte;
    }
    padded
}

/// The operators of the `cmp` expression.
const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;
const AT_MOST: u32 = 3;
const AT_LEAST: u32 = 5;

/// The modes of the `numgen` expression.
const NUMGEN_INCREMENTAL: u32 = 0;
const NUMGEN_RANDOM: u32 = 1;

const ANONYMOUS_MAP: &str = "__map%d";
/// The set ID that is passed with actions that have no anonymous map. They do not read it.
const NO_MAP: u32 = 0;
const SET_ANONYMOUS: u32 = 1;
const SET_CONSTANT: u32 = 2;
const TYPE_INTEGER: u32 = 4;
const DYNSET_ADD: u32 = 0;

const REGISTER_VERDICT: u32 = 0;
/// The first of the sixteen 4-byte registers. Longer values continue in the following ones.
const FIRST: u32 = 8;

const VERDICT_DROP: i32 = 0;
const VERDICT_ACCEPT: i32 = 1;
const VERDICT_JUMP: i32 = -3;

const PAYLOAD_LINK: u32 = 0;
const PAYLOAD_NETWORK: u32 = 1;
const PAYLOAD_TRANSPORT: u32 = 2;

/// Offsets in bytes within the Ethernet header.
const DESTINATION_MAC_AT: u32 = 0;
const SOURCE_MAC_AT: u32 = 6;
const ETHERTYPE_AT: u32 = 12;

/// Offsets in bytes within the transport header.
const SOURCE_PORT_AT: u32 = 0;
const DESTINATION_PORT_AT: u32 = 2;

const META_MARK: u32 = 3;
const META_IIF: u32 = 4;
const META_OIF: u32 = 5;
const META_IIFNAME: u32 = 6;
const META_OIFNAME: u32 = 7;
const META_NFPROTO: u32 = 15;
const META_L4PROTO: u32 = 16;
const META_PKTTYPE: u32 = 19;
const META_IIFGROUP: u32 = 21;
const META_OIFGROUP: u32 = 22;
const META_IIFKIND: u32 = 26;
const NFPROTO_IPV4: u8 = 2;
const NFPROTO_IPV6: u8 = 10;

const CONNECTION_STATE: u32 = 0;
const STATE_INVALID: u32 = 1;
const STATE_NEW: u32 = 1 << 3;
const CONNECTION_DIRECTION: u32 = 1;
const DIRECTION_ORIGINAL: u8 = 0;
const DIRECTION_REPLY: u8 = 1;
const CONNECTION_ZONE: u32 = 17;
const CONNECTION_STATUS: u32 = 2;
const CONNECTION_MARK: u32 = 3;
/// `NFT_CT_PROTO_DST`.
const CONNECTION_PORT: u32 = 12;
const CONNECTION_DESTINATION_IPV4: u32 = 20;
const CONNECTION_DESTINATION_IPV6: u32 = 22;
const STATUS_DESTINATION_TRANSLATED: u32 = 1 << 5;

const FIB_ADDRESS_TYPE: u32 = 3;
const FIB_DESTINATION: u32 = 2;
const ROUTE_LOCAL: u32 = 2;

const REJECT_RESET: u32 = 1;
const REJECT_ICMPX: u32 = 2;
const ICMPX_PORT_UNREACHABLE: u8 = 1;
