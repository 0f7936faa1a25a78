//! Tests of which nodes a subscription requests logs from, which it reports as missing, and when it ends.

use std::sync::Arc;

use shoal_proto::model::{
    GenericResources, Id, NodeDescription, NodeSpec, NodeStatus, Role, ServiceId, TaskSpec, TaskStatus, Version,
};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn node(n: u128, state: NodeState) -> Node {
    Node {
        id: NodeId::from_random(n),
        meta: Default::default(),
        spec: NodeSpec::default(),
        role: Role::Worker,
        description: NodeDescription {
            hostname: format!("host{n}"),
            ..NodeDescription::default()
        },
        status: NodeStatus {
            state,
            message: String::new(),
            address: String::new(),
            since: Timestamp(0),
            leased_until: Timestamp(0),
            departure: None,
            was_shut_down: false,
            pressure: Default::default(),
        },
        manager: None,
        data_path_address: String::new(),
        ingress_address: None,
        attachments: Default::default(),
        has_recorded_volumes: false,
    }
}

fn task(n: u128, on: u128, state: TaskState) -> Task {
    Task {
        id: TaskId::from_random(n),
        meta: Default::default(),
        spec: Arc::new(TaskSpec::default()),
        spec_version: Version(1),
        service: ServiceId::from_random(1),
        service_name: "web".to_owned(),
        service_labels: Default::default(),
        slot: 1,
        node: Some(NodeId::from_random(on)),
        status: TaskStatus::new(state, "", Timestamp(0)),
        desired: TaskState::Running,
        host_ports: Vec::new(),
        attachments: Vec::new(),
        job_iteration: None,
        failures: 0,
        generic: GenericResources::default(),
    }
}

/// Creates a subscription in which nodes 1 and 2 are ready and run one task each.
fn two_nodes(target: LogTarget, follow: bool, now: Instant) -> SubscriptionState {
    let options = LogOptions {
        follow,
        ..LogOptions::default()
    };
    let mut state = SubscriptionState::new(target, &options, Timestamp(100), now);
    state.set_nodes([node(1, NodeState::Ready), node(2, NodeState::Ready)].iter(), now);
    state.update_task(&task(1, 1, TaskState::Running), now);
    state.update_task(&task(2, 2, TaskState::Running), now);
    state
}

fn service() -> LogTarget {
    LogTarget::Service(ServiceId::from_random(1))
}

fn id(n: u128) -> NodeId {
    NodeId::from_random(n)
}

fn request(n: u128) -> SubscriptionAction {
    SubscriptionAction::Request {
        node: id(n),
        resume: None,
    }
}

fn text(actions: &[SubscriptionAction]) -> Vec<&str> {
    let text = |action: &'_ SubscriptionAction| matches!(action, SubscriptionAction::Warn { .. });
    let warnings = actions.iter().filter(|action| text(action));
    warnings
        .map(|action| {
            if let SubscriptionAction::Warn { text, .. } = action {
                text.as_str()
            } else {
                ""
            }
        })
        .collect()
}

#[test]
fn requests_logs_until_each_node_publishes_and_ends_when_all_are_done() {
    let now = Instant::now();
    let mut state = two_nodes(service(), false, now);
    assert_eq!(state.step(now), [request(1), request(2)]);
    assert!(state.begin_publication(id(1)));
    assert!(
        !state.begin_publication(id(1)) && !state.begin_publication(id(3)),
        "a node may publish only once, and only if requested"
    );
    assert_eq!(state.next_wake(now), now + LOG_REQUEST_RETRY);
    assert_eq!(
        state.step(now + LOG_REQUEST_RETRY),
        [request(2)],
        "the first request may have been lost"
    );
    assert!(state.begin_publication(id(2)));
    state.end_publication(id(1), true, now);
    assert_eq!(state.step(now + SECOND), []);
    state.end_publication(id(2), true, now);
    assert_eq!(state.step(now + SECOND), [SubscriptionAction::End]);
}

#[test]
fn ends_immediately_without_started_tasks() {
    let now = Instant::now();
    let mut state = SubscriptionState::new(service(), &LogOptions::default(), Timestamp(0), now);
    state.update_task(&task(1, 1, TaskState::Preparing), now);
    assert_eq!(state.step(now), [SubscriptionAction::End]);
}

#[test]
fn warns_once_for_each_down_removed_or_unresponsive_node() {
    let now = Instant::now();
    let mut state = two_nodes(service(), false, now);
    state.update_node(&node(2, NodeState::Down), now);
    state.update_task(&task(3, 3, TaskState::Orphaned), now);
    let actions = state.step(now);
    assert_eq!(actions[0], request(1));
    assert_eq!(
        text(&actions),
        [
            format!("{INCOMPLETE} logs on node host2 ({}) are missing: it is down\n", id(2)),
            format!(
                "{INCOMPLETE} logs on node {} are missing: it is no longer in the swarm\n",
                id(3)
            ),
        ]
    );
    let actions = state.step(now + LOG_NODE_TIMEOUT);
    assert_eq!(
        text(&actions),
        [format!(
            "{INCOMPLETE} logs on node host1 ({}) are missing: it is not responding\n",
            id(1)
        )]
    );
    assert_eq!(actions.last(), Some(&SubscriptionAction::End));
    assert!(state.is_incomplete());
}

