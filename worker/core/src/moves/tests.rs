//! Tests what a node does with a move after a restart, a failure, or a leader that does not know the move.

use std::time::Duration;

use shoal_proto::model::{Id, MoveSubject, ServiceId};

use super::*;

const NOW: Timestamp = Timestamp(1);

fn id() -> MoveId {
    MoveId::from_random(1)
}

fn subject() -> MoveSubject {
    MoveSubject::Container {
        id: "c".to_owned(),
        name: "db".to_owned(),
    }
}

/// Returns the moves of a node that has restarted with a record and opened a session.
fn restarted(stage: MoveStage) -> Moves {
    let mut moves = Moves::default();
    let found = MoveInput::Found(vec![MoveRecord {
        id: id(),
        subject: subject(),
        stage,
    }]);
    moves.handle(found, NOW, &CoreLimits::default());
    moves.observe_session(&Input::SessionUp);
    moves
}

fn assign(moves: &mut Moves, phase: MovePhase) {
    let [source, target] = [1, 2].map(NodeId::from_random);
    let source_address = String::new();
    let assignment = MoveAssignment {
        id: id(),
        subject: subject(),
        source,
        target,
        phase,
        source_address,
        task: None,
        other_tasks: Vec::new(),
        confinement: None,
    };
    moves.assign(target, true, [(id(), Some(Arc::new(assignment)))].into());
}

/// Answers every step with `result`, and returns the steps.
fn run(moves: &mut Moves, now: Timestamp, result: &Result<(), String>) -> Vec<String> {
    let mut steps = Vec::new();
    while let Some(Action::Move { id, step }) = moves.step(now, |_| false).pop() {
        steps.push(step.to_string());
        moves.handle(
            MoveInput::Done {
                id,
                result: result.clone(),
            },
            now,
            &CoreLimits::default(),
        );
    }
    steps
}

#[test]
fn a_restarted_node_acts_on_its_record_and_the_phase() {
    let cases: [(MoveStage, MovePhase, &[&str]); 9] = [
        (MoveStage::Fenced, MovePhase::Stopping, &[]),
        (MoveStage::Fenced, MovePhase::Committed, &[]),
        (MoveStage::Fenced, MovePhase::Started, &["drop the old copy"]),
        (MoveStage::Fenced, MovePhase::Aborted, &["release and restart"]),
        (MoveStage::Staging, MovePhase::Copying, &[]),
        (MoveStage::Staging, MovePhase::Committed, &[]),
        (MoveStage::Verified, MovePhase::Committed, &["publish", "start"]),
        (MoveStage::Verified, MovePhase::Aborted, &["discard the staging"]),
        (MoveStage::Published, MovePhase::Committed, &["start"]),
    ];
    for (stage, phase, expected) in cases {
        let mut moves = restarted(stage);
        assign(&mut moves, phase);
        assert_eq!(run(&mut moves, NOW, &Ok(())), expected, "{stage:?} in {phase:?}");
    }
}

#[test]
fn an_unknown_move_keeps_its_data_and_waits_for_a_confirmed_leader() {
    let cases: [(MoveStage, &[&str]); 3] = [
        (MoveStage::Fenced, &["release"]),
        (MoveStage::Staging, &["discard the staging"]),
        (MoveStage::Verified, &["publish", "discard the staging"]),
    ];
    for (stage, expected) in cases {
        let mut moves = restarted(stage);
        moves.assign(NodeId::from_random(1), true, BTreeMap::new());
        assert_eq!(run(&mut moves, NOW, &Ok(())), [""; 0]);
        assert!(moves.needs_confirmation());
        moves.observe_session(&Input::LeaseRenewed { number: 1 });
        assert_eq!(run(&mut moves, NOW, &Ok(())), expected, "{stage:?}");
        assert_eq!(
            moves.report(),
            None,
            "a leader of an earlier release cannot read the report"
        );
    }
}

#[test]
fn a_record_may_be_found_after_its_move_is_assigned() {
    let mut moves = Moves::default();
    assign(&mut moves, MovePhase::Committed);
    let found = vec![MoveRecord {
        id: id(),
        subject: subject(),
        stage: MoveStage::Verified,
    }];
    moves.handle(MoveInput::Found(found), NOW, &CoreLimits::default());
    assert_eq!(run(&mut moves, NOW, &Ok(())), ["publish", "start"]);
}

#[test]
fn a_failed_start_is_reported_and_retried() {
    let mut moves = restarted(MoveStage::Published);
    assign(&mut moves, MovePhase::Committed);
    assert_eq!(run(&mut moves, NOW, &Err("port 80 is in use".to_owned())), ["start"]);
    let report = moves.machines[&id()].report();
    assert_eq!(
        (report.completed, report.error.as_deref()),
        (Some(MovePhase::Stopping), Some("port 80 is in use"))
    );
    let later = NOW + Duration::from_secs(1);
    assert_eq!(moves.wake(NOW), Some(later));
    assert_eq!(run(&mut moves, later, &Ok(())), ["start"]);
    let report = moves.machines[&id()].report();
    assert_eq!((report.completed, report.error), (Some(MovePhase::Committed), None));
}

#[test]
fn an_abort_cancels_the_transfer_before_it_discards_the_staging() {
    let mut moves = Moves::default();
    assign(&mut moves, MovePhase::Copying);
    assert!(matches!(
        moves.step(NOW, |_| false)[..],
        [Action::Move {
            step: MoveStep::Receive(_),
            ..
        }]
    ));
    assign(&mut moves, MovePhase::Aborted);
    assert_eq!(
        moves.step(NOW, |_| false),
        [Action::Move {
            id: id(),
            step: MoveStep::Cancel
        }]
    );
    assert_eq!(moves.step(NOW, |_| false), []);
    moves.handle(
        MoveInput::Done {
            id: id(),
            result: Err("cancelled".to_owned()),
        },
        NOW,
        &CoreLimits::default(),
    );
    assert_eq!(run(&mut moves, NOW, &Ok(())), ["discard the staging"]);
    assert_eq!(moves.machines[&id()].report().completed, Some(MovePhase::Aborted));
}

#[test]
fn the_volumes_of_a_slot_move_without_any_task() {
    let [source, target] = [1, 2].map(NodeId::from_random);
    let service = ServiceId::from_random(1);
    let volumes = vec!["data".to_owned()];
    let subject = MoveSubject::Task {
        service,
        service_name: "db".to_owned(),
        slot: 1,
        volumes,
        members: Vec::new(),
    };
    let mut nodes = [(source, Moves::default()), (target, Moves::default())];
    let mut enter = |phase| {
        let subject = subject.clone();
        let source_address = String::new();
        let assignment = MoveAssignment {
            id: id(),
            subject,
            source,
            target,
            phase,
            source_address,
            task: None,
            other_tasks: Vec::new(),
            confinement: None,
        };
        nodes.each_mut().map(|(own, moves)| {
            moves.assign(*own, true, [(id(), Some(Arc::new(assignment.clone())))].into());
            run(moves, NOW, &Ok(()));
            moves.machines[&id()].report().completed
        })
    };
    assert_eq!(enter(MovePhase::Checking)[0], Some(MovePhase::Checking));
    assert_eq!(enter(MovePhase::Copying)[1], Some(MovePhase::Copying));
    assert_eq!(enter(MovePhase::Stopping), [Some(MovePhase::Stopping); 2]);
    assert_eq!(enter(MovePhase::Committed)[1], Some(MovePhase::Committed));
    assert_eq!(enter(MovePhase::Started), [Some(MovePhase::Started); 2]);
}
