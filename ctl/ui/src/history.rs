//! Keeps the recent events that the dashboard shows. Routine events are dropped. The frequent events of tasks and
//! containers have a queue of their own, and a full history drops from the longer queue, so they cannot displace the
//! rarer events of nodes and services.

use std::collections::VecDeque;

use serde::Serialize;
use shoal_api::types::{EventMessage, StringMap};

use crate::limits::EVENTS_MAX;

#[derive(Debug, Serialize)]
pub(crate) struct Event {
    sequence: u64,
    /// In milliseconds since 1970.
    time: i64,
    #[serde(rename = "type")]
    kind: String,
    action: String,
    id: String,
    name: String,
    attributes: StringMap,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    /// The events of tasks and containers.
    frequent: VecDeque<Event>,
    rare: VecDeque<Event>,
    last_sequence: u64,
}

impl History {
    pub(crate) fn record(&mut self, event: EventMessage) {
        if is_routine(&event) {
            return;
        }
        let is_frequent = matches!(event.kind.as_str(), "task" | "container");
        let mut attributes = event.actor.attributes;
        self.last_sequence += 1;
        let queue = if is_frequent {
            &mut self.frequent
        } else {
            &mut self.rare
        };
        queue.push_back(Event {
            sequence: self.last_sequence,
            time: event.time_nano / 1_000_000,
            kind: event.kind,
            action: event.action,
            id: event.actor.id,
            name: attributes.remove("name").unwrap_or_default(),
            attributes,
        });
        if self.frequent.len() + self.rare.len() > EVENTS_MAX {
            let longer = if self.frequent.len() > self.rare.len() {
                &mut self.frequent
            } else {
                &mut self.rare
            };
            longer.pop_front();
        }
    }

    pub(crate) fn last_sequence(&self) -> u64 {
        self.last_sequence
    }

    /// Returns the events whose sequence is greater than `after` and at most `last`, oldest first.
    pub(crate) fn between(&self, after: u64, last: u64) -> Vec<&Event> {
        let all = self.frequent.iter().chain(&self.rare);
        let mut events: Vec<&Event> = all
            .filter(|event| after < event.sequence && event.sequence <= last)
            .collect();
        events.sort_by_key(|event| event.sequence);
        events
    }
}

/// Returns whether the event is left out of the history.
fn is_routine(event: &EventMessage) -> bool {
    let action = event.action.as_str();
    let attributes = &event.actor.attributes;
    match event.kind.as_str() {
        // A task passes through nine states before it runs, so only its start and its end are shown.
        "task" => !matches!(
            attributes.get("state.new").map(String::as_str),
            Some("running" | "complete" | "shutdown" | "failed" | "rejected" | "orphaned")
        ),
        // The events of a task's container are dropped, because they repeat the task's and cover only this node.
        // Of other containers, only the life cycle is shown; the events of exec would reveal commands.
        "container" => {
            attributes.contains_key("com.docker.swarm.task.id")
                || !matches!(
                    action,
                    "create" | "start" | "die" | "oom" | "pause" | "unpause" | "rename" | "destroy"
                )
        }
        _ => matches!(action, "connect" | "disconnect" | "mount" | "unmount"),
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::types::EventActor;

    use super::*;

    fn event(kind: &str, action: &str, (key, value): (&str, &str)) -> EventMessage {
        let actor = EventActor {
            id: "id".into(),
            attributes: [(key.into(), value.into())].into(),
        };
        EventMessage {
            kind: kind.into(),
            action: action.into(),
            actor,
            ..EventMessage::default()
        }
    }

    #[test]
    fn routine_events_are_dropped() {
        let mut history = History::default();
        history.record(event("task", "update", ("state.new", "preparing")));
        history.record(event("container", "exec_start: sh -c secret", ("name", "c")));
        history.record(event("container", "health_status: healthy", ("name", "c")));
        history.record(event("container", "start", ("com.docker.swarm.task.id", "t")));
        history.record(event("network", "connect", ("name", "n")));
        history.record(event("container", "die", ("name", "c")));
        history.record(event("task", "update", ("state.new", "failed")));
        let kept: Vec<_> = history
            .between(0, u64::MAX)
            .into_iter()
            .map(|event| (&*event.action, &*event.name))
            .collect();
        assert_eq!(kept, [("die", "c"), ("update", "")]);
    }

    #[test]
    fn task_events_do_not_displace_the_others() {
        let mut history = History::default();
        history.record(event("node", "update", ("state.new", "down")));
        (0..2 * EVENTS_MAX).for_each(|_| history.record(event("task", "update", ("state.new", "running"))));
        let events = history.between(0, u64::MAX);
        assert_eq!((events.len(), events[0].kind.as_str()), (EVENTS_MAX, "node"));
        assert_eq!(events.last().unwrap().sequence, history.last_sequence());
    }
}