#[test]
fn a_removed_node_fails_only_a_request_for_its_own_task() {
    let now = Instant::now();
    for (target, is_incomplete) in [(service(), false), (LogTarget::Task(TaskId::from_random(3)), true)] {
        let mut state = SubscriptionState::new(target, &LogOptions::default(), Timestamp(0), now);
        state.update_task(&task(3, 3, TaskState::Orphaned), now);
        assert!(text(&state.step(now))[0].contains("no longer in the swarm"));
        assert_eq!(state.is_incomplete(), is_incomplete);
    }
}

#[test]
fn interrupted_publication_resumes_after_its_last_line() {
    let now = Instant::now();
    let mut state = two_nodes(service(), true, now);
    state.step(now);
    assert!(state.begin_publication(id(1)) && state.begin_publication(id(2)));
    state.record_line(id(1), TaskId::from_random(1), Timestamp(170), now);
    state.end_publication(id(1), false, now);
    let resume = LogResume {
        started_at: Timestamp(100),
        after: BTreeMap::from([(TaskId::from_random(1), Timestamp(169))]),
    };
    assert_eq!(
        state.step(now),
        [SubscriptionAction::Request {
            node: id(1),
            resume: Some(resume)
        }]
    );
    for _ in 1..LOG_ATTEMPTS {
        assert!(state.begin_publication(id(1)));
        state.end_publication(id(1), false, now);
    }
    assert!(
        text(&state.step(now))[0].contains("host1"),
        "repeated failures should produce a warning"
    );
    let later = now + LOG_NODE_RETRY;
    assert_eq!(text(&state.step(later)), [""; 0], "the warning is not repeated");
    assert!(state.begin_publication(id(1)), "the node is retried");
    assert!(!state.is_incomplete());
    let is_new = [170, 170, 171].map(|time| state.record_line(id(1), TaskId::from_random(1), Timestamp(time), later));
    assert_eq!(
        is_new,
        [false, true, true],
        "lines that share a time are neither lost nor repeated"
    );
    state.record_gap();
    assert!(state.is_incomplete());
}

#[test]
fn following_requests_logs_from_new_and_returning_nodes() {
    let now = Instant::now();
    let mut state = two_nodes(service(), true, now);
    state.set_nodes(
        [
            node(1, NodeState::Ready),
            node(2, NodeState::Down),
            node(3, NodeState::Ready),
        ]
        .iter(),
        now,
    );
    let actions = state.step(now);
    assert_eq!((&actions[0], text(&actions).len()), (&request(1), 1));
    let fresh = |n| SubscriptionAction::Request {
        node: id(n),
        resume: Some(LogResume {
            started_at: Timestamp(100),
            after: BTreeMap::new(),
        }),
    };
    state.update_task(&task(3, 3, TaskState::Assigned), now);
    assert_eq!(state.step(now), [fresh(3)], "all lines of a new task are requested");
    state.update_node(&node(2, NodeState::Ready), now);
    assert_eq!(state.step(now), [request(2)], "the original request is repeated");
}

#[test]
fn following_ends_with_the_service_after_its_last_lines() {
    let now = Instant::now();
    let mut state = two_nodes(service(), true, now);
    state.step(now);
    assert!(state.begin_publication(id(1)) && state.begin_publication(id(2)));
    state.target_removed();
    state.remove_task(TaskId::from_random(1), now);
    assert_eq!(state.step(now + SECOND * 9), [], "a task is still stopping");
    state.remove_task(TaskId::from_random(2), now + SECOND * 10);
    state.record_line(id(2), TaskId::from_random(2), Timestamp(1), now + SECOND * 10);
    assert_eq!(state.step(now + SECOND * 10), []);
    assert_eq!(state.next_wake(now + SECOND * 10), now + SECOND * 10 + LOG_SETTLE);
    assert_eq!(state.step(now + SECOND * 10 + LOG_SETTLE), [SubscriptionAction::End]);
}

#[test]
fn following_a_task_ends_with_its_publication() {
    let now = Instant::now();
    let options = LogOptions {
        follow: true,
        ..LogOptions::default()
    };
    let mut state = SubscriptionState::new(LogTarget::Task(TaskId::from_random(1)), &options, Timestamp(0), now);
    state.set_nodes([node(1, NodeState::Ready)].iter(), now);
    state.update_task(&task(1, 1, TaskState::Running), now);
    assert_eq!(state.step(now), [request(1)]);
    assert!(state.begin_publication(id(1)));
    state.end_publication(id(1), true, now);
    assert_eq!(
        state.step(now),
        [],
        "the managers do not know yet that the task has ended"
    );
    state.update_task(&task(1, 1, TaskState::Failed), now);
    assert_eq!(state.step(now), [SubscriptionAction::End]);
}

#[test]
fn following_a_finished_task_waits_for_a_silent_search() {
    let now = Instant::now();
    let options = LogOptions {
        follow: true,
        ordered: true,
        ..LogOptions::default()
    };
    let mut state = SubscriptionState::new(LogTarget::Task(TaskId::from_random(1)), &options, Timestamp(0), now);
    let mut host = node(1, NodeState::Ready);
    host.description.format_version = FormatVersion::V14;
    state.update_node(&host, now);
    state.update_task(&task(1, 1, TaskState::Failed), now);
    assert_eq!(state.step(now), [request(1)]);
    assert!(state.begin_publication(id(1)));
    let later = now + LOG_SETTLE * 600;
    assert_eq!(state.step(later), []);
    assert!(state.next_wake(later) > later);
    state.record_caught_up(id(1));
    assert_eq!(state.step(later), [SubscriptionAction::End]);
}
