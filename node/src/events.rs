//! Recent swarm events, for clients of this node's API.
//!
//! [`SwarmEvents`] follows whichever manager this node is currently running. It appends events to files and broadcasts
//! them. Every manager applies the same Raft log and so produces the same events, except for those about leadership and
//! reachability. A worker has none. The `files` module stores the events.
//!
//! Invariant: no log entry is published twice, even though a restarted manager replays the most recent entries.

mod files;

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_api::types::EventMessage;
use shoal_manager::{LocalStatus, ManagerHandle, MemberStatus};
use shoal_proto::model::{Role, STACK_LABEL};
use shoal_spawn::spawn_blocking;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use self::files::{EventFiles, Roots};
use crate::archive::History;
use crate::convert::{manager_event, swarm_events};
use crate::limits::{EVENT_AHEAD_NANOS_MAX, EVENT_LAG_MAX};
use crate::swarm::{Membership, SwarmHandle, SwarmView, now};

/// Distributes swarm events to subscribers. Clones share the same bus.
#[derive(Debug, Clone)]
pub struct EventBus {
    shared: Arc<Mutex<BusState>>,
}

/// Past and live events, with no gap or overlap between them.
#[derive(Debug)]
pub struct SwarmEventFeed {
    past: Vec<History>,
    /// Live events. `Lagged` gives the number that a slow reader missed. `Closed` means that the publisher missed some.
    pub live: broadcast::Receiver<Box<EventMessage>>,
}

/// The actor that publishes to the [`EventBus`].
#[derive(Debug)]
pub struct SwarmEvents {
    bus: EventBus,
    swarm: SwarmHandle,
    roots: Roots,
}

/// The lock keeps the history and the broadcast consistent. Files are written while it is held.
#[derive(Debug)]
struct BusState {
    /// `None` until a manager runs on this node, and after the history is deleted.
    journal: Option<Journal>,
    /// Events are boxed, because the channel allocates all of its slots when it is created.
    live: broadcast::Sender<Box<EventMessage>>,
}

/// The event history of one Raft member.
#[derive(Debug)]
struct Journal {
    member: u64,
    files: EventFiles,
    /// The index of the last Raft log entry that was published.
    last_index: u64,
    /// The time of the last event, in nanoseconds since the Unix epoch.
    last_time: i64,
}

impl SwarmEvents {
    /// Creates the actor and its bus. Nothing is published until [`SwarmEvents::run`] is called.
    #[must_use]
    pub fn new(swarm: SwarmHandle, data_root: &Path, exec_root: &Path) -> (Self, EventBus) {
        let bus = EventBus::new();
        let roots = Roots {
            durable: data_root.join("swarm/events"),
            volatile: exec_root.join("events"),
        };
        let actor = Self {
            bus: bus.clone(),
            swarm,
            roots,
        };
        (actor, bus)
    }

    /// Publishes events until the swarm actor stops.
    pub async fn run(self) {
        let mut views = self.swarm.watch();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            if let Some(manager) = &view.manager {
                self.follow(manager, view.unlock_key.is_some()).await;
            } else if view.membership == Membership::Locked {
                // A locked manager's disk must not reveal its events. Turning autolock on moves them to the exec root,
                // but a crash may have left them in the data root, so delete them there.
                self.blocking(|_, roots| files::remove(&roots.durable)).await;
            } else if is_worker_or_inactive(&view) {
                self.blocking(EventBus::delete_history).await;
            }
            let has_changed = |next: &Arc<SwarmView>| {
                !is_same_manager(view.manager.as_ref(), next.manager.as_ref())
                    || next.membership != view.membership
                    || next.role != view.role
            };
            if views.wait_for(has_changed).await.is_err() {
                return;
            }
        }
    }

    /// Publishes one manager's events until that manager stops.
    async fn follow(&self, manager: &ManagerHandle, mut has_autolock: bool) {
        let mut changes = manager.subscribe_changes();
        let mut status = manager.local_status();
        let mut views = self.swarm.watch();
        // Make the loop check the view once at its start, in case it has changed since the caller read it.
        views.mark_changed();
        let member = status.raft_id;
        self.blocking(move |bus, roots| bus.open_history(roots, member, has_autolock))
            .await;
        loop {
            tokio::select! {
                received = changes.recv() => match received {
                    Ok(set) => {
                        let mut events = swarm_events(&set, now());
                        add_stack_labels(manager, &mut events).await;
                        self.publish(Some(set.index), events).await;
                    }
                    Err(RecvError::Lagged(missed)) => {
                        tracing::warn!(missed, "the event publisher lagged; some swarm changes produced no events");
                        self.bus.disconnect_subscribers();
                    }
                    Err(RecvError::Closed) => return,
                },
                Some(next) = manager.wait_for_status(|next| *next != status) => {
                    let events = manager_events(manager, &status, &next).await;
                    self.publish(None, events).await;
                    status = next;
                }
                changed = views.changed() => {
                    let view = Arc::clone(&views.borrow_and_update());
                    if changed.is_err() || !is_same_manager(Some(manager), view.manager.as_ref()) {
                        return;
                    }
                    if view.unlock_key.is_some() != has_autolock {
                        has_autolock = !has_autolock;
                        self.blocking(move |bus, roots| bus.open_history(roots, member, has_autolock)).await;
                    }
                }
            }
        }
    }

    async fn publish(&self, index: Option<u64>, events: Vec<EventMessage>) {
        if !events.is_empty() {
            self.blocking(move |bus, _| bus.publish(index, events)).await;
        }
    }

    /// Runs `work` on a blocking thread, because the bus reads and writes files.
    async fn blocking(&self, work: impl FnOnce(&EventBus, &Roots) + Send + 'static) {
        let bus = self.bus.clone();
        let roots = self.roots.clone();
        // This fails only while the daemon exits.
        let _cancelled = spawn_blocking(move || work(&bus, &roots)).await;
    }
}

