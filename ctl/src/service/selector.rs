//! Selects the task that `service exec`, `service cp` and `service port-forward` reach.
//!
//! A reference is `SERVICE`, `SERVICE.SLOT`, `SERVICE.NODE` for a global service, a task's full name or a task's ID.
//! Service names have no dots, so the first dot ends the service. Only [`Selection::fetch`] calls the daemon.
//!
//! The part after that dot is the *suffix*. In this file, the *slot* of a global service's task is its node's hostname.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use shoal_api::types::{Node, NodeState, Service, Task, TaskState};
use shoal_client::{Client, Filters};
use shoal_console::error::Error;
use shoal_console::human::short_id;
use shoal_console::order::natural;
use shoal_syntax::reason::{ErrorCode, TaskReason};

use super::progress::is_by_node;
use super::tasks::slot_or_node;
use crate::limits::SLOTS_LISTED_MAX;

/// A running task. It is displayed as `task web.1 on node host2`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RunningTask {
    /// `SERVICE.SLOT`, or `SERVICE.HOSTNAME` in a global service.
    name: String,
    hostname: String,
    pub(super) container: String,
}

impl fmt::Display for RunningTask {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "task {} on node {}", self.name, self.hostname)
    }
}

impl RunningTask {
    /// Rewrites "No such container", whose usual hint is about the containers of the daemon's own host.
    pub(super) fn explain_missing(&self, error: Error) -> Error {
        match error {
            Error::Api {
                code: Some(ErrorCode::NoSuchContainer),
                message,
                ..
            } => Error::Task {
                message: format!("cannot reach {self}: {message}"),
                hint: "the task has probably just ended, so try again; if it is still running, connect to its node or \
                       to a manager with a current release of shoald"
                    .into(),
            },
            other => other,
        }
    }
}

/// The state of the service that a reference names.
#[derive(Debug)]
pub(super) struct Selection {
    service: Service,
    /// The slot, node or task that the reference names within the service.
    suffix: Option<String>,
    tasks: Vec<Task>,
    nodes: BTreeMap<String, Node>,
}

impl Selection {
    pub(super) async fn fetch(client: &Client, reference: &str) -> Result<Self, Error> {
        let (service, suffix) = find_service(client, reference).await?;
        let filters = Filters::from([("service".to_owned(), [(service.id.clone(), true)].into())]);
        let tasks = client.get("/tasks", "list the tasks").filters(&filters).fetch().await?;
        let nodes: Vec<Node> = client.get("/nodes", "list the nodes").fetch().await?;
        Ok(Self {
            service,
            suffix,
            tasks,
            nodes: nodes.into_iter().map(|node| (node.id.clone(), node)).collect(),
        })
    }

    /// Returns the running task with the lowest slot, or with the first hostname in a global service. A task that is
    /// being stopped, or whose node is not ready, is the last resort.
    pub(super) fn best(&self) -> Result<RunningTask, Error> {
        let with_container = self
            .referenced_tasks()
            .filter_map(|task| Some((task, container(task)?)));
        let best = with_container.min_by(|(left, _), (right, _)| self.preference(left, right));
        let Some((task, container)) = best else {
            return Err(self.unknown_slot().unwrap_or_else(|| self.not_running()));
        };
        Ok(RunningTask {
            name: format!("{}.{}", self.service.spec.name, self.slot(task)),
            hostname: self.hostname(task).to_owned(),
            container: container.to_owned(),
        })
    }

    /// Orders tasks from the best to the worst. Of two in the same slot, the newer is better.
    fn preference(&self, left: &Task, right: &Task) -> Ordering {
        let ready_node_first = self.is_node_ready(right).cmp(&self.is_node_ready(left));
        let wanted_first = is_wanted(right).cmp(&is_wanted(left));
        ready_node_first
            .then(wanted_first)
            .then_with(|| natural(&self.slot(left), &self.slot(right)))
            .then_with(|| right.created_at.cmp(&left.created_at))
            .then_with(|| left.id.cmp(&right.id))
    }

    /// Like [`Self::best`], for a copy into a task: fails if the reference also names other replicas, running or not.
    pub(super) fn only(&self) -> Result<RunningTask, Error> {
        let best = self.best()?;
        let slots = self.slots(self.referenced_tasks().filter(|task| is_wanted(task)));
        if self.suffix.is_some() || slots.len() <= 1 {
            return Ok(best);
        }
        Err(Error::usage(
            format!(
                "service {} has {} tasks, and a copy reaches only one",
                self.service.spec.name,
                slots.len()
            ),
            format!(
                "name the task, such as {}; to give a file to every task, use a config or a secret",
                best.name
            ),
        ))
    }

