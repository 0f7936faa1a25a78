//! Parses the port-related parts of the input rules in all tables, both native nftables and iptables-nft.
//!
//! `firewall` evaluates what they mean for a port.
//!
//! A rule is read as it applies to a client's first packet, whose conntrack state is NEW and whose only TCP flag is
//! SYN. Comparisons of the state or the flags are therefore decided here, and set `never` if that packet fails them.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use netlink_packet_core::{DefaultNla, Nla};
use netlink_packet_netfilter::nftables::{
    Bitwise, Cmp, DataAttribute, ExpressionAttribute, Expressions, Immediate, ListAttribute, Lookup, Meta, MetaKey,
    NfTablesMessage, Operator, Payload, RuleAttribute, RuleMessage, Verdict, VerdictAttribute,
};
use netlink_packet_netfilter::{NetfilterMessage, NetfilterMessageInner};
use shoal_proto::model::{Cidr, PortProtocol};

use super::super::channel::Channel;
use super::dnat_dump::keys_of_set;
use super::expression::protocol_number;
use super::intervals::{ranges, subnets};
use super::query::{FoundChain, request_message};
use super::xtables::{Matched, STATE_NEW, TCP_SYN, parse_match};
use crate::firewall::{Conditions, FoundRule, FoundTable, FoundVerdict, IpFamily};

/// A table's family, as an `NFPROTO_*` number, and its name.
type TableId<'a> = (u8, &'a str);

/// Reads the rules of every non-Shoal table that has an input chain. `chains` must list all chains on the host.
pub(crate) fn input_rules(channel: &mut Channel, chains: &[FoundChain]) -> io::Result<Vec<FoundTable>> {
    foreign_rules(channel, chains.iter().filter(|chain| chain.input).collect())
}

/// Reads the rules of every non-Shoal table that has a prerouting NAT chain, as if that were an input chain. A rule that
/// changes the destination counts as a denial, because its packets do not reach the port.
pub(crate) fn dnat_rules(channel: &mut Channel, chains: &[FoundChain]) -> io::Result<Vec<FoundTable>> {
    foreign_rules(channel, chains.iter().filter(|chain| chain.translates).collect())
}

fn foreign_rules(channel: &mut Channel, mut base_chains: Vec<&FoundChain>) -> io::Result<Vec<FoundTable>> {
    base_chains.retain(|chain| chain.uses > 0 && !chain.table.starts_with("shoal-"));
    base_chains.sort_by_key(|chain| chain.priority);
    let mut tables: BTreeMap<(u8, &str), FoundTable> = BTreeMap::new();
    for base in base_chains {
        let table = tables.entry((base.family, &base.table)).or_default();
        table.input.push(base.name.clone());
        table.drops_by_policy |= base.drops_by_policy;
        table.is_ipv6 = base.family == NFPROTO_IPV6;
    }
    for ((family, name), table) in &mut tables {
        for (chain, rule) in rules_of(channel, (*family, name), None)? {
            table.chains.entry(chain).or_default().push(rule);
        }
    }
    Ok(tables.into_values().collect())
}

/// Reads the rules of a table, or of one of its chains. Returns each rule with its chain's name.
pub(super) fn rules_of(
    channel: &mut Channel,
    table: TableId<'_>,
    chain: Option<&str>,
) -> io::Result<Vec<(String, FoundRule)>> {
    let (family, table_name) = table;
    let mut attributes = vec![RuleAttribute::Table(table_name.to_owned())];
    if let Some(chain) = chain {
        attributes.push(RuleAttribute::Chain(chain.to_owned()));
    }
    let mut message = request_message(NfTablesMessage::GetRule(RuleMessage { attributes }));
    message.header.family = family.into();
    channel
        .dump(message)?
        .iter()
        .filter_map(|message| read_rule(channel, table, message).transpose())
        .collect()
}

