//! Lists the chains of all nftables tables and reads the ruleset generation.

use std::io;

use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, GenAttribute, GenMessage, Hook, HookNumber, NfTablesMessage, TableAttribute,
    TableMessage,
};
use netlink_packet_netfilter::{NetfilterMessage, NetfilterMessageInner};

use super::super::channel::Channel;
use super::input_rules::rules_of;
use super::protocol_family;
use super::query::{FoundChain, request_message};
use crate::firewall::Family;

/// Lists all chains in the namespace.
pub(crate) fn chains(channel: &mut Channel) -> io::Result<Vec<FoundChain>> {
    let request = request_message(NfTablesMessage::GetChain(ChainMessage { attributes: Vec::new() }));
    let mut found: Vec<FoundChain> = channel.dump(request)?.iter().filter_map(chain_in).collect();
    // A forward chain may drop by its last rule instead of its policy, as firewalld's does. So read the rules of other
    // programs' forward chains too.
    let foreign = found.iter_mut().filter(|chain| !chain.table.starts_with("shoal-"));
    for chain in foreign.filter(|chain| chain.forward && chain.uses > 0 && !chain.drops_forwarded) {
        let rules = rules_of(channel, (chain.family, &chain.table), Some(&chain.name))?;
        chain.drops_forwarded = rules.iter().any(|(_, rule)| rule.denies_all());
    }
    Ok(found)
}

/// Lists the names of the tables of one family.
pub(crate) fn tables(channel: &mut Channel, family: Family) -> io::Result<Vec<String>> {
    let mut request = request_message(NfTablesMessage::GetTable(TableMessage { attributes: Vec::new() }));
    request.header.family = protocol_family(family);
    let mut names = Vec::new();
    for message in channel.dump(request)? {
        let NetfilterMessageInner::NfTables(NfTablesMessage::NewTable(table)) = message.inner else {
            continue;
        };
        let name = table.attributes.into_iter().find_map(|attribute| match attribute {
            TableAttribute::Name(name) => Some(name),
            _ => None,
        });
        if let Some(name) = name {
            names.push(name);
        }
    }
    Ok(names)
}

/// Returns one chain, or `None` if it or its table does not exist.
pub(crate) fn find_chain(
    channel: &mut Channel,
    family: Family,
    table: &str,
    name: &str,
) -> io::Result<Option<FoundChain>> {
    let attributes = vec![
        ChainAttribute::Table(table.to_owned()),
        ChainAttribute::Name(name.to_owned()),
    ];
    let mut request = request_message(NfTablesMessage::GetChain(ChainMessage { attributes }));
    request.header.family = protocol_family(family);
    let found = match channel.get(request) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        found => found?,
    };
    Ok(found.iter().find_map(chain_in))
}

fn chain_in(message: &NetfilterMessage) -> Option<FoundChain> {
    let NetfilterMessageInner::NfTables(NfTablesMessage::NewChain(chain)) = &message.inner else {
        return None;
    };
    Some(with_family(message.header.family.into(), parse_chain(chain)))
}

/// Returns the ruleset generation, which changes with every change to any table in the namespace.
pub(crate) fn generation(channel: &mut Channel) -> io::Result<Option<u32>> {
    let request = request_message(NfTablesMessage::GetGen(GenMessage { attributes: Vec::new() }));
    Ok(channel.get(request)?.iter().find_map(generation_in))
}

fn generation_in(message: &NetfilterMessage) -> Option<u32> {
    let NetfilterMessageInner::NfTables(NfTablesMessage::NewGen(reply)) = &message.inner else {
        return None;
    };
    reply.attributes.iter().find_map(|attribute| match attribute {
        GenAttribute::Id(id) => Some(*id),
        _ => None,
    })
}

/// Sets the chain's family and clears the flags that do not apply to it. Other families use the same hook numbers for
/// different hooks.
fn with_family(family: u8, chain: FoundChain) -> FoundChain {
    const INET: u8 = 1;
    const IPV4: u8 = 2;
    const IPV6: u8 = 10;
    let sees_ipv4 = matches!(family, INET | IPV4);
    let sees_ip = sees_ipv4 || family == IPV6;
    let input = chain.input && sees_ip;
    FoundChain {
        family,
        input,
        forward: chain.forward && sees_ipv4,
        drops_forwarded: chain.drops_forwarded && sees_ipv4,
        ..chain
    }
}

fn parse_chain(message: &ChainMessage) -> FoundChain {
    const POLICY_DROP: u32 = 0;
    let mut found = FoundChain::default();
    let mut forwarded = false;
    let mut prerouting = false;
    let mut input = false;
    let mut drops = false;
    let mut is_filter = false;
    let mut is_nat = false;
    for attribute in &message.attributes {
        match attribute {
            ChainAttribute::Table(name) => found.table.clone_from(name),
            ChainAttribute::Name(name) => found.name.clone_from(name),
            ChainAttribute::Use(uses) => found.uses = *uses,
            ChainAttribute::Policy(policy) => drops = *policy == POLICY_DROP,
            ChainAttribute::Type(kind) => {
                is_filter = kind == "filter";
                is_nat = kind == "nat";
            }
            ChainAttribute::Hook(hook) => {
                forwarded = hook.iter().any(|part| is_hook_number(part, FORWARD));
                prerouting = hook.iter().any(|part| is_hook_number(part, PREROUTING));
                input = hook.iter().any(|part| is_hook_number(part, INPUT));
                found.priority = hook.iter().find_map(priority_of).unwrap_or_default();
            }
            _ => {}
        }
    }
    found.forward = forwarded;
    found.drops_forwarded = forwarded && drops;
    found.filters = is_filter && (forwarded || prerouting);
    found.input = is_filter && input;
    found.translates = is_nat && prerouting;
    found.drops_by_policy = drops;
    found
}

const PREROUTING: u32 = 0;
const INPUT: u32 = 1;
const FORWARD: u32 = 2;

/// The priority is signed, although the crate parses it as unsigned.
fn priority_of(hook: &Hook) -> Option<i32> {
    match hook {
        Hook::Priority(priority) => Some(*priority as i32),
        _ => None,
    }
}

fn is_hook_number(hook: &Hook, number: u32) -> bool {
    match hook {
        Hook::Number(HookNumber::Inet(found)) => u32::from(*found) == number,
        Hook::Number(HookNumber::Other(found)) => *found == number,
        _ => false,
    }
}
