//! The event queue, ordered by time and then by insertion.
//!
//! It owns the virtual clock, which is the simulation's only source of time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use shoal_proto::model::Timestamp;

/// The scheduled events and the virtual clock.
#[derive(Debug)]
pub(crate) struct Queue<E> {
    now: Timestamp,
    /// How many events have ever been scheduled. Each event's number orders it among those with the same time.
    scheduled: u64,
    heap: BinaryHeap<Reverse<Scheduled<E>>>,
}

impl<E> Queue<E> {
    /// Creates an empty queue whose clock starts at `now`.
    #[must_use]
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            now,
            scheduled: 0,
            heap: BinaryHeap::new(),
        }
    }

    /// Returns the time of the last event taken.
    #[must_use]
    pub(crate) fn now(&self) -> Timestamp {
        self.now
    }

    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.heap.len()
    }

    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.heap.is_empty()
    }

    /// Schedules an event `after` from now, behind any already scheduled for that time.
    pub(crate) fn schedule(&mut self, after: Duration, event: E) {
        self.schedule_at(self.now + after, event);
    }

    /// Schedules an event at a given time. A time in the past means now.
    pub(crate) fn schedule_at(&mut self, at: Timestamp, event: E) {
        self.scheduled += 1;
        self.heap.push(Reverse(Scheduled {
            at: at.max(self.now),
            sequence: self.scheduled,
            event,
        }));
    }

    /// Takes the next event and advances the clock to it.
    pub(crate) fn take(&mut self) -> Option<E> {
        let Reverse(next) = self.heap.pop()?;
        self.now = next.at;
        Some(next.event)
    }
}

#[derive(Debug)]
struct Scheduled<E> {
    at: Timestamp,
    sequence: u64,
    event: E,
}

impl<E> PartialEq for Scheduled<E> {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl<E> Eq for Scheduled<E> {}

impl<E> PartialOrd for Scheduled<E> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> Ord for Scheduled<E> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_by_time_then_by_insertion() {
        let mut queue = Queue::new(Timestamp(100));
        queue.schedule(Duration::from_nanos(5), "second");
        queue.schedule(Duration::from_nanos(5), "third");
        queue.schedule(Duration::from_nanos(1), "first");
        queue.schedule_at(Timestamp(0), "now");
        let order: Vec<_> = std::iter::from_fn(|| queue.take().map(|event| (queue.now().0, event))).collect();
        assert_eq!(order, [(100, "now"), (101, "first"), (105, "second"), (105, "third")]);
    }
}
