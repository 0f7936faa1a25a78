//! Recent swarm events, for clients of this node's API.
//!
//! [`SwarmEvents`] follows whichever manager this node is currently running. It appends events to files and broadcasts
//! them. Every manager applies the same Raft log and so produces the same events, except for those about leadership and
//! reachability. A worker has none. Task events have separate files, because there are many and they must not displace
//! the others. The files are under the exec root and disappear on reboot, because a locked manager's disk must not reveal them.
//!
//! Invariant: no log entry is published twice, even though a restarted manager replays the most recent entries.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use shoal_api::types::EventMessage;
use shoal_manager::{LocalStatus, ManagerHandle};
use shoal_proto::model::STACK_LABEL;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::archive::{Archive, History};
use crate::convert::{TASK_EVENT, manager_event, swarm_events};
use crate::limits::{EVENT_AHEAD_NANOS_MAX, EVENT_LAG_MAX, SWARM_EVENT_BYTES, TASK_EVENT_BYTES};
use crate::swarm::{SwarmHandle, now};

/// An event and the index of the Raft log entry that caused it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Record {
    index: u64,
    event: EventMessage,
}

/// Distributes swarm events to subscribers. Clones share the same bus.
#[derive(Debug, Clone)]
pub struct EventBus {
    shared: Arc<Mutex<Shared>>,
}

/// Past and live events, with no gap or overlap between them.
#[derive(Debug)]
pub struct SwarmEventFeed {
    past: [History; 2],
    /// Live events. `Lagged` gives the number that a slow reader missed. `Closed` means that the publisher missed some.
    pub live: broadcast::Receiver<Box<EventMessage>>,
}

/// The actor that publishes to the [`EventBus`].
#[derive(Debug)]
pub struct SwarmEvents {
    bus: EventBus,
    swarm: SwarmHandle,
    directory: PathBuf,
}

/// The lock keeps the history and the broadcast consistent. Files are written while it is held, but never synced.
#[derive(Debug)]
struct Shared {
    archives: Option<Archives>,
    /// Events are boxed, because the channel allocates all of its slots when it is created.
    live: broadcast::Sender<Box<EventMessage>>,
}

/// The event history of one swarm.
#[derive(Debug)]
struct Archives {
    objects: Archive,
    tasks: Archive,
    /// The index of the last Raft log entry that was published.
    last_index: u64,
    /// The time of the last event, in nanoseconds since the Unix epoch.
    last_time: i64,
}

impl SwarmEvents {
    /// Creates the actor, which stores the history in `directory`, and its bus. Nothing is published until
    /// [`SwarmEvents::run`] is called.
    #[must_use]
    pub fn new(swarm: SwarmHandle, directory: PathBuf) -> (Self, EventBus) {
        let (live, _) = broadcast::channel(EVENT_LAG_MAX);
        let bus = EventBus { shared: Arc::new(Mutex::new(Shared { archives: None, live })) };
        (Self { bus: bus.clone(), swarm, directory }, bus)
    }

    /// Publishes events until the swarm actor stops.
    pub async fn run(self) {
        let mut view = self.swarm.watch();
        loop {
            let manager = view.borrow_and_update().manager.clone();
            let followed = async {
                if let Some(manager) = &manager {
                    self.follow(manager).await;
                }
                std::future::pending().await
            };
            let is_over = tokio::select! {
                next = view.wait_for(|view| !is_same_manager(manager.as_ref(), view.manager.as_ref())) => next.is_err(),
                never = followed => never,
            };
            if is_over {
                return;
            }
        }
    }

    /// Publishes one manager's events until that manager stops.
    async fn follow(&self, manager: &ManagerHandle) {
        let (mut changes, mut status) = (manager.subscribe_changes(), manager.local_status());
        self.bus.open_history(&self.directory, status.raft_id);
        loop {
            tokio::select! {
                received = changes.recv() => match received {
                    Ok(set) => {
                        let mut events = swarm_events(&set, now());
                        add_stack_labels(manager, &mut events).await;
                        self.bus.publish(Some(set.index), events);
                    }
                    Err(RecvError::Lagged(missed)) => {
                        tracing::warn!(missed, "the event publisher lagged; some swarm changes produced no events");
                        self.bus.disconnect_subscribers();
                    }
                    Err(RecvError::Closed) => return,
                },
                Some(next) = manager.wait_for_status(|next| *next != status) => {
                    self.bus.publish(None, manager_events(manager, [&status, &next]).await);
                    status = next;
                }
            }
        }
    }
}

