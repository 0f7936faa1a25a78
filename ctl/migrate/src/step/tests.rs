//! Runs the steps against a model of both systems, in which whatever runs writes all the time.

use super::System::{Docker, Shoal};
use super::*;

/// One system's side of a group of two members that share a volume. Each array has an entry for each member.
#[derive(Clone, Debug, Default)]
struct Model {
    exists: [bool; 2],
    was_started: [bool; 2],
    enabled: [bool; 2],
    running: [bool; 2],
    /// The last write that the volume has. `None` after a live or an interrupted copy.
    volume: Option<u32>,
}

/// Both systems, and the stored phase.
#[derive(Clone, Debug, Default)]
struct World {
    phase: Phase,
    /// Indexed by [`System`].
    systems: [Model; 2],
    /// The number of writes so far, none of which may be lost.
    acknowledged: u32,
    is_changed: bool,
    is_removed: bool,
    /// This step fails, after it has done half of its work.
    failing: Option<Step>,
}

impl World {
    fn new() -> Self {
        let docker = Model {
            exists: [true; 2],
            was_started: [true; 2],
            enabled: [true; 2],
            running: [true; 2],
            volume: Some(0),
        };
        Self {
            systems: [docker, Model::default()],
            ..Self::default()
        }
    }

    fn seen(&self) -> Seen {
        let [docker, shoal] = self.systems.each_ref().map(|model| Side {
            has_members: model.exists.contains(&true),
            has_used_members: model.was_started.contains(&true),
            is_enabled: model.enabled.contains(&true),
            is_busy: model.running.contains(&true),
            is_stopping: (0..2).any(|member| model.running[member] && !model.enabled[member]),
            is_ready: model.running == [true; 2],
            has_stranger: false,
        });
        Seen {
            docker,
            shoal,
            has_containers: true,
            is_changed: self.is_changed,
            is_removed: self.is_removed,
        }
    }

    /// Lets the system that may be running write once, and checks that it has all earlier writes. An enabled member may
    /// start at any time, as it does after a reboot.
    fn write(&mut self) {
        let may_write = |model: &&mut Model| model.enabled.contains(&true) || model.running.contains(&true);
        let mut writers: Vec<&mut Model> = self.systems.iter_mut().filter(may_write).collect();
        assert!(writers.len() < 2, "both systems write");
        if let Some(writer) = writers.pop() {
            assert_eq!(writer.volume, Some(self.acknowledged), "a write was lost");
            self.acknowledged += 1;
            writer.volume = Some(self.acknowledged);
        }
    }

    /// Performs a step for one member. A kill can come between the two halves.
    fn perform_half(&mut self, step: Step, member: usize) {
        match step {
            Step::Enter(phase) if member == 1 => self.phase = phase,
            Step::CopyLive(from) | Step::CopyFinal(from) => {
                let source = self.systems[from as usize].volume;
                assert_eq!(source, Some(self.acknowledged), "older data overwrites newer");
                let is_complete = step == Step::CopyFinal(from) && member == 1;
                self.systems[from.other() as usize].volume = if is_complete { source } else { None };
            }
            Step::Stop(system) => self.systems[system as usize].enabled[member] = false,
            Step::Start(system) => {
                let model = &mut self.systems[system as usize];
                model.exists[member] = true;
                model.was_started[member] = true;
                model.enabled[member] = true;
            }
            Step::AwaitStop(system) | Step::AwaitReady(system) => {
                let model = &mut self.systems[system as usize];
                model.running[member] = model.enabled[member];
            }
            Step::Prepare => self.systems[Shoal as usize].exists[member] = true,
            Step::RemoveFromShoal => {
                let model = &mut self.systems[Shoal as usize];
                model.exists[member] = false;
                model.was_started[member] = false;
            }
            Step::Enter(_) | Step::Refuse(_) | Step::Done => {}
        }
        self.write();
    }

    /// Runs a command that is killed after this many half steps. Returns whether it has ended by itself.
    fn run(&mut self, mut goal: System, mut halves: usize) -> bool {
        let mut last = None;
        let mut has_failed = false;
        loop {
            let step = next(self.phase, goal, last, &self.seen());
            let fails = matches!(step, Step::Refuse(_)) || self.failing == Some(step);
            let completed_halves = if fails { 1 } else { 2 };
            for member in 0..completed_halves {
                let Some(left) = halves.checked_sub(1) else {
                    return false;
                };
                halves = left;
                self.perform_half(step, member);
            }
            last = Some(step);
            match fallback(self.phase, goal) {
                Some(other) if fails && !has_failed => {
                    goal = other;
                    last = None;
                    has_failed = true;
                }
                Some(_) | None if fails || step == Step::Done => return true,
                Some(_) | None => {}
            }
        }
    }

