//! Bounded event streams that report overflow with `Event::Lagged`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TryRecvError, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::limits::EVENT_QUEUE_MAX;
use crate::state::Event;

/// One subscriber's events, starting from when it subscribed.
#[derive(Debug)]
pub struct Events {
    receiver: Receiver<Event>,
    lagged: Arc<AtomicBool>,
}

impl Events {
    /// Waits for the next event. Returns `None` once all keeper handles are dropped.
    pub fn next(&self) -> Option<Event> {
        if self.lagged.swap(false, Ordering::AcqRel) {
            return Some(Event::Lagged);
        }
        self.receiver.recv().ok()
    }

    /// Waits for the next event, or returns `Ok(None)` on timeout.
    ///
    /// # Errors
    /// Fails once all keeper handles are dropped.
    pub fn next_timeout(&self, timeout: Duration) -> Result<Option<Event>, Closed> {
        if self.lagged.swap(false, Ordering::AcqRel) {
            return Ok(Some(Event::Lagged));
        }
        match self.receiver.recv_timeout(timeout) {
            Ok(event) => Ok(Some(event)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => Err(Closed),
        }
    }

    /// Returns the next event without waiting.
    ///
    /// # Errors
    /// Fails once all keeper handles are dropped.
    pub fn try_next(&self) -> Result<Option<Event>, Closed> {
        if self.lagged.swap(false, Ordering::AcqRel) {
            return Ok(Some(Event::Lagged));
        }
        match self.receiver.try_recv() {
            Ok(event) => Ok(Some(event)),
            Err(TryRecvError::Empty) => Ok(None),
            Err(TryRecvError::Disconnected) => Err(Closed),
        }
    }
}

/// All keeper handles were dropped, so no more events will arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the keeper handle is closed")]
pub struct Closed;

/// The subscribers of one handle. The lock guards senders only; it is never held while waiting.
#[derive(Debug, Default)]
pub(super) struct Subscribers {
    /// Each subscriber's queue, and its flag that records that an event was dropped.
    senders: Mutex<Vec<(SyncSender<Event>, Arc<AtomicBool>)>>,
}

impl Subscribers {
    pub(super) fn add(&self) -> Events {
        let (sender, receiver) = sync_channel(EVENT_QUEUE_MAX);
        let lagged = Arc::new(AtomicBool::new(false));
        self.senders
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((sender, Arc::clone(&lagged)));
        Events { receiver, lagged }
    }

    /// Sends the event to every subscriber. A subscriber whose queue is full is marked as lagged instead, and one that
    /// has dropped its stream is removed.
    pub(super) fn publish(&self, event: &Event) {
        self.senders
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|(sender, lagged)| match sender.try_send(event.clone()) {
                Ok(()) => true,
                Err(TrySendError::Full(_)) => {
                    lagged.store(true, Ordering::Release);
                    true
                }
                Err(TrySendError::Disconnected(_)) => false,
            });
    }

    /// Removes all subscribers, which ends their streams.
    pub(super) fn close(&self) {
        self.senders.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_subscriber_receives_lagged() {
        let subscribers = Subscribers::default();
        let events = subscribers.add();
        for _ in 0..EVENT_QUEUE_MAX {
            subscribers.publish(&Event::Lagged);
        }
        assert!(!events.lagged.load(Ordering::Acquire));
        subscribers.publish(&Event::Lagged);
        assert!(events.lagged.load(Ordering::Acquire));
        assert_eq!(events.try_next(), Ok(Some(Event::Lagged)));
        assert!(!events.lagged.load(Ordering::Acquire));
        subscribers.close();
        while let Ok(event) = events.try_next() {
            assert!(event.is_some());
        }
        assert_eq!(events.try_next(), Err(Closed));
    }
}
