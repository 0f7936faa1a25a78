//! CIDR addresses and subnet arithmetic for IPv4 and IPv6.
//!
//! [`Cidr`] is a stored format, with its own text form and order. `ipnet` does its arithmetic.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// An address and the length of its network prefix: `10.0.0.5/24`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cidr {
    /// For a subnet, this is the lowest address.
    pub address: IpAddr,
    /// Prefix length: 0 to 32 for IPv4, 0 to 128 for IPv6.
    pub prefix: u8,
}

/// The text is not valid CIDR notation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not an address with a prefix length, such as 10.0.0.0/24")]
pub struct CidrError(
    /// The rejected text.
    pub String,
);

/// Returns the last four bytes of an address. In both families, they are unique among the endpoints of one network.
#[must_use]
pub fn address_tail(address: IpAddr) -> u32 {
    (address_bits(address) & TAIL) as u32
}

/// The mask of an address's last four bytes.
const TAIL: u128 = 0xffff_ffff;

fn address_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn longest_prefix(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

impl Cidr {
    /// Returns the /32 or /128 that contains only `address`.
    #[must_use]
    pub fn host(address: IpAddr) -> Self {
        Self {
            address,
            prefix: longest_prefix(address),
        }
    }

    /// Returns the subnet's lowest and highest address as integers.
    #[must_use]
    pub fn bounds(&self) -> (u128, u128) {
        let subnet = self.subnet();
        (address_bits(subnet.network()), address_bits(subnet.broadcast()))
    }

    /// Converts to `ipnet`'s type. The fields are public, so the prefix may be too long; it is clamped to 32 or 128.
    fn subnet(&self) -> IpNet {
        IpNet::new_assert(self.address, self.prefix.min(longest_prefix(self.address)))
    }

    /// Converts an integer to an address, or returns `None` if the address is outside this subnet.
    #[must_use]
    pub fn address_from_bits(&self, number: u128) -> Option<IpAddr> {
        let (lowest, highest) = self.bounds();
        (lowest..=highest).contains(&number).then(|| match self.address {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::from(number as u32)),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::from(number)),
        })
    }

    /// Returns whether the subnet contains `address`. Always false for an address of the other family.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.subnet().contains(&address)
    }

    /// Returns whether the two subnets share an address.
    #[must_use]
    pub fn overlaps(&self, other: &Cidr) -> bool {
        self.contains(other.address) || other.contains(self.address)
    }

    /// Returns the same prefix with the host bits cleared.
    #[must_use]
    pub fn network(&self) -> Cidr {
        Cidr {
            address: self.subnet().network(),
            prefix: self.prefix,
        }
    }

    /// Returns the address in this IPv6 subnet whose last four bytes equal those of `address`. Returns `None` if the
    /// subnet has no such address or is IPv4.
    #[must_use]
    pub fn with_tail_of(&self, address: IpAddr) -> Option<Cidr> {
        let (lowest, _) = self.bounds();
        let number = (lowest & !TAIL) | u128::from(address_tail(address));
        let address = self.address_from_bits(number).filter(IpAddr::is_ipv6)?;
        Some(Cidr {
            address,
            prefix: self.prefix,
        })
    }

    /// Returns the IPv6 address that is paired with an IPv4 `address` on a network with these subnets. The IPv6 address
    /// ends in the IPv4 address, so allocating one determines the other. Returns `None` unless the network is
    /// dual-stack.
    #[must_use]
    pub fn paired_ipv6(address: IpAddr, subnets: impl IntoIterator<Item = Cidr>) -> Option<Cidr> {
        if !address.is_ipv4() {
            return None;
        }
        subnets.into_iter().find_map(|subnet| subnet.with_tail_of(address))
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.address, self.prefix)
    }
}

