//! Decides which hosts are reached on the fallback VXLAN port because something on the path drops the standard one.
//!
//! A host becomes *suspect* if it is unreachable or has probed on the fallback port. While any host uses that port, all
//! hosts also become suspect in turn.
//!
//! A suspect host is probed on the standard port and, while that gets no reply, on the fallback port too. It replies on
//! the port that the probe used, so both ends reach the same conclusion. Hosts are identified by address, because one
//! that left and rejoined is two nodes, one of which never replies again.
//!
//! Invariant: only replies with this prober's token can activate the fallback port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;

use super::frame::{Frame, FrameKind};
use crate::ProbePort;
use crate::limits::{FALLBACK_EXPIRY_ROUNDS, FALLBACK_PEERS_PER_ROUND, FALLBACK_REPLIES_REQUIRED};

/// The known hosts and the probe state of the suspect ones.
#[derive(Debug, Default)]
pub(super) struct FallbackPorts {
    token: u64,
    round: u64,
    hosts: BTreeSet<IpAddr>,
    suspects: BTreeMap<IpAddr, FallbackProbe>,
    /// The last host that the round-robin sweep marked as suspect.
    cursor: Option<IpAddr>,
}

/// The probe state of one suspect host. Times are in rounds.
#[derive(Debug, Default)]
struct FallbackProbe {
    /// The last round in which the host is probed, unless the suspicion is renewed.
    lasts_until: u64,
    /// The number of probes on the standard port since its last reply.
    unanswered: u64,
    /// The number of rounds with a reply on the fallback port since the last reply on the standard port.
    fallback_replies: u64,
    fallback_reply_at: u64,
    /// The last round in which traffic used the fallback port.
    active_at: Option<u64>,
}

impl FallbackPorts {
    pub(super) fn new(token: u64) -> Self {
        Self {
            token,
            ..Self::default()
        }
    }

    pub(super) fn set_hosts(&mut self, hosts: BTreeSet<IpAddr>) {
        self.suspects.retain(|host, _| hosts.contains(host));
        self.hosts = hosts;
    }

    /// Marks a host as suspect, because it is unreachable or has probed on the fallback port.
    pub(super) fn suspect(&mut self, host: IpAddr) {
        self.suspects.entry(host).or_default().lasts_until = self.round + FALLBACK_EXPIRY_ROUNDS;
    }

    /// Starts the next round and returns the probes to send.
    pub(super) fn round(&mut self) -> Vec<(IpAddr, ProbePort, Frame)> {
        if self.active().next().is_some() {
            self.suspect_next_hosts();
        }
        self.round += 1;
        let round = self.round;
        let mut probes = Vec::new();
        let frame = Frame {
            kind: FrameKind::PortProbe,
            token: self.token,
            sequence: round,
        };
        self.suspects.retain(|_, probe| round <= probe.lasts_until);
        for (host, probe) in &mut self.suspects {
            let has_enough_replies = probe.fallback_replies >= FALLBACK_REPLIES_REQUIRED;
            let has_recent_reply = round <= probe.fallback_reply_at + FALLBACK_EXPIRY_ROUNDS;
            if has_enough_replies && has_recent_reply {
                probe.active_at = Some(round);
                probe.lasts_until = round + FALLBACK_EXPIRY_ROUNDS;
            }
            probes.push((*host, ProbePort::Standard, frame));
            if probe.unanswered > 0 {
                probes.push((*host, ProbePort::Fallback, frame));
            }
            probe.unanswered += 1;
        }
        probes
    }

    /// Marks the next few hosts as suspect. Whatever blocks one host may block others, and only a few are watched
    /// continuously.
    fn suspect_next_hosts(&mut self) {
        let after_cursor = self.cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.hosts.range((after_cursor, Bound::Unbounded));
        let next: Vec<IpAddr> = rest.take(FALLBACK_PEERS_PER_ROUND).copied().collect();
        self.cursor = next.last().copied();
        for host in next {
            self.suspect(host);
        }
    }

    /// Returns whether this prober sent the frame.
    pub(super) fn is_own(&self, frame: &Frame) -> bool {
        frame.token == self.token
    }