fn read_rule(
    channel: &mut Channel,
    table: TableId<'_>,
    message: &NetfilterMessage,
) -> io::Result<Option<(String, FoundRule)>> {
    let NetfilterMessageInner::NfTables(NfTablesMessage::NewRule(message)) = &message.inner else {
        return Ok(None);
    };
    let mut chain = None;
    let (family, _) = table;
    let mut parser = RuleParser::for_family(family);
    for attribute in &message.attributes {
        match attribute {
            RuleAttribute::Chain(name) => chain = Some(name.clone()),
            RuleAttribute::Expressions(expressions) => {
                for expression in expressions {
                    let Some((name, data)) = name_and_data(expression) else {
                        continue;
                    };
                    parser.read(channel, table, name, data)?;
                }
            }
            _ => {}
        }
    }
    Ok(chain.map(|chain| (chain, parser.rule)))
}

fn name_and_data(expression: &ListAttribute<ExpressionAttribute>) -> Option<(&str, &Expressions)> {
    let ListAttribute::Element(attributes) = expression else {
        return None;
    };
    let mut name = None;
    let mut data = None;
    for attribute in attributes {
        match attribute {
            ExpressionAttribute::Name(found) => name = Some(found.as_str()),
            ExpressionAttribute::Data(found) => data = Some(found),
            _ => {}
        }
    }
    Some((name?, data?))
}

/// The value that was loaded last, which the next expression compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Loaded {
    #[default]
    Other,
    Protocol,
    /// The destination port.
    Port,
    Family,
    /// The name of the input interface.
    Link,
    /// A prefix of the source address, in bits.
    Source(u8),
    /// A prefix of the destination address, in bits.
    Destination(u8),
    /// The conntrack state under this mask.
    State(u32),
    /// The TCP flags under this mask.
    Flags(u8),
}

/// Builds a rule from its expressions, which alternate between loading a value and comparing it.
#[derive(Debug, Default)]
struct RuleParser {
    rule: FoundRule,
    loaded: Loaded,
}

impl RuleParser {
    fn for_family(family: u8) -> Self {
        let conditions = Conditions {
            family: family_from_nfproto(family),
            ..Conditions::default()
        };
        Self {
            rule: FoundRule {
                conditions,
                ..FoundRule::default()
            },
            ..Self::default()
        }
    }

    /// Applies the next expression to the rule. `channel` and `table` are needed to fetch the sets that it refers to.
    fn read(&mut self, channel: &mut Channel, table: TableId<'_>, name: &str, data: &Expressions) -> io::Result<()> {
        match data {
            Expressions::Meta(meta) => self.loaded = loaded_meta(meta),
            Expressions::Payload(payload) => self.loaded = loaded_payload(payload, self.rule.conditions.family),
            Expressions::Bitwise(bitwise) => self.loaded = masked(self.loaded, bitwise),
            Expressions::Cmp(cmp) => self.compare(cmp),
            Expressions::Lookup(lookup) => self.look_up(channel, table, lookup)?,
            Expressions::Immediate(immediate) => self.read_verdict(immediate),
            Expressions::Other { attributes, .. } => self.read_undecoded(name, attributes),
            _ => self.rule.conditions.unsupported |= !is_neutral(name),
        }
        Ok(())
    }

