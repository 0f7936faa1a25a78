//! The dashboard's copy of the swarm: nodes, services, tasks and recent events. It does no I/O.
//!
//! An event only marks objects as stale; their new state always comes from a list request. The model remembers which
//! objects differ afterwards, so that a delta holds nothing else.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Serialize;
use shoal_api::types::{EventMessage, NodeRole, TaskState, User};

use crate::history::{Event, History};
use crate::limits::POLLED_TASKS_MAX;
use crate::stale::{Selection, Stale, TaskSelection};
use crate::view::{Mode, Node, Service, Session, Task, json_line};

#[derive(Debug, Default)]
pub(crate) struct Model {
    nodes: Table<Node>,
    services: Table<Service>,
    tasks: Table<Task>,
    history: History,
    /// The sequence number of the last event that was sent in a delta.
    sent_sequence: u64,
    revision: u64,
    pub(crate) stale: Stale,
    pub(crate) user: User,
    /// The time of the newest event, in nanoseconds since the Unix epoch.
    pub(crate) last_event_time: Option<i64>,
    /// Whether the swarm has been read completely at least once.
    pub(crate) is_loaded: bool,
    /// The reason why the daemon cannot be read.
    pub(crate) error: Option<String>,
}

#[derive(Debug)]
struct Table<T> {
    objects: BTreeMap<String, T>,
    /// The objects that were added, changed or removed since the last delta.
    changed: BTreeSet<String>,
}

struct TableDelta<'a, T> {
    changed: Vec<&'a T>,
    /// The IDs of the removed objects.
    removed: Vec<String>,
}

/// One line of the stream to a browser.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Message<'a> {
    Snapshot {
        session: &'a Session,
        user: &'a User,
        #[serde(flatten)]
        objects: Objects<'a>,
    },
    Delta {
        removed: Removed,
        #[serde(flatten)]
        objects: Objects<'a>,
    },
    Status {
        error: Option<&'a str>,
    },
}

#[derive(Serialize)]
struct Objects<'a> {
    nodes: Vec<&'a Node>,
    services: Vec<&'a Service>,
    tasks: Vec<&'a Task>,
    events: Vec<&'a Event>,
}

#[derive(Serialize)]
struct Removed {
    nodes: Vec<String>,
    services: Vec<String>,
    tasks: Vec<String>,
}

impl Model {
    /// Records an event, and marks the objects that it may have changed.
    pub(crate) fn observe(&mut self, event: EventMessage) {
        let id = &event.actor.id;
        let attributes = &event.actor.attributes;
        match (event.kind.as_str(), attributes.get("service.id")) {
            ("node", _) => {
                self.stale.nodes.insert(id);
                if attributes.contains_key("state.new") || event.action == "remove" {
                    self.mark_node_dependents();
                }
            }
            ("service", _) => self.stale.services.insert(id),
            ("task", Some(service)) => {
                self.stale.tasks.insert(id, service);
                self.stale.services.insert(service);
            }
            _ => {}
        }
        self.last_event_time = self.last_event_time.max(Some(event.time_nano));
        self.history.record(event);
    }

    /// Marks what changes together with a node's state, for which the daemon sends no events. All services are marked,
    /// because tasks on a down node do not count as running. So are the tasks of global services, because those on a
    /// down node are shown as orphaned.
    fn mark_node_dependents(&mut self) {
        self.stale.services = Selection::All;
        for service in self.services.all().filter(|service| service.mode == Mode::Global) {
            self.stale.tasks.ids = Selection::All;
            self.stale.tasks.services.insert(&service.id);
        }
    }

    /// Marks the objects that can change without an event, and must therefore be polled: the managers, for their
    /// reachability; services with a canary, for its status; and the newest tasks that are not running yet, for their
    /// error and readiness.
    pub(crate) fn mark_polled_objects_stale(&mut self) {
        let managers: Vec<&Node> = self.nodes.all().filter(|node| node.role == NodeRole::Manager).collect();
        if managers.len() > 1 {
            for node in managers {
                self.stale.nodes.insert(&node.id);
            }
        }
        for service in self.services.all().filter(|service| service.canary.is_some()) {
            self.stale.services.insert(&service.id);
        }
        let mut waiting: Vec<&Task> = self
            .tasks
            .all()
            .filter(|task| task.state < TaskState::Running)
            .collect();
        waiting.sort_by_key(|task| Reverse(task.since));
        for task in waiting.into_iter().take(POLLED_TASKS_MAX) {
            self.stale.tasks.insert(&task.id, &task.service);
        }
    }

    /// Stores the response to a list request for `selection`. A selected node that is not in `nodes` is removed.
    pub(crate) fn set_nodes(&mut self, selection: &Selection, nodes: Vec<Node>) {
        self.nodes.replace(
            |node| selection.contains(&node.id),
            nodes.into_iter().map(|node| (node.id.clone(), node)),
        );
    }

