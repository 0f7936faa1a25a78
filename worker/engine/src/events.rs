//! The host's event stream for the API: a bounded broadcast with a short history.
//!
//! Events are informational. A subscriber that is too slow loses events and is told how many.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use shoal_proto::model::Timestamp;
use tokio::sync::broadcast;

use crate::limits::EVENT_HISTORY;

/// An event on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalEvent {
    pub time: Timestamp,
    pub kind: LocalEventKind,
    /// Docker's name for the action, such as `create`, `die`, `exec_start: CMD` or `health_status: healthy`.
    pub action: String,
    /// The ID of a container or network, or the name of an image or volume.
    pub id: String,
    /// Docker's attributes, such as `name`, `image`, `exitCode` and the labels.
    pub attributes: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalEventKind {
    Builder,
    Container,
    Image,
    Network,
    Plugin,
    Volume,
}

/// Past and future events, without a gap or a duplicate between them.
#[derive(Debug)]
pub struct LocalEventFeed {
    /// Oldest first. They are shared with the history, because most subscribers do not read them.
    pub past: Vec<Arc<LocalEvent>>,
    /// `Lagged` reports how many events a slow subscriber missed.
    pub live: broadcast::Receiver<LocalEvent>,
}

/// The event bus. Clones are handles to the same bus.
#[derive(Debug, Clone)]
pub struct LocalEvents {
    bus: Arc<Mutex<EventBus>>,
}

/// The lock keeps the history and the broadcast consistent.
#[derive(Debug)]
struct EventBus {
    history: VecDeque<Arc<LocalEvent>>,
    live: broadcast::Sender<LocalEvent>,
}

impl Default for LocalEvents {
    fn default() -> Self {
        let (live, _) = broadcast::channel(EVENT_HISTORY);
        Self {
            bus: Arc::new(Mutex::new(EventBus {
                history: VecDeque::new(),
                live,
            })),
        }
    }
}

impl LocalEvents {
    pub fn publish(&self, event: LocalEvent) {
        let mut bus = self.bus.lock().unwrap_or_else(PoisonError::into_inner);
        if bus.history.len() == EVENT_HISTORY {
            bus.history.pop_front();
        }
        bus.history.push_back(Arc::new(event.clone()));
        // Sending fails only if there is no subscriber.
        let _listeners = bus.live.send(event);
    }

    pub fn subscribe(&self) -> LocalEventFeed {
        let bus = self.bus.lock().unwrap_or_else(PoisonError::into_inner);
        LocalEventFeed {
            past: bus.history.iter().cloned().collect(),
            live: bus.live.subscribe(),
        }
    }
}

/// The current wall-clock time.
pub fn now() -> Timestamp {
    Timestamp(shoal_runtime::state::Timestamp::now().as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn past_and_live_events_have_no_gap() {
        let events = LocalEvents::default();
        let event = |n: usize| LocalEvent {
            time: Timestamp(i64::try_from(n).unwrap()),
            kind: LocalEventKind::Container,
            action: "start".into(),
            id: n.to_string(),
            attributes: BTreeMap::new(),
        };
        for n in 0..EVENT_HISTORY + 5 {
            events.publish(event(n));
        }
        let mut feed = events.subscribe();
        assert_eq!(feed.past.len(), EVENT_HISTORY);
        assert_eq!(*feed.past[0], event(5));
        events.publish(event(9999));
        assert_eq!(feed.live.recv().await.unwrap(), event(9999));
    }
}