    /// Turns a comparison of the loaded value into a condition of the rule.
    fn compare(&mut self, cmp: &[Cmp]) {
        let mut operator = None;
        let mut bytes = None;
        for part in cmp {
            match part {
                Cmp::Op(found) => operator = Some(found),
                Cmp::Data(DataAttribute::Value(found)) => bytes = Some(found.as_slice()),
                _ => {}
            }
        }
        let conditions = &mut self.rule.conditions;
        let (Some(operator), Some(bytes)) = (operator, bytes) else {
            conditions.unsupported = true;
            return;
        };
        let must_be_equal = *operator == Operator::Equal;
        match (self.loaded, operator) {
            (Loaded::Protocol, Operator::Equal) => set_protocol(
                &mut conditions.protocols,
                bytes.first().copied().and_then(protocol_from_number),
            ),
            (Loaded::Port, Operator::Equal) => restrict_ports(conditions, parse_port(bytes).map(|port| port..=port)),
            (Loaded::Port, Operator::GreatherThanEqual) => {
                restrict_ports(conditions, parse_port(bytes).map(|port| port..=u16::MAX))
            }
            (Loaded::Port, Operator::LessThanEqual) => {
                restrict_ports(conditions, parse_port(bytes).map(|port| 0..=port))
            }
            (Loaded::Family, Operator::Equal) => match bytes.first().copied().and_then(family_from_nfproto) {
                Some(family) => {
                    conditions.never |= conditions.family.is_some_and(|known_family| known_family != family);
                    conditions.family = Some(family);
                }
                None => conditions.never = true,
            },
            (Loaded::Link, Operator::Equal) => match exact_name(bytes) {
                Some(name) => conditions.path.link = Some(name),
                None => conditions.interface_set = true,
            },
            (Loaded::Link, Operator::NotEqual) => match exact_name(bytes) {
                Some(name) => conditions.path.not_links.push(name),
                None => conditions.unsupported = true,
            },
            (Loaded::Source(bits), Operator::Equal | Operator::NotEqual) => {
                match subnet(bytes, bits, conditions.family) {
                    Some(source) if must_be_equal => conditions.path.sources = Some(vec![source]),
                    Some(source) => conditions.path.not_sources.push(source),
                    None => conditions.unsupported = true,
                }
            }
            (Loaded::Destination(bits), Operator::Equal) => match subnet(bytes, bits, conditions.family) {
                Some(destination) => conditions.path.destination = Some(destination),
                None => conditions.unsupported = true,
            },
            (Loaded::State(mask), Operator::Equal | Operator::NotEqual) => {
                let is_equal =
                    <[u8; 4]>::try_from(bytes).is_ok_and(|value| STATE_NEW & mask == u32::from_ne_bytes(value));
                conditions.never |= is_equal != must_be_equal;
            }
            (Loaded::Flags(mask), Operator::Equal | Operator::NotEqual) => {
                let is_equal = bytes.first() == Some(&(TCP_SYN & mask));
                conditions.never |= is_equal != must_be_equal;
            }
            _ => conditions.unsupported = true,
        }
    }

    /// Turns a lookup of the loaded value in a set into a condition of the rule.
    fn look_up(&mut self, channel: &mut Channel, table: TableId<'_>, lookup: &[Lookup]) -> io::Result<()> {
        let mut set = None;
        let mut is_map = false;
        let mut flags = 0;
        for part in lookup {
            match part {
                Lookup::Set(name) => set = Some(name.as_str()),
                Lookup::DestinationRegister(_) => is_map = true,
                Lookup::Flags(found) => flags = *found,
                _ => {}
            }
        }
        // A map lookup or an inverted lookup is not a plain membership test.
        let is_membership_test = !is_map && flags == 0;
        let is_inverted = !is_map && flags == INVERTED;
        let conditions = &mut self.rule.conditions;
        match (self.loaded, set) {
            (Loaded::Port, Some(set)) if is_membership_test => {
                let ranges = ranges(&keys_of_set(channel, table, set)?);
                restrict_ports(conditions, ranges);
            }
            (Loaded::Protocol, Some(set)) if is_membership_test => {
                let keys = keys_of_set(channel, table, set)?;
                let found = keys
                    .iter()
                    .filter_map(|(key, _)| key.first().copied().and_then(protocol_from_number));
                conditions.protocols = Some(found.collect());
            }
            (Loaded::Source(_), Some(set)) => match subnets(&keys_of_set(channel, table, set)?, conditions.family) {
                Some(sources) if is_membership_test => conditions.path.sources = Some(sources),
                Some(sources) if is_inverted => conditions.path.not_sources.extend(sources),
                _ => conditions.unsupported = true,
            },
            (Loaded::State(_), Some(set)) if is_membership_test => {
                let is_new = |(key, _): &(Vec<u8>, bool)| *key == STATE_NEW.to_ne_bytes();
                conditions.never |= !keys_of_set(channel, table, set)?.iter().any(is_new);
            }
            _ => conditions.unsupported = true,
        }
        Ok(())
    }

