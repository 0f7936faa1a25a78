//! Detects whether this host's NIC computes offloaded checksums incorrectly.
//!
//! Each round sends two datagrams to every host, one with an offloaded checksum and one with none. If only the latter
//! gets a reply for several consecutive rounds, the checksums are wrong. A round without any reply is inconclusive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::NodeId;

use super::frame::{Frame, FrameKind};
use crate::limits::{CHECKSUM_PROBE_REPEATS, CHECKSUM_ROUNDS_MISSED};

/// The checksum probe state of all probed hosts.
#[derive(Debug)]
pub(super) struct ChecksumProbes {
    token: u64,
    round: u64,
    hosts: BTreeMap<NodeId, HostRounds>,
}

#[derive(Debug)]
struct HostRounds {
    address: IpAddr,
    /// Whether the datagram with a checksum got a reply in this round.
    answered_with_checksum: bool,
    answered_without_checksum: bool,
    /// The number of consecutive rounds in which only the datagram without a checksum got a reply.
    missed: u64,
}

impl ChecksumProbes {
    /// Creates the state with no hosts. `token` distinguishes this prober's frames from others.
    pub(super) fn new(token: u64) -> Self {
        Self {
            token,
            round: 0,
            hosts: BTreeMap::new(),
        }
    }

    /// Sets the hosts to probe, by overlay address. The state of hosts that remain is kept.
    pub(super) fn set_hosts(&mut self, hosts: impl Iterator<Item = (NodeId, IpAddr)>) {
        let mut previous_hosts = std::mem::take(&mut self.hosts);
        for (node, address) in hosts {
            let known = previous_hosts.remove(&node).filter(|host| host.address == address);
            self.hosts.insert(
                node,
                known.unwrap_or(HostRounds {
                    address,
                    answered_with_checksum: false,
                    answered_without_checksum: false,
                    missed: 0,
                }),
            );
        }
    }

    /// Starts the next round. Returns each probe's destination, its frame, and whether it needs a checksum.
    pub(super) fn round(&mut self) -> Vec<(IpAddr, Frame, bool)> {
        self.round += 1;
        let mut datagrams = Vec::new();
        for host in self.hosts.values_mut() {
            if host.answered_with_checksum {
                host.missed = 0;
            } else if host.answered_without_checksum {
                host.missed += 1;
            }
            host.answered_with_checksum = false;
            host.answered_without_checksum = false;
            // After a miss, send several datagrams with a checksum, so that random loss is not taken for a fault.
            let repeats = if host.missed > 0 { CHECKSUM_PROBE_REPEATS } else { 1 };
            for with_checksum in std::iter::repeat_n(true, repeats).chain([false]) {
                // The lowest bit tells the two kinds apart in the reply.
                let sequence = self.round << 1 | u64::from(with_checksum);
                let frame = Frame {
                    kind: FrameKind::Ping,
                    token: self.token,
                    sequence,
                };
                datagrams.push((host.address, frame, with_checksum));
            }
        }
        datagrams
    }

    /// Records a host's reply.
    pub(super) fn on_reply(&mut self, from: IpAddr, frame: &Frame) {
        let is_current = frame.token == self.token && frame.sequence >> 1 == self.round;
        if is_current && let Some(host) = self.hosts.values_mut().find(|host| host.address == from) {
            if frame.sequence & 1 == 1 {
                host.answered_with_checksum = true;
            } else {
                host.answered_without_checksum = true;
            }
        }
    }

    /// Returns the hosts at which offloaded checksums arrive wrong.
    pub(super) fn bad_checksum_nodes(&self) -> BTreeSet<NodeId> {
        self.hosts
            .iter()
            .filter(|(_, host)| host.missed > CHECKSUM_ROUNDS_MISSED)
            .map(|(node, _)| *node)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    /// Runs `count` rounds in which the selected datagrams get replies. Returns whether bad checksums are reported.
    fn rounds(probes: &mut ChecksumProbes, count: u64, answers: [bool; 2]) -> bool {
        for _ in 0..count {
            for (to, frame, with_checksum) in probes.round() {
                if answers[usize::from(with_checksum)] {
                    probes.on_reply(
                        to,
                        &Frame {
                            kind: FrameKind::Pong,
                            ..frame
                        },
                    );
                }
            }
        }
        probes.round();
        !probes.bad_checksum_nodes().is_empty()
    }

    #[test]
    fn reports_a_fault_only_if_just_the_checksummed_probes_are_lost() {
        let mut probes = ChecksumProbes::new(7);
        probes.set_hosts([(NodeId::from_random(2), IpAddr::from([10, 0, 0, 2]))].into_iter());
        assert!(!rounds(&mut probes, 10, [true, true]));
        assert!(!rounds(&mut probes, 10, [false, false]), "the host is unreachable");
        assert!(!rounds(&mut probes, 10, [false, true]));
        assert!(
            !rounds(&mut probes, CHECKSUM_ROUNDS_MISSED, [true, false]),
            "some loss is random"
        );
        assert!(rounds(&mut probes, 1, [true, false]));
        assert!(
            rounds(&mut probes, 10, [false, false]),
            "a round without replies must not clear the fault"
        );
        assert!(!rounds(&mut probes, 1, [true, true]));
    }
}
