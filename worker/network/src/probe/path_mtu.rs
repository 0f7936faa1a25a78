//! How long packets to each host may be, found by packets that nobody on the way may cut.
//!
//! While the longest that is known goes on arriving, nothing else is tried. Once it is lost and a short one arrives, all
//! usual lengths are tried at once: the longest that arrives is what the path takes. Now and then the next longer one is
//! tried. Of a host that answers nothing, what was known stays. Leaves sending, and the kernel's part, to the actor.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::NodeId;

use super::frame::{Frame, FrameKind};
use crate::MacAddress;
use crate::limits::{
    PATH_LONGER_EVERY, PATH_MTU_IPV6_V4, PATH_MTU_IPV6_V6, PATH_MTU_SHORT, PATH_MTUS_USUAL, PATH_TRIAL_BEATS,
    PATH_TRIAL_EVERY, PATH_TRIAL_REPEATS, PATH_TRIALS_A_BEAT,
};

/// The paths to other hosts.
#[derive(Debug)]
pub(super) struct PathMtus {
    token: u64,
    beat: u64,
    /// What this host's own link takes.
    link_mtu: u16,
    paths: BTreeMap<NodeId, Path>,
}

/// What is to be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathStep {
    /// Send a packet of `length` bytes.
    Ask { to: Destination, frame: Frame, length: u16 },
    /// Have the kernel heed what a path takes.
    Limit { node: NodeId, host: IpAddr, mtu: u16, is_new: bool },
}

/// A host, and its MAC on the network that is probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) host: IpAddr,
    pub(super) mac: MacAddress,
}

#[derive(Debug)]
struct Path {
    to: Destination,
    /// The longest packet that arrives; `None` until one did.
    mtu: Option<u16>,
    /// The beat of the next trial.
    due: u64,
    /// Trials so far.
    count: u64,
    trial: Option<Trial>,
}

/// Packets of some lengths, sent several times over unless they arrive.
#[derive(Debug)]
struct Trial {
    aim: Aim,
    /// From short to long.
    lengths: Vec<u16>,
    begun: u64,
    /// The longest that was answered.
    arrived: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aim {
    /// Does what is known still hold?
    Holds,
    /// Does the path take more by now?
    Longer,
    /// What does it take?
    Longest,
}

impl PathMtus {
    /// No host is asked yet. The token tells this prober's frames from others'.
    pub(super) fn new(token: u64) -> Self {
        Self { token, beat: 0, link_mtu: 0, paths: BTreeMap::new() }
    }

    /// Takes over what this host's own link takes: no path takes more.
    pub(super) fn set_link_mtu(&mut self, link_mtu: u16) {
        self.link_mtu = link_mtu;
    }

    /// Asks these hosts; what is known of those that stay is kept.
    pub(super) fn set_hosts(&mut self, hosts: impl Iterator<Item = (NodeId, Destination)>) {
        let mut before = std::mem::take(&mut self.paths);
        for (place, (node, to)) in (0..).zip(hosts) {
            let known = before.remove(&node).filter(|path| path.to == to);
            let due = self.beat + 1 + place % PATH_TRIAL_EVERY;
            self.paths.insert(node, known.unwrap_or(Path { to, mtu: None, due, count: 0, trial: None }));
        }
    }

    /// The next beat.
    pub(super) fn beat(&mut self) -> Vec<PathStep> {
        self.beat += 1;
        let every = PATH_TRIAL_EVERY.max(self.paths.len() as u64 / PATH_TRIALS_A_BEAT);
        let mut steps = Vec::new();
        for (node, path) in &mut self.paths {
            let before = path.mtu;
            if path.conclude(self.beat, (self.link_mtu, every))
                && let Some(mtu) = path.mtu.filter(|mtu| *mtu < self.link_mtu)
            {
                steps.push(PathStep::Limit { node: *node, host: path.to.host, mtu, is_new: before != path.mtu });
            }
            if path.trial.is_none() && path.due <= self.beat {
                path.begin(self.beat, self.link_mtu);
            }
            let Some(trial) = path.trial.as_ref().filter(|trial| self.beat - trial.begun < PATH_TRIAL_REPEATS) else {
                continue;
            };
            steps.extend(trial.missing().map(|length| {
                let sequence = self.beat << 16 | u64::from(length);
                let frame = Frame { kind: FrameKind::AskLength, token: self.token, sequence };
                PathStep::Ask { to: path.to, frame, length }
            }));
        }
        steps
    }

