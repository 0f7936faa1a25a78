//! Tests what the history keeps across restarts, reboots, autolock, other swarms, a crash loop and a failing disk.

use std::fs;

use super::*;
use crate::convert::TASK_EVENT;
use crate::limits::EVENT_FILE_BYTES_VOLATILE;

struct TestRoots {
    paths: Roots,
    _directory: tempfile::TempDir,
}

impl TestRoots {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let paths = Roots {
            durable: directory.path().join("data"),
            volatile: directory.path().join("exec"),
        };
        Self {
            paths,
            _directory: directory,
        }
    }

    fn start(&self, member: u64, has_autolock: bool) -> EventBus {
        let bus = EventBus::new();
        bus.open_history(&self.paths, member, has_autolock);
        bus
    }

    fn reboot(&self) {
        shoal_fs::remove_tree(&self.paths.volatile).unwrap();
    }
}

fn event(kind: &str, time: i64) -> EventMessage {
    EventMessage {
        kind: kind.to_owned(),
        time_nano: time,
        ..EventMessage::default()
    }
}

fn times(bus: &EventBus) -> Vec<i64> {
    bus.subscribe()
        .unwrap()
        .since(0)
        .unwrap()
        .0
        .iter()
        .map(|event| event.time_nano)
        .collect()
}

#[test]
fn timestamps_increase_and_stay_near_the_clock() {
    let mut last = 0;
    let times = [5, 5, 3, i64::MAX, i64::MAX].map(|time_nano| {
        last = stamp(
            &mut EventMessage {
                time_nano,
                ..EventMessage::default()
            },
            last,
            100,
        );
        last
    });
    assert_eq!(times, [5, 6, 7, 100, 101]);
}

#[test]
fn history_survives_a_reboot_and_is_deleted_for_a_new_membership() {
    let roots = TestRoots::new();
    let bus = roots.start(1, false);
    bus.publish(Some(7), vec![event("service", 1), event(TASK_EVENT, 2)]);
    bus.publish(Some(8), vec![event(TASK_EVENT, 3)]);
    let (past, mut live) = bus.subscribe().unwrap().since(2).unwrap();
    assert_eq!(past, [event(TASK_EVENT, 2), event(TASK_EVENT, 3)]);

    bus.publish(Some(8), vec![event("node", 4)]);
    bus.publish(Some(9), vec![event("node", 5)]);
    assert_eq!(
        *live.try_recv().unwrap(),
        event("node", 5),
        "an entry is published only once"
    );

    roots.reboot();
    let bus = roots.start(1, false);
    bus.publish(Some(9), vec![event("node", 6)]);
    assert_eq!(
        times(&bus),
        [1, 5, 2, 3],
        "an entry is not published again after a restart"
    );
    bus.publish(None, vec![event("node", 4)]);
    assert_eq!(
        times(&bus),
        [1, 5, 6, 2, 3],
        "timestamps continue from the last stored one"
    );
    bus.open_history(&roots.paths, 2, false);
    bus.publish(Some(3), vec![event("node", 7)]);
    assert_eq!(times(&bus), [7]);
    bus.delete_history(&roots.paths);
    assert!(times(&bus).is_empty() && !roots.paths.durable.exists());
}

#[test]
fn autolock_moves_the_history_off_the_disk_and_back() {
    let roots = TestRoots::new();
    let bus = roots.start(1, false);
    bus.publish(Some(1), vec![event("service", 1), event(TASK_EVENT, 2)]);
    bus.open_history(&roots.paths, 1, true);
    bus.publish(Some(2), vec![event("node", 3)]);
    assert_eq!(times(&bus), [1, 3, 2]);
    assert!(!roots.paths.durable.exists());

    // Releases before format version 14 leave the same files. The first attempt to move them was interrupted.
    fs::create_dir_all(roots.paths.durable.join("1")).unwrap();
    fs::copy(
        roots.paths.volatile.join("1/tasks"),
        roots.paths.durable.join("1/tasks"),
    )
    .unwrap();
    roots.start(1, false);
    assert!(!roots.paths.volatile.exists());
    assert_eq!(times(&roots.start(1, false)), [1, 3, 2]);
}

#[test]
fn events_are_published_once_while_they_cannot_be_stored() {
    let roots = TestRoots::new();
    let bus = roots.start(1, false);
    let mut live = bus.subscribe().unwrap().live;
    for _manager_start in 0..2 {
        bus.open_history(&roots.paths, 1, false);
        fs::write(&roots.paths.durable, "not a directory").unwrap();
        bus.publish(Some(1), vec![event("node", 1)]);
        fs::remove_file(&roots.paths.durable).unwrap();
    }
    bus.publish(Some(2), vec![event("node", 2)]);
    assert_eq!(
        [live.try_recv().unwrap().time_nano, live.try_recv().unwrap().time_nano],
        [1, 2]
    );
    assert_eq!(times(&bus), [2]);
}

#[test]
fn a_crash_loop_displaces_only_its_own_events() {
    let roots = TestRoots::new();
    let bus = roots.start(1, true);
    let of_task = |service: &str, error_bytes: u64| {
        let mut event = event(TASK_EVENT, 0);
        event
            .actor
            .attributes
            .insert("service.id".to_owned(), service.to_owned());
        event
            .actor
            .attributes
            .insert("error".to_owned(), "x".repeat(error_bytes.try_into().unwrap()));
        event
    };
    bus.publish(None, vec![event("service", 1), of_task("quiet", 0)]);
    bus.publish(None, vec![of_task("crashing", 0); 1000]);
    for _ in 0..3 {
        bus.publish(None, vec![of_task("crashing", EVENT_FILE_BYTES_VOLATILE[2])]);
    }
    let times = times(&bus);
    assert!(times.starts_with(&[1, 2]) && times.ends_with(&[1005]) && !times.contains(&1002));
}