    fn read_verdict(&mut self, immediate: &[Immediate]) {
        let verdict = immediate.iter().find_map(|part| match part {
            Immediate::Data(DataAttribute::Verdict(verdict)) => Some(verdict),
            _ => None,
        });
        let Some(verdict) = verdict else { return };
        let chain = verdict.iter().find_map(|part| match part {
            VerdictAttribute::Chain(chain) => Some(chain.clone()),
            _ => None,
        });
        let code = verdict.iter().find_map(|part| match part {
            VerdictAttribute::Code(code) => Some(code),
            _ => None,
        });
        self.rule.verdict = match (code, chain) {
            (Some(Verdict::Other(NF_DROP)), _) => FoundVerdict::Deny,
            (Some(Verdict::Other(NF_ACCEPT)), _) => FoundVerdict::Accept,
            (Some(Verdict::Jump), Some(chain)) => FoundVerdict::Jump(chain),
            (Some(Verdict::Goto), Some(chain)) => FoundVerdict::Goto(chain),
            (Some(Verdict::Return), _) => FoundVerdict::Return,
            _ => FoundVerdict::None,
        };
    }

    /// Reads an expression that the netlink crate does not decode.
    fn read_undecoded(&mut self, name: &str, attributes: &[DefaultNla]) {
        let conditions = &mut self.rule.conditions;
        match name {
            "reject" | "nat" | "redir" => self.rule.verdict = FoundVerdict::Deny,
            "target" => {
                if let Some("REJECT" | "DROP" | "DNAT" | "REDIRECT") = attribute_text(attributes, XT_NAME).as_deref() {
                    self.rule.verdict = FoundVerdict::Deny;
                }
            }
            "range" if self.loaded == Loaded::Port => restrict_ports(conditions, parse_range(attributes)),
            "ct" => self.loaded = loaded_connection(attributes),
            "match" => {
                let name = attribute_text(attributes, XT_NAME);
                let info = attribute_bytes(attributes, XT_INFO).unwrap_or_default();
                match parse_match(name.as_deref().unwrap_or_default(), &info) {
                    Some(Matched::Always) => {}
                    Some(Matched::Ports(ports)) => restrict_ports(conditions, Some(ports)),
                    Some(Matched::Never) => conditions.never = true,
                    None => conditions.unsupported = true,
                }
            }
            name => conditions.unsupported |= !is_neutral(name),
        }
    }
}

const NFPROTO_IPV4: u8 = 2;
const NFPROTO_IPV6: u8 = 10;
/// `NFT_LOOKUP_F_INV`: matches values that are not in the set.
const INVERTED: u32 = 1;
const NF_DROP: u32 = 0;
const NF_ACCEPT: u32 = 1;
/// Attributes of iptables' matches and targets.
const XT_NAME: u16 = 1;
const XT_INFO: u16 = 3;

/// Returns whether an expression has no effect on matching.
fn is_neutral(name: &str) -> bool {
    matches!(name, "counter" | "log" | "notrack")
}

fn loaded_meta(meta: &[Meta]) -> Loaded {
    let key = meta.iter().find_map(|part| match part {
        Meta::Key(key) => Some(key),
        _ => None,
    });
    match key {
        Some(MetaKey::L4Proto) => Loaded::Protocol,
        Some(MetaKey::Nfproto) => Loaded::Family,
        Some(MetaKey::Iifname) => Loaded::Link,
        _ => Loaded::Other,
    }
}

