//! Tells the owner of an address from a router that answers for it by proxy ARP, or its IPv6 equivalent.
//!
//! A machine counts as such a router if it also answers for *samples*: other addresses from all over the subnet. If the
//! holder's terms say so, it is enough that it answers for a default gateway. `conflicts` sends the probes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_proto::model::{Cidr, HoldTerms};

use crate::limits::FLOATING_SAMPLES;

/// The addresses by which a router is recognized. The default recognizes none.
#[derive(Debug, Default)]
pub(super) struct RouterTest {
    samples: BTreeSet<IpAddr>,
    gateways: BTreeSet<IpAddr>,
}

impl RouterTest {
    /// `routes` has the destination and the gateway of each of the host's routes.
    pub(super) fn new(address: IpAddr, terms: HoldTerms, routes: &[(Cidr, Option<IpAddr>)]) -> Self {
        // An address outside the host's subnets is assumed to be in one of the usual size.
        let usual_subnet = Cidr {
            address,
            prefix: if address.is_ipv4() { 24 } else { 64 },
        };
        let mut subnets = Vec::new();
        let mut gateways = BTreeSet::new();
        for &(subnet, gateway) in routes {
            let is_default = subnet.prefix == 0;
            match gateway {
                // A router that answers for its own address is the owner.
                Some(gateway) if gateway == address => return Self::default(),
                Some(gateway) if is_default && terms.ignores_gateway => {
                    gateways.insert(gateway);
                }
                None if !is_default && subnet.contains(address) && subnet != Cidr::host(address) => {
                    subnets.push(subnet)
                }
                Some(_) | None => {}
            }
        }
        let narrowest = subnets.into_iter().max_by_key(|subnet| subnet.prefix);
        Self {
            samples: samples(address, narrowest.unwrap_or(usual_subnet)),
            gateways,
        }
    }

    /// Returns the addresses to probe.
    pub(super) fn targets(&self) -> impl Iterator<Item = IpAddr> {
        self.samples.union(&self.gateways).copied()
    }

    /// Returns whether a machine that has answered for these addresses is a router.
    pub(super) fn is_router(&self, answered: &BTreeSet<IpAddr>) -> bool {
        let answers_for_subnet = self.samples.intersection(answered).count() >= FLOATING_SAMPLES - 1;
        answers_for_subnet || !self.gateways.is_disjoint(answered)
    }
}

/// Spreads the samples evenly over the subnet, because an ordinary machine may have several adjacent addresses.
fn samples(address: IpAddr, subnet: Cidr) -> BTreeSet<IpAddr> {
    let (first, last) = subnet.bounds();
    let host_mask = last - first;
    let step = host_mask / (FLOATING_SAMPLES as u128 + 1);
    let (mut bits, _) = Cidr::host(address).bounds();
    let mut samples = BTreeSet::new();
    for _ in 0..FLOATING_SAMPLES {
        bits = first | (bits.wrapping_add(step) & host_mask);
        samples.extend(subnet.address_from_bits(bits));
    }
    samples.remove(&address);
    samples
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(number: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, number])
    }

    #[test]
    fn a_router_answers_all_over_the_subnet_or_is_the_gateway_of_a_routed_address() {
        let routes: [(Cidr, Option<IpAddr>); 3] = [
            ("0.0.0.0/0".parse().unwrap(), Some(host(1))),
            ("198.51.100.0/24".parse().unwrap(), Some(host(2))),
            ("192.0.2.0/25".parse().unwrap(), None),
        ];
        let everything: BTreeSet<IpAddr> = (1..127).map(host).collect();
        let block: BTreeSet<IpAddr> = (90..127).map(host).collect();
        for ignores_gateway in [false, true] {
            let terms = HoldTerms {
                ignores_gateway,
                ..HoldTerms::NONE
            };
            let test = RouterTest::new(host(100), terms, &routes);
            assert!(test.is_router(&everything));
            assert!(!test.is_router(&block));
            assert_eq!(test.is_router(&BTreeSet::from([host(1)])), ignores_gateway);
            for gateway in [host(1), host(2)] {
                assert!(!RouterTest::new(gateway, terms, &routes).is_router(&everything));
            }
        }
    }
}
