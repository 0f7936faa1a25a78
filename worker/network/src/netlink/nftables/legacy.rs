//! Reads the table `filter` of iptables-legacy, which nftables does not show (linux/netfilter_ipv4/ip_tables.h and its
//! twin for IPv6).
//!
//! The kernel hands over all rules in one piece, in which a chain is known by where it begins: that is its name here.
#![expect(unsafe_code, reason = "no crate has these socket options")]

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::libc;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use shoal_proto::model::Cidr;

use super::query::FoundChain;
use super::translation::{address_in, protocol_of};
use super::xtables::{Matched, asked_by_match};
use crate::firewall::{Asks, FoundRule, FoundTable, FoundVerdict, IpFamily};

/// The table of one family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LegacyFilter {
    /// What it says of packets for the host.
    pub(crate) input: FoundTable,
    pub(crate) forward: FoundChain,
}

/// Those that the calling thread's namespace has.
pub(crate) fn legacy_filters() -> io::Result<Vec<LegacyFilter>> {
    // Who asks for a table that is not there makes it.
    let is_there = |layout: &&Layout| {
        let names = std::fs::read_to_string(format!("/proc/thread-self/net/{}_names", layout.module));
        names.is_ok_and(|names| names.lines().any(|name| name == TABLE))
    };
    LAYOUTS.iter().filter(is_there).map(Layout::fetch).collect()
}

/// Where `ipt_entry` and `ip6t_entry` differ. Places are bytes from the beginning of one.
struct Layout {
    family: IpFamily,
    module: &'static str,
    socket: (AddressFamily, libc::c_int),
    address_bytes: usize,
    /// Flags, then what is turned round.
    flags_at: usize,
    goto_flag: u8,
    /// The place of its target, then its length.
    offsets_at: usize,
    matches_at: usize,
}

impl Layout {
    fn fetch(&self) -> io::Result<LegacyFilter> {
        let (family, level) = self.socket;
        let socket = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
        let info = ask(&socket, (level, GET_INFO), 0, INFO_BYTES)?;
        let number = |at| array(&info, at).map_or(0, u32::from_ne_bytes);
        let size = number(INFO_BYTES - 4);
        let entries = ask(&socket, (level, GET_ENTRIES), size, ENTRIES_AT + size as usize)?;
        let hooks = HOOKS_AT.map(|at| number(at) as usize);
        self.filter(&entries[ENTRIES_AT..], hooks).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    fn filter(&self, entries: &[u8], hooks @ [input, forward, _]: [usize; 3]) -> Option<LegacyFilter> {
        let mut table = FoundTable { input: vec![input.to_string()], ..FoundTable::default() };
        let (mut at, mut chain) = (0, 0);
        while at < entries.len() {
            let length = short(entries, at + self.offsets_at + 2)?;
            let entry = entries.get(at..at + length)?;
            let (head, target) = entry.split_at_checked(short(entry, self.offsets_at)?)?;
            if hooks.contains(&at) {
                chain = at;
            }
            at += length;
            if text(target.get(2..DATA_AT)?) == "ERROR" {
                // It stands before each chain of a user's.
                chain = at;
                continue;
            }
            let rule = FoundRule { asks: self.asks(head)?, verdict: self.verdict(head, target)? };
            table.chains.entry(chain.to_string()).or_default().push(rule);
        }
        let (policy, rules) = table.chains.get(&forward.to_string())?.split_last()?;
        let forward = FoundChain {
            table: format!("{TABLE} of {}", self.module),
            name: "FORWARD".to_owned(),
            uses: u32::try_from(rules.len()).ok()?,
            drops_forwarded: policy.refuses_all() || rules.iter().any(FoundRule::refuses_all),
            forward: true,
            filters: true,
            ..FoundChain::default()
        };
        Some(LegacyFilter { input: table, forward })
    }

    fn verdict(&self, head: &[u8], target: &[u8]) -> Option<FoundVerdict> {
        Some(match text(target.get(2..DATA_AT)?) {
            "REJECT" => FoundVerdict::Refuse,
            "" => match i32::from_ne_bytes(array(target, DATA_AT)?) {
                DROP => FoundVerdict::Refuse,
                ACCEPT => FoundVerdict::Accept,
                RETURN => FoundVerdict::Return,
                chain if head.get(self.flags_at)? & self.goto_flag != 0 => FoundVerdict::Goto(chain.to_string()),
                chain => FoundVerdict::Jump(chain.to_string()),
            },
            _ => FoundVerdict::None,
        })
    }

    /// An entry begins with sender, receiver, their masks, both links, their masks, and the protocol.
    fn asks(&self, head: &[u8]) -> Option<Asks> {
        let mut asks = Asks { family: Some(self.family), ..Asks::default() };
        let inverted = *head.get(self.flags_at + 1)?;
        asks.more = inverted & !(NOT_LINK | NOT_SOURCE) != 0;
        let (addresses, rest) = head.split_at_checked(4 * self.address_bytes)?;
        let parts: Vec<&[u8]> = addresses.chunks(self.address_bytes).collect();
        match subnet(address_in(parts[0])?, parts[2]) {
            Some(source) if inverted & NOT_SOURCE != 0 => asks.way.not_sources.push(source),
            source => asks.way.sources = source.map(|source| vec![source]),
        }
        asks.way.destination = subnet(address_in(parts[1])?, parts[3]);
        match text(rest.get(..libc::IFNAMSIZ)?) {
            "" => {}
            link if link.ends_with('+') => asks.some_links = true,
            link if inverted & NOT_LINK != 0 => asks.way.not_links.push(link.to_owned()),
            link => asks.way.link = Some(link.to_owned()),
        }
        let protocol = u8::try_from(short(rest, 4 * libc::IFNAMSIZ)?).ok()?;
        asks.protocols = (protocol != 0).then(|| protocol_of(protocol).into_iter().collect());
        let mut matches = head.get(self.matches_at..)?;
        while !matches.is_empty() {
            let (one, rest) = matches.split_at_checked(short(matches, 0)?)?;
            match asked_by_match(text(one.get(2..DATA_AT)?), &one[DATA_AT..]) {
                Some(Matched::Nothing) => {}
                Some(Matched::Never) => asks.never = true,
                Some(Matched::Ports(ports)) if asks.ports.is_none() => asks.ports = Some(ports),
                _ => asks.more = true,
            }
            matches = rest;
        }
        Some(asks)
    }
}

/// Both questions begin with the table's name and a number, and are answered in their own place.
fn ask(socket: &OwnedFd, (level, option): (libc::c_int, libc::c_int), size: u32, bytes: usize) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0; bytes];
    buffer[..TABLE.len()].copy_from_slice(TABLE.as_bytes());
    buffer[DATA_AT..DATA_AT + 4].copy_from_slice(&size.to_ne_bytes());
    let mut length = bytes as libc::socklen_t;
    // SAFETY: both pointers are to live variables, and the length given is at most the size of the first.
    let outcome =
        unsafe { libc::getsockopt(socket.as_raw_fd(), level, option, buffer.as_mut_ptr().cast(), &raw mut length) };
    if outcome == 0 { Ok(buffer) } else { Err(io::Error::last_os_error()) }
}