    /// A host's answer has come.
    pub(super) fn answered(&mut self, from: MacAddress, frame: &Frame) {
        let (beat, length) = (frame.sequence >> 16, frame.sequence as u16);
        let trial = self.paths.values_mut().find(|path| path.to.mac == from).and_then(|path| path.trial.as_mut());
        let is_asked = |trial: &&mut Trial| {
            frame.token == self.token && (trial.begun..=self.beat).contains(&beat) && trial.lengths.contains(&length)
        };
        if let Some(trial) = trial.filter(is_asked) {
            trial.arrived = trial.arrived.max(Some(length));
        }
    }

    /// Hosts whose paths take less than IPv6 needs within a network of the swarm.
    pub(super) fn narrow(&self) -> BTreeSet<NodeId> {
        let is_narrow = |path: &Path| {
            let needed = if path.to.host.is_ipv4() { PATH_MTU_IPV6_V4 } else { PATH_MTU_IPV6_V6 };
            path.mtu.is_some_and(|mtu| mtu < needed)
        };
        self.paths.iter().filter(|(_, path)| is_narrow(path)).map(|(node, _)| *node).collect()
    }
}

impl Path {
    /// Ends a trial that is over. Says whether it showed what the path takes.
    fn conclude(&mut self, now: u64, (link_mtu, every): (u16, u64)) -> bool {
        let Some(trial) = self.trial.take_if(|trial| trial.is_over(now)) else { return false };
        self.due = now + every;
        let as_known = trial.aim == Aim::Holds && trial.missing().next().is_none();
        match trial.arrived {
            // A host that answers nothing says nothing of lengths either.
            None => false,
            Some(arrived) if as_known || trial.aim == Aim::Longest => {
                self.mtu = Some(arrived);
                true
            }
            Some(_) => {
                let usual = PATH_MTUS_USUAL.into_iter().filter(|length| *length < link_mtu);
                self.trial = Some(Trial::new(Aim::Longest, usual.chain([link_mtu]).collect(), now));
                false
            }
        }
    }

    fn begin(&mut self, now: u64, link_mtu: u16) {
        self.count += 1;
        let known = self.mtu.map_or(link_mtu, |mtu| mtu.min(link_mtu));
        let longer = PATH_MTUS_USUAL.into_iter().find(|length| *length > known).unwrap_or(link_mtu).min(link_mtu);
        self.trial = Some(if longer > known && self.count.is_multiple_of(PATH_LONGER_EVERY) {
            Trial::new(Aim::Longer, vec![longer], now)
        } else {
            Trial::new(Aim::Holds, vec![PATH_MTU_SHORT, known], now)
        });
    }
}

impl Trial {
    fn new(aim: Aim, lengths: Vec<u16>, begun: u64) -> Self {
        Self { aim, lengths, begun, arrived: None }
    }

    /// Lengths beyond those that arrived.
    fn missing(&self) -> impl Iterator<Item = u16> {
        self.lengths.iter().copied().filter(|length| Some(*length) > self.arrived)
    }