impl EventBus {
    /// Subscribes to past and future events.
    ///
    /// # Errors
    /// Fails if the history cannot be read.
    pub fn subscribe(&self) -> io::Result<SwarmEventFeed> {
        let shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        let past = match &shared.archives {
            Some(archives) => [archives.objects.history()?, archives.tasks.history()?],
            None => Default::default(),
        };
        Ok(SwarmEventFeed { past, live: shared.live.subscribe() })
    }

    /// Returns the number of subscribers. Each open event stream is one.
    #[must_use]
    pub fn listeners(&self) -> usize {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).live.receiver_count()
    }

    /// Closes the subscribers' channel, which tells them that events are missing.
    fn disconnect_subscribers(&self) {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).live = broadcast::channel(EVENT_LAG_MAX).0;
    }

    /// Opens the history for the given Raft member ID. The history of any earlier membership of this node is deleted,
    /// because a restored swarm restarts its log indexes.
    fn open_history(&self, directory: &Path, member: u64) {
        let archives = Archives::open(directory, member).inspect_err(|error| {
            let directory = directory.display();
            tracing::error!(%directory, %error, "failed to open the swarm event history; only live subscribers will receive events");
        });
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).archives = archives.ok();
    }

    /// Stores and broadcasts events. `index` is the Raft log entry that they come from, if any.
    fn publish(&self, index: Option<u64>, mut events: Vec<EventMessage>) {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(archives) = &mut shared.archives {
            if index.is_some_and(|index| index <= archives.last_index) {
                return;
            }
            archives.last_index = index.unwrap_or(archives.last_index);
            events.iter_mut().for_each(|event| archives.last_time = stamp(event, archives.last_time, now().0));
            if let Err(error) = archives.append(archives.last_index, &events) {
                tracing::warn!(%error, "failed to store swarm events");
            }
        }
        for event in events {
            // Having no subscribers is not an error.
            let _listeners = shared.live.send(Box::new(event));
        }
    }
}

impl SwarmEventFeed {
    /// Returns the past events since `since_nanos` (nanoseconds since the Unix epoch) and the receiver for live ones.
    /// Blocks on file I/O.
    #[must_use]
    pub fn since(self, since_nanos: i64) -> (Vec<EventMessage>, broadcast::Receiver<Box<EventMessage>>) {
        let events = self.past.into_iter().flat_map(History::records::<Record>).map(|record| record.event);
        (events.filter(|event| event.time_nano >= since_nanos).collect(), self.live)
    }
}

impl Archives {
    fn open(directory: &Path, member: u64) -> io::Result<Self> {
        let member_directory = directory.join(member.to_string());
        if !member_directory.exists() {
            shoal_fs::remove_tree(directory)?;
        }
        fs::create_dir_all(&member_directory)?;
        let objects = Archive::open(&member_directory.join("objects"), SWARM_EVENT_BYTES)?;
        let tasks = Archive::open(&member_directory.join("tasks"), TASK_EVENT_BYTES)?;
        let (mut last_index, mut last_time) = (0, 0);
        for record in objects.history()?.records::<Record>().chain(tasks.history()?.records()) {
            (last_index, last_time) = (last_index.max(record.index), last_time.max(record.event.time_nano));
        }
        Ok(Self { objects, tasks, last_index, last_time })
    }

    fn append(&mut self, index: u64, events: &[EventMessage]) -> io::Result<()> {
        let record = |event: &EventMessage| Record { index, event: event.clone() };
        let (tasks, objects): (Vec<Record>, Vec<Record>) =
            events.iter().map(record).partition(|record| record.event.kind == TASK_EVENT);
        for (archive, records) in [(&mut self.objects, objects), (&mut self.tasks, tasks)] {
            if !records.is_empty() {
                archive.append(&records)?;
            }
        }
        Ok(())
    }
}

