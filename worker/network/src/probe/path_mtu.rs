//! Discovers the path MTU to each host with probes that must not be fragmented.
//!
//! While probes of the known MTU arrive, nothing else is tried. If one is lost but a short probe arrives, all common
//! MTUs are tried at once, and the largest that arrives is the path MTU. The next larger size is tried occasionally.
//! The MTU of a host that does not reply at all is left unchanged. The actor sends the probes and updates the kernel.
//!
//! A *trial* is one such measurement for one host: a set of probe sizes that are sent together.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::NodeId;

use super::frame::{Frame, FrameKind};
use crate::MacAddress;
use crate::limits::{
    COMMON_PATH_MTUS, PATH_MTU_IPV6_V4, PATH_MTU_IPV6_V6, PATH_MTU_SHORT, PMTU_CHECK_INTERVAL_TICKS,
    PMTU_CHECKS_PER_TICK, PMTU_PROBE_ATTEMPTS, PMTU_PROBE_TIMEOUT_TICKS, PMTU_RAISE_INTERVAL_CHECKS,
};

/// The path MTU state of all other hosts.
#[derive(Debug)]
pub(super) struct PathMtus {
    token: u64,
    tick: u64,
    /// The MTU of this host's own interface.
    link_mtu: u16,
    /// Whether the probes pass through the WireGuard tunnel. The tunnel fragments packets above a known path MTU, so a
    /// larger probe would prove nothing and is not tried.
    pub(super) is_in_tunnel: bool,
    paths: BTreeMap<NodeId, Path>,
}

/// An action for the actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathStep {
    /// Send a probe of `length` bytes.
    Probe {
        node: NodeId,
        to: Destination,
        frame: Frame,
        length: u16,
    },
    /// Set the kernel's path MTU to a host.
    SetMtu {
        node: NodeId,
        host: IpAddr,
        mtu: u16,
        /// Whether the MTU differs from the previous measurement.
        is_new: bool,
    },
}

/// A host's underlay address and its MAC address on the probed network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) host: IpAddr,
    pub(super) mac: MacAddress,
}

#[derive(Debug)]
struct Path {
    to: Destination,
    /// The largest packet that is known to arrive; `None` until one has.
    mtu: Option<u16>,
    /// The tick of the next trial.
    due: u64,
    /// The number of trials so far.
    count: u64,
    trial: Option<Trial>,
}

/// A set of probe sizes, each retransmitted a few times unless it arrives.
#[derive(Debug)]
struct Trial {
    goal: Goal,
    /// In ascending order.
    lengths: Vec<u16>,
    started: u64,
    /// The largest size that got a reply.
    arrived: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Goal {
    /// Confirm the known MTU.
    Confirm,
    /// Check whether the MTU has grown.
    Increase,
    /// Find the MTU among all common sizes.
    Search,
}

impl PathMtus {
    /// Creates the state with no hosts. `token` distinguishes this prober's frames from others.
    pub(super) fn new(token: u64) -> Self {
        Self {
            token,
            tick: 0,
            link_mtu: 0,
            is_in_tunnel: false,
            paths: BTreeMap::new(),
        }
    }

    /// Sets the MTU of this host's own interface, which is the upper bound for every path.
    pub(super) fn set_link_mtu(&mut self, link_mtu: u16) {
        self.link_mtu = link_mtu;
    }

    /// Sets the hosts to probe. The state of hosts that remain is kept.
    pub(super) fn set_hosts(&mut self, hosts: impl Iterator<Item = (NodeId, Destination)>) {
        let mut previous_paths = std::mem::take(&mut self.paths);
        for (index, (node, to)) in (0..).zip(hosts) {
            let known = previous_paths.remove(&node).filter(|path| path.to == to);
            // Spread the first trials of new hosts over the interval.
            let due = self.tick + 1 + index % PMTU_CHECK_INTERVAL_TICKS;
            self.paths.insert(
                node,
                known.unwrap_or(Path {
                    to,
                    mtu: None,
                    due,
                    count: 0,
                    trial: None,
                }),
            );
        }
    }