    fn is_over(&self, now: u64) -> bool {
        self.missing().next().is_none() || now - self.begun >= PATH_TRIAL_BEATS
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    const LINK_MTU: u16 = 1500;

    /// A path, and what was done on it.
    struct Stage {
        mtus: PathMtus,
        takes: u16,
        bytes: u64,
        limits: Vec<u16>,
    }

    impl Stage {
        fn new(link_mtu: u16, takes: u16) -> Self {
            let mut mtus = PathMtus::new(7);
            mtus.set_link_mtu(link_mtu);
            let to = Destination { host: IpAddr::from([10, 99, 0, 2]), mac: MacAddress([2, 66, 10, 0, 0, 2]) };
            mtus.set_hosts([(NodeId::from_random(2), to)].into_iter());
            Self { mtus, takes, bytes: 0, limits: Vec::new() }
        }

        /// So many beats; what the path's limit is known to be then. Answers come before the next beat.
        fn beats(&mut self, count: u64) -> Option<u16> {
            for _ in 0..count {
                for step in self.mtus.beat() {
                    match step {
                        PathStep::Ask { to, frame, length } => {
                            self.bytes += u64::from(length);
                            if length <= self.takes {
                                self.mtus.answered(to.mac, &Frame { kind: FrameKind::AnswerLength, ..frame });
                            }
                        }
                        PathStep::Limit { mtu, is_new: true, .. } => self.limits.push(mtu),
                        PathStep::Limit { .. } => {}
                    }
                }
            }
            self.mtus.paths.values().next().unwrap().mtu
        }

        fn is_narrow(&self) -> bool {
            !self.mtus.narrow().is_empty()
        }
    }

    #[test]
    fn a_path_that_takes_all_costs_two_packets_a_trial() {
        for link_mtu in [1280, 1400, LINK_MTU, 9000, 9001] {
            let mut stage = Stage::new(link_mtu, link_mtu);
            assert_eq!(stage.beats(PATH_TRIAL_EVERY), Some(link_mtu));
            assert_eq!(stage.bytes, u64::from(PATH_MTU_SHORT + link_mtu));
            stage.beats(10 * PATH_TRIAL_EVERY);
            assert!(stage.bytes <= 11 * u64::from(PATH_MTU_SHORT + link_mtu));
            assert!(stage.limits.is_empty(), "the kernel knows the link's");
        }
    }

    #[test]
    fn a_narrow_path_is_known_within_three_seconds() {
        for (link_mtu, takes, found) in
            [(9000, LINK_MTU, LINK_MTU), (LINK_MTU, 1400, 1400), (LINK_MTU, 1411, 1400), (LINK_MTU, 1280, 1280)]
        {
            let mut stage = Stage::new(link_mtu, link_mtu);
            stage.beats(PATH_TRIAL_EVERY + 3);
            stage.takes = takes;
            assert_eq!(stage.beats(30), Some(found), "{takes}");
            assert_eq!(stage.limits, [found]);
            assert_eq!(stage.is_narrow(), found < PATH_MTU_IPV6_V4);
        }
    }

    #[test]
    fn a_path_that_takes_more_again_is_known_so_later() {
        let mut stage = Stage::new(LINK_MTU, 1300);
        assert_eq!(stage.beats(30), Some(1300));
        stage.takes = LINK_MTU;
        assert_eq!(stage.beats(PATH_TRIAL_EVERY), Some(1300));
        assert_eq!(stage.beats((PATH_LONGER_EVERY + 1) * PATH_TRIAL_EVERY), Some(LINK_MTU));
        assert!(!stage.is_narrow());
    }

    #[test]
    fn a_silent_host_changes_nothing_and_is_not_flooded() {
        let mut stage = Stage::new(LINK_MTU, 1400);
        stage.beats(30);
        (stage.takes, stage.bytes) = (0, 0);
        assert_eq!(stage.beats(10 * PATH_TRIAL_EVERY), Some(1400));
        assert!(stage.bytes < 11 * PATH_TRIAL_REPEATS * u64::from(LINK_MTU), "{}", stage.bytes);
        assert_eq!(Stage::new(LINK_MTU, 0).beats(100), None);
    }

    #[test]
    fn old_and_foreign_answers_count_for_nothing() {
        let mut stage = Stage::new(LINK_MTU, 0);
        let ask =
            |step: PathStep| if let PathStep::Ask { to, frame, .. } = step { Some((to.mac, frame)) } else { None };
        let mut asked = Vec::new();
        while asked.is_empty() {
            asked = stage.mtus.beat().into_iter().filter_map(ask).collect();
        }
        let (mac, longest) = *asked.last().unwrap();
        let answer = Frame { kind: FrameKind::AnswerLength, ..longest };
        stage.mtus.answered(mac, &Frame { token: 8, ..answer });
        stage.mtus.answered(mac, &Frame { sequence: answer.sequence + (9 << 16), ..answer });
        stage.mtus.answered(mac, &Frame { sequence: answer.sequence + 1, ..answer });
        stage.mtus.answered(MacAddress([2; 6]), &answer);
        assert_eq!(stage.beats(PATH_TRIAL_BEATS), None);
        // Its trial is over.
        stage.mtus.answered(mac, &answer);
        assert_eq!(stage.beats(1), None);
    }

    /// All that is known of a thousand hosts costs little.
    #[test]
    fn many_hosts_are_asked_in_turn() {
        let mut mtus = PathMtus::new(7);
        mtus.set_link_mtu(LINK_MTU);
        let to =
            |n: u8, m: u8| Destination { host: IpAddr::from([10, 99, n, m]), mac: MacAddress([2, 66, 10, 0, n, m]) };
        let hosts = (0..1000_u16).map(|n| (NodeId::from_random(u128::from(n)), n.to_be_bytes()));
        mtus.set_hosts(hosts.map(|(node, [high, low])| (node, to(high, low))));
        let mut asked = 0;
        for _ in 0..5000 {
            for step in mtus.beat() {
                let PathStep::Ask { to, frame, .. } = step else { panic!("{step:?}") };
                mtus.answered(to.mac, &frame);
                asked += 1;
            }
        }
        assert!(asked / 5000 <= 2 * PATH_TRIALS_A_BEAT, "{asked}");
        assert!(mtus.paths.values().all(|path| path.mtu == Some(LINK_MTU)));
    }
}
