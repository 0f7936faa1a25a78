//! Reads the iptables-legacy `filter` table, which nftables does not show (`linux/netfilter_ipv4/ip_tables.h` and its
//! IPv6 counterpart).
//!
//! The kernel returns all rules as one blob in which a chain is identified by its offset. That offset serves as the
//! chain's name here.
//!
//! The blob is a sequence of *entries*, one for each rule. An entry has a *head*, with the conditions, and a *target*,
//! with the verdict.
#![expect(unsafe_code, reason = "no crate has these socket options")]

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use shoal_proto::model::Cidr;

use super::dnat_dump::{address_in, protocol_of};
use super::query::FoundChain;
use super::xtables::{Matched, parse_match};
use crate::firewall::{Conditions, FoundRule, FoundTable, FoundVerdict, IpFamily};

/// The `filter` table of one IP family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LegacyFilter {
    /// The rules for packets addressed to the host.
    pub(crate) input: FoundTable,
    pub(crate) forward: FoundChain,
}

/// Reads the legacy `filter` tables that exist in the calling thread's namespace.
pub(crate) fn legacy_filters() -> io::Result<Vec<LegacyFilter>> {
    // Querying a table that does not exist would create it.
    let exists = |layout: &&EntryLayout| {
        let names = std::fs::read_to_string(format!("/proc/thread-self/net/{}_names", layout.module));
        names.is_ok_and(|names| names.lines().any(|name| name == TABLE))
    };
    LAYOUTS.iter().filter(exists).map(EntryLayout::fetch).collect()
}

/// The differences between `ipt_entry` and `ip6t_entry`. Offsets are in bytes from the start of an entry.
struct EntryLayout {
    family: IpFamily,
    module: &'static str,
    /// The family of the socket to query, and the level of its socket options.
    socket: (AddressFamily, libc::c_int),
    address_bytes: usize,
    /// The offset of `flags`, which `invflags` follows.
    flags_at: usize,
    goto_flag: u8,
    /// The offset of two 16-bit fields: `target_offset` (the head's length) and `next_offset` (the entry's).
    target_offset_at: usize,
    /// The offset of the match extensions (`-m tcp`, for example), which fill the rest of the head.
    matches_at: usize,
}

