//! Pausing a container and changing its limits while it runs.

use std::fs;
use std::time::Duration;

use shoal_runtime::client::KeeperError;
use shoal_runtime::failure::Failure;
use shoal_runtime::signal::Signal;
use shoal_runtime::spec::{ContainerId, ExecSpec, Resources};
use shoal_runtime::state::Event;

use crate::adoption::kill_and_replace_keeper;
use crate::fixture::{Fixture, cgroups_of};

/// Starts a container that exits with 7 on SIGTERM, and pauses it.
pub(crate) fn start_paused(fixture: &Fixture, id: &str) -> ContainerId {
    let spec = fixture.shell(id, "trap 'exit 7' TERM; sleep 1000 & echo up; wait");
    fixture.keeper.run(&spec).unwrap();
    fixture.wait_logged(&spec.id, "up");
    fixture.keeper.pause(&spec.id).unwrap();
    spec.id
}

/// Returns whether the keeper lists the container as paused, after checking that the kernel agrees.
pub(crate) fn is_paused(fixture: &Fixture, id: &ContainerId) -> bool {
    let listed = fixture
        .keeper
        .list()
        .unwrap()
        .into_iter()
        .find(|state| state.id == *id)
        .unwrap()
        .paused;
    let states = [read(fixture, id, "freezer.state"), read(fixture, id, "cgroup.freeze")];
    assert_eq!(
        states.iter().flatten().any(|state| state == "FROZEN" || state == "1"),
        listed,
        "{states:?}"
    );
    listed
}

/// Reads a file of the container's cgroup, in whichever hierarchy has it.
fn read(fixture: &Fixture, id: &ContainerId, file: &str) -> Option<String> {
    let path = cgroups_of(&format!("{}/{id}/{file}", &fixture.options.cgroup_parent[1..])).pop()?;
    Some(fs::read_to_string(path).unwrap().trim().to_owned())
}

#[test]
fn a_paused_container_can_be_unpaused_stopped_killed_and_deleted() {
    for fixture in [Fixture::new(), Fixture::on_v2()] {
        let [stopped, killed, deleted] = ["stopped", "killed", "deleted"].map(|id| start_paused(&fixture, id));
        let (keeper, exec) = (&fixture.keeper, ExecSpec::new(vec!["/bin/id".into()]));
        assert!(is_paused(&fixture, &stopped));
        assert!(matches!(
            keeper.exec(&stopped, &exec),
            Err(KeeperError::Rejected(Failure::Paused { .. }))
        ));
        keeper.unpause(&stopped).unwrap();
        assert!(!is_paused(&fixture, &stopped));
        keeper.exec(&stopped, &exec).unwrap();

        keeper.pause(&stopped).unwrap();
        keeper.stop(&stopped, None, Some(Duration::from_secs(1000))).unwrap();
        assert_eq!(fixture.wait(&stopped).code(), 7);
        assert!(matches!(
            keeper.pause(&stopped),
            Err(KeeperError::Rejected(Failure::WrongStatus { .. }))
        ));
        keeper.signal(&killed, Signal::KILL).unwrap();
        assert_eq!(fixture.wait(&killed).code(), 137);
        keeper.delete(&deleted).unwrap();
    }
}

#[test]
fn a_container_stays_paused_when_the_keeper_crashes() {
    let fixture = Fixture::new();
    let id = start_paused(&fixture, "c");
    kill_and_replace_keeper(&fixture);
    assert!(is_paused(&fixture, &id));
    fixture.keeper.unpause(&id).unwrap();
    assert!(!is_paused(&fixture, &id));
}

#[test]
fn limits_are_raised_and_lowered_and_a_failed_update_changes_nothing() {
    let fixture = Fixture::new();
    let spec = fixture.container("c", &["/bin/sleep", "1000"]);
    fixture.keeper.run(&spec).unwrap();
    let limits = || {
        fixture
            .keeper
            .stats(&spec.id)
            .map(|stats| (stats.memory_limit, stats.pids_limit))
            .unwrap()
    };
    for (mebibytes, pids, expected_pids) in [(32, 9, Some(9)), (256, -1, None), (16, 20, Some(20))] {
        let resources = Resources {
            memory: Some(mebibytes << 20),
            pids: Some(pids),
            ..Resources::default()
        };
        fixture.keeper.update(&spec.id, &resources).unwrap();
        assert_eq!(limits(), (Some(mebibytes << 20), expected_pids));
    }
    // The kernel rejects this number of processes, after the memory limit has been written.
    let impossible = Resources {
        memory: Some(512 << 20),
        pids: Some(i64::MAX),
        ..Resources::default()
    };
    let error = fixture.keeper.update(&spec.id, &impossible).unwrap_err().to_string();
    assert!(error.contains("pids.max"), "{error}");
    assert_eq!(limits(), (Some(16 << 20), Some(20)));
}

#[test]
fn an_oom_kill_is_reported_for_a_limit_that_an_update_added() {
    let fixture = Fixture::new();
    let spec = fixture.container("c", &["/bin/sleep", "1000"]);
    fixture.keeper.run(&spec).unwrap();
    let resources = Resources {
        memory: Some(16 << 20),
        memory_swap: Some(16 << 20),
        ..Resources::default()
    };
    fixture.keeper.update(&spec.id, &resources).unwrap();
    kill_and_replace_keeper(&fixture);
    fixture
        .keeper
        .exec(&spec.id, &ExecSpec::new(vec!["/bin/eat".into(), "200".into()]))
        .unwrap();
    fixture.wait_event("OOM kill", |event| {
        matches!(event, Event::OomKilled { .. }).then_some(())
    });
}

#[test]
fn the_keeper_ends_a_freeze_at_its_limit_or_when_it_is_replaced() {
    for fixture in [Fixture::new(), Fixture::on_v2()] {
        let keeper = &fixture.keeper;
        let long = Duration::from_secs(1000);
        let [limited, inherited] = ["limited", "inherited"].map(|id| start_paused(&fixture, id));
        keeper.unpause(&limited).unwrap();
        keeper.freeze(&limited, long).unwrap();
        assert!(
            !keeper
                .list()
                .unwrap()
                .iter()
                .any(|state| state.id == limited && state.paused)
        );
        keeper.thaw(&limited).unwrap();
        assert!(!is_paused(&fixture, &limited));

        // The signal is handled only after the thaw.
        keeper.freeze(&limited, Duration::from_secs(1)).unwrap();
        keeper.signal(&limited, Signal::TERM).unwrap();
        assert_eq!(fixture.wait(&limited).code(), 7);
        keeper.thaw(&limited).unwrap_err();

        keeper.unpause(&inherited).unwrap();
        keeper.freeze(&inherited, long).unwrap();
        kill_and_replace_keeper(&fixture);
        assert!(!is_paused(&fixture, &inherited));
        keeper.thaw(&inherited).unwrap_err();
    }
}