impl FromStr for Cidr {
    type Err = CidrError;
    fn from_str(text: &str) -> Result<Self, CidrError> {
        let invalid = || CidrError(text.to_owned());
        let (address, prefix) = text.split_once('/').ok_or_else(invalid)?;
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let prefix: u8 = prefix.parse().map_err(|_| invalid())?;
        if prefix > longest_prefix(address) {
            Err(invalid())
        } else {
            Ok(Self { address, prefix })
        }
    }
}

impl Serialize for Cidr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Cidr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn cidr(text: &str) -> Cidr {
        text.parse().unwrap()
    }

    #[test]
    fn contains_overlaps_and_network() {
        assert!(cidr("10.0.1.0/24").contains("10.0.1.255".parse().unwrap()));
        assert!(!cidr("10.0.1.0/24").contains("10.0.2.0".parse().unwrap()));
        assert!(cidr("0.0.0.0/0").contains("255.1.2.3".parse().unwrap()));
        assert!(cidr("fd00::/8").contains("fd12::1".parse().unwrap()));
        assert!(cidr("::/0").contains("fd12::1".parse().unwrap()));
        assert!(!cidr("::/0").contains("10.0.0.1".parse().unwrap()));
        assert!(cidr("10.0.0.0/8").overlaps(&cidr("10.3.0.0/16")));
        assert!(!cidr("10.4.0.0/16").overlaps(&cidr("10.3.0.0/16")));
        assert_eq!(cidr("10.1.2.3/16").network(), cidr("10.1.0.0/16"));
        assert_eq!(cidr("fd00:1::7:1/64").network(), cidr("fd00:1::/64"));
    }

    #[test]
    fn rejects_invalid_notation() {
        for text in ["", "10.0.0.0", "10.0.0.0/33", "10.0.0/8", "fd00::/129", "10.0.0.0/-1"] {
            assert_eq!(text.parse::<Cidr>(), Err(CidrError(text.to_owned())));
        }
    }

    #[test]
    fn ipv6_address_is_derived_from_ipv4() {
        let subnets = ["10.1.0.0/24", "fd00:1::/64", "fd00:2::/64"].map(cidr);
        let paired = |address: &str| Cidr::paired_ipv6(address.parse().unwrap(), subnets);
        assert_eq!(paired("10.1.0.5"), Some(cidr("fd00:1::a01:5/64")));
        assert_eq!(paired("fd00:1::5"), None, "the input is already IPv6");
        assert_eq!(
            Cidr::paired_ipv6("10.1.0.5".parse().unwrap(), [cidr("10.1.0.0/24")]),
            None
        );
        assert_eq!(
            cidr("fd00::/112").with_tail_of("10.1.0.5".parse().unwrap()),
            None,
            "the subnet is too small"
        );
    }

    proptest! {
        #[test]
        fn every_address_of_a_subnet_is_inside(bits: u128, prefix in 0..=128u8, other: u128) {
            let subnet = Cidr { address: IpAddr::V6(Ipv6Addr::from(bits)), prefix };
            let (lowest, highest) = subnet.bounds();
            prop_assert!(lowest <= bits && bits <= highest);
            let address = IpAddr::V6(Ipv6Addr::from(other));
            prop_assert_eq!(subnet.contains(address), (lowest..=highest).contains(&other));
            prop_assert_eq!(subnet.address_from_bits(other), subnet.contains(address).then_some(address));
            prop_assert_eq!(subnet.to_string().parse(), Ok(subnet));
        }

        #[test]
        fn distinct_ipv4_addresses_pair_with_distinct_ipv6_addresses(one: u32, other: u32, site: u64) {
            let subnet = Cidr { address: IpAddr::V6(Ipv6Addr::from(u128::from(site) << 64)), prefix: 64 };
            let paired = |address: u32| subnet.with_tail_of(IpAddr::V4(Ipv4Addr::from(address))).unwrap();
            prop_assert_eq!(one == other, paired(one) == paired(other));
            prop_assert_eq!(address_tail(paired(one).address), one);
            prop_assert!(subnet.contains(paired(one).address));
        }
    }
}