    /// Records a host's reply.
    pub(super) fn on_reply(&mut self, host: IpAddr, port: ProbePort, frame: &Frame) {
        if !self.is_own(frame) {
            return;
        }
        let Some(probe) = self.suspects.get_mut(&host) else {
            return;
        };
        match port {
            ProbePort::Standard => {
                probe.unanswered = 0;
                probe.fallback_replies = 0;
            }
            // When a host comes back, it replies to all queued probes at once and in any order. Count one per round.
            ProbePort::Fallback if probe.fallback_reply_at == self.round => {}
            ProbePort::Fallback => {
                probe.fallback_replies += 1;
                probe.fallback_reply_at = self.round;
            }
        }
    }

    /// Returns the hosts to which packets are sent on the fallback port.
    pub(super) fn active(&self) -> impl Iterator<Item = IpAddr> {
        self.active_within(0)
    }

    /// Returns the hosts from which packets are accepted on the fallback port. A host stays in this list for a while
    /// after it has left `active`, because it may switch back to the standard port later than this host does.
    pub(super) fn accepted(&self) -> impl Iterator<Item = IpAddr> {
        self.active_within(FALLBACK_EXPIRY_ROUNDS)
    }

    /// Returns the hosts that used the fallback port in this round or in the `rounds` before it.
    fn active_within(&self, rounds: u64) -> impl Iterator<Item = IpAddr> {
        let is_active = move |probe: &FallbackProbe| probe.active_at.is_some_and(|at| self.round <= at + rounds);
        self.suspects
            .iter()
            .filter(move |(_, probe)| is_active(probe))
            .map(|(host, _)| *host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `count` rounds in which only the `open` ports reply. Returns the numbers of active and accepted hosts.
    fn rounds(ports: &mut FallbackPorts, count: u64, open: &[ProbePort]) -> (usize, usize) {
        for _ in 0..count {
            for (host, port, frame) in ports.round().into_iter().filter(|(_, port, _)| open.contains(port)) {
                ports.on_reply(host, port, &Frame { token: 7, ..frame });
            }
        }
        (ports.active().count(), ports.accepted().count())
    }

    fn with_one_suspect(token: u64) -> FallbackPorts {
        let mut ports = FallbackPorts::new(token);
        ports.set_hosts((0..100).map(|last| IpAddr::from([10, 0, 0, last])).collect());
        ports.suspect(IpAddr::from([10, 0, 0, 5]));
        ports
    }

    #[test]
    fn one_unreachable_host_triggers_probing_of_all_until_the_standard_port_works() {
        let mut ports = with_one_suspect(7);
        assert_eq!(
            rounds(&mut ports, FALLBACK_REPLIES_REQUIRED + 2, &[ProbePort::Fallback]),
            (1, 1)
        );
        assert_eq!(rounds(&mut ports, 10, &[ProbePort::Fallback]), (100, 100));
        assert_eq!(
            rounds(&mut ports, 2, &[ProbePort::Standard, ProbePort::Fallback]),
            (0, 100)
        );
        assert_eq!(
            rounds(
                &mut ports,
                FALLBACK_EXPIRY_ROUNDS,
                &[ProbePort::Standard, ProbePort::Fallback]
            ),
            (0, 0)
        );
        assert_eq!(ports.round(), []);
    }

    #[test]
    fn simultaneous_replies_count_as_one() {
        let mut ports = with_one_suspect(7);
        let queued: Vec<_> = (0..=FALLBACK_REPLIES_REQUIRED).flat_map(|_| ports.round()).collect();
        for (host, port, frame) in queued.into_iter().filter(|(_, port, _)| *port == ProbePort::Fallback) {
            ports.on_reply(host, port, &frame);
        }
        assert_eq!(rounds(&mut ports, 1, &[]), (0, 0));
    }

    #[test]
    fn fallback_needs_a_blocked_standard_port_and_a_valid_reply() {
        for (token, open) in [
            (7, &[][..]),
            (7, &[ProbePort::Standard, ProbePort::Fallback]),
            (8, &[ProbePort::Fallback]),
        ] {
            assert_eq!(
                rounds(&mut with_one_suspect(token), FALLBACK_EXPIRY_ROUNDS, open),
                (0, 0),
                "{token} {open:?}"
            );
        }
    }
}