/// `None`: everybody.
fn subnet(address: IpAddr, mask: &[u8]) -> Option<Cidr> {
    let prefix = mask.iter().map(|byte| byte.count_ones() as u8).sum();
    (prefix > 0).then_some(Cidr { address, prefix })
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn short(bytes: &[u8], at: usize) -> Option<usize> {
    array(bytes, at).map(u16::from_ne_bytes).map(usize::from)
}

fn text(bytes: &[u8]) -> &str {
    std::ffi::CStr::from_bytes_until_nul(bytes).ok().and_then(|text| text.to_str().ok()).unwrap_or("?")
}

const TABLE: &str = "filter";
const GET_INFO: libc::c_int = 64;
const GET_ENTRIES: libc::c_int = 65;
/// `ipt_getinfo`, and where in it stands where INPUT, FORWARD and OUTPUT begin.
const INFO_BYTES: usize = 84;
const HOOKS_AT: [usize; 3] = [40, 44, 48];
/// In `ipt_get_entries`.
const ENTRIES_AT: usize = 40;
/// Behind the name of a table, a match or a target.
const DATA_AT: usize = 32;
const DROP: i32 = -1;
const ACCEPT: i32 = -2;
const RETURN: i32 = -5;
const NOT_LINK: u8 = 1;
const NOT_SOURCE: u8 = 8;

const LAYOUTS: [Layout; 2] = [
    Layout {
        family: IpFamily::V4,
        module: "ip_tables",
        socket: (AddressFamily::INET, libc::SOL_IP),
        address_bytes: 4,
        flags_at: 82,
        goto_flag: 2,
        offsets_at: 88,
        matches_at: 112,
    },
    Layout {
        family: IpFamily::V6,
        module: "ip6_tables",
        socket: (AddressFamily::INET6, libc::SOL_IPV6),
        address_bytes: 16,
        flags_at: 131,
        goto_flag: 4,
        offsets_at: 140,
        matches_at: 168,
    },
];

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_entries_are_understood_or_not(bytes in prop::collection::vec(prop_oneof![Just(0), any::<u8>()], 0..900)) {
            for layout in &LAYOUTS {
                drop(layout.filter(&bytes, [0, 0, 0]));
            }
        }
    }
}