/// Returns whether the node is known to be a worker or in no swarm. A node that failed to load its state is neither.
fn is_worker_or_inactive(view: &SwarmView) -> bool {
    view.membership == Membership::Inactive || (view.node.is_some() && view.role == Role::Worker)
}

impl EventBus {
    fn new() -> Self {
        Self {
            shared: Arc::new(Mutex::new(BusState {
                journal: None,
                live: broadcast::channel(EVENT_LAG_MAX).0,
            })),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BusState> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Subscribes to past and future events.
    ///
    /// # Errors
    /// Fails if the history cannot be read.
    pub fn subscribe(&self) -> io::Result<SwarmEventFeed> {
        let shared = self.lock();
        let past = match &shared.journal {
            Some(journal) => journal.files.histories()?,
            None => Vec::new(),
        };
        Ok(SwarmEventFeed {
            past,
            live: shared.live.subscribe(),
        })
    }

    /// Returns the number of subscribers. Each open event stream is one.
    #[must_use]
    pub fn listeners(&self) -> usize {
        self.lock().live.receiver_count()
    }

    /// Closes the subscribers' channel, which tells them that events are missing.
    fn disconnect_subscribers(&self) {
        self.lock().live = broadcast::channel(EVENT_LAG_MAX).0;
    }

    /// Opens the history for the given Raft member ID.
    fn open_history(&self, roots: &Roots, member: u64, has_autolock: bool) {
        let mut shared = self.lock();
        let files = EventFiles::open(roots, member, has_autolock);
        let mut journal = match shared.journal.take() {
            // Keep the last index and time of the same member, because the files lack what was published while the disk
            // was full.
            Some(journal) if journal.member == member => Journal { files, ..journal },
            _ => Journal {
                member,
                files,
                last_index: 0,
                last_time: 0,
            },
        };
        let records = journal.files.last_records().unwrap_or_else(|error| {
            tracing::error!(%error, "failed to read past events");
            Vec::new()
        });
        for record in records {
            journal.last_index = journal.last_index.max(record.index);
            journal.last_time = journal.last_time.max(record.event.time_nano);
        }
        shared.journal = Some(journal);
    }

    fn delete_history(&self, roots: &Roots) {
        self.lock().journal = None;
        files::remove(&roots.durable);
        files::remove(&roots.volatile);
    }

    /// Stores and broadcasts events. `index` is the Raft log entry that they come from, if any.
    fn publish(&self, index: Option<u64>, mut events: Vec<EventMessage>) {
        let mut shared = self.lock();
        if let Some(journal) = &mut shared.journal {
            // A restarted manager replays recent log entries, whose events were already published.
            if index.is_some_and(|index| index <= journal.last_index) {
                return;
            }
            journal.last_index = index.unwrap_or(journal.last_index);
            for event in &mut events {
                journal.last_time = stamp(event, journal.last_time, now().0);
            }
            if let Err(error) = journal.files.append(journal.last_index, &events) {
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
    ///
    /// # Errors
    /// Fails if the history cannot be read.
    pub fn since(self, since_nanos: i64) -> io::Result<(Vec<EventMessage>, broadcast::Receiver<Box<EventMessage>>)> {
        let records = files::records_since(self.past, |record| record.event.time_nano >= since_nanos)?;
        let past = records
            .into_iter()
            .map(|record| record.event)
            .filter(|event| event.time_nano >= since_nanos)
            .collect();
        Ok((past, self.live))
    }
}

/// Gives an event a timestamp from which `--since` can resume: strictly after the previous event's, and not far ahead
/// of the local clock even if the leader's clock was. Returns that timestamp. All times are nanoseconds since the Unix
/// epoch.
fn stamp(event: &mut EventMessage, previous: i64, now: i64) -> i64 {
    let now_if_far_ahead = |time: i64| if time > now + EVENT_AHEAD_NANOS_MAX { now } else { time };
    let earliest = now_if_far_ahead(previous) + 1;
    event.time_nano = now_if_far_ahead(event.time_nano).max(earliest);
    event.time = event.time_nano.div_euclid(1_000_000_000);
    event.time_nano
}

/// Returns events for the managers whose leadership or reachability changed.
async fn manager_events(manager: &ManagerHandle, before: &LocalStatus, after: &LocalStatus) -> Vec<EventMessage> {
    let mut events = Vec::new();
    for current in &after.members {
        let is_same_node = |previous: &&MemberStatus| previous.member.node == current.member.node;
        let Some(previous) = before.members.iter().find(is_same_node) else {
            continue;
        };
        let has_changed = previous.is_leader != current.is_leader || previous.reachability != current.reachability;
        if has_changed && let Some(node) = manager.known_node(current.member.node).await {
            events.push(manager_event(&node, [previous, current], now()));
        }
    }
    events
}

/// Labels the events about a service's volumes with its stack, so that the stack's users receive them.
async fn add_stack_labels(manager: &ManagerHandle, events: &mut [EventMessage]) {
    // Skip create, update and remove. They are the events of cluster volumes, which carry the volume's own labels.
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

fn is_same_manager(left: Option<&ManagerHandle>, right: Option<&ManagerHandle>) -> bool {
    match (left, right) {
        (Some(left), Some(right)) => left.is_same(right),
        (None, None) => true,
        _ => false,
    }
}

#[cfg(test)]
mod formats;

#[cfg(test)]
mod tests;
