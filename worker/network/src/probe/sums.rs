//! Whether checksums that are left to this host's network card arrive right.
//!
//! In each round two datagrams go to every host, one with such a checksum and one with none. Where rounds in a row bring an
//! answer to the one without alone, checksums are wrong. A round without any answer says nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::NodeId;

use super::frame::{Frame, FrameKind};
use crate::limits::{SUMS_MISSED, SUMS_REPEATS};

/// The hosts that are asked.
#[derive(Debug)]
pub(super) struct Sums {
    token: u64,
    round: u64,
    hosts: BTreeMap<NodeId, Host>,
}

#[derive(Debug)]
struct Host {
    address: IpAddr,
    /// In this round the datagram without a checksum was answered, and the one with.
    answered: [bool; 2],
    /// Rounds in a row in which only the one without was.
    missed: u64,
}

impl Sums {
    /// Nobody is asked yet. The token tells this prober's frames from others'.
    pub(super) fn new(token: u64) -> Self {
        Self { token, round: 0, hosts: BTreeMap::new() }
    }

    /// Asks these hosts, by their addresses on the network; what is known of those that stay is kept.
    pub(super) fn set_hosts(&mut self, hosts: impl Iterator<Item = (NodeId, IpAddr)>) {
        let mut before = std::mem::take(&mut self.hosts);
        for (node, address) in hosts {
            let known = before.remove(&node).filter(|host| host.address == address);
            self.hosts.insert(node, known.unwrap_or(Host { address, answered: [false; 2], missed: 0 }));
        }
    }

    /// The next round: what is to be sent to whom, and whether with a checksum.
    pub(super) fn round(&mut self) -> Vec<(IpAddr, Frame, bool)> {
        self.round += 1;
        let mut datagrams = Vec::new();
        for host in self.hosts.values_mut() {
            host.missed = match std::mem::take(&mut host.answered) {
                [_, true] => 0,
                [true, false] => host.missed + 1,
                [false, false] => host.missed,
            };
            let summed = std::iter::repeat_n(true, if host.missed > 0 { SUMS_REPEATS } else { 1 });
            datagrams.extend(summed.chain([false]).map(|is_summed| {
                let sequence = self.round << 1 | u64::from(is_summed);
                (host.address, Frame { kind: FrameKind::Ask, token: self.token, sequence }, is_summed)
            }));
        }
        datagrams
    }

    /// A host's answer has come.
    pub(super) fn answered(&mut self, from: IpAddr, frame: &Frame) {
        let is_of_round = frame.token == self.token && frame.sequence >> 1 == self.round;
        if let Some(host) = self.hosts.values_mut().find(|host| is_of_round && host.address == from) {
            host.answered[usize::from(frame.sequence & 1 == 1)] = true;
        }
    }

    /// Hosts where such checksums arrive wrong.
    pub(super) fn garbled(&self) -> BTreeSet<NodeId> {
        self.hosts.iter().filter(|(_, host)| host.missed > SUMS_MISSED).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    /// So many rounds in which these datagrams are answered; whether checksums are found wrong then.
    fn rounds(sums: &mut Sums, count: u64, answers: [bool; 2]) -> bool {
        for _ in 0..count {
            for (to, frame, is_summed) in sums.round() {
                if answers[usize::from(is_summed)] {
                    sums.answered(to, &Frame { kind: FrameKind::Answer, ..frame });
                }
            }
        }
        sums.round();
        !sums.garbled().is_empty()
    }

    #[test]
    fn only_what_is_lost_with_a_checksum_alone_says_that_it_is_wrong() {
        let mut sums = Sums::new(7);
        sums.set_hosts([(NodeId::from_random(2), IpAddr::from([10, 0, 0, 2]))].into_iter());
        assert!(!rounds(&mut sums, 10, [true, true]));
        assert!(!rounds(&mut sums, 10, [false, false]), "the host is silent");
        assert!(!rounds(&mut sums, 10, [false, true]));
        assert!(!rounds(&mut sums, SUMS_MISSED, [true, false]), "some are lost by chance");
        assert!(rounds(&mut sums, 1, [true, false]));
        assert!(rounds(&mut sums, 10, [false, false]), "silence does not mend it");
        assert!(!rounds(&mut sums, 1, [true, true]));
    }
}