    /// Returns the best task of each slot that the reference names. Fails if one of them does not run. This overwrites
    /// the suffix to select each slot in turn, so the selection must not be used afterwards.
    pub(super) fn each(&mut self) -> Result<Vec<RunningTask>, Error> {
        let mut tasks = vec![self.best()?];
        for slot in self.slots(self.referenced_tasks().filter(|task| is_wanted(task))) {
            self.suffix = Some(slot);
            let task = self.best()?;
            // The best task overall is already in the list.
            if task != tasks[0] {
                tasks.push(task);
            }
        }
        Ok(tasks)
    }

    /// Returns whether a task that was selected earlier still runs, is meant to, and has a ready node.
    pub(super) fn is_available(&self, earlier: &RunningTask) -> bool {
        let is_earlier = |task: &&Task| container(task) == Some(earlier.container.as_str());
        self.tasks
            .iter()
            .find(is_earlier)
            .is_some_and(|task| is_wanted(task) && self.is_node_ready(task))
    }

    /// Returns the tasks that the reference names, in any state.
    fn referenced_tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter().filter(|task| {
            self.suffix
                .as_deref()
                .is_none_or(|suffix| self.has_suffix(task, suffix))
        })
    }

    /// Returns whether a suffix names the task: by its slot, by its ID, as `SLOT.ID` from its full name or, in a global
    /// service, by its node's name or ID.
    fn has_suffix(&self, task: &Task, suffix: &str) -> bool {
        let is_id = |text: &str, id: &str| text == id || text == short_id(id);
        let position = slot_or_node(task, Some(&self.service.spec.mode));
        let is_full_name = suffix
            .split_once('.')
            .is_some_and(|(first, id)| first == position && is_id(id, &task.id));
        let has_node_name = self
            .nodes
            .get(&task.node_id)
            .is_some_and(|node| node.spec.name == suffix);
        let names_node = is_id(suffix, &task.node_id) || has_node_name;
        let names_global_task = self.is_global() && names_node;
        suffix == self.slot(task) || suffix == task.id || is_full_name || names_global_task
    }

    fn is_global(&self) -> bool {
        is_by_node(&self.service.spec.mode)
    }

    /// Returns a task's slot, or its node's hostname in a global service.
    fn slot(&self, task: &Task) -> String {
        if self.is_global() {
            self.hostname(task).to_owned()
        } else {
            task.slot.to_string()
        }
    }

    /// Returns the distinct slots of `tasks`, in order.
    fn slots<'a>(&self, tasks: impl Iterator<Item = &'a Task>) -> Vec<String> {
        let mut slots: Vec<String> = tasks.map(|task| self.slot(task)).collect();
        slots.sort_by(|left, right| natural(left, right));
        slots.dedup();
        slots
    }

    fn hostname<'a>(&'a self, task: &'a Task) -> &'a str {
        self.nodes
            .get(&task.node_id)
            .map_or(&task.node_id, |node| &node.description.hostname)
    }

    fn is_node_ready(&self, task: &Task) -> bool {
        self.nodes
            .get(&task.node_id)
            .is_some_and(|node| node.status.state == NodeState::Ready)
    }

    /// Returns the error for a suffix that no task has ever had.
    fn unknown_slot(&self) -> Option<Error> {
        let suffix = self.suffix.as_ref()?;
        if self.referenced_tasks().next().is_some() {
            return None;
        }
        let name = &self.service.spec.name;
        let mut slots = self.slots(self.tasks.iter().filter(|task| is_wanted(task)));
        let omitted = slots.len().saturating_sub(SLOTS_LISTED_MAX);
        slots.truncate(SLOTS_LISTED_MAX);
        let more = if omitted > 0 {
            format!(" and {omitted} more")
        } else {
            String::new()
        };
        let existing = if slots.is_empty() {
            "has no current task".to_owned()
        } else if self.is_global() {
            format!("has tasks on {}{more}", slots.join(", "))
        } else {
            format!("has the slots {}{more}", slots.join(", "))
        };
        Some(Error::Task {
            message: format!("no such task: {name}.{suffix}: service {name} {existing}"),
            hint: format!("`shoal service ps {name}` lists its tasks"),
        })
    }

    fn not_running(&self) -> Error {
        let name = &self.service.spec.name;
        let mut counts = BTreeMap::new();
        for task in self.referenced_tasks() {
            *counts.entry(task.status.state).or_insert(0) += 1;
        }
        let states: Vec<String> = counts
            .iter()
            .map(|(state, count)| format!("{count} {}", state.as_str()))
            .collect();
        let states = if states.is_empty() {
            String::new()
        } else {
            format!(" ({})", states.join(", "))
        };
        let message = match &self.suffix {
            Some(suffix) => format!("task {name}.{suffix} is not running{states}"),
            None => format!("service {name} has no running task{states}"),
        };
        Error::Task {
            message,
            hint: format!("`shoal explain {name}` shows why"),
        }
    }
}

