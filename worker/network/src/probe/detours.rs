//! Which hosts are reached by the spare port, because something on the way drops what goes to the tunnel's own.
//!
//! A host that is in doubt is asked by the usual port, and while that brings nothing by the spare one too. It answers the way
//! that it was asked, so both ends find the same. Hosts are known by address: one that left and joined again is two nodes, of
//! which one is silent for good.
//!
//! Invariant: only answers that bear this prober's token lead to a detour.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;

use super::frame::{Frame, FrameKind};
use crate::Way;
use crate::limits::{DETOUR_ANSWERS, DETOUR_HOSTS_A_ROUND, DETOUR_MEMORY};

/// The hosts, and those of them that are in doubt.
#[derive(Debug, Default)]
pub(super) struct Detours {
    token: u64,
    round: u64,
    hosts: BTreeSet<IpAddr>,
    doubts: BTreeMap<IpAddr, Doubt>,
    /// The last that was doubted in its turn.
    turn: Option<IpAddr>,
}

/// Times are rounds.
#[derive(Debug, Default)]
struct Doubt {
    lasts_until: u64,
    /// Questions by the usual port since its last answer.
    unanswered: u64,
    /// Rounds with an answer by the spare port since then.
    spared: u64,
    spared_at: u64,
    /// When packets last took the detour.
    taken_at: Option<u64>,
}

impl Detours {
    pub(super) fn new(token: u64) -> Self {
        Self { token, ..Self::default() }
    }

    pub(super) fn set_hosts(&mut self, hosts: BTreeSet<IpAddr>) {
        self.doubts.retain(|host, _| hosts.contains(host));
        self.hosts = hosts;
    }

    /// The host is silent, or has asked by the spare port.
    pub(super) fn doubt(&mut self, host: IpAddr) {
        self.doubts.entry(host).or_default().lasts_until = self.round + DETOUR_MEMORY;
    }

    /// The next round: who is to be asked which way, and with what.
    pub(super) fn round(&mut self) -> Vec<(IpAddr, Way, Frame)> {
        if self.taken().next().is_some() {
            self.doubt_in_turn();
        }
        self.round += 1;
        let (round, mut questions) = (self.round, Vec::new());
        let frame = Frame { kind: FrameKind::AskWay, token: self.token, sequence: round };
        self.doubts.retain(|_, doubt| round <= doubt.lasts_until);
        for (host, doubt) in &mut self.doubts {
            if doubt.spared >= DETOUR_ANSWERS && round <= doubt.spared_at + DETOUR_MEMORY {
                (doubt.taken_at, doubt.lasts_until) = (Some(round), round + DETOUR_MEMORY);
            }
            questions.push((*host, Way::Usual, frame));
            questions.extend((doubt.unanswered > 0).then_some((*host, Way::Spare, frame)));
            doubt.unanswered += 1;
        }
        questions
    }

    /// What is in the way to one host may be in that to others, of which few are watched for silence.
    fn doubt_in_turn(&mut self) {
        let rest = self.hosts.range((self.turn.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let next: Vec<IpAddr> = rest.take(DETOUR_HOSTS_A_ROUND).copied().collect();
        self.turn = next.last().copied();
        next.into_iter().for_each(|host| self.doubt(host));
    }

    /// Whether this prober asked it.
    pub(super) fn is_own(&self, frame: &Frame) -> bool {
        frame.token == self.token
    }

    /// A host's answer has come.
    pub(super) fn answered(&mut self, host: IpAddr, way: Way, frame: &Frame) {
        let Some(doubt) = self.doubts.get_mut(&host).filter(|_| frame.token == self.token) else { return };
        match way {
            Way::Usual => (doubt.unanswered, doubt.spared) = (0, 0),
            // When a host is back, the questions that waited for it are all answered at once, in any order.
            Way::Spare if doubt.spared_at == self.round => {}
            Way::Spare => (doubt.spared, doubt.spared_at) = (doubt.spared + 1, self.round),
        }
    }

    /// Hosts to which packets take the spare port.
    pub(super) fn taken(&self) -> impl Iterator<Item = IpAddr> {
        self.taken_within(0)
    }

    /// Hosts whose packets may: the other end goes back a little later, perhaps.
    pub(super) fn heard(&self) -> impl Iterator<Item = IpAddr> {
        self.taken_within(DETOUR_MEMORY)
    }

    fn taken_within(&self, rounds: u64) -> impl Iterator<Item = IpAddr> {
        let is_taken = move |doubt: &Doubt| doubt.taken_at.is_some_and(|at| self.round <= at + rounds);
        self.doubts.iter().filter(move |(_, doubt)| is_taken(doubt)).map(|(host, _)| *host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// So many rounds in which these ways answer; how many detours are taken and heard then.
    fn rounds(detours: &mut Detours, count: u64, open: &[Way]) -> (usize, usize) {
        for _ in 0..count {
            for (host, way, frame) in detours.round().into_iter().filter(|(_, way, _)| open.contains(way)) {
                detours.answered(host, way, &Frame { token: 7, ..frame });
            }
        }
        (detours.taken().count(), detours.heard().count())
    }

    fn doubting(token: u64) -> Detours {
        let mut detours = Detours::new(token);
        detours.set_hosts((0..100).map(|last| IpAddr::from([10, 0, 0, last])).collect());
        detours.doubt(IpAddr::from([10, 0, 0, 5]));
        detours
    }

    #[test]
    fn one_silent_host_has_all_tried_until_the_usual_port_is_open() {
        let mut detours = doubting(7);
        assert_eq!(rounds(&mut detours, DETOUR_ANSWERS + 2, &[Way::Spare]), (1, 1));
        assert_eq!(rounds(&mut detours, 10, &[Way::Spare]), (100, 100));
        assert_eq!(rounds(&mut detours, 2, &[Way::Usual, Way::Spare]), (0, 100));
        assert_eq!(rounds(&mut detours, DETOUR_MEMORY, &[Way::Usual, Way::Spare]), (0, 0));
        assert_eq!(detours.round(), []);
    }

    #[test]
    fn answers_that_come_at_once_count_as_one() {
        let mut detours = doubting(7);
        let waited: Vec<_> = (0..=DETOUR_ANSWERS).flat_map(|_| detours.round()).collect();
        for (host, way, frame) in waited.into_iter().filter(|(_, way, _)| *way == Way::Spare) {
            detours.answered(host, way, &frame);
        }
        assert_eq!(rounds(&mut detours, 1, &[]), (0, 0));
    }

    #[test]
    fn none_is_taken_without_need_or_proof() {
        for (token, open) in [(7, &[][..]), (7, &[Way::Usual, Way::Spare]), (8, &[Way::Spare])] {
            assert_eq!(rounds(&mut doubting(token), DETOUR_MEMORY, open), (0, 0), "{token} {open:?}");
        }
    }
}
