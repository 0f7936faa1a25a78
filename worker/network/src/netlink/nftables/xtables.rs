//! What iptables' own matches ask of a client's first packet, where it writes them into nftables as they are
//! (linux/netfilter/xt_*.h). Releases before 1.8.8 write every port so.

use std::ops::RangeInclusive;

/// What a match asks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Matched {
    Nothing,
    /// To one of these ports.
    Ports(Vec<RangeInclusive<u16>>),
    /// What no first packet is.
    Never,
}

/// By the match's name and its data; `None`: something else.
pub(super) fn asked_by_match(name: &str, info: &[u8]) -> Option<Matched> {
    match name {
        "comment" => Some(Matched::Nothing),
        "multiport" => multiport(info).map(Matched::Ports),
        "tcp" => tcp(info),
        "udp" => udp(info),
        "conntrack" => conntrack(info),
        // xt_state_info.
        "state" => Some(first_packet_is(u32::from_ne_bytes(info.get(..4)?.try_into().ok()?))),
        _ => None,
    }
}

const ANY_PORT: RangeInclusive<u16> = 0..=u16::MAX;

/// xt_tcp: ports of the sender and of the receiver, an option, which flags are looked at and which are set, and what of it
/// all is turned round.
fn tcp(info: &[u8]) -> Option<Matched> {
    const INVERTED_FLAGS: u8 = 4;
    let [option, mask, flags, inverted] = *info.get(8..12)? else { return None };
    if ports(info, 0)? != ANY_PORT || option != 0 || inverted & !INVERTED_FLAGS != 0 {
        return None;
    }
    let is_first = (TCP_SYN & mask == flags) != (inverted & INVERTED_FLAGS != 0);
    Some(if is_first { to_ports(ports(info, 4)?) } else { Matched::Never })
}

/// xt_udp: the same without option and flags.
fn udp(info: &[u8]) -> Option<Matched> {
    let is_plain = ports(info, 0)? == ANY_PORT && *info.get(8)? == 0;
    is_plain.then(|| ports(info, 4).map(to_ports))?
}

fn to_ports(ports: RangeInclusive<u16>) -> Matched {
    if ports == ANY_PORT { Matched::Nothing } else { Matched::Ports(vec![ports]) }
}

fn ports(info: &[u8], at: usize) -> Option<RangeInclusive<u16>> {
    Some(number(info, at)?..=number(info, at + 2)?)
}

fn number(info: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(info.get(at..at + 2)?.try_into().ok()?))
}

/// xt_conntrack_mtinfo2 and 3: after addresses and ports which of all is asked, what is turned round, and the states.
fn conntrack(info: &[u8]) -> Option<Matched> {
    const STATE: u16 = 1;
    let (asked, inverted, states) = (number(info, 146)?, number(info, 148)?, number(info, 150)?);
    (asked == STATE).then(|| first_packet_is(u32::from(if inverted & STATE == 0 { states } else { !states })))
}

fn first_packet_is(states: u32) -> Matched {
    if states & STATE_NEW == 0 { Matched::Never } else { Matched::Nothing }
}

/// iptables' xt_multiport_v1: which ports (1: of the receiver), how many, fifteen of them, whether each begins a range,
/// whether all is turned round.
fn multiport(info: &[u8]) -> Option<Vec<RangeInclusive<u16>>> {
    let (which, count, inverted) = (*info.first()?, usize::from(*info.get(1)?), *info.get(47)?);
    if which != 1 || inverted != 0 || count > 15 {
        return None;
    }
    let port = |index: usize| number(info, 2 + 2 * index);
    let mut ranges = Vec::new();
    let mut index = 0;
    while index < count {
        let first = port(index)?;
        let begins = *info.get(32 + index)? != 0;
        let last = if begins { port(index + 1)? } else { first };
        ranges.push(first..=last);
        index += if begins { 2 } else { 1 };
    }
    Some(ranges)
}

/// NF_CT_STATE_BIT(IP_CT_NEW), linux/netfilter/nf_conntrack_common.h: that of a client's first packet.
pub(super) const STATE_NEW: u32 = 1 << 3;

/// What a TCP client's first packet has.
pub(super) const TCP_SYN: u8 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    fn data(numbers: &[u16], bytes: &[u8]) -> Vec<u8> {
        numbers.iter().flat_map(|number| number.to_ne_bytes()).chain(bytes.iter().copied()).collect()
    }

    #[test]
    fn ports_and_first_packets_are_understood() {
        let web = || Some(Matched::Ports(vec![8080..=8090]));
        let tcp = |flags: &[u8]| asked_by_match("tcp", &data(&[0, u16::MAX, 8080, 8090], flags));
        assert_eq!(tcp(&[0, 0, 0, 0]), web());
        assert_eq!(tcp(&[0, 0x17, 2, 0]), web(), "--syn");
        assert_eq!(tcp(&[0, 0x17, 2, 4]), Some(Matched::Never), "! --syn");
        assert_eq!(tcp(&[0, 0, 0, 2]), None, "! --dport");
        assert_eq!(asked_by_match("tcp", &data(&[53, 53, 0, u16::MAX], &[0; 4])), None, "--sport");
        assert_eq!(asked_by_match("udp", &data(&[0, u16::MAX, 8080, 8090], &[0, 0])), web());
        let conntrack = |asked, inverted, states| {
            asked_by_match("conntrack", &[vec![0; 146], data(&[asked, inverted, states, 0], &[])].concat())
        };
        assert_eq!(conntrack(1, 0, 8), Some(Matched::Nothing), "NEW");
        assert_eq!(conntrack(1, 0, 6), Some(Matched::Never), "RELATED,ESTABLISHED");
        assert_eq!(conntrack(1, 1, 6), Some(Matched::Nothing), "! RELATED,ESTABLISHED");
        assert_eq!(conntrack(3, 0, 8), None);
        assert_eq!(asked_by_match("limit", &[0; 40]), None);
    }

    proptest::proptest! {
        #[test]
        fn any_data_is_understood_or_not(name in 0..6_usize, info in proptest::collection::vec(0..=u8::MAX, 0..160)) {
            let name = ["comment", "multiport", "tcp", "udp", "conntrack", "state"][name];
            let _ = asked_by_match(name, &info);
        }
    }
}
