//! Tests that convert change sets and compare the resulting events as text.

use std::sync::Arc;

use shoal_proto::model::{
    Availability, Id, NodeId, NodeState, Role, SecretOrConfigId, SecretOrConfigKind, SecretOrConfigSpec, ServiceMode,
    UpdateStatus,
};

use super::*;
use crate::convert::testing::{node, service, task, volume_record};

const NOW: Timestamp = Timestamp(9_000_000_000);

fn difference<T>(before: Option<T>, after: Option<T>) -> Difference<T> {
    Difference {
        before: before.map(Arc::new),
        after: after.map(Arc::new),
    }
}

fn lines(changes: Vec<Change>, resynced: bool) -> Vec<String> {
    let events = swarm_events(
        &ChangeSet {
            index: 1,
            resynced,
            authors: Vec::new(),
            changes,
        },
        NOW,
    );
    let line = |event: EventMessage| {
        assert_eq!(
            (event.scope.as_str(), event.time_nano),
            ("swarm", event.time * 1_000_000_000)
        );
        let attributes: Vec<String> = event
            .actor
            .attributes
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        let short = event.actor.id.trim_start_matches('0');
        format!(
            "{} {} {} {short} ({})",
            event.time,
            event.kind,
            event.action,
            attributes.join(", ")
        )
    };
    events.into_iter().map(line).collect()
}

fn secret() -> SecretOrConfig {
    let meta = Meta {
        created_at: Timestamp(3_000_000_000),
        ..Meta::default()
    };
    let spec = SecretOrConfigSpec {
        name: "key".to_owned(),
        ..SecretOrConfigSpec::default()
    };
    SecretOrConfig {
        id: SecretOrConfigId::from_random(7),
        meta,
        kind: SecretOrConfigKind::Secret,
        spec,
        is_manual: false,
    }
}

#[test]
fn create_update_and_remove_produce_events() {
    let mut updated = service();
    updated.spec.task.container.image = "web:2".to_owned();
    updated.spec.mode = ServiceMode::Replicated { replicas: 5 };
    let started_at = Timestamp(0);
    let status = |state| {
        Some(UpdateStatus {
            lagging_since: None,
            stored_cause: None,
            skips_tasks: false,
            abandoned_image: String::new(),
            state,
            started_at,
            completed_at: None,
            message: String::new(),
            pending_reason: String::new(),
            stopped_first: String::new(),
        })
    };
    updated.update_status = status(UpdateState::Updating);
    let mut back = updated.clone();
    back.update_status = status(UpdateState::RollbackStarted);
    let mut drained = node();
    drained.spec.availability = Availability::Drain;
    drained.status.state = NodeState::Down;
    drained.role = Role::Manager;
    let changes = vec![
        Change::Service(difference(None, Some(service()))),
        Change::Service(difference(Some(service()), Some(updated.clone()))),
        Change::Service(difference(Some(updated), Some(back))),
        Change::Service(difference(Some(service()), None)),
        Change::SecretOrConfig(difference(None, Some(secret()))),
        Change::Node(difference(None, Some(node()))),
        Change::Node(difference(Some(node()), Some(drained))),
    ];
    assert_eq!(
        lines(changes, false),
        [
            "1 service create 2 (name=web, tier=front)",
            "2 service update 2 (image.new=web:2, image.old=web:1, name=web, replicas.new=5, replicas.old=1, tier=front, \
             updatestate.new=updating)",
            "2 service update 2 (name=web, tier=front, updatestate.new=rollback_started, updatestate.old=updating)",
            "9 service remove 2 (name=web, tier=front)",
            "3 secret create 7 (name=key)",
            "1 node create 1 (name=host1)",
            "2 node update 1 (availability.new=drain, availability.old=active, name=host1, role.new=manager, \
             role.old=worker, state.new=down, state.old=ready)",
        ]
    );
}

#[test]
fn only_task_transitions_produce_events() {
    let one = task(TaskState::Starting);
    let two = task(TaskState::Running);
    let name = one.name();
    let service = one.service;
    let node = NodeId::from_random(1);
    let changes = vec![
        Change::Task(difference(Some(one.clone()), Some(one.clone()))),
        Change::Task(difference(Some(one), Some(two))),
    ];
    let expected = format!(
        "2 task update 3 (name={name}, node.id={node}, service=web, service.id={service}, state=running, state.new=running, \
         state.old=starting)"
    );
    assert_eq!(lines(changes, false), [expected]);
}

#[test]
fn snapshot_restore_produces_no_events() {
    assert_eq!(lines(vec![Change::Node(difference(None, Some(node())))], true), [""; 0]);
}

#[test]
fn a_volume_record_has_events_only_when_its_copy_is_left_behind_or_that_ends() {
    let current = volume_record();
    let left = VolumeRecord {
        is_current: false,
        ..volume_record()
    };
    let unwritten = VolumeRecord {
        is_written: false,
        ..left.clone()
    };
    let events = |before: Option<&VolumeRecord>, after: Option<&VolumeRecord>| {
        lines(
            vec![Change::VolumeRecord(difference(before.cloned(), after.cloned()))],
            false,
        )
    };
    let copy = format!("name=data, node=host1, node.id={}", node().id);
    let user = format!("service=web, service.id={}, slot=1", service().id);
    let started = format!("0 volume left_behind data ({copy}, {user})");
    assert_eq!(events(Some(&current), Some(&left)), [started.as_str()]);
    assert_eq!(events(None, Some(&left)), [started]);
    let returned = format!("0 volume resolved data ({copy}, outcome=current, {user})");
    assert_eq!(events(Some(&left), Some(&current)), [returned]);
    assert_eq!(
        events(Some(&left), None),
        [format!("9 volume resolved data ({copy}, outcome=dropped, {user})")]
    );
    for (before, after) in [
        (None, Some(&current)),
        (Some(&current), None),
        (Some(&current), Some(&unwritten)),
        (Some(&left), Some(&left)),
    ] {
        assert_eq!(events(before, after), [""; 0]);
    }
}