/// Returns the service that a reference names, and the suffix. If the reference is a task's ID, the suffix is that
/// task's full ID.
async fn find_service(client: &Client, reference: &str) -> Result<(Service, Option<String>), Error> {
    let (name, suffix) = match reference.split_once('.') {
        Some((name, suffix)) => (name, Some(suffix)),
        None => (reference, None),
    };
    if name.is_empty() || suffix == Some("") {
        return Err(Error::usage(
            format!("invalid task {reference:?}"),
            "write SERVICE, SERVICE.SLOT or a task's ID",
        ));
    }
    match shoal_client::services::fetch(client, name).await {
        Ok(service) => Ok((service, suffix.map(str::to_owned))),
        Err(Error::Api { status: 404, .. }) if suffix.is_none() => {
            let task = client
                .get(format!("/tasks/{name}"), "find the service or task")
                .fetch::<Task>()
                .await;
            let task = task.map_err(|error| error.or_no_such("task or service", name))?;
            let service = shoal_client::services::fetch(client, &task.service_id).await?;
            Ok((service, Some(task.id)))
        }
        Err(error) => Err(error.or_no_such("service", name)),
    }
}

/// Returns the ID of a task's container while that runs. A task with Compose's life cycle can stay `Starting` while its
/// container runs but is not ready or healthy, and such a container counts too.
fn container(task: &Task) -> Option<&str> {
    let runs_unready = task.status.state == TaskState::Starting
        && matches!(task.status.reason, Some(TaskReason::NotReady | TaskReason::Unhealthy));
    if task.status.state != TaskState::Running && !runs_unready {
        return None;
    }
    let status = task.status.container_status.as_ref()?;
    Some(status.container_id.as_str()).filter(|id| !id.is_empty())
}

