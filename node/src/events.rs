//! What happened in the swarm lately, for those who watch it through this host's API.
//!
//! [`SwarmEvents`] follows this host's manager, for as long as it has one, whichever it is at the time, and notes what happens
//! in files beside a broadcast. Every manager applies the same log, so that the same events come from each, but for who leads
//! and who is in reach; a worker has none. Events of tasks have files of their own: there are many, and they must not push out the rest.
//!
//! Invariant: no entry of the log is told twice, though a manager that starts again goes through the last of them anew.

mod archive;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fs, io};

use shoal_api::types::EventMessage;
use shoal_manager::{LocalStatus, ManagerHandle};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::docker::{TASK_EVENT, manager_event, swarm_events};
use crate::limits::{EVENT_AHEAD_NANOS_MAX, EVENTS_BEHIND, SWARM_EVENT_BYTES, TASK_EVENT_BYTES};
use crate::swarm::{SwarmHandle, now};
use archive::{Archive, Past, Record};

/// Where the swarm's events are heard. Clones are handles to the same.
#[derive(Debug, Clone)]
pub struct EventBoard {
    shared: Arc<Mutex<Shared>>,
}

/// Events before and after a moment, without gap or repetition.
#[derive(Debug)]
pub struct SwarmEventFeed {
    past: [Past; 2],
    /// Those to come; `Lagged` says how many a slow reader missed.
    pub live: broadcast::Receiver<EventMessage>,
}

/// The actor that fills the board.
#[derive(Debug)]
pub struct SwarmEvents {
    board: EventBoard,
    swarm: SwarmHandle,
    folder: PathBuf,
}

/// The lock keeps past and broadcast in step; under it, files are written that nobody syncs.
#[derive(Debug)]
struct Shared {
    archives: Option<Archives>,
    live: broadcast::Sender<EventMessage>,
}

/// The past of one swarm.
#[derive(Debug)]
struct Archives {
    objects: Archive,
    tasks: Archive,
    /// The last entry of the log that was told.
    told: u64,
    /// The time of the last event, in nanoseconds since 1970.
    told_at: i64,
}

impl SwarmEvents {
    /// The actor, which keeps the past in this folder, and its board; nothing is heard until [`SwarmEvents::run`].
    #[must_use]
    pub fn new(swarm: SwarmHandle, folder: PathBuf) -> (Self, EventBoard) {
        let (live, _) = broadcast::channel(EVENTS_BEHIND);
        let board = EventBoard { shared: Arc::new(Mutex::new(Shared { archives: None, live })) };
        (Self { board: board.clone(), swarm, folder }, board)
    }

    /// Follows until the swarm's actor ends.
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
                next = view.wait_for(|view| !same(manager.as_ref(), view.manager.as_ref())) => next.is_err(),
                never = followed => never,
            };
            if is_over {
                return;
            }
        }
    }

    /// Until the manager ends.
    async fn follow(&self, manager: &ManagerHandle) {
        let (mut changes, mut status) = (manager.subscribe_changes(), manager.local_status());
        self.board.turn_to(&self.folder, status.raft_id);
        loop {
            tokio::select! {
                heard = changes.recv() => match heard {
                    Ok(set) => self.board.publish(Some(set.index), swarm_events(&set, now())),
                    Err(RecvError::Lagged(missed)) => tracing::warn!(missed, "changes of the swarm were missed as events"),
                    Err(RecvError::Closed) => return,
                },
                Some(next) = manager.wait_for_status(|next| *next != status) => {
                    self.board.publish(None, manager_events(manager, [&status, &next]).await);
                    status = next;
                }
            }
        }
    }
}

impl EventBoard {
    /// What happened lately, and what will.
    ///
    /// # Errors
    /// Fails when the past can't be read.
    pub fn subscribe(&self) -> io::Result<SwarmEventFeed> {
        let shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        let past = match &shared.archives {
            Some(archives) => [archives.objects.past()?, archives.tasks.past()?],
            None => Default::default(),
        };
        Ok(SwarmEventFeed { past, live: shared.live.subscribe() })
    }

    /// How many hear what happens: each stream of events does.
    #[must_use]
    pub fn listeners(&self) -> usize {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).live.receiver_count()
    }

    /// Goes on with the past of a member of the consensus. That of another, which this host was before, is gone: a restored
    /// swarm counts entries anew.
    fn turn_to(&self, folder: &Path, member: u64) {
        let archives = Archives::open(folder, member).inspect_err(|error| {
            let folder = folder.display();
            tracing::error!(%folder, %error, "events of the swarm are not kept: only who listens hears of them");
        });
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).archives = archives.ok();
    }

    /// `index`: of the log's entry that they come from, if they do.
    fn publish(&self, index: Option<u64>, mut events: Vec<EventMessage>) {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(archives) = &mut shared.archives {
            if index.is_some_and(|index| index <= archives.told) {
                return;
            }
            archives.told = index.unwrap_or(archives.told);
            events.iter_mut().for_each(|event| archives.told_at = stamp(event, archives.told_at, now().0));
            if let Err(error) = archives.append(archives.told, &events) {
                tracing::warn!(%error, "events of the swarm were not kept");
            }
        }
        for event in events {
            // Nobody listening is no failure.
            let _listeners = shared.live.send(event);
        }
    }
}

