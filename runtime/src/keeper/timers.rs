//! The keeper's timers. They are never cancelled: the handler of an obsolete timer does nothing.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use crate::keeper::poll::Serial;

/// The action to take when a timer fires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimerKind {
    /// A stop's grace period has expired. The number distinguishes this stop from later ones.
    Kill(Serial, u64),
    /// Checks whether a container that is being paused is frozen.
    Freeze(Serial),
    /// A freeze has reached its limit, unless it has ended.
    FreezeLimit(Serial),
    /// Checks whether a paused container has been sent SIGKILL.
    ThawIfKilled(Serial),
    /// A recovered process has exited, and its exit status has not become available.
    ExitUnknown(Serial),
    /// Retries removing the container's cgroup.
    RemoveCgroup(Serial),
    /// Retries removing cgroups left by an earlier keeper.
    RemoveStale,
    /// Replaces the pre-forked children that were used.
    RefillPool,
    /// Reads the output of a throttled container again.
    ResumeOutput(Serial),
    /// Checks for OOM kills. This is delayed because the kernel sends the notification before it updates the counter.
    OomScan,
}

/// A queue of timers, ordered by deadline.
#[derive(Debug, Default)]
pub(super) struct Timers {
    heap: BinaryHeap<Reverse<(Instant, TimerKind)>>,
}

impl Timers {
    pub(super) fn add(&mut self, after: Duration, kind: TimerKind) {
        self.heap.push(Reverse((Instant::now() + after, kind)));
    }

    /// Returns the time until the next timer fires.
    pub(super) fn next(&self) -> Option<Duration> {
        let Reverse((at, _)) = self.heap.peek()?;
        Some(at.saturating_duration_since(Instant::now()))
    }

    /// Returns the time until this timer fires, if it is pending.
    pub(super) fn remaining(&self, kind: TimerKind) -> Option<Duration> {
        let Reverse((at, _)) = self.heap.iter().find(|Reverse((_, pending))| *pending == kind)?;
        Some(at.saturating_duration_since(Instant::now()))
    }

    /// Removes and returns the earliest expired timer, if any.
    pub(super) fn pop(&mut self) -> Option<TimerKind> {
        let Reverse((at, _)) = self.heap.peek()?;
        if *at > Instant::now() {
            return None;
        }
        self.heap.pop().map(|Reverse((_, kind))| kind)
    }
}