    /// Advances by one tick and returns the actions to take.
    pub(super) fn tick(&mut self) -> Vec<PathStep> {
        self.tick += 1;
        let interval = PMTU_CHECK_INTERVAL_TICKS.max(self.paths.len() as u64 / PMTU_CHECKS_PER_TICK);
        let mut steps = Vec::new();
        for (node, path) in &mut self.paths {
            let previous_mtu = path.mtu;
            let is_measured = path.conclude(self.tick, self.link_mtu, interval);
            if is_measured && let Some(mtu) = path.mtu.filter(|mtu| *mtu < self.link_mtu) {
                steps.push(PathStep::SetMtu {
                    node: *node,
                    host: path.to.host,
                    mtu,
                    is_new: previous_mtu != path.mtu,
                });
            }
            if path.trial.is_none() && path.due <= self.tick {
                let size_limit = match path.mtu {
                    Some(mtu) if self.is_in_tunnel => mtu.min(self.link_mtu),
                    _ => self.link_mtu,
                };
                path.begin(self.tick, size_limit);
            }
            let Some(trial) = &path.trial else { continue };
            // Each of a trial's first ticks is one attempt. After those, the trial only waits for replies.
            if self.tick - trial.started >= PMTU_PROBE_ATTEMPTS {
                continue;
            }
            for length in trial.missing() {
                // The reply repeats the sequence number, which therefore carries the probe's tick and length.
                let sequence = self.tick << 16 | u64::from(length);
                let frame = Frame {
                    kind: FrameKind::MtuProbe,
                    token: self.token,
                    sequence,
                };
                steps.push(PathStep::Probe {
                    node: *node,
                    to: path.to,
                    frame,
                    length,
                });
            }
        }
        steps
    }

    /// Records a host's reply.
    pub(super) fn on_reply(&mut self, from: MacAddress, frame: &Frame) {
        // The low 16 bits of the sequence number are the probe's length, and the others are its tick.
        let tick = frame.sequence >> 16;
        let length = frame.sequence as u16;
        let Some(path) = self.paths.values_mut().find(|path| path.to.mac == from) else {
            return;
        };
        let Some(trial) = &mut path.trial else { return };
        let belongs_to_trial = (trial.started..=self.tick).contains(&tick) && trial.lengths.contains(&length);
        if frame.token == self.token && belongs_to_trial {
            trial.arrived = trial.arrived.max(Some(length));
        }
    }

    /// Returns the hosts whose path MTU is too low for IPv6 on an overlay network.
    pub(super) fn low_mtu_nodes(&self) -> BTreeSet<NodeId> {
        let is_low = |path: &Path| {
            let needed = if path.to.host.is_ipv4() {
                PATH_MTU_IPV6_V4
            } else {
                PATH_MTU_IPV6_V6
            };
            path.mtu.is_some_and(|mtu| mtu < needed)
        };
        self.paths
            .iter()
            .filter(|(_, path)| is_low(path))
            .map(|(node, _)| *node)
            .collect()
    }
}

impl Path {
    /// Ends the trial if it is over, and schedules the next one after `interval` ticks. Returns whether it determined
    /// the path MTU.
    fn conclude(&mut self, now: u64, link_mtu: u16, interval: u64) -> bool {
        let Some(trial) = self.trial.take_if(|trial| trial.is_over(now)) else {
            return false;
        };
        self.due = now + interval;
        let confirmed = trial.goal == Goal::Confirm && trial.missing().next().is_none();
        match trial.arrived {
            // No reply at all says nothing about the MTU.
            None => false,
            Some(arrived) if confirmed || trial.goal == Goal::Search => {
                self.mtu = Some(arrived);
                true
            }
            // The known MTU was lost or a larger size arrived. Either way the MTU has changed, so search for it.
            Some(_) => {
                let common = COMMON_PATH_MTUS.into_iter().filter(|length| *length < link_mtu);
                self.trial = Some(Trial::new(Goal::Search, common.chain([link_mtu]).collect(), now));
                false
            }
        }
    }