impl SwarmEventFeed {
    /// What has happened since a moment, in nanoseconds since 1970, and who hears of what follows. Reads files.
    #[must_use]
    pub fn since(self, moment: i64) -> (Vec<EventMessage>, broadcast::Receiver<EventMessage>) {
        let events = self.past.into_iter().flat_map(Past::records).map(|record| record.event);
        (events.filter(|event| event.time_nano >= moment).collect(), self.live)
    }
}

impl Archives {
    fn open(folder: &Path, member: u64) -> io::Result<Self> {
        let own = folder.join(member.to_string());
        if !own.exists() && folder.exists() {
            fs::remove_dir_all(folder)?;
        }
        fs::create_dir_all(&own)?;
        let objects = Archive::open(&own.join("objects"), SWARM_EVENT_BYTES)?;
        let tasks = Archive::open(&own.join("tasks"), TASK_EVENT_BYTES)?;
        let (mut told, mut told_at) = (0, 0);
        for record in objects.past()?.records().chain(tasks.past()?.records()) {
            (told, told_at) = (told.max(record.index), told_at.max(record.event.time_nano));
        }
        Ok(Self { objects, tasks, told, told_at })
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

/// Gives an event a time that `--since` can go on from: later than the last one's, and not that of a leader whose clock
/// was far ahead. All are nanoseconds since 1970.
fn stamp(event: &mut EventMessage, last: i64, now: i64) -> i64 {
    let credible = |time: i64| if time > now + EVENT_AHEAD_NANOS_MAX { now } else { time };
    event.time_nano = credible(event.time_nano).max(credible(last) + 1);
    event.time = event.time_nano.div_euclid(1_000_000_000);
    event.time_nano
}

/// Who has gained or lost the leadership, or the connection.
async fn manager_events(manager: &ManagerHandle, [before, after]: [&LocalStatus; 2]) -> Vec<EventMessage> {
    let mut events = Vec::new();
    for is in &after.members {
        if let Some(was) = before.members.iter().find(|was| was.member.node == is.member.node)
            && (was.is_leader, was.reachability) != (is.is_leader, is.reachability)
            && let Some(node) = manager.known_node(is.member.node).await
        {
            events.push(manager_event(&node, [was, is], now()));
        }
    }
    events
}

fn same(one: Option<&ManagerHandle>, other: Option<&ManagerHandle>) -> bool {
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
    fn times_rise_and_stay_near_the_clock() {
        let mut last = 0;
        let times = [5, 5, 3, i64::MAX, i64::MAX].map(|time_nano| {
            last = stamp(&mut EventMessage { time_nano, ..EventMessage::default() }, last, 100);
            last
        });
        assert_eq!(times, [5, 6, 7, 100, 101]);
    }

    #[tokio::test]
    async fn a_past_goes_on_after_a_restart_and_ends_with_its_swarm() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("events");
        let start = |member: u64| {
            let (live, _) = broadcast::channel(EVENTS_BEHIND);
            let board = EventBoard { shared: Arc::new(Mutex::new(Shared { archives: None, live })) };
            board.turn_to(&folder, member);
            board
        };
        let event =
            |kind: &str, time: i64| EventMessage { kind: kind.to_owned(), time_nano: time, ..EventMessage::default() };
        let board = start(1);
        board.publish(Some(7), vec![event("service", 1), event(TASK_EVENT, 2)]);
        board.publish(Some(8), vec![event(TASK_EVENT, 3)]);
        let (past, mut live) = board.subscribe().unwrap().since(2);
        assert_eq!(past, [event(TASK_EVENT, 2), event(TASK_EVENT, 3)]);

        board.publish(Some(8), vec![event("node", 4)]);
        board.publish(Some(9), vec![event("node", 5)]);
        assert_eq!(live.recv().await.unwrap(), event("node", 5), "an entry is told once");

        let board = start(1);
        board.publish(Some(9), vec![event("node", 6)]);
        let times = |board: &EventBoard| -> Vec<i64> {
            board.subscribe().unwrap().since(0).0.iter().map(|event| event.time_nano).collect()
        };
        assert_eq!(times(&board), [1, 5, 2, 3], "nor again after a restart");
        board.publish(None, vec![event("node", 4)]);
        assert_eq!(times(&board), [1, 5, 6, 2, 3], "and times go on from the last");
        let board = start(2);
        board.publish(Some(3), vec![event("node", 7)]);
        assert_eq!(times(&board), [7]);
    }
}