/// Returns what a `ct` expression loads.
fn loaded_connection(attributes: &[DefaultNla]) -> Loaded {
    const CT_KEY: u16 = 2;
    // NFT_CT_STATE is zero.
    let is_state = attribute_bytes(attributes, CT_KEY).is_some_and(|key| key == [0; 4]);
    if is_state {
        Loaded::State(u32::MAX)
    } else {
        Loaded::Other
    }
}

fn family_from_nfproto(number: u8) -> Option<IpFamily> {
    match number {
        NFPROTO_IPV4 => Some(IpFamily::V4),
        NFPROTO_IPV6 => Some(IpFamily::V6),
        _ => None,
    }
}

/// Returns which header field a `payload` expression loads, by its offset and length in bytes.
fn loaded_payload(payload: &[Payload], family: Option<IpFamily>) -> Loaded {
    const NETWORK: u32 = 1;
    const TRANSPORT: u32 = 2;
    let mut base = 0;
    let mut offset = 0;
    let mut length = 0;
    for part in payload {
        match part {
            Payload::Base(found) => base = *found,
            Payload::Offset(found) => offset = *found,
            Payload::Len(found) => length = *found,
            _ => {}
        }
    }
    match (family, base, offset, length) {
        (_, TRANSPORT, 2, 2) => Loaded::Port,
        (_, TRANSPORT, 13, 1) => Loaded::Flags(u8::MAX),
        (Some(IpFamily::V4), NETWORK, 9, 1) | (Some(IpFamily::V6), NETWORK, 6, 1) => Loaded::Protocol,
        (Some(IpFamily::V4), NETWORK, 12, 1..=4) | (Some(IpFamily::V6), NETWORK, 8, 1..=16) => {
            Loaded::Source(8 * length as u8)
        }
        (Some(IpFamily::V4), NETWORK, 16, 1..=4) | (Some(IpFamily::V6), NETWORK, 24, 1..=16) => {
            Loaded::Destination(8 * length as u8)
        }
        _ => Loaded::Other,
    }
}

/// Applies a `bitwise` mask to the loaded value: an address prefix, or a subset of flags.
fn masked(loaded: Loaded, bitwise: &[Bitwise]) -> Loaded {
    let mask = bitwise.iter().find_map(|part| match part {
        Bitwise::Mask(DataAttribute::Value(bytes)) => Some(bytes.as_slice()),
        _ => None,
    });
    let Some(mask) = mask else { return Loaded::Other };
    match loaded {
        Loaded::Source(_) => prefix_of(mask).map_or(Loaded::Other, Loaded::Source),
        Loaded::Destination(_) => prefix_of(mask).map_or(Loaded::Other, Loaded::Destination),
        Loaded::State(_) => {
            <[u8; 4]>::try_from(mask).map_or(Loaded::Other, |mask| Loaded::State(u32::from_ne_bytes(mask)))
        }
        Loaded::Flags(_) => mask.first().map_or(Loaded::Other, |mask| Loaded::Flags(*mask)),
        _ => Loaded::Other,
    }
}

/// Returns the prefix length of a mask, or `None` if it is not a contiguous prefix.
fn prefix_of(mask: &[u8]) -> Option<u8> {
    let ones: u32 = mask.iter().map(|byte| byte.count_ones()).sum();
    let full_bytes = mask.iter().take_while(|byte| **byte == u8::MAX).count();
    let further_bits = mask.get(full_bytes).map_or(0, |byte| byte.leading_ones());
    let leading = 8 * full_bytes as u32 + further_bits;
    if leading == ones { u8::try_from(ones).ok() } else { None }
}

fn protocol_from_number(number: u8) -> Option<PortProtocol> {
    let all = [PortProtocol::Tcp, PortProtocol::Udp, PortProtocol::Sctp];
    all.into_iter().find(|protocol| protocol_number(*protocol) == number)
}

