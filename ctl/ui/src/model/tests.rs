//! Tests of what events mark as stale, and of what snapshots and deltas contain.

use serde_json::{Value, json};
use shoal_api::types;

use super::*;
use crate::limits::REFETCH_IDS_MAX;

fn event(kind: &str, id: &str, attributes: Value) -> EventMessage {
    let event = json!({"Type": kind, "Action": "update", "Actor": {"ID": id, "Attributes": attributes}});
    serde_json::from_value(event).unwrap()
}

fn task(id: &str, service: &str, state: TaskState, desired: TaskState) -> Task {
    Task {
        id: id.into(),
        service: service.into(),
        state,
        desired,
        ..Task::default()
    }
}

fn running(id: &str, service: &str) -> Task {
    task(id, service, TaskState::Running, TaskState::Running)
}

fn service(id: &str, mode: &str) -> Service {
    serde_json::from_value::<types::Service>(json!({"ID": id, "Spec": {"Mode": {mode: {}}}}))
        .unwrap()
        .into()
}

fn node(id: &str, role: &str) -> Node {
    let node = json!({"ID": id, "Spec": {"Role": role, "Availability": "active"}});
    serde_json::from_value::<types::Node>(node).unwrap().into()
}

fn ids(ids: &[&str]) -> Selection {
    Selection::Ids(ids.iter().map(|id| (*id).to_owned()).collect())
}

fn loaded(tasks: Vec<Task>) -> Model {
    let mut model = Model::default();
    model.set_services(
        &Selection::All,
        vec![service("web", "Replicated"), service("agent", "Global")],
    );
    model.set_tasks(&Stale::ALL.tasks, tasks, &mut Selection::All);
    model.take_delta();
    model
}

fn parse(line: &[u8]) -> Value {
    serde_json::from_slice(line).unwrap()
}

fn listed(message: &Value, kind: &str) -> Vec<Value> {
    message[kind]
        .as_array()
        .unwrap()
        .iter()
        .map(|object| object["id"].clone())
        .collect()
}

#[test]
fn only_tasks_that_should_run_or_still_run_are_kept() {
    let model = loaded(vec![
        task("ended", "web", TaskState::Failed, TaskState::Shutdown),
        task("job", "web", TaskState::Running, TaskState::Complete),
        task("done", "web", TaskState::Complete, TaskState::Complete),
        task("pending", "web", TaskState::Pending, TaskState::Running),
        task("stopping", "web", TaskState::Running, TaskState::Remove),
    ]);
    assert_eq!(
        listed(&parse(&model.snapshot(&Session::default())), "tasks"),
        ["job", "pending", "stopping"]
    );
}

#[test]
fn a_delta_has_only_what_differs_within_the_selection() {
    let mut model = loaded(["changed", "gone", "other", "same"].map(|id| running(id, "web")).into());
    let selection = TaskSelection {
        ids: ids(&["changed", "gone", "same"]),
        services: ids(&["web"]),
    };
    let tasks = || {
        vec![
            Task {
                error: "unhealthy".into(),
                ..running("changed", "web")
            },
            running("same", "web"),
        ]
    };
    let (mut services, revision) = (Selection::default(), model.revision());
    model.set_tasks(&selection, tasks(), &mut services);
    let delta = parse(&model.take_delta().unwrap());
    assert_eq!(listed(&delta, "tasks"), ["changed"]);
    assert_eq!(
        delta["removed"],
        json!({"nodes": [], "services": [], "tasks": ["gone"]})
    );
    assert_eq!((services, model.revision()), (ids(&["web"]), revision + 1));

    model.set_tasks(&selection, tasks(), &mut Selection::All);
    assert_eq!(model.take_delta(), None);
}

#[test]
fn a_flood_of_task_events_becomes_one_list_of_their_services() {
    let mut model = loaded(vec![running("a", "agent"), running("w", "web")]);
    model.observe(event("task", "w", json!({"service.id": "web"})));
    let tasks = TaskSelection {
        ids: ids(&["w"]),
        services: ids(&["web"]),
    };
    assert_eq!(
        model.stale,
        Stale {
            nodes: ids(&[]),
            services: ids(&["web"]),
            tasks
        }
    );

    (0..REFETCH_IDS_MAX).for_each(|id| model.observe(event("task", &id.to_string(), json!({"service.id": "web"}))));
    let selection = model.stale.tasks.clone();
    assert_eq!(json!(selection.filters()), json!({"service": {"web": true}}));
    model.set_tasks(&selection, Vec::new(), &mut Selection::All);
    assert_eq!(parse(&model.take_delta().unwrap())["removed"]["tasks"], json!(["w"]));
}

#[test]
fn a_change_of_node_state_marks_all_counts_and_the_global_tasks() {
    let mut model = loaded(Vec::new());
    model.observe(event("node", "one", json!({})));
    assert_eq!(
        model.stale,
        Stale {
            nodes: ids(&["one"]),
            ..Stale::default()
        }
    );
    model.observe(event("node", "one", json!({"state.new": "down"})));
    let tasks = TaskSelection {
        ids: Selection::All,
        services: ids(&["agent"]),
    };
    assert_eq!(
        model.stale,
        Stale {
            nodes: ids(&["one"]),
            services: Selection::All,
            tasks
        }
    );
}

#[test]
fn polls_cover_other_managers_and_waiting_tasks() {
    let mut model = loaded(vec![running("r", "web")]);
    model.set_nodes(&Selection::All, vec![node("one", "manager"), node("two", "worker")]);
    model.mark_polled_objects_stale();
    assert_eq!(model.stale, Stale::default());

    model.set_nodes(&ids(&["three"]), vec![node("three", "manager")]);
    let pending = task("p", "web", TaskState::Pending, TaskState::Running);
    model.set_tasks(&TaskSelection::default(), vec![pending], &mut Selection::All);
    model.mark_polled_objects_stale();
    assert_eq!(
        (model.stale.nodes, model.stale.tasks.ids),
        (ids(&["one", "three"]), ids(&["p"]))
    );
}

#[test]
fn an_event_is_in_the_snapshot_or_in_the_next_delta_but_not_in_both() {
    let mut model = loaded(Vec::new());
    model.observe(event("secret", "first", json!({})));
    model.take_delta();
    model.observe(event("secret", "second", json!({})));
    assert_eq!(
        listed(&parse(&model.snapshot(&Session::default())), "events"),
        ["first"]
    );
    assert_eq!(listed(&parse(&model.take_delta().unwrap()), "events"), ["second"]);
}

#[test]
fn polls_cover_services_with_a_canary() {
    let mut model = loaded(Vec::new());
    let mut web = service("web", "Replicated");
    web.canary = Some(types::CanaryStatus::default());
    model.set_services(&ids(&["web"]), vec![web]);
    model.mark_polled_objects_stale();
    assert_eq!(model.stale.services, ids(&["web"]));
}