impl EntryLayout {
    fn fetch(&self) -> io::Result<LegacyFilter> {
        let (family, level) = self.socket;
        let socket = socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
        let info = query(&socket, level, GET_INFO, 0, INFO_BYTES)?;
        let number = |at| array(&info, at).map_or(0, u32::from_ne_bytes);
        // The last field of `ipt_getinfo` is the size of all entries.
        let size = number(INFO_BYTES - 4);
        let entries = query(&socket, level, GET_ENTRIES, size, ENTRIES_AT + size as usize)?;
        let built_in_chains = BUILT_IN_CHAINS_AT.map(|at| number(at) as usize);
        self.parse_entries(&entries[ENTRIES_AT..], built_in_chains)
            .ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Parses the entries. `built_in_chains` has the offsets of the INPUT, FORWARD and OUTPUT chains.
    fn parse_entries(&self, entries: &[u8], built_in_chains: [usize; 3]) -> Option<LegacyFilter> {
        let [input_at, forward_at, _] = built_in_chains;
        let mut table = FoundTable {
            input: vec![input_at.to_string()],
            is_ipv6: self.family == IpFamily::V6,
            ..FoundTable::default()
        };
        let mut at = 0;
        let mut chain_start = 0;
        while at < entries.len() {
            let length = read_u16(entries, at + self.target_offset_at + 2)?;
            let entry = entries.get(at..at + length)?;
            let target_at = read_u16(entry, self.target_offset_at)?;
            let (head, target) = entry.split_at_checked(target_at)?;
            if built_in_chains.contains(&at) {
                chain_start = at;
            }
            at += length;
            if extension_name(target)? == "ERROR" {
                // An ERROR entry is not a rule. It marks that a user-defined chain starts with the next entry.
                chain_start = at;
                continue;
            }
            let rule = FoundRule {
                conditions: self.conditions(head)?,
                verdict: self.verdict(head, target)?,
            };
            table.chains.entry(chain_start.to_string()).or_default().push(rule);
        }
        // The last entry of a built-in chain is its policy.
        let forward_entries = table.chains.get(&forward_at.to_string())?;
        let (policy, rules) = forward_entries.split_last()?;
        let forward = FoundChain {
            table: format!("{TABLE} of {}", self.module),
            name: "FORWARD".to_owned(),
            uses: u32::try_from(rules.len()).ok()?,
            drops_forwarded: policy.denies_all() || rules.iter().any(FoundRule::denies_all),
            forward: true,
            filters: true,
            ..FoundChain::default()
        };
        Some(LegacyFilter { input: table, forward })
    }

    fn verdict(&self, head: &[u8], target: &[u8]) -> Option<FoundVerdict> {
        Some(match extension_name(target)? {
            "REJECT" => FoundVerdict::Deny,
            // The standard target has no name. Its data is a negative verdict, or the offset of a chain.
            "" => match i32::from_ne_bytes(array(target, DATA_AT)?) {
                DROP => FoundVerdict::Deny,
                ACCEPT => FoundVerdict::Accept,
                RETURN => FoundVerdict::Return,
                chain if head.get(self.flags_at)? & self.goto_flag != 0 => FoundVerdict::Goto(chain.to_string()),
                chain => FoundVerdict::Jump(chain.to_string()),
            },
            _ => FoundVerdict::None,
        })
    }

    /// Parses an entry's conditions. An entry starts with the source, the destination, their masks, both interfaces,
    /// their masks, and the protocol.
    fn conditions(&self, head: &[u8]) -> Option<Conditions> {
        let mut conditions = Conditions {
            family: Some(self.family),
            ..Conditions::default()
        };
        // `invflags` says which conditions are negated.
        let inverted = *head.get(self.flags_at + 1)?;
        conditions.unsupported = inverted & !(NOT_LINK | NOT_SOURCE) != 0;
        let (addresses, rest) = head.split_at_checked(4 * self.address_bytes)?;
        let parts: Vec<&[u8]> = addresses.chunks(self.address_bytes).collect();
        let [source, destination, source_mask, destination_mask] = parts[..] else {
            return None;
        };
        match subnet(address_in(source)?, source_mask) {
            Some(source) if inverted & NOT_SOURCE != 0 => conditions.path.not_sources.push(source),
            source => conditions.path.sources = source.map(|source| vec![source]),
        }
        conditions.path.destination = subnet(address_in(destination)?, destination_mask);
        match text(rest.get(..libc::IFNAMSIZ)?) {
            "" => {}
            // A trailing `+` is iptables' wildcard.
            link if link.ends_with('+') => conditions.interface_set = true,
            link if inverted & NOT_LINK != 0 => conditions.path.not_links.push(link.to_owned()),
            link => conditions.path.link = Some(link.to_owned()),
        }
        let protocol = u8::try_from(read_u16(rest, 4 * libc::IFNAMSIZ)?).ok()?;
        // Protocol 0 matches every protocol.
        if protocol != 0 {
            conditions.protocols = Some(protocol_of(protocol).into_iter().collect());
        }
        let mut matches = head.get(self.matches_at..)?;
        while !matches.is_empty() {
            let length = read_u16(matches, 0)?;
            let (extension, later_matches) = matches.split_at_checked(length)?;
            let name = extension_name(extension)?;
            match parse_match(name, &extension[DATA_AT..]) {
                Some(Matched::Always) => {}
                Some(Matched::Never) => conditions.never = true,
                Some(Matched::Ports(ports)) if conditions.ports.is_none() => conditions.ports = Some(ports),
                _ => conditions.unsupported = true,
            }
            matches = later_matches;
        }
        Some(conditions)
    }
}

/// Calls `getsockopt`. Both requests start with the table name and a size, and the kernel writes the reply into the
/// same buffer.
fn query(socket: &OwnedFd, level: libc::c_int, option: libc::c_int, size: u32, bytes: usize) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0; bytes];
    buffer[..TABLE.len()].copy_from_slice(TABLE.as_bytes());
    buffer[DATA_AT..DATA_AT + 4].copy_from_slice(&size.to_ne_bytes());
    let mut length = bytes as libc::socklen_t;
    // SAFETY: both pointers are to live variables, and the length given is at most the size of the first.
    let outcome = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            level,
            option,
            buffer.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    if outcome == 0 {
        Ok(buffer)
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Returns `None` if the mask matches every address.
fn subnet(address: IpAddr, mask: &[u8]) -> Option<Cidr> {
    let prefix = mask.iter().map(|byte| byte.count_ones() as u8).sum();
    (prefix > 0).then_some(Cidr { address, prefix })
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn read_u16(bytes: &[u8], at: usize) -> Option<usize> {
    array(bytes, at).map(u16::from_ne_bytes).map(usize::from)
}

/// Returns the name of a match or a target, which follows its two-byte length.
fn extension_name(extension: &[u8]) -> Option<&str> {
    extension.get(2..DATA_AT).map(text)
}

fn text(bytes: &[u8]) -> &str {
    std::ffi::CStr::from_bytes_until_nul(bytes)
        .ok()
        .and_then(|text| text.to_str().ok())
        .unwrap_or("?")
}

const TABLE: &str = "filter";
const GET_INFO: libc::c_int = 64;
const GET_ENTRIES: libc::c_int = 65;
/// The size of `ipt_getinfo`, and the positions in it of the INPUT, FORWARD and OUTPUT chain offsets.
const INFO_BYTES: usize = 84;
const BUILT_IN_CHAINS_AT: [usize; 3] = [40, 44, 48];
/// The offset of the entries in `ipt_get_entries`.
const ENTRIES_AT: usize = 40;
/// The offset just past the name of a table, a match or a target.
const DATA_AT: usize = 32;
const DROP: i32 = -1;
const ACCEPT: i32 = -2;
const RETURN: i32 = -5;
/// The bits of `invflags` that negate the input interface and the source address.
const NOT_LINK: u8 = 1;
const NOT_SOURCE: u8 = 8;

const LAYOUTS: [EntryLayout; 2] = [
    EntryLayout {
        family: IpFamily::V4,
        module: "ip_tables",
        socket: (AddressFamily::Inet, libc::SOL_IP),
        address_bytes: 4,
        flags_at: 82,
        goto_flag: 2,
        target_offset_at: 88,
        matches_at: 112,
    },
    EntryLayout {
        family: IpFamily::V6,
        module: "ip6_tables",
        socket: (AddressFamily::Inet6, libc::SOL_IPV6),
        address_bytes: 16,
        flags_at: 131,
        goto_flag: 4,
        target_offset_at: 140,
        matches_at: 168,
    },
];

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_entries_do_not_panic(bytes in prop::collection::vec(prop_oneof![Just(0), any::<u8>()], 0..900)) {
            for layout in &LAYOUTS {
                drop(layout.parse_entries(&bytes, [0, 0, 0]));
            }
        }
    }
}