    /// Like [`Self::set_nodes`], for services.
    pub(crate) fn set_services(&mut self, selection: &Selection, services: Vec<Service>) {
        let listed = services.into_iter().map(|service| (service.id.clone(), service));
        self.services.replace(|service| selection.contains(&service.id), listed);
    }

    /// Like [`Self::set_nodes`], for the tasks that should run or still run. Adds the services of changed tasks
    /// to `services`, because their counts may have changed too.
    pub(crate) fn set_tasks(&mut self, selection: &TaskSelection, tasks: Vec<Task>, services: &mut Selection) {
        let kept = tasks
            .into_iter()
            .filter(|task| task.state <= TaskState::Running || task.desired <= TaskState::Running);
        let is_selected = |task: &Task| selection.ids.contains(&task.id) && selection.services.contains(&task.service);
        self.tasks
            .replace(is_selected, kept.map(|task| (task.id.clone(), task)));
        let changed = self.tasks.changed.iter().filter_map(|id| self.tasks.objects.get(id));
        for task in changed {
            services.insert(&task.service);
        }
    }

    /// Returns a number that increases whenever a node, service or task has changed.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Counts the current tasks of a service, and the completed ones of a job.
    pub(crate) fn count_tasks(&self, service: &str) -> usize {
        let completed = self
            .services
            .objects
            .get(service)
            .map_or(0, |service| service.completed);
        let current = self.tasks.all().filter(|task| task.service == service).count();
        current + completed as usize
    }

    /// Returns the names of a stack's services.
    pub(crate) fn services_of(&self, stack: &str) -> Vec<String> {
        self.services
            .all()
            .filter(|service| service.stack == stack)
            .map(|service| service.name.clone())
            .collect()
    }

    /// Encodes the whole model, except for the events that the next delta will have.
    pub(crate) fn snapshot(&self, session: &Session) -> Bytes {
        let objects = Objects {
            nodes: self.nodes.all().collect(),
            services: self.services.all().collect(),
            tasks: self.tasks.all().collect(),
            events: self.history.between(0, self.sent_sequence),
        };
        json_line(&Message::Snapshot {
            session,
            user: &self.user,
            objects,
        })
    }

    /// Encodes the changes since the last delta, if there are any.
    pub(crate) fn take_delta(&mut self) -> Option<Bytes> {
        let has_changed_objects =
            !self.nodes.changed.is_empty() || !self.services.changed.is_empty() || !self.tasks.changed.is_empty();
        let previously_sent = self.sent_sequence;
        self.sent_sequence = self.history.last_sequence();
        if !has_changed_objects && previously_sent == self.sent_sequence {
            return None;
        }
        if has_changed_objects {
            self.revision += 1;
        }
        let nodes = self.nodes.take();
        let services = self.services.take();
        let tasks = self.tasks.take();
        let events = self.history.between(previously_sent, self.sent_sequence);
        Some(json_line(&Message::Delta {
            removed: Removed {
                nodes: nodes.removed,
                services: services.removed,
                tasks: tasks.removed,
            },
            objects: Objects {
                nodes: nodes.changed,
                services: services.changed,
                tasks: tasks.changed,
                events,
            },
        }))
    }

    pub(crate) fn status(&self) -> Bytes {
        json_line(&Message::Status {
            error: self.error.as_deref(),
        })
    }
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self {
            objects: BTreeMap::new(),
            changed: BTreeSet::new(),
        }
    }
}

impl<T: PartialEq> Table<T> {
    fn all(&self) -> impl Iterator<Item = &T> {
        self.objects.values()
    }

    /// Stores the listed objects, and removes the selected ones that are not listed.
    fn replace(&mut self, is_selected: impl Fn(&T) -> bool, listed: impl Iterator<Item = (String, T)>) {
        let listed: BTreeMap<String, T> = listed.collect();
        self.objects.retain(|id, object| {
            let is_removed = is_selected(object) && !listed.contains_key(id);
            if is_removed {
                self.changed.insert(id.clone());
            }
            !is_removed
        });
        for (id, object) in listed {
            if self.objects.get(&id) != Some(&object) {
                self.changed.insert(id.clone());
                self.objects.insert(id, object);
            }
        }
    }

    /// Returns the changed objects and the IDs of the removed ones, and forgets that they changed.
    fn take(&mut self) -> TableDelta<'_, T> {
        let mut changed = Vec::new();
        let mut removed = Vec::new();
        for id in std::mem::take(&mut self.changed) {
            match self.objects.get(&id) {
                Some(object) => changed.push(object),
                None => removed.push(id),
            }
        }
        TableDelta { changed, removed }
    }
}

#[cfg(test)]
mod tests;
