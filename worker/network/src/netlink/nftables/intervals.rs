//! Converts the keys of an nftables set, as the kernel lists them, into port ranges or subnets.
//!
//! Each key is a big-endian number, with a flag that says whether it ends an interval.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use shoal_proto::model::Cidr;

use crate::firewall::IpFamily;
use crate::limits::SUBNETS_IN_SET_MAX;

/// Returns the port ranges of a set.
pub(super) fn ranges(keys: &[(Vec<u8>, bool)]) -> Option<Vec<RangeInclusive<u16>>> {
    let port = |number: u128| u16::try_from(number).ok();
    intervals(keys, 2)?
        .into_iter()
        .map(|range| Some(port(*range.start())?..=port(*range.end())?))
        .collect()
}

/// Returns the subnets of a set, or `None` if the keys are invalid or need more than [`SUBNETS_IN_SET_MAX`] subnets.
pub(super) fn subnets(keys: &[(Vec<u8>, bool)], family: Option<IpFamily>) -> Option<Vec<Cidr>> {
    let family = family?;
    let bits: u8 = if family == IpFamily::V4 { 32 } else { 128 };
    let mut found = Vec::new();
    for range in intervals(keys, usize::from(bits / 8))? {
        let mut start = *range.start();
        let end = *range.end();
        // Repeatedly take the widest subnet that begins at `start` and fits in the range.
        loop {
            // A subnet can have only as many host bits as its first address has trailing zeros.
            let most_host_bits = u8::try_from(start.trailing_zeros().min(u32::from(bits))).ok()?;
            let host_bits = (0..=most_host_bits)
                .rev()
                .find(|host_bits| last_address(start, *host_bits) <= end)?;
            let address = match family {
                IpFamily::V4 => IpAddr::V4(Ipv4Addr::from(u32::try_from(start).ok()?)),
                IpFamily::V6 => IpAddr::V6(Ipv6Addr::from(start)),
            };
            if found.len() == SUBNETS_IN_SET_MAX {
                return None;
            }
            found.push(Cidr {
                address,
                prefix: bits - host_bits,
            });
            let subnet_end = last_address(start, host_bits);
            if subnet_end >= end {
                break;
            }
            start = subnet_end + 1;
        }
    }
    Some(found)
}

/// Returns the last address of the subnet that begins at `start`.
fn last_address(start: u128, host_bits: u8) -> u128 {
    match 1_u128.checked_shl(u32::from(host_bits)) {
        Some(address_count) => start | (address_count - 1),
        // All 128 bits are host bits.
        None => u128::MAX,
    }
}

/// Converts keys to ranges. Each key is a single value, the start of a range, or the exclusive end of one. Returns
/// `None` unless every key has `length` bytes.
fn intervals(keys: &[(Vec<u8>, bool)], length: usize) -> Option<Vec<RangeInclusive<u128>>> {
    let mut bounds = Vec::new();
    for (key, is_end) in keys {
        if key.len() != length {
            return None;
        }
        let value = key.iter().fold(0_u128, |value, byte| value << 8 | u128::from(*byte));
        bounds.push((value, *is_end));
    }
    // Where two ranges touch, the end of the first has the same value as the start of the second.
    bounds.sort_by_key(|(value, is_end)| (*value, !is_end));
    let is_interval_set = bounds.iter().any(|(_, is_end)| *is_end);
    let highest = u128::MAX >> (128 - 8 * length);
    let mut ranges: Vec<RangeInclusive<u128>> = Vec::new();
    for (value, is_end) in bounds {
        match (is_end, ranges.last_mut()) {
            (true, Some(last)) => *last = *last.start()..=value.saturating_sub(1),
            // An interval set may begin with an end marker that closes no range.
            (true, None) => {}
            // A range reaches the highest value unless an end marker follows.
            (false, _) if is_interval_set => ranges.push(value..=highest),
            (false, _) => ranges.push(value..=value),
        }
    }
    Some(ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_ranges_become_subnets() {
        let key = |last: u8, is_end| (vec![10, 0, 0, last], is_end);
        let formatted = |keys: &[(Vec<u8>, bool)]| {
            let found = subnets(keys, Some(IpFamily::V4)).unwrap();
            found.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(
            formatted(&[key(1, false), key(3, false)]),
            ["10.0.0.1/32", "10.0.0.3/32"]
        );
        let range = [key(0, true), key(1, false), key(7, true)];
        assert_eq!(
            formatted(&range),
            ["10.0.0.1/32", "10.0.0.2/31", "10.0.0.4/31", "10.0.0.6/32"]
        );
        let all = [
            (vec![0; 4], false),
            (vec![255, 255, 255, 255], false),
            (vec![1, 0, 0, 0], true),
        ];
        assert_eq!(formatted(&all)[..2], ["0.0.0.0/8", "255.255.255.255/32"]);
        assert_eq!(
            subnets(&[(vec![0; 16], false), (vec![255; 16], true)], Some(IpFamily::V6))
                .unwrap()
                .len(),
            128
        );
        assert_eq!(subnets(&[(vec![0; 3], false)], Some(IpFamily::V4)), None);
        let many = |count: usize| {
            (0..count)
                .map(|number| (vec![10, (number >> 8) as u8, number as u8, 1], false))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            subnets(&many(SUBNETS_IN_SET_MAX), Some(IpFamily::V4)).unwrap().len(),
            SUBNETS_IN_SET_MAX
        );
        assert_eq!(subnets(&many(SUBNETS_IN_SET_MAX + 1), Some(IpFamily::V4)), None);
    }

    #[test]
    fn adjacent_ranges_stay_apart() {
        let keys = [(80, false), (90, true), (90, false), (100, true)].map(|(port, is_end)| (vec![0, port], is_end));
        assert_eq!(intervals(&keys, 2).unwrap(), [80..=89, 90..=99]);
    }

    proptest::proptest! {
        #[test]
        fn subnets_cover_the_range(first: u32, last: u32) {
            // The kernel has no empty ranges.
            proptest::prop_assume!(first != last);
            let (first, last) = (first.min(last), first.max(last));
            let keys = [(first.to_be_bytes().to_vec(), false), (last.to_be_bytes().to_vec(), true)];
            let found = subnets(&keys, Some(IpFamily::V4)).unwrap();
            let sum: u128 = found.iter().map(|subnet| subnet.bounds().1 - subnet.bounds().0 + 1).sum();
            proptest::prop_assert_eq!(sum, u128::from(last - first));
            proptest::prop_assert!(found.iter().all(|subnet| subnet.network() == *subnet));
        }
    }
}
