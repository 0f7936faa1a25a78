//! What is there of nftables: chains of all tables, and the generation of the whole.

use std::io;

use netlink_packet_netfilter::NetfilterMessageInner;
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, GenAttribute, GenMessage, Hook, HookNumber, NfTablesMessage,
};

use super::super::channel::Channel;
use super::denials::rules_of;
use super::protocol_family;
use super::query::{FoundChain, question};
use crate::firewall::Family;

/// All chains of the namespace.
pub(crate) fn chains(channel: &mut Channel) -> io::Result<Vec<FoundChain>> {
    let found = channel.dump(question(NfTablesMessage::GetChain(ChainMessage { attributes: Vec::new() })))?;
    let mut found: Vec<FoundChain> = found
        .iter()
        .filter_map(|message| match &message.inner {
            NetfilterMessageInner::NfTables(NfTablesMessage::NewChain(chain)) => {
                Some(of_family(message.header.family.into(), found_chain(chain)))
            }
            _ => None,
        })
        .collect();
    // firewalld's has the policy accept, and ends with a rule that refuses the rest.
    let foreign = found.iter_mut().filter(|chain| !chain.table.starts_with("shoal-"));
    for chain in foreign.filter(|chain| chain.forward && chain.uses > 0 && !chain.drops_forwarded) {
        let rules = rules_of(channel, (chain.family, &chain.table), Some(&chain.name))?;
        chain.drops_forwarded = rules.iter().any(|(_, rule)| rule.refuses_all());
    }
    Ok(found)
}

/// One chain, or `None` if it or its table does not exist.
pub(crate) fn find_chain(
    channel: &mut Channel,
    family: Family,
    table: &str,
    name: &str,
) -> io::Result<Option<FoundChain>> {
    let attributes = vec![ChainAttribute::Table(table.to_owned()), ChainAttribute::Name(name.to_owned())];
    let mut request = question(NfTablesMessage::GetChain(ChainMessage { attributes }));
    request.header.family = protocol_family(family);
    let found = match channel.get(request) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        found => found?,
    };
    Ok(found.iter().find_map(|message| match &message.inner {
        NetfilterMessageInner::NfTables(NfTablesMessage::NewChain(chain)) => {
            Some(of_family(message.header.family.into(), found_chain(chain)))
        }
        _ => None,
    }))
}

/// A number that changes whenever anyone changes a table of the namespace.
pub(crate) fn generation(channel: &mut Channel) -> io::Result<Option<u32>> {
    let found = channel.get(question(NfTablesMessage::GetGen(GenMessage { attributes: Vec::new() })))?;
    Ok(found.iter().find_map(|message| match &message.inner {
        NetfilterMessageInner::NfTables(NfTablesMessage::NewGen(message)) => {
            message.attributes.iter().find_map(|attribute| match attribute {
                GenAttribute::Id(id) => Some(*id),
                _ => None,
            })
        }
        _ => None,
    }))
}

/// Other families have other hooks under the same numbers, and other packets.
fn of_family(family: u8, chain: FoundChain) -> FoundChain {
    const INET: u8 = 1;
    const IPV4: u8 = 2;
    const IPV6: u8 = 10;
    let is_ours = matches!(family, INET | IPV4);
    let input = chain.input && (is_ours || family == IPV6);
    FoundChain {
        family,
        input,
        forward: chain.forward && is_ours,
        drops_forwarded: chain.drops_forwarded && is_ours,
        ..chain
    }
}

fn found_chain(message: &ChainMessage) -> FoundChain {
    const POLICY_DROP: u32 = 0;
    let mut found = FoundChain::default();
    let (mut forwarded, mut arriving, mut entering, mut drops, mut is_filter) = (false, false, false, false, false);
    for attribute in &message.attributes {
        match attribute {
            ChainAttribute::Table(name) => found.table.clone_from(name),
            ChainAttribute::Name(name) => found.name.clone_from(name),
            ChainAttribute::Use(uses) => found.uses = *uses,
            ChainAttribute::Policy(policy) => drops = *policy == POLICY_DROP,
            ChainAttribute::Type(kind) => is_filter = kind == "filter",
            ChainAttribute::Hook(hook) => {
                forwarded = hook.iter().any(|one| hooks_at(one, FORWARD));
                arriving = hook.iter().any(|one| hooks_at(one, PREROUTING));
                entering = hook.iter().any(|one| hooks_at(one, INPUT));
                found.priority = hook.iter().find_map(priority_of).unwrap_or_default();
            }
            _ => {}
        }
    }
    found.forward = forwarded;
    found.drops_forwarded = forwarded && drops;
    found.filters = is_filter && (forwarded || arriving);
    found.input = is_filter && entering;
    found
}

const PREROUTING: u32 = 0;
const INPUT: u32 = 1;
const FORWARD: u32 = 2;

/// Signed, though the crate reads it otherwise.
fn priority_of(hook: &Hook) -> Option<i32> {
    match hook {
        Hook::Priority(priority) => Some(*priority as i32),
        _ => None,
    }
}

fn hooks_at(hook: &Hook, number: u32) -> bool {
    match hook {
        Hook::Number(HookNumber::Inet(found)) => u32::from(*found) == number,
        Hook::Number(HookNumber::Other(found)) => *found == number,
        _ => false,
    }
}
