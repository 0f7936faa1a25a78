//! Evaluates xtables matches (`linux/netfilter/xt_*.h`), which iptables embeds unchanged in nftables rules, for a
//! client's first packet. Releases before 1.8.8 encode every port match this way.

use std::ops::RangeInclusive;

/// The condition that a match imposes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Matched {
    Always,
    /// Matches these destination ports.
    Ports(Vec<RangeInclusive<u16>>),
    /// Never matches a first packet.
    Never,
}

/// Parses a match from its name and data. Returns `None` if it is not supported.
pub(super) fn parse_match(name: &str, info: &[u8]) -> Option<Matched> {
    match name {
        "comment" => Some(Matched::Always),
        "multiport" => multiport(info).map(Matched::Ports),
        "tcp" => tcp(info),
        "udp" => udp(info),
        "conntrack" => conntrack(info),
        "state" => state(info),
        _ => None,
    }
}

const ANY_PORT: RangeInclusive<u16> = 0..=u16::MAX;

/// The offsets of the port ranges in `xt_tcp` and `xt_udp`.
const SOURCE_PORTS_AT: usize = 0;
const DESTINATION_PORTS_AT: usize = 4;

/// Parses `xt_tcp`: source ports, destination ports, option, flag mask, flag values and inversion flags.
fn tcp(info: &[u8]) -> Option<Matched> {
    const INVERTED_FLAGS: u8 = 4;
    let [option, mask, flags, inverted] = *info.get(8..12)? else {
        return None;
    };
    // Of the inversions, only that of the TCP flags is supported.
    if ports(info, SOURCE_PORTS_AT)? != ANY_PORT || option != 0 || inverted & !INVERTED_FLAGS != 0 {
        return None;
    }
    let syn_has_flags = TCP_SYN & mask == flags;
    let is_inverted = inverted & INVERTED_FLAGS != 0;
    Some(if syn_has_flags != is_inverted {
        to_ports(ports(info, DESTINATION_PORTS_AT)?)
    } else {
        Matched::Never
    })
}

/// Parses `xt_udp`: source ports, destination ports and inversion flags. Only a plain match on destination ports is
/// supported.
fn udp(info: &[u8]) -> Option<Matched> {
    let is_plain = ports(info, SOURCE_PORTS_AT)? == ANY_PORT && *info.get(8)? == 0;
    if is_plain {
        ports(info, DESTINATION_PORTS_AT).map(to_ports)
    } else {
        None
    }
}

fn to_ports(ports: RangeInclusive<u16>) -> Matched {
    if ports == ANY_PORT {
        Matched::Always
    } else {
        Matched::Ports(vec![ports])
    }
}

fn ports(info: &[u8], at: usize) -> Option<RangeInclusive<u16>> {
    Some(number(info, at)?..=number(info, at + 2)?)
}

fn number(info: &[u8], at: usize) -> Option<u16> {
    let bytes = info.get(at..at + 2)?;
    Some(u16::from_ne_bytes([bytes[0], bytes[1]]))
}

/// Parses `xt_state_info`, which is a mask of conntrack states.
fn state(info: &[u8]) -> Option<Matched> {
    let states = u32::from_ne_bytes(*info.first_chunk::<4>()?);
    Some(first_packet_is(states))
}

/// Parses `xt_conntrack_mtinfo2` and `xt_conntrack_mtinfo3`. The match flags, inversion flags and state mask follow the
/// addresses and ports.
fn conntrack(info: &[u8]) -> Option<Matched> {
    const STATE: u16 = 1;
    let match_flags = number(info, 146)?;
    let inverted = number(info, 148)?;
    let states = number(info, 150)?;
    if match_flags != STATE {
        return None;
    }
    let matching_states = if inverted & STATE == 0 { states } else { !states };
    Some(first_packet_is(u32::from(matching_states)))
}

/// Evaluates a match on these conntrack states for a client's first packet.
fn first_packet_is(states: u32) -> Matched {
    if states & STATE_NEW == 0 {
        Matched::Never
    } else {
        Matched::Always
    }
}

/// Parses `xt_multiport_v1`: the direction (1 means destination), the count, 15 ports, 15 range flags and the inversion
/// flag.
fn multiport(info: &[u8]) -> Option<Vec<RangeInclusive<u16>>> {
    const PORTS_AT: usize = 2;
    const RANGE_FLAGS_AT: usize = 32;
    const INVERSION_AT: usize = 47;
    let direction = *info.first()?;
    let count = usize::from(*info.get(1)?);
    let inverted = *info.get(INVERSION_AT)?;
    if direction != 1 || inverted != 0 || count > 15 {
        return None;
    }
    let port = |index: usize| number(info, PORTS_AT + 2 * index);
    let mut ranges = Vec::new();
    let mut index = 0;
    while index < count {
        let first = port(index)?;
        let begins_range = *info.get(RANGE_FLAGS_AT + index)? != 0;
        let last = if begins_range { port(index + 1)? } else { first };
        ranges.push(first..=last);
        index += if begins_range { 2 } else { 1 };
    }
    Some(ranges)
}

/// `NF_CT_STATE_BIT(IP_CT_NEW)` in `linux/netfilter/nf_conntrack_common.h`: the state of a client's first packet.
pub(super) const STATE_NEW: u32 = 1 << 3;

/// The flags of a TCP client's first packet.
pub(super) const TCP_SYN: u8 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    fn data(numbers: &[u16], bytes: &[u8]) -> Vec<u8> {
        numbers
            .iter()
            .flat_map(|number| number.to_ne_bytes())
            .chain(bytes.iter().copied())
            .collect()
    }

    #[test]
    fn parses_port_and_first_packet_matches() {
        #[expect(clippy::single_range_in_vec_init, reason = "the ports are a list of ranges")]
        let web = || Some(Matched::Ports(vec![8080..=8090]));
        let tcp = |flags: &[u8]| parse_match("tcp", &data(&[0, u16::MAX, 8080, 8090], flags));
        assert_eq!(tcp(&[0, 0, 0, 0]), web());
        assert_eq!(tcp(&[0, 0x17, 2, 0]), web(), "--syn");
        assert_eq!(tcp(&[0, 0x17, 2, 4]), Some(Matched::Never), "! --syn");
        assert_eq!(tcp(&[0, 0, 0, 2]), None, "! --dport");
        assert_eq!(
            parse_match("tcp", &data(&[53, 53, 0, u16::MAX], &[0; 4])),
            None,
            "--sport"
        );
        assert_eq!(parse_match("udp", &data(&[0, u16::MAX, 8080, 8090], &[0, 0])), web());
        let conntrack = |match_flags, inverted, states| {
            parse_match(
                "conntrack",
                &[vec![0; 146], data(&[match_flags, inverted, states, 0], &[])].concat(),
            )
        };
        assert_eq!(conntrack(1, 0, 8), Some(Matched::Always), "NEW");
        assert_eq!(conntrack(1, 0, 6), Some(Matched::Never), "RELATED,ESTABLISHED");
        assert_eq!(conntrack(1, 1, 6), Some(Matched::Always), "! RELATED,ESTABLISHED");
        assert_eq!(conntrack(3, 0, 8), None);
        assert_eq!(parse_match("limit", &[0; 40]), None);
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_data_does_not_panic(name in 0..6_usize, info in proptest::collection::vec(0..=u8::MAX, 0..160)) {
            let name = ["comment", "multiport", "tcp", "udp", "conntrack", "state"][name];
            let _ = parse_match(name, &info);
        }
    }
}
