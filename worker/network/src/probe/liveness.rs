//! Tracks which hosts reply to probes by counting unanswered ticks. It does no I/O.
//!
//! A host is unreachable after several consecutive unanswered ticks beyond its usual reply delay, and one reply clears
//! that. A late tick means that this host itself was stalled, so it counts against no peer unless some peer replied
//! since the previous tick.
//!
//! A host's kernel answers pings. Its daemon is probed separately, with an unpadded path MTU probe, which daemons of
//! all versions answer. That probe has the inverted token, to tell it from those of `path_mtu`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use shoal_proto::model::NodeId;

use super::frame::{Frame, FrameKind};
use crate::MacAddress;
use crate::limits::{DAEMON_PROBE_INTERVAL_TICKS, PROBE_LATENESS_MAX, PROBES_MISSED};

/// The liveness state of the probed hosts.
#[derive(Debug)]
pub(super) struct Liveness {
    token: u64,
    sequence: u64,
    last_tick: Option<Instant>,
    /// Whether any host has replied since the last tick.
    any_reply: bool,
    hosts: BTreeMap<NodeId, WatchedHost>,
}

#[derive(Debug)]
struct WatchedHost {
    mac: MacAddress,
    /// The number of ticks since its last reply.
    missed: u64,
    /// The sequence number of its last reply.
    answered: u64,
    /// Its reply delay in ticks.
    delay: u64,
    /// The number of probes since its daemon's last reply, or since the host was last unreachable.
    daemon_missed: u64,
}

impl WatchedHost {
    fn is_unreachable(&self) -> bool {
        self.missed > PROBES_MISSED + self.delay
    }
}

impl Liveness {
    /// Creates the state with no hosts. `token` distinguishes this prober's frames from others.
    pub(super) fn new(token: u64) -> Self {
        Self {
            token,
            sequence: 0,
            last_tick: None,
            any_reply: false,
            hosts: BTreeMap::new(),
        }
    }

    /// Sets the hosts to probe. The state of hosts that remain is kept.
    pub(super) fn set_hosts(&mut self, hosts: Vec<(NodeId, MacAddress)>) {
        let mut previous_hosts = std::mem::take(&mut self.hosts);
        for (node, mac) in hosts {
            let known = previous_hosts.remove(&node).filter(|host| host.mac == mac);
            let fresh = || WatchedHost {
                mac,
                missed: 0,
                answered: self.sequence,
                delay: 0,
                daemon_missed: 0,
            };
            self.hosts.insert(node, known.unwrap_or_else(fresh));
        }
    }

    /// Returns whether there are no hosts to probe.
    pub(super) fn is_idle(&self) -> bool {
        self.hosts.is_empty()
    }

    /// Advances by one tick and returns the probes to send.
    pub(super) fn tick(&mut self, now: Instant) -> Vec<(MacAddress, Frame)> {
        let late = self
            .last_tick
            .is_some_and(|last_tick| now.duration_since(last_tick) > PROBE_LATENESS_MAX);
        let stalled = late && !self.any_reply;
        self.any_reply = false;
        self.last_tick = Some(now);
        self.sequence += 1;
        let frame = Frame {
            kind: FrameKind::Ping,
            token: self.token,
            sequence: self.sequence,
        };
        let probes_daemons = self.sequence.is_multiple_of(DAEMON_PROBE_INTERVAL_TICKS);
        let mut probes = Vec::new();
        for host in self.hosts.values_mut() {
            if !stalled {
                host.missed += 1;
                if probes_daemons {
                    host.daemon_missed += 1;
                }
            }
            // The daemon of an unreachable host cannot be judged, so start counting again.
            if host.is_unreachable() {
                host.daemon_missed = 0;
            }
            probes.push((host.mac, frame));
            if probes_daemons {
                let daemon_probe = Frame {
                    kind: FrameKind::MtuProbe,
                    token: !self.token,
                    ..frame
                };
                probes.push((host.mac, daemon_probe));
            }
        }
        probes
    }

    /// Records a reply to a path MTU probe, if it was one of those for the host's daemon.
    pub(super) fn on_daemon_reply(&mut self, from: MacAddress, frame: &Frame) {
        let is_daemon_probe = frame.token == !self.token;
        if is_daemon_probe && let Some(host) = self.hosts.values_mut().find(|host| host.mac == from) {
            host.daemon_missed = 0;
        }
    }

    /// Records a host's reply.
    pub(super) fn on_reply(&mut self, from: MacAddress, frame: &Frame) {
        let is_ours = frame.token == self.token && frame.sequence <= self.sequence;
        let host = self.hosts.values_mut().find(|host| host.mac == from);
        if let Some(host) = host
            && is_ours
            && frame.sequence > host.answered
        {
            self.any_reply = true;
            host.answered = frame.sequence;
            host.delay = (self.sequence - frame.sequence).min(PROBES_MISSED);
            host.missed = 0;
        }
    }

    /// Returns the hosts that do not reply.
    pub(super) fn unreachable_nodes(&self) -> BTreeSet<NodeId> {
        self.hosts
            .iter()
            .filter(|(_, host)| host.is_unreachable())
            .map(|(node, _)| *node)
            .collect()
    }