    fn assert_serves_in(&self, system: System) {
        assert_eq!(
            self.phase,
            if system == Docker { Phase::Docker } else { Phase::Shoal },
            "{self:?}"
        );
        assert_eq!(self.systems[system as usize].enabled, [true; 2], "{self:?}");
        let other = &self.systems[system.other() as usize];
        assert_eq!([other.enabled, other.running], [[false; 2]; 2], "{self:?}");
        assert_eq!(self.systems[Shoal as usize].exists, [system == Shoal; 2], "{self:?}");
    }
}

/// Returns the states that a kill of the command can leave, and last the one after its end.
fn interruptions(world: &World, goal: System) -> Vec<World> {
    let mut states = Vec::new();
    for halves in 0..100 {
        let mut state = world.clone();
        let has_ended = state.run(goal, halves);
        states.push(state);
        if has_ended {
            return states;
        }
    }
    panic!("the command does not end: {world:?}");
}

/// Returns the state after a command that is not killed.
fn end(world: &World, goal: System) -> World {
    interruptions(world, goal).pop().unwrap()
}

#[test]
fn any_command_completes_after_any_two_kills() {
    let moved = end(&World::new(), Shoal);
    let first = [interruptions(&World::new(), Shoal), interruptions(&moved, Docker)].concat();
    assert!(first.len() > 30);
    for state in first
        .iter()
        .flat_map(|state| [interruptions(state, Shoal), interruptions(state, Docker)].concat())
    {
        for goal in [Docker, Shoal] {
            end(&state, goal).assert_serves_in(goal);
        }
    }
}

#[test]
fn a_group_goes_back_if_a_step_fails() {
    let steps_to_shoal = [
        Step::CopyLive(Docker),
        Step::Stop(Docker),
        Step::CopyFinal(Docker),
        Step::Start(Shoal),
        Step::AwaitReady(Shoal),
    ];
    for step in steps_to_shoal {
        let world = World {
            failing: Some(step),
            ..World::new()
        };
        for state in interruptions(&world, Shoal) {
            end(&state, Docker).assert_serves_in(Docker);
        }
        end(&world, Shoal).assert_serves_in(Docker);
    }
    let moved = end(&World::new(), Shoal);
    for step in [Step::CopyLive(Shoal), Step::CopyFinal(Shoal)] {
        let world = World {
            failing: Some(step),
            ..moved.clone()
        };
        for state in interruptions(&world, Docker) {
            end(&state, Docker).assert_serves_in(Shoal);
        }
    }
}

#[test]
fn a_container_that_cannot_be_created_costs_no_outage() {
    let world = World {
        failing: Some(Step::Prepare),
        ..World::new()
    };
    for state in interruptions(&world, Shoal) {
        assert_eq!(state.systems[Docker as usize].enabled, [true; 2]);
        end(&state, Shoal).assert_serves_in(Docker);
    }
}

#[test]
fn a_change_in_docker_stops_the_move() {
    for state in interruptions(&World::new(), Shoal)
        .into_iter()
        .filter(|state| state.phase != Phase::Shoal)
    {
        end(
            &World {
                is_changed: true,
                ..state
            },
            Shoal,
        )
        .assert_serves_in(Docker);
    }
}

#[test]
fn a_group_that_docker_no_longer_has_stays_in_shoal() {
    let states = interruptions(&end(&World::new(), Shoal), Docker);
    for state in states
        .into_iter()
        .filter(|state| matches!(state.phase, Phase::Shoal | Phase::Returning))
    {
        end(
            &World {
                is_changed: true,
                is_removed: true,
                ..state
            },
            Docker,
        )
        .assert_serves_in(Shoal);
    }
}

#[test]
fn nothing_is_copied_while_something_else_may_write() {
    let running = Side {
        is_enabled: true,
        is_busy: true,
        ..Side::default()
    };
    let stranger = Side {
        has_stranger: true,
        ..Side::default()
    };
    for goal in [Docker, Shoal] {
        for phase in [Phase::Starting, Phase::Shoal, Phase::Returning] {
            let seen = Seen {
                docker: running,
                ..Seen::default()
            };
            assert_eq!(next(phase, goal, None, &seen), Step::Refuse(Conflict::RunsInDocker));
        }
    }
    for (phase, goal) in [
        (Phase::Docker, Shoal),
        (Phase::Stopping, Shoal),
        (Phase::Shoal, Docker),
        (Phase::Returning, Docker),
    ] {
        let seen = Seen {
            docker: stranger,
            ..Seen::default()
        };
        assert_eq!(next(phase, goal, None, &seen), Step::Refuse(Conflict::Stranger(Docker)));
        let seen = Seen {
            shoal: stranger,
            ..Seen::default()
        };
        assert_eq!(next(phase, goal, None, &seen), Step::Refuse(Conflict::Stranger(Shoal)));
    }
    let started_again = Seen {
        docker: running,
        ..Seen::default()
    };
    assert_eq!(
        next(Phase::Stopping, Shoal, Some(Step::CopyFinal(Docker)), &started_again),
        Step::Stop(Docker)
    );
}