/// Returns whether a task has not ended and is not being stopped. The desired state of a job's task is `complete`.
fn is_wanted(task: &Task) -> bool {
    task.desired_state <= TaskState::Complete && task.status.state <= TaskState::Running
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// A task's ID, which is also its container's, and its slot, node, state and desired state.
    type Entry<'a> = (&'a str, u64, &'a str, &'a str, &'a str);

    fn selection(mode: &str, suffix: Option<&str>, entries: &[Entry<'_>]) -> Selection {
        let task = |(id, slot, node, state, desired): &Entry<'_>| {
            let status = json!({"State": state, "ContainerStatus": {"ContainerID": id}});
            from_value(json!({"ID": id, "Slot": slot, "NodeID": node, "Status": status, "DesiredState": desired}))
                .unwrap()
        };
        let node = |(id, hostname, state): (&str, &str, NodeState)| {
            let mut node = Node {
                id: id.into(),
                ..Node::default()
            };
            (node.description.hostname, node.status.state) = (hostname.into(), state);
            (id.to_owned(), node)
        };
        let nodes = [
            ("n1", "host10.example", NodeState::Ready),
            ("n2", "host2", NodeState::Ready),
            ("n3", "host1", NodeState::Down),
        ];
        Selection {
            service: from_value(json!({"Spec": {"Name": "web", "Mode": {mode: {}}}})).unwrap(),
            suffix: suffix.map(str::to_owned),
            tasks: entries.iter().map(task).collect(),
            nodes: nodes.map(node).into(),
        }
    }

    /// Returns the selected container, or the error.
    fn best(mode: &str, suffix: Option<&str>, entries: &[Entry<'_>]) -> String {
        selection(mode, suffix, entries)
            .best()
            .map_or_else(|error| error.report(), |task| task.container)
    }

    const REPLICAS: [Entry<'static>; 6] = [
        ("ten", 10, "n1", "running", "running"),
        ("lost", 1, "n3", "running", "running"),
        ("stopping", 2, "n1", "running", "shutdown"),
        ("failed", 3, "n1", "failed", "shutdown"),
        ("waiting", 3, "n1", "ready", "ready"),
        ("abcdefghijklmnop", 4, "n2", "running", "running"),
    ];

    #[test]
    fn a_service_selects_its_lowest_slot_that_is_available() {
        assert_eq!(best("Replicated", None, &REPLICAS), "abcdefghijklmnop");
        assert_eq!(best("Replicated", None, &REPLICAS[1..5]), "stopping");
        let start_first = [
            ("a", 1, "n1", "running", "shutdown"),
            ("b", 1, "n2", "running", "running"),
        ];
        assert_eq!(best("Replicated", Some("1"), &start_first), "b");
        let job = [
            ("a", 1, "n1", "running", "complete"),
            ("b", 0, "n2", "running", "complete"),
        ];
        assert_eq!(
            [
                best("ReplicatedJob", None, &job),
                best("ReplicatedJob", Some("0"), &job)
            ],
            ["b", "b"]
        );
    }

    #[test]
    fn a_suffix_is_a_slot_or_a_task() {
        for suffix in ["4", "4.abcdefghijklmnop", "4.abcdefghijkl", "abcdefghijklmnop"] {
            assert_eq!(
                best("Replicated", Some(suffix), &REPLICAS),
                "abcdefghijklmnop",
                "{suffix}"
            );
        }
        assert_eq!(best("Replicated", Some("1"), &REPLICAS), "lost");
        assert!(best("Replicated", Some("4.ten"), &REPLICAS).contains("no such task"));
    }

    #[test]
    fn a_global_service_is_selected_by_node() {
        let tasks = [("a", "n1"), ("b", "n2"), ("c", "n3")].map(|(id, node)| (id, 0, node, "running", "running"));
        assert_eq!(
            selection("Global", None, &tasks).best().unwrap().to_string(),
            "task web.host2 on node host2"
        );
        for suffix in ["host10.example", "n1", "n1.a"] {
            assert_eq!(best("Global", Some(suffix), &tasks), "a", "{suffix}");
        }
        assert!(best("Global", Some("0"), &tasks).contains("has tasks on host1, host2, host10.example\n"));
    }

    #[test]
    fn errors_list_the_states_or_the_slots() {
        assert_eq!(
            best("Replicated", None, &REPLICAS[3..5]),
            "error: service web has no running task (1 ready, 1 failed)\nhint: `shoal explain web` shows why\n"
        );
        assert!(best("Replicated", None, &[]).starts_with("error: service web has no running task\n"));
        assert!(best("Replicated", Some("3"), &REPLICAS).contains("task web.3 is not running (1 ready, 1 failed)"));
        assert!(best("Replicated", Some("7"), &REPLICAS).contains("web.7: service web has the slots 1, 3, 4, 10\n"));
        let many: Vec<_> = (1..=25).map(|slot| ("t", slot, "n1", "running", "running")).collect();
        assert!(best("Replicated", Some("26"), &many).contains("19, 20 and 5 more\n"));
    }

    #[test]
    fn a_copy_needs_a_slot_even_if_only_one_of_the_replicas_runs() {
        let error = selection("Replicated", None, &REPLICAS[3..])
            .only()
            .unwrap_err()
            .report();
        assert!(
            error.contains("service web has 2 tasks") && error.contains("such as web.4;"),
            "{error}"
        );
        assert!(selection("Replicated", Some("4"), &REPLICAS).only().is_ok());
        let history = [
            ("a", 2, "n1", "shutdown", "shutdown"),
            ("b", 1, "n2", "running", "running"),
        ];
        assert_eq!(selection("Replicated", None, &history).only().unwrap().container, "b");
    }

    #[test]
    fn an_earlier_task_is_available_until_it_is_stopped_or_its_node_is_lost() {
        let now = selection("Replicated", None, &REPLICAS);
        let is_available = |id: &str| {
            now.is_available(&RunningTask {
                name: String::new(),
                hostname: String::new(),
                container: id.into(),
            })
        };
        assert_eq!(
            ["ten", "lost", "stopping", "failed", "gone"].map(is_available),
            [true, false, false, false, false]
        );
    }
}