/// Restricts a rule to one protocol. `None` is a protocol without ports, so the rule then matches no published port.
fn set_protocol(protocols: &mut Option<Vec<PortProtocol>>, protocol: Option<PortProtocol>) {
    *protocols = Some(protocol.into_iter().collect());
}

/// Intersects the rule's ports with `found`, because the two bounds of a range arrive as separate comparisons. `None`
/// means that the ports could not be parsed, which makes the rule unsupported.
fn restrict_ports(conditions: &mut Conditions, found: Option<impl IntoRanges>) {
    let Some(found) = found.map(IntoRanges::ranges) else {
        conditions.unsupported = true;
        return;
    };
    conditions.ports = Some(match conditions.ports.take() {
        None => found,
        Some(known) => {
            let mut shared = Vec::new();
            for left in &known {
                for right in &found {
                    let first = *left.start().max(right.start());
                    let last = *left.end().min(right.end());
                    if first <= last {
                        shared.push(first..=last);
                    }
                }
            }
            shared
        }
    });
}

/// One range or several.
trait IntoRanges {
    fn ranges(self) -> Vec<RangeInclusive<u16>>;
}

impl IntoRanges for RangeInclusive<u16> {
    fn ranges(self) -> Vec<RangeInclusive<u16>> {
        vec![self]
    }
}

impl IntoRanges for Vec<RangeInclusive<u16>> {
    fn ranges(self) -> Vec<RangeInclusive<u16>> {
        self
    }
}

fn parse_port(bytes: &[u8]) -> Option<u16> {
    bytes.try_into().ok().map(u16::from_be_bytes)
}

/// Parses a subnet with a prefix of `bits`. `bytes` may be only the first bytes of its address.
fn subnet(bytes: &[u8], bits: u8, family: Option<IpFamily>) -> Option<Cidr> {
    let mut octets = [0; 16];
    octets.get_mut(..bytes.len())?.copy_from_slice(bytes);
    let address = match family? {
        IpFamily::V4 => IpAddr::V4(Ipv4Addr::new(octets[0], octets[1], octets[2], octets[3])),
        IpFamily::V6 => IpAddr::V6(Ipv6Addr::from(octets)),
    };
    Some(Cidr { address, prefix: bits }.network())
}

/// Returns the interface name if the comparison is exact (NUL-terminated) rather than a prefix match.
fn exact_name(bytes: &[u8]) -> Option<String> {
    let end = bytes.iter().position(|byte| *byte == 0)?;
    String::from_utf8(bytes[..end].to_vec()).ok()
}

fn attribute_bytes(attributes: &[DefaultNla], kind: u16) -> Option<Vec<u8>> {
    /// Clears the two flags in an attribute's type: nested, and network byte order.
    const TYPE_MASK: u16 = 0x3fff;
    let found = attributes
        .iter()
        .find(|attribute| attribute.kind() & TYPE_MASK == kind)?;
    let mut bytes = vec![0; found.value_len()];
    found.emit_value(&mut bytes);
    Some(bytes)
}

fn attribute_text(attributes: &[DefaultNla], kind: u16) -> Option<String> {
    let bytes = attribute_bytes(attributes, kind)?;
    let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    String::from_utf8(bytes[..end].to_vec()).ok()
}

/// Parses a `range` expression. Returns `None` if it is inverted or malformed.
fn parse_range(attributes: &[DefaultNla]) -> Option<RangeInclusive<u16>> {
    const OPERATOR: u16 = 2;
    const FROM: u16 = 3;
    const TO: u16 = 4;
    // The operator zero means "within the range".
    let is_inverted = attribute_bytes(attributes, OPERATOR)?.iter().any(|byte| *byte != 0);
    if is_inverted {
        return None;
    }
    // Each bound is a nested attribute, whose port follows a header of four bytes.
    let bound = |kind| {
        let nested = attribute_bytes(attributes, kind)?;
        nested.get(4..6).and_then(parse_port)
    };
    Some(bound(FROM)?..=bound(TO)?)
}
