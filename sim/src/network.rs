//! The simulated network: which hosts can reach each other, and what happens to messages in transit.
//!
//! It owns the partitions and link conditions, not the messages. A cut is directed, so every kind of partition is a set
//! of cuts: two halves, one isolated host, a host that can only send or only receive, or two hosts that cannot reach
//! each other while a third reaches both.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::rng::SimRng;

/// A host's index in its world.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostId(pub(crate) usize);

/// A subset of the first 64 hosts. Only fault tests partition hosts, and they have no more than that.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HostSet(u64);

impl HostSet {
    /// Returns the set of the first `count` hosts.
    #[must_use]
    pub(crate) fn first(count: usize) -> Self {
        Self(if count >= 64 { u64::MAX } else { (1 << count) - 1 })
    }

    /// Adds a host.
    #[must_use]
    pub(crate) fn with(self, host: HostId) -> Self {
        Self(self.0 | 1 << host.0)
    }

    /// Returns the set difference.
    #[must_use]
    pub(crate) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    #[must_use]
    pub(crate) fn contains(self, host: HostId) -> bool {
        self.0 >> host.0 & 1 == 1
    }
}

impl FromIterator<HostId> for HostSet {
    fn from_iter<I: IntoIterator<Item = HostId>>(hosts: I) -> Self {
        hosts.into_iter().fold(Self::default(), Self::with)
    }
}

/// A directed partition that drops all messages from one set of hosts to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cut {
    pub(crate) from: HostSet,
    pub(crate) to: HostSet,
}

/// What happens to messages that no cut drops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LinkConditions {
    /// The loss rate, in thousandths.
    pub(crate) loss: u32,
    /// The duplication rate, in thousandths.
    pub(crate) duplication: u32,
    /// The maximum delay in microseconds. Each message gets its own random delay, which reorders them.
    pub(crate) delay_max: u64,
}

impl LinkConditions {
    /// A healthy local network.
    pub(crate) const HEALTHY: Self = Self {
        loss: 0,
        duplication: 0,
        delay_max: 500,
    };

    /// Returns random conditions for the fault phase: usually mild, occasionally severe.
    #[must_use]
    pub(crate) fn degraded(rng: &mut SimRng) -> Self {
        let severe = rng.chance(150);
        let loss_limit = if severe { 400 } else { 80 };
        let delay_limit = if severe { 400_000 } else { 30_000 };
        let loss = u32::try_from(rng.number(0..loss_limit)).unwrap_or(0);
        let duplication = u32::try_from(rng.number(0..100)).unwrap_or(0);
        Self {
            loss,
            duplication,
            delay_max: rng.number(500..delay_limit),
        }
    }
}

/// The simulated network.
#[derive(Debug)]
pub(crate) struct Network {
    cuts: BTreeMap<u64, Cut>,
    cuts_created: u64,
    conditions: LinkConditions,
    /// The directed links whose conditions differ from `conditions`.
    pairs: BTreeMap<(HostId, HostId), LinkConditions>,
}

impl Network {
    /// Creates a network without faults.
    #[must_use]
    pub(crate) fn new() -> Self {
        Self {
            cuts: BTreeMap::new(),
            cuts_created: 0,
            conditions: LinkConditions::HEALTHY,
            pairs: BTreeMap::new(),
        }
    }

    /// Returns whether messages pass from one host to the other.
    #[must_use]
    pub(crate) fn passes(&self, from: HostId, to: HostId) -> bool {
        from == to
            || !self
                .cuts
                .values()
                .any(|cut| cut.from.contains(from) && cut.to.contains(to))
    }

    /// Returns whether messages pass in both directions.
    #[must_use]
    pub(crate) fn connects(&self, one: HostId, other: HostId) -> bool {
        self.passes(one, other) && self.passes(other, one)
    }

    /// Adds a cut and returns the ID for healing it.
    pub(crate) fn cut(&mut self, cut: Cut) -> u64 {
        self.cuts_created += 1;
        self.cuts.insert(self.cuts_created, cut);
        self.cuts_created
    }

    /// Removes a cut.
    pub(crate) fn heal(&mut self, id: u64) {
        self.cuts.remove(&id);
    }

    /// Sets the conditions of all links that have none of their own.
    pub(crate) fn set_conditions(&mut self, conditions: LinkConditions) {
        self.conditions = conditions;
    }

    /// Sets the conditions of one directed link.
    pub(crate) fn set_pair(&mut self, from: HostId, to: HostId, conditions: LinkConditions) {
        self.pairs.insert((from, to), conditions);
    }

    /// Removes all faults.
    pub(crate) fn clear_faults(&mut self) {
        self.cuts.clear();
        self.pairs.clear();
        self.conditions = LinkConditions::HEALTHY;
    }

    /// Returns the delay of each copy of a message that arrives: none, one or two.
    pub(crate) fn transmit(&self, rng: &mut SimRng, from: HostId, to: HostId) -> Vec<Duration> {
        let conditions = self.conditions_of(from, to);
        if !self.passes(from, to) || rng.chance(conditions.loss) {
            return Vec::new();
        }
        let copies = if rng.chance(conditions.duplication) { 2 } else { 1 };
        (0..copies).map(|_| self.delay(rng, from, to)).collect()
    }

    /// Returns a random transit delay.
    pub(crate) fn delay(&self, rng: &mut SimRng, from: HostId, to: HostId) -> Duration {
        if from == to {
            return Duration::from_micros(20);
        }
        rng.micros(50..self.conditions_of(from, to).delay_max.max(51))
    }

    fn conditions_of(&self, from: HostId, to: HostId) -> LinkConditions {
        if self.pairs.is_empty() {
            return self.conditions;
        }
        self.pairs.get(&(from, to)).copied().unwrap_or(self.conditions)
    }
}

impl Default for Network {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_are_directed_and_heal() {
        let mut network = Network::new();
        let one = HostId(3);
        let other = HostId(49);
        let id = network.cut(Cut {
            from: HostSet::default().with(one),
            to: HostSet::first(50),
        });
        assert!(!network.passes(one, other) && network.passes(other, one) && network.passes(one, one));
        assert!(!network.connects(other, one));
        assert!(network.transmit(&mut SimRng::new(1), one, other).is_empty());
        network.heal(id);
        assert!(network.connects(one, other));
        assert_eq!(network.transmit(&mut SimRng::new(1), one, other).len(), 1);
    }
}