    /// Starts a trial with sizes up to `size_limit`. Most trials confirm the known MTU, and some try the next larger
    /// size.
    fn begin(&mut self, now: u64, size_limit: u16) {
        self.count += 1;
        let known = self.mtu.map_or(size_limit, |mtu| mtu.min(size_limit));
        let longer = COMMON_PATH_MTUS
            .into_iter()
            .find(|length| *length > known)
            .unwrap_or(size_limit)
            .min(size_limit);
        let tries_longer = longer > known && self.count.is_multiple_of(PMTU_RAISE_INTERVAL_CHECKS);
        self.trial = Some(if tries_longer {
            Trial::new(Goal::Increase, vec![longer], now)
        } else {
            Trial::new(Goal::Confirm, vec![PATH_MTU_SHORT, known], now)
        });
    }
}

impl Trial {
    fn new(goal: Goal, lengths: Vec<u16>, started: u64) -> Self {
        Self {
            goal,
            lengths,
            started,
            arrived: None,
        }
    }

    /// Returns the sizes above the largest that arrived.
    fn missing(&self) -> impl Iterator<Item = u16> {
        self.lengths
            .iter()
            .copied()
            .filter(|length| self.arrived.is_none_or(|arrived| *length > arrived))
    }

    fn is_over(&self, now: u64) -> bool {
        self.missing().next().is_none() || now - self.started >= PMTU_PROBE_TIMEOUT_TICKS
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    const LINK_MTU: u16 = 1500;

    /// A simulated path and a record of the actions on it.
    struct SimulatedPath {
        mtus: PathMtus,
        actual_mtu: u16,
        bytes: u64,
        limits: Vec<u16>,
    }

    impl SimulatedPath {
        fn new(link_mtu: u16, actual_mtu: u16) -> Self {
            let mut mtus = PathMtus::new(7);
            mtus.set_link_mtu(link_mtu);
            let to = Destination {
                host: IpAddr::from([10, 99, 0, 2]),
                mac: MacAddress([2, 66, 10, 0, 0, 2]),
            };
            mtus.set_hosts([(NodeId::from_random(2), to)].into_iter());
            Self {
                mtus,
                actual_mtu,
                bytes: 0,
                limits: Vec::new(),
            }
        }

        /// Runs `count` ticks and returns the discovered MTU. Replies arrive before the next tick.
        fn run_ticks(&mut self, count: u64) -> Option<u16> {
            for _ in 0..count {
                for step in self.mtus.tick() {
                    match step {
                        PathStep::Probe { to, frame, length, .. } => {
                            self.bytes += u64::from(length);
                            if length <= self.actual_mtu {
                                self.mtus.on_reply(
                                    to.mac,
                                    &Frame {
                                        kind: FrameKind::MtuReply,
                                        ..frame
                                    },
                                );
                            }
                        }
                        PathStep::SetMtu { mtu, is_new: true, .. } => self.limits.push(mtu),
                        PathStep::SetMtu { .. } => {}
                    }
                }
            }
            self.mtus.paths.values().next().unwrap().mtu
        }

        fn has_low_mtu(&self) -> bool {
            !self.mtus.low_mtu_nodes().is_empty()
        }
    }

    #[test]
    fn a_full_mtu_path_costs_two_packets_per_trial() {
        for link_mtu in [1280, 1400, LINK_MTU, 9000, 9001] {
            let mut path_sim = SimulatedPath::new(link_mtu, link_mtu);
            assert_eq!(path_sim.run_ticks(PMTU_CHECK_INTERVAL_TICKS), Some(link_mtu));
            assert_eq!(path_sim.bytes, u64::from(PATH_MTU_SHORT + link_mtu));
            path_sim.run_ticks(10 * PMTU_CHECK_INTERVAL_TICKS);
            assert!(path_sim.bytes <= 11 * u64::from(PATH_MTU_SHORT + link_mtu));
            assert!(path_sim.limits.is_empty(), "the kernel already knows the interface MTU");
        }
    }

    #[test]
    fn a_lower_mtu_is_found_within_three_seconds() {
        for (link_mtu, actual_mtu, found) in [
            (9000, LINK_MTU, LINK_MTU),
            (LINK_MTU, 1400, 1400),
            (LINK_MTU, 1411, 1400),
            (LINK_MTU, 1280, 1280),
        ] {
            let mut path_sim = SimulatedPath::new(link_mtu, link_mtu);
            path_sim.run_ticks(PMTU_CHECK_INTERVAL_TICKS + 3);
            path_sim.actual_mtu = actual_mtu;
            assert_eq!(path_sim.run_ticks(30), Some(found), "{actual_mtu}");
            assert_eq!(path_sim.limits, [found]);
            assert_eq!(path_sim.has_low_mtu(), found < PATH_MTU_IPV6_V4);
        }
    }

    #[test]
    fn a_recovered_mtu_is_found_eventually() {
        let mut path_sim = SimulatedPath::new(LINK_MTU, 1300);
        assert_eq!(path_sim.run_ticks(30), Some(1300));
        path_sim.actual_mtu = LINK_MTU;
        assert_eq!(path_sim.run_ticks(PMTU_CHECK_INTERVAL_TICKS), Some(1300));
        assert_eq!(
            path_sim.run_ticks((PMTU_RAISE_INTERVAL_CHECKS + 1) * PMTU_CHECK_INTERVAL_TICKS),
            Some(LINK_MTU)
        );
        assert!(!path_sim.has_low_mtu());
    }

    #[test]
    fn an_unreachable_host_keeps_its_mtu_and_is_not_flooded() {
        let mut path_sim = SimulatedPath::new(LINK_MTU, 1400);
        path_sim.run_ticks(30);
        (path_sim.actual_mtu, path_sim.bytes) = (0, 0);
        assert_eq!(path_sim.run_ticks(10 * PMTU_CHECK_INTERVAL_TICKS), Some(1400));
        assert!(
            path_sim.bytes < 11 * PMTU_PROBE_ATTEMPTS * u64::from(LINK_MTU),
            "{}",
            path_sim.bytes
        );
        assert_eq!(SimulatedPath::new(LINK_MTU, 0).run_ticks(100), None);
    }

    #[test]
    fn stale_and_foreign_replies_are_ignored() {
        let mut path_sim = SimulatedPath::new(LINK_MTU, 0);
        let as_probe = |step: PathStep| {
            if let PathStep::Probe { to, frame, .. } = step {
                Some((to.mac, frame))
            } else {
                None
            }
        };
        let mut probes = Vec::new();
        while probes.is_empty() {
            probes = path_sim.mtus.tick().into_iter().filter_map(as_probe).collect();
        }
        let (mac, longest) = *probes.last().unwrap();
        let answer = Frame {
            kind: FrameKind::MtuReply,
            ..longest
        };
        path_sim.mtus.on_reply(mac, &Frame { token: 8, ..answer });
        path_sim.mtus.on_reply(
            mac,
            &Frame {
                sequence: answer.sequence + (9 << 16),
                ..answer
            },
        );
        path_sim.mtus.on_reply(
            mac,
            &Frame {
                sequence: answer.sequence + 1,
                ..answer
            },
        );
        path_sim.mtus.on_reply(MacAddress([2; 6]), &answer);
        assert_eq!(path_sim.run_ticks(PMTU_PROBE_TIMEOUT_TICKS), None);
        // The trial has already ended.
        path_sim.mtus.on_reply(mac, &answer);
        assert_eq!(path_sim.run_ticks(1), None);
    }

    /// Probing a thousand hosts stays within the per-tick budget.
    #[test]
    fn probes_for_many_hosts_are_spread_out() {
        let mut mtus = PathMtus::new(7);
        mtus.set_link_mtu(LINK_MTU);
        let to = |n: u8, m: u8| Destination {
            host: IpAddr::from([10, 99, n, m]),
            mac: MacAddress([2, 66, 10, 0, n, m]),
        };
        let hosts = (0..1000_u16).map(|n| (NodeId::from_random(u128::from(n)), n.to_be_bytes()));
        mtus.set_hosts(hosts.map(|(node, [high, low])| (node, to(high, low))));
        let mut sent = 0;
        for _ in 0..5000 {
            for step in mtus.tick() {
                let PathStep::Probe { to, frame, .. } = step else {
                    panic!("{step:?}")
                };
                mtus.on_reply(to.mac, &frame);
                sent += 1;
            }
        }
        assert!(sent / 5000 <= 2 * PMTU_CHECKS_PER_TICK, "{sent}");
        assert!(mtus.paths.values().all(|path| path.mtu == Some(LINK_MTU)));
    }
}