    /// Returns the hosts whose kernel replies while their daemon does not.
    pub(super) fn nodes_without_daemon(&self) -> BTreeSet<NodeId> {
        self.hosts
            .iter()
            .filter(|(_, host)| host.daemon_missed > PROBES_MISSED + host.delay)
            .map(|(node, _)| *node)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;
    use crate::limits::PROBE_PERIOD;

    const MAC: MacAddress = MacAddress([2, 66, 10, 0, 0, 2]);

    struct Fixture {
        liveness: Liveness,
        now: Instant,
        last_probe: Option<Frame>,
    }

    impl Fixture {
        fn new() -> Self {
            let mut liveness = Liveness::new(7);
            liveness.set_hosts(vec![(NodeId::from_random(2), MAC)]);
            Self {
                liveness,
                now: Instant::now(),
                last_probe: None,
            }
        }

        /// Runs one tick and returns whether a host is unreachable afterwards.
        fn tick(&mut self, answers: bool) -> bool {
            self.now += PROBE_PERIOD;
            self.last_probe = self.liveness.tick(self.now).first().map(|(_, frame)| *frame);
            if answers {
                self.reply_to(self.last_probe);
            }
            !self.liveness.unreachable_nodes().is_empty()
        }

        fn reply_to(&mut self, probe: Option<Frame>) {
            self.receive_reply(Frame {
                kind: FrameKind::Pong,
                ..probe.unwrap()
            });
        }

        fn receive_reply(&mut self, frame: Frame) {
            self.liveness.on_reply(MAC, &frame);
        }
    }

    #[test]
    fn missed_probes_are_detected_and_cleared_by_one_reply() {
        let mut fixture = Fixture::new();
        assert!(!fixture.tick(true));
        let unreachable_after = (1..20).find(|_| fixture.tick(false)).unwrap();
        assert_eq!(unreachable_after, PROBES_MISSED + 1);
        assert!(!fixture.tick(true));
    }

    #[test]
    fn a_daemon_is_away_only_while_its_kernel_replies() {
        let mut fixture = Fixture::new();
        let is_away = |fixture: &Fixture| !fixture.liveness.nodes_without_daemon().is_empty();
        for _ in 0..20 {
            fixture.tick(false);
            assert!(!is_away(&fixture), "the whole host is gone");
        }
        (0..10).for_each(|_| assert!(!fixture.tick(true)));
        assert!(is_away(&fixture));
        let reply = |token| Frame {
            kind: FrameKind::MtuReply,
            token,
            sequence: 30,
        };
        fixture.liveness.on_daemon_reply(MAC, &reply(7));
        assert!(is_away(&fixture));
        fixture.liveness.on_daemon_reply(MAC, &reply(!7));
        assert!(!is_away(&fixture));
        (0..10).for_each(|_| assert!(!fixture.tick(true)));
        assert!((0..10).any(|_| fixture.tick(false)));
        assert!(!is_away(&fixture), "the host went down while its daemon was away");
    }

    #[test]
    fn a_stalled_host_blames_no_peer() {
        let mut fixture = Fixture::new();
        assert!(!fixture.tick(true));
        for _ in 0..20 {
            fixture.now += PROBE_LATENESS_MAX;
            assert!(!fixture.tick(false));
        }
    }

    /// If all hosts are short of CPU, every tick is late, but a partitioned host must still be detected.
    #[test]
    fn late_ticks_count_if_other_hosts_reply() {
        let mut fixture = Fixture::new();
        let other = NodeId::from_random(3);
        let other_mac = MacAddress([2, 66, 10, 0, 0, 3]);
        fixture
            .liveness
            .set_hosts(vec![(NodeId::from_random(2), MAC), (other, other_mac)]);
        assert!(!fixture.tick(true));
        let unreachable_after = (1..20).find(|_| {
            fixture.liveness.on_reply(
                other_mac,
                &Frame {
                    kind: FrameKind::Pong,
                    ..fixture.last_probe.unwrap()
                },
            );
            fixture.now += PROBE_LATENESS_MAX;
            fixture.tick(false)
        });
        assert_eq!(unreachable_after, Some(PROBES_MISSED + 1));
        assert!(!fixture.liveness.unreachable_nodes().contains(&other));
    }

    #[test]
    fn high_latency_is_tolerated() {
        let mut fixture = Fixture::new();
        let mut in_flight = Vec::new();
        for tick in 0..40 {
            fixture.tick(false);
            in_flight.push(fixture.last_probe);
            if tick >= 3 {
                let probe = in_flight.remove(0);
                fixture.reply_to(probe);
            }
            assert!(fixture.liveness.unreachable_nodes().is_empty(), "tick {tick}");
        }
    }

    #[test]
    fn stale_and_foreign_replies_are_ignored() {
        let mut fixture = Fixture::new();
        fixture.tick(true);
        let old = fixture.last_probe.unwrap();
        for _ in 0..10 {
            fixture.tick(false);
            fixture.reply_to(Some(old));
            fixture.reply_to(Some(Frame {
                token: 8,
                ..fixture.last_probe.unwrap()
            }));
            fixture.reply_to(Some(Frame { sequence: 1000, ..old }));
        }
        assert!(!fixture.liveness.unreachable_nodes().is_empty());
    }
}