/// Gives an event a timestamp from which `--since` can resume: strictly after the previous event's, and not far ahead
/// of the local clock even if the leader's clock was. All times are nanoseconds since the Unix epoch.
fn stamp(event: &mut EventMessage, last: i64, now: i64) -> i64 {
    let credible = |time: i64| if time > now + EVENT_AHEAD_NANOS_MAX { now } else { time };
    event.time_nano = credible(event.time_nano).max(credible(last) + 1);
    event.time = event.time_nano.div_euclid(1_000_000_000);
    event.time_nano
}

/// Returns events for the managers whose leadership or reachability changed.
async fn manager_events(manager: &ManagerHandle, [before, after]: [&LocalStatus; 2]) -> Vec<EventMessage> {
    let mut events = Vec::new();
    for current in &after.members {
        if let Some(previous) = before.members.iter().find(|previous| previous.member.node == current.member.node)
            && (previous.is_leader, previous.reachability) != (current.is_leader, current.reachability)
            && let Some(node) = manager.known_node(current.member.node).await
        {
            events.push(manager_event(&node, [previous, current], now()));
        }
    }
    events
}

/// Labels the events about a service's volumes with its stack, so that the stack's users receive them.
async fn add_stack_labels(manager: &ManagerHandle, events: &mut [EventMessage]) {
    // These three actions belong to cluster volumes, whose attributes are their own labels.
    let is_about_service = |event: &EventMessage| {
        event.kind == "volume" && !matches!(event.action.as_str(), "create" | "update" | "remove")
    };
    if !events.iter().any(is_about_service) {
        return;
    }
    let Some(tables) = manager.tables().await else { return };
    for event in events.iter_mut().filter(|event| is_about_service(event)) {
        let attributes = &mut event.actor.attributes;
        let service = attributes.get("service").and_then(|name| tables.service_named(name));
        if let Some(stack) = service.and_then(|service| service.spec.stack()) {
            attributes.insert(STACK_LABEL.to_owned(), stack.to_owned());
        }
    }
}

fn is_same_manager(one: Option<&ManagerHandle>, other: Option<&ManagerHandle>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.is_same(other),
        (None, None) => true,
        _ => false,
    }
}

#[cfg(test)]
mod formats;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_increase_and_stay_near_the_clock() {
        let mut last = 0;
        let times = [5, 5, 3, i64::MAX, i64::MAX].map(|time_nano| {
            last = stamp(&mut EventMessage { time_nano, ..EventMessage::default() }, last, 100);
            last
        });
        assert_eq!(times, [5, 6, 7, 100, 101]);
    }

    #[tokio::test]
    async fn history_survives_a_restart_and_is_deleted_for_a_new_membership() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path().join("events");
        let start = |member: u64| {
            let (live, _) = broadcast::channel(EVENT_LAG_MAX);
            let bus = EventBus { shared: Arc::new(Mutex::new(Shared { archives: None, live })) };
            bus.open_history(&directory, member);
            bus
        };
        let event =
            |kind: &str, time: i64| EventMessage { kind: kind.to_owned(), time_nano: time, ..EventMessage::default() };
        let bus = start(1);
        bus.publish(Some(7), vec![event("service", 1), event(TASK_EVENT, 2)]);
        bus.publish(Some(8), vec![event(TASK_EVENT, 3)]);
        let (past, mut live) = bus.subscribe().unwrap().since(2);
        assert_eq!(past, [event(TASK_EVENT, 2), event(TASK_EVENT, 3)]);

        bus.publish(Some(8), vec![event("node", 4)]);
        bus.publish(Some(9), vec![event("node", 5)]);
        assert_eq!(*live.recv().await.unwrap(), event("node", 5), "an entry is published only once");

        let bus = start(1);
        bus.publish(Some(9), vec![event("node", 6)]);
        let times = |bus: &EventBus| -> Vec<i64> {
            bus.subscribe().unwrap().since(0).0.iter().map(|event| event.time_nano).collect()
        };
        assert_eq!(times(&bus), [1, 5, 2, 3], "an entry is not published again after a restart");
        bus.publish(None, vec![event("node", 4)]);
        assert_eq!(times(&bus), [1, 5, 6, 2, 3], "timestamps continue from the last stored one");
        let bus = start(2);
        bus.publish(Some(3), vec![event("node", 7)]);
        assert_eq!(times(&bus), [7]);
    }
}
